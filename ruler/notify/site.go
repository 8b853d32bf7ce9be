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
	// lookupPeriod is how old the addresses of a host name may be when something is to be sent to it.
	lookupPeriod  = 30 * time.Second
	lookupTimeout = 5 * time.Second
	// maxRequests bounds the requests that one Alertmanager has open. Each tenant has one at most.
	maxRequests = 64
)

// site is a URL that an operator named. If its host is a name, there is an Alertmanager at each of its addresses.
type site struct {
	url   *url.URL
	named bool
	peers []*peer // never empty

	lookedUp time.Time
	// known is closed while no lookup is under way. Alerts wait for it, at most lookupTimeout, so that the right ones get them.
	known chan struct{}
}

// peer is an Alertmanager. Connections are its own, so that one that hangs holds none of another.
type peer struct {
	url *url.URL
	// address is what the host's name stands for; empty: as the name is resolved when a connection is made.
	address string
	slots   chan struct{}

	mu     sync.Mutex
	client *http.Client // made when it is needed, for this reads files
	warned time.Time
}

func newPeer(u *url.URL, address string) *peer {
	return &peer{url: u, address: address, slots: make(chan struct{}, maxRequests)}
}

// siteOf returns the site of a URL, and has its name looked up from time to time. The caller holds n.mu.
func (n *Notifier) siteOf(u *url.URL) *site {
	s, ok := n.sites[u.String()]
	if !ok { // there are as many as operators write URLs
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

// lookUp finds the addresses of a site. Those that are known stand while the name cannot be resolved.
func (n *Notifier) lookUp(ctx context.Context, s *site) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	addresses, err := n.lookup(ctx, s.url.Hostname())
	n.mu.Lock()
	defer n.mu.Unlock()
	defer close(s.known)
	if err != nil || len(addresses) == 0 {
		return // if none is known, the attempt to connect says what is wrong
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

// replace hands what waits for Alertmanagers that are gone to the new ones. The caller holds n.mu.
func (n *Notifier) replace(s *site, before []*peer) {
	for k, q := range n.queues {
		if !slices.Contains(before, k.to) || slices.Contains(s.peers, k.to) {
			continue
		}
		delete(n.queues, k)
		for _, p := range s.peers {
			if slices.Contains(before, p) {
				continue // it was told the same
			}
			to := n.queueOf(queueKey{k.tenant, p}, s)
			for _, e := range q.words {
				n.metrics.drop(droppedFull, to.put(*e.Value.(*word)))
			}
		}
	}
}

// lookupHost returns the IPv4 addresses of a host or, if it has none, those of IPv6: with both it would be told everything twice.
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

// connector makes clients that connect to an address where they would to the host of a URL. So certificates and the header Host are
// about the name.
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
