// Package notify delivers alerts from the ruler to Alertmanagers. It keeps one queue per tenant and
// Alertmanager, which holds the latest notification for each alert until the notification is
// delivered or expires. The state of alerts is determined by package ruler, and contacting
// receivers is left to Alertmanager.
//
// New creates a Notifier, Notifier.Notify queues alerts, and Notifier.Service flushes the queues on
// shutdown.
package notify

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/relabel"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
)

// alertsPath is the path of Alertmanager's API for posting alerts.
const alertsPath = "api/v2/alerts"

// stopTimeout bounds how long shutdown waits for queued alerts to be delivered.
const stopTimeout = 5 * time.Second

// maxLinkedExpr is the length of the longest expression that a generator URL contains. Each notification
// has a copy of the URL, and browsers and proxies reject much longer URLs.
const maxLinkedExpr = 16 << 10

// Notifier queues alerts and sends them to Alertmanagers in the background. It is safe for
// concurrent use.
type Notifier struct {
	cfg        Config
	defaults   []*url.URL // parsed form of cfg.URLs
	builtIn    []*url.URL // key of the built-in Alertmanager in targets; see UseBuiltIn
	defaultURL func() string
	wantsCopy  func(tenantID, alertName string) bool // may be nil; see CopyToTenants
	limits     tenant.LimitsSource
	accounts   *memaccount.Accounts
	log        *slog.Logger
	metrics    *metrics

	proxied bool // true if an HTTP proxy resolves the host names
	// customTenantHeader is true if the client file sets the X-Scope-OrgID header.
	customTenantHeader bool
	connect            func(u *url.URL, address string) (*http.Client, error)
	lookup             func(ctx context.Context, host string) ([]string, error)

	// spawn runs work in a goroutine that shutdown waits for. The context is canceled when
	// stopTimeout expires during shutdown.
	spawn      func(work func(ctx context.Context))
	work       sync.WaitGroup
	cancelWork context.CancelFunc
	stopping   chan struct{}

	mu       sync.Mutex // never held during a request
	targets  map[string]*target
	queues   map[queueKey]*queue // queues with pending notifications or a request in flight
	failures map[failureKey]*tenantFailures
	prunedAt time.Time // of failures
	stopped  bool
}

// queueKey identifies the queue of one tenant for one Alertmanager.
type queueKey struct {
	tenant   string
	endpoint *endpoint
}

// New validates cfg, loads the HTTP client settings for Alertmanager, and returns a Notifier. It
// starts no goroutines. Queued alerts are charged to accounts, which may be nil.
//
// If cfg.ExternalURL is empty, the Notifier gets its external URL from defaultURL. That function is
// called only after the HTTP server has started listening.
func New(
	cfg Config, defaultURL func() string, limits tenant.LimitsSource, accounts *memaccount.Accounts, log *slog.Logger,
	reg prometheus.Registerer,
) (*Notifier, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	client, err := cfg.loadClient()
	if err != nil {
		return nil, err
	}
	defaults, err := cfg.URLs.Parse()
	if err != nil {
		return nil, err
	}

	n := &Notifier{
		cfg:        cfg,
		defaults:   defaults,
		defaultURL: defaultURL,
		limits:     limits,
		accounts:   accounts,
		log:        log,
		proxied:    client.Proxy() != nil,
		lookup:     lookupHost,
		stopping:   make(chan struct{}),
		targets:    map[string]*target{},
		failures:   map[failureKey]*tenantFailures{},
		queues:     map[queueKey]*queue{},
	}
	n.connect = func(u *url.URL, address string) (*http.Client, error) {
		if n.isDefault(u) {
			return newClient(client, u, address)
		}
		return newClient(withoutCredentials(client), u, address)
	}
	if client.HTTPHeaders != nil {
		for name := range client.HTTPHeaders.Headers {
			n.customTenantHeader = n.customTenantHeader || strings.EqualFold(name, tenantHeader)
		}
	}

	workCtx, cancelWork := context.WithCancel(context.Background())
	n.cancelWork = cancelWork
	n.spawn = func(work func(ctx context.Context)) { n.work.Go(func() { work(workCtx) }) }
	n.metrics = newMetrics(reg, n.queued)
	return n, nil
}

// Service returns the service that runs the notifier. During shutdown, the service keeps trying to
// deliver the queued alerts for up to stopTimeout. All callers of Notify must be stopped before
// this service.
func (n *Notifier) Service() *service.Service {
	return service.NewService("notifier", service.Phases{Stopping: func(error) error {
		n.mu.Lock()
		n.stopped = true
		n.mu.Unlock()
		close(n.stopping)

		timer := time.AfterFunc(stopTimeout, n.cancelWork)
		defer timer.Stop()
		n.work.Wait()
		n.cancelWork()

		for _, s := range n.targets { // No other goroutine is running, so the lock is not needed.
			for _, p := range s.endpoints {
				p.close()
			}
		}
		return nil
	}})
}

// ExternalURL returns the URL of the web UI without a trailing slash. Rule templates read it as
// $externalURL.
func (n *Notifier) ExternalURL() string {
	return strings.TrimRight(cmp.Or(n.cfg.ExternalURL, n.defaultURL()), "/")
}

// Alertmanagers returns the scheme and host of each Alertmanager to which the tenant's alerts are
// sent. The result is safe to show to the tenant.
func (n *Notifier) Alertmanagers(tenantID string) (origins []string) {
	for _, u := range n.alertmanagerURLs(tenantID) {
		origins = append(origins, origin(u))
	}
	return origins
}

// origin returns the scheme and host of u. The user, the path and the query may contain a token.
func origin(u *url.URL) string { return (&url.URL{Scheme: u.Scheme, Host: u.Host}).String() }

// isDefault reports whether u is listed in ruler.alertmanager_urls. Only these Alertmanagers receive
// the credentials of the client file. The whole URL must match, because tenants may control other
// paths of the same host.
func (n *Notifier) isDefault(u *url.URL) bool { return containsURL(n.defaults, u) }

// alertmanagerURLs returns the tenant's own Alertmanager URLs, or the default URLs if it has none.
func (n *Notifier) alertmanagerURLs(tenantID string) []*url.URL {
	urls, err := cmp.Or(n.limits.For(tenantID).AlertmanagerURLs, n.cfg.URLs).Parse()
	if err != nil { // The URLs were validated when the configuration was loaded.
		n.log.Error("invalid alertmanager URLs", "tenant", tenantID, "err", err)
	}
	return urls
}

// Notify queues alerts for all of the tenant's Alertmanagers and returns immediately. expr is the
// expression of the alerting rule, or empty for alerts that the ruler itself raises.
//
// A firing alert expires at its ValidUntil time unless it is sent again. An alert that has already
// expired is not sent, because Alertmanager would treat it as resolved.
func (n *Notifier) Notify(tenantID, expr string, alerts ...*rules.Alert) {
	urls := n.alertmanagerURLs(tenantID)
	if len(urls) == 0 {
		urls = n.builtIn
	}
	if len(alerts) == 0 || len(urls) == 0 {
		return
	}

	n.send(tenantID, urls, n.generatorURL(expr, tenantID), alerts...)
	if tenantID == tenant.System && n.wantsCopy != nil {
		for _, a := range alerts {
			n.copyToTenant(*a, urls)
		}
	}
}

func (n *Notifier) send(tenantID string, urls []*url.URL, generatorURL string, alerts ...*rules.Alert) {
	// Enqueue in chunks, so that a tenant with many alerts does not block other tenants.
	var chunk []notification
	chunkBytes := 0
	for _, a := range alerts {
		lset, keep := n.OutgoingLabels(tenantID, a.Labels)
		if !keep {
			continue
		}
		w, err := newNotification(a, lset, generatorURL, time.Now())
		if err != nil {
			n.log.Error("failed to encode alert as JSON", "tenant", tenantID, "labels", lset, "err", err)
			continue
		}
		chunk = append(chunk, w)
		if chunkBytes += w.size(); len(chunk) == maxBatch || chunkBytes >= maxBatchBytes {
			n.enqueue(tenantID, urls, chunk)
			chunk, chunkBytes = chunk[:0], 0
		}
	}
	if len(chunk) > 0 {
		n.enqueue(tenantID, urls, chunk)
	}
}

// OutgoingLabels returns the labels with which an alert is sent, or false if relabeling drops the alert.
// The tenant label is set last, so that relabeling cannot change it.
func (n *Notifier) OutgoingLabels(tenantID string, lset labels.Labels) (_ labels.Labels, keep bool) {
	b := labels.NewBuilder(lset)
	n.limits.For(tenantID).ExternalLabels.Range(func(l labels.Label) {
		if b.Get(l.Name) == "" {
			b.Set(l.Name, l.Value)
		}
	})
	keep = relabel.ProcessBuilder(b, n.limits.For(tenantID).AlertRelabelConfigs...)
	return n.WithTenantLabel(tenantID, b.Labels()), keep
}

// WithTenantLabel applies ruler.alertmanager_tenant_label.
func (n *Notifier) WithTenantLabel(tenantID string, lset labels.Labels) labels.Labels {
	b := labels.NewBuilder(lset)
	if n.cfg.TenantLabel != "" && tenantID != n.cfg.UnlabeledTenant {
		// Alerts that differ only in their own value of the label must stay distinct.
		if own := b.Get(n.cfg.TenantLabel); own != "" && own != tenantID {
			b.Set(model.ExportedLabelPrefix+n.cfg.TenantLabel, own)
		}
		b.Set(n.cfg.TenantLabel, tenantID)
	}
	return b.Labels()
}

// enqueue queues a tenant's alert notifications for every Alertmanager instance that the given URLs
// resolve to.
func (n *Notifier) enqueue(tenantID string, urls []*url.URL, notifications []notification) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stopped {
		n.metrics.drop(droppedStopped, len(notifications))
		return
	}

	for _, u := range urls {
		s := n.targetFor(u)
		for _, p := range s.endpoints {
			q := n.queueFor(queueKey{tenantID, p}, s)
			for _, w := range notifications {
				n.drop(queueKey{tenantID, p}, droppedQueueFull, q.put(w))
			}
		}
	}
}

// queueFor returns the alert queue for the tenant and Alertmanager endpoint in k. On first use, it
// creates the queue and starts a goroutine that sends the queued alerts. The caller must hold n.mu.
func (n *Notifier) queueFor(k queueKey, s *target) *queue {
	q := n.queues[k]
	if q == nil {
		q = newQueue()
		if k.tenant != tenant.System { // The built-in alerts must be sent even if memory is scarce.
			q.memory = rulememory.NewScratch(n.accounts, k.tenant, memaccount.Requests, memaccount.Alerts)
		}
		n.queues[k] = q
		resolved := s.resolved
		n.spawn(func(ctx context.Context) {
			<-resolved
			n.drain(ctx, k, q)
		})
	}
	// A notification is larger than its alert, because it has the generator URL.
	q.credit = 2 * (rulememory.AlertBytes(n.accounts, k.tenant) - q.memory.StateBytes())
	return q
}

// removeQueue deletes a queue and releases its memory. The caller must hold n.mu.
func (n *Notifier) removeQueue(k queueKey) {
	n.queues[k].memory.Shrink(0)
	delete(n.queues, k)
}

func (n *Notifier) queued() float64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	sum := 0
	for _, q := range n.queues {
		sum += len(q.entries)
	}
	return float64(sum)
}
