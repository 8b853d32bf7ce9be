package lifecycle

import (
	"flag"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

// step is a random event in a test. It is chosen with a probability proportional to its weight.
type step struct {
	weight int
	run    func(w *testEnv)
}

var steps = []step{
	{20, (*testEnv).pushNew},
	{10, (*testEnv).pushLate},
	{5, (*testEnv).pushAgain},
	{6, func(w *testEnv) { w.flush(false) }},
	{6, func(w *testEnv) { w.flush(true) }},
	{12, func(w *testEnv) { w.advance(time.Duration(1+w.rnd.IntN(20)) * time.Minute) }},
	{6, func(w *testEnv) { w.advance(time.Duration(1+w.rnd.IntN(4)) * time.Hour) }},
	{2, func(w *testEnv) { w.advance(13 * time.Hour) }},
	{1, func(w *testEnv) { w.advance(-time.Duration(1+w.rnd.IntN(90)) * time.Minute) }},
	{4, func(w *testEnv) {
		if w.state != down {
			w.deleteLocally()
		}
	}},
	{4, (*testEnv).restart},
	{4, (*testEnv).crash},
	{6, func(w *testEnv) { w.setStore([]storeState{healthy, down, faulty, faulty}[w.rnd.IntN(4)]) }},
	{6, (*testEnv).queryWhilePlanned},
	{4, (*testEnv).queryWhileOpened},
}

func (w *testEnv) randomStep() { w.randomStepFrom(steps) }

func (w *testEnv) randomStepFrom(steps []step) {
	total := 0
	for _, s := range steps {
		total += s.weight
	}
	n := w.rnd.IntN(total)
	for _, s := range steps {
		if n -= s.weight; n < 0 {
			s.run(w)
			return
		}
	}
}

// queryWhilePlanned runs a query during which the stored data changes. The change happens after the
// querier has pinned the manifest and before it opens the ingester's data.
func (w *testEnv) queryWhilePlanned() {
	between := []func(){
		func() { w.flush(true) },
		func() { w.pushNew(); w.flush(false) },
		func() { w.pushLate(); w.flush(true) },
		func() { w.advance(2 * time.Hour) },
		func() {
			if w.state != down {
				w.deleteLocally()
			}
		},
	}[w.rnd.IntN(5)]
	w.queryWithHooks(between, nil)
}

// queryWhileOpened runs a query during which the stored data changes. The change happens after the
// querier has opened the ingester's data and before it opens the blocks in the bucket. Head
// compaction and block deletion are excluded, because they wait for open queriers.
func (w *testEnv) queryWhileOpened() {
	between := []func(){
		func() { w.pushNew() },
		func() { w.advance(13 * time.Hour) },
	}[w.rnd.IntN(2)]
	w.queryWithHooks(nil, between)
}

func (w *testEnv) queryWithHooks(planned, opened func()) {
	w.logStep("query, interrupted by the following steps:")
	mint := w.nowMs() - w.rnd.Int64N(30*time.Hour.Milliseconds())
	w.hooks.set(planned, opened)
	defer w.hooks.set(nil, nil)
	err := w.query(mint, w.nowMs(), w.rnd.IntN(2) == 0)
	if err == nil || w.isExpectedError(err) {
		return
	}
	require.NoError(w.t, err)
}

// runSteps performs the given number of random steps, and checks query results after each.
func (w *testEnv) runSteps(steps int) {
	for range steps {
		w.randomStep()
		w.check()
	}
}

// finish makes the bucket healthy again, uploads all samples, and checks query results and the
// contents of the bucket.
func (w *testEnv) finish() {
	w.setStore(healthy)
	w.check()
	w.deleteLocally()
	w.check()
	w.flush(true)
	w.checkStore()
}

// TestVisibility performs random steps with an in-memory bucket. After each step, queries must
// return all acknowledged samples.
func TestVisibility(t *testing.T) {
	for seed := range testseed.Range(t, testseed.Count(8)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			w := newTestEnv(t, seed, newMemoryStore(t, seed))
			w.runSteps(80)
			w.finish()
		})
	}
}

// TestVisibilityWithConcurrentQueries is like TestVisibility, but runs queries continuously so that
// they overlap with head compactions, uploads and deletions. The node is not restarted.
func TestVisibilityWithConcurrentQueries(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several CPU-seconds")
	}

	for seed := range testseed.Range(t, 2) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			w := newTestEnv(t, 100+seed, newMemoryStore(t, seed))
			done := make(chan struct{})
			var wg sync.WaitGroup
			for i := range 2 {
				wg.Go(func() {
					for {
						select {
						case <-done:
							return
						default:
						}
						if err := w.query(0, w.nowMs()+time.Hour.Milliseconds(), i == 0); err != nil {
							t.Errorf("query: %v", err)
							return
						}
					}
				})
			}
			for range 25 {
				switch w.rnd.IntN(6) {
				case 0, 1:
					w.pushNew()
				case 2:
					w.pushLate()
				case 3:
					w.flush(w.rnd.IntN(2) == 0)
				case 4:
					w.advance(time.Duration(w.rnd.IntN(60)) * time.Minute)
				case 5:
					w.deleteLocally()
				}
			}
			close(done)
			wg.Wait()
			w.check()
		})
	}
}

var faultCount = flag.Int("e2e.faults", 0,
	"Number of fault sequences against an S3 server, with consecutive seeds. 0 runs two short sequences.")

// TestVisibilityOnS3 is like TestVisibility, but uses a real S3 server behind a proxy that injects
// all types of faults.
func TestVisibilityOnS3(t *testing.T) {
	if *faultCount > 0 {
		for i := range uint64(*faultCount) {
			seed := testseed.Value() + i
			t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { runWithS3(t, seed, 120) })
		}
		return
	}
	for seed := range uint64(2) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			runWithS3(t, testseed.Value()+seed, 50)
		})
	}
}

func runWithS3(t *testing.T, seed uint64, steps int) {
	s, proxy := newS3Store(t, seed)
	w := newTestEnv(t, 1000+seed, s)
	w.setStore(faulty)
	w.runSteps(steps)
	w.finish()
	t.Logf("%d requests, %d of %d queries failed, faults: %v", proxy.Total(), w.failed, w.queries, proxy.Faults())
	require.Positive(t, len(proxy.Faults())+w.failed, "no fault happened")
	require.Less(t, w.failed, w.queries/2, "most queries must succeed for the test to be meaningful")
}
