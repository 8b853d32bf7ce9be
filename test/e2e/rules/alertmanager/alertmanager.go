// Package alertmanager runs a real Alertmanager process for tests. A webhook receiver records the
// notifications that the Alertmanager sends. Start and StartWith launch the process, and
// Alertmanager.Messages returns the recorded notifications.
package alertmanager

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

// Receiver is a placeholder URL for Alertmanager configurations. StartWith replaces it with the URL
// of the recording webhook receiver.
const Receiver = "http://127.0.0.1:1/"

// config is the default Alertmanager configuration. It sends a separate notification for each alert
// after one second, and does not repeat notifications during a test.
const config = `route:
  receiver: test
  group_by: ['...']
  group_wait: 1s
  group_interval: 1s
  repeat_interval: 24h
receivers:
  - name: test
    webhook_configs: [{url: '` + Receiver + `'}]
`

// Message is one alert in a webhook notification from Alertmanager.
type Message struct {
	// Receiver is the name of the receiver in the Alertmanager configuration.
	Receiver string `json:"-"`
	// Status is firing or resolved.
	Status       string            `json:"status"`
	Labels       map[string]string `json:"labels"`
	Annotations  map[string]string `json:"annotations"`
	StartsAt     time.Time         `json:"startsAt"`
	EndsAt       time.Time         `json:"endsAt"`
	GeneratorURL string            `json:"generatorURL"`
}

// Alertmanager is a running Alertmanager process. It is stopped when the test ends.
type Alertmanager struct {
	*process.Process

	mu       sync.Mutex
	messages []Message
}

// Binary returns the path of the Alertmanager executable, under its Debian name or its upstream
// name. If Alertmanager is not installed, the test is skipped, or fails if the environment variable
// CI is set.
func Binary(t testing.TB) string {
	t.Helper()
	return processtest.Installed(t, "alertmanager")
}

// Start starts an Alertmanager on a free loopback port and waits until it is ready. The
// Alertmanager sends one notification for each alert, after a delay of one second.
func Start(t testing.TB) *Alertmanager {
	t.Helper()
	return StartWith(t, config)
}

// StartWith is like Start, but uses the given Alertmanager configuration. The configuration must
// use Receiver as its webhook URL.
func StartWith(t testing.TB, config string) *Alertmanager {
	t.Helper()
	binary, dir := Binary(t), t.TempDir()
	a := &Alertmanager{}
	receiver := httptest.NewServer(http.HandlerFunc(a.receive))
	t.Cleanup(receiver.Close)

	file := filepath.Join(dir, "alertmanager.yml")
	require.NoError(t, os.WriteFile(file, []byte(strings.ReplaceAll(config, Receiver, receiver.URL)), 0o600))
	port, err := process.FreePort()
	require.NoError(t, err)
	address := "127.0.0.1:" + strconv.Itoa(port)
	a.Process = processtest.Start(t, process.Spec{
		Name: "alertmanager", Binary: binary, Dir: dir, URL: "http://" + address, Ready: "/-/ready",
		Args: []string{
			"--config.file=" + file, "--storage.path=" + filepath.Join(dir, "data"), "--web.listen-address=" + address,
			"--cluster.listen-address=",
		},
	})
	return a
}

func (a *Alertmanager) receive(w http.ResponseWriter, r *http.Request) {
	var payload struct {
		Receiver string
		Alerts   []Message
	}
	if err := json.NewDecoder(r.Body).Decode(&payload); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, m := range payload.Alerts {
		m.Receiver = payload.Receiver
		a.messages = append(a.messages, m)
	}
}

// Messages returns all alerts that the webhook receiver has received so far, in order of arrival.
func (a *Alertmanager) Messages() []Message {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.messages)
}
