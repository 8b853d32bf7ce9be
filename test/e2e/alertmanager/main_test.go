package alertmanager

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-openapi/strfmt"
	"github.com/prometheus/alertmanager/api/v2/models"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

const (
	configPath = "/api/v1/alerts"
	v2Path     = "/alertmanager/api/v2"

	timeout      = time.Minute
	pollInterval = 100 * time.Millisecond
)

var (
	full = flag.Bool("alertmanager.full", false, "Also run the tests that wait for up to several minutes.")

	duramenBinary string
)

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	var err error
	if duramenBinary, err = process.Build(context.Background(), false); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	m.Run()
}

// slow marks a test that mostly waits.
func slow(t *testing.T) {
	if !*full {
		t.Skip("run `make suites ONLY=alertmanager`")
	}
	t.Parallel()
}

func writeFile(t *testing.T, content string) string {
	path := filepath.Join(t.TempDir(), "file.yml")
	require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

// api sends the requests of one tenant to one process.
type api struct {
	t           *testing.T
	url, tenant string
}

// send requires a response with the given status.
func (a api) send(status int, method, path, body string) client.Response {
	a.t.Helper()
	req, err := http.NewRequestWithContext(a.t.Context(), method, a.url+path, strings.NewReader(body))
	require.NoError(a.t, err)
	req.Close = true
	req.Header.Set("X-Scope-OrgID", a.tenant)
	if json.Valid([]byte(body)) {
		req.Header.Set("Content-Type", "application/json")
	}
	res, err := (&http.Client{Timeout: timeout}).Do(req)
	require.NoError(a.t, err)
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	require.NoError(a.t, err)
	require.Equal(a.t, status, res.StatusCode, "%s %s: %s", method, path, text)
	return client.Response{Status: status, Body: string(text), Header: res.Header}
}

func (a api) get(path string) string {
	a.t.Helper()
	return a.send(http.StatusOK, http.MethodGet, path, "").Body
}

// decode decodes a successful JSON response. If T is a model of API v2, the response must match its schema.
func decode[T any](a api, method, path, body string) (result T) {
	a.t.Helper()
	res := a.send(http.StatusOK, method, path, body)
	require.Contains(a.t, res.Header.Get("Content-Type"), "json", path)
	require.NoError(a.t, json.Unmarshal([]byte(res.Body), &result), res.Body)
	if model, ok := any(&result).(interface{ Validate(strfmt.Registry) error }); ok {
		require.NoError(a.t, model.Validate(strfmt.Default), res.Body)
	}
	return result
}

func getV2[T any](a api, path string) T {
	a.t.Helper()
	return decode[T](a, http.MethodGet, v2Path+path, "")
}

func (a api) setConfig(config string) {
	a.t.Helper()
	a.send(http.StatusCreated, http.MethodPost, configPath, "alertmanager_config: "+strconv.Quote(config))
}

// addRule stores an alerting rule that always fires.
func (a api) addRule(name string) {
	a.t.Helper()
	a.send(http.StatusAccepted, http.MethodPost, "/prometheus/config/v1/rules/test", fmt.Sprintf(
		"{name: %s, interval: 1s, query_offset: 0s, rules: [{alert: %[1]s, expr: vector(1)}]}", name))
}

func (a api) postAlert(name string) {
	a.t.Helper()
	a.send(http.StatusOK, http.MethodPost, v2Path+"/alerts", fmt.Sprintf(`[{"labels": {"alertname": %q}}]`, name))
}

// silence mutes an alert for an hour, and returns the ID of the silence. The body has the fields that Grafana sends.
func (a api) silence(name string) string {
	a.t.Helper()
	now := time.Now()
	return decode[struct{ SilenceID string }](a, http.MethodPost, v2Path+"/silences", fmt.Sprintf(
		`{"comment": "test", "createdBy": "admin", "startsAt": %q, "endsAt": %q,
		"matchers": [{"isEqual": true, "isRegex": false, "name": "alertname", "value": %q}]}`,
		strfmt.DateTime(now), strfmt.DateTime(now.Add(time.Hour)), name)).SilenceID
}

func (a api) silenceState(id string) string {
	a.t.Helper()
	return *getV2[models.GettableSilence](a, "/silence/"+id).Status.State
}

type delivery struct{ Member, Error string }

// awaitHistory waits until the history has n deliveries, and returns them with the newest first.
func (a api) awaitHistory(n int) (history []delivery) {
	a.t.Helper()
	poll.Until(a.t, func() bool {
		history = decode[struct{ Deliveries []delivery }](a, http.MethodGet, "/api/v1/notifications", "").Deliveries
		return len(history) >= n
	}, timeout, pollInterval)
	return history
}
