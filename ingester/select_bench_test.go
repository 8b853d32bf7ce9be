package ingester

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/samplemerge"
	"github.com/duramendb/duramen/test/cputime"
)

// listedLabels are twelve.
func listedLabels(i int) labels.Labels {
	return labels.FromStrings("__name__", fmt.Sprintf("http_request_duration_seconds_%d_bucket", i/10_000), "cluster", "eu-1",
		"code", "200", "container", "cart", "endpoint", "/cart/checkout", "instance", fmt.Sprintf("10.2.%d.%d:9090", i/10%100, i/1000%10),
		"job", "shop/cart", "le", fmt.Sprintf("%d", i%10), "method", "GET", "namespace", "shop", "node", fmt.Sprintf("node-%d", i/10%100),
		"pod", fmt.Sprintf("cart-7f5b9c-%d", i/10))
}

// fill pushes a sample each step in [mint, maxt) to series of a head.
func (f *fixture) fill(series int, mint, maxt, step int64) {
	var all []*batch
	r := &ingesterapi.PushResult{}
	for i := 0; i < series; i += 10_000 {
		x := &batch{}
		for j := i; j < min(series, i+10_000); j++ {
			x.floats(listedLabels(j), 1, 0)
		}
		all = append(all, x)
	}
	for t := mint; t < maxt; t += step {
		for _, x := range all {
			stamp(x, t)
			require.NoError(f.t, f.send(x, r))
			if x.TSDBEpoch == 0 {
				x.TSDBEpoch = r.TSDBEpoch
				for n := range x.Series {
					x.Series[n].Ref, x.Series[n].Labels = r.Refs[n], labels.EmptyLabels()
				}
			}
		}
	}
}

// list reads all labels and chunks, and returns how many series and chunks there are.
func list(b testing.TB, q storage.ChunkQuerier, hints *storage.SelectHints, m ...*labels.Matcher) (series, n int) {
	set := q.Select(context.Background(), false, hints, m...)
	var lister samplemerge.Lister
	var runs []samplemerge.Run
	for set.Next() {
		var err error
		runs, err = lister.Append(runs[:0], set.At())
		if err != nil {
			b.Fatal(err)
		}
		n += len(runs)
		series++
	}
	require.NoError(b, set.Err())
	return series, n
}

// listAgain opens a querier and lists all series and chunks, again and again. It reports the CPU time of the fastest turn: that of
// others depends on what else the machine does.
func listAgain(b *testing.B, open func() (storage.ChunkQuerier, error), hints storage.SelectHints, series int) {
	hints.DisableTrimming = true
	b.ReportAllocs()
	least, chunks := time.Hour, 0
	for b.Loop() {
		began := cputime.Used()
		q, err := open()
		require.NoError(b, err)
		n, k := list(b, q, &hints, labels.MustNewMatcher(labels.MatchRegexp, "__name__", ".+"))
		require.Equal(b, series, n)
		require.NoError(b, q.Close())
		least, chunks = min(least, cputime.Used()-began), k
	}
	b.ReportMetric(float64(least.Nanoseconds())/float64(series)/1000, "cpu-µs/series")
	b.ReportMetric(float64(chunks)/float64(series), "chunks/series")
}

// BenchmarkList lists 20,000 series of twelve labels with their chunks, in three blocks and the head.
func BenchmarkList(b *testing.B) {
	const series = 20_000
	now := ms(testStart)
	cut := now - blockRange.Milliseconds()
	f := newFixture(b)
	f.fill(series, now-4*blockRange.Milliseconds(), now, 15_000)
	_, err := f.life().compactHead(context.Background(), cut-1)
	require.NoError(b, err)
	db := f.life().db
	require.Len(b, db.Blocks(), 3)
	for _, c := range []struct {
		name       string
		mint, maxt int64
		hints      storage.SelectHints
	}{
		{"all", now - 4*blockRange.Milliseconds(), now, storage.SelectHints{Step: 60_000}},
		{"blocks", 0, cut - 1, storage.SelectHints{Step: 60_000}},
		{"head", cut, now, storage.SelectHints{Step: 60_000}},
	} {
		c.hints.Start, c.hints.End = c.mint, c.maxt
		b.Run(c.name, func(b *testing.B) {
			b.Run("own", func(b *testing.B) {
				listAgain(b, func() (storage.ChunkQuerier, error) {
					q, _, err := f.ChunkQuerier(context.Background(), "a", all, c.mint, c.maxt)
					return q, err
				}, c.hints, series)
			})
			b.Run("tsdb", func(b *testing.B) {
				listAgain(b, func() (storage.ChunkQuerier, error) { return db.ChunkQuerier(c.mint, c.maxt) }, c.hints, series)
			})
		})
	}
}

// BenchmarkListNow lists a million series of the head at one instant.
func BenchmarkListNow(b *testing.B) {
	const series = 1_000_000
	f := newFixture(b)
	now := ms(testStart)
	f.fill(series, now-60_000, now, 15_000)
	listAgain(b, func() (storage.ChunkQuerier, error) {
		q, _, err := f.ChunkQuerier(context.Background(), "a", all, now-300_000, now)
		return q, err
	}, storage.SelectHints{Start: now - 300_000, End: now}, series)
}
