package vmimport

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
)

// Estimates of the memory in bytes that a head uses when it is empty, per series and per sample.
const headCost, seriesCost, sampleCost = 4 << 20, 2 << 10, 4

// builder converts the lines of an export to temporary blocks, called parts. It writes parts
// whenever its heads exceed the memory limit, so parts can overlap.
type builder struct {
	dir         string
	compactor   *tsdb.LeveledCompactor
	used, limit int // bytes
	heads       []*tsdb.BlockWriter
	parts       []string // directories
	added       uint64   // samples in the heads and parts
	skipped     skipped
}

// add appends the sorted samples of one line. A head accepts the samples of a series only in order,
// but the lines of a series can be in any order. add therefore uses the first head that accepts the
// line, and creates a head if necessary.
func (b *builder) add(ctx context.Context, lset labels.Labels, samples []sample) error {
	b.used += seriesCost + int(lset.ByteSize()) + sampleCost*len(samples) //nolint:gosec // a line is small
	b.added += uint64(len(samples))
	for _, head := range b.heads {
		if appendAll(ctx, head, lset, samples) == nil {
			return nil
		}
	}

	// The very long block range makes the head accept samples of any age.
	head, err := tsdb.NewBlockWriter(slog.New(slog.DiscardHandler), b.dir, 1<<50)
	if err != nil {
		return err
	}
	b.heads = append(b.heads, head)
	b.used += headCost
	return appendAll(ctx, head, lset, samples) // An error that is not about the order recurs here.
}

// appendAll commits in small batches, because a head keeps 8 bytes per sample of the largest
// transaction of each series.
func appendAll(ctx context.Context, head *tsdb.BlockWriter, lset labels.Labels, samples []sample) (err error) {
	var ref storage.SeriesRef
	for batch := range slices.Chunk(samples, 60) {
		app := head.Appender(ctx)
		for _, s := range batch {
			if ref, err = app.Append(ref, lset, s.t, s.v); err != nil {
				return errors.Join(err, app.Rollback())
			}
		}
		if err := app.Commit(); err != nil {
			return err
		}
	}
	return nil
}

// flush writes each head to a part and releases the heads, even after an error.
func (b *builder) flush(ctx context.Context) (err error) {
	for _, head := range b.heads {
		id, flushErr := head.Flush(ctx)
		err = errors.Join(err, flushErr, head.Close())
		b.parts = append(b.parts, filepath.Join(b.dir, id.String()))
	}
	b.heads, b.used = nil, 0
	return err
}

// merge reads an export to its end, and returns one block with its samples in p. The block is nil
// if there are no such samples. The caller must close the block.
func (b *builder) merge(ctx context.Context, export io.Reader, p period) (*tsdb.Block, error) {
	err := decode(export, p, &b.skipped, func(lset labels.Labels, samples []sample) error {
		if err := cmp.Or(ctx.Err(), b.add(ctx, lset, samples)); err != nil || b.used < b.limit {
			return err
		}
		return b.flush(ctx)
	})
	if err == nil {
		// samplemerge resolves conflicting values in the same way as queries do.
		b.compactor, err = tsdb.NewLeveledCompactor(ctx, nil, nil, []int64{1}, nil, samplemerge.ChunkSeries)
	}
	if err := cmp.Or(err, b.flush(ctx)); err != nil || len(b.parts) == 0 {
		return nil, err
	}

	id, err := b.compactor.Compact(b.dir, b.parts, nil)
	if err != nil {
		return nil, err
	}
	merged, err := tsdb.OpenBlock(nil, filepath.Join(b.dir, id[0].String()), nil, nil)
	if err != nil {
		return nil, err
	}
	b.skipped.duplicates += int(b.added - merged.Meta().Stats.NumSamples) //nolint:gosec // merging adds no samples
	return merged, nil
}

// cut writes the samples of merged that are in p to a new block whose ULID ends in key. It returns
// the block's directory, or "" if there are no such samples.
func (b *builder) cut(merged *tsdb.Block, p period, key []byte) (string, error) {
	ids, err := b.compactor.Write(b.dir, merged, p.from.UnixMilli(), p.to.UnixMilli(), nil)
	if err != nil || len(ids) == 0 {
		return "", err
	}
	dir := filepath.Join(b.dir, ids[0].String())
	meta, err := block.ReadMeta(dir)
	if err != nil {
		return "", err
	}
	copy(meta.ULID[len(meta.ULID)-len(key):], key)
	meta.Compaction.Sources[0] = meta.ULID
	renamed := filepath.Join(b.dir, meta.ULID.String())
	data, err := meta.Marshal()
	return renamed, cmp.Or(err, os.WriteFile(filepath.Join(dir, block.MetaName), data, 0o600), os.Rename(dir, renamed))
}
