package soak

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/testseed"
)

var (
	days  = flag.Float64("soak.days", 0, "Number of days to simulate. 0 skips the test.")
	speed = flag.Int64("soak.speed", 170,
		"Speed of the simulated clock relative to real time. Use a lower value on a busy machine.")
	size = flag.Int("soak.series", 500, "Number of active series per tenant.")
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// periods is the number of resource measurements in a run. All events are scheduled at fractions of
// the total duration, so that even a short run includes all of them.
const periods = 12

// fractionOfRun returns the given fraction of the simulated duration, truncated to minutes.
func (l *soakRun) fractionOfRun(fraction float64) time.Duration {
	return time.Duration(fraction * *days * 24 * float64(time.Hour)).Truncate(time.Minute)
}

// gracePeriod returns how long expired blocks are kept before they are deleted.
func (l *soakRun) gracePeriod() time.Duration { return l.fractionOfRun(1. / 24) }

// TestSoak runs a server for several simulated days. Series churn, and a tenth of the samples
// arrives late. The server is killed and restarted at the start of each third of the run. Two
// tenants have different retention periods, and a third tenant is deleted. Every query result is
// compared sample by sample with the acknowledged writes, and resource usage must not grow.
// A fourth tenant has rollups and retention by selector: see history.
func TestSoak(t *testing.T) {
	if *days == 0 {
		t.Skip("requires -soak.days; run it with make suites ONLY=soak")
	}
	t.Logf("TEST_SEED=%d -soak.days=%v -soak.speed=%d -soak.series=%d", testseed.Value(), *days, *speed, *size)
	l := newSoakRun(t)
	rnd := rand.New(rand.NewPCG(testseed.Value(), 1))
	ctx, cancel := context.WithCancel(t.Context())
	sent := make(chan error, 1)
	go func() { sent <- l.send(ctx, rand.New(rand.NewPCG(testseed.Value(), 2))) }()
	defer func() { // Also stops the writer if the test fails early.
		cancel()
		<-sent
	}()

	w := &usageTable{soakRun: l, since: l.clock.epoch}
	w.seedHistory()
	period := l.fractionOfRun(1. / periods)
	for n := 1; n <= periods; n++ {
		end := l.clock.epoch.Add(time.Duration(n) * period)
		for step := 0; l.clock.now().Before(end); step++ {
			require.NoError(t, l.wait(t.Context(), min(period/6, end.Sub(l.clock.now()))))
			l.verifyRandomParts(rnd)
			l.verifyHistory()
			w.checkHistory()
			if n%(periods/3) == 1 && step < 4 { // No restarts during the rest of each third.
				w.restart(step%2 == 1)
			}
			select {
			case err := <-sent:
				sent <- err
				require.NoError(t, err)
			default:
			}
		}
		if n == periods/3 {
			l.deleteTenant()
		}
		w.addRow()
		if n%(periods/3) == 0 {
			begin := time.Now()
			t.Logf("%d samples compared in %s", l.verifyAll(), time.Since(begin).Round(time.Millisecond))
		}
	}
	l.requireDeleted()
	w.requireHistoryWasRolledUp()
	w.checkGrowth(periods / 3)
	t.Logf("%d queries were retried; %d requests were acknowledged",
		l.queryRetries.Load(), l.outcomes.Count(loadledger.Acknowledged))
}

func newSoakRun(t *testing.T) *soakRun {
	binary, err := buildFastBinary(t.Context(), t.TempDir())
	require.NoError(t, err)
	l := &soakRun{t: t, clock: fastClock{*speed, time.Now().Truncate(time.Second)}}
	l.retention = [...]time.Duration{l.fractionOfRun(1. / 6), l.fractionOfRun(1. / 2), 10 * l.fractionOfRun(1)}
	l.plan, err = loadplan.New(loadplan.Config{
		Seed:       testseed.Value(),
		Tenants:    []string{"short", "long", "doomed"},
		Series:     *size,
		PerRequest: 500,
		Start:      l.clock.epoch.UnixMilli(),
		Interval:   scrapeInterval,
		Scrapes:    int(l.fractionOfRun(1)/scrapeInterval) + 600,
		Histograms: true,
		Churn:      0.3,
		Protocols:  []client.Version{client.V1, client.V2},
	})
	require.NoError(t, err)

	dir := t.TempDir()
	l.history = newHistory(l)
	overrides := "overrides:\n" + l.history.overrides()
	for tenant, name := range l.plan.Tenants() {
		overrides += fmt.Sprintf("  %s: {retention_period: %s}\n", name, duration.RetentionText(l.retention[tenant]))
	}
	file := filepath.Join(dir, "overrides.yaml")
	require.NoError(t, os.WriteFile(file, []byte(overrides), 0o600))
	// The fast clock shortens all timeouts in real time, so raise the configurable ones.
	l.spec, err = process.Duramen(binary, dir, "-limits.overrides-file="+file, "-limits.reload-period=1h",
		"-limits.retention-grace-period="+duration.RetentionText(l.gracePeriod()),
		"-manifest.deletion-delay="+duration.RetentionText(deleteDelay),
		"-manifest.tenant-deletion-grace-period="+duration.RetentionText(l.fractionOfRun(1./12)),
		"-ingester.min-free-bytes=1",
		"-server.shutdown-timeout=2h", "-querier.timeout=2h", "-chunkstore.memory.max-wait=1h")
	require.NoError(t, err)
	for _, env := range l.clock.env() {
		name, value, _ := strings.Cut(env, "=")
		t.Setenv(name, value)
	}
	for _, name := range l.plan.Tenants() {
		l.clients = append(l.clients, client.Duramen(l.spec.URL, name))
	}
	l.start()
	t.Cleanup(func() {
		processtest.Cleanup(t, l.server)
		for _, c := range l.clients {
			c.CloseIdle()
		}
	})
	return l
}

// restart stops the server, with SIGTERM if graceful is true and with SIGKILL otherwise, and starts
// it again.
func (w *usageTable) restart(graceful bool) {
	w.countRequests()
	if graceful {
		require.NoError(w.t, w.server.Terminate(2*time.Minute))
	} else {
		w.server.Kill()
	}
	w.start()
	w.lastCounter = 0
}

// deleteTenant requests the deletion of deletedTenant and waits until its queries are rejected with
// 410.
func (l *soakRun) deleteTenant() {
	l.tenantDeleted.Store(true)
	c := l.clients[deletedTenant]
	a, err := c.Post(l.t.Context(), "/compactor/delete_tenant")
	require.NoError(l.t, err)
	require.Equal(l.t, http.StatusOK, a.Status, a.Body)
	poll.Until(l.t, func() bool {
		var queryErr *client.QueryError
		err := c.Query(l.t.Context(), "up", l.clock.now().UnixMilli(), &struct{}{})
		return errors.As(err, &queryErr) && queryErr.Status == http.StatusGone
	}, time.Minute, 50*time.Millisecond)
}

// requireDeleted checks that only the deletion receipt of deletedTenant remains.
func (l *soakRun) requireDeleted() {
	a, err := l.clients[deletedTenant].Get(l.t.Context(), "/compactor/delete_tenant_status")
	require.NoError(l.t, err)
	var status struct{ State string }
	require.NoError(l.t, json.Unmarshal([]byte(a.Body), &status), a.Body)
	require.Equal(l.t, "deleted", status.State)
	w := &usageTable{soakRun: l}
	files, _ := w.dirUsage(filepath.Join("data", "bucket", "doomed"))
	require.LessOrEqual(l.t, files, 1.)
	require.NoDirExists(l.t, filepath.Join(l.spec.Dir, "data", "ingester", "doomed"))
}
