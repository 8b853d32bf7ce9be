package tsdbquery

import (
	"context"
	"fmt"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/index"
	"github.com/prometheus/prometheus/tsdb/tombstones"
)

// source is the head or one block, as one querier reads it. It wraps their index, and replaces the methods through
// which Prometheus' querier runs matchers. It is not safe for concurrent use.
type source struct {
	tsdb.IndexReader
	cache *selectionCache

	// These are set for the head.
	head       *tsdb.Head
	headChunks tsdb.ChunkReaderWithCopy
	// These are set for a block.
	block *tsdb.Block
	files *blockFiles

	hasTombstones bool // Only Prometheus' querier applies them.

	// These are reused for each series.
	scratch labels.ScratchBuilder
	symbols []uint32
}

// id returns the ULID of a block, and the zero ULID for the head.
func (s *source) id() ulid.ULID {
	if s.files == nil {
		return ulid.ULID{}
	}
	return s.files.id
}

// overlaps reports whether s may have samples in [mint, maxt].
func (s *source) overlaps(mint, maxt int64) bool {
	return s.block == nil || s.block.OverlapsClosedInterval(mint, maxt)
}

// labels returns the labels of a series. The error is storage.ErrNotFound if the series has left the head.
func (s *source) labels(ref storage.SeriesRef) (_ labels.Labels, err error) {
	if s.files == nil {
		err = s.Series(ref, &s.scratch, nil)
		return s.scratch.Labels(), err
	}
	if s.symbols, _, err = s.files.readSeries(s.symbols[:0], ref); err != nil {
		return labels.EmptyLabels(), s.seriesError(ref, err)
	}
	return s.files.buildLabels(s.symbols, &s.scratch), nil
}

// sortKey is like labels, but appends the names and values to dst without copying them. Keys have the same order as
// label sets.
func (s *source) sortKey(dst []string, ref storage.SeriesRef) (_ []string, err error) {
	if s.files == nil {
		lset, err := s.labels(ref)
		lset.Range(func(l labels.Label) { dst = append(dst, l.Name, l.Value) })
		return dst, err
	}
	if s.symbols, _, err = s.files.readSeries(s.symbols[:0], ref); err != nil {
		return dst, s.seriesError(ref, err)
	}
	for _, n := range s.symbols {
		dst = append(dst, s.files.symbol(n))
	}
	return dst, nil
}

func (s *source) seriesError(ref storage.SeriesRef, err error) error {
	return fmt.Errorf("read series %d of block %s: %w", ref, s.block, err)
}

// PostingsForLabelMatching implements tsdb.IndexReader. It can be canceled between any two values.
func (s *source) PostingsForLabelMatching(ctx context.Context, name string, match func(string) bool) index.Postings {
	done := ctx.Done()
	p := s.IndexReader.PostingsForLabelMatching(ctx, name, func(value string) bool {
		select {
		case <-done:
			return false
		default:
			return match(value)
		}
	})
	if err := ctx.Err(); err != nil { // Matching values may have been skipped.
		return index.ErrPostings(err)
	}
	return p
}

// sourceBlock is a head or a block that fills in a source while Prometheus opens its querier. That querier owns the
// readers.
type sourceBlock struct {
	tsdb.BlockReader
	source *source
}

func (b sourceBlock) Index() (_ tsdb.IndexReader, err error) {
	b.source.IndexReader, err = b.BlockReader.Index()
	return b.source, err
}

func (b sourceBlock) Chunks() (tsdb.ChunkReader, error) {
	r, err := b.BlockReader.Chunks()
	b.source.headChunks, _ = r.(tsdb.ChunkReaderWithCopy)
	return r, err
}

func (b sourceBlock) Tombstones() (tombstones.Reader, error) {
	r, err := b.BlockReader.Tombstones()
	b.source.hasTombstones = r != nil && r.Total() > 0
	return r, err
}
