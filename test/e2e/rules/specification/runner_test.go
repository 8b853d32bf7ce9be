package specification

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/e2e/client"
)

// message is one alert as received by the Alertmanager.
type message struct {
	at                  int64 // arrival time
	Labels, Annotations map[string]string
	StartsAt, EndsAt    time.Time
	GeneratorURL        string
}

// alertmanager is a fake Alertmanager that records all alerts it receives.
type alertmanager struct {
	*httptest.Server
	mu       sync.Mutex
	received []message
}

func startAlertmanager(t *testing.T) *alertmanager {
	am := &alertmanager{}
	am.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		now := client.Now()
		var request []message
		if err := json.NewDecoder(r.Body).Decode(&request); err != nil || r.Method != http.MethodPost ||
			r.URL.Path != "/api/v2/alerts" {
			t.Errorf("%s %s is not a valid Alertmanager request: %v", r.Method, r.URL, err)
		}
		am.mu.Lock()
		defer am.mu.Unlock()
		for _, m := range request {
			m.at = now
			am.received = append(am.received, m)
		}
	}))
	t.Cleanup(am.Close)
	return am
}

func (am *alertmanager) messages() []message {
	am.mu.Lock()
	defer am.mu.Unlock()
	return append([]message(nil), am.received...)
}

// observation is the state of one rule as reported by one API response.
type observation struct {
	view                     string
	requestedAt, respondedAt int64
	text                     string
	// evaluated is the rule's last evaluation time according to the response.
	evaluated int64
	// lastError is the rule's error. It is not part of text, because the model does not predict its wording.
	lastError string
}

// runner executes a scenario against a server and records the observations.
type runner struct {
	*scenario

	// server returns a client for a running server, and a context that is canceled before that
	// server is killed.
	server func() (context.Context, *client.Client)
	// ahead is how long before its timestamp a sample is written. It makes the result of an
	// evaluation independent of timing.
	ahead time.Duration

	observations map[string][]observation // by rule name
	unknown      []observation            // responses that lacked the state of some rules
}

// write writes the samples of the ticks from next up to ticks, as they become due. The rules are
// stored after the first ticks have been written. From then on, write returns an error if a sample
// is written after its timestamp.
func (w *runner) write(ctx context.Context, next, ticks int) error {
	for next < ticks {
		if service.Wait(ctx, time.Until(w.at(next).Add(-w.ahead))) != nil {
			return nil // The scenario has ended.
		}
		due, err := w.writeDue(ctx, next, ticks)
		if err != nil {
			return err
		}
		if late := time.Since(w.at(next)); late > 0 {
			return fmt.Errorf("the samples of tick %d were written %s too late for this test", next, late)
		}
		next = due
	}
	return nil
}

func (w *runner) at(tick int) time.Time {
	return time.UnixMilli(w.begin).Add(time.Duration(tick) * w.tick)
}

// writeDue writes the samples that are due, and returns the first tick that has not been written.
func (w *runner) writeDue(ctx context.Context, next, ticks int) (due int, _ error) {
	due = min(int((time.Since(w.at(0))+w.ahead)/w.tick)+1, ticks)
	var request prompb.WriteRequest
	for _, s := range w.scripts {
		one := prompb.TimeSeries{Labels: pairs(s.labels)}
		for tick := next; tick < due; tick++ {
			v := s.at(tick)
			if math.IsNaN(v) {
				if tick == 0 || math.IsNaN(s.at(tick-1)) {
					continue
				}
				v = math.Float64frombits(value.StaleNaN)
			}
			one.Samples = append(one.Samples, prompb.Sample{Timestamp: w.at(tick).UnixMilli(), Value: v})
		}
		if len(one.Samples) > 0 {
			request.Timeseries = append(request.Timeseries, one)
		}
	}
	return due, w.push(ctx, &request)
}

func pairs(labels map[string]string) (all []prompb.Label) {
	for _, name := range sorted(labels) {
		all = append(all, prompb.Label{Name: name, Value: labels[name]})
	}
	return all
}

func (w *runner) push(ctx context.Context, request *prompb.WriteRequest) error {
	raw, err := request.Marshal()
	if err != nil {
		return err
	}
	for {
		up, c := w.server()
		resp, err := c.Push(up, client.V1, raw)
		switch {
		case err == nil && resp.OK():
			return nil
		case err == nil && !resp.Retryable():
			return fmt.Errorf("write failed with status %d: %s", resp.Status, resp.Body)
		}
		if err := service.Wait(ctx, 200*time.Millisecond); err != nil {
			return err
		}
	}
}

// store uploads the scenario's rule groups through the rule configuration API.
func (w *runner) store(t *testing.T) {
	t.Helper()
	for _, g := range w.groups {
		_, c := w.server()
		resp, err := c.Post(t.Context(), "/prometheus/config/v1/rules/"+url.PathEscape("specification"),
			g.definition(w.tick))
		require.NoError(t, err)
		require.Equal(t, http.StatusAccepted, resp.Status, resp.Body)
	}
}

// watch polls the state of rules and alerts through all views until ctx is canceled.
func (w *runner) watch(ctx context.Context, pause time.Duration) error {
	for {
		for _, observe := range []func(context.Context, *client.Client) error{
			w.observeRules, w.observeAlerts, w.observeSamples,
		} {
			up, c := w.server()
			if err := observe(up, c); err != nil && up.Err() == nil {
				return err
			}
		}
		if service.Wait(ctx, pause) != nil {
			return nil
		}
	}
}

// apiAlert, apiRule and apiGroup are decoded from the responses of the rules API.
type apiAlert struct {
	Labels, Annotations map[string]string
	State, Value        string
	ActiveAt            time.Time
}

type apiRule struct {
	Type, Name, Query, Health, State, LastError string
	Duration, EvaluationTime                    float64
	Labels, Annotations                         map[string]string
	LastEvaluation                              time.Time
	Alerts                                      []apiAlert
}

type apiGroup struct {
	Name     string
	Interval float64
	Rules    []apiRule
}

// A view is an API endpoint or a metric through which the state of alerts can be observed.
const (
	viewRules    = "/api/v1/rules"
	viewAlerts   = "/api/v1/alerts"
	viewSamples  = "ALERTS"
	viewForState = "ALERTS_FOR_STATE"
)

// record stores an observation of the named rule.
func (w *runner) record(name string, s observation) {
	s.respondedAt = client.Now()
	w.observations[name] = append(w.observations[name], s)
}

func (w *runner) observeRules(ctx context.Context, c *client.Client) error {
	s := observation{view: viewRules, requestedAt: client.Now()}
	var resp struct{ Groups []apiGroup }
	if err := c.GetAPI(ctx, s.view, &resp); err != nil {
		return w.recordIfPartial(s, err)
	}
	for _, g := range resp.Groups {
		for i, r := range g.Rules {
			if i == 0 && r.Name == marker {
				continue
			}
			if r.Health == "unknown" {
				w.unknown = append(w.unknown, s)
				continue
			}
			s.text, s.evaluated = describeRule(g.Name, g.Interval, r), r.LastEvaluation.UnixMilli()
			s.lastError = r.LastError
			w.record(r.Name, s)
		}
	}
	return nil
}

// recordIfPartial records s as incomplete and returns nil if err only reports warnings in the
// response. Otherwise it returns err.
func (w *runner) recordIfPartial(s observation, err error) error {
	if warned := (*client.QueryError)(nil); errors.As(err, &warned) && warned.ErrorType == "warnings" {
		w.unknown = append(w.unknown, s)
		return nil
	}
	return err
}

func (w *runner) observeAlerts(ctx context.Context, c *client.Client) error {
	s := observation{view: viewAlerts, requestedAt: client.Now()}
	var resp struct{ Alerts []apiAlert }
	if err := c.GetAPI(ctx, s.view, &resp); err != nil {
		return w.recordIfPartial(s, err)
	}
	byRule := map[string][]apiAlert{}
	for _, a := range resp.Alerts {
		byRule[a.Labels["alertname"]] = append(byRule[a.Labels["alertname"]], a)
	}
	for _, r := range w.rules() {
		s.text = describeAlerts(byRule[r.name])
		w.record(r.name, s)
	}
	return nil
}

func (w *runner) observeSamples(ctx context.Context, c *client.Client) error {
	for _, view := range []string{viewSamples, viewForState} {
		s := observation{view: view, requestedAt: client.Now()}
		var resp []struct {
			Metric map[string]string
			Value  client.Point
		}
		if err := c.Query(ctx, view, s.requestedAt, &resp); err != nil {
			return err
		}
		byRule := map[string]map[string]string{}
		for _, one := range resp {
			name := one.Metric["alertname"]
			byRule[name] = with(byRule[name],
				map[string]string{key(one.Metric): strconv.FormatFloat(one.Value.V, 'f', -1, 64)})
		}
		for _, r := range w.rules() {
			s.text = key(with(byRule[r.name]))
			w.record(r.name, s)
		}
	}
	return nil
}

func (s *scenario) rules() (all []*rule) {
	for _, g := range s.groups {
		all = append(all, g.rules...)
	}
	return all
}
