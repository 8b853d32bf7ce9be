package eval

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/prometheus/common/promslog"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/querier/eval/array"
)

const (
	scrape = 15_000
	minute = 60_000
	hour   = 60 * minute
	begin  = 1_700_000_000_000
	span   = 5 * hour
)

// shapes lists the metrics of the test data. next generates the next float value of a series, and
// is nil for native histograms.
var shapes = []struct {
	name string
	next func(r *rand.Rand, v float64) float64
}{
	{"requests_total", func(r *rand.Rand, v float64) float64 { return v + float64(r.IntN(1000)) }},
	{"seconds_total", func(r *rand.Rand, v float64) float64 { return v + r.Float64()*10 }},
	{"memory_bytes", func(r *rand.Rand, _ float64) float64 { return 4096 * math.Floor(r.Float64()*1e6) }},
	{"celsius", func(r *rand.Rand, v float64) float64 { return v + r.NormFloat64() }},
	{"odd", func(r *rand.Rand, _ float64) float64 {
		return []float64{0, 1, math.NaN(), math.Inf(1), math.Inf(-1), -1, 1e300, 1e308, -0.1, 0.1}[r.IntN(10)]
	}},
	{"mixed", func(_ *rand.Rand, v float64) float64 { return v + 1 }},
	{"typed", func(r *rand.Rand, _ float64) float64 { return float64(r.IntN(3)) }},
	{"pod_info", func(*rand.Rand, float64) float64 { return 1 }},
	{"native", nil},
	{"native_any", nil},
	{"native_bounds", nil},
	{"native_floats", nil},
	{"native_gauge", nil},
}

// scraped generates the samples of one test series.
type scraped struct {
	labels labels.Labels
	ref    storage.SeriesRef
	shape  int
	value  float64
	phase  int64
	n      int64
	absent bool
	// from and until limit the series to a time range, unless until is 0.
	from, until int64

	observed observed
}

// openDB returns an empty TSDB that accepts out-of-order samples.
func openDB(t testing.TB) *tsdb.DB {
	opts := tsdb.DefaultOptions()
	opts.RetentionDuration, opts.OutOfOrderTimeWindow = 0, 3*hour
	opts.EnableSharding = true
	db, err := tsdb.Open(t.TempDir(), promslog.NewNopLogger(), nil, opts, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

// randomDB returns a TSDB with several blocks and a head. It contains counters with resets, gauges,
// special float values and native histograms. The simulated scrapes are sometimes late or fail, and
// targets disappear and return.
func randomDB(t testing.TB, r *rand.Rand) *tsdb.DB {
	db := openDB(t)
	var all []*scraped
	for shape := range shapes {
		for i := range 3 + r.IntN(12) {
			lset := []string{
				labels.MetricName, shapes[shape].name, "pod", fmt.Sprint(i), "ns", fmt.Sprint(i % 3), "code",
				fmt.Sprint(200 + i%4*100),
			}
			if r.IntN(3) == 0 {
				lset = append(lset[:4], "Zone", "z", "zone", fmt.Sprint(i%2))
			}
			if shapes[shape].name == "typed" {
				lset = append(lset, "__type__", []string{"gauge", "counter"}[i%2], "__unit__", "bytes")
			}
			all = append(all, &scraped{
				labels: labels.FromStrings(lset...), shape: shape, value: float64(r.IntN(1e6)), phase: r.Int64N(scrape),
			})
		}
	}
	all = append(all, successors(r)...)
	r.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	var late []func(storage.AppenderV2)
	for at := int64(begin); at < begin+span; at += scrape {
		app := db.AppenderV2(t.Context())
		for _, s := range all {
			if put := s.next(t, r, at); put != nil {
				if s.shape == 3 && r.IntN(200) == 0 {
					late = append(late, put)
				} else {
					put(app)
				}
			}
		}
		require.NoError(t, app.Commit())
		if len(late) > 20 || (at-begin)/scrape%400 == 300 {
			app := db.AppenderV2(t.Context())
			for _, put := range late {
				put(app)
			}
			late = nil
			require.NoError(t, app.Commit())
		}
		if (at-begin)/scrape%400 == 399 {
			require.NoError(t, db.Compact(t.Context()))
		}
	}
	return db
}

// successors returns the series of pod_owner. Each pod has several series that follow each other in
// time, as after a rollout. They rarely overlap, so they are a valid "one" side of a join.
func successors(r *rand.Rand) (all []*scraped) {
	for pod := range 8 {
		for from, generation := int64(begin), 0; from < begin+span; generation++ {
			until := from + 10*minute + r.Int64N(hour)
			all = append(all, &scraped{
				labels: labels.FromStrings(labels.MetricName, "pod_owner", "pod", fmt.Sprint(pod),
					"owner", fmt.Sprint(generation%3), "uid", fmt.Sprint(generation)),
				from: from, until: until,
			})
			from = until + lookback.Milliseconds() + scrape
		}
	}
	return all
}

// next returns a function that appends the sample of the scrape at the given time, or nil if the
// scrape yields no sample.
func (s *scraped) next(t testing.TB, r *rand.Rand, at int64) func(storage.AppenderV2) {
	if s.until != 0 && (at < s.from || at >= s.until) {
		return nil
	}
	if at += s.phase; r.IntN(60) == 0 {
		at += r.Int64N(400)
	}
	if s.absent {
		if s.absent = r.IntN(100) > 0; !s.absent {
			s.value = 0
		}
		return nil
	}
	if r.IntN(50) == 0 {
		return nil
	}
	s.n++
	var (
		v    = s.value
		next = shapes[s.shape].next
		h    *histogram.Histogram
		fh   *histogram.FloatHistogram
	)
	switch {
	case next == nil, shapes[s.shape].name == "mixed" && s.n/200%2 == 1:
		v = 0
		h, fh = s.nextHistogram(r)
	case r.IntN(400) == 0:
		v, s.absent = array.NoValue(), true
	case r.IntN(300) == 0:
		s.value = float64(r.IntN(5))
	default:
		s.value = next(r, s.value)
	}
	return func(app storage.AppenderV2) {
		ref, err := app.Append(s.ref, s.labels, 0, at, v, h, fh, storage.AOptions{})
		require.NoError(t, err, s.labels)
		s.ref = ref
	}
}

// instant converts a timestamp in milliseconds to a time.Time.
func instant(ms int64) time.Time { return time.UnixMilli(ms) }
