package oracle

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/faultbucket"
	"github.com/duramendb/duramen/test/testseed"
)

// watcher verifies all samples after every change that a compactor makes to the bucket, so it
// covers every state of the bucket. It checks the latest manifest and all older versions that a
// query may still use.
type watcher struct {
	t *testing.T
	w *fixture

	mu      sync.Mutex
	changed bool
	pins    []pin
	err     error
	reads   int
}

// pin is a manifest version that queries may use, with the time at which it was superseded.
type pin struct {
	m    *manifest.Manifest
	over time.Time
}

// pinTime is how long a query may keep using a superseded manifest. The objects of removed blocks
// stay for two hours.
const pinTime = time.Hour

// before must be called before each bucket operation. It verifies the bucket if the previous
// operation changed it.
func (o *watcher) before(op faultbucket.Op) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.changed {
		o.verify(op.Method + " " + op.Key)
	}
	o.changed = changes(op) && strings.HasPrefix(op.Key, tenantID+"/")
}

// verify checks all manifest versions that may be in use. The caller must hold o.mu.
func (o *watcher) verify(before string) {
	if o.err != nil {
		return
	}
	m, err := o.w.owner.Refresh(o.t.Context(), tenantID)
	if err != nil {
		o.err = err
		return
	}
	now := o.w.clock.now()
	if last := len(o.pins) - 1; last < 0 || o.pins[last].m.Version != m.Version {
		if last >= 0 {
			o.pins[last].over = now
		}
		o.pins = append(o.pins, pin{m: m})
	}
	for len(o.pins) > 1 && o.pins[0].over.Add(pinTime).Before(now) {
		o.pins = o.pins[1:]
	}
	for _, p := range o.pins {
		if o.reads++; o.err == nil {
			if err := o.w.check(o.t, p.m); err != nil {
				o.err = fmt.Errorf("before %s: version %d of %d: %w", before, p.m.Version, m.Version, err)
			}
		}
	}
}

// end verifies the bucket one last time and returns the first error found.
func (o *watcher) end() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.verify("the end")
	return o.err
}

// compactAll runs the compactor and the reconciler several times while it advances the clock. It
// returns the first error, which an injected fault may cause.
func (w *fixture) compactAll(ctx context.Context, p *process) error {
	var first error
	keep := func(err error) {
		if first == nil {
			first = err
		}
	}
	for _, wait := range []time.Duration{0, time.Minute, 10 * time.Minute, 3 * time.Hour, time.Hour} {
		w.clock.advance(wait)
		status, err := p.Run(ctx, tenantID, true)
		// Without pending jobs, LastError may refer to work that another owner has completed.
		if err == nil && status.JobsTotal > 0 {
			err = fmt.Errorf("compaction: %s", status.LastError)
		}
		keep(err)
		keep(p.reconciler.Scan(ctx, 0))
	}
	return first
}

// operationFixture returns a small tenant whose compaction includes two-hour ranges, a day and late
// blocks.
func operationFixture(t testing.TB) *fixture {
	t.Helper()
	w := newFixture(t, 2)
	w.putSlots(t, rand.New(rand.NewPCG(4, 4)),
		blockgen.ReplicatedOptions{Start: firstDay, Count: 2, Replicas: 3, Series: 4})
	return w
}

// TestAFailureAtEachOperation injects a fault into each bucket operation in turn. The operation
// fails before or after it takes effect, or returns a truncated, corrupted or missing object.
// Readers must see every sample exactly once at all times. After the fault, compaction must
// complete without intervention.
func TestAFailureAtEachOperation(t *testing.T) { failEachOperation(t, 1, 5) }

func TestAFailureAtEachOperationOfASplit(t *testing.T) { failEachOperation(t, 2, 37) }

// failEachOperation compacts a day into the given number of shards. Short runs fail one in stride operations.
func failEachOperation(t *testing.T, shards, stride int) {
	writing := []faultbucket.Fault{faultbucket.Before, faultbucket.After}
	reading := []faultbucket.Fault{
		faultbucket.Before, faultbucket.BreakOff, faultbucket.Truncate, faultbucket.Missing, faultbucket.Flip,
	}
	ops := withFault(t, shards, -1, faultbucket.None)
	t.Logf("%d operations", len(ops))
	require.Greater(t, len(ops), 60)
	type failure struct {
		n int
		f faultbucket.Fault
	}
	var failures []failure
	seed := testseed.New(t)
	for n := range testseed.Every(stride, seed, len(ops)) {
		all := reading
		if changes(ops[n]) {
			all = writing
		} else if !testseed.Long() { // Short runs rotate through the read faults.
			all = reading[(seed/5+uint64(n/5))%uint64(len(reading)):][:1]
		}
		for _, f := range all {
			failures = append(failures, failure{n, f})
		}
	}
	const workers = 6 // Most of the time is spent waiting between retries.
	for w := range workers {
		t.Run("", func(t *testing.T) {
			t.Parallel()
			for i := w; i < len(failures); i += workers {
				withFault(t, shards, failures[i].n, failures[i].f)
			}
		})
	}
}

// changes reports whether an operation modifies the bucket.
func changes(op faultbucket.Op) bool {
	return op.Method == "Put" || op.Method == "PutIfAbsent" || op.Method == "Delete"
}

// withFault compacts a small tenant while operation n fails. It returns the operations of the first
// compactAll call.
func withFault(t *testing.T, shards, n int, f faultbucket.Fault) (operations []faultbucket.Op) {
	t.Helper()
	desc := fmt.Sprintf("operation %d fails: %s", n, f)
	w := operationFixture(t)
	defer w.close()
	w.shardSeries = 3 * (shards - 1)
	o := &watcher{t: t, w: w, changed: true}
	var recovering atomic.Bool
	fb := faultbucket.New(t, w.bkt, func(op faultbucket.Op) faultbucket.Fault {
		o.before(op)
		switch {
		// A store that silently truncates uploads is out of scope.
		case op.N != n, recovering.Load(), f == faultbucket.Truncate && op.Method == "Put":
			return faultbucket.None
		}
		desc += " " + op.Method + " " + op.Key
		return f
	}).AllowUnusedPlans()
	p := w.start(t, fb, "a")
	defer p.stop(t)
	if err := w.compactAll(t.Context(), p); n < 0 {
		require.NoError(t, err)
	}
	operations = fb.Ops()
	// The number of operations varies between runs, so operation n may not have happened yet.
	recovering.Store(true)
	require.NoError(t, o.end(), desc)
	require.Greater(t, o.reads, 5)
	w.clock.advance(24 * time.Hour)
	require.NoError(t, w.compactAll(t.Context(), p), desc)
	w.clock.advance(72 * time.Hour)
	require.NoError(t, w.compactAll(t.Context(), p), desc)
	require.NoError(t, o.end(), desc)
	m := w.newest(t)
	require.Len(t, m.Blocks, shards, "%s: all of it is one day", desc)
	require.Empty(t, w.jobs(t), desc)
	require.Empty(t, m.Lost, desc)
	w.requireNoOrphans(t, m, desc)
	return operations
}

// requireNoOrphans checks that every block object in the bucket belongs to a block in the manifest.
func (w *fixture) requireNoOrphans(t testing.TB, m *manifest.Manifest, desc string) {
	t.Helper()
	require.NoError(t, w.bkt.List(t.Context(), tenantID+"/", true, func(o bucket.Object) error {
		name, _, _ := strings.Cut(strings.TrimPrefix(o.Key, tenantID+"/"), "/")
		if id, err := ulid.ParseStrict(name); err == nil {
			_, listed := m.Find(id)
			require.True(t, listed, "%s: %s was left", desc, o.Key)
		}
		return nil
	}))
}
