package ingester

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/cputime"
)

// twelveLabels returns a realistic label set with twelve labels for series i.
func twelveLabels(i int) labels.Labels {
	return labels.FromStrings("__name__", fmt.Sprintf("http_request_duration_seconds_%d_bucket", i/10_000),
		"cluster", "eu-1", "code", "200", "container", "cart", "endpoint", "/cart/checkout",
		"instance", fmt.Sprintf("10.2.%d.%d:9090", i/10%100, i/1000%10), "job", "shop/cart", "le", fmt.Sprintf("%d",
			i%10), "method", "GET", "namespace", "shop", "node", fmt.Sprintf("node-%d",
			i/10%100), "pod", fmt.Sprintf("cart-7f5b9c-%d", i/10))
}

// fill pushes one sample per step in [mint, maxt) to each of the given number of series.
func (f *fixture) fill(series int, mint, maxt, step int64) {
	var all []*batch
	r := &ingesterapi.PushResult{}
	for i := 0; i < series; i += 10_000 {
		x := &batch{}
		for j := i; j < min(series, i+10_000); j++ {
			x.floats(twelveLabels(j), 1, 0)
		}
		all = append(all, x)
	}
	for t := mint; t < maxt; t += step {
		for _, x := range all {
			setTimestamp(x, t)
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

// countSeriesAndChunks reads the labels and chunks of all matching series, and returns their
// numbers.
func countSeriesAndChunks(
	b testing.TB, q storage.ChunkQuerier, hints *storage.SelectHints, m ...*labels.Matcher,
) (series, n int) {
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

// benchmarkSelect repeatedly opens a querier and reads all series and chunks. It reports the CPU
// time of the fastest iteration, which is least affected by other load on the machine.
func benchmarkSelect(b *testing.B, open func() (storage.ChunkQuerier, error), hints storage.SelectHints, series int) {
	hints.DisableTrimming = true
	b.ReportAllocs()
	fastest, chunks := time.Hour, 0
	for b.Loop() {
		began := cputime.Used()
		q, err := open()
		require.NoError(b, err)
		n, k := countSeriesAndChunks(b, q, &hints, labels.MustNewMatcher(labels.MatchRegexp, "__name__", ".+"))
		require.Equal(b, series, n)
		require.NoError(b, q.Close())
		fastest, chunks = min(fastest, cputime.Used()-began), k
	}
	b.ReportMetric(float64(fastest.Nanoseconds())/float64(series)/1000, "cpu-µs/series")
	b.ReportMetric(float64(chunks)/float64(series), "chunks/series")
}

// BenchmarkList reads 20,000 series with twelve labels and their chunks from three blocks and the
// head.
func BenchmarkList(b *testing.B) {
	const series = 20_000
	now := ms(testStart)
	cut := now - blockRange.Milliseconds()
	f := newFixture(b)
	f.fill(series, now-4*blockRange.Milliseconds(), now, 15_000)
	_, err := f.openInstance().compactor.compact(context.Background(), cut-1)
	require.NoError(b, err)
	db := f.openInstance().db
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
				benchmarkSelect(b, func() (storage.ChunkQuerier, error) {
					q, _, err := f.ChunkQuerier(context.Background(), "a", noManifest, c.mint, c.maxt)
					return q, err
				}, c.hints, series)
			})
			b.Run("tsdb", func(b *testing.B) {
				benchmarkSelect(b, func() (storage.ChunkQuerier, error) { return db.ChunkQuerier(c.mint, c.maxt) },
					c.hints, series)
			})
		})
	}
}

// BenchmarkListNow reads one million series from the head, as an instant query does.
func BenchmarkListNow(b *testing.B) {
	const series = 1_000_000
	f := newFixture(b)
	now := ms(testStart)
	f.fill(series, now-60_000, now, 15_000)
	benchmarkSelect(b, func() (storage.ChunkQuerier, error) {
		q, _, err := f.ChunkQuerier(context.Background(), "a", noManifest, now-300_000, now)
		return q, err
	}, storage.SelectHints{Start: now - 300_000, End: now}, series)
}
