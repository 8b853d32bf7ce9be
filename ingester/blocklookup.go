package ingester

import (
	"context"
	"errors"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/chunkstore/tombstone"
)

// blockLookup finds series in one local block by their exact labels. It searches the series of the metric name,
// which the index sorts by labels. A querier would instead read the postings of every label for every sample.
type blockLookup struct {
	block  *tsdb.Block
	hidden *tombstone.Set // the deletions that apply to the block

	// The readers are nil until the first search.
	index   tsdb.IndexReader
	chunks  tsdb.ChunkReader
	byName  map[string][]storage.SeriesRef
	builder labels.ScratchBuilder
	metas   []chunks.Meta
}

// chunksOf returns the chunks of a series, or nil if the block lacks it. The result is valid until the next call.
func (b *blockLookup) chunksOf(lset labels.Labels) ([]chunks.Meta, error) {
	refs, err := b.seriesNamed(lset.Get(labels.MetricName))
	if err != nil {
		return nil, err
	}
	n, found := slices.BinarySearchFunc(refs, lset, func(ref storage.SeriesRef, lset labels.Labels) int {
		err = errors.Join(err, b.index.Series(ref, &b.builder, nil))
		return labels.Compare(b.builder.Labels(), lset)
	})
	if err != nil || !found {
		return nil, err
	}
	err = b.index.Series(refs[n], &b.builder, &b.metas)
	return b.metas, err
}

func (b *blockLookup) seriesNamed(name string) (refs []storage.SeriesRef, err error) {
	if refs, ok := b.byName[name]; ok {
		return refs, nil
	}
	if b.index == nil {
		if b.index, err = b.block.Index(); err != nil {
			return nil, err
		}
		if b.chunks, err = b.block.Chunks(); err != nil {
			return nil, err
		}
		b.byName = map[string][]storage.SeriesRef{}
	}

	label, value := labels.MetricName, name
	if name == "" {
		label, value = index.AllPostingsKey()
	}
	postings, err := b.index.Postings(context.Background(), label, value)
	if err == nil {
		refs, err = index.ExpandPostings(postings)
	}
	b.byName[name] = refs
	return refs, err
}

func (b *blockLookup) close() {
	if b.index != nil {
		_ = b.index.Close()
	}
	if b.chunks != nil {
		_ = b.chunks.Close()
	}
}
