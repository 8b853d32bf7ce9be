package notify

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/duramendb/duramen/internal/settings/secret"
)

const (
	tenantHeader = "X-Scope-OrgID"

	// The delay between retries doubles from minBackoff to maxBackoff. The maximum is low because
	// alerts are urgent.
	minBackoff, maxBackoff = time.Second, 15 * time.Second
	// warnInterval is the minimum time between two log messages about failures of the same
	// Alertmanager.
	warnInterval = time.Minute
)

// errRejected means that an Alertmanager rejected an invalid alert. It has accepted the valid
// alerts of the request.
var errRejected = errors.New("the Alertmanager rejected an alert as invalid")

// validationError matches the JSON string with which Alertmanager reports invalid alerts. Any other
// response with status 400 does not show that the valid alerts have arrived. For example, a TLS
// server returns that status to plain HTTP.
var validationError = regexp.MustCompile(`^"(invalid (label|annotation)|at least one label|start time)`)

// errTooLarge means that a proxy in front of the Alertmanager rejected a request as too large. None
// of the request's alerts were delivered.
var errTooLarge = errors.New("alertmanager request too large")

// errUnreachable means that there was no response, or that a proxy could not reach the Alertmanager.
var errUnreachable = errors.New("unreachable")

// drain sends the notifications in q until the queue is empty, and retries failed requests with
// backoff. During shutdown, it drops the queue after a failed attempt.
func (n *Notifier) drain(ctx context.Context, k queueKey, q *queue) {
	backoff := minBackoff
	for {
		sent, err := n.sendBatch(ctx, k, q)
		switch {
		case err == nil && sent == 0:
			return
		case err == nil:
			backoff = minBackoff
			continue
		}

		n.warn(k, err)
		select {
		case <-n.stopping:
			n.dropQueue(k, q)
			return
		default:
		}
		select {
		case <-n.stopping: // Make one last attempt.
		case <-time.After(backoff):
		}
		backoff = min(2*backoff, maxBackoff)
	}
}

// sendBatch sends the next batch of q, and returns the number of alerts in the batch.
func (n *Notifier) sendBatch(ctx context.Context, k queueKey, q *queue) (int, error) {
	select { // Acquire first, so that the batch has the latest notifications when it is sent.
	case k.endpoint.inFlight <- struct{}{}:
		defer func() { <-k.endpoint.inFlight }()
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}

	batch := n.next(k, q)
	if len(batch) == 0 {
		return 0, nil
	}

	begin := time.Now()
	err := n.post(ctx, k, batch)
	// Successes of the built-in Alertmanager must not hide that all external ones fail.
	external := k.endpoint.builtIn == nil
	if external {
		n.metrics.duration.Observe(time.Since(begin).Seconds())
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case err == nil:
		if external {
			n.metrics.sent.Add(float64(len(batch)))
		}
	case errors.Is(err, errTooLarge) && len(batch) > 1:
		q.batchSize = len(batch) / 2
		return len(batch), nil // The alerts stay queued, and are retried without a pause.
	case errors.Is(err, errRejected), errors.Is(err, errTooLarge):
		n.drop(k, droppedRejected, 1) // At least one alert was rejected.
		n.warn(k, err)
	default:
		if external {
			n.metrics.failures.Inc()
		}
		if !errors.Is(err, errUnreachable) {
			n.recordFailure(failureKey{queueKey: k}, len(batch), "requests fail; the log of the ruler has the response")
		} else if !n.isDefault(k.endpoint.url) { // The health check reports that once for all tenants.
			n.recordFailure(failureKey{queueKey: k}, len(batch), "unreachable")
		}
		q.failing = true
		q.requeue(batch)
		return 0, err
	}
	q.failing = false
	delete(n.failures, failureKey{queueKey: k})
	q.ack(batch)
	return len(batch), nil
}

// next returns the next batch of notifications to send from the queue q. The batch is empty if the
// queue's Alertmanager has been removed, or if the queue is empty. An empty queue is deleted.
func (n *Notifier) next(k queueKey, q *queue) []*notification {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.queues[k] != q {
		return nil
	}
	batch, expired := q.next(time.Now())
	n.drop(k, droppedExpired, expired)
	if len(batch) == 0 {
		n.removeQueue(k)
	}
	return batch
}

// dropQueue discards the notifications that are still queued at shutdown.
func (n *Notifier) dropQueue(k queueKey, q *queue) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.queues[k] == q {
		n.metrics.drop(droppedStopped, len(q.entries))
		n.removeQueue(k)
	}
}

// post sends a batch of alert notifications in one HTTP request. The key k identifies the
// destination Alertmanager and the tenant.
func (n *Notifier) post(ctx context.Context, k queueKey, batch []*notification) error {
	texts := make([]string, len(batch))
	for i, w := range batch {
		texts[i] = w.text
	}

	ctx, cancel := context.WithTimeout(ctx, n.cfg.Timeout)
	defer cancel()
	body := "[" + strings.Join(texts, ",") + "]"
	if k.endpoint.builtIn != nil {
		return k.endpoint.builtIn(ctx, k.tenant, body)
	}

	client, err := k.endpoint.httpClient(n.connect)
	if err != nil {
		return err
	}
	postURL := secret.WithoutCredentials(k.endpoint.url).JoinPath(alertsPath).String()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, postURL, strings.NewReader(body))
	if err != nil {
		return err
	}
	if user := k.endpoint.url.User; user != nil {
		password, _ := user.Password()
		req.SetBasicAuth(user.Username(), password)
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("User-Agent", "Duramen")
	if !n.customTenantHeader || !n.isDefault(k.endpoint.url) {
		req.Header.Set(tenantHeader, k.tenant)
	}

	resp, err := client.Do(req)
	if urlErr := (*url.Error)(nil); errors.As(err, &urlErr) {
		return fmt.Errorf("%w: %w", errUnreachable, urlErr.Err) // The log message already has the URL.
	} else if err != nil {
		return err
	}
	defer resp.Body.Close()
	return checkResponse(resp)
}

// checkResponse returns nil if an Alertmanager accepted the request. Status 200 is not sufficient,
// because proxies also use it for login pages and error messages.
func checkResponse(resp *http.Response) error {
	body, err := io.ReadAll(io.LimitReader(resp.Body, 500))
	body = bytes.TrimSpace(body)
	isHTML := func(contentType string) bool { return strings.HasPrefix(strings.ToLower(contentType), "text/html") }
	fromProxy := len(body) > 0 && (isHTML(resp.Header.Get("Content-Type")) || isHTML(http.DetectContentType(body)))
	switch {
	case resp.StatusCode == http.StatusRequestEntityTooLarge:
		return fmt.Errorf("%w: status %s", errTooLarge, resp.Status)
	case resp.StatusCode/100 == 3:
		location, _, _ := strings.Cut(resp.Header.Get("Location"), "?") // The query may hold a token.
		return fmt.Errorf("status %s from Alertmanager: redirects are not followed; configure the final URL "+
			"instead: %q", resp.Status, location)
	case resp.StatusCode >= http.StatusBadGateway && resp.StatusCode <= http.StatusGatewayTimeout:
		// Tenants can see this error in the health check, and a proxy's error page may quote the URL.
		return fmt.Errorf("%w: request failed with HTTP status %s", errUnreachable, resp.Status)
	case fromProxy:
		return fmt.Errorf("expected an Alertmanager response, but got status %s with an HTML page, probably from "+
			"a proxy: %s", resp.Status, body)
	case resp.StatusCode == http.StatusAccepted, resp.StatusCode/100 == 2 && err == nil && isConfirmation(body):
		return nil
	case resp.StatusCode/100 == 2 && err == nil:
		return fmt.Errorf("expected an empty response from Alertmanager, but got status %s with a body; check the "+
			"URL and the credentials: %s", resp.Status, body)
	case resp.StatusCode == http.StatusBadRequest && validationError.Match(body):
		return fmt.Errorf("%w: %s", errRejected, body)
	default:
		return errors.Join(fmt.Errorf("status %s: %s", resp.Status, body), err)
	}
}

// isConfirmation reports whether a response body confirms a delivery. Alertmanager sends an empty body. The other
// forms come from compatible servers.
func isConfirmation(body []byte) bool {
	var fields map[string]any
	if json.Unmarshal(body, &fields) != nil {
		return len(body) == 0 || bytes.EqualFold(bytes.Trim(body, `"`), []byte("ok"))
	}
	return len(fields) == 0 || fields["status"] == "success" || fields["status"] == "ok"
}

// warn logs a failed request to an Alertmanager. It logs at most once per warnInterval for each
// Alertmanager, across all tenants.
func (n *Notifier) warn(k queueKey, err error) {
	p := k.endpoint
	p.failureLog.Do(func() {
		n.log.Warn("failed to send alerts to alertmanager", "alertmanager", origin(p.url),
			"address", p.address, "tenant", k.tenant, "err", err)
	})
}

func (p *endpoint) httpClient(connect func(*url.URL, string) (*http.Client, error)) (_ *http.Client, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.client == nil {
		p.client, err = connect(p.url, p.address)
	}
	return p.client, err
}

func (p *endpoint) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.client != nil {
		p.client.CloseIdleConnections()
	}
}
