package gossip

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/duramendb/duramen/internal/rpc/connlimit"
)

// These constants limit all incoming gossip connections together. memberlist buffers a message of up
// to 20 MiB before it can check the key, and accepts any number of connections. Without the limits,
// a host without a key could exhaust the memory of a member.
const (
	maxIncomingConns = 512
	maxIncomingBytes = 64 << 20
)

// limitedTransport wraps memberlist's transport. It limits incoming connections. It also closes outgoing
// connections when ctx ends, so that an unresponsive member cannot delay shutdown.
type limitedTransport struct {
	*memberlist.NetTransport

	ctx context.Context //nolint:containedctx // memberlist's interface has no context parameter

	incoming       chan net.Conn
	forwarding     sync.WaitGroup
	stopForwarding context.CancelFunc
}

// startTransport wraps inner. The result runs a goroutine until Shutdown is called.
func startTransport(ctx context.Context, inner *memberlist.NetTransport, m *metrics) *limitedTransport {
	// The goroutine must outlive ctx, because the listener of inner blocks until a connection is taken.
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	t := &limitedTransport{NetTransport: inner, ctx: ctx, incoming: make(chan net.Conn), stopForwarding: stop}
	limiter := connlimit.New(maxIncomingConns, maxIncomingBytes, m.dropped.WithLabelValues(reasonOverload).Inc)
	t.forwarding.Go(func() { t.forward(running, limiter) })
	return t
}

// forward passes accepted connections to memberlist until ctx ends.
func (t *limitedTransport) forward(ctx context.Context, limiter *connlimit.Limiter) {
	for {
		select {
		case <-ctx.Done():
			return
		case conn := <-t.NetTransport.StreamCh():
			select {
			case t.incoming <- limiter.Track(conn):
			case <-ctx.Done():
				_ = conn.Close()
			}
		}
	}
}

// StreamCh implements memberlist.Transport.
func (t *limitedTransport) StreamCh() <-chan net.Conn { return t.incoming }

// Shutdown implements memberlist.Transport.
func (t *limitedTransport) Shutdown() error {
	err := t.NetTransport.Shutdown()
	t.stopForwarding()
	t.forwarding.Wait()
	return err
}

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (t *limitedTransport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	conn, err := (&net.Dialer{Timeout: timeout}).DialContext(t.ctx, "tcp", a.Addr)
	if err != nil {
		return nil, err
	}
	return &connection{Conn: conn, release: context.AfterFunc(t.ctx, func() { _ = conn.Close() })}, nil
}

// connection is an outgoing gossip connection. It is closed automatically when the gossip
// transport's context is canceled.
type connection struct {
	net.Conn

	release func() bool
}

func (c *connection) Close() error {
	c.release()
	return c.Conn.Close()
}
