package app

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin/usageseries"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/s3test"
)

// TestUsageAlertFiresBeforeSeriesLimit runs a single node with default intervals in fake time. The
// default series limit is far below the number of the node's own series, and must not apply to them.
func TestUsageAlertFiresBeforeSeriesLimit(t *testing.T) {
	d, realNow := newDrill(t, s3test.Start(t, s3test.Options{})), time.Now()
	d.cfg.Limits.MaxGlobalSeriesPerUser = 10
	faketime.Test(t, func(t *testing.T) {
		// S3 rejects signatures that are more than 15 minutes off, so the test straddles the real time.
		time.Sleep(time.Until(realNow.Add(-5 * time.Minute).Truncate(time.Minute)))
		d.t = t
		d.start()
		for id, series := range map[string]int{"near": 9, "far": 8} {
			for i := range series {
				require.Equal(t, http.StatusOK, d.push("/api/v1/push", id, fmt.Sprint("m", i), 1, time.Now()).status)
			}
		}

		time.Sleep(9 * time.Minute)
		synctest.Wait()
		require.Equal(t, []string{"DuramenTenantNearSeriesLimit"}, d.firingAlerts())
		require.True(t, d.alertmanager.isFiring("DuramenTenantNearSeriesLimit"))
		require.Equal(t, "0.9", d.query(tenant.System, `duramen_usage_active_series{tenant="near"} / `+
			`duramen_usage_active_series_limit and on (tenant) ALERTS`, time.Now()))
		require.Equal(t, "8", d.query(tenant.System, `round(60 * sum_over_time(`+
			`duramen_usage_ingested_samples_per_second{tenant="far"}[1h]))`, time.Now()))
	})
}

func TestClusterRecordsUsageOnceAndSkipsIncompleteMinutes(t *testing.T) {
	c := newCluster(t)
	for _, zone := range []string{"a", "b", "c"} {
		c.start(zone+"-0", zone, roleAll, "-limits.usage-label=job")
	}
	c.waitActive()
	n := c.nodes["a-0"]
	for i := range 5 {
		require.Equal(t, http.StatusOK, n.push("/api/v1/push", "team", fmt.Sprint("m", i), 1, time.Now()).status)
	}
	poll.Until(t, func() bool {
		owners := 0
		for _, member := range c.nodes {
			if member.usageSources().IsOwner(tenant.SliceOf("team")) {
				owners++
			}
			_, usage, err := member.ingester.Usage(t.Context(), tenant.Selection{}, time.Hour, "")
			if err != nil || len(usage) != 1 || usage[0].Series != 5 {
				return false
			}
		}
		return owners == 1
	}, time.Minute, 10*time.Millisecond)

	record := func(member *node, minute time.Time) error {
		src := member.usageSources()
		src.IsOwner = func(int) bool { return true }
		return usageseries.New(src, slog.New(slog.DiscardHandler), nil).Record(t.Context(), minute)
	}
	minute := time.Now().Truncate(time.Minute)
	require.NoError(t, errors.Join(record(n, minute), record(c.nodes["b-0"], minute)))
	c.nodes["c-0"].stop()
	require.NoError(t, record(n, minute.Add(time.Minute)), "the other zones have all series")

	for _, selector := range []string{
		`duramen_usage_active_series{tenant="team"}`, `duramen_usage_attributed_series{tenant="team", value="test"}`,
	} {
		require.Equal(t, "10", n.query(tenant.System, "sum_over_time("+selector+"[1h])", minute.Add(2*time.Minute)))
	}
}
