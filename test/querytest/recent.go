package querytest

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// Recent is a fake ingester. It records the pinned manifests that it receives and the
// queriers that it returns.
type Recent struct {
	TB      testing.TB
	Respond func(view ingesterapi.PinnedManifest, mint, maxt int64) (*ListQuerier, ingesterapi.Coverage, error)
	Views   []ingesterapi.PinnedManifest
	Opened  []*ListQuerier
}

// ChunkQuerier implements tiered.Recent.
func (f *Recent) ChunkQuerier(
	_ context.Context, id string, view ingesterapi.PinnedManifest, mint, maxt int64,
) (storage.ChunkQuerier, ingesterapi.Coverage, error) {
	require.Equal(f.TB, TenantID, id)
	f.Views = append(f.Views, view)
	q, held, err := f.Respond(view, mint, maxt)
	if err != nil {
		return nil, held, err
	}
	q.TB, q.Mint, q.Maxt = f.TB, mint, maxt
	f.Opened = append(f.Opened, q)
	filtered, err := withoutDeleted(q, view)
	return filtered, held, err
}

// withoutDeleted applies the deletions of view to all samples of q.
func withoutDeleted(q storage.ChunkQuerier, view ingesterapi.PinnedManifest) (storage.ChunkQuerier, error) {
	hidden, err := tombstone.Decode(view.Deletions)
	if hidden == nil {
		return q, err
	}
	return filteredQuerier{q, hidden}, nil
}

type filteredQuerier struct {
	storage.ChunkQuerier

	hidden *tombstone.Set
}

func (q filteredQuerier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.ChunkSeriesSet {
	return q.hidden.FilterChunks(ctx, q.ChunkQuerier.Select(ctx, sorted, hints, matchers...))
}

// EmptyRecent is a fake ingester without samples. It is safe for concurrent use.
type EmptyRecent struct{ TB testing.TB }

// ChunkQuerier implements tiered.Recent.
func (r EmptyRecent) ChunkQuerier(
	context.Context, string, ingesterapi.PinnedManifest, int64, int64,
) (storage.ChunkQuerier, ingesterapi.Coverage, error) {
	return &ListQuerier{TB: r.TB}, ingesterapi.Coverage{}, nil
}

// TSDBRecent is a fake ingester backed by a real TSDB. It reports Floor as its floor.
type TSDBRecent struct {
	DB    *tsdb.DB
	Floor int64
	Err   error
}

// ChunkQuerier implements tiered.Recent.
func (r *TSDBRecent) ChunkQuerier(
	_ context.Context, _ string, view ingesterapi.PinnedManifest, mint, maxt int64,
) (storage.ChunkQuerier, ingesterapi.Coverage, error) {
	if r.Err != nil {
		return nil, ingesterapi.Coverage{}, r.Err
	}
	q, err := r.DB.ChunkQuerier(mint, maxt)
	if err == nil {
		q, err = withoutDeleted(q, view)
	}
	return q, ingesterapi.Coverage{Floor: r.Floor, DeletedVersion: 1}, err
}

// OpenDB opens an empty TSDB that is closed when the test ends.
func OpenDB(t testing.TB) *tsdb.DB { return OpenDBWith(t, nil) }

// OpenDBWith is like OpenDB, but registers the TSDB metrics with reg.
func OpenDBWith(t testing.TB, reg prometheus.Registerer) *tsdb.DB {
	t.Helper()
	opts := tsdb.DefaultOptions()
	opts.RetentionDuration, opts.MinBlockDuration, opts.MaxBlockDuration = 0, 2*time.Hour.Milliseconds(),
		2*time.Hour.Milliseconds()
	opts.EnableOverlappingCompaction, opts.EnableSharding = false, true
	opts.BlockReloadInterval = 24 * time.Hour // A reload would close blocks that a slow test is still reading.
	opts.EnableExemplarStorage, opts.MaxExemplars = true, 100
	db, err := tsdb.Open(t.TempDir(), slog.New(slog.DiscardHandler), reg, opts, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

// UnchangedRecent is a TSDBRecent whose write counts never change, so that cached results stay valid.
type UnchangedRecent struct{ TSDBRecent }

// ChunkQuerier implements tiered.Recent.
func (u *UnchangedRecent) ChunkQuerier(ctx context.Context, id string, v ingesterapi.PinnedManifest, mint, maxt int64) (
	storage.ChunkQuerier, ingesterapi.Coverage, error,
) {
	q, held, err := u.TSDBRecent.ChunkQuerier(ctx, id, v, mint, maxt)
	held.Stored = []ingesterapi.CommitCounts{{Life: 1, From: ingesterapi.StoredInterval(mint), Counts: []uint32{1}}}
	return q, held, err
}
