package simnet

import (
	"bytes"
	"context"
	"net"
	"time"

	"github.com/hashicorp/memberlist"
)

// Gossip returns a transport for memberlist that listens on the port.
func (i *Interface) Gossip(port string) memberlist.Transport { return transport{i.listen(port)} }

type transport struct{ *listener }

func (t transport) FinalAdvertiseAddr(_ string, port int) (net.IP, int, error) {
	return net.ParseIP(t.owner.ip).To4(), port, nil
}

func (t transport) PacketCh() <-chan *memberlist.Packet { return t.owner.packets }
func (t transport) StreamCh() <-chan net.Conn           { return t.queue }
func (t transport) Shutdown() error                     { return t.Close() }

func (t transport) WriteTo(b []byte, address string) (time.Time, error) {
	ip, port, err := net.SplitHostPort(address)
	if err != nil {
		return time.Time{}, err
	}

	n := t.owner.network
	n.mu.Lock()
	defer n.mu.Unlock()
	to := n.interfaces[ip]
	if t.owner.attached() && to != nil && n.connects(t.owner.ip, ip, port) && len(to.packets) < backlog {
		to.packets <- &memberlist.Packet{Buf: bytes.Clone(b), From: t.Addr(), Timestamp: time.Now()}
	}
	return time.Now(), nil
}

func (t transport) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return t.owner.Dial(ctx, "tcp", address)
}
