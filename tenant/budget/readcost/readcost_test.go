package readcost

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faketime"
)

// TestTimes simulates a query that waits for a concurrency slot, evaluates together with a second
// goroutine, and then waits for that goroutine.
func TestTimes(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		ctx, c := New(t.Context())
		require.Same(t, c, Of(ctx))
		worked := c.Work()
		pass := func(n int) { time.Sleep(time.Duration(n) * time.Second) }

		waited := c.Wait(ConcurrencySlot)
		pass(10)
		require.Equal(t, ConcurrencySlot, c.Times().Waiting)
		require.Equal(t, 10*time.Second, c.Times().Waited[ConcurrencySlot])
		waited()
		pass(3)
		other := c.Work()
		pass(1)
		require.Equal(t, 5*time.Second, c.Times().Worked, "two goroutines worked during the last second")
		waited = c.Wait(Evaluation)
		c.Wait(Ingesters)() // A nested wait counts as part of the outer wait.
		pass(4)
		other()
		waited()
		require.Equal(t, NotWaiting, c.Times().Waiting)
		pass(2)
		worked()
		pass(100)

		got := c.Times()
		require.Equal(t, 11*time.Second, got.Worked)
		require.Equal(t, 10*time.Second, got.Waited[ConcurrencySlot])
		require.Equal(t, 4*time.Second, got.Waited[Evaluation])
		require.Zero(t, got.Waited[Ingesters])
		require.Equal(t, 120*time.Second, got.Total)
	})
}

func TestNilCostIsNoop(t *testing.T) {
	c := Of(t.Context())
	require.Nil(t, c)
	c.Add(Series, 1)
	c.Work()()
	c.Wait(ConcurrencySlot)()
	require.Zero(t, c.Count(Series))
	require.Zero(t, c.Times())
}
