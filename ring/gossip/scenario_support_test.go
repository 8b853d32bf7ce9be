package gossip

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/distributor/replication"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/fanout"
	"github.com/duramendb/duramen/ring"
)

// scenario simulates one or two clusters with random faults. Each member writes with the real
// replicator and queries with the real fan-out. An ingester's storage is a set of numbered samples.
type scenario struct {
	*testNetwork

	rnd        *rand.Rand // selects the faults; traffic and gossip use separate generators
	trafficRnd *rand.Rand
	clusters   []*cluster
	spare      []*host // hosts without a member
	wake       []networkStart

	mu        sync.Mutex          // needed because abandoned RPCs keep running in the background
	rpc       map[string]int      // like testNetwork.side, but for RPCs; guarded by mu
	listeners map[string]*process // RPC servers by address; guarded by mu
	samples   int                 // total across all clusters
	steps     []string
}

// networkStart is the time at which a newly started host gets network access.
type networkStart struct {
	host *host
	at   time.Time
}

// cluster is a set of members and the record of the samples written to them.
type cluster struct {
	name       string
	join       []string
	members    []*member
	next       int           // ordinal of the next ingesters
	acked      map[int]int64 // acknowledgment time of each sample, in Unix milliseconds
	sent       map[int]bool
	lossyZones map[string]bool // zones in which a disk has lost samples
}

// disk holds a member's ring state files and its samples with their arrival times.
type disk struct {
	storage string
	files   map[string][]byte
	samples map[int]int64
}

func (d disk) copied() disk { return disk{d.storage, maps.Clone(d.files), maps.Clone(d.samples)} }

// process is one run of a member.
type process struct {
	*Node

	m *member
}

type member struct {
	s        *scenario
	c        *cluster
	id, zone string // zone is "" for a member that is a distributor and querier
	disk     disk
	boot     int
	at       *host // nil while it is down
	cancel   context.CancelFunc
	active   chan struct{} // closed when Activate has returned
	writes   *replication.Replicator
	reads    *fanout.Fanout
}

var discard = slog.New(slog.DiscardHandler)

func newScenario(t *testing.T, seed uint64) *scenario {
	s := &scenario{
		rnd:        rand.New(rand.NewPCG(seed, 1)),
		trafficRnd: rand.New(rand.NewPCG(seed, 2)),
		rpc:        map[string]int{},
		listeners:  map[string]*process{},
	}
	var names []string
	for i := range 20 {
		names = append(names, fmt.Sprintf("host-%d", i+1))
	}
	s.testNetwork = newTestNetwork(t, names...)
	for _, name := range names {
		s.spare = append(s.spare, s.testNetwork.at(name))
	}
	for i := range 1 + s.rnd.IntN(2) {
		c := &cluster{
			name:       fmt.Sprintf("cluster-%d", i+1),
			acked:      map[int]int64{},
			sent:       map[int]bool{},
			lossyZones: map[string]bool{},
		}
		s.clusters = append(s.clusters, c)
		for j := range 3 {
			c.join = append(c.join, s.spare[j].address)
		}
		s.grow(c)
		front := &member{s: s, c: c, id: "front", disk: s.newDisk()}
		c.members = append(c.members, front)
		s.start(front, s.takeSpare())
	}
	return s
}

// grow adds an ingester to each zone.
func (s *scenario) grow(c *cluster) {
	for _, zone := range []string{"a", "b", "c"} {
		m := &member{s: s, c: c, id: fmt.Sprintf("%s-%d", zone, c.next), zone: zone, boot: 1}
		m.disk = s.newDisk()
		c.members = append(c.members, m)
		h := s.takeSpare()
		if c.next > 0 && s.rnd.IntN(3) == 0 { // As in a pod, the network may come up after the process.
			s.partition(7, h.name)
			s.setRPCSide(h.address, 7)
			s.wake = append(s.wake, networkStart{h, time.Now().Add(time.Duration(s.rnd.IntN(20)) * time.Second)})
		}
		s.start(m, h)
	}
	c.next++
}

func (s *scenario) newDisk() disk {
	return disk{storage: fmt.Sprintf("disk-%x", s.rnd.Uint64()), samples: map[int]int64{}}
}

func (s *scenario) takeSpare() *host {
	h := s.spare[0]
	s.spare = s.spare[1:]
	return h
}

// start runs a member on a host and does not wait until it is ACTIVE.
func (s *scenario) start(m *member, h *host) {
	h.restore(m.disk.files)
	bucket := m.c.name
	if m.zone == "" {
		bucket = "" // Only ingesters have a bucket.
	}
	h.start(withBucket(bucket, s.joinList(m.c)...), func(_ *Config, self *Instance) {
		self.ID, self.StorageID = m.id, m.disk.storage
		if m.zone == "" {
			self.Zone, self.Roles = "", []ring.Role{ring.RoleDistributor, ring.RoleQuerier}
			return
		}
		self.Zone, self.BootID = "zone-"+m.zone, strconv.Itoa(m.boot)
	})
	var writes replication.Config
	writes.SeriesCacheBytes, writes.MaxInflightBytes = 1<<20, 1<<30
	writes.PushTimeout = time.Second
	v := view{h.Node, s, h.address}
	m.writes = replication.New(writes, v, v, m, time.Now, nil)
	m.reads = fanout.New(v, v, "zone-"+m.zone, time.Now, discard, nil)
	m.reads.QuorumWait = time.Second
	m.at = h
	s.mu.Lock()
	s.listeners[h.address] = &process{h.Node, m}
	s.mu.Unlock()
	ctx, cancel := context.WithCancel(s.t.Context())
	m.cancel, m.active = cancel, make(chan struct{})
	go func() {
		defer close(m.active)
		_ = h.Activate(ctx) // Activate fails only if the member is stopped.
	}()
}

// joinList returns the addresses of up to three running members. It sometimes adds the original
// seed addresses, which may be stale.
//
// It always adds them if most of the listed members are new ingesters. Such a list can start a second
// ring, which is a known limit: see docs/concepts/durability.md.
func (s *scenario) joinList(c *cluster) (join []string) {
	newIngesters := 0
	for _, m := range c.running() {
		if m.at != nil && len(join) < 3 {
			join = append(join, m.at.address)
			if self := m.at.Self(); m.zone != "" && (self.Fresh || self.Unintroduced) {
				newIngesters++
			}
		}
	}
	if len(join) < 3 || s.rnd.IntN(4) == 0 || 2*newIngesters > len(join) {
		join = append(join, c.join...)
	}
	return join
}

// stop stops or kills a member and returns its host.
func (s *scenario) stop(m *member, sudden bool) *host {
	h := m.at
	s.mu.Lock()
	delete(s.listeners, h.address)
	s.mu.Unlock()
	m.cancel()
	<-m.active
	if err := m.writes.Close(); err != nil {
		s.t.Error(err)
	}
	if err := m.reads.Close(); err != nil {
		s.t.Error(err)
	}
	if sudden {
		h.kill()
	} else {
		h.stop()
	}
	m.disk.files, m.at = h.disk(), nil
	return h
}

// running returns the members of the cluster that are running.
func (c *cluster) running() (all []*member) {
	for _, m := range c.members {
		if m.at != nil {
			all = append(all, m)
		}
	}
	return all
}

// call returns the process that serves RPCs at address, or nil if none is reachable from the
// address from.
func (s *scenario) call(from, address string) *process {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rpc[from] != s.rpc[address] {
		return nil
	}
	return s.listeners[address]
}

// exchange simulates the RPC with which two processes exchange their ring tables.
func (s *scenario) exchange(n *Node, from, address string) error {
	other := s.call(from, address)
	if other == nil {
		return ingesterapi.ErrUnreachable
	}
	other.MergeRemoteState(n.LocalState())
	n.MergeRemoteState(other.LocalState())
	return nil
}

// view implements fanout.Rings, replication.Peers and fanout.Members for one process.
type view struct {
	*Node

	s       *scenario
	address string
}

func (v view) Exchange(_ context.Context, m ring.Member) error {
	return v.s.exchange(v.Node, v.address, m.Address)
}

func (v view) Peer(to ring.Member) replication.Peer { return call{from: v, to: to} }

func (v view) Member(to ring.Member) fanout.Member { return call{from: v, to: to} }

// Failing implements fanout.Members.
func (view) Failing(ring.Member) bool { return false }

// IngestionTenantShardSize implements replication.Limits.
func (m *member) IngestionTenantShardSize(string) int { return 0 }

// call is a simulated RPC client for one ingester.
type call struct {
	fanout.Member // nil, so the methods that scenarios do not use panic

	from view
	to   ring.Member
}

// target returns the process at the ingester's address if it is reachable and has the expected
// identity.
func (c call) target() (*process, error) {
	other := c.from.s.call(c.from.address, c.to.Address)
	if other == nil || other.Identity() != c.to.Identity() {
		return nil, errkind.Wrap(errkind.Unavailable, ingesterapi.ErrUnreachable)
	}
	return other, nil
}

// Send implements replication.Peer.
func (c call) Send(_ context.Context, _ string, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
	other, err := c.target()
	if err == nil {
		err = other.CheckWritable()
	}
	if err != nil {
		if other := c.from.s.call(c.from.address, c.to.Address); other != nil && other.Identity() != c.to.Identity() {
			// A different ingester at the address indicates a stale ring.
			_ = c.from.Exchange(context.Background(), c.to)
		}
		done(nil, err)
		return
	}
	other.m.store(b.Series)
	done(&ingesterapi.PushResult{
		TSDBEpoch: 1, Floats: len(b.Floats), Refs: make([]uint64, len(b.Series)), Forgotten: other.Forgotten(),
	}, nil)
}

func (m *member) store(series []ingesterapi.Series) {
	m.s.mu.Lock()
	defer m.s.mu.Unlock()
	for i := range series {
		n, _ := strconv.Atoi(series[i].Labels.Get("i"))
		m.disk.samples[n] = time.Now().UnixMilli()
	}
}

func (c call) Plan(context.Context, string, ingesterapi.PinnedManifest, int64, int64) (ingesterapi.Coverage, error) {
	other, err := c.target()
	if err != nil {
		return ingesterapi.Coverage{}, err
	}
	return ingesterapi.Coverage{Floor: math.MinInt64, RingDigest: other.Digest()}, nil
}

func (c call) LabelValues(
	_ context.Context, _ string, _ ingesterapi.PinnedManifest, mint, _ int64, _ string, _ *storage.LabelHints,
	_ ...*labels.Matcher,
) (values []string, held ingesterapi.Coverage, err error) {
	other, err := c.target()
	if err != nil {
		return nil, held, err
	}
	c.from.s.mu.Lock()
	defer c.from.s.mu.Unlock()
	for i, at := range other.m.disk.samples {
		if at >= mint {
			values = append(values, strconv.Itoa(i))
		}
	}
	return values, ingesterapi.Coverage{Floor: math.MinInt64, RingDigest: other.Digest()}, nil
}

// write sends a sample through a member of each cluster.
func (s *scenario) write() {
	for _, c := range s.clusters {
		living := c.running()
		if len(living) == 0 {
			continue
		}
		s.samples++
		i, now := s.samples, time.Now().UnixMilli()
		c.sent[i] = true
		b := &ingesterapi.Batch{
			Floats: []ingesterapi.Float{{T: now, V: 1}},
			Series: []ingesterapi.Series{{Labels: labels.FromStrings("i", strconv.Itoa(i)), FloatsEnd: 1}},
		}
		var r ingesterapi.PushResult
		if err := living[s.trafficRnd.IntN(len(living))].writes.Push(s.t.Context(), "t", b, &r); err == nil {
			c.acked[i] = now
		}
	}
}

// query reads all samples since from through member m. It fails the test if a sample is missing
// without a warning or belongs to another cluster.
func (s *scenario) query(m *member, from int64) error {
	q, _, err := m.reads.ChunkQuerier(s.t.Context(), "t", ingesterapi.PinnedManifest{Cut: math.MinInt64},
		from, math.MaxInt64)
	if err != nil {
		return err
	}
	defer q.Close()
	missing := maps.Clone(m.c.acked)
	values, warnings, err := q.LabelValues(s.t.Context(), "i", nil)
	if err != nil {
		return err
	}
	for _, v := range values {
		i, _ := strconv.Atoi(v)
		delete(missing, i)
		if !m.c.sent[i] {
			s.t.Fatalf("%s of %s has sample %d of another cluster, after:\n%s",
				m.id, m.c.name, i, strings.Join(s.steps, "\n"))
		}
	}
	maps.DeleteFunc(missing, func(_ int, at int64) bool { return at < from })
	if len(missing) > 0 && len(warnings) == 0 {
		s.note("%s of %s lacks %v", m.id, m.c.name, slices.Sorted(maps.Keys(missing)))
		s.t.Fatalf("a query missed samples without a warning:\n%s\n%s",
			strings.Join(s.steps, "\n"), m.c.describeRings())
	}
	return nil
}

// describeRings lists the join list and the ring of each running member. A seed does not determine the
// timing of gossip, so a failure may not be repeatable.
func (c *cluster) describeRings() string {
	var b strings.Builder
	for _, m := range c.running() {
		fmt.Fprintf(&b, "%s on %s joins %v and knows:\n", m.id, m.at.name, m.at.cfg.Join)
		for _, e := range m.at.Ring().Ingesters() {
			fmt.Fprintf(&b, "  %s %s run=%s epoch=%d counter=%d saved=%d lost=%d unintroduced=%t\n",
				e.ID, e.State, e.RunID, e.Epoch, e.Counter, e.SavedCounter, e.LostBefore, e.Unintroduced)
		}
	}
	return b.String()
}
