package gossip

import (
	"context"
	"encoding/binary"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/settings/secret"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
)

// hungStreamTimeout expires only if the code under test waits for an unresponsive connection.
const hungStreamTimeout = time.Minute

// TestOverLoopback uses real sockets, hostnames in the join list, and a peer that accepts
// connections but never responds.
func TestOverLoopback(t *testing.T) {
	unresponsive, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer unresponsive.Close()
	rec := firstRecord("bucket")
	for _, id := range []string{"a", "b"} {
		require.NoError(t, rec.Join(record.Disk{StorageID: id, Instance: id + "-0", Zone: id}, 3))
	}
	log := &logs{t: t}
	start := func(id string, join ...string) *Node {
		cfg := defaults()
		cfg.BindAddress, cfg.Join, cfg.EncryptionKeys = "127.0.0.1:0", join, secret.Text(testKey(32, "k"))
		cfg.GossipInterval = 20 * time.Millisecond
		self := Instance{
			ID: id + "-0", Roles: []ring.Role{ring.RoleIngester}, Zone: id, StorageID: id, Address: ":9095",
			HTTPAddress: "0.0.0.0:9009", Record: rec,
			LookupIP: func(_ context.Context, _, host string) ([]net.IP, error) {
				if host != "localhost" && host != "127.0.0.1" {
					return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
				}
				return []net.IP{net.IPv4(127, 0, 0, 1)}, nil
			},
		}
		n, err := New(cfg, ring.Config{}, self, t.TempDir(), time.Now, slog.New(log), prometheus.NewRegistry())
		require.NoError(t, err)
		n.streamTimeout = hungStreamTimeout
		require.NoError(t, n.Service().Start(t.Context()))
		t.Cleanup(func() { require.NoError(t, n.Service().Stop()) })
		return n
	}
	alone := start("c", unresponsive.Addr().String())
	joining, err := unresponsive.Accept()
	require.NoError(t, err)
	defer joining.Close()
	_, err = joining.Read(make([]byte, 1)) // The dial has returned, so its cancellation cannot end the connection.
	require.NoError(t, err)
	require.NoError(t, alone.Service().Stop())
	require.True(t, log.has("joining a member failed"))
	require.False(t, log.has("i/o timeout"), "an unresponsive peer must not delay shutdown")

	seed := start("a")
	require.NoError(t, seed.Activate(t.Context()))
	require.Equal(t, "127.0.0.1:9095", seed.Self().Address, "the host is filled in")
	require.Equal(t, "127.0.0.1:9009", seed.Self().HTTPAddress)
	_, port, err := net.SplitHostPort(seed.MemberlistPage().Address)
	require.NoError(t, err)

	second := start("b", unresponsive.Addr().String(), "localhost:"+port, "no-such-name.localhost:7946")
	require.NoError(t, second.Activate(t.Context()))
	require.Nil(t, second.lastJoin.Load(), "activation must not wait until the unresponsive peer ends the round")
	for _, n := range []*Node{seed, second} {
		n.Update(func(m *ring.Member) { m.State = ring.Active })
	}
	for {
		changed := seed.Changed()
		if len(seed.Ring().Members(ring.RoleIngester)) == 2 {
			break
		}
		<-changed
	}
}

// A host without a key starts several messages of nearly the maximum size and never finishes them.
func TestUnfinishedMessagesAreLimited(t *testing.T) {
	cfg := defaults()
	cfg.BindAddress, cfg.EncryptionKeys = "127.0.0.1:0", secret.Text(testKey(32, "k"))
	self := Instance{ID: "a-0", Roles: []ring.Role{ring.RoleIngester}, Zone: "a", StorageID: "a", Address: ":9095"}
	n, err := New(cfg, ring.Config{}, self, t.TempDir(), time.Now, slog.New(slog.DiscardHandler),
		prometheus.NewRegistry())
	require.NoError(t, err)
	require.NoError(t, n.Service().Start(t.Context()))
	defer func() { require.NoError(t, n.Service().Stop()) }()

	const encryptedMessageType, size = 10, 16 << 20
	unfinished := append(binary.BigEndian.AppendUint32([]byte{encryptedMessageType}, size+1), make([]byte, size)...)
	evicted := func() bool { return testutil.ToFloat64(n.metrics.dropped.WithLabelValues(reasonOverload)) > 0 }
	// A slow machine may need further connections, because each one times out after streamTimeout.
	for i := 0; i < 40 && !evicted(); i++ {
		conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", n.MemberlistPage().Address)
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		require.NoError(t, memberlist.AddLabelHeaderToStream(conn, cfg.ClusterLabel))
		_, _ = conn.Write(unfinished) // The write fails if this connection is evicted.
	}
	require.True(t, evicted())
}

// TestSeedThatJoinsItself covers the common setup in which all members, including the seed, have
// the same join list.
func TestSeedThatJoinsItself(t *testing.T) {
	free, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	_, port, err := net.SplitHostPort(free.Addr().String())
	require.NoError(t, err)
	require.NoError(t, free.Close())
	cfg := defaults()
	cfg.BindAddress, cfg.Join = "127.0.0.1:"+port, []string{"localhost:" + port}
	log := &logs{t: t}
	n, err := New(cfg, ring.Config{}, Instance{ID: "seed", StorageID: "s", Roles: []ring.Role{ring.RoleIngester}},
		t.TempDir(), time.Now, slog.New(log), nil)
	require.NoError(t, err)
	require.NoError(t, n.Service().Start(t.Context()))
	defer func() { require.NoError(t, n.Service().Stop()) }()

	require.NoError(t, n.Activate(t.Context()))
	round := n.lastJoin.Load()
	require.Positive(t, round.total)
	require.Empty(t, round.missing, "the member must recognize its own address")
	require.False(t, log.has("push/pull"), "the member must not connect to itself")
}

// TestUnreachableGRPCAddressFailsStartup checks that a member does not start gossiping if other
// members could not reach its gRPC server.
func TestUnreachableGRPCAddressFailsStartup(t *testing.T) {
	for _, tc := range []struct {
		grpc, gossip string
		rejected     bool
	}{
		{"127.0.0.1:9095", "10.1.2.3", true},
		{"localhost:9095", "10.1.2.3", true},
		{"[::1]:9095", "fd00::1", true},
		{"127.0.0.1:9095", "127.0.0.1", false},
		{":9095", "10.1.2.3", false},
		{"10.1.2.3:9095", "10.1.2.3", false},
		{"ingester-0:9095", "10.1.2.3", false},
		{"", "10.1.2.3", false},
	} {
		err := checkReachable(tc.grpc, net.ParseIP(tc.gossip))
		if !tc.rejected {
			require.NoError(t, err, tc.grpc)
			continue
		}
		require.ErrorContains(t, err, "set -server.grpc-listen-address", tc.grpc)
	}
	cfg := defaults()
	cfg.BindAddress, cfg.AdvertiseAddress = "127.0.0.1:0", "10.1.2.3"
	n, err := New(cfg, ring.Config{}, Instance{ID: "a", StorageID: "a", Address: "127.0.0.1:9095"}, t.TempDir(),
		time.Now, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	require.ErrorContains(t, n.Service().Start(t.Context()), "cannot reach its gRPC server at 127.0.0.1:9095")
}

func TestOwnLoopbackAddress(t *testing.T) {
	for _, tc := range []struct {
		bind, address string
		want          bool
	}{
		{"127.0.0.1:7946", "127.0.0.1:7946", true},
		{"127.0.0.1:7946", "[::1]:7946", true},
		{"0.0.0.0:7946", "127.0.0.2:7946", true},
		{"127.0.0.1:7946", "127.0.0.2:7946", false},
		{"127.0.0.1:7946", "127.0.0.1:7947", false},
	} {
		n := &transport{process: &process{cfg: Config{BindAddress: tc.bind}}, port: 7946}
		require.Equal(t, tc.want, n.isSelf(tc.address), "%+v", tc)
	}
}

func TestAdvertisedAddress(t *testing.T) {
	for _, tc := range []struct{ configured, bind, want string }{
		{"", "10.1.2.3", "10.1.2.3"},
		{"", "::1", "::1"},
		{"10.9.9.9", "0.0.0.0", "10.9.9.9"},
		{"10.9.9.9:1234", "0.0.0.0", "10.9.9.9"},
		{"localhost", "0.0.0.0", "127.0.0.1"},
	} {
		ip, err := advertisedIP(tc.configured, tc.bind)
		require.NoError(t, err)
		require.Equal(t, tc.want, ip.String())
	}
	require.Equal(t, "10.0.0.1:80", withHost(":80", "10.0.0.1"))
	require.Equal(t, "[::1]:80", withHost("[::]:80", "::1"))
	require.Equal(t, "name:80", withHost("name:80", "10.0.0.1"))
}
