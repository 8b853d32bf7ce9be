// Package notify owns the way of alerts from this process to Alertmanagers: for each tenant and Alertmanager the newest word about
// each alert, until it has arrived or does not matter any more. It decides nothing about alerts, and sends no message to people.
// Read package ruler next for where alerts come from.
package notify

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/relabel"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/secret"
	"github.com/duramendb/duramen/internal/service"
)

// alertsPath is where an Alertmanager takes alerts.
const alertsPath = "api/v2/alerts"

// stopTimeout bounds how long the stop waits for Alertmanagers.
const stopTimeout = 5 * time.Second

// Limits says where the alerts of a tenant go.
type Limits interface {
	// AlertmanagerURLs is empty for a tenant that has none of its own.
	AlertmanagerURLs(tenantID string) secret.URLs
	// ExternalLabels are added to alerts that lack them. AlertRelabelConfigs are applied afterwards.
	ExternalLabels(tenantID string) labels.Labels
	AlertRelabelConfigs(tenantID string) []*relabel.Config
}

// Notifier sends alerts. It is safe for concurrent use.
type Notifier struct {
	cfg     Config
	ownURL  func() string
	limits  Limits
	log     *slog.Logger
	metrics *metrics

	proxied bool // a proxy resolves the names of hosts
	// ownTenantHeader is set when the client's file has X-Scope-OrgID.
	ownTenantHeader bool
	connect         func(u *url.URL, address string) (*http.Client, error)
	lookup          func(ctx context.Context, host string) ([]string, error)

	// begin runs something that the stop waits for; its context ends when the stop has waited long enough.
	begin    func(work func(ctx context.Context))
	work     sync.WaitGroup
	abandon  context.CancelFunc
	stopping chan struct{}

	mu      sync.Mutex // held for moments
	sites   map[string]*site
	queues  map[queueKey]*queue // those that have words or a request under way
	stopped bool
}

type queueKey struct {
	tenant string
	to     *peer
}

// New checks cfg and reads its file. It starts nothing. ownURL is how this process is reached when cfg.ExternalURL does not say it; it
// is asked when the HTTP server listens.
func New(cfg Config, ownURL func() string, limits Limits, log *slog.Logger, reg prometheus.Registerer) (*Notifier, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	client, err := cfg.loadClient()
	if err != nil {
		return nil, err
	}
	n := &Notifier{
		cfg: cfg, ownURL: ownURL, limits: limits, log: log, proxied: client.Proxy() != nil, connect: connector(client), lookup: lookupHost,
		stopping: make(chan struct{}), sites: map[string]*site{}, queues: map[queueKey]*queue{},
	}
	if client.HTTPHeaders != nil {
		for name := range client.HTTPHeaders.Headers {
			n.ownTenantHeader = n.ownTenantHeader || strings.EqualFold(name, tenantHeader)
		}
	}
	life, abandon := context.WithCancel(context.Background())
	n.abandon = abandon
	n.begin = func(work func(ctx context.Context)) { n.work.Go(func() { work(life) }) }
	n.metrics = newMetrics(reg, n.queued)
	return n, nil
}

// Service sends until it is stopped, and then, for some seconds, what is left. Stop what notifies first.
func (n *Notifier) Service() *service.Service {
	return service.NewService("notifier", service.Phases{Stopping: func(error) error {
		n.mu.Lock()
		n.stopped = true
		n.mu.Unlock()
		close(n.stopping)
		timer := time.AfterFunc(stopTimeout, n.abandon)
		defer timer.Stop()
		n.work.Wait()
		n.abandon()
		for _, s := range n.sites { // nobody else is left
			for _, p := range s.peers {
				p.close()
			}
		}
		return nil
	}})
}

// ExternalURL is where people find the pages of this process, without a slash at the end. Templates have it as $externalURL.
func (n *Notifier) ExternalURL() string {
	return strings.TrimRight(cmp.Or(n.cfg.ExternalURL, n.ownURL()), "/")
}

// Alertmanagers returns where the alerts of a tenant are sent, without passwords.
func (n *Notifier) Alertmanagers(tenantID string) []*url.URL {
	urls := n.urlsOf(tenantID)
	for i, u := range urls {
		urls[i] = secret.Bare(u).JoinPath(alertsPath)
	}
	return urls
}

func (n *Notifier) urlsOf(tenantID string) []*url.URL {
	urls, err := cmp.Or(n.limits.AlertmanagerURLs(tenantID), n.cfg.URLs).Parse()
	if err != nil { // whoever read the settings has checked them
		n.log.Error("alertmanager urls not understood", "tenant", tenantID, "err", err)
	}
	return urls
}

// Notify takes alerts of a rule with the expression expr, "" when they are about rules, and returns at once. A firing one ends at its
// ValidUntil should nothing more be heard of it; one for which this is past is not sent, as it would count as resolved.
func (n *Notifier) Notify(tenantID, expr string, alerts ...*rules.Alert) {
	urls := n.urlsOf(tenantID)
	if len(alerts) == 0 || len(urls) == 0 {
		return
	}
	generatorURL := n.linkOf(expr, tenantID)
	// In parts, for many alerts of one tenant must not hold up another's.
	for part := range slices.Chunk(alerts, maxBatch) {
		words := make([]word, 0, len(part))
		for _, a := range part {
			lset, keep := n.outgoingLabels(tenantID, a.Labels)
			if !keep {
				continue
			}
			w, err := say(a, lset, generatorURL, time.Now())
			if err != nil {
				n.log.Error("alert cannot be written as JSON", "tenant", tenantID, "labels", lset, "err", err)
				continue
			}
			words = append(words, w)
		}
		n.put(tenantID, urls, words)
	}
}

// outgoingLabels returns the labels with which an alert is sent, or false if relabeling drops the alert.
// The tenant label is set last, so that relabeling cannot change it.
func (n *Notifier) outgoingLabels(tenantID string, lset labels.Labels) (_ labels.Labels, keep bool) {
	b := labels.NewBuilder(lset)
	n.limits.ExternalLabels(tenantID).Range(func(l labels.Label) {
		if b.Get(l.Name) == "" {
			b.Set(l.Name, l.Value)
		}
	})
	keep = relabel.ProcessBuilder(b, n.limits.AlertRelabelConfigs(tenantID)...)
	if n.cfg.TenantLabel != "" {
		b.Set(n.cfg.TenantLabel, tenantID)
	}
	return b.Labels(), keep
}

func (n *Notifier) put(tenantID string, urls []*url.URL, words []word) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stopped {
		n.metrics.drop(droppedStopped, len(words))
		return
	}
	for _, u := range urls {
		s := n.siteOf(u)
		for _, p := range s.peers {
			q := n.queueOf(queueKey{tenantID, p}, s)
			for _, w := range words {
				n.metrics.drop(droppedFull, q.put(w))
			}
		}
	}
}

// queueOf returns a queue to put words into, and has them sent. The caller holds n.mu.
func (n *Notifier) queueOf(k queueKey, s *site) *queue {
	q := n.queues[k]
	if q == nil {
		q = newQueue()
		n.queues[k] = q
		known := s.known
		n.begin(func(ctx context.Context) {
			<-known
			n.drain(ctx, k, q)
		})
	}
	return q
}

func (n *Notifier) queued() float64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	sum := 0
	for _, q := range n.queues {
		sum += len(q.words)
	}
	return float64(sum)
}
