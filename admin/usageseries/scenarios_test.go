package usageseries

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin/datahealth"
	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/protocol/writestatus"
	"github.com/duramendb/duramen/tenant/auth"
)

// writeTo sends a request with the credential "continuous" to one distributor.
func (s *site) writeTo(distributor int, tenantID string, w clients.Write) {
	w.AddCluster("")
	s.trackers[distributor].Record(tenantID, "continuous", &w)
}

func TestLossOfOneClientRaisesAlert(t *testing.T) {
	s := newSite(t, 2)
	require.ElementsMatch(t, []string{
		"DuramenTenantWritesRejected shared/", "DuramenTenantWritesRejected dropped/",
	}, s.run(12, func(int) {
		s.writeTo(0, "shared", clients.Write{Processed: true, Samples: 1e6})
		s.writeTo(1, "shared", clients.Write{Processed: true, Samples: 1e6})
		s.write("shared/continuous/small", 0, clients.Failure{Reason: "invalid_label", Samples: 1000})
		s.writeTo(0, "dropped", clients.Write{Processed: true, Dropped: true})
		s.writeTo(0, "filtered", clients.Write{Processed: true, Dropped: true})
		s.writeTo(1, "filtered", clients.Write{Processed: true, Samples: 1})
	}))
}

func TestPausesCoverOnlyAffectedClients(t *testing.T) {
	s := newSite(t, 2)
	s.run(5, func(int) {
		s.writeTo(0, "stalled", clients.Write{Processed: true})
		s.writeTo(0, "down", clients.Write{Processed: true})
		s.writeTo(1, "pusher", clients.Write{Processed: true})
	})
	s.alter = func(o *datahealth.Observation) {
		now := s.now.UnixMilli()
		o.RulerMissing, o.Reports = true, o.Reports[:1]
		o.Reports[0].Writes.Tenants = map[string]writestatus.Tenant{
			"stalled": {OutageStart: now - 6000, OutageEnd: now},
			"down":    {OutageStart: now - time.Hour.Milliseconds(), OutageEnd: now},
		}
	}
	require.Equal(t, []string{"DuramenClientSilent stalled/"}, s.run(12, func(int) {}))
}

func TestShortLivedTenantsSuppressNoAlert(t *testing.T) {
	s := newSite(t, 1)
	for i := range 30 {
		s.write(fmt.Sprint(i, "/continuous/"), 0)
	}
	require.Len(t, s.run(12, func(int) {}), 30)
}

func TestFailedRunsAreCountedAcrossDistributors(t *testing.T) {
	s := newSite(t, 3)
	deny := func(distributor int, id string) {
		s.trackers[distributor].RecordDenied(auth.RejectedWrite{Tenant: id, Credential: "c", Reason: "expired_token"})
	}
	require.ElementsMatch(t, []string{
		"DuramenTenantWritesRejected retrying/", "DuramenTenantWritesRejected moving/",
	}, s.run(180, func(m int) {
		if m%60 < 3 {
			deny(0, "retrying")
		}
		if m < 3 {
			deny(m, "once")
		}
		switch m % 60 {
		case 0:
			deny(m/60, "moving")
			deny(0, "recovering")
		case 30:
			w := clients.Write{Processed: true}
			w.AddCluster("")
			s.trackers[1].Record("recovering", "c", &w)
		}
	}))
}

func TestWrongClockDiffersFromBackfill(t *testing.T) {
	s := newSite(t, 1)
	require.Equal(t, []string{"DuramenClientLagging clock/"}, s.run(40, func(m int) {
		s.write("clock/continuous/", 120)
		s.write("both/continuous/prod", 0)
		if m < 20 {
			s.write("backfill/continuous/", 600-20*m)
			s.write("both/continuous/", 120)
		}
	}))
}

func TestSilenceOfMergedClientsRaisesAlert(t *testing.T) {
	s := newSite(t, 1)
	s.alter = func(o *datahealth.Observation) {
		o.Expect = func(string) (auth.Expectation, bool) { return auth.Continuous, true }
	}
	require.Equal(t, []string{"DuramenClientSilent a/" + clients.Other}, s.run(20, func(m int) {
		for i := range clients.MaxPerTenant + max(0, 5-m) {
			s.write(fmt.Sprint("a/token/", i), 0)
		}
	}))
}

func TestRoutineChangesRaiseNoAlert(t *testing.T) {
	s := newSite(t, 2)
	s.write("exporter/continuous/first", 0)
	require.Empty(t, s.run(day+80, func(m int) {
		s.write("exporter/continuous/prod", 0)
		if m == 50 {
			s.write("exporter/continuous/later", 0)
		}
		if m < day+60 {
			s.write("exporter/continuous/first/later/prod", 0)
			s.write("migrated/deleted/prod", 0)
		}
		if m > day {
			s.write("migrated/new/prod", 0)
		}
	}))
}

func TestJobThatMissedARotationRaisesAlert(t *testing.T) {
	s := newSite(t, 1)
	require.Equal(t, []string{"DuramenTenantWritesRejected hourly/"}, s.run(75, func(m int) {
		for id, runs := range map[string]bool{"hourly": m%60 == 0, "once": m == 0} {
			if runs {
				s.trackers[0].RecordDenied(auth.RejectedWrite{
					Tenant: id, Credential: "c", Reason: "removed_token", OldToken: true,
				})
			}
			s.write(id+"/c/", 0)
		}
	}))
}

func TestServerErrorsOfOneClientRaiseAlert(t *testing.T) {
	s := newSite(t, 2)
	s.alter = func(o *datahealth.Observation) {
		o.Reports[0].Writes.Tenants = map[string]writestatus.Tenant{
			"outage": {OutageStart: s.now.Add(-time.Hour).UnixMilli(), OutageEnd: s.now.UnixMilli()},
		}
	}
	require.Equal(t, []string{"DuramenTenantWritesRejected slow/"}, s.run(12, func(int) {
		s.write("slow/continuous/healthy", 0)
		for _, id := range []string{"slow", "retrying", "outage"} {
			s.writeTo(0, id, clients.Write{})
		}
		s.writeTo(1, "retrying", clients.Write{Processed: true})
	}))
}

func TestRemovalOfALargeTargetRaisesNoAlert(t *testing.T) {
	s := newSite(t, 1)
	require.ElementsMatch(t, []string{
		"DuramenClientSilent stopped/prod", "DuramenClientSilent stopped/database",
	}, s.run(40, func(m int) {
		s.write("stopped/continuous/staging", 0)
		if m == 5 {
			s.write("stopped/continuous/staging/cache", 0)
		}
		s.write("removed/continuous/prod", 0)
		if m >= 10 {
			return
		}
		for _, clusters := range []string{"prod", "prod/database", "database", "database/prod", "prod"} {
			s.write("removed/continuous/"+clusters, 0)
			s.write("stopped/continuous/"+clusters, 0)
		}
	}))
}
