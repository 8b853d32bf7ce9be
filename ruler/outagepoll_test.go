package ruler

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/writestatus"
)

// TestDistributorStartDuringPollIsNoOutage polls twice. The second poll reports the time since
// which the only distributor has been ready. Times are relative to the start of the first poll.
func TestDistributorStartDuringPollIsNoOutage(t *testing.T) {
	for name, tc := range map[string]struct {
		pollDuration, readySince time.Duration
		outage                   bool
	}{
		"ready during the poll":        {5 * time.Millisecond, time.Millisecond, false},
		"restarted after the poll":     {5 * time.Millisecond, 500 * time.Millisecond, true},
		"restarted during a slow poll": {time.Minute, 30 * time.Second, true},
	} {
		t.Run(name, func(t *testing.T) {
			o := &outageTracker{log: slog.New(slog.DiscardHandler)}
			start := time.Unix(1_800_000_000, 0)
			require.False(t, o.update(start, []writestatus.Report{{Uptime: time.Millisecond}}))
			o.pollEnded(start.Add(tc.pollDuration))

			elapsed := tc.pollDuration + time.Second
			waiting := o.update(start.Add(elapsed), []writestatus.Report{{Uptime: elapsed - tc.readySince}})
			require.Equal(t, tc.outage, waiting)
		})
	}
}

// A server that restarts without rules does not detect the outage. That must also hold if the first
// rule is created before the next poll.
func TestFirstRuleAfterRestartDoesNotWait(t *testing.T) {
	now := time.Now()
	o := &outageTracker{log: slog.New(slog.DiscardHandler)}
	o.assumeConfirmed(now.Add(-time.Minute), time.Time{})

	o.setIdle(true)
	o.setIdle(false)

	require.False(t, o.update(now, []writestatus.Report{{Uptime: time.Second}}))
}

func TestRulesWaitOnlyForTenantsThatTheyRead(t *testing.T) {
	start := time.Unix(1_800_000_000, 0)
	end := start.Add(time.Minute)
	now := end.Add(2 * time.Minute)
	o := &outageTracker{
		confirmed: now, polled: true,
		byTenant: map[string][]outage{"owner": {{start, end}}, "late": {{start, end}}, "resent": {{start, end}}},
		tenants:  map[string]writestatus.Tenant{"resent": {DeliveredUpTo: now.UnixMilli()}},
	}
	newGroup := func(owner, sources string) *group {
		return &group{
			deps: &deps{outages: o}, tenant: owner,
			loader: loader{loadedRules: loadedRules{
				sources: strings.Fields(sources),
				group: rules.NewGroup(rules.GroupOptions{
					QueryOffset: new(time.Duration), Opts: &rules.ManagerOptions{},
				}),
			}},
		}
	}

	// The tenant "owner" receives no samples after the outage, like a tenant that holds only rule results.
	for sources, waits := range map[string]bool{
		"": true, "healthy owner": true, "healthy late": true, "healthy resent": false,
	} {
		h := newGroup("owner", sources).checkOutages(end, now, func() []string { return nil })
		require.Equal(t, waits, h.reason != "", sources)
	}
	require.Equal(t, now, newGroup("healthy", "").horizon(now))
	require.Equal(t, start, newGroup("healthy", "late").horizon(now), "postponed evaluations must not be skipped")
}
