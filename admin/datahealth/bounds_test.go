package datahealth

import (
	"encoding/json"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/protocol/writestatus"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

func TestInventedTenantsDoNotDisplaceOthers(t *testing.T) {
	tracker := clients.New(time.Now, slog.New(slog.DiscardHandler), nil)
	slice := tenant.SliceOf("victim")
	rejected := &clients.Write{Failures: []clients.Failure{{Reason: "invalid"}}}
	for i := range 500_000 {
		if id := strconv.Itoa(i); tenant.SliceOf(id) == slice {
			tracker.Record(id, "hostile", rejected)
		}
	}
	tracker.Record("victim", "other", rejected)
	require.NotEmpty(t, tracker.Report(tenant.Selection{Slice: slice})["victim"].Rejections)
}

func TestHistoryOfInventedTenantsIsBounded(t *testing.T) {
	history := map[string][]Client{}
	for round := range 3 {
		reported := map[string]clients.Tenant{}
		for i := range 5000 {
			id := strconv.Itoa(5000*round + i)
			reported[id] = clients.Tenant{Clients: []clients.Client{{Credential: "hostile", Pure: 1}}}
		}
		victim := "victim" + strconv.Itoa(round)
		reported[victim] = clients.Tenant{Clients: []clients.Client{{Credential: "other", Pure: 1}}}
		o := Observation{
			Reports: []Report{{Clients: reported}},
			Expect:  func(string) (auth.Expectation, bool) { return auth.Continuous, true },
		}
		for id, assessed := range Assess(o, history, time.Minute) {
			if len(assessed.Clients) > 0 {
				history[id] = assessed.Clients
			}
		}
		require.NotEmpty(t, history[victim])
	}
	require.Less(t, len(history), 8100)
}

func TestMergedClientsDoNotEvadeQuota(t *testing.T) {
	merged := Client{Credential: clients.Other, Cluster: clients.Other}
	for _, known := range [][]Client{{merged, {Credential: "hostile"}}, {merged}} {
		history := map[string][]Client{}
		for i := range 2 * clients.MaxPerSlice {
			history[strconv.Itoa(i)] = known
		}
		victim := clients.Tenant{Clients: []clients.Client{{Credential: "other", Pure: 1}}}
		o := Observation{
			Reports: []Report{{Clients: map[string]clients.Tenant{"victim": victim}}},
			Expect:  func(string) (auth.Expectation, bool) { return auth.Continuous, true },
		}
		require.NotEmpty(t, Assess(o, history, time.Minute)["victim"].Clients)
	}
}

func TestReportWithInventedTenantsFitsIntoResponse(t *testing.T) {
	tracker := clients.New(time.Now, slog.New(slog.DiscardHandler), nil)
	slice, now := tenant.SliceOf("victim"), time.Now().UnixMilli()
	writes := map[string]writestatus.Tenant{}
	write := func(id, credential, cluster string) {
		w := clients.Write{Failures: []clients.Failure{{Reason: "bad_request"}}}
		w.AddCluster(cluster)
		tracker.Record(id, credential, &w)
		writes[id] = writestatus.Tenant{AcceptingSince: now, LastAccepted: now}
	}
	prefix, quotes := strings.Repeat("x", 140), strings.Repeat(`"`, 99)
	for i := 0; len(writes) < 50_000; i++ {
		if id := prefix + strconv.Itoa(i); tenant.SliceOf(id) == slice {
			write(id, "hostile", quotes+"a")
			write(id, "hostile", quotes+"b")
		}
	}
	write("victim", "other", "")

	r := Report{Clients: tracker.Report(tenant.Selection{Slice: slice}), Writes: writestatus.Report{Tenants: writes}}
	size := func() int {
		data, err := json.Marshal(r)
		require.NoError(t, err)
		return len(data)
	}
	require.Greater(t, size(), memberrpc.MaxResponseBytes)
	r.Shrink()
	require.Less(t, size(), memberrpc.MaxResponseBytes*3/4)
	require.NotZero(t, r.Writes.Tenants["victim"])
}

func TestExhaustedCredentialDoesNotDisplaceSharedTenants(t *testing.T) {
	history := map[string][]Client{}
	for i := range clients.MaxPerSlice {
		history[strconv.Itoa(i)] = []Client{{Credential: "hostile"}}
		history["victim"+strconv.Itoa(i%100)] = []Client{{Credential: "hostile"}, {Credential: "other"}}
	}
	o := Observation{Expect: func(string) (auth.Expectation, bool) { return auth.Continuous, true }}
	for id, assessed := range Assess(o, history, time.Minute) {
		require.False(t, assessed.Untracked && strings.HasPrefix(id, "victim"), id)
	}
}
