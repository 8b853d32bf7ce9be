package hapair

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/faketime"
)

// localElectorate connects a Tracker to three voters in the same process.
type localElectorate struct {
	byID  map[string]*Voter
	hangs sync.Map // IDs of the voters that do not respond
	sent  atomic.Int64
}

func (e *localElectorate) voters() ([]ring.Member, int) {
	return []ring.Member{{ID: "x"}, {ID: "y"}, {ID: "z"}}, 2
}

func (e *localElectorate) send(ctx context.Context, m ring.Member, c claim) (vote, error) {
	e.sent.Add(1)
	if _, hangs := e.hangs.Load(m.ID); hangs {
		<-ctx.Done()
		return vote{}, ctx.Err()
	}
	return e.byID[m.ID].claim(c)
}

func newTestTracker(t *testing.T) (*Tracker, *localElectorate) {
	limits := fixedLimits(simTimeout, 2)
	e := &localElectorate{byID: map[string]*Voter{}}
	for _, id := range []string{"x", "y", "z"} {
		host := ringHost{deleting: func(string) bool { return false }}
		e.byID[id] = newVoter(host, newMemoryStore(), limits, time.Now, slog.New(slog.DiscardHandler), nil)
		require.NoError(t, e.byID[id].load())
	}
	tracker := newTracker(e, limits, newAccounts(), nil)
	t.Cleanup(func() { require.NoError(t, tracker.Close()) })
	return tracker, e
}

// decideNow returns the verdict for a sample with the current time.
func decideNow(t *testing.T, tracker *Tracker, cluster, replica string) (Verdict, error) {
	now := time.Now().UnixMilli()
	batches := []Batch{{Source: Source{cluster, replica}, MinTime: now, MaxTime: now}}
	if err := tracker.Decide(t.Context(), simTenant, batches, FailoverWait); err != nil {
		return undecided, err
	}
	return batches[0].At(now), nil
}

func requireVerdict(t *testing.T, want Verdict, tracker *Tracker, cluster, replica string) {
	t.Helper()
	got, err := decideNow(t, tracker, cluster, replica)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func TestTrackerDoesNotWaitForHangingVoter(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		tracker, e := newTestTracker(t)
		e.hangs.Store("x", true)
		began := time.Now()
		requireVerdict(t, Store, tracker, "c", "a")
		requireVerdict(t, Duplicate, tracker, "c", "b")
		require.Zero(t, time.Since(began))
	})
}

func TestTrackerFailsWithoutQuorum(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		tracker, e := newTestTracker(t)
		e.hangs.Store("x", true)
		e.hangs.Store("y", true)
		for range 30 { // The samples must not be discarded, however long the outage lasts.
			_, err := decideNow(t, tracker, "c", "a")
			require.Equal(t, errkind.Unavailable, errkind.Of(err))
			require.NotErrorIs(t, err, ErrStandby)
			require.ErrorContains(t, err, "1 ingesters voted, but 2 are required")
		}

		e.hangs.Delete("y")
		requireVerdict(t, Store, tracker, "c", "a")
	})
}

func TestTrackerSharesClaimsBetweenRequests(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		tracker, e := newTestTracker(t)
		for range 60 {
			var requests sync.WaitGroup
			for range 10 {
				requests.Go(func() {
					if got, err := decideNow(t, tracker, "c", "a"); got != Store {
						t.Errorf("got verdict %d and error %v", got, err)
					}
				})
			}
			requests.Wait()
			time.Sleep(time.Second)
		}
		require.LessOrEqual(t, e.sent.Load(), int64(3*60_000/renewAhead))
	})
}

func TestTrackerCorrectsVoterInMinority(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		tracker, e := newTestTracker(t)
		_, err := e.byID["z"].claim(claim{Source: Source{"c", "a"}, Tenant: simTenant, Runs: runAt(time.Now())})
		require.NoError(t, err)

		requireVerdict(t, Store, tracker, "c", "b")
		synctest.Wait()
		require.Equal(t, "b", e.byID["z"].status(simTenant)[0].Leader)
	})
}

func TestTrackerBoundsItsState(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		tracker, _ := newTestTracker(t)
		for i := range 20 {
			want := TooManyClusters
			if i < 2 {
				want = Store
			}
			requireVerdict(t, want, tracker, fmt.Sprint(i), "a")
			synctest.Wait()
		}
		tracked := func() int {
			tracker.mu.Lock()
			defer tracker.mu.Unlock()
			return len(tracker.tenants[simTenant])
		}
		require.Equal(t, 4, tracked())

		time.Sleep(ballotRetention)
		synctest.Wait()
		requireVerdict(t, Store, tracker, "0", "a")
		require.Equal(t, 1, tracked())
	})
}

func TestTrackerChargesPairs(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		tracker, _ := newTestTracker(t)
		requireVerdict(t, Store, tracker, "known", "a")
		release := exhaust(tracker.accounts)
		_, err := decideNow(t, tracker, "new", "a")
		require.ErrorIs(t, err, memaccount.ErrExhausted)
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
		time.Sleep(time.Minute)
		requireVerdict(t, Store, tracker, "known", "b")

		release()
		requireVerdict(t, Store, tracker, "new", "a")
		time.Sleep(ballotRetention + time.Minute)
		require.Empty(t, tracker.accounts.Usage(simTenant), "pairs must expire without further writes")
	})
}
