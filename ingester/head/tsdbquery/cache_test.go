package tsdbquery

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/testseed"
)

func openWith(t *testing.T, opener *Opener) *tsdb.DB {
	t.Helper()
	opts := tsdb.DefaultOptions()
	opts.BlockChunkQuerierFunc, opts.OutOfOrderTimeWindow = opener.OpenBlock, 1000
	opts.IsolationDisabled, opts.EnableSharding, opts.WALSegmentSize = true, true, -1
	db, err := tsdb.Open(t.TempDir(), nil, nil, opts, nil)
	require.NoError(t, err)
	db.DisableCompactions()
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

func seriesNumber(i int) labels.Labels {
	return labels.FromStrings("__name__", fmt.Sprint("m", i%2), "id", fmt.Sprint(i), "group", fmt.Sprint(i%7),
		fmt.Sprint("x", i%3), "1")
}

func appendAt(t *testing.T, db *tsdb.DB, at int64, series ...int) {
	t.Helper()
	app := db.Appender(t.Context())
	for _, i := range series {
		_, err := app.Append(0, seriesNumber(i), at, float64(i))
		require.NoError(t, err)
	}
	require.NoError(t, app.Commit())
}

// describe lists the series that have samples, in the order of the set.
func describe(t *testing.T, set storage.SeriesSet) (lines []string) {
	t.Helper()
	var it chunkenc.Iterator
	for set.Next() {
		var times []byte
		for it = set.At().Iterator(it); it.Next() != chunkenc.ValNone; {
			times = strconv.AppendInt(append(times, ' '), it.AtT(), 10)
		}
		if it.Err() != nil {
			require.NoError(t, it.Err())
		}
		if len(times) > 0 {
			lines = append(lines, set.At().Labels().Get("id")+string(times))
		}
	}
	require.NoError(t, set.Err())
	return lines
}

// Few selectors are repeated while series start, end, return and move to blocks.
func TestCachedSelectionsEqualPrometheus(t *testing.T) {
	opener := NewOpener(nil, "t")
	db, r := openWith(t, opener), rand.New(rand.NewPCG(testseed.New(t), 0))
	m := labels.MustNewMatcher
	selectors := [][]*labels.Matcher{
		{m(labels.MatchEqual, "__name__", "m0")},
		{m(labels.MatchRegexp, "id", ".*[1-8]")},
		{m(labels.MatchEqual, "group", "3"), m(labels.MatchNotRegexp, "id", "1.*")},
		{m(labels.MatchRegexp, "__name__", "m0|m1"), m(labels.MatchEqual, "x1", "")},
		{m(labels.MatchRegexp, "group", "1|2|"), m(labels.MatchNotEqual, "x2", "1"), m(labels.MatchNotEqual, "id", "")},
	}
	active, now, compacted := r.Perm(1500)[:900], int64(0), int64(0)
	for step := range 81 {
		now += 10
		for range []int{0, 1, 3, 200}[r.IntN(4)] {
			if i := r.IntN(1500); !slices.Contains(active, i) {
				active[r.IntN(len(active))] = i
			}
		}
		appendAt(t, db, now, active...)
		switch step % 40 {
		case 15, 39:
			require.NoError(t, db.CompactHead(tsdb.NewRangeHead(db.Head(), compacted, now-25)))
			require.NoError(t, db.CompactOOOHead(t.Context()))
			compacted = now - 24
		case 34:
			appendAt(t, db, now-5, active[:50]...)
		}

		for range 4 {
			mint, matchers := []int64{0, compacted - 30, now - 10}[r.IntN(3)], selectors[r.IntN(len(selectors))]
			hints, sorted := storage.SelectHints{Start: mint, End: now - 10*r.Int64N(2)}, r.IntN(2) == 0
			if r.IntN(5) == 0 {
				hints.ShardIndex, hints.ShardCount = 1, 2+r.Uint64N(2)
			}
			reference, err := db.Querier(mint, now)
			require.NoError(t, err)
			q, err := opener.Open(db, mint, now, nil)
			require.NoError(t, err)
			lists := func(q storage.LabelQuerier) string {
				return fmt.Sprint(q.LabelNames(t.Context(), nil, slices.Clone(matchers)...)) +
					fmt.Sprint(q.LabelValues(t.Context(), "group", nil, slices.Clone(matchers)...)) +
					fmt.Sprint(q.LabelValues(t.Context(), "id", nil, slices.Clone(matchers)...))
			}
			want := describe(t, reference.Select(t.Context(), sorted, new(hints), slices.Clone(matchers)...))
			chunks := q.Select(t.Context(), sorted, &hints, matchers...)
			got := describe(t, samplemerge.SampleSet(chunks, hints.Start, hints.End, nil))
			want, got = append(want, lists(reference)), append(got, lists(q))
			require.NoError(t, reference.Close())
			require.NoError(t, q.Close())
			require.Equal(t, want, got, "step %d: %v with %+v", step, matchers, hints)
		}
	}
	require.NotEmpty(t, opener.cache.entries)
}

func countSeries(t *testing.T, opener *Opener, db *tsdb.DB, matchers ...*labels.Matcher) (n int) {
	t.Helper()
	q, err := opener.Open(db, 0, 100, nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, q.Close()) }()
	set := q.Select(t.Context(), true, nil, matchers...)
	for set.Next() {
		n++
	}
	require.NoError(t, set.Err())
	return n
}

func TestCacheIsExtendedInsteadOfRebuilt(t *testing.T) {
	opener := NewOpener(nil, "t")
	db, all := openWith(t, opener), labels.MustNewMatcher(labels.MatchRegexp, "id", ".+")
	appendAt(t, db, 1, rand.New(rand.NewPCG(1, 1)).Perm(100)...)
	require.Equal(t, 100, countSeries(t, opener, db, all))

	for _, e := range opener.cache.entries { // Only a new selection would find the removed row again.
		e.refs = e.refs[1:]
	}
	appendAt(t, db, 2, 100, 101)
	require.Equal(t, 101, countSeries(t, opener, db, all))
}

func TestCacheIsChargedBoundedAndFreed(t *testing.T) {
	const accountBytes = 80 << 10
	accounts := memaccount.New(memaccount.Config{StateBytes: 1 << 30, DefaultLimit: accountBytes},
		slog.New(slog.DiscardHandler), nil)
	opener := NewOpener(accounts, "t")
	db, charged := openWith(t, opener), func() int64 { return accounts.Usage("t")["selections"] }
	appendAt(t, db, 1, rand.New(rand.NewPCG(1, 1)).Perm(2000)...)
	group := func(i int) *labels.Matcher { return labels.MustNewMatcher(labels.MatchEqual, "group", fmt.Sprint(i)) }

	require.Equal(t, 2000, countSeries(t, opener, db, labels.MustNewMatcher(labels.MatchNotEqual, "id", "")))
	require.Zero(t, charged(), "the selection is too large")
	for i := range 100 {
		countSeries(t, opener, db, group(i))
		require.Positive(t, charged())
		require.LessOrEqual(t, charged(), int64(accountBytes/8))
	}
	require.NoError(t, accounts.Check(), "a full cache is no fault")

	start := time.Now()
	opener.Expire(start)
	countSeries(t, opener, db, group(1))
	opener.Expire(start.Add(maxIdle))
	require.Len(t, opener.cache.entries, 1)
	opener.Expire(start.Add(2 * maxIdle))
	require.Zero(t, charged())

	countSeries(t, opener, db, group(1))
	opener.Close()
	countSeries(t, opener, db, group(2))
	require.Zero(t, charged())
}

func TestValuesAreCountedAlikeForFewAndManySeries(t *testing.T) {
	opener := NewOpener(nil, "t")
	db := openWith(t, opener)
	appendAt(t, db, 1, rand.New(rand.NewPCG(1, 1)).Perm(3000)...)
	for _, pattern := range []string{"1.", "1.*", ".+"} {
		m := labels.MustNewMatcher(labels.MatchRegexp, "id", pattern)
		matches, err := opener.MatchHead(t.Context(), db, []*labels.Matcher{m})
		require.NoError(t, err)
		for _, name := range []string{"id", "group", "x1", "none"} {
			want := map[string]uint64{}
			for i := range 3000 {
				if lset := seriesNumber(i); m.Matches(lset.Get("id")) && lset.Has(name) {
					want[lset.Get(name)]++
				}
			}
			got, err := matches.CountValues(t.Context(), name, 0)
			require.NoError(t, err)
			require.Equal(t, want, got, "%s of %s", name, m)
		}
	}
}
