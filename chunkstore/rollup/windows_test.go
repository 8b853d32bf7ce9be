package rollup

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

func oneOf[T any](r *rand.Rand, values ...T) T { return values[r.IntN(len(values))] }

// randomDay returns a counter. It chooses the rate of each irregularity separately, because the decoder has
// shortcuts that only series with a single kind of irregularity can reach.
func randomDay(r *rand.Rand) (points []promql.FPoint) {
	chance := func() func() bool {
		n := oneOf(r, 10, 100, math.MaxInt, math.MaxInt)
		return func() bool { return r.IntN(n) == 0 }
	}
	reset, stale, late, outage := chance(), chance(), chance(), chance()
	scrape, growth, v := oneOf(r, minute, 2*minute, 7*minute, 25*minute), oneOf(r, 1, 2, 1000), oneOf(r, -300., 0, 5)
	for at := today + oneOf(r, 0, r.Int64N(scrape)); at < today+Day-scrape; at += scrape {
		if v += float64(r.IntN(growth)); reset() {
			v = 0
		}
		p := promql.FPoint{T: at, F: v}
		if late() {
			p.T += r.Int64N(scrape)
		}
		if len(points) > 0 && stale() {
			p.F = math.Float64frombits(value.StaleNaN)
		}
		if points = append(points, p); outage() {
			at += scrape * r.Int64N(5*hour/scrape)
		}
	}
	return points
}

// windowSummary holds what the functions with a given Need read from one window.
type windowSummary struct {
	lastTime             int64
	lastValues           []promql.FPoint
	first                promql.FPoint
	count                int
	low, high, sum, lost float64 // lost is the sum of the values before counter resets
}

func summarizeWindow(points []promql.FPoint, holes []Hole, after, to int64, need Need) (s windowSummary) {
	var values []promql.FPoint
	for _, p := range points {
		if after < p.T && p.T <= to {
			if s.lastTime = p.T; !value.IsStaleNaN(p.F) {
				values = append(values, p)
			}
		}
	}
	switch {
	case need == NeedAll:
		return windowSummary{lastValues: values}
	case len(values) == 0:
		return s
	case need == NeedLastTwo:
		return windowSummary{lastValues: values[max(len(values)-2, 0):]}
	}
	if s.lastValues = values[len(values)-1:]; need == NeedLast {
		return s
	}

	s.first, s.count, s.low, s.high = values[0], len(values), values[0].F, values[0].F
	for i, p := range values {
		s.low, s.high, s.sum = min(s.low, p.F), max(s.high, p.F), s.sum+p.F
		if need == NeedResets && i > 0 && p.F < values[i-1].F {
			s.lost += values[i-1].F
		}
	}
	for _, h := range holes {
		if after < h.Time && h.Time <= to {
			s.count, s.sum = s.count+h.Count, s.sum+float64(h.Sum)
		}
	}
	if need != NeedSum {
		s.sum = 0
	}
	return s
}

func TestDecodedWindowsEqualRawWindows(t *testing.T) {
	for seed := range testseed.Each(t, 4) {
		r, compared := rand.New(rand.NewPCG(seed, 0)), 0
		for range 500 {
			raw, interval := randomDay(r), oneOf(r, hour, hour/2)
			encoder := oneOf(r, NewEncoder, NewPackedEncoder)(time.Duration(interval) * time.Millisecond)
			days, _, err := encoder.Encode("x_total", promql.NewStorageSeries(promql.Series{Floats: raw}).Iterator(nil))
			require.NoError(t, err)

			for _, need := range []Need{NeedAll, NeedLast, NeedLastTwo, NeedSummary, NeedResets, NeedSum} {
				w := &Windows{
					First: today + interval*(r.Int64N(40)-10), Step: interval * oneOf[int64](r, 1, 2, 3, 6, 24),
					Length: interval*oneOf(r, 0, r.Int64N(30)) + oneOf(r, 0, 1, minute, Tail, r.Int64N(hour)),
					Need:   need,
				}
				w.Last = w.First + w.Step*oneOf[int64](r, 0, 3, 80)
				if w.Length == 0 || w.Fit(today, interval) != Fits {
					continue
				}
				points, holes, err := Decode(nil, nil, days[0].Chunk.Bytes(), w)
				require.NoError(t, err)
				for end := w.First; end <= w.Last && end-w.Length < today+Day; end += w.Step {
					require.Equal(t, summarizeWindow(raw, nil, end-w.Length, end, need),
						summarizeWindow(points, holes, end-w.Length, end, need), "end %d of %+v", end, *w)
					compared++
				}
			}
		}
		require.Greater(t, compared, 5000)
	}
}
