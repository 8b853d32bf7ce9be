// Package verdict runs a query on two systems, and determines whether and why the results differ.
//
// A mismatch counts as expected only if both systems return the same raw samples for all selectors of the query.
// No explanation can therefore hide missing data. See docs/how-to/compare.md#expected-differences.
package verdict

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/cmd/duramenctl/compare/promapi"
)

// Status is the outcome of a comparison.
type Status string

// The statuses. Their values are part of the JSON report.
const (
	Equal     Status = "equal"
	Empty     Status = "empty"     // both results are empty
	Expected  Status = "expected"  // the samples are equal, and the engines differ by design
	Different Status = "different" // needs the user's attention
	Skipped   Status = "skipped"   // the query has no reference result
	Failed    Status = "failed"    // a server returned no complete result
)

// Cause is the reason for the status Different or Expected.
type Cause string

// The causes. Their values are part of the JSON report.
const (
	Data            Cause = "data"
	Evaluation      Cause = "evaluation"
	Rejected        Cause = "rejected"
	MetricsQLSyntax Cause = "metricsql-syntax"
	Unknown         Cause = "unknown"

	MetricsQL   Cause = "metricsql"
	Prometheus2 Cause = "prometheus-2"
	Ties        Cause = "ties"
	Rounding    Cause = "rounding"
)

// Verdict is the outcome of one query.
type Verdict struct {
	Status  Status      `json:"status"`
	Cause   Cause       `json:"cause,omitempty"`
	Message string      `json:"message,omitempty"`
	Result  *Diff       `json:"result_diff,omitempty"`
	Samples *SampleDiff `json:"sample_diff,omitempty"`

	// ReadData is true if the systems agree, and the query has read stored samples. Equal results alone are no
	// proof, because absent(up) is also equal for two wrong tenants.
	ReadData bool `json:"-"`
	// The latencies of the first requests, or 0 unless both succeeded.
	OldLatency, NewLatency time.Duration `json:"-"`
}

// Checker compares queries. It sends one request at a time, and is not safe for concurrent use.
type Checker struct {
	Old, New  *promapi.Client
	Parser    parser.Parser
	Tolerance float64 // relative
	MetricsQL bool    // true if Old is VictoriaMetrics
	// IgnoredLabels are removed from the results and the raw samples of both systems.
	IgnoredLabels []string

	samples map[selection]*SampleDiff
	counts  map[selection]sampleCounts
}

// pair holds the results of one query.
type pair struct{ old, new promapi.Result }

func (p pair) diff(t tolerance) *Diff { return diffSeries(p.old.Series, p.new.Series, t) }

// Check compares one query. It returns an error only if further queries are pointless.
func (c *Checker) Check(ctx context.Context, q promapi.Query) (Verdict, error) {
	v, err := c.check(ctx, q)
	if err != nil && !promapi.IsFatal(err) {
		return Verdict{Status: Failed, Message: err.Error()}, nil
	}
	return v, err
}

func (c *Checker) check(ctx context.Context, q promapi.Query) (v Verdict, err error) {
	expr := c.parse(q)
	var p pair
	var oldErr, newErr error
	if p.old, oldErr = c.Old.Complete(ctx, q); oldErr != nil && !promapi.IsRejected(oldErr) {
		return v, oldErr
	}
	if p.new, newErr = c.New.Query(ctx, q); newErr != nil && !promapi.IsRejected(newErr) {
		return v, newErr
	}
	p = pair{c.relabel(p.old), c.relabel(p.new)}
	diff := p.diff(c.tolerance())

	switch {
	case oldErr != nil:
		return c.checkWithoutReference(ctx, q, expr, oldErr)
	case newErr != nil && c.MetricsQL && expr == nil:
		message := "The query is valid only in MetricsQL. Rewrite it in PromQL. " + newErr.Error()
		return Verdict{Status: Different, Cause: MetricsQLSyntax, Message: message, Result: diff}, nil
	case newErr != nil:
		return Verdict{Status: Different, Cause: Rejected, Message: newErr.Error(), Result: diff}, nil
	case diff != nil:
		v, err = c.diagnose(ctx, q, expr, p, diff)
		if err != nil && !promapi.IsFatal(err) {
			v, err = Verdict{Status: Different, Cause: Unknown, Message: "The diagnosis failed: " + err.Error()}, nil
		}
		v.Result = diff
	case p.new.Warning != nil:
		err = p.new.Warning
	default:
		v, err = c.checkAgreement(ctx, q, expr, p)
	}
	if err == nil && (v.Status == Equal || v.Status == Expected) {
		v.ReadData, err = c.readsData(ctx, q, expr, p.new)
	}
	v.OldLatency, v.NewLatency = p.old.Latency, p.new.Latency
	return v, err
}

// checkWithoutReference handles a query that the old system rejects. The reason can be a series that Duramen
// lacks, as in a many-to-many match. It can also be an outage, in which case reading the samples fails too.
func (c *Checker) checkWithoutReference(
	ctx context.Context, q promapi.Query, expr parser.Expr, rejection error,
) (Verdict, error) {
	samples, err := c.diffSamples(ctx, selections(expr, q.Start, q.End))
	if samples != nil {
		v := dataVerdict(samples)
		v.Message += " " + rejection.Error()
		return v, nil
	}
	return Verdict{Status: Skipped, Message: rejection.Error()}, err
}

// diagnose finds the cause of a mismatch.
func (c *Checker) diagnose(ctx context.Context, q promapi.Query, expr parser.Expr, p pair, d *Diff) (Verdict, error) {
	if p.new.Warning != nil {
		return Verdict{Status: Different, Cause: Data, Message: p.new.Warning.Error()}, nil
	}
	if expr == nil {
		return Verdict{Status: Different, Cause: Unknown, Message: "This duramenctl cannot parse the query."}, nil
	}
	again, err := c.queryBoth(ctx, q)
	if err != nil {
		return Verdict{}, err
	}
	oldVaries := pair{p.old, again.old}.diff(c.tolerance()) != nil

	// The samples behind one differing step are cheap to read, and usually contain the cause.
	at := d.step(q)
	samples, err := c.diffSamples(ctx, append(selections(expr, at, at), selections(expr, q.Start, q.End)...))
	if err != nil {
		return Verdict{}, err
	}
	if samples != nil {
		if !oldVaries || samples.MissingSeries+samples.MissingSamples > 0 {
			return dataVerdict(samples), nil
		}
		// Ties also make a result vary. They do not excuse wrong samples.
		if varies, err := c.oldSamplesVary(ctx, samples); !varies || err != nil {
			return dataVerdict(samples), err
		}
	}

	const same = "The stored samples are equal. "
	var cause Cause
	var reason string
	if samples == nil {
		if cause, reason, err = c.explain(ctx, q, expr, p); cause != "" || err != nil {
			return Verdict{Status: Expected, Cause: cause, Message: same + reason}, err
		}
	}
	if oldVaries {
		return Verdict{Status: Skipped, Message: "The result of the old system varies between requests."}, nil
	}
	if (pair{p.new, again.new}).diff(c.tolerance()) != nil {
		reason = "The result of Duramen varies between requests. If samples still arrive, use an earlier -end."
	}
	return Verdict{Status: Different, Cause: Evaluation, Message: same + reason}, nil
}

// explain describes why the engines compute different results from the same samples. It returns a cause only if
// the difference is expected.
func (c *Checker) explain(ctx context.Context, q promapi.Query, expr parser.Expr, p pair) (Cause, string, error) {
	var cause Cause
	var err error
	if !c.MetricsQL {
		cause, err = c.locate(ctx, q, expr, p)
	} else if err = c.checkSharedOperations(ctx, expr, p.diff(c.tolerance()).step(q)); err == nil {
		return MetricsQL, explainMetricsQL(expr, p, c.tolerance()), nil
	}
	var unexplained *unexplainedError
	if errors.As(err, &unexplained) {
		return "", unexplained.advice(), nil
	}
	return cause, map[Cause]string{
		Ties:        "The query selects arbitrarily among equivalent series.",
		Rounding:    "The query amplifies rounding errors that are within the tolerance.",
		Prometheus2: "The old system includes the sample at the start of a range, as Prometheus 2 does.",
	}[cause], err
}

func (c *Checker) queryBoth(ctx context.Context, q promapi.Query) (p pair, err error) {
	if p.old, err = c.Old.Complete(ctx, q); err == nil {
		p.new, err = c.New.Complete(ctx, q)
	}
	return pair{c.relabel(p.old), c.relabel(p.new)}, err
}

func (c *Checker) relabel(r promapi.Result) promapi.Result {
	if r.Type != "string" {
		r.Series = withoutLabels(r.Series, c.IgnoredLabels...)
	}
	return r
}

func (c *Checker) tolerance() tolerance { return tolerance{relative: c.Tolerance} }

func dataVerdict(samples *SampleDiff) Verdict {
	return Verdict{Status: Different, Cause: Data, Message: "The stored samples differ.", Samples: samples}
}
