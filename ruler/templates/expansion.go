package templates

import (
	"cmp"
	"context"
	"fmt"
	"strings"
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

	budget costBudget
	// unavailable holds the retryable query error of each template that had one. Further queries of
	// such a template fail immediately, because each attempt could take seconds.
	unavailable map[*meteredTemplate]error
}

// run expands an alerting rule's templates for each alert. It stores each output in
// texts[templateKey][alertIndex]. It returns an error if ctx is canceled, or if a query in a label
// template fails with a retryable error.
func (e *expansion) run(ctx context.Context, alerts promql.Vector, texts map[string][]string) error {
	e.budget = costBudget{time: ruleTime, bytes: ruleBytes, queries: ruleQueries}
	e.unavailable = map[*meteredTemplate]error{}
	queryCtx, cancel := context.WithTimeout(ctx, ruleQueryTime)
	defer cancel()

	for _, p := range e.templates {
		texts[p.key] = make([]string, len(alerts))
	}
	for i, alert := range alerts {
		for _, p := range e.templates {
			texts[p.key][i] = e.expand(queryCtx, p, alert)
			if err := ctx.Err(); err != nil {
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
func (e *expansion) expand(ctx context.Context, p *meteredTemplate, alert promql.Sample) string {
	own := &costBudget{
		parent: &e.budget, time: setupTime + expansionTime, bytes: expansionBytes, queries: expansionQueries,
	}
	own.receive(alert.H)
	var text string
	compiled, compileErr := p.compile()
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
			text = strings.ToValidUTF8(text[:maxText], "")
		}
		_ = e.budget.spend(0, len(text)) // The next expansion reports an exhausted budget.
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
	// The result is freed after this expansion, so its memory is not charged to the rule's budget.
	own.bytes -= size
	return vector, cmp.Or(own.spend(time.Duration(size)*byteTime, 0), own.chargeStringCalls())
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
