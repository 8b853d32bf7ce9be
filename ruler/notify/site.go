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
)

const (
	// lookupInterval is how long the resolved addresses of an Alertmanager host name are used.
	// After that, the next alert triggers a new DNS lookup.
	lookupPeriod  = 30 * time.Second
	lookupTimeout = 5 * time.Second
	// maxRequests limits the concurrent requests to one Alertmanager. Each tenant has at most one
	// request in flight per Alertmanager.
	maxRequests = 64
)

// target is a configured Alertmanager URL. If its host is a DNS name, each address of that name is
// treated as a separate Alertmanager.
type site struct {
	url   *url.URL
	named bool
	peers []*peer // never empty

	lookedUp time.Time
	// resolved is closed while no DNS lookup is in progress. New queues wait for it, for at most
	// lookupTimeout, so that their alerts go to the current addresses.
	known chan struct{}
}

// endpoint is a single Alertmanager instance. Each endpoint has its own HTTP client, so that an
// unresponsive Alertmanager cannot use up the connections of another.
type peer struct {
	url *url.URL
	// address is the IP address to connect to. If it is empty, the URL's host is resolved when a
	// connection is opened.
	address string
	slots   chan struct{}

	mu     sync.Mutex
	client *http.Client // created on first use, because creating it reads files
	warned time.Time
}

func newPeer(u *url.URL, address string) *peer {
	return &peer{url: u, address: address, slots: make(chan struct{}, maxRequests)}
}

// targetFor returns the target for u, and creates it if necessary. It starts a DNS lookup if the
// target's addresses are older than lookupInterval. The caller must hold n.mu.
func (n *Notifier) siteOf(u *url.URL) *site {
	s, ok := n.sites[u.String()]
	if !ok { // Targets are never removed. Their number is bounded by the URLs that operators configure.
		_, err := netip.ParseAddr(u.Hostname())
		s = &site{url: u, named: err != nil && !n.proxied, peers: []*peer{newPeer(u, "")}, known: make(chan struct{})}
		close(s.known)
		n.sites[u.String()] = s
	}
	if s.named && time.Since(s.lookedUp) > lookupPeriod {
		s.lookedUp, s.known = time.Now(), make(chan struct{})
		n.begin(func(ctx context.Context) { n.lookUp(ctx, s) })
	}
	return s
}

// resolve looks up the addresses of a target and updates its endpoints. If the lookup fails, the
// previous endpoints are kept.
func (n *Notifier) lookUp(ctx context.Context, s *site) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	addresses, err := n.lookup(ctx, s.url.Hostname())

	n.mu.Lock()
	defer n.mu.Unlock()
	defer close(s.known)
	if err != nil || len(addresses) == 0 {
		return // If no address is known, the connection attempt reports the error.
	}

	before := s.peers
	s.peers = nil
	for _, address := range addresses {
		if i := slices.IndexFunc(before, func(p *peer) bool { return p.address == address }); i >= 0 {
			s.peers = append(s.peers, before[i])
		} else {
			s.peers = append(s.peers, newPeer(s.url, address))
		}
	}
	n.replace(s, before)
}

// moveQueues moves the queued notifications of a target's removed endpoints to its new endpoints.
// The caller must hold n.mu.
func (n *Notifier) replace(s *site, before []*peer) {
	for k, q := range n.queues {
		if !slices.Contains(before, k.to) || slices.Contains(s.peers, k.to) {
			continue
		}
		delete(n.queues, k)
		for _, p := range s.peers {
			if slices.Contains(before, p) {
				continue // An existing endpoint was given the same notifications.
			}
			to := n.queueOf(queueKey{k.tenant, p}, s)
			for _, e := range q.words {
				n.metrics.drop(droppedFull, to.put(*e.Value.(*word)))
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

// connector returns a function that creates the HTTP client for an endpoint. The client dials the
// given address instead of the URL's host. TLS verification and the Host header still use the host
// name.
func connector(cfg config.HTTPClientConfig) func(u *url.URL, address string) (*http.Client, error) {
	return func(u *url.URL, address string) (*http.Client, error) {
		connect := func(ctx context.Context, network, to string) (net.Conn, error) {
			if host, port, err := net.SplitHostPort(to); err == nil && address != "" && host == u.Hostname() {
				to = net.JoinHostPort(address, port)
			}
			return new(net.Dialer).DialContext(ctx, network, to)
		}
		// A client follows a redirect with GET, to which Alertmanager responds with 200 and its list
		// of alerts. The notification would be lost and counted as sent.
		cfg := cfg
		cfg.FollowRedirects = false
		return config.NewClientFromConfig(cfg, "alertmanager", config.WithDialContextFunc(connect))
	}
}
