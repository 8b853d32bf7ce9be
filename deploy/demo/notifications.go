package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"time"

	"github.com/duramendb/duramen/deploy/demo/shop"
	"github.com/duramendb/duramen/test/e2e/client"
)

// alertmanagerConfig is the shop's alertmanager.yml. The format argument is the URL of the webhook.
const alertmanagerConfig = `route:
  receiver: team-chat
  group_by: [alertname]
  group_wait: 10s
  routes:
    - receiver: on-call
      matchers: ['severity="page"']
# The demo serves these webhooks and discards the notifications.
receivers:
  - name: team-chat
    webhook_configs:
      - url: %[1]s/team-chat
  - name: on-call
    webhook_configs:
      - url: %[1]s/on-call
`

var webhookURLs = regexp.MustCompile(`http://127\.0\.0\.1:\d+(/team-chat|/on-call)`)

// startWebhook starts a server that accepts every notification until ctx is done, and returns its URL.
func (d *demo) startWebhook(ctx context.Context, cancelDemo context.CancelCauseFunc) (string, error) {
	l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return "", fmt.Errorf("start webhook: %w", err)
	}

	server := &http.Server{
		Handler:           http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}),
		ReadHeaderTimeout: time.Minute,
	}
	context.AfterFunc(ctx, func() { _ = server.Close() }) // The demo is exiting.
	d.background.Go(func() { cancelDemo(fmt.Errorf("serve webhook: %w", server.Serve(l))) })
	return "http://" + l.Addr().String(), nil
}

// configureNotifications routes the shop's alerts to a webhook. In a new data directory, it also
// silences one alert.
func configureNotifications(ctx context.Context, duramenURL, webhookURL string, reused bool) error {
	c := client.Duramen(duramenURL, shop.Shop)
	defer c.CloseIdle()
	stored, err := c.Get(ctx, "/api/v1/alerts")
	if err != nil {
		return err
	}
	if stored.OK() { // Keep the user's changes. Only the port of the webhook is new.
		return post(ctx, c, "/api/v1/alerts", webhookURLs.ReplaceAllString(stored.Body, webhookURL+"$1"))
	}
	err = postJSON(ctx, c, "/api/v1/alerts",
		map[string]string{"alertmanager_config": fmt.Sprintf(alertmanagerConfig, webhookURL)})
	if err != nil || reused {
		return err
	}

	return postJSON(ctx, c, "/alertmanager/api/v2/silences", map[string]any{
		"matchers":  []any{map[string]any{"name": "alertname", "value": "DatabasePoolNearlyFull", "isRegex": false}},
		"startsAt":  time.Now(),
		"endsAt":    time.Now().Add(24 * time.Hour),
		"createdBy": "demo",
		"comment":   "The database team is increasing the pool size.",
	})
}

func postJSON(ctx context.Context, c *client.Client, path string, value any) error {
	body, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return post(ctx, c, path, string(body))
}

func post(ctx context.Context, c *client.Client, path, body string) error {
	resp, err := c.Post(ctx, path, body)
	if err == nil && !resp.OK() {
		err = fmt.Errorf("POST %s: status %d: %s", path, resp.Status, resp.Body)
	}
	return err
}
