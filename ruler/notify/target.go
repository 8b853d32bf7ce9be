package notify

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/common/config"
	"golang.org/x/time/rate"
)

const (
	// lookupInterval is how long the resolved addresses of an Alertmanager host name are used.
	// After that, the next alert triggers a new DNS lookup.
	lookupInterval = 30 * time.Second
	lookupTimeout  = 5 * time.Second
	// maxRequests limits the concurrent requests to one Alertmanager. Each tenant has at most one
	// request in flight per Alertmanager.
	maxRequests = 64
)

// target is a configured Alertmanager URL. If its host is a DNS name, each address of that name is
// treated as a separate Alertmanager.
type target struct {
	url         *url.URL
	needsLookup bool
	endpoints   []*endpoint // never empty

	lookedUp time.Time
	// resolved is closed while no DNS lookup is in progress. New queues wait for it, for at most
	// lookupTimeout, so that their alerts go to the current addresses.
	resolved chan struct{}
}

// endpoint is a single Alertmanager instance. Each endpoint has its own HTTP client, so that an
// unresponsive Alertmanager cannot use up the connections of another.
type endpoint struct {
	url *url.URL
	// address is the IP address to connect to. If it is empty, the URL's host is resolved when a
	// connection is opened.
	address  string
	inFlight chan struct{}
	// builtIn replaces the HTTP request if the endpoint is the built-in Alertmanager.
	builtIn func(ctx context.Context, tenantID, alerts string) error

	mu     sync.Mutex
	client *http.Client // created on first use, because creating it reads files

	failureLog rate.Sometimes
}

func newEndpoint(u *url.URL, address string) *endpoint {
	return &endpoint{
		url: u, address: address, inFlight: make(chan struct{}, maxRequests),
		failureLog: rate.Sometimes{Interval: warnInterval},
	}
}

// targetFor returns the target that tracks the addresses of the Alertmanager URL u, and creates it
// if necessary. It starts a background DNS lookup if the last lookup is older than lookupInterval.
// The caller must hold n.mu.
func (n *Notifier) targetFor(u *url.URL) *target {
	s, ok := n.targets[u.String()]
	if !ok { // Targets are never removed. Their number is bounded by the URLs that operators configure.
		_, err := netip.ParseAddr(u.Hostname())
		s = &target{
			url:         u,
			needsLookup: err != nil && !n.proxied,
			endpoints:   []*endpoint{newEndpoint(u, "")},
			resolved:    make(chan struct{}),
		}
		close(s.resolved)
		n.targets[u.String()] = s
	}
	if s.needsLookup && time.Since(s.lookedUp) > lookupInterval {
		s.lookedUp, s.resolved = time.Now(), make(chan struct{})
		n.spawn(func(ctx context.Context) { n.resolve(ctx, s) })
	}
	return s
}

// resolve looks up the host of an Alertmanager URL in DNS, and updates the list of addresses that
// alerts are sent to. If the lookup fails, the previous addresses are kept.
func (n *Notifier) resolve(ctx context.Context, s *target) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	addresses, err := n.lookup(ctx, s.url.Hostname())

	n.mu.Lock()
	defer n.mu.Unlock()
	defer close(s.resolved)
	if err != nil || len(addresses) == 0 {
		return // If no address is known, the connection attempt reports the error.
	}

	previous := s.endpoints
	s.endpoints = nil
	for _, address := range addresses {
		if i := slices.IndexFunc(previous, func(p *endpoint) bool { return p.address == address }); i >= 0 {
			s.endpoints = append(s.endpoints, previous[i])
		} else {
			s.endpoints = append(s.endpoints, newEndpoint(s.url, address))
		}
	}
	n.moveQueues(s, previous)
}

// moveQueues keeps undelivered notifications when the DNS addresses of an Alertmanager change. It
// moves them from the queues of the removed addresses to the queues of the new addresses. The
// caller must hold n.mu.
func (n *Notifier) moveQueues(s *target, previous []*endpoint) {
	for k, q := range n.queues {
		if !slices.Contains(previous, k.endpoint) || slices.Contains(s.endpoints, k.endpoint) {
			continue
		}
		n.removeQueue(k)
		for _, p := range s.endpoints {
			if slices.Contains(previous, p) {
				continue // An existing endpoint was given the same notifications.
			}
			to := n.queueFor(queueKey{k.tenant, p}, s)
			for _, e := range q.entries {
				n.metrics.drop(droppedQueueFull, to.put(*e.Value.(*notification)))
			}
		}
	}
}

// lookupHost returns the IPv4 addresses of host, or its IPv6 addresses if it has no IPv4 address.
// Using both would send every alert twice to a dual-stack Alertmanager.
func lookupHost(ctx context.Context, host string) ([]string, error) {
	addresses, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return nil, err
	}

	for i := range addresses {
		addresses[i] = addresses[i].Unmap()
	}
	slices.SortFunc(addresses, netip.Addr.Compare) // IPv4 first
	var found []string
	for _, a := range slices.Compact(addresses) {
		if a.Is4() == addresses[0].Is4() {
			found = append(found, a.String())
		}
	}
	return found, nil
}

// newClient creates the HTTP client for an endpoint. The client dials the given address instead of
// the URL's host. TLS verification and the Host header still use the host name.
func newClient(cfg config.HTTPClientConfig, u *url.URL, address string) (*http.Client, error) {
	connect := func(ctx context.Context, network, to string) (net.Conn, error) {
		if host, port, err := net.SplitHostPort(to); err == nil && address != "" && host == u.Hostname() {
			to = net.JoinHostPort(address, port)
		}
		return new(net.Dialer).DialContext(ctx, network, to)
	}

	// With status 307, a tenant's Alertmanager could make the ruler post to any internal address. After
	// status 301 or 302, the client would send GET, to which Alertmanager responds with 200 and its
	// list of alerts. The notification would be lost and counted as sent.
	cfg.FollowRedirects = false
	return config.NewClientFromConfig(cfg, "alertmanager", config.WithDialContextFunc(connect))
}
