package oracle

import (
	"context"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/faultbucket"
	"github.com/duramendb/duramen/test/testseed"
)

// readFaults are the bucket faults that can affect a read.
var readFaults = []faultbucket.Fault{
	faultbucket.Before, faultbucket.Stall, faultbucket.Truncate, faultbucket.BreakOff, faultbucket.Flip,
	faultbucket.Missing,
}

// queryAll returns a query for all samples of the fixture.
func (w *fixture) queryAll(readMode int) testQuery {
	return testQuery{
		mint: w.MinTime, maxt: w.MaxTime, sorted: true, readMode: readMode,
		matchers: []*labels.Matcher{labels.MustNewMatcher(labels.MatchRegexp, "z", ".+")},
	}
}

// queryStore runs a query against the store under test.
func (w *fixture) queryStore(ctx context.Context, t testing.TB, st store, a testQuery) ([][]byte, error) {
	t.Helper()
	q, err := st.Querier(tenantID, w.blocks, nil, a.mint, a.maxt)
	require.NoError(t, err)
	defer func() { require.NoError(t, q.Close()) }()
	return a.read(q.Select(ctx, a.sorted, a.selectHints(), a.cloneMatchers()...))
}

// queryReference runs a query against Prometheus' block reader.
func (w *fixture) queryReference(t testing.TB, a testQuery) [][]byte {
	t.Helper()
	reference := w.reference(t, a.mint, a.maxt)
	defer func() { require.NoError(t, reference.Close()) }()
	want, err := a.read(reference.Select(t.Context(), a.sorted, a.selectHints(), a.cloneMatchers()...))
	require.NoError(t, err)
	return want
}

// multiBlockFixture returns the first fixture from seed onwards that has several blocks and a
// moderate number of series.
func multiBlockFixture(t testing.TB, seed uint64) *fixture {
	t.Helper()
	for ; ; seed++ {
		random, err := blockgen.NewRandom(rand.New(rand.NewPCG(seed, 1)))
		require.NoError(t, err)
		if n := len(random.Labels); len(random.Blocks) > 1 && n > 10 && n < 300 {
			return newFixture(t, seed)
		}
	}
}

// TestTransientFault injects a fault into each bucket operation of a query in turn. The query must
// return the correct result or an error. The next query runs against a healthy bucket and must be
// correct, even with the caches left by the failed one.
func TestTransientFault(t *testing.T) {
	for _, fault := range readFaults {
		t.Run(fault.String(), func(t *testing.T) {
			t.Parallel()
			w := multiBlockFixture(t, uint64(fault))
			defer w.close(t)
			a := w.queryAll(expanded)
			want, failures := w.queryReference(t, a), 0
			for n := 0; ; n++ {
				ctx, cancel := context.WithCancel(t.Context())
				faulty := faultbucket.New(t, w.bkt, func(op faultbucket.Op) faultbucket.Fault {
					if op.N != n {
						return faultbucket.None
					}
					if fault == faultbucket.Stall {
						cancel() // Simulate the query timeout.
					}
					return fault
				}).AllowUnusedPlans()
				disk := ""
				if n%2 == 0 {
					disk = t.TempDir()
				}
				st, closeStore := newStore(t, faulty, storeOptions{disk: disk})
				got, err := w.queryStore(ctx, t, st, a)
				if err == nil {
					requireEqual(t, want, got, "%s at operation %d", fault, n)
				} else {
					failures++
					if fault == faultbucket.Stall {
						require.ErrorIs(t, err, context.Canceled)
					} else {
						requireNamed(t, w, err)
					}
				}
				injected := len(faulty.Ops()) > n
				faulty.SetPlan(nil)
				got, err = w.queryStore(t.Context(), t, st, a)
				require.NoError(t, err, "%s at operation %d: the next query", fault, n)
				requireEqual(t, want, got, "%s at operation %d: the next query", fault, n)
				closeStore()
				cancel()
				if !injected {
					require.Greater(t, n, 2*len(w.blocks),
						"each block needs at least a directory read and a chunk read")
					break
				}
			}
			switch fault {
			case faultbucket.Truncate, faultbucket.Flip: // Data corrupted in transit is read again.
				require.Zero(t, failures)
			case faultbucket.BreakOff: // Also read again, but only if the reader knows how much is missing.
			default:
				require.Positive(t, failures)
			}
		})
	}
}

// requireNamed asserts that err names the tenant and one of the blocks.
func requireNamed(t testing.TB, w *fixture, err error) {
	t.Helper()
	require.ErrorContains(t, err, tenantID)
	for _, b := range w.blocks {
		if strings.Contains(err.Error(), b.ULID.String()) {
			return
		}
	}
	t.Fatalf("the error names no block: %v", err)
}

// TestPersistentFault injects a fault into every read of one object.
func TestPersistentFault(t *testing.T) {
	kinds := map[faultbucket.Fault]errkind.Kind{
		faultbucket.Before:   errkind.Unavailable,
		faultbucket.Truncate: errkind.Unavailable,
		faultbucket.BreakOff: errkind.Unavailable,
		faultbucket.Flip:     errkind.Corrupt,
		faultbucket.Missing:  errkind.Unavailable,
	}
	w := multiBlockFixture(t, 77)
	defer w.close(t)
	a := w.queryAll(streaming)
	want := w.queryReference(t, a)
	block := w.blocks[len(w.blocks)/2].ULID.String()
	for fault, kind := range kinds {
		for _, object := range []string{"duramen.idx", "chunks/000001"} {
			faulty := faultbucket.New(t, w.bkt, func(op faultbucket.Op) faultbucket.Fault {
				if strings.Contains(op.Key, block) && strings.HasSuffix(op.Key, object) && op.Method != "Put" {
					return fault
				}
				return faultbucket.None
			})
			st, closeStore := newStore(t, faulty, storeOptions{})
			got, err := w.queryStore(t.Context(), t, st, a)
			if err == nil {
				// An unreadable series index is rebuilt and read from the local disk.
				require.Equal(t, "duramen.idx", object, "%s", fault)
				requireEqual(t, want, got, "%s of %s", fault, object)
			} else {
				requireNamed(t, w, err)
				require.Equal(t, kind, errkind.Of(err), "%s of %s: %v", fault, object, err)
				if fault == faultbucket.Missing {
					require.ErrorIs(t, err, reader.ErrGone)
				}
			}
			faulty.SetPlan(nil)
			got, err = w.queryStore(t.Context(), t, st, a)
			require.NoError(t, err, "%s of %s: after the bucket recovered", fault, object)
			requireEqual(t, want, got, "%s of %s: after the bucket recovered", fault, object)
			closeStore()
		}
	}
}

// TestSeededFaults runs many queries against a bucket in which 10% of the operations fail in random
// ways.
func TestSeededFaults(t *testing.T) {
	seed := testseed.New(t)
	failed, succeeded := 0, 0
	for i := range uint64(12) {
		w := newFixture(t, seed%1000+i)
		faulty := faultbucket.New(t, w.bkt, faultbucket.Seeded(seed+i, 0.1,
			faultbucket.Before, faultbucket.Truncate, faultbucket.BreakOff, faultbucket.Flip, faultbucket.Missing))
		faulty.AllowUnusedPlans()
		st, closeStore := newStore(t, faulty, storeOptions{noMemory: i%2 == 0})
		r := rand.New(rand.NewPCG(seed, i))
		for range 10 {
			a := w.randomQuery(r)
			a.sorted = true
			got, err := w.queryStore(t.Context(), t, st, a)
			if err != nil {
				failed++
				requireNamed(t, w, err)
				continue
			}
			succeeded++
			requireEqual(t, w.queryReference(t, a), got, "fixture %d: %s", seed%1000+i, a)
		}
		closeStore()
		w.close(t)
	}
	t.Logf("%d queries failed, %d succeeded", failed, succeeded)
	require.Positive(t, succeeded)
}

// TestBlockDeletedDuringQuery deletes a block's objects when the nth bucket operation of a query
// starts. A resulting error must wrap ErrGone and name the block.
func TestBlockDeletedDuringQuery(t *testing.T) {
	gone := 0
	for n := range 40 {
		w := multiBlockFixture(t, uint64(n%3))
		victim := w.blocks[n%len(w.blocks)].ULID.String()
		deleted := false
		faulty := faultbucket.New(t, w.bkt, func(op faultbucket.Op) faultbucket.Fault {
			if op.N == n {
				deleted = true
				deleteBlock(t, w.bkt, victim)
			}
			return faultbucket.None
		}).AllowUnusedPlans()
		a := w.queryAll(streaming)
		want := w.queryReference(t, a)
		st, closeStore := newStore(t, faulty, storeOptions{noMemory: true})
		got, err := w.queryStore(t.Context(), t, st, a)
		if err == nil {
			requireEqual(t, want, got, "deleted at operation %d", n)
		} else {
			gone++
			require.True(t, deleted)
			require.ErrorIs(t, err, reader.ErrGone, "deleted at operation %d", n)
			require.ErrorContains(t, err, victim)
			require.Equal(t, errkind.Unavailable, errkind.Of(err))
		}
		closeStore()
		w.close(t)
		if !deleted {
			break
		}
	}
	require.Positive(t, gone)
}

func deleteBlock(t testing.TB, bkt bucket.Bucket, id string) {
	t.Helper()
	var keys []string
	require.NoError(t, bkt.List(context.Background(), tenantID+"/"+id+"/", true, func(o bucket.Object) error {
		keys = append(keys, o.Key)
		return nil
	}))
	require.NoError(t, bkt.Delete(context.Background(), keys...))
}

// TestDelayedListings uses blocks without a series index in a bucket whose listings lag behind. A
// series index built from an incomplete list of chunk files must not cause a partial result.
func TestDelayedListings(t *testing.T) {
	for seed := range testseed.Each(t, 6) {
		w := multiBlockFixture(t, seed)
		inner := bucket.NewInMemory()
		faulty := faultbucket.New(t, inner, nil)
		for i, b := range w.Blocks {
			w.blocks[i].SeriesIndexBytes, w.blocks[i].DirectoryBytes = 0, 0
			for _, f := range b.Files {
				if f.Name == "duramen.idx" {
					continue
				}
				if strings.HasPrefix(f.Name, "chunks/") && seed%2 == 0 || seed%2 == 1 && f.Name > "chunks/000001" {
					faulty.DelayListings(1)
				} else {
					faulty.DelayListings(0)
				}
				key := tenantID + "/" + b.Entry.ULID.String() + "/" + f.Name
				require.NoError(t, faulty.Put(t.Context(), key, strings.NewReader(string(f.Data)), int64(len(f.Data))))
			}
		}
		st, closeStore := newStore(t, faulty, storeOptions{})
		a := w.queryAll(streaming)
		want := w.queryReference(t, a)
		for range 3 {
			got, err := w.queryStore(t.Context(), t, st, a)
			if err != nil {
				requireNamed(t, w, err)
				continue
			}
			requireEqual(t, want, got, "seed %d", seed)
		}
		closeStore()
		w.close(t)
	}
}
