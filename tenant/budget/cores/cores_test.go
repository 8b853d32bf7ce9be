package cores

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/readcost"
	"github.com/duramendb/duramen/test/faketime"
)

// free returns the number of cores that queries could take.
func free(s *Scheduler) int {
	release, ok := s.TryAcquire(admission.Request{})
	if !ok {
		return 0
	}
	defer release()
	return 1 + free(s)
}

// afterWrite returns a Scheduler with one core that has just handled a write.
func afterWrite() *Scheduler {
	s := New(1)
	s.BeginWrite()
	s.EndWrite()
	return s
}

func newTurn(t *testing.T, s *Scheduler) (*Turn, *readcost.Cost) {
	_, cost := readcost.New(t.Context())
	turn := s.NewTurn("a", cost)
	t.Cleanup(turn.End)
	return turn, cost
}

func TestWritesWithholdUpToHalfOfTheCores(t *testing.T) {
	s := New(4)
	for _, want := range []int{3, 2, 2} {
		s.BeginWrite()
		require.Equal(t, want, free(s))
	}
	for _, want := range []int{2, 3, 4} {
		s.EndWrite()
		require.Equal(t, want, free(s))
	}
}

func TestTurnNeedsACoreOnlyWhileWritesArrive(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := afterWrite()
		turn, _ := newTurn(t, s)
		turn.Pace(t.Context())
		require.Zero(t, free(s))

		time.Sleep(writePause)
		turn.Pace(t.Context())
		require.Equal(t, 1, free(s))
	})
}

func TestWaitingQueryHoldsNoCore(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := afterWrite()
		turn, cost := newTurn(t, s)
		turn.Take(t.Context())
		waited := cost.Wait(readcost.BlocksReady)
		require.Equal(t, 1, free(s))
		waited()
		turn.Pace(t.Context())
		require.Zero(t, free(s))
	})
}

func TestBlockedQueryLosesItsCore(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := afterWrite()
		blocked, _ := newTurn(t, s)
		other, _ := newTurn(t, s)
		blocked.Take(t.Context())
		other.Take(t.Context())
		require.True(t, blocked.paused.Load())
	})
}

func TestLongQueryYieldsAfterOneTurn(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := afterWrite()
		long, _ := newTurn(t, s)
		short, _ := newTurn(t, s)
		long.Take(t.Context())
		finished := false
		go func() {
			short.Take(t.Context())
			finished = true
			short.End()
		}()
		synctest.Wait()
		require.False(t, finished)

		time.Sleep(turnLength)
		for range callsPerCheck {
			long.Pace(t.Context())
		}
		require.True(t, finished)
	})
}
