package replication

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
	"github.com/duramendb/duramen/test/ringtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var _ distributor.CachingPusher = (*Replicator)(nil)

// store is a fake ingester without a TSDB. It records the samples that it receives by series
// labels, and detects samples that are sent for the wrong series.
type store struct {
	mu          sync.Mutex
	incarnation uint64
	nextRef     uint64
	byRef       map[uint64]string
	byLabels    map[string]uint64
	held        map[string]map[int64]int // number of times each sample was received
	metadata    map[string]bool
	wrong       []string // samples that were received for the wrong series
	byReference int

	rejects func(series string, t int64) bool
}

func newStore(epoch uint64) *store {
	s := &store{held: map[string]map[int64]int{}, metadata: map[string]bool{}}
	s.reopen(epoch)
	return s
}

// reopen starts a new TSDB epoch. All references become invalid, and are reused for other series.
func (s *store) reopen(epoch uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.incarnation, s.nextRef = epoch, epoch%7+1
	s.byRef, s.byLabels = map[uint64]string{}, map[string]uint64{}
}

// dropSeries drops every series whose reference is a multiple of n, to simulate head garbage
// collection.
func (s *store) dropSeries(n uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for ref, l := range s.byRef {
		if ref%n == 0 {
			delete(s.byRef, ref)
			delete(s.byLabels, l)
		}
	}
}

// push stores a subrequest. A sample whose value differs from valueOf its series is recorded in
// s.wrong.
func (s *store) push(b *ingesterapi.Batch) (*ingesterapi.PushResult, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := &ingesterapi.PushResult{TSDBEpoch: s.incarnation}
	f, h := 0, 0
	for i := range b.Series {
		in := &b.Series[i]
		r.Refs = append(r.Refs, 0)
		name := in.Labels.String()
		if in.Ref != 0 {
			known, ok := s.byRef[in.Ref]
			if b.TSDBEpoch != s.incarnation || !ok {
				r.Stale = append(r.Stale, i)
				f, h = in.FloatsEnd, in.HistogramsEnd
				continue
			}
			name = known
			s.byReference++
		}
		if s.byLabels[name] == 0 {
			s.byLabels[name], s.byRef[s.nextRef] = s.nextRef, name
			s.nextRef++
		}
		r.Refs[i] = s.byLabels[name]
		var rejected ingesterapi.Rejection
		for ; f < in.FloatsEnd; f++ {
			if want := valueOf(name); want != b.Floats[f].V {
				s.wrong = append(s.wrong, fmt.Sprintf("%s got %g", name, b.Floats[f].V))
			}
			if s.append(name, b.Floats[f].T) {
				r.Floats++
				continue
			}
			rejected.Floats++
			rejected.Samples = append(rejected.Samples, int32(f))
		}
		for ; h < in.HistogramsEnd; h++ {
			if want := valueOf(name); want != b.Histograms[h].H.Sum {
				s.wrong = append(s.wrong, fmt.Sprintf("%s got a histogram of %g", name, b.Histograms[h].H.Sum))
			}
			if s.append(name, b.Histograms[h].T) {
				r.Histograms++
				continue
			}
			rejected.Histograms++
			rejected.Samples = append(rejected.Samples, ^int32(h))
		}
		if len(rejected.Samples) > 0 {
			rejected.Series, rejected.Reason, rejected.Detail = i, ingesterapi.ReasonTooOld, "too old by chance"
			r.Rejected = append(r.Rejected, rejected)
		}
	}
	r.Exemplars = len(b.Exemplars)
	for _, m := range b.Metadata {
		s.metadata[m.Family] = true
	}
	return r, nil
}

func (s *store) append(series string, t int64) bool {
	if s.rejects != nil && s.rejects(series, t) {
		return false
	}
	if s.held[series] == nil {
		s.held[series] = map[int64]int{}
	}
	s.held[series][t]++
	return true
}

func (s *store) has(series string, t int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.held[series][t] > 0
}

// valueOf returns the value that all test samples of a series must have.
func valueOf(series string) float64 { return float64(hashOf(series) >> 20) }

// peer is a Peer that responds to subrequests from a fake store.
type peer struct {
	*store
	// serve, if not nil, handles subrequests instead of the store.
	serve func(ctx context.Context, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error))
	sent  atomic.Int64
}

func (p *peer) Send(ctx context.Context, _ string, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
	p.sent.Add(1)
	if p.serve != nil {
		p.serve(ctx, b, done)
		return
	}
	done(p.push(b))
}

// cluster is a set of fake ingesters and their ring.
type cluster struct {
	t       testing.TB
	adding  sync.RWMutex // guards peers, which pushes read while members are added
	peers   map[string]*peer
	members []ring.Member
	rf      int
	current atomic.Pointer[ring.Ring]
}

// newCluster returns a cluster with replication factor rf and perZone members in each zone.
func newCluster(t testing.TB, rf, perZone int, zones ...string) *cluster {
	c := &cluster{t: t, peers: map[string]*peer{}, rf: rf}
	for _, zone := range zones {
		for n := range perZone {
			c.add(zone, n)
		}
	}
	c.rebuildRing()
	return c
}

func (c *cluster) add(zone string, ordinal int) *ring.Member {
	id := fmt.Sprintf("ing-%s-%d", zone, ordinal)
	c.adding.Lock()
	if c.peers[id] == nil {
		c.peers[id] = &peer{store: newStore(uint64(len(c.peers)) + 100)}
	}
	c.adding.Unlock()
	c.members = append(c.members, ring.Member{
		ID: id, Roles: []ring.Role{ring.RoleIngester}, Zone: zone, Ordinal: ordinal, StorageID: id, Address: id,
		State: ring.Active, Epoch: 1, Counter: 1,
	})
	return &c.members[len(c.members)-1]
}

// rebuildRing publishes a new ring that contains c.members. Each change adds an epoch to its record.
func (c *cluster) rebuildRing(changes ...func(*record.Record)) {
	var entries []ring.Entry
	for _, m := range c.members {
		entries = append(entries, ring.MemberEntry(m))
	}
	cfg := ring.Config{ReplicationFactor: c.rf, HeartbeatTimeout: time.Hour}
	rec, entries := ringtest.Record(cfg, entries)
	for _, change := range changes {
		rec = rec.Next()
		change(rec)
	}
	c.current.Store(ring.New(cfg, rec, entries, time.Now()))
}

func (c *cluster) Ring() *ring.Ring { return c.current.Load() }

func (c *cluster) Peer(m ring.Member) Peer {
	c.adding.RLock()
	defer c.adding.RUnlock()
	return c.peers[m.ID]
}

// shards implements Shards with a fixed shard size. With a size larger than the cluster, the ring
// computes partitions on demand. With size 0, it computes all partitions.
type shards int

func (s shards) ShardSize(string) int { return int(s) }

func testConfig() Config {
	return Config{
		SeriesCacheBytes: 64 << 20, MaxInflightBytes: 64 << 20, PushTimeout: 2 * time.Second,
	}
}

func newTestReplicator(t testing.TB, c *cluster, cfg Config) *Replicator {
	t.Helper()
	return New(cfg, c, c, shards(1000), time.Now, prometheus.NewRegistry())
}

// series returns the labels of test series i.
func series(i int) labels.Labels {
	return labels.FromStrings("__name__", fmt.Sprintf("metric_%d", i%5), "i", fmt.Sprint(i))
}

// batch returns a batch of n series, starting with series(first). Each series has one float sample
// at time t.
func batch(first, n int, t int64) *ingesterapi.Batch {
	b := &ingesterapi.Batch{}
	for i := first; i < first+n; i++ {
		l := series(i)
		b.Floats = append(b.Floats, ingesterapi.Float{T: t, V: valueOf(l.String())})
		b.Series = append(b.Series, ingesterapi.Series{Labels: l, FloatsEnd: len(b.Floats)})
	}
	return b
}

// store pushes b and, like the distributor, resends stale series with labels. The series of b must
// start at series(0). store returns the number of stale series.
func (c *cluster) store(r *Replicator, b *ingesterapi.Batch, res *ingesterapi.PushResult) (stale int) {
	require.NoError(c.t, r.Push(c.t.Context(), "t", b, res))
	stale = len(res.Stale)
	if stale == 0 {
		return 0
	}
	again, second := &ingesterapi.Batch{}, ingesterapi.PushResult{}
	again.Previous.TSDBEpoch = b.TSDBEpoch
	for _, i := range res.Stale {
		f, h, x := b.Start(i)
		s := &b.Series[i]
		again.Previous.Refs = append(again.Previous.Refs, s.Ref)
		again.Add(0, series(i), b.Floats[f:s.FloatsEnd], b.Histograms[h:s.HistogramsEnd], b.Exemplars[x:s.ExemplarsEnd])
	}
	require.NoError(c.t, r.Push(c.t.Context(), "t", again, &second))
	require.Empty(c.t, second.Stale, "series with labels must not be stale")
	res.Floats += second.Floats
	for j, i := range res.Stale {
		res.Refs[i] = second.Refs[j]
	}
	return stale
}

// byRefs replaces the labels of the series in b with the references from res.
func byRefs(b *ingesterapi.Batch, res *ingesterapi.PushResult) {
	b.TSDBEpoch = res.TSDBEpoch
	for i := range b.Series {
		if res.Refs[i] != 0 {
			b.Series[i].Ref, b.Series[i].Labels = res.Refs[i], labels.EmptyLabels()
		}
	}
}
