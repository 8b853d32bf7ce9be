package migration

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/test/poll"
)

const cortexAlertmanagerConfig = `template_files:
  team.tmpl: '{{ define "team" }}{{ .Status }}{{ end }}'
alertmanager_config: |
  # This comment must survive.
  templates: [team.tmpl]
  route: {receiver: team}
  receivers:
  - name: team
    slack_configs: [{api_url: 'https://127.0.0.1:1/secret', text: '{{ template "team" . }}'}]
`

func cortexAlertmanagerArgs(t *testing.T) []string {
	return []string{
		"-experimental.alertmanager.enable-api", "-alertmanager.web.external-url=http://localhost/alertmanager",
		"-alertmanager.cluster.listen-address=", "-alertmanager.configs.poll-interval=1s",
		"-alertmanager-storage.backend=filesystem", "-alertmanager-storage.filesystem.dir=" + t.TempDir(),
	}
}

func TestImportAlertmanagerFromCortex(t *testing.T) {
	const configPath, silencesPath = "/api/v1/alerts", "/alertmanager/api/v2/silences"
	args := append(cortexAlertmanagerArgs(t), "-target=alertmanager")
	cortex := cli.Server{Tenant: "a", URL: startCortex(t, t.TempDir(), t.TempDir(), args...).URL}
	duramen := cli.Server{Tenant: "a", URL: startDuramen(t, t.TempDir(), t.TempDir()).URL}
	send := func(server cli.Server, method, path, body string) cli.Response {
		res, err := server.Send(t.Context(), method, path, "application/json", []byte(body))
		require.NoError(t, err)
		return res
	}

	res := send(cortex, http.MethodPost, configPath, cortexAlertmanagerConfig)
	require.Equal(t, http.StatusCreated, res.Status, "%s", res.Body)
	poll.Until(t, func() error { // Cortex loads a configuration in the background.
		res := send(cortex, http.MethodPost, silencesPath, fmt.Sprintf(
			`{"matchers": [{"name": "job", "value": "a.+", "isRegex": true, "isEqual": true}],
			"createdBy": "me", "comment": "maintenance", "startsAt": %q, "endsAt": %q}`,
			time.Now().Format(time.RFC3339), time.Now().Add(time.Hour).Format(time.RFC3339)))
		if res.Status != http.StatusOK {
			return res.Error()
		}
		return nil
	}, waitTimeout, pollInterval)

	run(t, ctlBinary, "alertmanager", "import", "-from.url="+cortex.URL, "-url="+duramen.URL, "-tenant=a")

	require.YAMLEq(t, cortexAlertmanagerConfig, string(send(duramen, http.MethodGet, configPath, "").Body))
	var want, got []struct{ Comment, CreatedBy, EndsAt, Matchers, Status any }
	require.NoError(t, json.Unmarshal(send(cortex, http.MethodGet, silencesPath, "").Body, &want))
	require.NoError(t, json.Unmarshal(send(duramen, http.MethodGet, silencesPath, "").Body, &got))
	require.Len(t, want, 1)
	require.Equal(t, want, got)
}
