package backtest

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/inputcost/templates"
)

const (
	// maxWindowSteps is the length of a range query. A failed query is repeated with a range that is shorter by
	// shrinkFactor, and each success doubles the range again.
	maxWindowSteps = 4096
	shrinkFactor   = 8
	// maxFailedQueries limits the evaluations whose query fails, because each needs its own query.
	maxFailedQueries = 1000
	// maxWarnings limits the gaps, and separately the other warnings of queries.
	maxWarnings = 10
)

// readsSample matches every template that can access the value, the time or a query. A bare "." or "$" contains
// the value. A false match only costs time.
var readsSample = regexp.MustCompile(`[vV]alue|\b(query|now)\b|[.$][^a-zA-Z_]`)

// replay evaluates one rule at all times of a schedule.
type replay struct {
	schedule

	opts         *Options
	tenant, expr string
	memory       *meter
	guard        *templates.Guard
	maxAlerts    int
	// maxWindowBytes leaves memory for the alerts, and for the tenant's waiting queries.
	maxWindowBytes int64
	// labelsVary is false if a series always yields the same alert. Its labels are then expanded once per window.
	labelsVary bool

	alerts alertSet
	result []*alertState // buffer for one evaluation

	failures            int
	firstFailure        string
	gaps, queryWarnings []string
}

func newReplay(opts *Options, tenantID string, rule rulefmt.Rule, times schedule, memory *meter) (*replay, error) {
	externalURL, err := url.Parse(opts.ExternalURL())
	if err != nil {
		return nil, fmt.Errorf("parse the external URL: %w", err)
	}
	r := &replay{
		schedule: times, opts: opts, tenant: tenantID, expr: rule.Expr, memory: memory,
		maxAlerts:      opts.Limits.For(tenantID).MaxAlertsPerRule,
		maxWindowBytes: opts.Accounts.Capacity(tenantID, memaccount.QueryBuffers) / 4,
		alerts: alertSet{
			hold: time.Duration(rule.For), keepFiring: time.Duration(rule.KeepFiringFor), memory: memory,
			byLabels: map[string]*alertState{},
		},
	}
	for _, text := range rule.Labels {
		_, actions, _ := strings.Cut(text, "{{")
		r.labelsVary = r.labelsVary || readsSample.MatchString(actions)
	}

	rule.Annotations = nil // They do not affect the result.
	r.guard, _ = templates.New(rulefmt.RuleGroup{Rules: []rulefmt.Rule{rule}}, templates.Options{
		ExternalURL: externalURL, ExternalLabels: opts.Limits.For(tenantID).ExternalLabels,
		QueryOffset: func() time.Duration { return times.offset }, MaxAlerts: func() int { return r.maxAlerts },
	})
	return r, nil
}

// run evaluates all steps. A range query can exceed a limit that the ruler's instant queries do not, and one bad
// step fails the whole range. run therefore shortens a failed range until it has only one step.
func (r *replay) run(ctx context.Context) error {
	longest := maxWindowSteps
	if needsInstantQueries(r.expr) {
		longest = 1
	}

	// The first query has one step, so that an expression that can never succeed fails at little cost.
	for step, n, failedQueries := 0, 1, 0; step < r.steps; {
		n = min(n, longest, r.steps-step)
		w, err := r.read(ctx, r.expr, r.queryTime(step), n)
		noMemory, rejected := errors.Is(err, memaccount.ErrExhausted), errkind.Of(err) == errkind.Unprocessable
		switch {
		case err == nil:
			if err := r.evaluateWindow(ctx, step, w); err != nil {
				return err
			}
			step += n
			if step == 1 {
				n = longest
			} else if 2*w.bytes <= r.maxWindowBytes {
				n *= 2
			}
		case n > 1 && (rejected || noMemory):
			n = max(1, n/shrinkFactor)
		case rejected && !noMemory && step > 0 && failedQueries < maxFailedQueries:
			r.recordFailure(step, err)
			failedQueries++
			step++
		default:
			return fmt.Errorf("evaluation at %s: %w", r.at(step).Format(time.RFC3339), err)
		}
	}
	return nil
}

// read queries n steps of an expression, and records the warnings. The caller must free the window's bytes.
func (r *replay) read(ctx context.Context, expr string, start time.Time, n int) (w window, _ error) {
	if err := ctx.Err(); err != nil {
		return w, err
	}
	end := start.Add(time.Duration(n-1) * r.interval)
	warnings, err := r.opts.Query(ctx, r.tenant, expr, start, end, r.interval, func(m promql.Matrix) error {
		size := windowBytes(m, n)
		if n > 1 && size > r.maxWindowBytes {
			return errkind.New(errkind.Unprocessable, "result of %d steps is too large", n)
		}
		if err := r.memory.add(size); err != nil {
			return err
		}
		w = window{pointsByStep(m, start, r.interval, n), size}
		return nil
	})
	for _, text := range warnings {
		list := &r.queryWarnings
		if incomplete.IsWarning(text) {
			list = &r.gaps
		}
		if text = fmt.Sprintf("%.1000s", text); len(*list) < maxWarnings && !slices.Contains(*list, text) {
			*list = append(*list, text)
		}
	}
	return w, err
}

func (r *replay) evaluateWindow(ctx context.Context, first int, w window) error {
	defer r.memory.free(w.bytes)
	for i, points := range w.steps {
		if err := ctx.Err(); err != nil {
			return err
		}
		if r.maxAlerts > 0 && len(points) > r.maxAlerts {
			r.recordFailure(first+i, fmt.Errorf("expression returned %d alerts, which exceeds the limit of %d "+
				"(max_alerts_per_rule)", len(points), r.maxAlerts))
		} else if err := r.evaluate(ctx, first+i, points); errors.Is(err, rules.ErrDuplicateAlertLabelSet) {
			r.recordFailure(first+i, err)
		} else if err != nil {
			return err
		}
		if r.labelsVary {
			r.alerts.prune()
		}
	}
	r.alerts.prune()
	return nil
}

func (r *replay) evaluate(ctx context.Context, step int, points []point) error {
	var unknown []point
	for _, p := range points {
		if p.alert == nil || r.labelsVary {
			unknown = append(unknown, p)
		}
	}
	if len(unknown) > 0 {
		if err := r.expandLabels(ctx, step, unknown); err != nil {
			return err
		}
	}

	r.result = r.result[:0]
	for _, p := range points {
		r.result = append(r.result, p.alert)
	}
	return r.alerts.advance(ctx, r.at(step), r.result)
}

// expandLabels sets the alert of each point's series.
func (r *replay) expandLabels(ctx context.Context, step int, points []point) error {
	inTemplate := false
	var denied error
	query := func(ctx context.Context, expr string, at time.Time) (promql.Vector, error) {
		found := points
		if inTemplate {
			w, err := r.read(ctx, expr, at, 1)
			if errors.Is(err, memaccount.ErrExhausted) {
				denied = err // This error must not become the value of a label.
			}
			if err != nil {
				return nil, err
			}
			defer r.memory.free(w.bytes) // The guard charges the result.
			found = w.steps[0]
		}
		inTemplate = true
		vector := make(promql.Vector, len(found))
		for i, p := range found {
			vector[i] = p.sample(at)
		}
		return vector, nil
	}

	e := &expansion{alerts: &r.alerts, points: points}
	_, err := r.guard.Query(0, query, e)(ctx, r.expr, r.queryTime(step))
	r.memory.free(e.held)
	if denied != nil {
		return denied
	}
	return err
}

// recordFailure counts an evaluation that would also have failed in the ruler.
func (r *replay) recordFailure(step int, err error) {
	if r.failures++; r.failures == 1 {
		r.firstFailure = fmt.Sprintf("%s: %.1000s", r.at(step).Format(time.RFC3339), err)
	}
}

func (r *replay) warnings() (all []string) {
	if r.failures > 0 {
		all = append(all, fmt.Sprintf("%d of %d evaluations failed and left the alerts unchanged, first at %s",
			r.failures, r.steps, r.firstFailure))
	}
	return slices.Concat(all, r.gaps, r.queryWarnings)
}

// expansion receives the labels that the guard has expanded for a list of points.
type expansion struct {
	alerts *alertSet
	points []point
	held   int64
}

// Hold implements templates.Memory.
func (e *expansion) Hold(n int64) error {
	if err := e.alerts.memory.add(n - e.held); err != nil {
		return err
	}
	e.held = n
	return nil
}

// Admit implements templates.Memory. The alerts have the order of the points.
func (e *expansion) Admit(alerts iter.Seq2[labels.Labels, labels.Labels]) (err error) {
	i := 0
	for lset := range alerts {
		if e.points[i].alert, err = e.alerts.get(lset); err != nil {
			return err
		}
		i++
	}
	return nil
}
