package fanout

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/internal/errkind"
)

func (w *cluster) ChunkQuerier(
	_ string, blocks []manifest.Block, _ *tombstone.Set, mint, maxt int64,
) (storage.ChunkQuerier, error) {
	all := samples{}
	for _, b := range blocks {
		found, ok := w.blocks[b.ULID]
		require.True(w.t, ok)
		maps.Copy(all, found.within(mint, maxt))
	}
	return &blockQuerier{all: all}, nil
}

func (w *cluster) Summary(string) *manifest.Manifest { return w.known }

func (*cluster) Delete(context.Context, string, manifest.Deletion) (manifest.Deletion, error) {
	return manifest.Deletion{}, errors.New("the test bucket does not support deletion")
}
func (*cluster) NewestVersion(string) uint64                                  { return 0 }
func (*cluster) NoteVersion(string, uint64)                                   {}
func (*cluster) HistoryLost(string) bool                                      { return false }
func (*cluster) CancelDeletion(context.Context, string, uint64) error         { return nil }
func (*cluster) MarkDeletionsUrgent(context.Context, string, ...uint64) error { return nil }

func (w *cluster) FindUnlistedBlock(context.Context, string) (ulid.ULID, error) {
	return ulid.ULID{}, nil
}

func (w *cluster) Current(context.Context, string) (*manifest.Manifest, error) { return w.known, nil }

func (w *cluster) Refresh(context.Context, string) (*manifest.Manifest, error) {
	if w.bucketDown {
		return nil, errkind.New(errkind.Unavailable, "bucket in Hamburg: connection refused")
	}
	w.known = w.newest
	return w.known, nil
}

type blockQuerier struct{ all samples }

func (q *blockQuerier) Select(
	context.Context, bool, *storage.SelectHints, ...*labels.Matcher,
) storage.ChunkSeriesSet {
	return storage.NewSeriesSetToChunkSet(&blockSet{left: q.all.series()})
}

func (q *blockQuerier) LabelValues(
	_ context.Context, name string, _ *storage.LabelHints, _ ...*labels.Matcher,
) (out []string, _ annotations.Annotations, _ error) {
	for _, s := range q.all.series() {
		out = append(out, s.Labels().Get(name))
	}
	slices.Sort(out)
	return slices.Compact(out), nil, nil
}

func (q *blockQuerier) LabelNames(
	context.Context, *storage.LabelHints, ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return nil, nil, nil
}
func (q *blockQuerier) Close() error { return nil }

type blockSet struct {
	left []storage.Series
	at   storage.Series
}

func (s *blockSet) Next() bool {
	if len(s.left) == 0 {
		return false
	}
	s.at, s.left = s.left[0], s.left[1:]
	return true
}
func (s *blockSet) At() storage.Series                { return s.at }
func (s *blockSet) Err() error                        { return nil }
func (s *blockSet) Warnings() annotations.Annotations { return nil }
