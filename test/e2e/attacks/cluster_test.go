package attacks

import (
	"context"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

const (
	clusterKey      = "the key of the cluster: 32 bytes"
	otherClusterKey = "a different key, also 32 bytes.."
)

func clusterKeysFlag(keys ...string) string {
	var encoded []string
	for _, key := range keys {
		encoded = append(encoded, base64.StdEncoding.EncodeToString([]byte(key)))
	}
	return "-memberlist.encryption-keys=" + strings.Join(encoded, ",")
}

// startZones starts a cluster with one process in each of three zones.
func startZones(t *testing.T, keys ...string) *cluster.Cluster {
	t.Helper()
	cfg := cluster.Config{
		Binary: duramenBinary, Dir: t.TempDir(), Args: []string{clusterKeysFlag(keys...), "-own-metrics.enabled=false"},
	}
	for _, zone := range []string{"a", "b", "c"} {
		cfg.Members = append(cfg.Members, cluster.Member{Name: zone + "-0", Target: "all", Zone: zone})
	}
	c, err := cluster.New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() {
		c.Close()
		require.Empty(t, c.FaultsInLogs())
	})

	ctx, cancel := context.WithTimeout(t.Context(), processtest.StartTimeout)
	defer cancel()
	require.NoError(t, c.Start(ctx, c.Nodes...))
	awaitSpareZone(t, c)
	return c
}

// awaitSpareZone waits until every member reports that a zone can be restarted.
func awaitSpareZone(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	for _, n := range c.Nodes {
		api := victimClient(t, n.URL())
		poll.Until(t, func() bool {
			r, err := api.Get(t.Context(), "/api/v1/cluster")
			return err == nil && strings.Contains(r.Body, `"spare_zones":1`)
		}, processtest.StartTimeout, 50*time.Millisecond)
	}
}

func victimClient(t *testing.T, url string) *client.Client {
	t.Helper()
	c := client.Duramen(url, "victim")
	t.Cleanup(c.CloseIdle)
	return c
}

// writeSalary writes one sample of the series "salary".
func writeSalary(ctx context.Context, c *client.Client, at int64) error {
	raw, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
		Labels:  []prompb.Label{{Name: "__name__", Value: "salary"}},
		Samples: []prompb.Sample{{Timestamp: at, Value: 1}},
	}}}).Marshal()
	if err != nil {
		return err
	}
	r, err := c.Push(ctx, client.V1, raw)
	if err == nil && !r.OK() {
		err = fmt.Errorf("write failed with status %d: %s", r.Status, r.Body)
	}
	return err
}

func inRing(t *testing.T, n *cluster.Node, id string) bool {
	t.Helper()
	r, err := victimClient(t, n.URL()).Get(t.Context(), "/api/v1/cluster")
	require.NoError(t, err)
	require.True(t, r.OK(), r.Body)
	return strings.Contains(r.Body, `"`+id+`"`)
}

// tlsTunnel returns the address of a plaintext listener that forwards to address over TLS. It lets
// the same gRPC client attack with any certificate. The tunnel does not verify the server, so only the
// server can reject the connection. It presents a certificate for key, or none if key is empty.
func tlsTunnel(t *testing.T, address, key string) string {
	t.Helper()
	dialer := &tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}}}
	if key != "" {
		// This repeats the key derivation, so that the test also detects a change of the protocol.
		seed, err := hkdf.Key(sha256.New, []byte(key), nil, "duramen grpc ed25519 v1", ed25519.SeedSize)
		require.NoError(t, err)
		private, template := ed25519.NewKeyFromSeed(seed), &x509.Certificate{}
		certificate, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
		require.NoError(t, err)
		dialer.Config.Certificates = []tls.Certificate{{Certificate: [][]byte{certificate}, PrivateKey: private}}
	}

	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var running sync.WaitGroup
	t.Cleanup(func() {
		_ = l.Close()
		running.Wait()
	})
	forward := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		_ = to.Close()
	}
	running.Go(func() {
		for {
			plain, err := l.Accept()
			if err != nil {
				return
			}
			secure, err := dialer.DialContext(t.Context(), "tcp", address)
			if err != nil {
				_ = plain.Close()
				continue
			}
			running.Go(func() { forward(plain, secure) })
			running.Go(func() { forward(secure, plain) })
		}
	})
	return l.Addr().String()
}

// plaintextPool returns a new pool. Each attack needs its own, because a pool does not connect again
// to a peer that has just failed.
func plaintextPool(t *testing.T) *grpcpool.Pool {
	t.Helper()
	pool, err := grpcpool.New(grpcpool.Config{SilenceTimeout: time.Minute}, nil, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, pool.Close()) })
	return pool
}

func stealMetricNames(t *testing.T, address string) ([]string, error) {
	t.Helper()
	names, _, err := rpc.NewReadClient(plaintextPool(t), nil).Reader(address, "").LabelValues(
		t.Context(), "victim", ingesterapi.PinnedManifest{}, 0, math.MaxInt64, "__name__", nil)
	return names, err
}

func forgeSample(t *testing.T, address string) error {
	t.Helper()
	push := rpc.NewClient(plaintextPool(t))
	defer push.Close()
	var batch ingesterapi.Batch
	batch.Add(0, labels.FromStrings("__name__", "forged"), []ingesterapi.Float{{T: client.Now(), V: 1}}, nil, nil)
	done := make(chan error, 1)
	push.Peer(address, "").Send(t.Context(), "victim", &batch, func(_ *ingesterapi.PushResult, err error) {
		done <- err
	})
	return <-done
}

func listAllQueries(t *testing.T, address, member string) error {
	t.Helper()
	request, err := json.Marshal(memberrpc.Request{Member: member, Method: "heavy-queries"})
	require.NoError(t, err)
	_, err = plaintextPool(t).Exchange(t.Context(), address, memberrpc.GRPCMethod, request)
	return err
}

// forgedRing returns a valid Members/Exchange request that adds the ingester "forged-0". It reads the
// cluster's ID hash from address, which must accept the connection.
func forgedRing(t *testing.T, address string) []byte {
	t.Helper()
	state, err := rpc.ExchangeMembers(t.Context(), plaintextPool(t), address, nil)
	require.NoError(t, err)
	entries, err := json.Marshal(map[string][]ring.Entry{"entries": {ring.MemberEntry(ring.Member{
		ID: "forged-0", Roles: []ring.Role{ring.RoleIngester}, Zone: "a", Ordinal: 1, StorageID: "forged",
		Address: "127.0.0.1:1", State: ring.Active, Epoch: 1, Counter: 1, Heartbeat: client.Now(),
	})}})
	require.NoError(t, err)
	const hashBytes = 8
	return slices.Concat(state[:hashBytes], entries)
}

// requireGRPCAttacks runs all attacks against node n through address. It requires that they all
// succeed, or that they all fail and have no effect. Connections to trusted must be accepted.
func requireGRPCAttacks(t *testing.T, n *cluster.Node, address, trusted string, succeed bool) {
	t.Helper()
	names, readErr := stealMetricNames(t, address)
	_, exchangeErr := rpc.ExchangeMembers(t.Context(), plaintextPool(t), address, forgedRing(t, trusted))
	for attack, err := range map[string]error{
		"read labels": readErr, "forge a member": exchangeErr,
		"forge a sample": forgeSample(t, address), "list queries": listAllQueries(t, address, n.Member.Name),
	} {
		require.Equal(t, succeed, err == nil, "%s: %v", attack, err)
	}

	require.Equal(t, succeed, slices.Contains(names, "salary"))
	require.Equal(t, succeed, inRing(t, n, "forged-0"))
	stored, err := stealMetricNames(t, trusted)
	require.NoError(t, err)
	require.Equal(t, succeed, slices.Contains(stored, "forged"))
}

// storeSalary writes a sample and waits until the ingester at the trusted address has it.
func storeSalary(t *testing.T, n *cluster.Node, trusted string) {
	t.Helper()
	require.NoError(t, writeSalary(t.Context(), victimClient(t, n.URL()), client.Now()))
	poll.Until(t, func() bool {
		names, err := stealMetricNames(t, trusted)
		return err == nil && slices.Contains(names, "salary")
	}, time.Minute, 50*time.Millisecond)
}

// launchIntruder starts a member without access to the bucket that tries to join c by gossip.
func launchIntruder(t *testing.T, c *cluster.Cluster, name string, keys ...string) *cluster.Node {
	t.Helper()
	n, err := c.Add(cluster.Member{Name: name, Target: "distributor", Zone: "x", Args: []string{
		clusterKeysFlag(keys...), "-bucket.filesystem.directory=" + t.TempDir(),
	}})
	require.NoError(t, err)
	require.NoError(t, c.Launch(n))
	return n
}

// TestClusterWithoutKeysIsOpen shows that the attacks in this file work if nothing stops them.
func TestClusterWithoutKeysIsOpen(t *testing.T) {
	t.Parallel()
	c := startZones(t)
	n := c.Nodes[0]
	storeSalary(t, n, n.RPC())

	intruder := launchIntruder(t, c, "intruder-0")
	poll.Until(t, func() bool { return inRing(t, n, "intruder-0") }, time.Minute, 50*time.Millisecond)
	intruder.Kill()
	requireGRPCAttacks(t, n, n.RPC(), n.RPC(), true)
}

func TestClusterKeyStopsGRPCAndGossipAttacks(t *testing.T) {
	t.Parallel()
	c := startZones(t, clusterKey)
	n := c.Nodes[0]
	api, trusted := victimClient(t, n.URL()), tlsTunnel(t, n.RPC(), clusterKey)
	storeSalary(t, n, trusted)
	metric := func(name string, fragments ...string) float64 {
		value, err := api.Metric(t.Context(), name, fragments...)
		require.NoError(t, err)
		return value
	}

	for name, address := range map[string]string{
		"plaintext":       n.RPC(),
		"TLS without key": tlsTunnel(t, n.RPC(), ""),
		"TLS wrong key":   tlsTunnel(t, n.RPC(), otherClusterKey),
	} {
		t.Run(name, func(t *testing.T) {
			before := metric("duramen_grpc_handshake_failures_total")
			requireGRPCAttacks(t, n, address, trusted, false)
			require.Greater(t, metric("duramen_grpc_handshake_failures_total"), before)
		})
	}
	require.Contains(t, n.LogTail(1<<20), "gRPC handshake failed")

	for name, keys := range map[string][]string{"no-key-0": nil, "wrong-key-0": {otherClusterKey}} {
		dropped := func() float64 { return metric("duramen_ring_dropped_messages_total", `reason="encryption_key"`) }
		before := dropped()
		intruder := launchIntruder(t, c, name, keys...)
		// After a second attempt, the first attempt has certainly ended.
		poll.Until(t, func() bool { return dropped() >= before+2 }, time.Minute, 50*time.Millisecond)
		require.False(t, inRing(t, n, name))
		intruder.Kill()
	}

	// Only the key distinguishes this client from the rejected TLS clients.
	requireGRPCAttacks(t, n, trusted, trusted, true)
}

// TestKeyRotationRevokesOldKeyWithoutFailedRequests follows the documented rotation: three rolling
// restarts, while a client writes and queries through a member that is not restarting.
func TestKeyRotationRevokesOldKeyWithoutFailedRequests(t *testing.T) {
	t.Parallel()
	oldKey, newKey := clusterKey, otherClusterKey
	c := startZones(t, oldKey)
	first, written := client.Now()-10*time.Minute.Milliseconds(), int64(0)
	writeAndQuery := func(api *client.Client) error {
		if err := writeSalary(t.Context(), api, first+written); err != nil {
			return err
		}
		written++
		series, err := api.Samples(t.Context(), "salary", client.Now(), time.Hour.Milliseconds())
		if err == nil && (len(series) != 1 || int64(len(series[0].Values)) != written) {
			err = fmt.Errorf("the query did not return all %d acknowledged samples", written)
		}
		return err
	}

	for _, keys := range [][]string{{oldKey, newKey}, {newKey, oldKey}, {newKey}} {
		for i, n := range c.Nodes {
			api := victimClient(t, c.Nodes[(i+1)%len(c.Nodes)].URL())
			stopLoad := repeatUntilStopped(t, func() error { return writeAndQuery(api) })
			require.NoError(t, n.Terminate(time.Minute))
			spec := c.Spec(n)
			spec.Args = append(spec.Args, clusterKeysFlag(keys...))
			n.Process = processtest.Start(t, spec)
			awaitSpareZone(t, c)
			require.NoError(t, stopLoad(), "restart of %s with keys %q", n.Member.Name, keys)
		}
	}
	t.Logf("%d writes and queries succeeded", written)

	_, err := stealMetricNames(t, tlsTunnel(t, c.Nodes[0].RPC(), oldKey))
	require.Error(t, err)
	_, err = stealMetricNames(t, tlsTunnel(t, c.Nodes[0].RPC(), newKey))
	require.NoError(t, err)
}

// repeatUntilStopped calls request in the background until it fails or stop is called. stop returns
// the error of the failed request.
func repeatUntilStopped(t *testing.T, request func() error) (stop func() error) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() {
		var err error
		for tick := time.Tick(20 * time.Millisecond); err == nil && ctx.Err() == nil; <-tick {
			err = request()
		}
		result <- err
	}()
	return func() error {
		cancel()
		return <-result
	}
}
