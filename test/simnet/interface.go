package simnet

import (
	"context"
	"net"
	"net/netip"
	"syscall"

	"github.com/hashicorp/memberlist"
)

// backlog is the number of connections or packets that a port queues.
const backlog = 256

// Interface connects one process to a Network.
type Interface struct {
	network *Network
	ip      string

	listeners map[string]*listener // by port
	packets   chan *memberlist.Packet
	conns     map[*conn]struct{}
}

// Attach returns a new interface, which takes over the IP address.
func (n *Network) Attach(ip string) *Interface {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.interfaces[ip] = &Interface{
		network: n, ip: ip, listeners: map[string]*listener{}, conns: map[*conn]struct{}{},
		packets: make(chan *memberlist.Packet, backlog),
	}
	return n.interfaces[ip]
}

// Detach closes all connections and ends all traffic, as the exit of a process does. It is idempotent.
func (i *Interface) Detach() {
	i.network.mu.Lock()
	defer i.network.mu.Unlock()
	if i.attached() {
		delete(i.network.interfaces, i.ip)
	}
	for c := range i.conns {
		c.close()
	}
}

func (i *Interface) attached() bool { return i.network.interfaces[i.ip] == i }

func (i *Interface) address(port string) net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(net.JoinHostPort(i.ip, port)))
}

// Dial is like net.Dialer.DialContext. It waits while a partition separates the hosts.
func (i *Interface) Dial(ctx context.Context, _, address string) (net.Conn, error) {
	ip, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}

	n := i.network
	n.mu.Lock()
	for i.attached() && !n.connects(i.ip, ip, port) {
		moved := n.moved
		n.mu.Unlock()
		select {
		case <-moved:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		n.mu.Lock()
	}
	defer n.mu.Unlock()

	to := n.interfaces[ip]
	if !i.attached() || to == nil || to.listeners[port] == nil || len(to.listeners[port].queue) == backlog {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	client, server := i.newConn(port), to.newConn(port)
	client.peer, server.peer = server, client
	to.listeners[port].queue <- server
	return client, nil
}

// Listen is like net.ListenConfig.Listen. It ignores the host in the address.
func (i *Interface) Listen(_ context.Context, _, address string) (net.Listener, error) {
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	return i.listen(port), nil
}

func (i *Interface) listen(port string) *listener {
	i.network.mu.Lock()
	defer i.network.mu.Unlock()
	i.listeners[port] = &listener{i, port, make(chan net.Conn, backlog), make(chan struct{})}
	return i.listeners[port]
}

type listener struct {
	owner  *Interface
	port   string
	queue  chan net.Conn
	closed chan struct{}
}

func (l *listener) Addr() net.Addr { return l.owner.address(l.port) }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.queue:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	l.owner.network.mu.Lock()
	defer l.owner.network.mu.Unlock()
	if l.owner.listeners[l.port] == l {
		delete(l.owner.listeners, l.port)
		close(l.closed)
	}
	return nil
}
