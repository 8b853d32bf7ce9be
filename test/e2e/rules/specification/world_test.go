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
	mu    sync.Mutex
	heard []message
}

func startAlertmanager(t *testing.T) *alertmanager {
	am := &alertmanager{}
	am.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		now := client.Now()
		var request []message
		if err := json.NewDecoder(r.Body).Decode(&request); err != nil || r.Method != http.MethodPost || r.URL.Path != "/api/v2/alerts" {
			t.Errorf("%s %s is not a valid Alertmanager request: %v", r.Method, r.URL, err)
		}
		am.mu.Lock()
		defer am.mu.Unlock()
		for _, m := range request {
			m.at = now
			am.heard = append(am.heard, m)
		}
	}))
	t.Cleanup(am.Close)
	return am
}

func (am *alertmanager) messages() []message {
	am.mu.Lock()
	defer am.mu.Unlock()
	return append([]message(nil), am.heard...)
}

// observation is the state of one rule as reported by one API response.
type seen struct {
	view            string
	asked, answered int64
	text            string
	// evaluated is the rule's last evaluation time according to the response.
	evaluated int64
}

// runner executes a scenario against a server and records the observations.
type world struct {
	*story

	// server returns a client for a running server, and a context that is canceled before that
	// server is killed.
	server func() (context.Context, *client.Client)
	// ahead is how long before its timestamp a sample is written. It makes the result of an
	// evaluation independent of timing.
	ahead time.Duration

	seen    map[string][]seen // by rule name
	unknown []seen            // responses that lacked the state of some rules
	old     []seen            // responses with an old evaluation, from a ruler that had just taken over
}

// write writes the samples of the ticks from next up to ticks, as they become due. The rules are
// stored after the first ticks have been written. From then on, write returns an error if a sample
// is written after its timestamp.
func (w *world) write(ctx context.Context, next, ticks int) error {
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

func (w *world) at(tick int) time.Time {
	return time.UnixMilli(w.begin).Add(time.Duration(tick) * w.tick)
}

// writeDue writes the samples that are due, and returns the first tick that has not been written.
func (w *world) writeDue(ctx context.Context, next, ticks int) (due int, _ error) {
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

func (w *world) push(ctx context.Context, request *prompb.WriteRequest) error {
	raw, err := request.Marshal()
	if err != nil {
		return err
	}
	for {
		up, c := w.server()
		answer, err := c.Push(up, client.V1, raw)
		switch {
		case err == nil && answer.OK():
			return nil
		case err == nil && !answer.Retry():
			return fmt.Errorf("write failed with status %d: %s", answer.Status, answer.Body)
		}
		if err := service.Wait(ctx, 200*time.Millisecond); err != nil {
			return err
		}
	}
}

// store uploads the scenario's rule groups through the rule configuration API.
func (w *world) store(t *testing.T) {
	t.Helper()
	for _, g := range w.groups {
		_, c := w.server()
		answer, err := c.Post(t.Context(), "/prometheus/config/v1/rules/"+url.PathEscape("specification"), g.definition(w.tick))
		require.NoError(t, err)
		require.Equal(t, http.StatusAccepted, answer.Status, answer.Body)
	}
}

// watch polls the state of rules and alerts through all views until ctx is canceled.
func (w *world) watch(ctx context.Context, pause time.Duration) error {
	for {
		for _, look := range []func(context.Context, *client.Client) error{w.lookAtRules, w.lookAtAlerts, w.lookAtSamples} {
			up, c := w.server()
			if err := look(up, c); err != nil && up.Err() == nil {
				return err
			}
		}
		if service.Wait(ctx, pause) != nil {
			return nil
		}
	}
}

// apiAlert, apiRule and apiGroup are decoded from the responses of the rules API.
type shownAlert struct {
	Labels, Annotations map[string]string
	State, Value        string
	ActiveAt            time.Time
}

type shownRule struct {
	Type, Name, Query, Health, State, LastError string
	Duration, EvaluationTime                    float64
	Labels, Annotations                         map[string]string
	LastEvaluation                              time.Time
	Alerts                                      []shownAlert
}

type shownGroup struct {
	Name     string
	Interval float64
	Rules    []shownRule
}

// A view is an API endpoint or a metric through which the state of alerts can be observed.
const (
	viewRules    = "/api/v1/rules"
	viewAlerts   = "/api/v1/alerts"
	viewSamples  = "ALERTS"
	viewForState = "ALERTS_FOR_STATE"
)

// record stores an observation of the named rule.
func (w *world) saw(name string, s seen) {
	s.answered = client.Now()
	w.seen[name] = append(w.seen[name], s)
}

func (w *world) lookAtRules(ctx context.Context, c *client.Client) error {
	s := seen{view: viewRules, asked: client.Now()}
	var answer struct{ Groups []shownGroup }
	if err := c.Ask(ctx, s.view, &answer); err != nil {
		return w.withoutAll(s, err)
	}
	for _, g := range answer.Groups {
		for i, r := range g.Rules {
			if i == 0 && r.Name == marker {
				continue
			}
			if r.Health == "unknown" {
				w.unknown = append(w.unknown, s)
				continue
			}
			s.text, s.evaluated = describeRule(g.Name, g.Interval, r), r.LastEvaluation.UnixMilli()
			w.saw(r.Name, s)
		}
	}
	return nil
}

// recordIfPartial records s as incomplete and returns nil if err only reports warnings in the
// response. Otherwise it returns err.
func (w *world) withoutAll(s seen, err error) error {
	if warned := (*client.QueryError)(nil); errors.As(err, &warned) && warned.ErrorType == "warnings" {
		w.unknown = append(w.unknown, s)
		return nil
	}
	return err
}

func (w *world) lookAtAlerts(ctx context.Context, c *client.Client) error {
	s := seen{view: viewAlerts, asked: client.Now()}
	var answer struct{ Alerts []shownAlert }
	if err := c.Ask(ctx, s.view, &answer); err != nil {
		return w.withoutAll(s, err)
	}
	byRule := map[string][]shownAlert{}
	for _, a := range answer.Alerts {
		byRule[a.Labels["alertname"]] = append(byRule[a.Labels["alertname"]], a)
	}
	for _, r := range w.rules() {
		s.text = describeAlerts(byRule[r.name])
		w.saw(r.name, s)
	}
	return nil
}

func (w *world) lookAtSamples(ctx context.Context, c *client.Client) error {
	for _, view := range []string{viewSamples, viewForState} {
		s := seen{view: view, asked: client.Now()}
		var answer []struct {
			Metric map[string]string
			Value  client.Point
		}
		if err := c.Query(ctx, view, s.asked, &answer); err != nil {
			return err
		}
		byRule := map[string]map[string]string{}
		for _, one := range answer {
			name := one.Metric["alertname"]
			byRule[name] = with(byRule[name], map[string]string{key(one.Metric): strconv.FormatFloat(one.Value.V, 'f', -1, 64)})
		}
		for _, r := range w.rules() {
			s.text = key(with(byRule[r.name]))
			w.saw(r.name, s)
		}
	}
	return nil
}

func (s *story) rules() (all []*rule) {
	for _, g := range s.groups {
		all = append(all, g.rules...)
	}
	return all
}
