package alertmanager

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/alertmanager/api/v2/models"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

// localCopy returns the path of a tenant's state on the disk of a node.
func localCopy(node *process.Process, tenant string) string {
	return filepath.Join(node.Dir, "data", "alertmanager", tenant+".json")
}

func bucketDir(dir string) string { return filepath.Join(dir, "data", "bucket") }

func TestRuleNotifiesOnceAcrossKill(t *testing.T) {
	t.Parallel()
	webhook, mail := startWebhook(t), startSMTP(t)
	node := processtest.Duramen(t, duramenBinary, t.TempDir())
	a := api{t, node.URL, "a"}
	a.setConfig(webhookConfig(webhook.address, "1s") + fmt.Sprintf(
		"  email_configs: [{to: a@example.com, from: b@example.com, smarthost: %q, require_tls: false}]", mail.address))
	a.silence("Muted")
	a.addRule("Muted")
	a.addRule("BeforeKill")
	require.Contains(t, webhook.await(t, 1, "BeforeKill"), `"status":"firing"`)
	require.Contains(t, mail.await(t, 1, "BeforeKill"), "Subject: [FIRING:1] BeforeKill")

	// A crash between sending and saving repeats a notification by design.
	poll.Until(t, func() bool {
		saved, err := os.ReadFile(localCopy(node, "a"))
		require.NoError(t, err)
		return strings.Contains(string(saved), "webhook[0]") && strings.Contains(string(saved), "email[0]")
	}, timeout, pollInterval)
	require.NoError(t, node.Crash())
	killed := time.Now()
	processtest.Start(t, node.Spec)

	// For several minutes after an outage, each evaluation waits for current samples.
	series := 0
	write := func() {
		series++ // Two samples of one series could get the same timestamp.
		a.send(http.StatusNoContent, http.MethodPost, "/api/v1/import/prometheus", fmt.Sprintf("up%d 1\n", series))
	}
	poll.Until(t, func() bool {
		write()
		alerts := getV2[models.GettableAlerts](a, "/alerts?filter=alertname%3DBeforeKill")
		require.Len(t, alerts, 1)
		return time.Time(*alerts[0].UpdatedAt).After(killed)
	}, 2*timeout, pollInterval, "the ruler must resend the alert")
	a.addRule("AfterKill") // A repetition would be due before the new rule notifies.
	for _, in := range []*inbox{webhook, mail} {
		poll.Until(t, func() bool {
			write()
			return len(in.containing("AfterKill")) > 0
		}, timeout, pollInterval)
		require.Len(t, in.containing("BeforeKill"), 1)
		require.Empty(t, in.containing("Muted"))
	}
}

// The tenant has neither samples nor rules, so only its Alertmanager state shows that it exists.
func TestBackupKeepsConfigurationAndSilences(t *testing.T) {
	t.Parallel()
	ctl, err := process.BuildCommand(t.Context(), "duramenctl", false)
	require.NoError(t, err)
	copyBucket := func(from, to string) {
		out, err := exec.CommandContext(t.Context(), ctl, "bucket", "copy", "-from="+from, "-to="+to).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}

	webhook, backup, restored := startWebhook(t), t.TempDir(), t.TempDir()
	node := processtest.Duramen(t, duramenBinary, t.TempDir())
	a := api{t, node.URL, "a"}
	a.setConfig(webhookConfig("http://127.0.0.1:1", "0s"))
	expired := a.silence("Audible")
	copyBucket(bucketDir(node.Dir), backup)

	a.setConfig(webhookConfig(webhook.address, "0s"))
	a.send(http.StatusOK, http.MethodDelete, v2Path+"/silence/"+expired, "")
	active, config := a.silence("Muted"), a.get(configPath)
	copyBucket(bucketDir(node.Dir), backup)
	require.NoError(t, node.Crash())

	copyBucket(backup, bucketDir(restored))
	a.url = processtest.Duramen(t, duramenBinary, restored).URL
	require.Equal(t, config, a.get(configPath))
	require.Equal(t, "active", a.silenceState(active))
	require.Equal(t, "expired", a.silenceState(expired))
	a.postAlert("Muted")
	a.postAlert("Audible")
	webhook.await(t, 1, "Audible")
	require.Empty(t, webhook.containing("Muted"))
}

// The ID of the other tenant starts with the deleted ID.
func TestTenantDeletionRemovesAllState(t *testing.T) {
	slow(t)
	webhook := startWebhook(t)
	// The ruler needs up to a minute of the grace period to stop the rules.
	node := processtest.Duramen(t, duramenBinary, t.TempDir(),
		"-manifest.tenant-deletion-grace-period=80s", "-manifest.reconcile-interval=1s")
	files := func(tenant string) (found []string) {
		objects := filepath.Join(bucketDir(node.Dir), "~duramen", "alertmanager", tenant, "*")
		for _, pattern := range []string{localCopy(node, tenant), objects} {
			matches, err := filepath.Glob(pattern)
			require.NoError(t, err)
			found = append(found, matches...)
		}
		return found
	}
	deleted, other := api{t, node.URL, "a"}, api{t, node.URL, "ab"}
	for _, a := range []api{deleted, other} {
		a.setConfig(webhookConfig(webhook.address, "0s"))
		a.silence("Muted")
		a.addRule("Firing")
		a.awaitHistory(1)
		require.GreaterOrEqual(t, len(files(a.tenant)), 2)
	}

	deleted.send(http.StatusOK, http.MethodPost, "/compactor/delete_tenant", "")
	poll.Until(t, func() error {
		status := deleted.get("/compactor/delete_tenant_status")
		if left := files("a"); len(left) > 0 || !strings.Contains(status, `"state":"deleted"`) {
			return fmt.Errorf("files %v remain with the status %s", left, status)
		}
		return nil
	}, 5*timeout, time.Second)

	check := func() {
		deleted.send(http.StatusNotFound, http.MethodGet, configPath, "")
		require.Empty(t, getV2[models.GettableSilences](deleted, "/silences"))
		require.Empty(t, getV2[models.GettableAlerts](deleted, "/alerts"))
		require.Empty(t, deleted.awaitHistory(0))
		require.Empty(t, files("a"))
		require.Contains(t, other.get(configPath), webhook.address)
		require.Len(t, getV2[models.GettableSilences](other, "/silences"), 1)
	}
	check()
	require.NoError(t, node.Terminate(timeout))
	processtest.Start(t, node.Spec)
	check()
}
