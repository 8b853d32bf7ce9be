package notify

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/settings/secret"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/faketime"
)

// testEnv is a Notifier that runs in fake time and sends to simulated Alertmanagers, without a
// network.
type testEnv struct {
	*Notifier
	service *service.Service
	reg     *prometheus.Registry

	mu        sync.Mutex
	respond   func(ctx context.Context, address string) (status int, err error)
	addresses []string // DNS result for every host name; the lookup fails if it is empty
	got       []received
	log       strings.Builder
}

func (w *testEnv) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.log.Write(line)
}

// received is an alert that reached an Alertmanager, regardless of the response.
type received struct {
	at                                time.Duration // since the start of the test
	address, host, tenant, user, path string
	alert                             string
	ends                              time.Time
	link                              string
}

type tenantURLs map[string]secret.URLs

func (l tenantURLs) For(id string) *tenant.Limits {
	return &tenant.Limits{Values: tenant.Values{AlertmanagerURLs: l[id]}}
}

// withTestEnv runs test with a started Notifier in fake time, and stops the Notifier afterwards.
func withTestEnv(t *testing.T, urls string, test func(t *testing.T, w *testEnv)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		w := &testEnv{reg: prometheus.NewRegistry()}
		w.respondWith(200)
		cfg := Config{}
		cfg.RegisterFlags(flag.NewFlagSet("", flag.PanicOnError))
		cfg.URLs = secret.URLs(urls)
		var err error
		limits := tenantURLs{"own": "http://127.1.1.1"}
		w.Notifier, err = New(cfg, func() string { return "http://d:9009" }, limits, nil,
			slog.New(slog.NewTextHandler(w, nil)), w.reg)
		require.NoError(t, err)
		begin := time.Now()
		w.connect = func(u *url.URL, address string) (*http.Client, error) {
			return &http.Client{Transport: roundTrip(func(r *http.Request) (*http.Response, error) {
				return w.receive(r, time.Since(begin), strings.Trim(address+" "+u.Hostname(), " "))
			})}, nil
		}
		w.lookup = func(context.Context, string) ([]string, error) {
			w.mu.Lock()
			defer w.mu.Unlock()
			if len(w.addresses) == 0 {
				return nil, errors.New("no such host")
			}
			return slices.Clone(w.addresses), nil
		}
		w.service = w.Service()
		require.NoError(t, w.service.Start(t.Context()))
		defer func() {
			require.NoError(t, w.service.Stop())
			require.Empty(t, w.queues)
		}()
		test(t, w)
	})
}

type roundTrip func(*http.Request) (*http.Response, error)

func (f roundTrip) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func (w *testEnv) receive(r *http.Request, at time.Duration, address string) (*http.Response, error) {
	var alerts []struct {
		Labels struct{ Alertname string }
		EndsAt time.Time
		Link   string `json:"generatorURL"`
	}
	if err := json.NewDecoder(r.Body).Decode(&alerts); err != nil {
		return nil, err
	}
	w.mu.Lock()
	user, password, _ := r.BasicAuth()
	for _, a := range alerts {
		w.got = append(w.got, received{
			at, address, r.URL.Host, r.Header.Get(tenantHeader), strings.Trim(user+":"+password, ":"), r.URL.Path,
			a.Labels.Alertname, a.EndsAt, a.Link,
		})
	}
	respond := w.respond
	w.mu.Unlock()
	status, err := respond(r.Context(), address)
	if err != nil {
		return nil, err
	}
	body := "{}"
	if status == http.StatusBadRequest {
		body = `"invalid label set"`
	}
	return &http.Response{
		StatusCode: status, Status: fmt.Sprint(status), Body: io.NopCloser(strings.NewReader(body)), Request: r,
	}, nil
}

// respondWith makes all Alertmanagers respond with status. Status 0 simulates a connection failure.
func (w *testEnv) respondWith(status int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.respond = func(context.Context, string) (int, error) {
		if status == 0 {
			return 0, errors.New("connection refused")
		}
		return status, nil
	}
}

// takeReceived waits until all goroutines are blocked, and returns the alerts received since the
// last call.
func (w *testEnv) takeReceived() []received {
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	got := w.got
	w.got = nil
	return got
}

func (w *testEnv) metric(name string) float64 {
	sum := 0.0
	families, _ := w.reg.Gather()
	for _, f := range families {
		if f.GetName() == "duramen_ruler_"+name {
			for _, m := range f.GetMetric() {
				sum += m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}
	return sum
}

func firing(name string) *rules.Alert {
	now := time.Now()
	return &rules.Alert{
		Labels: labels.FromStrings("alertname", name), FiredAt: now, ValidUntil: now.Add(4 * time.Minute),
	}
}

func resolved(name string) *rules.Alert {
	a := firing(name)
	a.ResolvedAt = a.FiredAt
	return a
}

func TestEveryAddressGetsEveryAlert(t *testing.T) {
	withTestEnv(t, "http://127.0.0.1:9093/am/, https://me:hunter2@a.localhost:9094", func(t *testing.T, w *testEnv) {
		w.addresses = []string{"127.0.0.2", "127.0.0.3"}
		w.Notify("a", `up{job="x"} == 0`, firing("Down"))
		got := w.takeReceived()
		slices.SortFunc(got, func(a, b received) int { return strings.Compare(a.address, b.address) })
		const linked = "http://d:9009/query?g0.expr=up%7Bjob%3D%22x%22%7D+%3D%3D+0&tenant=a"
		ends := time.Now().Add(4 * time.Minute).UTC()
		require.Equal(t, []received{
			{0, "127.0.0.1", "127.0.0.1:9093", "a", "", "/am/api/v2/alerts", "Down", ends, linked},
			{0, "127.0.0.2 a.localhost", "a.localhost:9094", "a", "me:hunter2", "/api/v2/alerts", "Down", ends, linked},
			{0, "127.0.0.3 a.localhost", "a.localhost:9094", "a", "me:hunter2", "/api/v2/alerts", "Down", ends, linked},
		}, got)
		require.Equal(t, []string{"http://127.0.0.1:9093", "https://a.localhost:9094"}, w.Alertmanagers("a"))
		require.EqualValues(t, 3, w.metric("notifications_sent_total"))

		w.Notify("own", "up", firing("Down"))
		require.Len(t, w.takeReceived(), 1)
		require.Equal(t, []string{"http://127.1.1.1"}, w.Alertmanagers("own"))
		w.Notify("a", "up")
		require.Empty(t, w.takeReceived())
	})
}

func TestAlertIsRetriedUntilItExpires(t *testing.T) {
	withTestEnv(t, "http://me:hunter2@127.0.0.1", func(t *testing.T, w *testEnv) {
		w.respondWith(0)
		w.Notify("a", "up", firing("Down"), resolved("Over"))
		<-time.After(50 * time.Second)
		var at []int
		for _, r := range w.takeReceived() {
			if r.alert == "Down" {
				at = append(at, int(r.at.Seconds()))
			}
		}
		require.Equal(t, []int{0, 1, 3, 7, 15, 30, 45}, at)
		w.mu.Lock()
		log := w.log.String()
		w.mu.Unlock()
		require.Equal(t, 1, strings.Count(log, "failed to send alerts"), "expected one log line per minute: %s", log)
		require.NotContains(t, log, "hunter2")

		<-time.After(4 * time.Minute)
		got := w.takeReceived()
		require.Equal(t, "Over", got[len(got)-1].alert, "an alert that resolved 4 minutes ago must still be retried")
		require.Greater(t, time.Duration(0), got[len(got)-1].at-5*time.Minute)
		require.EqualValues(t, 1, testutil.ToFloat64(w.metrics.dropped.WithLabelValues(droppedExpired)))

		w.respondWith(200)
		<-time.After(15 * time.Second)
		require.Len(t, w.takeReceived(), 1)
		require.Empty(t, w.queues, "the empty queue must be removed")
	})
}

func TestLatestNotificationReplacesQueuedOne(t *testing.T) {
	withTestEnv(t, "http://127.0.0.1", func(t *testing.T, w *testEnv) {
		w.respondWith(503)
		w.Notify("a", "up", firing("Down"))
		w.takeReceived()
		w.Notify("a", "up", resolved("Down"))
		ends := time.Now().UTC()
		w.respondWith(200)
		<-time.After(time.Minute)
		got := w.takeReceived()
		require.Len(t, got, 1)
		require.Equal(t, ends, got[0].ends)
	})
}

func TestRejectedAlertIsNotRetried(t *testing.T) {
	withTestEnv(t, "http://127.0.0.1", func(t *testing.T, w *testEnv) {
		w.respondWith(400)
		w.Notify("a", "up", firing("Down"))
		<-time.After(time.Minute)
		require.Len(t, w.takeReceived(), 1)
		require.EqualValues(t, 1, testutil.ToFloat64(w.metrics.dropped.WithLabelValues(droppedRejected)))
	})
}

// Neither an Alertmanager that never responds nor a tenant with too many alerts may delay other
// notifications.
func TestQueuesAreIndependent(t *testing.T) {
	withTestEnv(t, "http://127.0.0.1,http://127.0.0.2", func(t *testing.T, w *testEnv) {
		w.respond = func(ctx context.Context, address string) (int, error) {
			if address == "127.0.0.1" {
				<-ctx.Done()
				return 0, ctx.Err()
			}
			return 200, nil
		}
		begin := time.Now()
		flood := make([]*rules.Alert, 50_000) // twice the capacity of the queue
		for i := range flood {
			flood[i] = firing(fmt.Sprint("Flood", i))
			flood[i].Annotations = labels.FromStrings("description", strings.Repeat("x", 1000))
		}
		w.Notify("flood", "up", flood...)
		w.Notify("a", "up", firing("Down"))
		for _, r := range w.takeReceived() {
			if r.tenant == "a" {
				require.Equal(t, "Down", r.alert)
			}
		}
		require.Equal(t, begin, time.Now(), "no time may pass")
		require.GreaterOrEqual(t, w.metric("notifications_sent_total"), 1.0)
		bytes := 0
		for _, q := range w.queues {
			bytes += q.bytes
		}
		require.LessOrEqual(t, bytes, maxQueueBytes+10_000)
		require.Positive(t, testutil.ToFloat64(w.metrics.dropped.WithLabelValues(droppedQueueFull)))
	})
}

func TestStopFlushesQueues(t *testing.T) {
	withTestEnv(t, "http://127.0.0.1,http://127.0.0.2", func(t *testing.T, w *testEnv) {
		w.respondWith(0)
		w.Notify("a", "up", firing("Down"))
		w.takeReceived()
		w.respond = func(ctx context.Context, address string) (int, error) {
			if address == "127.0.0.1" {
				<-ctx.Done()
				return 0, ctx.Err()
			}
			return 200, nil
		}
		begin := time.Now()
		require.NoError(t, w.service.Stop())
		require.Equal(t, stopTimeout, time.Since(begin),
			"Stop must wait exactly stopTimeout for the unresponsive Alertmanager")
		require.Len(t, w.takeReceived(), 2)
		require.EqualValues(t, 1, w.metric("notifications_sent_total"))
		require.EqualValues(t, 1, testutil.ToFloat64(w.metrics.dropped.WithLabelValues(droppedStopped)))
		w.Notify("a", "up", firing("Late"))
		require.Empty(t, w.takeReceived())
	})
}

func TestQueuesFollowAddressChanges(t *testing.T) {
	withTestEnv(t, "http://am", func(t *testing.T, w *testEnv) {
		w.Notify("a", "up", firing("First"))
		require.Equal(t, "am", w.takeReceived()[0].address, "the host name is used directly if the lookup fails")
		w.respond = func(_ context.Context, address string) (int, error) {
			if address == "127.0.0.1 am" {
				return 0, errors.New("connection refused")
			}
			return 200, nil
		}
		delivered := func() (got []string) {
			for _, r := range w.takeReceived() {
				if r.address != "127.0.0.1 am" {
					got = append(got, r.address+" "+r.alert)
				}
			}
			slices.Sort(got)
			return got
		}
		w.addresses = []string{"127.0.0.1", "127.0.0.2"}
		<-time.After(lookupInterval + time.Second)
		w.Notify("a", "up", firing("Second"))
		<-time.After(lookupInterval + time.Second)
		require.Contains(t, delivered(), "127.0.0.2 am Second")
		w.addresses = []string{"127.0.0.2", "127.0.0.3"}
		w.Notify("a", "up", firing("Third"))
		require.Equal(t, []string{"127.0.0.2 am Third", "127.0.0.3 am Second", "127.0.0.3 am Third"}, delivered())
	})
}

// The client file applies only to the default Alertmanagers.
func TestOwnAlertmanagerGetsTenantDespiteCustomHeader(t *testing.T) {
	withTestEnv(t, "http://127.2.2.2", func(t *testing.T, w *testEnv) {
		w.customTenantHeader = true
		for tenantID, want := range map[string]string{"own": "own", "other": ""} {
			w.Notify(tenantID, "up", firing("A"))
			time.Sleep(time.Second)
			got := w.takeReceived()
			require.Len(t, got, 1)
			require.Equal(t, want, got[0].tenant)
		}
	})
}

func TestQueuesAreChargedAndDeliverInFullAccount(t *testing.T) {
	withTestEnv(t, "http://127.0.0.1", func(t *testing.T, w *testEnv) {
		w.accounts = memaccount.New(memaccount.Config{StateBytes: 4 << 20, DefaultLimit: 1 << 30},
			slog.New(slog.DiscardHandler), nil)
		state := w.accounts.NewCharge("full", memaccount.Alerts)
		state.Force(4 << 20)
		largest := w.accounts.NewCharge("largest", memaccount.Alerts) // It does not count against other tenants.
		largest.Force(4 << 20)
		alerts := make([]*rules.Alert, 200)
		for i := range alerts {
			alerts[i] = firing(fmt.Sprint("A", i))
			alerts[i].Annotations = labels.FromStrings("description", strings.Repeat("x", 20_000))
		}
		dropped := w.metrics.dropped.WithLabelValues(droppedQueueFull)

		w.respondWith(503)
		w.Notify("full", strings.Repeat("x", 1<<20), alerts...)
		w.Notify(tenant.System, "up", alerts...)
		require.Zero(t, testutil.ToFloat64(dropped))
		require.Greater(t, w.accounts.Usage("full")["requests"], int64(200*20_000))
		w.Notify("without alerts", "up", alerts...)
		require.InDelta(t, 150, testutil.ToFloat64(dropped), 5)

		w.respondWith(200)
		time.Sleep(time.Minute)
		require.InDelta(t, 450, w.metric("notifications_sent_total"), 5)
		state.Release()
		largest.Release()
		require.Empty(t, w.accounts.Usage("full"))
	})
}
