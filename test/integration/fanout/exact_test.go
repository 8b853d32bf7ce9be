package fanout

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/samples"
	"github.com/duramendb/duramen/test/testseed"
)

const (
	history = 5 * time.Hour
	step    = 15 * time.Minute
)

// fill writes several hours of samples of all types, some of them out of order. It flushes
// ingesters at random, so that the replicas have different blocks.
func (c *cluster) fill(t *testing.T, r *rand.Rand, seriesCount int) {
	t.Helper()
	first, end := now.Add(-history).UnixMilli(), now.UnixMilli()
	for at := first; at < end; at += step.Milliseconds() {
		var entries []entry
		for n := range seriesCount {
			from := at
			if r.IntN(8) == 0 {
				from = max(first, at-int64(r.IntN(int((2*time.Hour).Milliseconds()))))
			}
			e := entry{skip: r.IntN(zones+1) - 1, lset: labels.FromStrings("__name__", fmt.Sprintf("m%d", n%5),
				"i", fmt.Sprintf("%03d", n), "job", []string{"a", "b", "\xff"}[n%3])}
			e.addSamples(r, n, from)
			entries = append(entries, e)
		}
		c.write(t, entries)
		for _, n := range c.nodes {
			if r.IntN(12) == 0 {
				_, err := n.Flush(context.Background(), tenantID, true)
				require.NoError(t, err)
			}
		}
	}
}

// addSamples adds a random number of samples to e, with a type that depends on the series number n.
// Each value is a function of its timestamp, so duplicate samples never conflict.
func (e *entry) addSamples(r *rand.Rand, n int, from int64) {
	from -= from % 15_000
	for s := range 1 + r.IntN(20) {
		t := from + int64(s)*15_000 + int64(n%7)
		k := (t / 15_000) % 1000
		switch {
		case n%5 == 3:
			e.histograms = append(e.histograms, ingesterapi.Histogram{T: t, H: tsdbutil.GenerateTestHistogram(k)})
		case n%5 == 4 && k%29 == 0:
			h := &histogram.FloatHistogram{Sum: math.Float64frombits(value.StaleNaN)}
			e.histograms = append(e.histograms, ingesterapi.Histogram{T: t, FH: h})
		case n%5 == 4:
			e.histograms = append(e.histograms, ingesterapi.Histogram{T: t, FH: tsdbutil.GenerateTestFloatHistogram(k)})
		case k%31 == 0:
			e.floats = append(e.floats, ingesterapi.Float{T: t, V: math.Float64frombits(value.StaleNaN)})
		default:
			e.floats = append(e.floats, ingesterapi.Float{T: t, V: float64(k) / 3})
		}
	}
}

// queryResult maps the labels of each series to its samples, formatted as text.
type queryResult map[string][]string

func (a queryResult) add(lset labels.Labels, it chunkenc.Iterator, mint, maxt int64) error {
	for kind := it.Next(); kind != chunkenc.ValNone; kind = it.Next() {
		t := it.AtT()
		if t < mint || t > maxt {
			continue
		}
		text := fmt.Sprint(t, " ")
		switch kind {
		case chunkenc.ValHistogram:
			_, h := it.AtHistogram(nil)
			text += fmt.Sprintf("%x %s", math.Float64bits(h.Sum), h)
		case chunkenc.ValFloatHistogram:
			_, h := it.AtFloatHistogram(nil)
			text += fmt.Sprintf("%x %s", math.Float64bits(h.Sum), h)
		default:
			_, v := it.At()
			text += fmt.Sprintf("%x", math.Float64bits(v))
		}
		a[lset.String()] = append(a[lset.String()], text)
	}
	return it.Err()
}

func readSamples(
	ctx context.Context, from tiered.Recent, view ingesterapi.PinnedManifest, mint, maxt int64,
	matchers ...*labels.Matcher,
) (queryResult, error) {
	q, _, err := from.ChunkQuerier(ctx, tenantID, view, mint, maxt)
	if err != nil {
		return nil, err
	}
	defer q.Close()
	a, set := queryResult{}, samples.Of(q, mint, maxt).Select(ctx, true, nil, matchers...)
	for set.Next() {
		if err := a.add(set.At().Labels(), set.At().Iterator(nil), mint, maxt); err != nil {
			return nil, err
		}
	}
	return a, set.Err()
}

func (c *cluster) readChunks(
	ctx context.Context, view ingesterapi.PinnedManifest, mint, maxt int64, matchers ...*labels.Matcher,
) (queryResult, error) {
	q, _, err := c.ChunkQuerier(ctx, tenantID, view, mint, maxt)
	if err != nil {
		return nil, err
	}
	defer q.Close()
	a, set := queryResult{}, q.Select(ctx, true, nil, matchers...)
	for set.Next() {
		var it chunks.Iterator
		for it = set.At().Iterator(it); it.Next(); {
			if err := a.add(set.At().Labels(), it.At().Chunk.Iterator(nil), mint, maxt); err != nil {
				return nil, err
			}
		}
		if err := it.Err(); err != nil {
			return nil, err
		}
	}
	return a, set.Err()
}

// retry repeats a query that fails with tiered.ErrRetry, as the querier does when a response stream
// breaks off.
func retry(query func() (queryResult, error)) (a queryResult, err error) {
	for range 4 {
		if a, err = query(); !errors.Is(err, tiered.ErrRetry) {
			break
		}
	}
	return a, err
}

func randomMatchers(r *rand.Rand) []*labels.Matcher {
	all := []*labels.Matcher{
		labels.MustNewMatcher(labels.MatchRegexp, "__name__", "m.*"),
		labels.MustNewMatcher(labels.MatchEqual, "__name__", fmt.Sprintf("m%d", r.IntN(5))),
		labels.MustNewMatcher(labels.MatchNotEqual, "job", "a"),
		labels.MustNewMatcher(labels.MatchRegexp, "i", fmt.Sprintf(".*%d", r.IntN(10))),
	}
	return []*labels.Matcher{all[r.IntN(len(all))], labels.MustNewMatcher(labels.MatchRegexp, "__name__", ".+")}
}

func newRand(t *testing.T) *rand.Rand {
	seed := testseed.New(t)
	return rand.New(rand.NewPCG(seed, 1))
}

// compare runs a random query against the cluster, reading both samples and chunks, and requires
// the same result as from the oracle. It returns the number of samples in the result.
func (c *cluster) compare(t *testing.T, r *rand.Rand) (found int) {
	t.Helper()
	end := now.UnixMilli()
	mint := end - int64(r.IntN(int(history.Milliseconds())))
	maxt := mint + int64(r.IntN(int((3 * time.Hour).Milliseconds())))
	matchers := randomMatchers(r)
	want, err := readSamples(t.Context(), c.oracle, ingestersOnly, mint, maxt, matchers...)
	require.NoError(t, err)
	got, err := retry(func() (queryResult, error) {
		return readSamples(t.Context(), c, ingestersOnly, mint, maxt, matchers...)
	})
	require.NoError(t, err)
	require.Equal(t, want, got, "samples of %s from %d to %d", matchers, mint, maxt)
	got, err = retry(func() (queryResult, error) {
		return c.readChunks(t.Context(), ingestersOnly, mint, maxt, matchers...)
	})
	require.NoError(t, err)
	require.Equal(t, want, got, "chunks of %s from %d to %d", matchers, mint, maxt)
	for _, s := range want {
		found += len(s)
	}
	return found
}

// TestFanoutMatchesSingleIngester checks query results with all zones available, with an ingester
// of any one zone down, and with an ingester that stops during a query. Without a quorum, a query
// must fail instead of returning partial results.
func TestFanoutMatchesSingleIngester(t *testing.T) {
	r := newRand(t)
	c := newCluster(t)
	c.fill(t, r, 30)
	found := 0
	for range 6 {
		found += c.compare(t, r)
	}
	require.Positive(t, found)

	for z := range zones {
		stopped := c.zone(z)[r.IntN(ingestersPerZone)]
		var stopping sync.WaitGroup
		stopping.Go(stopped.stop) // Stops the ingester either during a query or between queries.
		c.compare(t, r)
		stopping.Wait()
		c.compare(t, r)
		if z == 1 {
			other := c.zone(2)[r.IntN(ingestersPerZone)]
			other.stop()
			_, err := retry(func() (queryResult, error) {
				return readSamples(t.Context(), c, ingestersOnly, begin, now.UnixMilli(), randomMatchers(r)...)
			})
			require.Equal(t, errkind.Unavailable, errkind.Of(err), "%v", err)
			require.ErrorContains(t, err, "zone-b")
			require.ErrorContains(t, err, "zone-c")
			other.serve(t)
		}
		stopped.serve(t)
		poll.Until(t, func() bool { // Wait until the client has reconnected.
			_, err := c.client.Reader(stopped.address, stopped.storageID()).Plan(t.Context(), tenantID,
				ingestersOnly, begin, begin+1)
			return err == nil
		}, 10*time.Second, 10*time.Millisecond)
	}
}

// TestFanoutLabelsExemplarsAndMetadata checks that label names, label values, exemplars and
// metadata are complete as long as a quorum of zones is available.
func TestFanoutLabelsExemplarsAndMetadata(t *testing.T) {
	c := newCluster(t)
	t0 := now.UnixMilli()
	var entries []entry
	for n := range 60 {
		entries = append(entries, entry{
			lset:   labels.FromStrings("__name__", "x", "i", fmt.Sprintf("%03d", n), fmt.Sprintf("name%d", n%7), "y"),
			floats: []ingesterapi.Float{{T: t0, V: 1}}, skip: n%(zones+1) - 1,
			exemplars: []ingesterapi.Exemplar{{T: t0, V: 2, Labels: labels.FromStrings("trace_id", fmt.Sprint(n))}},
		})
	}
	c.write(t, entries, ingesterapi.Metadata{Family: "x", Type: "gauge", Help: "an x"})
	for z := -1; z < zones; z++ {
		if z >= 0 {
			c.zone(z)[0].stop()
		}
		q, _, err := c.ChunkQuerier(t.Context(), tenantID, ingestersOnly, begin, t0)
		require.NoError(t, err)
		oracle, _, err := c.oracle.ChunkQuerier(t.Context(), tenantID, ingestersOnly, begin, t0)
		require.NoError(t, err)
		t.Cleanup(func() { _, _ = q.Close(), oracle.Close() }) // Closes the queriers if the test fails early.
		for _, matchers := range [][]*labels.Matcher{nil, {labels.MustNewMatcher(labels.MatchRegexp, "i", "00.*")}} {
			want, _, err := oracle.LabelValues(t.Context(), "i", nil, matchers...)
			require.NoError(t, err)
			got, _, err := q.LabelValues(t.Context(), "i", nil, matchers...)
			require.NoError(t, err)
			require.Equal(t, want, got)
			want, _, err = oracle.LabelNames(t.Context(), nil, matchers...)
			require.NoError(t, err)
			got, _, err = q.LabelNames(t.Context(), nil, matchers...)
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
		require.NoError(t, q.Close())
		require.NoError(t, oracle.Close())
		name := []*labels.Matcher{labels.MustNewMatcher(labels.MatchEqual, "__name__", "x")}
		want, err := c.oracle.Exemplars(t.Context(), tenantID, 0, t0, name)
		require.NoError(t, err)
		got, err := c.Exemplars(t.Context(), tenantID, 0, t0, name)
		require.NoError(t, err)
		require.Equal(t, want, got)
		metadata, err := c.Metadata(t.Context(), tenantID, "")
		require.NoError(t, err)
		require.Equal(t, []ingesterapi.Metadata{{Family: "x", Type: "gauge", Help: "an x"}}, metadata)
		if z >= 0 {
			c.zone(z)[0].serve(t)
			poll.Until(t, func() bool {
				_, err := c.client.Reader(c.zone(z)[0].address, "").Plan(t.Context(), tenantID,
					ingestersOnly, begin, begin+1)
				return err == nil
			}, 10*time.Second, 10*time.Millisecond)
		}
	}
}
