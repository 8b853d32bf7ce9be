package tsdbquery

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/inputcost/matchfilter"
	"github.com/duramendb/duramen/test/testseed"
)

// timeRanges select the block of openDB, its out-of-order samples, its head, all of them, and none.
var timeRanges = [][2]int64{{0, 50}, {150, 250}, {300, 400}, {0, 400}, {500, 600}}

// openDB returns a TSDB with 120 series. The values of the label v start with prefix.
func openDB(t *testing.T, prefix string) (*tsdb.DB, *Opener) {
	t.Helper()
	opener, opts := &Opener{}, tsdb.DefaultOptions()
	opts.BlockChunkQuerierFunc, opts.OutOfOrderTimeWindow = opener.OpenBlock, 1000
	db, err := tsdb.Open(t.TempDir(), nil, nil, opts, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })

	for _, at := range []int64{0, 300, 200} {
		app := db.Appender(t.Context())
		for i := range 120 {
			lset := labels.FromStrings("v", fmt.Sprint(prefix, i), "w", fmt.Sprint(i%3), fmt.Sprint("x", i%4), "1")
			_, err := app.Append(0, lset, at, 1)
			require.NoError(t, err)
		}
		require.NoError(t, app.Commit())
		if at == 0 {
			require.NoError(t, db.CompactHead(tsdb.NewRangeHead(db.Head(), 0, 99)))
		}
	}
	return db, opener
}

func TestFilteredMatchersSelectTheSameAsPrometheus(t *testing.T) {
	db, opener := openDB(t, "")
	r := rand.New(rand.NewPCG(testseed.New(t), 0))
	pick := func(options ...string) string { return options[r.IntN(len(options))] }

	for range 500 {
		var plain []*labels.Matcher
		for range 1 + r.IntN(3) {
			plain = append(plain, labels.MustNewMatcher(labels.MatchType(r.IntN(4)), pick("v", "w", "x1", "none"),
				pick("", "1", "1|2", ".+", "1.*", "(.*){30}1", "((.*){30}2)?")))
		}
		matchers := slices.Repeat(plain, 1+40*r.IntN(2))
		matchers = slices.Insert(matchers, r.IntN(len(matchers)+1), matchfilter.Barrier())
		times, limit := timeRanges[r.IntN(len(timeRanges))], 5*r.IntN(2)

		reference, err := db.Querier(times[0], times[1])
		require.NoError(t, err)
		q, err := opener.Open(db, times[0], times[1], nil)
		require.NoError(t, err)

		var want, got []string
		set := reference.Select(t.Context(), true, nil, slices.Clone(plain)...)
		for set.Next() && (limit == 0 || len(want) < limit) {
			want = append(want, set.At().Labels().String())
		}
		chunks := q.Select(t.Context(), true, &storage.SelectHints{Start: times[0], End: times[1], Limit: limit},
			matchers...)
		for chunks.Next() && (limit == 0 || len(got) < limit) {
			got = append(got, chunks.At().Labels().String())
		}
		name := pick("v", "x1")
		lists := func(q storage.LabelQuerier, matchers []*labels.Matcher) string {
			return fmt.Sprint(q.LabelNames(t.Context(), nil, slices.Clone(matchers)...)) +
				fmt.Sprint(q.LabelValues(t.Context(), name, nil, slices.Clone(matchers)...))
		}
		want, got = append(want, lists(reference, plain)), append(got, lists(q, matchers))

		require.NoError(t, reference.Close())
		require.NoError(t, q.Close())
		require.NoError(t, chunks.Err())
		require.Equal(t, want, got, "%v in %v", plain, times)
	}
}

// countingContext is canceled after 100 calls of Err, or when a read starts to watch Done.
type countingContext struct {
	context.Context //nolint:containedctx // This type is a context.

	cancel context.CancelFunc
	calls  int
}

func (c *countingContext) Done() <-chan struct{} {
	c.cancel()
	return c.Context.Done()
}

func (c *countingContext) Err() error {
	if c.calls++; c.calls > 100 {
		c.cancel()
	}
	return c.Context.Err()
}

func TestIndexMatchesNoValueAfterCancellation(t *testing.T) {
	db, opener := openDB(t, "")
	ix := opener.wholeHead(db.Head())
	ctx, cancel := context.WithCancel(t.Context())
	matched := 0
	p := ix.PostingsForLabelMatching(ctx, "v", func(string) bool {
		cancel()
		matched++
		return true
	})
	require.ErrorIs(t, p.Err(), context.Canceled)
	require.Equal(t, 1, matched)
}

// A read checks its context before each of the 120 values. Prometheus checks it only after 128 values.
func TestMatchingStopsAfterCancellation(t *testing.T) {
	db, opener := openDB(t, "")
	slow := labels.MustNewMatcher(labels.MatchRegexp, "v", `(?:.*.?){30}[#%]`)

	for name, read := range map[string]func(context.Context, storage.ChunkQuerier) error{
		"series": func(ctx context.Context, q storage.ChunkQuerier) error {
			set := q.Select(ctx, true, nil, slow)
			set.Next()
			return set.Err()
		},
		"names": func(ctx context.Context, q storage.ChunkQuerier) error {
			_, _, err := q.LabelNames(ctx, nil, slow)
			return err
		},
		"values": func(ctx context.Context, q storage.ChunkQuerier) error {
			_, _, err := q.LabelValues(ctx, "v", nil, slow)
			return err
		},
	} {
		for _, times := range timeRanges[:4] {
			q, err := opener.Open(db, times[0], times[1], nil)
			require.NoError(t, err)
			inner, cancel := context.WithCancel(t.Context())
			ctx := &countingContext{Context: inner, cancel: cancel}
			err = read(ctx, q)
			cancel()

			require.NoError(t, q.Close())
			require.ErrorIs(t, err, context.Canceled, "%s in %v", name, times)
			require.Less(t, ctx.calls, 110, "%s in %v", name, times)
		}
	}
}

// Without its source, an expensive matcher would visit all series instead of all values.
func TestHeadWithoutOutOfOrderSamplesUsesItsIndex(t *testing.T) {
	db, opener := openDB(t, "")
	q, err := opener.Open(db, 300, 400, nil)
	require.NoError(t, err)
	require.NoError(t, q.Close())
	require.NotNil(t, q.(*tsdbQuerier).parts[0].source)
}
