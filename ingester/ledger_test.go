package ingester

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/testseed"
)

// ledger records the outcome of each pushed sample, and compares the outcomes with query results.
// It is safe for concurrent use.
type ledger struct {
	mu sync.Mutex
	// ackedValues holds the acknowledged values by series and timestamp.
	ackedValues map[string]map[int64][]sample
	// acked holds the acknowledged samples.
	acked []ledgerEntry
	// conflicts holds the samples that were rejected because a different value is stored.
	conflicts []ledgerEntry
}

type ledgerEntry struct {
	series string
	s      sample
	index  int32 // index of the sample as it appears in a rejection
}

func newLedger() *ledger { return &ledger{ackedValues: map[string]map[int64][]sample{}} }

// entriesOf returns the samples of each series in a batch. names holds the label set of each
// series, because series sent by reference have none.
func entriesOf(b *ingesterapi.Batch, names []string) [][]ledgerEntry {
	out := make([][]ledgerEntry, len(b.Series))
	floats, histograms := 0, 0
	for i, s := range b.Series {
		for ; floats < s.FloatsEnd; floats++ {
			out[i] = append(out[i], ledgerEntry{
				names[i], sample{t: b.Floats[floats].T, v: b.Floats[floats].V}, int32(floats),
			})
		}
		for ; histograms < s.HistogramsEnd; histograms++ {
			h := b.Histograms[histograms]
			out[i] = append(out[i], ledgerEntry{names[i], sample{t: h.T, h: h.H, fh: h.FH}, ^int32(histograms)})
		}
	}
	return out
}

// recordResult adds the result of a successful push, and checks that it accounts for every sample.
func (l *ledger) recordResult(t *testing.T, b *ingesterapi.Batch, names []string, r *ingesterapi.PushResult) {
	t.Helper()
	entries := entriesOf(b, names)
	sum := r.Floats + r.Histograms
	rejected := map[int32]*ingesterapi.Rejection{}
	for i := range r.Rejected {
		x := &r.Rejected[i]
		require.Positive(t, x.Floats+x.Histograms)
		require.NotEmpty(t, x.Detail)
		sum += x.Floats + x.Histograms
		histograms := 0
		for _, s := range x.Samples {
			require.Nil(t, rejected[s], "a sample must be rejected at most once")
			rejected[s] = x
			if s < 0 {
				histograms++
			}
		}
		require.Equal(t, []int{x.Floats, x.Histograms}, []int{len(x.Samples) - histograms, histograms})
	}
	for _, i := range r.Stale {
		for _, e := range entries[i] {
			require.Nil(t, rejected[e.index], "a stale series must have no rejected samples")
		}
		sum += len(entries[i])
		entries[i] = nil
	}
	require.Equal(t, len(b.Floats)+len(b.Histograms), sum, "accepted + rejected + stale = sent")

	l.mu.Lock()
	defer l.mu.Unlock()
	for i, es := range entries {
		for _, e := range es {
			switch x := rejected[e.index]; {
			case x == nil:
				l.acked = append(l.acked, e)
				l.addAckedValue(e)
			case x.Series != i:
				t.Errorf("rejection for series %d lists sample %d of series %d", x.Series, e.index, i)
			case x.Reason == ingesterapi.ReasonDuplicate:
				l.conflicts = append(l.conflicts, e)
			}
		}
	}
}

func (l *ledger) addAckedValue(e ledgerEntry) {
	if l.ackedValues[e.series] == nil {
		l.ackedValues[e.series] = map[int64][]sample{}
	}
	l.ackedValues[e.series][e.s.t] = append(l.ackedValues[e.series][e.s.t], e.s)
}

// verify compares the ledger with the result of a query for all samples.
func (l *ledger) verify(t *testing.T, got map[string][]sample) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	stored := map[string]map[int64]sample{}
	for name, samples := range got {
		stored[name] = map[int64]sample{}
		for _, s := range samples {
			_, twice := stored[name][s.t]
			require.False(t, twice, "%s has two samples at %d", name, s.t)
			stored[name][s.t] = s
			known := false
			for _, x := range l.ackedValues[name][s.t] {
				known = known || equalSamples(x, s)
			}
			require.True(t, known, "%s at %d has %+v, which was never acknowledged", name, s.t, s)
		}
	}
	isStored := func(e ledgerEntry) bool {
		s, ok := stored[e.series][e.s.t]
		return ok && equalSamples(s, e.s)
	}
	for _, e := range l.acked {
		require.True(t, isStored(e), "%s at %d was acknowledged as %+v and is %+v",
			e.series, e.s.t, e.s, stored[e.series][e.s.t])
	}
	for _, e := range l.conflicts {
		_, ok := stored[e.series][e.s.t]
		require.True(t, ok, "%s at %d was rejected as a conflict, but no value is stored", e.series, e.s.t)
	}
}

// generator creates random batches with few distinct series and timestamps, so that all kinds of
// collisions occur.
type generator struct {
	rnd    *rand.Rand
	series int
	refs   map[string]uint64
	epoch  uint64
}

func (g *generator) name(i int) labels.Labels {
	return labels.FromStrings("__name__", "m", "series", fmt.Sprint(i))
}

// sample adds a random sample at t. It uses few distinct values, so that duplicates are likely.
func (g *generator) sample(b *batch, t int64) {
	v := float64(g.rnd.IntN(3))
	switch g.rnd.IntN(12) {
	case 0, 1:
		b.Histograms = append(b.Histograms, ingesterapi.Histogram{T: t, H: testHistogram(int(v), g.rnd.IntN(3))})
	case 2:
		b.Histograms = append(b.Histograms,
			ingesterapi.Histogram{T: t, FH: testHistogram(int(v), g.rnd.IntN(3)).ToFloat(nil)})
	case 3:
		b.Floats = append(b.Floats, ingesterapi.Float{T: t, V: math.Float64frombits(value.StaleNaN)})
	default:
		b.Floats = append(b.Floats, ingesterapi.Float{T: t, V: v})
	}
}

func testHistogram(v, layout int) *histogram.Histogram {
	h := &histogram.Histogram{
		Schema: 1, ZeroThreshold: 1e-9, ZeroCount: uint64(v), Sum: float64(v),
		PositiveSpans:   []histogram.Span{{Offset: int32(layout), Length: 2}},
		PositiveBuckets: []int64{int64(v + 1), 0},
	}
	h.Count = h.ZeroCount + 2*uint64(v+1)
	return h
}

// next returns a batch with timestamps around at, and the label sets of its series.
func (g *generator) next(at int64) (*batch, []string) {
	b, names := &batch{}, []string(nil)
	b.TSDBEpoch = g.epoch
	for range 1 + g.rnd.IntN(12) {
		lset := g.name(g.rnd.IntN(g.series))
		for range 1 + g.rnd.IntN(2)*g.rnd.IntN(3) {
			t := at + int64(g.rnd.IntN(5))*1000
			switch g.rnd.IntN(10) {
			case 0:
				t -= int64(g.rnd.IntN(180)) * 60_000
			case 1:
				t -= int64(g.rnd.IntN(400)) * 60_000
			}
			g.sample(b, t)
		}
		name := lset.String()
		if ref := g.refs[name]; ref != 0 && g.rnd.IntN(3) > 0 {
			b.end(ingesterapi.Series{Ref: ref})
		} else {
			b.end(ingesterapi.Series{Labels: lset})
		}
		names = append(names, name)
	}
	return b, names
}

// updateRefs caches the series references from a push result, as the distributor does.
func (g *generator) updateRefs(names []string, r *ingesterapi.PushResult) {
	if g.epoch != r.TSDBEpoch {
		g.epoch, g.refs = r.TSDBEpoch, map[string]uint64{}
	}
	for i, ref := range r.Refs {
		if ref != 0 {
			g.refs[names[i]] = ref
		}
	}
	for _, i := range r.Stale {
		delete(g.refs, names[i])
	}
}

// TestLedger pushes random batches from several goroutines during continuous flushes. It compares
// all acknowledged and rejected samples with the query results, before and after a restart. It
// fails if any protection against samples that Commit silently drops is removed.
func TestLedger(t *testing.T) {
	seed := testseed.New(t)
	rounds, batches := 3, 100
	if testing.Short() {
		rounds, batches = 2, 60
	}
	f := newFixture(t)
	l := newLedger()
	l.recordResult(t, &ingesterapi.Batch{}, nil, f.push(new(batch)))
	for round := range rounds {
		var clients sync.WaitGroup
		for client := range 3 {
			g := &generator{
				rnd: rand.New(rand.NewPCG(seed, uint64(round*10+client))), series: 8, refs: map[string]uint64{},
			}
			clients.Go(func() {
				r := &ingesterapi.PushResult{}
				for range batches {
					b, names := g.next(ms(f.clock.now()) - 10_000)
					if err := f.send(b, r); err != nil {
						t.Error(err)
						return
					}
					l.recordResult(t, &b.Batch, names, r)
					g.updateRefs(names, r)
					f.clock.advance(7_000_000_000)
				}
			})
		}
		done := make(chan struct{})
		var flusher sync.WaitGroup
		flusher.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				if _, err := f.Flush(context.Background(), "a", false); err != nil {
					t.Error(err)
					return
				}
			}
		})
		clients.Wait()
		close(done)
		flusher.Wait()
		l.verify(t, f.read())
		f.restart()
		l.verify(t, f.read())
		if t.Failed() {
			return
		}
	}
}
