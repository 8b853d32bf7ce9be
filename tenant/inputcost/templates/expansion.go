package templates

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/rules"
	"github.com/prometheus/prometheus/template"

	"github.com/duramendb/duramen/internal/errkind"
)

// expansion expands either all label templates or all annotation templates of one alerting rule
// evaluation. The templates share one budget of time, memory and queries.
type expansion struct {
	templates []*meteredTemplate
	isLabels  bool
	options   *Options
	at        time.Time
	next      rules.QueryFunc
	memory    *memoryMeter

	budget costBudget
	// unavailable holds the retryable query error of each template that had one. Further queries of
	// such a template fail immediately, because each attempt could take seconds.
	unavailable map[*meteredTemplate]error
}

// run expands an alerting rule's templates for each alert. It stores each output in
// texts[templateKey][alertIndex]. It returns an error if ctx is canceled, if memory is denied, or if
// a query in a label template fails with a retryable error.
func (e *expansion) run(ctx context.Context, alerts promql.Vector, texts map[string][]string) error {
	e.budget = costBudget{time: ruleTime, memory: e.memory, queries: ruleQueries}
	e.unavailable = map[*meteredTemplate]error{}
	queryCtx, cancel := context.WithTimeout(ctx, ruleQueryTime)
	defer cancel()

	// The parsed templates are not kept, because they can be 100 times as large as their text.
	programs := make([]func() (*program, error), len(e.templates))
	for j, p := range e.templates {
		if err := e.memory.add(p.parsedBytes()); err != nil {
			return err
		}
		programs[j] = sync.OnceValues(func() (*program, error) { return compile(p.name, p.text) })
		texts[p.key] = make([]string, len(alerts))
	}
	for i, alert := range alerts {
		for j, p := range e.templates {
			before := e.memory.used
			texts[p.key][i] = e.expand(queryCtx, p, programs[j], alert)
			e.memory.used = before // Only the output outlives the expansion.
			if err := cmp.Or(ctx.Err(), e.memory.add(len(texts[p.key][i]))); err != nil {
				return err
			}
			if err := e.unavailable[p]; err != nil && e.isLabels {
				return err
			}
		}
	}
	return nil
}

// expand runs the template p for one alert. Unless a limit is exceeded, it returns the same text as
// Prometheus, including error messages.
func (e *expansion) expand(
	ctx context.Context, p *meteredTemplate, parsed func() (*program, error), alert promql.Sample,
) string {
	own := &costBudget{
		parent: &e.budget, time: setupTime + expansionTime, bytes: expansionBytes, queries: expansionQueries,
	}
	own.receive(alert.H)
	var text string
	compiled, compileErr := parsed()
	err := cmp.Or(own.spend(setupTime, 0), compileErr)
	if err == nil {
		data := template.AlertTemplateData(alert.Metric.Map(), e.options.ExternalLabels.Map(),
			e.options.ExternalURL.String(), alert)
		query := func(ctx context.Context, expr string, at time.Time) (promql.Vector, error) {
			return e.query(ctx, p, own, expr, at)
		}
		text, err = compiled.run(data, functions(ctx, e.at, query, e.options.ExternalURL), own)
	}

	switch {
	case own.err != nil && e.isLabels:
		// The label may be all that distinguishes two alerts, and duplicate alerts would fail the
		// rule. The series hash keeps them distinct.
		return errorText(fmt.Errorf("series %x: %w", alert.Metric.Hash(), own.err))
	case own.err != nil:
		return errorText(fmt.Errorf("error executing template %.100s: %w", p.name, own.err))
	case err != nil:
		text = strings.NewReplacer("{{"+iterationFunction+"}}", "", " | "+checkFunction, "").Replace(errorText(err))
		if len(text) > maxText {
			text = strings.Clone(strings.ToValidUTF8(text[:maxText], ""))
		}
	}
	return text
}

// query runs a PromQL query that an alert template has requested through its "query" function. It
// deducts the query's cost from the template's resource budget.
func (e *expansion) query(
	ctx context.Context, p *meteredTemplate, own *costBudget, expr string, at time.Time,
) (promql.Vector, error) {
	if err := own.query(); err != nil {
		return nil, err
	}
	if err := e.unavailable[p]; err != nil {
		return nil, err
	}

	var vector promql.Vector
	err := ctx.Err()
	if err == nil {
		vector, err = e.next(ctx, expr, at)
	}
	switch {
	case ctx.Err() != nil:
		return nil, own.fail("its queries take longer than %s", ruleQueryTime)
	case err != nil:
		if errkind.Of(err).Retry() {
			e.unavailable[p] = err
		}
		return nil, err
	}

	size := 0
	for _, sample := range vector {
		size += inputSize(sample) + sampleSize
		own.receive(sample.H)
	}
	return vector, cmp.Or(own.spend(time.Duration(size)*byteTime, size), own.chargeStringCalls())
}

// errorText returns the text that Prometheus puts in place of a template that failed.
func errorText(err error) string { return fmt.Sprintf("<error expanding template: %s>", err) }

// inputSize estimates the size in bytes of a sample's labels and value when they are printed as
// text in a template.
func inputSize(s promql.Sample) int {
	size := s.Metric.ByteSize() + maxScalarSize
	if s.H != nil {
		size += maxScalarSize * uint64(len(s.H.PositiveBuckets)+len(s.H.NegativeBuckets)+len(s.H.CustomValues)+4)
	}
	return int(size)
}
