package selfmonitoring

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/internal/service"
)

const (
	// maxRange is the longest range selector that a built-in alert may use. maxLag is how far in
	// the past an alert may be evaluated. Recent keeps samples for the sum of both durations.
	maxRange = 15 * time.Minute
	maxLag   = 15 * time.Minute
	// gatherTimeout is how long a self-monitoring scrape waits for all metric collectors. After the
	// timeout, it gathers only the fallback metrics, whose collectors never block.
	gatherTimeout = interval / 2
	// recentInterval is the time between two scrapes. The shortest range of a built-in alert holds four of them.
	recentInterval = 30 * time.Second
	// maxQuerySamples limits the samples that one query may load into memory. It equals Prometheus'
	// default.
	maxQuerySamples = 50_000_000
)

// Recent is a small in-memory store for this process's own metrics, over which the built-in alerts
// are evaluated. It keeps only the counters and gauges that these alerts use. It does not use the
// disk, the bucket or the write path, because the alerts must fire when these fail. Recent is safe
// for concurrent use.
type Recent struct {
	engine      *promql.Engine
	expressions map[string]*inputs // as printed by the parser
	names       map[string]bool    // names of the metrics that the expressions select

	mu     sync.Mutex
	series map[string]*promql.Series // by labels; points are only appended, so readers can share them
}

// NewRecent returns an empty in-memory store for the metrics that the given alerting rules use. It
// returns an error if a rule has a selector without a metric name, or is otherwise unsupported.
func NewRecent(groups []rulefmt.RuleGroup) (*Recent, error) {
	p := parser.NewParser(parser.Options{})
	r := &Recent{
		engine:      promql.NewEngine(promql.EngineOpts{MaxSamples: maxQuerySamples, Timeout: time.Minute, Parser: p}),
		expressions: map[string]*inputs{},
		names:       map[string]bool{},
		series:      map[string]*promql.Series{},
	}
	for _, group := range groups {
		for _, rule := range group.Rules {
			in := &inputs{names: map[string]bool{}}
			expr, err := p.ParseExpr(rule.Expr)
			if err == nil {
				err = parser.Walk(in, expr, nil)
			}
			if err != nil {
				return nil, fmt.Errorf("built-in alert %s has an invalid expression: %w", rule.Alert, err)
			}
			r.expressions[expr.String()] = in
			maps.Copy(r.names, in.names)
		}
	}
	return r, nil
}

// inputs is a parser.Visitor that records what an expression selects. The visit fails if Recent does not support
// the expression.
type inputs struct {
	names    map[string]bool
	hasRange bool
}

func (in *inputs) Visit(node parser.Node, _ []parser.Node) (parser.Visitor, error) {
	switch n := node.(type) {
	case *parser.VectorSelector:
		if n.Name == "" || n.OriginalOffset != 0 {
			return nil, fmt.Errorf("selector %s must have a metric name and no offset", n)
		}
		in.names[n.Name] = true
	case *parser.MatrixSelector:
		in.hasRange = true
		if n.Range > maxRange {
			return nil, fmt.Errorf("range selector %s must not be longer than %s", n, maxRange)
		}
	case *parser.SubqueryExpr:
		return nil, fmt.Errorf("subquery %s is not supported in built-in alerts", n)
	}
	return in, nil
}

// Service returns a service that collects this process's own metrics every 30 seconds and stores
// them in r. The instance function returns the value of their "instance" label.
//
// The service normally uses the first Gatherer. While that one hangs, for example in a deadlock,
// the service uses the fallback Gatherer, which must never block.
func (r *Recent) Service(all, fallback prometheus.Gatherer, instance func() string, log *slog.Logger) *service.Service {
	return service.NewService("recent metrics", service.Phases{Running: func(ctx context.Context) error {
		target := labels.FromStrings(model.JobLabel, Tenant, model.InstanceLabel, instance())
		var gathering sync.WaitGroup
		defer gathering.Wait()

		// At most one Gather runs at a time. Its partial results are valid, and the writer logs its errors.
		gathered := make(chan []*dto.MetricFamily, 1)
		hanging := false
		for range service.Ticks(ctx, service.Schedule{Interval: recentInterval, AtStart: true}) {
			if !hanging {
				gathering.Go(func() {
					families, _ := all.Gather()
					gathered <- families
				})
			}

			var families []*dto.MetricFamily
			select {
			case families = <-gathered:
				hanging = false
			case <-time.After(gatherTimeout):
				if !hanging {
					log.Warn("collecting this process's metrics timed out; built-in alerts use only the health checks")
				}
				hanging = true
				families, _ = fallback.Gather()
			}
			r.Record(time.Now(), target, families)
		}
		return ctx.Err()
	}})
}

// Record stores the samples of one scrape with the timestamp at, and adds the target labels to each
// series. Series that are missing from this scrape get a staleness marker.
func (r *Recent) Record(at time.Time, target labels.Labels, families []*dto.MetricFamily) {
	t := at.UnixMilli()
	builder := labels.NewBuilder(target)
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, f := range families {
		if !r.names[f.GetName()] {
			continue
		}
		for _, m := range f.GetMetric() {
			builder.Reset(target)
			builder.Set(model.MetricNameLabel, f.GetName())
			for _, l := range m.GetLabel() {
				builder.Set(l.GetName(), l.GetValue())
			}
			r.append(builder.Labels(), promql.FPoint{T: t, F: m.GetCounter().GetValue() + m.GetGauge().GetValue()})
		}
	}

	oldest := at.Add(-maxLag - maxRange).UnixMilli()
	for key, s := range r.series {
		if last := s.Floats[len(s.Floats)-1]; last.T < t && !value.IsStaleNaN(last.F) {
			s.Floats = append(s.Floats, promql.FPoint{T: t, F: math.Float64frombits(value.StaleNaN)})
		}
		if keep := slices.IndexFunc(s.Floats, func(p promql.FPoint) bool { return p.T >= oldest }); keep >= 0 {
			s.Floats = s.Floats[keep:]
		} else {
			delete(r.series, key)
		}
	}
}

// append adds a point to a series. The caller must hold r.mu.
func (r *Recent) append(lset labels.Labels, p promql.FPoint) {
	key := lset.String()
	s := r.series[key]
	if s == nil {
		s = &promql.Series{Metric: lset}
		r.series[key] = s
	}
	// If the clock was set back, drop the points from the future. Clip makes append copy the rest.
	if future := slices.IndexFunc(s.Floats, func(old promql.FPoint) bool { return old.T >= p.T }); future >= 0 {
		s.Floats = slices.Clip(s.Floats[:future])
	}
	s.Floats = append(s.Floats, p)
}

// Covers reports whether Recent.Query can evaluate expr at the given time. This is true if expr is
// the expression of a built-in alert and the time is at most maxLag in the past.
func (r *Recent) Covers(expr string, at time.Time) bool {
	return r.expressions[expr] != nil && time.Since(at) <= maxLag
}

// Query evaluates an instant query over the samples in memory.
func (r *Recent) Query(ctx context.Context, expr string, at time.Time) (promql.Vector, error) {
	queryable := storage.QueryableFunc(func(int64, int64) (storage.Querier, error) {
		return recentQuerier{storage.NoopQuerier(), r}, nil
	})
	query, err := r.engine.NewInstantQuery(ctx, queryable, nil, expr, at)
	if err != nil {
		return nil, err
	}
	defer query.Close()
	return query.Exec(ctx).Vector()
}

// recentQuerier implements Select, which is the only method that the engine needs.
type recentQuerier struct {
	storage.Querier

	recent *Recent
}

func (q recentQuerier) Select(
	_ context.Context, _ bool, _ *storage.SelectHints, matchers ...*labels.Matcher,
) storage.SeriesSet {
	q.recent.mu.Lock()
	defer q.recent.mu.Unlock()
	set := &seriesList{}
	for _, s := range q.recent.series {
		rejects := func(m *labels.Matcher) bool { return !m.Matches(s.Metric.Get(m.Name)) }
		if !slices.ContainsFunc(matchers, rejects) {
			set.rest = append(set.rest, *s)
		}
	}
	slices.SortFunc(set.rest, func(a, b promql.Series) int { return labels.Compare(a.Metric, b.Metric) })
	return set
}

// seriesList is a storage.SeriesSet over a slice.
type seriesList struct {
	current promql.Series
	rest    []promql.Series
}

func (l *seriesList) Next() bool {
	if len(l.rest) == 0 {
		return false
	}
	l.current, l.rest = l.rest[0], l.rest[1:]
	return true
}

func (l *seriesList) At() storage.Series              { return promql.NewStorageSeries(l.current) }
func (*seriesList) Err() error                        { return nil }
func (*seriesList) Warnings() annotations.Annotations { return nil }
