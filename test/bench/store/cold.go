package main

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"time"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/test/countbucket"
	"github.com/duramendb/duramen/test/cputime"
)

// memoryLimit is the total memory in bytes from which the benchmark derives the cache sizes and the
// query memory budget.
const memoryLimit = 4 << 30

// cost holds the measurements of one cold query.
type cost struct {
	name string
	// dirsCached is true if the series index directories were already cached. singleSeries is true
	// if the query selected one series. repeated is true if the same query ran before.
	dirsCached, singleSeries, repeated bool

	gets, peak    int
	waves         int // maximum sequential round trips for one block
	perBlock      int // maximum GET requests for one block
	bytes, needed int64
	maxBlockBytes int64 // maximum bytes read from one block
	took, cpu     time.Duration
}

// step is one query of the cold-cache benchmark.
type step struct {
	name           string
	metric, series int // A series of -1 selects all series of the metric.
	// fresh starts the query with empty caches. restart starts it with only the disk cache.
	fresh, restart       bool
	dirsCached, repeated bool
}

// steps returns the cold queries in order. Apart from deliberate repetitions, each step reads a
// metric that no earlier step has cached.
func steps() []step {
	return []step{
		{name: "all series of a metric, empty caches", metric: 0, series: -1, fresh: true},
		{name: "all series of a metric, directories cached", metric: 1, series: -1, dirsCached: true},
		{name: "same query repeated", metric: 1, series: -1, dirsCached: true, repeated: true},
		{name: "one series of a metric, directories cached", metric: 2, series: 17, dirsCached: true},
		{name: "same query repeated", metric: 2, series: 17, dirsCached: true, repeated: true},
		{name: "another series of that metric", metric: 2, series: 23, dirsCached: true},
		{name: "one series of a counter, directories cached", metric: 3, series: 17, dirsCached: true},
		{name: "all series of a counter, directories cached", metric: 6, series: -1, dirsCached: true},
		{
			name:       "first query repeated after a restart",
			metric:     0,
			series:     -1,
			dirsCached: true,
			repeated:   true,
			restart:    true,
		},
		{name: "one series of a metric, empty caches", metric: 4, series: 17, fresh: true},
	}
}

// runCold runs the steps in order and returns the cost of each step. It checks every result against
// the formula that generated the samples.
func (d *dataset) runCold(
	ctx context.Context, bkt bucket.Bucket, cacheDir string, latency time.Duration,
) ([]cost, error) {
	counting := countbucket.New(bkt)
	counting.SetLatency(latency)
	var s *store
	defer func() {
		if s != nil {
			_ = s.close()
		}
	}()

	var out []cost
	for _, st := range steps() {
		if st.fresh || st.restart {
			if s != nil {
				if err := s.close(); err != nil {
					return nil, err
				}
			}
			if st.fresh {
				if err := os.RemoveAll(cacheDir); err != nil {
					return nil, err
				}
			}
			var err error
			if s, err = newStore(counting, cacheDir, memoryLimit, d.bytes+1<<30); err != nil {
				return nil, err
			}
		}

		c, err := d.runStep(ctx, s, counting, st)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", st.name, err)
		}
		out = append(out, c)
	}
	return out, nil
}

// runStep runs one cold query, checks its result, and returns its cost.
func (d *dataset) runStep(ctx context.Context, s *store, counting *countbucket.Bucket, st step) (cost, error) {
	ms := d.matchMetric(st.metric)
	if st.series >= 0 {
		ms = d.matchSeries(st.metric, st.series)
	}
	needed, err := d.grid.ChunkBytes(st.metric, st.series)
	if err != nil {
		return cost{}, err
	}
	c := cost{
		name:         st.name,
		dirsCached:   st.dirsCached,
		repeated:     st.repeated,
		singleSeries: st.series >= 0,
		needed:       needed * int64(d.days),
	}

	runtime.GC()
	counting.Reset()
	cpu, begin := cputime.Used(), time.Now()
	gotSeries, samples, sum, err := d.read(ctx, s, ms)
	c.took, c.cpu = time.Since(begin), cputime.Used()-cpu
	if err != nil {
		return c, err
	}
	if err := d.check(st.metric, st.series, gotSeries, samples, sum); err != nil {
		return c, err
	}

	ops := counting.Ops()
	c.gets, c.peak, c.bytes = len(ops), counting.PeakInFlight(), ops.Bytes()
	for _, blockOps := range ops.ByBlock() {
		// Count waves per block. Blocks are read concurrently, but on a busy machine one block may
		// start late and inflate a global count.
		c.waves = max(c.waves, blockOps.Waves())
		c.perBlock = max(c.perBlock, len(blockOps))
		c.maxBlockBytes = max(c.maxBlockBytes, blockOps.Bytes())
	}
	return c, nil
}

// missedTargets returns a description of each measurement that is worse than its performance
// target. Durations have no targets, because they depend on the machine.
func missedTargets(costs []cost, days int) (out []string) {
	for _, c := range costs {
		add := func(format string, args ...any) { out = append(out, c.name+": "+fmt.Sprintf(format, args...)) }
		allowed := 2
		if !c.dirsCached {
			allowed = 3
		}
		if c.repeated {
			allowed = 0
		}

		if c.perBlock > allowed {
			add("%d GETs for one block, limit is %d", c.perBlock, allowed)
		}
		if c.gets > allowed*days {
			add("%d operations, limit is %d", c.gets, allowed*days)
		}
		if c.waves > allowed {
			add("%d waves, limit is %d", c.waves, allowed)
		}
		switch {
		case c.repeated:
		case c.singleSeries && c.dirsCached && c.maxBlockBytes > 64<<10:
			add("%d bytes read from one block, limit is %d", c.maxBlockBytes, 64<<10)
		case !c.singleSeries && float64(c.bytes) > 1.2*float64(c.needed):
			add("%d bytes read, but only %d are needed", c.bytes, c.needed)
		}
	}
	return out
}

func printCosts(costs []cost) {
	fmt.Println("| query | GETs | max GETs per block | waves | peak concurrency | MiB | × needed | max KiB per block " +
		"| ms | CPU-ms |")
	fmt.Println("|---|---|---|---|---|---|---|---|---|---|")
	for _, c := range costs {
		fmt.Printf("| %s | %d | %d | %d | %d | %.1f | %.2f | %.0f | %d | %d |\n", c.name, c.gets, c.perBlock, c.waves,
			c.peak, float64(c.bytes)/(1<<20), float64(c.bytes)/float64(c.needed), float64(c.maxBlockBytes)/(1<<10),
			c.took.Milliseconds(), c.cpu.Milliseconds())
	}
}
