package resultcache

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser/posrange"
	"github.com/prometheus/prometheus/util/annotations"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

// TestChanged checks Content.Changed against a direct comparison of the parts that cover each
// timestamp.
func TestChanged(t *testing.T) {
	rnd := rand.New(rand.NewPCG(testseed.New(t), 0))
	parts := func(base []Part) []Part {
		out := slices.Clone(base)
		for range rnd.IntN(4) {
			from := rnd.Int64N(50)
			out = append(out, Part{Times{from, from + rnd.Int64N(20) - 1}, uint64(1 + rnd.IntN(3))})
		}
		rnd.Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
		return out
	}
	at := func(parts []Part, t int64) (ids []uint64) {
		for _, p := range parts {
			if p.Mint <= t && t <= p.Maxt {
				ids = append(ids, 1<<(10*p.ID)) // the sums of these values are equal only for equal sets
			}
		}
		slices.Sort(ids)
		return ids
	}
	content := func(parts []Part) Content {
		parts = slices.Clone(parts)
		for i := range parts {
			parts[i].ID = 1 << (10 * parts[i].ID)
		}
		return NewContent(parts)
	}
	for range 2000 {
		before := parts(nil)
		after := parts(before[rnd.IntN(len(before)+1):])
		within := Times{rnd.Int64N(40), 20 + rnd.Int64N(60)}
		changed, last := content(before).Changed(content(after), within), within.Mint-2
		for _, c := range changed {
			require.True(t, last+1 < c.Mint && c.Mint <= c.Maxt && c.Maxt <= within.Maxt, "%v", changed)
			last = c.Maxt
		}
		for at1 := within.Mint; at1 <= within.Maxt; at1++ {
			require.Equal(t, !slices.Equal(at(before, at1), at(after, at1)), slices.ContainsFunc(changed,
				func(c Times) bool { return c.Mint <= at1 && at1 <= c.Maxt }), "%d: %v %v", at1, before, after)
		}
	}
}

// The test simulates a query whose value at each step depends on all samples in the step's window.
// It compares a full evaluation with an evaluation that reuses the cached result. Timed annotations
// apply to no steps, a few steps or many steps.
func TestCachedEvaluationMatchesFullEvaluation(t *testing.T) {
	rnd := rand.New(rand.NewPCG(testseed.New(t), 0))
	var samples [1000]uint64
	content := func() Content {
		var parts []Part
		for i, v := range samples {
			if v != 0 {
				parts = append(parts, Part{Times{int64(i) * 100_000, int64(i)*100_000 + 99_999}, v})
			}
		}
		return NewContent(parts)
	}
	back, ahead, noted := int64(0), int64(0), 0
	evaluate := func(s Steps) (m promql.Matrix, notes annotations.Annotations) {
		for series := range 3 {
			out := promql.Series{Metric: labels.FromStrings("series", fmt.Sprint(series))}
			for at := s.Start; at <= s.End; at += s.Step {
				sum := 0.0
				for i := max(0, at-back) / 100_000; i <= min(99_999_999, at+ahead)/100_000; i++ {
					sum += float64(samples[i] * uint64(i))
				}
				if int(sum)%100 < noted {
					diff := math.Exp(float64(int(sum)%1000) - 500)
					notes.Add(annotations.NewHistogramQuantileForcedMonotonicityInfo("", posrange.PositionRange{}, at,
						sum/7, sum/3, diff))
				}
				if (int(sum)+series)%3 > 0 { // otherwise the step has no value
					out.Floats = append(out.Floats, promql.FPoint{T: at, F: sum})
				}
			}
			if len(out.Floats) > 0 {
				m = append(m, out)
			}
		}
		return m, notes
	}
	text := func(notes annotations.Annotations) []string {
		_, infos := notes.AsStrings("query", 0, 0) // AsStrings modifies the annotations
		return infos
	}
	computed, requested, reused := int64(0), int64(0), 0
	for range 50 {
		noted = []int{0, 1, 5, 100}[rnd.IntN(4)]
		s := Steps{Start: rnd.Int64N(1_000_000), Step: 1 + rnd.Int64N(1+rnd.Int64N(900_000))}
		s.End = s.Start + s.Step*rnd.Int64N(500)
		back, ahead = rnd.Int64N(3_000_000), rnd.Int64N(3)*rnd.Int64N(500_000)
		m, notes := evaluate(s)
		dated, ok := ExtractTimedAnnotations(notes)
		require.True(t, ok)
		a := &Result{Steps: s, Back: back, Ahead: ahead, Matrix: m, TimedAnnotations: dated, Content: content()}
		for range 20 {
			s.Start += s.Step * (rnd.Int64N(10) - 3)
			s.End = max(s.Start, s.End+s.Step*(rnd.Int64N(10)-3))
			if s.Start < 0 || s.End > 99_000_000 {
				break
			}
			for range rnd.IntN(3) {
				samples[rnd.IntN(len(samples))]++
			}
			var pieces []Piece
			var notes annotations.Annotations
			runs, dated := a.Outdated(s, content())
			reused += len(dated)
			for _, d := range dated {
				d.AddTo(&notes)
			}
			for i, run := range runs {
				require.True(t, s.Start <= run.Start && run.Start <= run.End && run.End <= s.End &&
					(run.Start-s.Start)%s.Step == 0)
				require.True(t, i == 0 || runs[i-1].End < run.Start)
				m, more := evaluate(run)
				pieces = append(pieces, Piece{run, m})
				found, _ := ExtractTimedAnnotations(more)
				for _, d := range found {
					d.AddTo(&notes)
					dated = append(dated, d)
				}
				computed += run.Count()
			}
			requested += s.Count()
			a = &Result{
				Steps:            s,
				Back:             back,
				Ahead:            ahead,
				Matrix:           a.Join(s, pieces),
				TimedAnnotations: dated,
				Content:          content(),
			}
			want, wantNotes := evaluate(s)
			require.Equal(t, want, a.Matrix)
			require.Equal(t, text(wantNotes), text(notes))
		}
	}
	require.Less(t, computed, requested*9/10, "the test is only meaningful if many steps come from the cache")
	require.NotZero(t, reused)
}

// These types imitate the timed annotation as another Prometheus version might define it.
type (
	asValue   struct{ minTs, maxTs int64 }
	asText    string
	asPointer struct{ minTs, maxTs string }
	embedded  struct{ *asValue }
)

func (asValue) Error() string    { return "value" }
func (asValue) Unwrap() error    { return annotations.HistogramQuantileForcedMonotonicityInfo }
func (asText) Error() string     { return "text" }
func (asText) Unwrap() error     { return annotations.HistogramQuantileForcedMonotonicityInfo }
func (*asPointer) Error() string { return "pointer" }
func (*embedded) Error() string  { return "embedded" }
func (*embedded) Unwrap() error  { return annotations.HistogramQuantileForcedMonotonicityInfo }
func (*asPointer) Unwrap() error { return annotations.HistogramQuantileForcedMonotonicityInfo }

func TestExtractTimedAnnotationsRejectsUnknownTypes(t *testing.T) {
	text := asText("")
	for _, note := range []error{
		asValue{1, 2},
		text, &text, &asPointer{"1", "2"}, (*asPointer)(nil), &embedded{nil},
		annotations.HistogramQuantileForcedMonotonicityInfo,
		fmt.Errorf("wrapped: %w",
			annotations.NewHistogramQuantileForcedMonotonicityInfo("", posrange.PositionRange{}, 1, 2, 3, 4)),
	} {
		_, ok := ExtractTimedAnnotations(annotations.Annotations{"note": note})
		require.False(t, ok, "%T", note)
	}
}

// A tenant with many results evicts its own results, not the results of other tenants.
func TestEvictionIsFairAcrossTenants(t *testing.T) {
	evicted := prometheus.NewCounter(prometheus.CounterOpts{})
	result := &Result{Matrix: promql.Matrix{{Floats: make([]promql.FPoint, 100)}}}
	c := New(20*result.bytes(), evicted)
	key := func(tenant string, n int) Key { return Key{Tenant: tenant, Step: int64(n)} }
	for i := range 5 {
		c.Put(key("small", i), result)
	}
	for i := range 1000 {
		c.Put(key("large", i), result)
		require.Same(t, result, c.Get(key("large", 0)), "a recently used result must not be evicted")
	}
	for i := range 5 {
		require.Same(t, result, c.Get(key("small", i)))
	}
	require.Same(t, result, c.Get(key("large", 999)))
	require.Nil(t, c.Get(key("large", 500)))
	require.Equal(t, 1000-15.0, testutil.ToFloat64(evicted))
	require.Equal(t, 20*result.bytes(), c.bytes)

	c.Put(key("small", 0), &Result{Matrix: promql.Matrix{{Floats: make([]promql.FPoint, 1000)}}})
	require.Nil(t, c.Get(key("small", 0)), "an oversized result must not be stored, and must remove the old result")
}
