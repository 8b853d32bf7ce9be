package app

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
)

func TestBuiltInAlertsSurviveStrictSettings(t *testing.T) {
	for name, flags := range map[string][]string{
		"short lookback": {"-querier.lookback-delta=5s"},
		"default limits": {
			"-limits.max-fetched-series-per-query=1", "-limits.max-query-length=1m", "-limits.max-request-bytes=1024",
			"-limits.retention-period=120s", "-limits.rule-query-offset=30m", "-limits.rules-disabled",
			"-limits.ha-cluster-label=job", "-limits.ha-replica-label=instance",
			`-limits.blocked-queries=[{pattern: ".*count_over_time.*", regex: true}]`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := testConfig(t.TempDir(), append(flags, "-own-metrics.enabled")...)
			faketime.Test(t, func(t *testing.T) {
				n, _ := startInFakeTime(t, cfg, Host{})
				for range 8 {
					n.do("POST", "/api/v1/push", strings.NewReader("\x01invalid"), tenant.HeaderName, "shop")
					time.Sleep(time.Minute)
				}

				alerts := n.do("GET", "/prometheus/api/v1/alerts", nil, tenant.HeaderName, tenant.System)
				require.Contains(t, alerts.body, "DuramenTenantWritesRejected")
				require.Equal(t, "1", n.query(tenant.System, `last_over_time(up{instance!=""}[1m])`, time.Now()))
				require.NotContains(t, n.log.String(), "usage recording failed")
			})
		})
	}
}

func TestSystemTenantCannotBeDeleted(t *testing.T) {
	cfg := testConfig(t.TempDir(), "-own-metrics.enabled", "-server.enable-admin-api=true")
	faketime.Test(t, func(t *testing.T) {
		n, _ := startInFakeTime(t, cfg, Host{})
		time.Sleep(time.Minute)
		for path, want := range map[string]int{
			"/compactor/delete_tenant":   http.StatusUnprocessableEntity,
			"/purger/delete_tenant":      http.StatusUnprocessableEntity,
			"/compactor/undelete_tenant": http.StatusOK, // An earlier release may have accepted the deletion.
		} {
			res := n.do("POST", path, nil, tenant.HeaderName, tenant.System)
			require.Equal(t, want, res.status, "%s: %s", path, res.body)
		}
	})
}

func TestStoredGroupDoesNotReplaceBuiltInAlerts(t *testing.T) {
	cfg := testConfig(t.TempDir(), "-own-metrics.enabled", "-server.enable-admin-api=true")
	faketime.Test(t, func(t *testing.T) {
		n, _ := startInFakeTime(t, cfg, Host{})
		group := strings.NewReader("{name: duramen, rules: [{record: mine, expr: '1'}]}")
		res := n.do("POST", "/api/v1/rules/duramen", group, tenant.HeaderName, tenant.System)
		require.Equal(t, http.StatusAccepted, res.status, res.body)
		time.Sleep(3 * time.Minute)

		for _, name := range []string{"mine", "DuramenWritesFailing"} {
			res := n.do("GET", "/prometheus/api/v1/rules?rule_name[]="+name, nil, tenant.HeaderName, tenant.System)
			require.Contains(t, res.body, `"health":"ok"`, name)
		}
	})
}
