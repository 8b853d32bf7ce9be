package app

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/alertmanager/delivery"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/issuertest"
	"github.com/duramendb/duramen/test/tenantdrill"
)

// startInFakeTime starts a single node without a listener.
func startInFakeTime(t *testing.T, cfg Config, host Host) (_ *node, stop func()) {
	time.Sleep(time.Until(time.Date(2100, 1, 1, 0, 10, 0, 0, time.UTC))) // later than the times of files
	ready := time.Now().Add(5 * time.Second)
	host.VolumeSpace = func(string) (free, size int64, err error) { return 50 << 30, 100 << 30, nil }
	n, stop := startWithoutListener(t, cfg, host)
	stop = sync.OnceFunc(stop)
	t.Cleanup(stop)
	time.Sleep(time.Until(ready))
	require.NoError(t, n.notRunning())
	return n, stop
}

// TestFaultDrillTenants restarts the node during the faults, so the removed token is no longer in any version of
// the credentials file that the process has read.
func TestFaultDrillTenants(t *testing.T) {
	files, data := t.TempDir(), t.TempDir()
	issuer := issuertest.Start(t)
	faketime.Test(t, func(t *testing.T) {
		d := tenantdrill.New(t, files, issuer)
		cfg := testConfig(data, append(d.Flags(), "-own-metrics.enabled", "-log.level=info")...)
		var host Host
		host.Notify = func(
			_ context.Context, m delivery.Message, _ delivery.Firewall, _ func(int64) error,
		) delivery.Result {
			return d.Receive(m)
		}
		n, stop := startInFakeTime(t, cfg, host)
		d.Do = func(method, path string, body []byte, headers ...string) ([]byte, error) {
			res := n.do(method, path, bytes.NewReader(body), headers...)
			if res.status >= http.StatusMultipleChoices {
				return nil, errors.New(res.body)
			}
			return []byte(res.body), nil
		}

		d.Run(func() {
			stop()
			n, _ = startInFakeTime(t, cfg, host)
		})
		require.Regexp(t, `msg="rule evaluation failed".* tenant=failing-rule`, n.log.String())
		metrics := n.do("GET", "/metrics", nil, "Authorization", "Bearer "+tenantdrill.OperatorToken)
		require.Contains(t, metrics.body, `duramen_ruler_evaluation_failures_total{tenant="failing-rule"}`)
		d.Repair()
	})
}

func TestTenantReadsOnlyItsOwnUsage(t *testing.T) {
	data := t.TempDir()
	faketime.Test(t, func(t *testing.T) {
		n, _ := startInFakeTime(t, testConfig(data, "-own-metrics.enabled", "-limits.usage-label=job"), Host{})
		for i, id := range []string{"shop", "shop", "other"} {
			require.Equal(t, http.StatusOK, n.push("/api/v1/push", id, fmt.Sprint("m", i), 1, time.Now()).status)
		}
		setRule := func(sources string) int {
			group := "name: g\nsource_tenants: " + sources + `
rules: [{record: seen, expr: 'count(count by (tenant) ({__name__=~".+"}))'}]`
			return n.do("POST", "/api/v1/rules/ns", strings.NewReader(group), tenant.HeaderName, "other").status
		}
		require.Equal(t, http.StatusForbidden, setRule("[duramen, other]"))
		require.Equal(t, http.StatusAccepted, setRule("[duramen]"))
		time.Sleep(3 * time.Minute)
		require.Equal(t, "1", n.query("other", "seen", time.Now()))

		get := func(path string) string { return n.do("GET", path, nil, tenant.HeaderName, "shop").body }
		all := get("/usage/api/v1/query?query=" + url.QueryEscape(`{__name__=~".+"}`))
		require.Contains(t, all, "duramen_usage_client_silent_seconds")
		require.Equal(t, strings.Count(all, `"metric"`), strings.Count(all, `"tenant":"shop"`))
		require.Equal(t, strings.Count(all, `"metric"`), strings.Count(all, tenant.UsagePrefix))
		require.Contains(t, get("/usage/api/v1/label/tenant/values"), `["shop"]`)
		for _, path := range []string{"rules", "alerts", "status/tsdb", "admin/tsdb/delete_series?match[]=up"} {
			require.Equal(t, 403, n.do("POST", "/usage/api/v1/"+path, nil, tenant.HeaderName, "shop").status, path)
		}
		require.EqualValues(t, 2, n.querier.Activity().Tenants("shop")["shop"].Count, "the tenant pays")

		n.push("/api/v1/push", "shop", "m0", 1, time.Now())
		time.Sleep(19 * time.Minute)
		for name, want := range map[string]string{"active": "1", "attributed": "1", "in_memory": "2"} {
			query := `sum(duramen_usage_` + name + `_series{tenant="shop"})`
			require.Equal(t, want, n.query(tenant.System, query, time.Now()), name)
		}
	})
}
