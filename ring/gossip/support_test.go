package gossip

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testNetwork is an in-memory network of hosts. It runs in a synctest bubble, where time advances
// when all goroutines are blocked.
type testNetwork struct {
	t     *testing.T
	rings ring.Config
	mtx   sync.Mutex
	// up marks the running hosts, and side assigns each host to a network partition. Both are keyed
	// by address.
	up   map[string]bool
	side map[string]int
	// noPackets drops all UDP packets. It must be set before the hosts start.
	noPackets bool
	host      map[string]*host // by address
	// records stands for the buckets. It holds the latest record of each cluster.
	records map[string]*record.Record
}

// all reports whether fn returns true for every running host.
func (w *testNetwork) all(fn func(h *host) bool) bool {
	for _, h := range w.host {
		if h.Node != nil && !fn(h) {
			return false
		}
	}
	return true
}

// host is an address and a data directory on which successive nodes run.
type host struct {
	w         *testNetwork
	name      string
	address   string
	alias     string // another address that leads back to it
	transport *memberlist.MockTransport
	dir       string
	storage   string
	clock     atomic.Int64  // nanoseconds by which the host's clock is ahead
	drain     chan struct{} // closed to stop draining
	drained   sync.WaitGroup
	manifests sync.Map // latest announced manifest version by tenant

	*Node
	log *logs
}

// newTestNetwork creates a network with the named hosts. Hosts cannot be added later.
func newTestNetwork(t *testing.T, names ...string) *testNetwork {
	w := &testNetwork{
		t: t, rings: ring.Config{ReplicationFactor: 3, HeartbeatTimeout: 30 * time.Second}, up: map[string]bool{},
		side: map[string]int{}, host: map[string]*host{}, records: map[string]*record.Record{},
	}
	var network memberlist.MockNetwork
	for i, name := range names {
		h := &host{
			w: w, name: name, address: fmt.Sprintf("127.0.0.1:%d", i+1), transport: network.NewTransport(name),
			dir: t.TempDir(), storage: "storage-" + name, log: &logs{t: t, name: name},
		}
		w.host[h.address] = h
		h.disconnect()
	}
	t.Cleanup(func() {
		for _, h := range w.host {
			if h.Node != nil {
				h.kill()
			}
		}
		w.advance(30 * time.Second) // Let memberlist's goroutines finish.
		for _, h := range w.host {
			h.stopDraining()
		}
	})
	return w
}

// at returns the host with the given name.
func (w *testNetwork) at(name string) *host {
	for _, h := range w.host {
		if h.name == name {
			return h
		}
	}
	w.t.Fatalf("no host %q", name)
	return nil
}

// reach reports whether one host can send to another.
func (w *testNetwork) reach(from, to string) bool {
	w.mtx.Lock()
	defer w.mtx.Unlock()
	return w.up[from] && w.up[to] && w.side[from] == w.side[to]
}

// partition moves the named hosts to the given side of the network. Side 0 is the default.
func (w *testNetwork) partition(side int, names ...string) {
	w.mtx.Lock()
	defer w.mtx.Unlock()
	for _, h := range w.host {
		for _, name := range names {
			if h.name == name {
				w.side[h.address] = side
			}
		}
	}
}

// disconnect takes the host off the network. Messages in flight to it are discarded, so that their
// senders do not block forever.
func (h *host) disconnect() {
	h.w.mtx.Lock()
	h.w.up[h.address] = false
	h.w.mtx.Unlock()
	h.drain = make(chan struct{})
	h.drained.Go(func() {
		for {
			select {
			case <-h.drain:
				return
			case <-h.transport.PacketCh():
			case conn := <-h.transport.StreamCh():
				conn.Close()
			}
		}
	})
}

// stopDraining stops the goroutine that disconnect started to discard messages.
func (h *host) stopDraining() {
	if h.drain == nil {
		return
	}
	close(h.drain)
	h.drained.Wait()
	h.drain = nil
}

// config returns a configuration whose join list has the first three hosts.
func (h *host) config() Config {
	c := defaults()
	c.Join = []string{"127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"}
	c.BindAddress = h.address
	c.GossipInterval, c.HeartbeatInterval = 500*time.Millisecond, 10*time.Second
	return c
}

func (h *host) self() Instance {
	return Instance{
		ID: h.name, Roles: []ring.Role{ring.RoleIngester}, Zone: "zone-" + h.name[:1],
		StorageID: h.storage, Address: h.address, HTTPAddress: h.address, Version: "test",
		Record: firstRecord("cluster"),
	}
}

// start starts a node with the given options. It does not wait for the node to join.
func (h *host) start(change ...func(c *Config, s *Instance)) *host {
	h.w.t.Helper()
	cfg, self := h.config(), h.self()
	for _, fn := range change {
		fn(&cfg, &self)
	}
	now := func() time.Time { return time.Now().Add(time.Duration(h.clock.Load())) }
	n, err := New(cfg, h.w.rings, self, h.dir, now, slog.New(h.log), prometheus.NewPedanticRegistry())
	require.NoError(h.w.t, err)
	n.instance.Transport = &hostTransport{MockTransport: h.transport, h: h}
	n.OnManifest(func(tenantID string, version uint64) { h.manifests.Store(tenantID, version) })
	h.Node = n
	h.stopDraining()
	h.w.mtx.Lock()
	h.w.up[h.address] = true
	h.w.mtx.Unlock()
	require.NoError(h.w.t, n.Service().Start(h.w.t.Context()))
	return h
}

// activate starts a node and makes it ACTIVE.
func (h *host) activate(change ...func(c *Config, s *Instance)) *host {
	h.w.t.Helper()
	h.start(change...)
	require.NoError(h.w.t, h.Activate(h.w.t.Context()))
	if h.isIngester {
		h.joinRecord()
	}
	return h
}

// firstRecord returns an open record without disks.
func firstRecord(bucketID string) *record.Record {
	return &record.Record{Cluster: record.NewClusterID(bucketID, "1"), Epoch: 1, Phase: record.Open, Factor: 3}
}

// joinRecord stands for the packages membership and peersync. It adds the host's disk to the record, passes
// the record to the reachable members, and announces the state ACTIVE.
func (h *host) joinRecord() {
	rec := cmp.Or(h.w.records[h.Cluster()], h.instance.Record)
	if rec.Find(h.storage) == nil {
		rec = rec.Next()
		d := record.Disk{StorageID: h.storage, Instance: h.instance.ID, Zone: h.instance.Zone, Ordinal: ring.NoOrdinal}
		require.NoError(h.w.t, rec.Join(d, rec.Factor))
		h.w.records[rec.Cluster] = rec
	}
	for _, peer := range h.w.host {
		if h.w.reach(h.address, peer.address) && peer.Cluster() == rec.Cluster {
			peer.SetRecord(rec)
		}
	}
	h.Update(func(m *ring.Member) { m.State = ring.Active })
}

// kill stops the node with the same effect on peers and the disk as SIGKILL.
func (h *host) kill() {
	h.disconnect()
	n := h.Node
	n.mtx.Lock()
	n.stopped = true // Open connections must not announce state that is newer than the saved disk.
	n.mtx.Unlock()
	disk := h.disk()
	h.Node = nil
	_ = n.Service().Stop()
	h.restore(disk)
}

// disk returns a snapshot of the host's ring state files, which restore can write back. A nil
// snapshot is an empty disk.
func (h *host) disk() map[string][]byte {
	files := map[string][]byte{}
	for _, name := range []string{identityName, tableName} {
		if data, err := os.ReadFile(filepath.Join(h.dir, name)); err == nil {
			files[name] = data
		}
	}
	return files
}

func (h *host) restore(files map[string][]byte) {
	h.w.t.Helper()
	for _, name := range []string{identityName, tableName} {
		require.NoError(h.w.t, os.RemoveAll(filepath.Join(h.dir, name)))
	}
	for name, data := range files {
		require.NoError(h.w.t, os.WriteFile(filepath.Join(h.dir, name), data, 0o600))
	}
}

// wipe replaces the host's disk.
func (h *host) wipe() {
	h.restore(nil)
	h.storage += "-new"
}

// stop shuts the node down cleanly.
func (h *host) stop() {
	h.w.t.Helper()
	require.NoError(h.w.t, h.Service().Stop())
	h.Node = nil
	h.disconnect()
}

// hostTransport is a memberlist transport that applies the partitions of the test network.
type hostTransport struct {
	*memberlist.MockTransport

	h *host
}

var errUnreachable = errors.New("host is unreachable")

func (c *hostTransport) WriteTo(b []byte, address string) (time.Time, error) {
	return c.WriteToAddress(b, memberlist.Address{Addr: address})
}

func (c *hostTransport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	if c.h.w.noPackets || !c.h.w.reach(c.h.address, a.Addr) {
		return time.Now(), nil // Like UDP, drop the packet without an error.
	}
	// Send asynchronously, because two hosts that send to each other would otherwise deadlock.
	packet := bytes.Clone(b)
	go c.MockTransport.WriteToAddress(packet, memberlist.Address{Addr: a.Addr})
	return time.Now(), nil
}

func (c *hostTransport) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	return c.DialAddressTimeout(memberlist.Address{Addr: address}, timeout)
}

func (c *hostTransport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if a.Addr == c.h.alias {
		a.Addr = c.h.address
	}
	if !c.h.w.reach(c.h.address, a.Addr) {
		return nil, errUnreachable
	}
	return c.MockTransport.DialAddressTimeout(memberlist.Address{Addr: a.Addr}, timeout)
}

// eventually advances time until condition holds, and fails the test after five simulated minutes.
func (w *testNetwork) eventually(description string, condition func() bool) {
	w.t.Helper()
	for deadline := time.Now().Add(5 * time.Minute); !condition(); {
		if time.Now().After(deadline) {
			w.t.Fatalf("timed out waiting until %s", description)
		}
		w.advance(50 * time.Millisecond)
	}
}

// advance advances simulated time by d and waits until all goroutines are blocked.
func (w *testNetwork) advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// logs is a slog.Handler that records the log lines of one host.
type logs struct {
	t    *testing.T
	name string
	mtx  sync.Mutex
	text []string
}

func (l *logs) Enabled(context.Context, slog.Level) bool { return true }

func (l *logs) Handle(_ context.Context, r slog.Record) error {
	line := r.Level.String() + " " + r.Message
	r.Attrs(func(a slog.Attr) bool {
		line += " " + a.String()
		return true
	})
	l.mtx.Lock()
	defer l.mtx.Unlock()
	l.text = append(l.text, line)
	if testing.Verbose() && r.Level > slog.LevelDebug {
		l.t.Log(time.Now().Format("04:05.000"), l.name, line)
	}
	return nil
}

func (l *logs) WithAttrs([]slog.Attr) slog.Handler { return l }
func (l *logs) WithGroup(string) slog.Handler      { return l }

// has reports whether a line with the text was logged.
func (l *logs) has(text string) bool {
	l.mtx.Lock()
	defer l.mtx.Unlock()
	for _, line := range l.text {
		if strings.Contains(line, text) {
			return true
		}
	}
	return false
}
