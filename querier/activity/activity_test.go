package activity

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/budget/readcost"
)

var began = time.Date(2026, 3, 1, 12, 5, 0, 0, time.UTC)

func TestRunningAndStop(t *testing.T) {
	q := New(func() time.Time { return began })
	ctx, end := q.Begin(t.Context(), Request{ID: "0123456789abcdef", Tenant: "a", Query: strings.Repeat("x", 10_000)})
	defer end()
	other, endOther := q.Begin(t.Context(), Request{Tenant: "b", Query: "up"})
	readcost.Of(ctx).Add(readcost.Samples, 7)
	readcost.Of(ctx).Wait(readcost.BlocksReady)

	require.Len(t, q.Running("", ""), 2)
	got := q.Running("a", "")
	require.Len(t, got, 1)
	require.Equal(t, "blocks", got[0].State)
	require.Equal(t, int64(7), got[0].Samples)
	require.Less(t, len(got[0].Query), 5_000)
	require.Empty(t, q.Running("b", got[0].ID))

	require.Zero(t, q.Stop("b", got[0].ID), "a tenant must not stop another tenant's query")
	require.Zero(t, q.Stop("", ""), "an empty ID must match no query")
	require.NoError(t, ctx.Err())
	require.Equal(t, 1, q.Stop("a", got[0].ID))
	require.ErrorIs(t, context.Cause(ctx), ErrStopped)
	require.NoError(t, other.Err())
	endOther()
	require.Empty(t, q.Running("b", ""))
}

// The strings of a Request are substrings of the HTTP request line, which must not stay in memory.
func TestLargeRequestsAreNotRetained(t *testing.T) {
	held := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	q, before := New(time.Now), held()
	for i := range 30 {
		line := strings.Repeat("x", 1<<20)
		part := line[:16]
		_, end := q.Begin(t.Context(), Request{
			ID: part, Tenant: part, Kind: part, Query: fmt.Sprint(i) + line,
			Source: Source{part, part, part, part, false},
		})
		end()
	}
	require.Less(t, held()-before, int64(5<<20))
	require.Len(t, q.Heavy(""), 30)
}

// TestHeavy checks that costs are summed per query text over the last hour.
func TestHeavy(t *testing.T) {
	now := began
	q := New(func() time.Time { return now })
	run := func(tenant, text string, samples int64) {
		ctx, end := q.Begin(t.Context(), Request{Tenant: tenant, Kind: "query", Query: text, End: now.UnixMilli()})
		readcost.Of(ctx).Add(readcost.Samples, samples)
		end()
	}
	run("a", "up", 1)
	now = now.Add(40 * time.Minute)
	run("a", "up", 2)
	run("a", "down", 9)
	run("b", "up", 5)

	all, err := MergeHeavy("samples", 2, q.Heavy(""))
	require.NoError(t, err)
	require.Len(t, all, 2)
	require.Equal(t, "down", all[0].Query)
	require.Equal(t, "b", all[1].Tenant)
	_, err = MergeHeavy("beauty", 2, q.Heavy(""))
	require.ErrorContains(t, err, "must be one of bytes, count, cpu")

	mine, _ := MergeHeavy("", 10, q.Heavy("b"), q.Heavy("b"))
	require.Len(t, mine, 1)
	require.Equal(t, int64(2), mine[0].Count, "each of the two processes ran the query once")
	require.Equal(t, int64(10), mine[0].Samples)

	require.Equal(t, int64(12), q.Tenants("")["a"].Samples)
	now = now.Add(35 * time.Minute)
	require.Equal(t, int64(11), q.Tenants("a")["a"].Samples, "the first query must have expired")
	now = now.Add(time.Hour)
	require.Empty(t, q.Tenants(""))
	require.Empty(t, q.Heavy(""))
}

// TestHeavyIsBounded checks that fast queries are evicted and a slow query is kept.
func TestHeavyIsBounded(t *testing.T) {
	h := newHourlyTotals[string, struct{}](10)
	h.add("slow", struct{}{}, began, Use{Seconds: 100})
	for i := range 1000 {
		h.add(fmt.Sprint(i), struct{}{}, began, Use{Seconds: 0.1})
		require.LessOrEqual(t, len(h.sums), 10)
	}
	require.Contains(t, h.sums, "slow")
	require.Contains(t, h.sums, "999")
}
