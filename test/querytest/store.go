package querytest

import (
	"math"
	"testing"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/tombstones"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tombstone"
)

// Store is a fake block store. It records the queriers that it returns.
type Store struct {
	TB       testing.TB
	Blocks   map[ulid.ULID][]Point
	OnSelect func()
	Err      error
	Opened   []*ListQuerier
}

// ChunkQuerier implements tiered.Store.
func (f *Store) ChunkQuerier(
	id string, blocks []manifest.Block, hidden *tombstone.Set, mint, maxt int64,
) (storage.ChunkQuerier, error) {
	require.Equal(f.TB, TenantID, id)
	q := &ListQuerier{TB: f.TB, Mint: mint, Maxt: maxt, OnSelect: f.OnSelect, Err: f.Err}
	for _, b := range blocks {
		points, ok := f.Blocks[b.ULID]
		require.True(f.TB, ok, "block %s is not in the store", b.ULID)
		for _, p := range points {
			if !isHidden(hidden.ForBlock(&b), p) {
				q.Points = append(q.Points, p)
			}
		}
	}
	f.Opened = append(f.Opened, q)
	return q, nil
}

// isHidden reports whether a deletion covers p.
func isHidden(hidden *tombstone.Set, p Point) bool {
	return tombstones.Interval{Mint: p.Time, Maxt: p.Time}.IsSubrange(hidden.Intervals(p.Labels()))
}

// BrokenStore is a block store that always returns ErrBroken.
type BrokenStore struct{}

// ChunkQuerier implements tiered.Store.
func (BrokenStore) ChunkQuerier(string, []manifest.Block, *tombstone.Set, int64, int64) (storage.ChunkQuerier, error) {
	return nil, ErrBroken
}

// BlockID returns a deterministic block ID.
func BlockID(n uint64) ulid.ULID { return ulid.MustNew(n, nil) }

// BlockOf returns a manifest entry whose time range covers the points.
func BlockOf(id ulid.ULID, points []Point) manifest.Block {
	b := manifest.Block{ULID: id, MinTime: math.MaxInt64, MaxTime: math.MinInt64}
	for _, p := range points {
		b.MinTime, b.MaxTime = min(b.MinTime, p.Time), max(b.MaxTime, p.Time+1)
	}
	return b
}
