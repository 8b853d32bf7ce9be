package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/cputime"
)

const (
	tenantID = "bench"
	// dayLevel is the compaction level of a day block.
	dayLevel = 3
)

// blockSizes holds the results for the formats that consist of TSDB blocks.
type blockSizes struct {
	prometheus, plain, packed row
	samples                   uint64
	packCPU                   time.Duration
}

// store runs the compactor's jobs on a bucket.
type store struct {
	bucket bucket.Bucket
	config merge.Config
}

// measureBlocks stores data below dir in one block per day. It packs the blocks and builds their rollups with the
// code of the compactor. It returns an error unless unpacking restores every sample.
func measureBlocks(ctx context.Context, data []series, dir string) (sizes blockSizes, err error) {
	bucketDir := filepath.Join(dir, "bucket")
	bkt, err := bucket.NewFilesystem(bucketDir)
	if err != nil {
		return sizes, err
	}
	defer func() { err = errors.Join(err, bkt.Close()) }()
	s := store{bucket: bkt, config: merge.Config{Scratch: dir}}

	plain, err := s.writeDays(ctx, data)
	if err != nil {
		return sizes, fmt.Errorf("write blocks: %w", err)
	}
	before := cputime.Used()
	packed, err := s.rewrite(ctx, plain, manifest.FormatPacked)
	if err != nil {
		return sizes, err
	}
	sizes.packCPU = cputime.Used() - before

	unpacked, err := s.rewrite(ctx, packed, manifest.FormatPlain)
	if err != nil {
		return sizes, err
	}
	var dirs []string
	for _, b := range unpacked {
		dirs = append(dirs, filepath.Join(bucketDir, tenantID, b.ULID.String()))
	}
	if err := verify(ctx, dirs, data); err != nil {
		return sizes, fmt.Errorf("verify unpacked blocks: %w", err)
	}

	// A plain block is a Prometheus block with an additional series index.
	sizes.prometheus.format = "Prometheus"
	for _, b := range plain {
		sizes.samples += b.Samples
		sizes.prometheus.chunks += b.SizeBytes - b.IndexBytes
		sizes.prometheus.indexes += b.IndexBytes
	}
	if sizes.plain, err = s.sizeWithRollups(ctx, "Duramen, plain", plain); err != nil {
		return sizes, err
	}
	sizes.packed, err = s.sizeWithRollups(ctx, "Duramen, packed", packed)
	return sizes, err
}

// writeDays uploads one block of XOR chunks for each day with samples.
func (s store) writeDays(ctx context.Context, data []series) (blocks []manifest.Block, _ error) {
	days := map[int64][]blockgen.Series{}
	for _, source := range data {
		metas := packchunk.EncodeXOR(nil, source.points())
		chunksByDay := map[int64][]blockgen.Chunk{}
		for _, m := range metas {
			day := rollup.DayOf(m.MinTime) // An XOR chunk does not cross a multiple of 2 hours.
			chunksByDay[day] = append(chunksByDay[day], blockgen.Chunk{
				MinTime: m.MinTime, MaxTime: m.MaxTime, Encoding: chunkenc.EncXOR,
				Data: m.Chunk.Bytes(), Samples: m.Chunk.NumSamples(),
			})
		}
		for day, chunks := range chunksByDay {
			days[day] = append(days[day], blockgen.Series{Labels: source.labels, Chunks: chunks})
		}
	}

	for _, day := range slices.Sorted(maps.Keys(days)) {
		b, err := blockgen.Build(blockgen.Options{
			ULID: ulid.Make(), MinTime: day, MaxTime: day + rollup.Day, SeriesIndex: true, Level: dayLevel,
		}, days[day])
		if err != nil {
			return nil, err
		}
		if err := b.Put(ctx, s.bucket, tenantID); err != nil {
			return nil, err
		}
		blocks = append(blocks, b.Entry)
	}
	return blocks, nil
}

// rewrite writes a copy of each block in the given format.
func (s store) rewrite(
	ctx context.Context, blocks []manifest.Block, format manifest.Format,
) (copies []manifest.Block, _ error) {
	for _, b := range blocks {
		result, err := merge.Run(ctx, s.config, s.bucket, tenantID, merge.Job{
			ULID: ulid.Make(), Writer: manifest.CompactorWriter + "bench", Level: dayLevel,
			Inputs: []manifest.Block{b}, Format: format,
		}, nil)
		if err != nil {
			return nil, fmt.Errorf("rewrite block %s as %s: %w", b.ULID, format, err)
		}
		copies = append(copies, result.Block)
	}
	return copies, nil
}

// sizeWithRollups builds the rollup of each week in the format of its blocks, and returns the size of all files.
func (s store) sizeWithRollups(ctx context.Context, format string, blocks []manifest.Block) (row, error) {
	size, weeks := row{format: format}, map[int64][]manifest.Block{}
	for _, b := range blocks {
		size.chunks += b.SizeBytes - b.IndexBytes
		size.indexes += b.IndexBytes + b.SeriesIndexBytes
		week := packchunk.RangeOf(b.MinTime, rollup.Week) * rollup.Week
		weeks[week] = append(weeks[week], b)
	}

	for week, inputs := range weeks {
		r, err := merge.Rollup(ctx, s.config, s.bucket, tenantID, manifest.Rollup{
			ULID: ulid.Make(), MinTime: week, MaxTime: week + rollup.Week,
			Interval: time.Hour.Milliseconds(), Packed: inputs[0].Packed,
		}, inputs, nil)
		if err != nil {
			return size, err
		}
		size.rollups += r.Bytes()
	}
	return size, nil
}

// verify returns an error unless Prometheus reads exactly the series of want from the blocks, bit for bit.
func verify(ctx context.Context, dirs []string, want []series) error {
	sameBits := func(a, b promql.FPoint) bool { return a.T == b.T && math.Float64bits(a.F) == math.Float64bits(b.F) }
	_, err := readBlocks(ctx, dirs, func(lset labels.Labels, points []promql.FPoint) error {
		if len(want) == 0 || !labels.Equal(lset, want[0].labels) {
			return fmt.Errorf("unexpected series %s", lset)
		}
		if !slices.EqualFunc(points, want[0].points(), sameBits) {
			return fmt.Errorf("samples of series %s have changed", lset)
		}
		want = want[1:]
		return nil
	})
	if err == nil && len(want) > 0 {
		err = fmt.Errorf("series %s is missing", want[0].labels)
	}
	return err
}
