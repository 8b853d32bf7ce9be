package alertmanager

import (
	"encoding/json"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/go-openapi/strfmt"
	"github.com/prometheus/alertmanager/api/v2/models"
	"github.com/prometheus/alertmanager/config"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

// TestGrafanaDataSource replays the requests of Grafana's Alertmanager data source. They are defined in
// pkg/services/ngalert/api/lotex_am.go and public/app/plugins/datasource/alertmanager of grafana/grafana.
//
// The implementation Mimir has the server's root as its URL, and the implementation Prometheus has /alertmanager.
// Both therefore send the same requests to API v2. They differ in the health check, and only Mimir edits the
// configuration.
func TestGrafanaDataSource(t *testing.T) {
	t.Parallel()
	a := withBasicAuth(t, startWithTokens(t), "a")

	// Each health check fails if the path of the other implementation exists.
	a.send(http.StatusNotFound, http.MethodGet, "/api/v2/status", "")
	a.send(http.StatusNotFound, http.MethodGet, "/alertmanager"+v2Path+"/status", "")
	require.NotNil(t, configInStatus(a).Route)
	for _, list := range []string{"/alerts", "/alerts/groups", "/silences"} {
		require.JSONEq(t, "[]", a.get(v2Path+list))
	}

	replayConfiguration(t, a)
	require.Len(t, configInStatus(a).Receivers, 2)
	receivers := getV2[[]models.Receiver](a, "/receivers")
	require.Len(t, receivers, 2)
	require.NoError(t, receivers[0].Validate(strfmt.Default))

	replaySilences(t, a)
	a.send(http.StatusOK, http.MethodDelete, configPath, "")
	a.send(http.StatusNotFound, http.MethodGet, configPath, "")
}

// configInStatus parses the redacted configuration, as Grafana does.
func configInStatus(a api) (parsed config.Config) {
	text := *getV2[models.AlertmanagerStatus](a, "/status").Config.Original
	require.NoError(a.t, yaml.Unmarshal([]byte(text), &parsed), text)
	return parsed
}

func replayConfiguration(t *testing.T, a api) {
	require.Contains(t, a.send(http.StatusNotFound, http.MethodGet, configPath, "").Body,
		"alertmanager storage object not found")

	type document struct {
		Files  map[string]string `yaml:"template_files"`
		Config string            `yaml:"alertmanager_config"`
	}
	for _, want := range []document{
		{map[string]string{}, routedConfig + "templates: []\n"},
		{map[string]string{"my title": `{{ define "my title" }}a{{ end }}`}, routedConfig + "templates: [my title]\n"},
	} {
		body, err := yaml.Marshal(want)
		require.NoError(t, err)
		a.send(http.StatusCreated, http.MethodPost, configPath, string(body)) // Grafana sets no content type.

		res := a.send(http.StatusOK, http.MethodGet, configPath, "")
		require.Contains(t, res.Header.Get("Content-Type"), "yaml")
		decoder := yaml.NewDecoder(strings.NewReader(res.Body))
		decoder.KnownFields(true)
		var got document
		require.NoError(t, decoder.Decode(&got))
		require.Equal(t, want, got)
	}
}

func replaySilences(t *testing.T, a api) {
	for _, name := range []string{"Down", "Slow", "Full"} {
		a.postAlert(name)
	}
	id := a.silence("Full")
	require.Len(t, getV2[models.AlertGroups](a, "/alerts/groups"), 3)
	require.Len(t, getV2[models.GettableAlerts](a, "/alerts?silenced=true&active=true&inhibited=true"), 3)
	affected := getV2[models.GettableAlerts](a, "/alerts?filter="+url.QueryEscape(`alertname="Full"`))
	require.Len(t, affected, 1)
	require.Equal(t, []string{id}, affected[0].Status.SilencedBy)

	silences := getV2[models.GettableSilences](a, "/silences?ruleMetadata=true&accesscontrol=true")
	require.Len(t, silences, 1)
	silences[0].Comment = new("edited")
	edit, err := json.Marshal(models.PostableSilence{ID: id, Silence: silences[0].Silence})
	require.NoError(t, err)
	a.send(http.StatusOK, http.MethodPost, v2Path+"/silences", string(edit))
	require.Equal(t, "edited", *getV2[models.GettableSilence](a, "/silence/"+id).Comment)
	a.send(http.StatusOK, http.MethodDelete, v2Path+"/silence/"+id, "")
	require.Equal(t, "expired", a.silenceState(id))
}
