package usageseries

import (
	"fmt"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/tenant"
)

// neighbors returns n tenant IDs in the slice of the tenant "victim".
func neighbors(n int) (ids []string) {
	for i := 0; len(ids) < n; i++ {
		if id := strconv.Itoa(i); tenant.SliceOf(id) == tenant.SliceOf("victim") {
			ids = append(ids, id)
		}
	}
	return ids
}

func TestOneCredentialLeavesRoomForOthers(t *testing.T) {
	s := newSite(t, 1)
	failure := clients.Failure{Reason: "bad_request", Example: "example"}
	s.run(1, func(int) {
		for _, id := range neighbors(clients.MaxPerSlice / 10) {
			for cluster := range 10 {
				s.write(fmt.Sprint(id, "/hostile/", cluster), 0, failure)
			}
		}
	})
	s.run(1, func(int) {
		s.write("victim/token/a", 0)
		s.write("victim/token/b", 0, failure)
	})
	require.Equal(t, "token", s.recorder.History("victim")[0].Credential, "the clients must not be merged")
	report := s.trackers[0].Report(tenant.Selection{Tenant: "victim"})
	require.Equal(t, "example", report["victim"].Rejections[0].Example)
}

func TestToleratedRejectionHidesNoFaultInFullSlice(t *testing.T) {
	s := newSite(t, 1)
	tolerated := clients.Failure{Reason: "out_of_order", Samples: 1}
	for _, id := range neighbors(1000) {
		s.write(id+"/"+id+"/", 0, tolerated)
	}
	backfill, limited := neighbors(1001)[1000], neighbors(1002)[1001]
	require.ElementsMatch(t, []string{
		"DuramenTenantWritesRejected victim/", "DuramenTenantWritesRejected " + backfill + "/",
		"DuramenTenantWritesRejected " + limited + "/",
	}, s.run(10, func(int) {
		s.write(backfill+"/token/", day, clients.Failure{Reason: "too_old", Samples: 500})
		s.write(backfill+"/token/", day, clients.Failure{Reason: clients.ReasonRateLimited})
		s.write(limited+"/token/", 0, tolerated)
		s.write(limited+"/token/", 0, clients.Failure{Reason: clients.ReasonRateLimited})
		s.write("victim/token/", 0, tolerated, clients.Failure{Reason: "series_limit", Samples: 1})
	}))
}

func TestClientThatIsMergedAfterRestartIsNotSilent(t *testing.T) {
	const n = clients.MaxPerTenant + 5
	s := newSite(t, 1)
	traffic := func(first, count int) func(int) {
		return func(int) {
			for i := range count {
				s.write(fmt.Sprint("a/continuous/", (first+i)%n), 0)
			}
		}
	}
	s.run(6, traffic(0, n))
	s.restart()
	require.Empty(t, s.run(15, traffic(50, n)))

	s.run(20, traffic(51, n-1))
	clear(s.fired) // The alert must outlast the distributor's record of the client.
	require.Equal(t, []string{"DuramenClientSilent a/50"}, s.run(1, traffic(51, n-1)))
}
