package gossip

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"log/slog"
	"net"
	"strconv"
	"strings"

	"github.com/hashicorp/go-sockaddr"
	"github.com/hashicorp/memberlist"
)

// memberlistConfig builds the memberlist configuration.
func (t *transport) memberlistConfig(d *delegate) (*memberlist.Config, error) {
	keys, err := t.cfg.Keys()
	if err != nil {
		return nil, err
	}

	host, port, err := splitAddress(t.cfg.BindAddress)
	if err != nil {
		return nil, err
	}
	host = cmp.Or(host, "0.0.0.0") // With this address, Go listens on IPv6 too.
	ip, err := advertisedIP(t.cfg.AdvertiseAddress, host)
	if err == nil {
		err = checkReachable(t.instance.Address, ip)
	}
	if err != nil {
		return nil, err
	}

	c := memberlist.DefaultLANConfig()
	c.Name, c.Label, c.Transport = t.name, t.cfg.ClusterLabel, t.instance.Transport
	c.BindAddr, c.BindPort = host, port
	c.AdvertiseAddr, c.AdvertisePort = ip.String(), port
	if _, text, err := net.SplitHostPort(t.cfg.AdvertiseAddress); err == nil {
		c.AdvertisePort, _ = strconv.Atoi(text) // Validate has checked the port.
	}
	c.GossipInterval, c.UDPBufferSize = t.cfg.GossipInterval, maxPacketBytes
	c.TCPTimeout = t.streamTimeout
	c.EnableCompression = false // Packets are filled before compression, so compressing would only cost CPU.
	c.Delegate, c.Alive, c.Merge, c.Events = d, d, d, &t.nodes
	c.Logger = log.New(&logAdapter{log: t.log, metrics: t.metrics}, "", 0)
	if len(keys) > 0 {
		if c.Keyring, err = memberlist.NewKeyring(keys, keys[0]); err != nil {
			return nil, fmt.Errorf("memberlist.encryption_keys: %w", err)
		}
	}
	return c, nil
}

// createMemberlist opens the gossip listeners and starts memberlist. Outgoing connections are
// closed when ctx ends.
func createMemberlist(ctx context.Context, c *memberlist.Config, m *metrics) (*memberlist.Memberlist, error) {
	for tries := 1; c.Transport == nil; tries++ {
		t, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{
			BindAddrs: []string{c.BindAddr}, BindPort: c.BindPort, Logger: c.Logger,
		})
		switch {
		case err == nil:
			c.Transport = startTransport(ctx, t, m)
			if c.BindPort == 0 {
				c.BindPort, c.AdvertisePort = t.GetAutoBindPort(), t.GetAutoBindPort()
			}
		// A port that the system chose for TCP may be in use for UDP, so retry in that case.
		case c.BindPort != 0 || tries == 10:
			return nil, err
		}
	}
	return memberlist.Create(c)
}

// checkReachable returns an error if the gRPC server listens on loopback but the gossip address is
// not loopback. Other members would then route requests to an address that they cannot reach.
func checkReachable(address string, gossip net.IP) error {
	host, _, _ := net.SplitHostPort(address) // The host is "" if the process has no gRPC server.
	if gossip.IsLoopback() || host != "localhost" && !net.ParseIP(host).IsLoopback() {
		return nil
	}
	return fmt.Errorf("this member is advertised at %s, but other members cannot reach its gRPC server at %s; set "+
		"-server.grpc-listen-address to a reachable address, such as :9095, or, if all members run on this machine, "+
		"set -memberlist.bind-address to 127.0.0.1:%s", gossip, address, defaultPort)
}

// advertisedIP returns the IP address at which other members can reach this process for gossip. It
// uses the first of these that exists:
//   - the configured address
//   - the bind address, unless it is a wildcard such as 0.0.0.0
//   - the machine's first private IP.
//
// Failing that, it returns an error if the machine has a public IP, and the loopback address
// otherwise.
func advertisedIP(configured, bind string) (net.IP, error) {
	if configured != "" {
		host, _, err := splitAddress(configured)
		if err != nil {
			return nil, err
		}
		address, err := net.ResolveIPAddr("ip", host)
		if err != nil {
			return nil, fmt.Errorf("resolve advertised address: %w", err)
		}
		return address.IP, nil
	}

	if ip := net.ParseIP(bind); !ip.IsUnspecified() {
		return ip, nil
	}
	private, err := sockaddr.GetPrivateIP()
	if err == nil && private != "" {
		return net.ParseIP(private), nil
	}
	if public, err := sockaddr.GetPublicIP(); err == nil && public != "" {
		return nil, fmt.Errorf("this machine has the public address %s but no private address; set "+
			"-memberlist.advertise-address to the address at which other members can reach it", public)
	}
	return net.IPv4(127, 0, 0, 1), nil
}

// withHost returns address with its host replaced by host if the original host is empty or
// unspecified, such as 0.0.0.0.
func withHost(address, host string) string {
	h, port, err := net.SplitHostPort(address)
	if err != nil {
		return address
	}
	if h == "" || net.ParseIP(h).IsUnspecified() {
		return net.JoinHostPort(host, port)
	}
	return address
}

// logAdapter is an io.Writer that forwards memberlist's log lines to slog. It also counts the
// gossip messages that memberlist drops, because the log is the only place where memberlist reports
// them. TestForeignMembersAreRejected fails if memberlist changes the wording of these log lines.
type logAdapter struct {
	log     *slog.Logger
	metrics *metrics
}

// droppedLines lists the memberlist log messages that indicate a dropped packet or stream. Each
// message fragment is paired with the "reason" label value under which the drop is counted.
var droppedLines = []struct{ text, reason string }{
	{"with unacceptable label", reasonLabel},
	{"Decrypt packet failed", reasonKey},
	{"no installed keys could decrypt", reasonKey},
	{"encryption is not configured", reasonKey},
	{"encryption is configured but", reasonKey},
	{"failed to receive and remove the stream label header", reasonMalformed},
	{"msg type", reasonMalformed},
	{"Failed to decode", reasonMalformed},
	{"cannot decode label", reasonMalformed},
	{"handler queue full", reasonOverload},
	{"Too many pending push/pull requests", reasonOverload},
}

// Write implements io.Writer. memberlist writes a line at a time.
func (a *logAdapter) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	for _, s := range droppedLines {
		if strings.Contains(text, s.text) {
			a.metrics.dropped.WithLabelValues(s.reason).Inc()
			break
		}
	}
	level := slog.LevelDebug
	if strings.Contains(text, "UDP probes failed") { // This usually indicates a firewall, which an operator must fix.
		level = slog.LevelInfo
	}
	a.log.Log(context.Background(), level, "memberlist", "text", text)
	return len(line), nil
}
