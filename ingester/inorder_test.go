package ingester

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/value"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/testseed"
)

// inOrder sets InOrderOnly, as for rule results.
func (b *batch) inOrder() *batch {
	b.InOrderOnly = true
	return b
}

// TestInOrderOnlyKeepsExistingSamples checks that an InOrderOnly batch stores no sample unless it
// is the newest of its series. That applies to series in the head and in blocks, although the
// out-of-order window is 3 hours.
func TestInOrderOnlyKeepsExistingSamples(t *testing.T) {
	f := newFixture(t)
	t0, minute := ms(testStart), time.Minute.Milliseconds()
	b, late, stale := &batch{}, &batch{}, math.Float64frombits(value.StaleNaN)
	for _, series := range []string{"x", "y"} {
		b.floats(named(series), 1, t0, t0+minute, t0+2*minute)
	}
	f.push(b)
	for _, at := range []int64{t0 - minute, t0, t0 + minute/2, t0 + minute, t0 + 2*minute} {
		late.floats(named("x"), stale, at).floats(named("y"), 2, at)
		late.Histograms = append(late.Histograms, ingesterapi.Histogram{T: at, H: testHistogram(1, 0)})
		late.end(ingesterapi.Series{Labels: named("y")})
	}
	want := f.read()
	resend := func(when string) {
		r := f.push(late.inOrder())
		require.Equal(t, []int{5, 0}, []int{r.Floats, r.Histograms}, "only the stale markers count as stored %s", when)
		rejected := map[ingesterapi.Reason]int{}
		for _, x := range r.Rejected {
			rejected[x.Reason] += x.Floats + x.Histograms
		}
		require.Equal(t, map[ingesterapi.Reason]int{ingesterapi.ReasonDuplicate: 6, ingesterapi.ReasonOutOfOrder: 4},
			rejected, when)
		require.Equal(t, want, f.read(), when)
	}
	resend("in the head")
	f.clock.advance(time.Hour)
	_, err := f.Flush(t.Context(), "a", false)
	require.NoError(t, err)
	resend("in a block")
	f.restart()
	resend("after a restart")

	f.push(new(batch).floats(named("x"), 1, t0+4*minute).floats(named("y"), 2, t0+3*minute).inOrder())
	want[`{__name__="x"}`] = append(want[`{__name__="x"}`], floatsOf(1, t0+4*minute)...)
	want[`{__name__="y"}`] = append(want[`{__name__="y"}`], floatsOf(2, t0+3*minute)...)
	require.Equal(t, want, f.read(), "newer samples must be stored")
}

// TestInOrderOnlyAppendsToLaggingSeries checks that a series can catch up while the tenant's other
// series are far ahead. The TSDB treats such samples as out of order.
func TestInOrderOnlyAppendsToLaggingSeries(t *testing.T) {
	f := newFixture(t)
	now, hour := ms(testStart), time.Hour.Milliseconds()
	f.push(new(batch).floats(named("x"), 1, now-3*hour).floats(named("other"), 1, now))
	for _, at := range []int64{now - 5*hour/2, now - 2*hour, now - 5*hour/2, now - 3*hour/2, now - 2*hour} {
		r := f.push(new(batch).floats(named("x"), float64(at), at).inOrder())
		require.Equal(t, 1, r.Floats)
	}
	var got []int64
	for _, s := range f.read()[`{__name__="x"}`] {
		got = append(got, (s.t-now)/(hour/2))
	}
	require.Equal(t, []int64{-6, -5, -4, -3}, got)
	r := f.push(new(batch).floats(named("new"), 1, now-4*hour).inOrder())
	require.Equal(t, ingesterapi.ReasonTooOld, r.Rejected[0].Reason)
}

// TestInOrderOnlyMatchesModel mixes normal and InOrderOnly batches with flushes and restarts, and
// compares the result with a simple model.
func TestInOrderOnlyMatchesModel(t *testing.T) {
	for seed := range testseed.Each(t, 4) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		g := &generator{rnd: rnd, series: 6, refs: map[string]uint64{}}
		f := newFixture(t)
		model := map[string]map[int64]sample{}
		for range 150 {
			now := ms(f.clock.now())
			b, names := g.next(now - 10_000)
			inOrder := rnd.IntN(3) > 0
			if inOrder {
				b, names = g.ruleResults(now)
			}
			r := f.push(b)
			rejected := map[int32]ingesterapi.Reason{}
			for _, x := range r.Rejected {
				for _, n := range x.Samples {
					rejected[n] = x.Reason
				}
			}
			for i, entries := range entriesOf(&b.Batch, names) {
				if model[names[i]] == nil {
					model[names[i]] = map[int64]sample{}
				}
				newest := int64(math.MinInt64)
				for at := range model[names[i]] {
					newest = max(newest, at)
				}
				for _, e := range entries {
					if reason, ok := rejected[e.index]; ok {
						require.True(t, !inOrder || (e.s.t > newest) == (reason == ingesterapi.ReasonTooOld), reason)
					} else if (!inOrder || e.s.t > newest) && !slices.Contains(r.Stale, i) {
						model[e.series][e.s.t] = e.s
					}
				}
			}
			g.updateRefs(names, r)
			f.clock.advance(time.Duration(rnd.IntN(120)) * time.Second)
			switch rnd.IntN(40) {
			case 0, 1:
				_, err := f.Flush(t.Context(), "a", false)
				require.NoError(t, err)
			case 2:
				f.restart()
			}
		}
		got := f.read()
		for name, want := range model {
			require.Len(t, got[name], len(want), name)
			for _, s := range got[name] {
				require.True(t, equalSamples(want[s.t], s), "%s at %d is %+v, not %+v", name, s.t, s, want[s.t])
			}
		}
		f.stop()
	}
}

// ruleResults returns an InOrderOnly batch like a rule evaluation does. It has one sample for each
// of several series, all at the same, usually recent, timestamp.
func (g *generator) ruleResults(now int64) (*batch, []string) {
	b, names := new(batch).inOrder(), []string(nil)
	b.TSDBEpoch = g.epoch
	at := (now/60_000 - int64(g.rnd.IntN(3))) * 60_000
	if g.rnd.IntN(5) == 0 {
		at -= int64(g.rnd.IntN(200)) * 60_000
	}
	for _, i := range g.rnd.Perm(g.series)[:1+g.rnd.IntN(g.series)] {
		g.sample(b, at)
		s := ingesterapi.Series{Labels: g.name(i)}
		names = append(names, s.Labels.String())
		if ref := g.refs[names[len(names)-1]]; ref != 0 && g.rnd.IntN(3) > 0 {
			s = ingesterapi.Series{Ref: ref}
		}
		b.end(s)
	}
	return b, names
}
