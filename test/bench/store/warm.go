package main

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/test/countbucket"
	"github.com/duramendb/duramen/test/cputime"
)

// warmQuery is a PromQL query of the warm-cache benchmark. It covers the given number of most
// recent days.
type warmQuery struct {
	text string
	days int
	step time.Duration // 0 for an instant query at the end of the data
}

func (d *dataset) warmQueries() []warmQuery {
	g := d.grid
	return []warmQuery{
		{fmt.Sprintf("sum(rate(%s[5m]))", g.Metric(0)), d.days, time.Hour},
		{fmt.Sprintf("sum by (zone) (rate(%s[1h]))", g.Metric(3)), min(7, d.days), 10 * time.Minute},
		{fmt.Sprintf("max by (namespace) (%s)", g.Metric(1)), 1, time.Minute},
		{fmt.Sprintf("quantile_over_time(0.9, %s{job=\"job-3\"}[1h])", g.Metric(1)), d.days, 6 * time.Hour},
		{fmt.Sprintf("%s{pod=\"pod-00017\"}", g.Metric(2)), d.days, time.Hour},
		{
			"sum by (__name__) ({__name__=~\"grid_metric_00[0-4]\", pod=~\"pod-0001.\"})",
			min(7, d.days), 30 * time.Minute,
		},
		{fmt.Sprintf("count by (job) (%s)", g.Metric(4)), 1, 0},
		{"count(count by (__name__) ({pod=\"pod-00042\"}))", 1, 0},
	}
}

// side is one of the two block readers under comparison, with its measurements.
type side struct {
	queryable storage.Queryable
	times     []timing
}

type timing struct{ took, cpu time.Duration }

// warmCost holds the median timings of one query for Duramen and for Prometheus.
type warmCost struct {
	query               warmQuery
	duramen, prometheus timing
	gets                int
}

type blockQueryable func(mint, maxt int64) (storage.Querier, error)

// Querier implements storage.Queryable.
func (f blockQueryable) Querier(mint, maxt int64) (storage.Querier, error) { return f(mint, maxt) }

// runWarm runs each warm query against Duramen's store and against the Prometheus block reader,
// using the same PromQL engine. An unmeasured first round fills the caches. It returns an error if
// the two results differ.
func (d *dataset) runWarm(
	ctx context.Context, bkt bucket.Bucket, cacheDir, blockDir string, rounds int,
) ([]warmCost, error) {
	counting := countbucket.New(bkt)
	s, err := newStore(counting, cacheDir, memoryLimit, d.bytes+1<<30)
	if err != nil {
		return nil, err
	}
	defer func() { _ = s.close() }()

	prometheus, closeBlocks, err := d.openWithPrometheus(blockDir)
	if err != nil {
		return nil, err
	}
	defer closeBlocks()
	duramen := blockQueryable(func(mint, maxt int64) (storage.Querier, error) {
		return s.querier(d.blocks, mint, maxt)
	})
	engine := promql.NewEngine(promql.EngineOpts{
		Logger: slog.New(slog.DiscardHandler), MaxSamples: math.MaxInt32, Timeout: time.Hour,
	})

	var out []warmCost
	for _, q := range d.warmQueries() {
		c := warmCost{query: q}
		sides := []*side{{queryable: duramen}, {queryable: prometheus}}
		for round := -1; round < rounds; round++ { // Round -1 is the warm-up.
			var results []string
			for i := range sides {
				current := sides[(i+round+1)%2]
				runtime.GC()
				counting.Reset()
				cpu, begin := cputime.Used(), time.Now()
				result, err := d.runPromQL(ctx, engine, current.queryable, q)
				if err != nil {
					return nil, fmt.Errorf("%s: %w", q.text, err)
				}
				if round >= 0 {
					current.times = append(current.times, timing{time.Since(begin), cputime.Used() - cpu})
				}
				results = append(results, result)
				c.gets = max(c.gets, len(counting.Ops()))
				if round < 0 {
					c.gets = 0
				}
			}
			if results[0] != results[1] {
				return nil, fmt.Errorf("%s: Duramen and Prometheus returned different results", q.text)
			}
		}
		c.duramen, c.prometheus = median(sides[0].times), median(sides[1].times)
		out = append(out, c)
	}
	return out, nil
}

// runPromQL evaluates q against queryable and returns the result as text.
func (d *dataset) runPromQL(
	ctx context.Context, engine *promql.Engine, queryable storage.Queryable, q warmQuery,
) (string, error) {
	_, maxt := d.timeRange()
	end := time.UnixMilli(maxt)
	var query promql.Query
	var err error
	if q.step == 0 {
		query, err = engine.NewInstantQuery(ctx, queryable, nil, q.text, end)
	} else {
		begin := end.Add(-time.Duration(q.days)*24*time.Hour + 2*time.Hour)
		query, err = engine.NewRangeQuery(ctx, queryable, nil, q.text, begin, end, q.step)
	}
	if err != nil {
		return "", err
	}
	defer query.Close()

	r := query.Exec(ctx)
	if r.Err != nil {
		return "", r.Err
	}
	return r.String(), nil
}

// openWithPrometheus opens the blocks in dir with the Prometheus block reader. The returned
// function closes them.
func (d *dataset) openWithPrometheus(dir string) (storage.Queryable, func(), error) {
	var blocks []*tsdb.Block
	closeAll := func() {
		for _, b := range blocks {
			_ = b.Close()
		}
	}
	for _, b := range d.blocks {
		local, err := tsdb.OpenBlock(slog.New(slog.DiscardHandler), filepath.Join(dir, b.ULID.String()), nil, nil)
		if err != nil {
			closeAll()
			return nil, nil, err
		}
		blocks = append(blocks, local)
	}

	return blockQueryable(func(mint, maxt int64) (storage.Querier, error) {
		var qs []storage.Querier
		for _, b := range blocks {
			if b.OverlapsClosedInterval(mint, maxt) {
				q, err := tsdb.NewBlockQuerier(b, mint, maxt)
				if err != nil {
					return nil, err
				}
				qs = append(qs, q)
			}
		}
		return storage.NewMergeQuerier(qs, nil, storage.ChainedSeriesMerge), nil
	}), closeAll, nil
}

func median(all []timing) (m timing) {
	var took, cpu []time.Duration
	for _, x := range all {
		took, cpu = append(took, x.took), append(cpu, x.cpu)
	}
	slices.Sort(took)
	slices.Sort(cpu)
	return timing{took[len(took)/2], cpu[len(cpu)/2]}
}

func printWarm(costs []warmCost) {
	fmt.Println("| query | days | step | operations | ms, Prometheus | ms, Duramen | ratio | CPU-ms, Prometheus | " +
		"CPU-ms, Duramen | ratio |")
	fmt.Println("|---|---|---|---|---|---|---|---|---|---|")
	ms := func(d time.Duration) float64 { return float64(d) / 1e6 }
	ratio := func(a, b time.Duration) float64 { return float64(a) / float64(max(b, 1)) }
	var all warmCost
	logs, cpuLogs := 0.0, 0.0
	for _, c := range costs {
		fmt.Printf("| `%s` | %d | %s | %d | %.0f | %.0f | %.2f | %.0f | %.0f | %.2f |\n",
			c.query.text, c.query.days, c.query.step, c.gets, ms(c.prometheus.took), ms(c.duramen.took),
			ratio(c.duramen.took, c.prometheus.took), ms(c.prometheus.cpu), ms(c.duramen.cpu), ratio(c.duramen.cpu,
				c.prometheus.cpu))
		all.duramen.took, all.prometheus.took = all.duramen.took+c.duramen.took, all.prometheus.took+c.prometheus.took
		all.duramen.cpu, all.prometheus.cpu = all.duramen.cpu+c.duramen.cpu, all.prometheus.cpu+c.prometheus.cpu
		logs += math.Log(ratio(c.duramen.took, c.prometheus.took))
		cpuLogs += math.Log(ratio(c.duramen.cpu, c.prometheus.cpu))
	}

	n := float64(len(costs))
	fmt.Printf("| all; geometric mean of the ratios | | | | %.0f | %.0f | %.2f; %.2f | %.0f | %.0f | %.2f; %.2f |\n",
		ms(all.prometheus.took), ms(all.duramen.took), ratio(all.duramen.took, all.prometheus.took), math.Exp(logs/n),
		ms(all.prometheus.cpu), ms(all.duramen.cpu), ratio(all.duramen.cpu, all.prometheus.cpu), math.Exp(cpuLogs/n))
}
