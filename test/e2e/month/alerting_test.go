package month

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/poll"
)

// receiver records the alerts that reach it as a webhook or as an external Alertmanager. A real Alertmanager
// would not follow the clock of the cluster.
type receiver struct {
	*httptest.Server
	mu     sync.Mutex
	alerts []alert
}

type alert struct {
	Labels map[string]string
	Status string // Only webhooks have a status.
	EndsAt time.Time
}

func newReceiver(t *testing.T) *receiver {
	r := &receiver{}
	r.Server = httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, req *http.Request) {
		var message struct{ Alerts []alert }
		var target any = &message.Alerts
		if req.URL.Path == "/webhook" {
			target = &message
		}
		if err := json.NewDecoder(req.Body).Decode(target); err != nil {
			t.Logf("decode a request to %s: %v", req.URL.Path, err) // A jump can end a request.
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.alerts = append(r.alerts, message.Alerts...)
	}))
	t.Cleanup(r.Close)
	return r
}

func (r *receiver) received() []alert {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.alerts)
}

// alerting manages and checks the rules and notifications of appsTenant.
type alerting struct {
	*site
	receiver *receiver
	// builtIn tells for each past stretch whether it has used the built-in Alertmanager.
	builtIn    []bool
	useBuiltIn bool
}

const rulesPath = "/prometheus/config/v1/rules/month"

// newAlerting stores the rule groups that run during the whole month.
func newAlerting(s *site, r *receiver) *alerting {
	a := &alerting{site: s, receiver: r}
	a.post(rulesPath, `{name: always, interval: 5m, rules: [
		{record: always:time, expr: vector(time())},
		{record: always:up, expr: sum by (instance) (up)},
		{alert: InstanceExists, expr: sum by (instance) (up)}]}`)
	// This alert shows that the built-in alerts would reach the receiver.
	a.sendBody(operator, http.MethodPost, rulesPath, "application/yaml",
		`{name: always, interval: 5m, rules: [{alert: Heartbeat, expr: vector(1)}]}`)
	return a
}

func (a *alerting) post(path, body string) {
	a.sendBody(appsTenant, http.MethodPost, path, "application/yaml", body)
}

// useBuiltInAlertmanager routes all alerts to the webhook.
func (a *alerting) useBuiltInAlertmanager() {
	a.useBuiltIn = true
	a.post("/api/v1/alerts", fmt.Sprintf(`alertmanager_config: "{
		route: {receiver: r, group_wait: 0s, group_interval: 1s, group_by: ['...']},
		receivers: [{name: r, webhook_configs: [{url: '%s/webhook'}]}]}"`, a.receiver.URL))
}

// stretch lets an alert fire and resolve, and checks that a recording rule misses no evaluation meanwhile.
func (a *alerting) stretch() {
	id := len(a.builtIn)
	a.builtIn = append(a.builtIn, a.useBuiltIn)
	// Rulers treat a long jump as a write outage, and then wait a minute for the clients.
	for range 35 {
		a.jump(2 * time.Second)
		a.writeTemperature(id, 20)
	}
	a.post(rulesPath, fmt.Sprintf(`{name: stretch, interval: 1s, query_offset: 1s, rules: [
		{record: stretch:time, expr: vector(time()), labels: {stretch: "%[1]d"}},
		{alert: Hot, expr: 'temperature{stretch="%[1]d"} > 50', for: 5s}]}`, id))

	for _, step := range []struct {
		temperature int
		want        []string
	}{{60, []string{"firing"}}, {20, []string{"firing", "resolved"}}} {
		poll.Until(a.t, func() error {
			a.writeTemperature(id, step.temperature)
			if got := a.notifications(id); !slices.Equal(got, step.want) {
				return fmt.Errorf("stretch %d has the notifications %v, want %v", id, got, step.want)
			}
			return nil
		}, timeout, 100*time.Millisecond)
	}
	a.sendBody(appsTenant, http.MethodDelete, rulesPath+"/stretch", "", "")
	a.checkRecorded(id)
	// The deleted group must stop before the next jump, or else it would run the evaluations of the jump.
	poll.Until(a.t, func() bool {
		resp := a.sendBody(appsTenant, http.MethodGet, "/prometheus/api/v1/rules?rule_group[]=stretch", "", "")
		var rules struct{ Data struct{ Groups []any } }
		require.NoError(a.t, json.Unmarshal([]byte(resp.Body), &rules))
		return len(rules.Data.Groups) == 0
	}, timeout, 100*time.Millisecond)
}

func (a *alerting) writeTemperature(id, value int) {
	a.sendBody(appsTenant, http.MethodPost, "/api/v1/import/prometheus", "text/plain",
		fmt.Sprintf("temperature{stretch=\"%d\"} %d\n", id, value))
}

// notifications returns the states of a stretch's alert, in the order of their arrival. It omits the
// repetitions that an external Alertmanager must expect.
func (a *alerting) notifications(id int) (states []string) {
	var lastEnd time.Time
	for _, received := range a.receiver.received() {
		if received.Labels["stretch"] != strconv.Itoa(id) {
			continue
		}
		require.Equal(a.t, a.builtIn[id], received.Status != "", "stretch %d used the wrong Alertmanager", id)
		switch {
		case received.Status != "":
			states = append(states, received.Status)
		case len(states) == 0:
			states = append(states, "firing")
		case received.EndsAt.Before(lastEnd): // The end of a firing alert only moves forward.
			states = append(states, "resolved")
		case received.EndsAt.After(lastEnd) && states[len(states)-1] == "resolved":
			states = append(states, "firing")
		}
		lastEnd = received.EndsAt
	}
	return states
}

// recorded returns the results of a rule that records its evaluation time.
func (a *alerting) recorded(selector string) []client.Point {
	var series []client.Series
	a.query(func() (err error) {
		series, err = a.nextClient(appsTenant).Samples(a.t.Context(), selector, a.clock.Now().UnixMilli(),
			(days * 2 * day).Milliseconds())
		return err
	})
	require.Len(a.t, series, 1, selector)
	for _, p := range series[0].Values {
		require.InDelta(a.t, float64(p.T)/1000, p.V, 0.001, selector)
	}
	return series[0].Values
}

func (a *alerting) checkRecorded(id int) {
	points := a.recorded(fmt.Sprintf(`stretch:time{stretch="%d"}`, id))
	require.Greater(a.t, len(points), 5)
	for i, p := range points {
		require.Equal(a.t, points[0].T+int64(i)*1000, p.T, "evaluation %d of stretch %d", i, id)
	}
}

// checkAll checks the stretches again, because a notification can be repeated long after its stretch.
func (a *alerting) checkAll() {
	for id := range a.builtIn {
		require.Equal(a.t, []string{"firing", "resolved"}, a.notifications(id), "stretch %d", id)
		a.checkRecorded(id)
	}

	// Rulers catch up after a jump, but skip evaluations if they fall an hour behind.
	results, due := len(a.recorded("always:time")), int(a.elapsed()/(5*time.Minute))
	a.t.Logf("the permanent group has %d of %d results", results, due)
	require.Greater(a.t, results, due*95/100)

	names := map[string]bool{}
	for _, received := range a.receiver.received() {
		names[received.Labels["alertname"]] = true
	}
	// The wait after a jump can cause DuramenRulesNotEvaluated. No other built-in alert may fire.
	delete(names, "DuramenRulesNotEvaluated")
	require.Equal(a.t, []string{"Heartbeat", "Hot", "InstanceExists"}, slices.Sorted(maps.Keys(names)))
}
