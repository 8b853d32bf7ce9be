package delivery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/prometheus/alertmanager/notify/email"
	commonconfig "github.com/prometheus/common/config"
)

const (
	maxConnections = 16 // of an attempt
	// maxResponseBytes limits a connection. The HTTP client needs quadratic time for the host name in a redirect,
	// and cannot be canceled meanwhile. It takes 2.4 s at this limit, and 9.6 s at twice the limit.
	maxResponseBytes = 32 << 10
	// maxTrustedBytes applies instead to the operator's receivers, and to the APIs that repeat the message.
	maxTrustedBytes       = 1 << 20
	slackAPI, telegramAPI = "slack.com:443", "api.telegram.org:443"

	maxSMTPBytes = 32 << 10
	// maxSMTPAuthBytes applies instead if a tenant's receiver authenticates. The SMTP client then needs quadratic
	// time for the list of mechanisms, which is 3 s at this limit. It fits a TLS handshake of 8 KiB and the
	// replies for about 70 recipients.
	maxSMTPAuthBytes = 16 << 10
)

var (
	// errBlocked omits the address, which would reveal internal DNS records.
	errBlocked = errors.New("the receiver has an internal address; " +
		"an operator can allow it with ruler.receiver_allowed_networks")
	errLongResponse = errors.New("response exceeds the limit")
	errConnections  = fmt.Errorf("notification exceeds the limit of %d connections", maxConnections)
)

// network owns the connections of one attempt. The SMTP, Telegram and OAuth2 clients ignore their context,
// so only closing their connections stops them.
type network struct {
	ctx      context.Context
	cancel   context.CancelCauseFunc
	allows   func(netip.Addr) bool
	resolver *net.Resolver
	trusted  bool
	waiting  waitClock

	// receive reserves the memory for bytes of a response. It is called with mu held, and not after abort.
	receive func(bytes int64) error

	received, dials atomic.Int64
	running         sync.WaitGroup

	mu   sync.Mutex
	open []io.Closer
}

// abort ends the attempt. After it returns, no further byte is sent. The first cause is kept.
func (n *network) abort(cause error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cancel(cause)
	for _, c := range n.open {
		c.Close()
	}
	n.open = nil
}

// own closes c at the end of the attempt. It fails if the attempt has already ended.
func (n *network) own(c io.Closer) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if err := context.Cause(n.ctx); err != nil {
		c.Close()
		return err
	}
	n.open = append(n.open, c)
	return nil
}

// clientOptions restrict an HTTP client to n. HTTP/2 compresses headers, which would avoid the limit on responses.
func (n *network) clientOptions() []commonconfig.HTTPClientOption {
	return []commonconfig.HTTPClientOption{
		commonconfig.WithDialContextFunc(n.dial), commonconfig.WithHTTP2Disabled(),
		commonconfig.WithKeepAlivesDisabled(),
	}
}

// dial checks each address after name resolution. Redirects, templated URLs and changing DNS records
// therefore cannot avoid the firewall.
func (n *network) dial(_ context.Context, protocol, address string) (_ net.Conn, err error) {
	defer func() {
		if err != nil && n.ctx.Err() != nil {
			err = abortedError{err}
		}
	}()
	if n.dials.Add(1) > maxConnections {
		return nil, errConnections
	}
	var anyAllowed atomic.Bool
	dialer := net.Dialer{Resolver: n.resolver, Control: func(_, resolved string, _ syscall.RawConn) error {
		if target, err := netip.ParseAddrPort(resolved); err != nil || !n.allows(target.Addr()) {
			return errBlocked
		}
		anyAllowed.Store(true)
		return nil
	}}

	n.waiting.add(1)
	conn, err := dialer.DialContext(n.ctx, protocol, address)
	n.waiting.add(-1)
	var lookup *net.DNSError
	switch {
	case errors.Is(err, errBlocked) && anyAllowed.Load():
		return nil, fmt.Errorf("cannot connect to the allowed addresses of %s", address)
	case errors.Is(err, errBlocked):
		n.abort(errBlocked)
		return nil, errBlocked
	case errors.As(err, &lookup): // The error contains the address of the DNS server.
		return nil, fmt.Errorf("cannot resolve the host name %s", lookup.Name)
	case err != nil:
		return nil, err
	}
	if err := n.own(conn); err != nil {
		return nil, err
	}
	limited := &limitedConn{Conn: conn, network: n, limit: maxResponseBytes}
	if n.trusted || address == slackAPI || address == telegramAPI {
		limited.limit = maxTrustedBytes
	}
	return limited, nil
}

// abortedError stops the AWS client, which fetches credentials in the background, from retrying after an attempt.
type abortedError struct{ error }

// CanceledError is the method by which the AWS client recognizes a final error.
func (abortedError) CanceledError() bool { return true }

// limitedConn limits the received bytes. Alertmanager reads responses without a limit.
type limitedConn struct {
	net.Conn

	network  *network
	limit    int64
	received atomic.Int64
}

// Read implements io.Reader.
func (c *limitedConn) Read(p []byte) (int, error) {
	left := c.limit - c.received.Load()
	if left <= 0 {
		return 0, fmt.Errorf("%w of %d bytes", errLongResponse, c.limit)
	}
	c.network.waiting.add(1)
	n, err := c.Conn.Read(p[:min(int64(len(p)), left)])
	c.network.waiting.add(-1)
	c.received.Add(int64(n))
	if err := c.network.charge(int64(n)); err != nil {
		return 0, err
	}
	return n, err
}

func (n *network) charge(bytes int64) error {
	n.received.Add(bytes)
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.ctx.Err() != nil {
		return nil
	}
	return n.receive(bytes)
}

// relay connects to the SMTP server, and points c to a loopback port that forwards one connection to the
// server. Alertmanager's SMTP client has no dial option. TLS remains end-to-end.
func (n *network) relay(c *email.EmailConfig) error {
	remote, err := n.dial(n.ctx, "tcp", c.Smarthost.String())
	if err != nil {
		return err
	}
	listener, err := new(net.ListenConfig).Listen(n.ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	if err := n.own(listener); err != nil {
		return err
	}
	limit := int64(maxSMTPBytes)
	if c.AuthUsername != "" && !n.trusted {
		limit = maxSMTPAuthBytes
	}
	n.running.Go(func() {
		local, err := listener.Accept()
		if err == nil {
			err = n.own(local)
		}
		if err != nil {
			n.abort(err)
			return
		}
		defer func() { _ = local.Close() }()
		// The SMTP client reports a broken connection.
		n.running.Go(func() { _, _ = io.Copy(remote, local) })
		if _, err := io.CopyN(local, remote, limit); err == nil {
			n.abort(fmt.Errorf("the responses of the SMTP server exceed the limit of %d bytes", limit))
		}
	})

	host := c.Smarthost.Host
	c.ForceImplicitTLS = cmp.Or(c.ForceImplicitTLS, new(c.Smarthost.Port == "465"))
	c.TLSConfig = cmp.Or(c.TLSConfig, &commonconfig.TLSConfig{})
	c.TLSConfig.ServerName = cmp.Or(c.TLSConfig.ServerName, host)
	c.Smarthost.Host, c.Smarthost.Port, err = net.SplitHostPort(listener.Addr().String())
	if host != "localhost" && host != "127.0.0.1" && host != "::1" {
		// Package net/smtp sends a password without TLS only to these three names. Another spelling of the
		// loopback address keeps that protection.
		c.Smarthost.Host = "::ffff:127.0.0.1"
	}
	return err
}
