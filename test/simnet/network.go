// Package simnet provides an in-memory network for processes in a testing/synctest bubble. Fake time
// does not advance while a goroutine waits on a real socket.
//
// The network has no latency. A partition drops packets, and holds back streams until it ends, as
// TCP does. The package must be used only by tests.
package simnet

import (
	"context"
	"net"
	"sync"
)

// Network connects interfaces by their IP addresses. It is safe for concurrent use.
type Network struct {
	mu         sync.Mutex // also guards all interfaces and connections
	interfaces map[string]*Interface
	sides      map[endpoint]int
	moved      chan struct{} // closed at the next change of sides
	names      map[string][]net.IP
	dnsDown    bool
}

type endpoint struct{ ip, port string }

// New returns a network without partitions.
func New() *Network {
	return &Network{
		interfaces: map[string]*Interface{}, sides: map[endpoint]int{}, moved: make(chan struct{}),
		names: map[string][]net.IP{},
	}
}

// Move puts a host on one side of a partition, for the traffic of the servers on the given ports. Only
// hosts on the same side reach each other. All hosts start on side 0.
func (n *Network) Move(ip string, side int, ports ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, port := range ports {
		n.sides[endpoint{ip, port}] = side
	}
	n.signalMove()
}

// Heal ends all partitions.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.sides)
	n.signalMove()
}

func (n *Network) signalMove() {
	close(n.moved)
	n.moved = make(chan struct{})
}

// connects reports whether two hosts are on the same side. The caller must hold n.mu.
func (n *Network) connects(a, b, port string) bool {
	return n.sides[endpoint{a, port}] == n.sides[endpoint{b, port}]
}

// SetName replaces the addresses of a DNS name.
func (n *Network) SetName(name string, ips ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.names[name] = nil
	for _, ip := range ips {
		n.names[name] = append(n.names[name], net.ParseIP(ip))
	}
}

// SetDNSDown starts or ends an outage in which all lookups fail.
func (n *Network) SetDNSDown(down bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.dnsDown = down
}

// LookupIP is like the method of net.Resolver.
func (n *Network) LookupIP(_ context.Context, _, name string) ([]net.IP, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case n.dnsDown:
		return nil, &net.DNSError{Name: name, Err: "server failure", IsTemporary: true}
	case len(n.names[name]) == 0:
		return nil, &net.DNSError{Name: name, Err: "no such host", IsNotFound: true}
	}
	return n.names[name], nil
}
