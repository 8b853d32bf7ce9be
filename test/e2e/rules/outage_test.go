package rules

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

var outageDuration = flag.Duration("outage.duration", 0,
	"run TestOutageEqualsPrometheus with an outage of this length, such as 8m")

// outageGroups use Duramen's default interval and query offset.
var outageGroups = []string{`name: base
query_offset: 1m
rules:
  - {record: 'requests:rate1m', expr: 'sum(rate(target_requests_total[1m])) or vector(0)'}
  - {record: 'fault:roof', expr: 'last_over_time(target_fault{at="roof"}[1m])'}
  - {alert: Absent, expr: 'absent(up) and on() last_over_time(up[1h])', for: 1m}
  - {alert: Silent, expr: 'last_over_time(up[1h]) unless last_over_time(up[1m])'}
  - {alert: Door, expr: 'target_fault{at="door"} == 3', for: 1m}
`, `name: derived
query_offset: 1m
rules:
  - {alert: Roof, expr: 'fault:roof > 0'}
`}

// alertRecorder is an Alertmanager endpoint that records each distinct notification.
type alertRecorder struct {
	*httptest.Server

	mu   sync.Mutex
	seen map[string]bool
}

func startAlertRecorder(t *testing.T) *alertRecorder {
	r := &alertRecorder{seen: map[string]bool{}}
	r.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		var alerts []struct {
			Labels           map[string]string
			StartsAt, EndsAt time.Time
		}
		if err := json.NewDecoder(req.Body).Decode(&alerts); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, a := range alerts {
			if a.Labels["alertname"] == "DuramenRulesNotEvaluated" { // reports the outage itself
				continue
			}
			// An alert that fires and resolves during a replay may be sent as resolved only.
			fired := fmt.Sprint(a.Labels, " fired ", a.StartsAt.UTC())
			r.seen[fired] = true
			if a.EndsAt.Before(time.Now()) {
				r.seen[fmt.Sprint(fired, " resolved ", a.EndsAt.UTC())] = true
			}
		}
	}))
	t.Cleanup(r.Close)
	return r
}

func (r *alertRecorder) notifications() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(maps.Keys(r.seen))
}

// startOutagePrometheus starts a Prometheus that evaluates outageGroups and sends its scraped samples
// with the default remote-write settings.
func startOutagePrometheus(t *testing.T, writeURL string, served *target, alerts *alertRecorder) *client.Client {
	dir, text := t.TempDir(), "groups:"
	for _, group := range outageGroups {
		text += "\n- " + strings.ReplaceAll(strings.TrimSpace(group), "\n", "\n  ")
	}
	require.NoError(t, os.MkdirAll(filepath.Join(dir, tenantID), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(dir, tenantID, namespace), []byte(text), 0o644))
	binary, err := process.Tool("prometheus")
	require.NoError(t, err)
	spec, err := process.Prometheus(binary, dir, fmt.Sprintf(`
global: {scrape_interval: 15s}
rule_files: ['%[1]s/%[2]s']
alerting: {alertmanagers: [{static_configs: [{targets: ['%[5]s']}]}]}
remote_write:
  - url: %[3]s/api/v1/push
    headers: {X-Scope-OrgID: %[1]s}
    write_relabel_configs: [{source_labels: [__name__], regex: 'ALERTS.*|.*:.*', action: drop}]
scrape_configs:
  - job_name: target
    static_configs: [{targets: ['%[4]s']}]
`, tenantID, namespace, writeURL, served.Listener.Addr(), alerts.Listener.Addr()))
	require.NoError(t, err)
	spec.Args[0] = "--config.file=prometheus.yml" // The rule file's name determines the evaluation times.
	c := client.Prometheus(processtest.Start(t, spec).URL)
	t.Cleanup(c.CloseIdle)
	return c
}

// TestOutageEqualsPrometheus kills Duramen processes while a Prometheus writes to them. Afterwards,
// the notifications and recorded series must match that Prometheus, which had no outage.
func TestOutageEqualsPrometheus(t *testing.T) {
	if *outageDuration == 0 {
		t.Skip("takes 15 minutes; run make suites ONLY=outage")
	}
	zones := func(target string) (members []cluster.Member) {
		for _, zone := range []string{"a", "b", "c"} {
			members = append(members, cluster.Member{Name: "node-" + zone + "-0", Target: target, Zone: zone})
		}
		return members
	}
	for name, test := range map[string]struct {
		members []cluster.Member
		writeTo int
		killed  []int
	}{
		"single node":   {[]cluster.Member{{Name: "node-0", Target: "all"}}, 0, []int{0}},
		"whole cluster": {zones("all"), 0, []int{0, 1, 2}},
		"two zones":     {zones("all"), 0, []int{1, 2}},
		"distributor": {append(zones("ingester,querier,backend"),
			cluster.Member{Name: "writes", Target: "distributor"}), 3, []int{3}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runOutage(t, test.members, test.writeTo, test.killed)
		})
	}
}

func runOutage(t *testing.T, members []cluster.Member, writeTo int, killed []int) {
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	want, got, served := startAlertRecorder(t), startAlertRecorder(t), startTarget(t)
	all, err := cluster.New(cluster.Config{
		Binary: binary, Dir: t.TempDir(), Members: members,
		Args: []string{
			"-ruler.alertmanager-urls=" + got.URL, "-own-metrics.enabled=false",
			// Only the alerts of the default tenant have the same labels as in Prometheus.
			"-tenancy.default-tenant=" + tenantID, "-tenancy.header-required=false",
		},
	})
	require.NoError(t, err)
	t.Cleanup(func() {
		all.Close()
		if t.Failed() {
			for _, n := range all.Nodes {
				t.Logf("log tail of %s:\n%s", n.Name, n.LogTail(6000))
			}
		}
		require.Empty(t, all.FaultsInLogs())
	})
	start := func(nodes []*cluster.Node) {
		ctx, cancel := context.WithTimeout(t.Context(), processtest.StartTimeout)
		defer cancel()
		require.NoError(t, all.Start(ctx, nodes...))
	}
	wait := func(d time.Duration) { require.NoError(t, service.Wait(t.Context(), d)) }

	start(all.Nodes)
	own := client.Duramen(all.Nodes[0].URL(), tenantID)
	t.Cleanup(own.CloseIdle)
	for _, group := range outageGroups {
		store(t, own, namespace, group)
	}
	served.fault.Store(1) // Roof fires before, during and after the outage.
	theirs := startOutagePrometheus(t, all.Nodes[writeTo].URL(), served, want)
	// Prometheus writes no ALERTS samples in the first two evaluations after its start. With the query
	// offset, their timestamps are within a minute of the start, so the comparison begins later.
	begin := client.Now() + time.Minute.Milliseconds()
	poll.Until(t, func() bool { return len(got.notifications()) > 0 }, 5*time.Minute, time.Second)
	wait(20 * time.Second)

	var down []*cluster.Node
	for _, i := range killed {
		all.Nodes[i].Kill()
		down = append(down, all.Nodes[i])
	}
	wait(*outageDuration / 8)
	served.fault.Store(3) // Door fires and resolves within the outage.
	wait(*outageDuration / 2)
	served.fault.Store(1)
	wait(*outageDuration * 3 / 8)
	start(down)

	recovered := time.Now()
	caughtUp := func(end time.Time) func() bool {
		return func() bool {
			var newest []struct{ Value client.Point }
			err := own.Query(t.Context(), `min(timestamp(ALERTS{alertname="Roof"}))`, client.Now(), &newest)
			return err == nil && len(newest) == 1 && newest[0].Value.V >= float64(end.Unix())
		}
	}
	poll.Until(t, caughtUp(recovered.Add(-time.Minute)), 5*time.Minute, time.Second)
	t.Logf("rules caught up %s after the restart", time.Since(recovered).Round(time.Second))
	poll.Until(t, caughtUp(recovered.Add(time.Minute)), 5*time.Minute, time.Second)

	var wantSeries, gotSeries []client.Series
	end := recovered.UnixMilli()
	expr := fmt.Sprintf(`{__name__=~".+:.+|ALERTS.*"}[%dms]`, end-begin)
	require.NoError(t, theirs.Query(t.Context(), expr, end, &wantSeries))
	require.NoError(t, own.Query(t.Context(), expr, end, &gotSeries))
	client.Sort(wantSeries)
	client.Sort(gotSeries)
	require.Empty(t, client.Difference(wantSeries, gotSeries), "Prometheus: %v\nDuramen: %v", wantSeries, gotSeries)
	require.Equal(t, want.notifications(), got.notifications())
	require.Len(t, want.notifications(), 3)
	t.Logf("%d series and these notifications are equal: %s", len(wantSeries), want.notifications())
}
