// Package downsampled converts blocks that Thanos has downsampled to ordinary TSDB blocks. Each
// interval of 5 minutes or 1 hour becomes one sample. Convert is the entry point.
package downsampled

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/rollup"
)

// Convert reads the downsampled block in sourceDir and writes an ordinary block to dir. The new block
// has the ULID and the time range of meta. Convert sets meta.Stats. Equal arguments give equal files.
// Only the samples of one series are in memory at a time.
//
// Convert calls onBadSeries for each series with unreadable chunks. If the result is nil, Convert
// omits the series and continues.
func Convert(ctx context.Context, sourceDir, dir string, meta *block.Meta, onBadSeries func(error) error) error {
	if err := writeFiles(ctx, sourceDir, dir, meta, onBadSeries); err != nil {
		return fmt.Errorf("convert block %s: %w", filepath.Base(sourceDir), err)
	}
	data, err := meta.Marshal()
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, block.MetaName), data, 0o600)
}

// converter holds the open files of both blocks.
type converter struct {
	meta      *tsdb.BlockMeta
	indexIn   *index.Reader
	chunksIn  *chunks.Reader
	indexOut  *index.Writer
	chunksOut *chunks.Writer
}

func writeFiles(
	ctx context.Context, sourceDir, dir string, meta *block.Meta, onBadSeries func(error) error,
) (err error) {
	c := converter{meta: &meta.BlockMeta}
	c.indexIn, err = index.NewFileReader(filepath.Join(sourceDir, block.IndexName), index.DecodePostingsRaw)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.indexIn.Close()) }()
	if c.chunksIn, err = chunks.NewDirReader(filepath.Join(sourceDir, "chunks"), pool{chunkenc.NewPool()}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.chunksIn.Close()) }()
	if c.chunksOut, err = chunks.NewWriter(filepath.Join(dir, "chunks")); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.chunksOut.Close()) }()
	if c.indexOut, err = index.NewWriter(ctx, filepath.Join(dir, block.IndexName)); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.indexOut.Close()) }()

	return c.convertAll(ctx, onBadSeries)
}

func (c *converter) convertAll(ctx context.Context, onBadSeries func(error) error) error {
	symbols := c.indexIn.Symbols()
	for symbols.Next() {
		if err := c.indexOut.AddSymbol(symbols.At()); err != nil {
			return err
		}
	}
	name, value := index.AllPostingsKey()
	all, err := c.indexIn.Postings(ctx, name, value)
	if err = errors.Join(err, symbols.Err()); err != nil {
		return err
	}

	var builder labels.ScratchBuilder
	var metas []chunks.Meta
	for all.Next() {
		if err := errors.Join(ctx.Err(), c.indexIn.Series(all.At(), &builder, &metas)); err != nil {
			return err
		}
		lset := builder.Labels()
		samples, err := c.readSeries(metas, rollup.IsCounterName(lset.Get(labels.MetricName)))
		if err != nil {
			err = onBadSeries(fmt.Errorf("series %s: %w", lset, err))
		} else if len(samples) > 0 {
			err = c.writeSeries(lset, samples)
		}
		if err != nil {
			return err
		}
	}
	return all.Err()
}

// readSeries returns the converted samples of a series that are in the time range of the new block.
func (c *converter) readSeries(metas []chunks.Meta, counter bool) (samples []chunks.Sample, _ error) {
	var all []sample
	for _, m := range metas {
		chunk, _, err := c.chunksIn.ChunkOrIterable(m)
		if err != nil {
			return nil, err
		}
		converted, err := convertChunk(chunk, counter)
		if err != nil {
			return nil, err
		}
		all = append(all, converted...)
	}

	for i := range all {
		s := &all[i]
		if i > 0 && s.t <= all[i-1].t {
			return nil, fmt.Errorf("sample at timestamp %d is out of order", s.t)
		}
		if s.within(c.meta.MinTime, c.meta.MaxTime) && !spansHistogramReset(all, i) {
			samples = append(samples, s)
		}
	}
	return samples, nil
}

func (c *converter) writeSeries(lset labels.Labels, samples []chunks.Sample) error {
	encoder := storage.NewSeriesToChunkEncoder(storage.NewListSeries(lset, samples))
	metas, err := storage.ExpandChunks(encoder.Iterator(nil))
	if err != nil {
		return err
	}
	if err := c.chunksOut.WriteChunks(metas...); err != nil {
		return err
	}

	stats := &c.meta.Stats
	stats.NumSeries++
	stats.NumChunks += uint64(len(metas))
	stats.NumSamples += uint64(len(samples))
	for _, s := range samples {
		if s.Type() == chunkenc.ValFloat {
			stats.NumFloatSamples++
		} else {
			stats.NumHistogramSamples++
		}
	}
	return c.indexOut.AddSeries(storage.SeriesRef(stats.NumSeries), lset, metas...)
}
