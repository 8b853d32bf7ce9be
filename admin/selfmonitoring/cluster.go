package selfmonitoring

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/ring/memberrpc"
)

const (
	// queryMethod evaluates queries over a member's Recent.
	queryMethod memberrpc.Method[queryRequest, report] = "own metrics"
	// maxReportAge is how long the last report stands for a member that does not respond. Otherwise one failed call
	// would resolve the member's alerts.
	maxReportAge = 90 * time.Second
	// maxSilence is how long a member may send heartbeats without responding, as during a WAL replay. The health
	// check "peers" reports members without heartbeats.
	maxSilence = 6 * time.Minute
)

type queryRequest struct {
	Queries []string
	// Age gives the evaluation time relative to the member's clock, so that a wrong clock cannot hide the member's
	// faults.
	Age time.Duration
}

// report holds the results of one member, by query.
type report map[string][]sample

type sample struct {
	Labels labels.Labels     `json:"labels"`
	Value  model.SampleValue `json:"value"`
}

type datedReport struct {
	report report
	at     time.Time
}

// Serve lets the Cluster of any member query r.
func (r *Recent) Serve(members *memberrpc.Node) {
	queryMethod.Handle(members, func(ctx context.Context, request queryRequest) (report, error) {
		at, results := time.Now().Add(-request.Age), report{}
		for _, query := range request.Queries {
			vector, err := r.Query(ctx, query, at)
			if err != nil {
				return nil, fmt.Errorf("evaluate %s: %w", query, err)
			}
			for _, s := range vector {
				results[query] = append(results[query], sample{s.Metric, model.SampleValue(s.F)})
			}
		}
		return results, nil
	})
}

// Cluster evaluates the built-in alerts over the Recent stores of all members, with one call per member and
// evaluation time. The history stays on the members, so another ruler can take over without a gap.
//
// Each member evaluates the expressions that have a range selector. If several members return the same labels, the
// largest value counts. All other expressions are evaluated here, so they can compare members.
// A Cluster is safe for concurrent use.
type Cluster struct {
	local   *Recent
	members *memberrpc.Node
	now     func() time.Time
	// queries is what the members evaluate. The first one selects the inputs of the expressions without a range.
	queries []string

	turn    chan struct{}               // guards the fields below; a waiter can give up
	reports map[string]datedReport      // by member
	results map[int64]map[string]result // by evaluation time in milliseconds, and expression
}

type result struct {
	vector promql.Vector
	err    error
}

// NewCluster returns a Cluster for the expressions of local. now is the clock of the evaluation times.
func NewCluster(local *Recent, members *memberrpc.Node, now func() time.Time) *Cluster {
	names, ranges := map[string]bool{}, []string{}
	for expr, in := range local.expressions {
		if in.hasRange {
			ranges = append(ranges, expr)
		} else {
			maps.Copy(names, in.names)
		}
	}
	selector := fmt.Sprintf("{__name__=~%q}", strings.Join(slices.Sorted(maps.Keys(names)), "|"))
	return &Cluster{
		local: local, members: members, now: now, queries: append([]string{selector}, ranges...),
		turn: make(chan struct{}, 1), reports: map[string]datedReport{}, results: map[int64]map[string]result{},
	}
}

// Covers is like Recent.Covers.
func (c *Cluster) Covers(expr string, at time.Time) bool {
	return c.local.expressions[expr] != nil && c.now().Sub(at) <= maxLag
}

// Query returns the result of an expression that c covers. The caller owns the vector.
func (c *Cluster) Query(ctx context.Context, expr string, at time.Time) (promql.Vector, error) {
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	t := at.UnixMilli()
	if c.results[t] == nil {
		c.collect(ctx, at)
		results := c.evaluate(ctx, at)
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		maps.DeleteFunc(c.results, func(other int64, _ map[string]result) bool {
			return at.Sub(time.UnixMilli(other)).Abs() > maxLag
		})
		c.results[t] = results
	}
	return slices.Clone(c.results[t][expr].vector), c.results[t][expr].err
}

// collect replaces c.reports. A member that has left the ring is not called, so its alerts resolve.
func (c *Cluster) collect(ctx context.Context, at time.Time) {
	responses, missing := queryMethod.CallAll(ctx, c.members, queryRequest{c.queries, c.now().Sub(at)})
	reports := map[string]datedReport{}
	for _, r := range responses {
		reports[r.Member] = datedReport{r.Value, at}
	}
	for _, m := range missing {
		if m.Unsupported() { // The member has disabled self-monitoring.
			continue
		}
		last, known := c.reports[m.Member]
		r := c.members.Ring()
		member, _ := r.Get(m.Member)
		switch age := at.Sub(last.at).Abs(); {
		case known && age <= maxReportAge:
		case !known || !r.Alive(member, c.now()):
			last = datedReport{at: at}
		case age < maxSilence:
			last.report = nil
		default:
			last.report = report{c.queries[0]: {{Value: 2, Labels: labels.FromStrings(
				model.MetricNameLabel, "duramen_health_check_status", "check", "responds",
				model.JobLabel, Tenant, model.InstanceLabel, m.Member)}}}
		}
		reports[m.Member] = last
	}
	c.reports = reports
}

func (c *Cluster) evaluate(ctx context.Context, at time.Time) map[string]result {
	current := &Recent{engine: c.local.engine, series: map[string]*promql.Series{}}
	for _, s := range c.merge(c.queries[0], at) {
		current.append(s.Metric, promql.FPoint{T: s.T, F: s.F})
	}

	results := map[string]result{}
	for expr, in := range c.local.expressions {
		var r result
		if in.hasRange {
			r.vector = c.merge(expr, at)
		} else {
			r.vector, r.err = current.Query(ctx, expr, at)
		}
		results[expr] = r
	}
	return results
}

// merge combines the members' results of one query.
func (c *Cluster) merge(query string, at time.Time) promql.Vector {
	merged := map[string]promql.Sample{}
	for _, r := range c.reports {
		for _, s := range r.report[query] {
			key := s.Labels.String()
			if other, ok := merged[key]; !ok || float64(s.Value) > other.F {
				merged[key] = promql.Sample{Metric: s.Labels, T: at.UnixMilli(), F: float64(s.Value)}
			}
		}
	}
	return slices.Collect(maps.Values(merged))
}
