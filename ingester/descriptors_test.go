package ingester

import (
	"math"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/samples"
)

// heldFiles returns the number of the process' file descriptors that refer to files of the tenants.
func (f *fixture) heldFiles() (n int) {
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		f.t.Skip("the operating system does not list file descriptors")
	}
	for _, e := range entries {
		if path, _ := os.Readlink("/proc/self/fd/" + e.Name()); strings.HasPrefix(path, f.dir+"/") {
			n++
		}
	}
	return n
}

func (f *fixture) limitDescriptors(n int) {
	f.descriptors.mu.Lock()
	defer f.descriptors.mu.Unlock()
	f.descriptors.limit = n
}

// TestGrowingTenantsStayWithinDescriptorBudget has room for the first samples of all tenants, but not for their blocks.
func TestGrowingTenantsStayWithinDescriptorBudget(t *testing.T) {
	const tenants, limit, rounds = 16, 60, 7
	f := newFixture(t)
	f.limitDescriptors(limit)
	// retry repeats a request like a client, and returns the number of failures.
	retry := func(request func() error) (failures int) {
		for err := request(); err != nil; err = request() {
			require.ErrorIs(t, err, errNoDescriptors)
			require.Equal(t, errkind.Unavailable, errkind.Of(err))
			failures++
			require.Less(t, failures, 1000)
			f.clock.advance(openRetryDelay)
			time.Sleep(time.Millisecond) // An upload may be using the guests.
		}
		return failures
	}

	for round := range rounds {
		at := testStart.Add(time.Duration(round-rounds) * time.Hour)
		for n := range tenants {
			id, b := strconv.Itoa(n), new(batch).floats(named("x"), 1, ms(at))
			failures := retry(func() error { return f.Push(t.Context(), id, &b.Batch, &ingesterapi.PushResult{}) })
			if round == 0 || n < 2 {
				require.Zero(t, failures, "tenant %s in round %d", id, round)
			}
			if inst := f.tenants.get(id).tryAcquire(); inst != nil {
				inst.db.ForceHeadMMap()
				inst.release()
			}
			f.housekeep(t.Context())
			f.await(func() bool { f.descriptors.shed(); return f.heldFiles() <= limit })
		}
	}
	require.Error(t, f.CheckDescriptors())
	require.NoError(t, f.CheckWrites())

	for n := range tenants {
		retry(func() error {
			q, _, err := f.ChunkQuerier(t.Context(), strconv.Itoa(n), noManifest, math.MinInt64, math.MaxInt64)
			if err == nil {
				defer q.Close()
				require.Len(t, readAll(t, samples.Of(q, math.MinInt64, math.MaxInt64))[named("x").String()], rounds)
			}
			return err
		})
	}
	require.LessOrEqual(t, f.heldFiles(), limit, "queries must keep no descriptors")

	f.await(func() bool { return f.FlushAll(t.Context()) == nil }) // The clock stands still, so no turn ends.
	unshipped, _ := f.Unshipped()
	require.Empty(t, unshipped)
}

func TestParkedTenantIsUploadedWithoutRequest(t *testing.T) {
	f := newFixture(t)
	f.pushAt("a", 0)
	f.await(f.tenants.get("a").park)
	require.Equal(t, ms(testStart), f.ShippedUpTo())
	tenants, _ := f.Unshipped()
	require.Equal(t, []string{"a"}, tenants)
	_, usage, err := f.Usage(t.Context(), tenant.Selection{}, 0, "")
	require.NoError(t, err)
	require.EqualValues(t, 1, usage[0].Series-usage[0].IdleSeries)

	f.clock.advance(f.Ingester.cfg.IdleTimeout)
	f.housekeep(t.Context())
	f.awaitUpload("a")
}
