package reader

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
)

// A directory grows as its label values are decoded on demand. The cache must account for the
// growth.
func TestDirectoryCacheTracksGrowth(t *testing.T) {
	f := &fixture{bkt: bucket.NewInMemory()}
	f.add(t, writeBlock(t, rand.New(rand.NewPCG(6, 6)), t.TempDir(), 400, 0, 60, 30))
	after := func(query func(Session) error) int64 {
		t.Helper()
		s := f.reader(t, f.bkt)
		session := s.local.Session(tenantID, f.blocks, math.MinInt64, math.MaxInt64)
		require.NoError(t, query(session))
		require.NoError(t, session.Close())
		return s.local.directories.Bytes()
	}
	matching := func(name, value string) *labels.Matcher {
		return labels.MustNewMatcher(labels.MatchEqual, name, value)
	}
	baseline := after(func(s Session) error {
		_, err := s.Select(t.Context(), nil, matching(labels.MetricName, "m1"))
		return err
	})
	require.Positive(t, baseline)
	const valueBytes = 400 * 20 // The values of label i take more bytes than this.
	for name, size := range map[string]int64{
		"select": after(func(s Session) error {
			_, err := s.Select(t.Context(), nil, matching("i", "7"))
			return err
		}),
		"values": after(func(s Session) error {
			_, err := s.LabelValues(t.Context(), "i", nil)
			return err
		}),
		"values under a matcher": after(func(s Session) error {
			_, err := s.LabelValues(t.Context(), "mod", nil, matching("i", "7"))
			return err
		}),
	} {
		require.Greater(t, size, baseline+valueBytes/2, name)
	}
}

// A deleted series index is rebuilt even if its directory is still cached.
func TestDeletedSeriesIndexIsRebuilt(t *testing.T) {
	f := smallFixture(t, rand.New(rand.NewPCG(4, 4)))
	rd := f.reader(t, f.bkt, func(o *readerOptions) { o.pages = 0 })
	read := func() string {
		t.Helper()
		q := must(rd.Querier(tenantID, f.blocks, nil, math.MinInt64, math.MaxInt64))
		defer func() { require.NoError(t, q.Close()) }()
		text, err := dump(q.Select(t.Context(), true, nil, everything))
		require.NoError(t, err)
		_, _, err = q.LabelValues(t.Context(), "i", nil, everything)
		require.NoError(t, err)
		return text
	}
	want := read()
	for _, b := range f.blocks {
		require.NoError(t, f.bkt.Delete(t.Context(), seriesIndexKey(tenantID, b.ULID)))
	}
	require.Equal(t, want, read())
	require.EqualValues(t, len(f.blocks), rd.indexes.calls.Load())

	for _, key := range []string{"index", "duramen.idx"} {
		require.NoError(t, f.bkt.Delete(t.Context(), block.Key(tenantID, f.blocks[0].ULID, key)))
	}
	q := must(rd.Querier(tenantID, f.blocks, nil, math.MinInt64, math.MaxInt64))
	_, err := dump(q.Select(t.Context(), true, nil, everything))
	require.ErrorIs(t, err, ErrGone)
	require.NoError(t, q.Close())
}

// A query that still uses the previous series index must not mark its replacement as corrupt.
func TestReplacedSeriesIndexIsNotMarkedCorrupt(t *testing.T) {
	f := smallFixture(t, rand.New(rand.NewPCG(5, 5)))
	l := f.reader(t, f.bkt).local
	key := blockKey{tenantID, f.blocks[0].ULID}
	now, err := l.directory(t.Context(), tenantID, f.blocks[0])
	require.NoError(t, err)
	before := *now
	before.version[0]++
	l.markCorrupt(key, &before)
	_, suspect := l.corruptIndexes.Load(key)
	require.False(t, suspect)
	l.markCorrupt(key, now)
	_, suspect = l.corruptIndexes.Load(key)
	require.True(t, suspect)
}
