package simulation

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/alertmanager/delivery"
)

// This file checks the built-in Alertmanager. One further alert starts to fire in each minute, and never ends.

const (
	alertPrefix = "Alert"
	alertCount  = 6
	// mutedAlert has a silence from the start.
	mutedAlert      = 3
	silenceInterval = 10 * trafficInterval

	notificationConfig = `alertmanager_config: |
  route: {receiver: r, group_by: [alertname], group_wait: 5s, group_interval: 10s}
  receivers: [{name: r, webhook_configs: [{url: 'http://127.0.0.1:1'}]}]`
)

// alerting records what the receiver and the clients have observed.
type alerting struct {
	// receiver replaces the checks of this file, unless it is nil.
	receiver func(delivery.Message) delivery.Result

	mu       sync.Mutex
	notified map[string]int // by alert name
	silences []string       // acknowledged IDs
}

// receive stands for the receiver to which p sends a notification.
func (c *cluster) receive(p *process, m delivery.Message) delivery.Result {
	if p.isolated.Load() {
		return delivery.Result{Err: errors.New("the process was killed"), Retry: true}
	}
	if c.alerting.receiver != nil {
		return c.alerting.receiver(m)
	}
	c.alerting.mu.Lock()
	defer c.alerting.mu.Unlock()
	for _, a := range m.Alerts {
		c.note("%s notifies about %s", p.name, a.Name())
		if !strings.HasPrefix(a.Name(), alertPrefix) {
			continue // A built-in alert reports an outage, and resolves after it.
		}
		c.alerting.notified[a.Name()]++
		if a.Resolved() {
			c.violate("%s resolves %s, which still fires", p.name, a.Name())
		} else if a.Name() == alertName(mutedAlert) {
			c.violate("%s ignores the silence of %s", p.name, a.Name())
		}
	}
	return delivery.Result{}
}

func alertName(i int) string { return alertPrefix + strconv.Itoa(i) }

// startAlerting stores a receiver and the alerting rules. It adds silences until stop is called.
func (c *cluster) startAlerting() (stop func()) {
	c.alerting.notified = map[string]int{}
	p := c.members[0].running()
	_, err := p.call(http.MethodPost, "/api/v1/alerts", []byte(notificationConfig))
	require.NoError(c.t, err)
	require.NoError(c.t, c.addSilence(p, alertName(mutedAlert)))

	group := fmt.Appendf(nil, "name: alerts\ninterval: %s\nrules:\n", ruleInterval)
	for i := range alertCount {
		start := model.Now().Add(time.Duration(i-1) * time.Minute)
		group = fmt.Appendf(group, "- {alert: %s, expr: vector(time()) > %s}\n", alertName(i), start)
	}
	_, err = p.call(http.MethodPost, "/prometheus/config/v1/rules/simulation", group)
	require.NoError(c.t, err)

	ctx, stop := context.WithCancel(context.Background())
	c.goroutines.Go(func() {
		for round := 0; ctx.Err() == nil; round++ {
			if up := processes(*c.readTargets.Load(), "querier"); len(up) > 0 {
				if err := c.addSilence(up[round%len(up)], "Other"); err != nil {
					c.note("a silence is rejected: %.200s", err)
				}
			}
			time.Sleep(silenceInterval)
		}
	})
	return stop
}

func (c *cluster) addSilence(p *process, name string) error {
	body, err := p.call(http.MethodPost, "/alertmanager/api/v2/silences", fmt.Appendf(nil,
		`{"matchers": [{"name": "alertname", "value": %q, "isRegex": false}], "startsAt": %q, "endsAt": %q,
		"createdBy": "simulation", "comment": "test"}`,
		name, time.Now().Format(time.RFC3339), time.Now().Add(history).Format(time.RFC3339)))
	if err != nil {
		return err
	}
	var response struct{ SilenceID string }
	if err := json.Unmarshal(body, &response); err != nil {
		return err
	}
	c.alerting.mu.Lock()
	defer c.alerting.mu.Unlock()
	c.alerting.silences = append(c.alerting.silences, response.SilenceID)
	return nil
}

// checkAlerting waits until each alert was delivered, and each querier returns all acknowledged silences. It allows
// duplicates, because both sides of a partition send while the bucket is down.
func (c *cluster) checkAlerting() {
	c.await(func() error {
		c.alerting.mu.Lock()
		notified, silences := maps.Clone(c.alerting.notified), c.alerting.silences
		c.alerting.mu.Unlock()

		for i := range alertCount {
			if i != mutedAlert && notified[alertName(i)] == 0 {
				return fmt.Errorf("%s was not delivered", alertName(i))
			}
		}
		for _, p := range processes(c.members, "querier") {
			body, err := p.get("/alertmanager/api/v2/silences")
			if err != nil {
				return err
			}
			for _, id := range silences {
				if !strings.Contains(string(body), `"id":"`+id+`"`) {
					return fmt.Errorf("%s lacks the silence %s", p.name, id)
				}
			}
		}
		c.t.Logf("%d silences; notifications: %v", len(silences), notified)
		return nil
	})
}
