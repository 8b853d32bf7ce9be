package main

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/cache"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/samples"
)

const (
	tenantID = "bench"
	// start is the start of the first day, 2023-11-15, in milliseconds.
	start = 1_700_006_400_000
	// minMetrics is the minimum number of metrics. The cold queries need enough metrics to read
	// uncached data.
	minMetrics = 12
)

// dataset describes the generated blocks that the benchmark queries.
type dataset struct {
	grid   blockgen.Grid
	days   int
	blocks []manifest.Block
	bytes  int64 // total size of all blocks
}

// noIndexBuilder is a series index builder that always fails, because all generated blocks already
// have a series index.
type noIndexBuilder struct{}

func (noIndexBuilder) Ensure(_ context.Context, _ string, b manifest.Block) (block.SeriesIndex, error) {
	return block.SeriesIndex{}, fmt.Errorf("block %s has no series index", b.ULID)
}

// store is a block reader with its caches, configured as in production.
type store struct {
	*reader.Reader

	local *reader.BucketSource
	disk  *cache.Disk
}

// newStore returns a store with a disk cache of diskBytes in dir. The in-memory caches and the
// query budget are fractions of memoryBytes.
func newStore(bkt bucket.Bucket, dir string, memoryBytes, diskBytes int64) (*store, error) {
	log := slog.New(slog.DiscardHandler)
	disk, err := cache.OpenDisk(cache.DiskConfig{Dir: dir, MaxBytes: diskBytes}, 0, log, nil)
	if err != nil {
		return nil, err
	}
	<-disk.Loaded()

	cfg := reader.Config{
		ParallelBlocks: 64, DirectoryCacheBytes: memoryBytes / 20, PageCacheBytes: memoryBytes / 10,
	}
	pool := memory.NewPool(memory.PoolConfig{Bytes: memoryBytes / 4}, nil)
	local, err := reader.NewBucketSource(cfg, bkt, noIndexBuilder{}, disk, pool, &tenant.Limits{}, log, nil)
	if err != nil {
		return nil, err
	}
	return &store{reader.New(local), local, disk}, nil
}

// querier returns a querier for the samples of blocks in [mint, maxt].
func (s *store) querier(blocks []manifest.Block, mint, maxt int64) (storage.Querier, error) {
	q, err := s.ChunkQuerier(tenantID, blocks, nil, mint, maxt)
	return samples.Of(q, mint, maxt), err
}

func (s *store) close() error {
	if err := s.local.Close(); err != nil {
		return err
	}
	return s.disk.Close()
}

// matchSeries returns matchers that select one series of a metric.
func (d *dataset) matchSeries(metric, series int) []*labels.Matcher {
	return append(d.matchMetric(metric),
		labels.MustNewMatcher(labels.MatchEqual, "pod", d.grid.Labels(metric, series).Get("pod")))
}

func (d *dataset) matchMetric(metric int) []*labels.Matcher {
	return []*labels.Matcher{labels.MustNewMatcher(labels.MatchEqual, labels.MetricName, d.grid.Metric(metric))}
}

// timeRange returns the range [mint, maxt] that all blocks cover together, in milliseconds.
func (d *dataset) timeRange() (mint, maxt int64) {
	mint, _ = d.grid.Range(0)
	_, maxt = d.grid.Range(d.days - 1)
	return mint, maxt - 1
}

// read reads all samples of the matching series from all blocks. It returns the number of series,
// the number of samples and the sum of the values.
func (d *dataset) read(
	ctx context.Context, s *store, ms []*labels.Matcher,
) (series, samples int, sum float64, err error) {
	mint, maxt := d.timeRange()
	q, err := s.querier(d.blocks, mint, maxt)
	if err != nil {
		return 0, 0, 0, err
	}
	defer func() {
		if closeErr := q.Close(); err == nil {
			err = closeErr
		}
	}()

	var it chunkenc.Iterator
	set := q.Select(ctx, true, &storage.SelectHints{Start: mint, End: maxt}, ms...)
	for set.Next() {
		it = set.At().Iterator(it)
		for it.Next() != chunkenc.ValNone {
			_, v := it.At()
			sum += v
			samples++
		}
		if err := it.Err(); err != nil {
			return 0, 0, 0, err
		}
		series++
	}
	return series, samples, sum, set.Err()
}

// check compares a query result with the formula that generated the samples. A series of -1 means
// all series of the metric.
func (d *dataset) check(metric, series, gotSeries, gotSamples int, gotSum float64) error {
	from, to := series, series+1
	if series < 0 {
		from, to = 0, d.grid.Series
	}
	sum := 0.0
	for s := from; s < to; s++ {
		for k := range d.grid.PerDay() {
			sum += d.grid.Value(metric, s, k)
		}
	}
	sum *= float64(d.days) // The sum is exact, because all values are multiples of 1/8.
	if gotSeries != to-from || gotSamples != (to-from)*d.days*d.grid.PerDay() || gotSum != sum {
		return fmt.Errorf("got %d series, %d samples and sum %g; want %d, %d and %g",
			gotSeries, gotSamples, gotSum, to-from, (to-from)*d.days*d.grid.PerDay(), sum)
	}
	return nil
}
