package notify

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/settings/secret"
	"github.com/duramendb/duramen/tenant"
)

func TestBuiltInAlertsAreCopiedToOwnAlertmanagers(t *testing.T) {
	var mu sync.Mutex
	var got []string
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var alerts []struct{ Labels, Annotations map[string]string }
		require.NoError(t, json.NewDecoder(r.Body).Decode(&alerts))
		name := strings.Split(r.URL.Path, "/")[1]
		if name == "down" {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		for _, a := range alerts {
			require.Empty(t, a.Annotations)
			got = append(got, name+" "+r.Header.Get(tenantHeader)+" "+a.Labels["tenant"])
		}
	}))
	defer server.Close()
	at := func(name string) secret.URLs { return secret.URLs(server.URL + "/" + name) }

	n, err := New(Config{URLs: at("operator"), Timeout: time.Minute}, func() string { return "" },
		tenantURLs{"own": at("team"), "off": at("team"), "same": at("operator"), "broken": at("down")},
		nil, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	n.CopyToTenants(func(id, _ string) bool { return id != "off" })
	s := n.Service()
	require.NoError(t, s.Start(t.Context()))
	about := func(id string) *rules.Alert {
		return &rules.Alert{Labels: labels.FromStrings("tenant", id), ValidUntil: time.Now().Add(time.Hour)}
	}

	want := []string{"team own own", "operator forger own"}
	for _, id := range []string{"own", "off", "same", "default", "broken"} {
		n.Notify(tenant.System, "", about(id))
		want = append(want, "operator duramen "+id)
	}
	forged := about("own")
	forged.Labels = labels.FromStrings("tenant", "own", "forged", "true")
	n.Notify("forger", "", forged)
	require.NoError(t, s.Stop())

	mu.Lock()
	defer mu.Unlock()
	require.ElementsMatch(t, want, got)
	problems := n.Problems(tenant.Selection{})
	require.Len(t, problems, 1)
	require.Equal(t, "broken", problems[0].Tenant)
}

func TestSuccessfulRetryEndsTheProblem(t *testing.T) {
	var up atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if !up.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer server.Close()
	n, err := New(Config{Timeout: time.Minute}, func() string { return "" }, tenantURLs{"a": secret.URLs(server.URL)},
		nil, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	s := n.Service()
	require.NoError(t, s.Start(t.Context()))

	n.Notify("a", "", &rules.Alert{Labels: labels.FromStrings("a", "b"), ValidUntil: time.Now().Add(time.Hour)})
	require.Eventually(t, func() bool { return len(n.Problems(tenant.Selection{})) > 0 }, time.Minute, time.Millisecond)
	up.Store(true)
	require.Eventually(t, func() bool { return n.queued() == 0 }, time.Minute, time.Millisecond)
	require.Empty(t, n.Problems(tenant.Selection{}))
	require.NoError(t, s.Stop())
}
