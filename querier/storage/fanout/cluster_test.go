package fanout

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/annotations"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/chunkdigest"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/ringtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const tenantID = "t1"

var nopLog = slog.New(slog.DiscardHandler)

// key identifies a float sample by the label i of its series and by its timestamp.
type key struct {
	series int
	t      int64
}

type samples map[key]float64

// point implements chunks.Sample.
type point struct {
	key

	v float64
}

func (p point) T() int64                      { return p.t }
func (p point) ST() int64                     { return 0 }
func (p point) F() float64                    { return p.v }
func (p point) H() *histogram.Histogram       { return nil }
func (p point) FH() *histogram.FloatHistogram { return nil }
func (p point) Type() chunkenc.ValueType      { return chunkenc.ValFloat }
func (p point) Copy() chunks.Sample           { return p }

// series groups the samples into series, sorted by labels.
func (s samples) series() []storage.Series {
	bySeries := map[int][]chunks.Sample{}
	for k, v := range s {
		bySeries[k.series] = append(bySeries[k.series], point{k, v})
	}
	var out []storage.Series
	for i, list := range bySeries {
		slices.SortFunc(list, func(a, b chunks.Sample) int { return int(a.T() - b.T()) })
		out = append(out, storage.NewListSeries(labels.FromStrings("__name__", "m", "i", fmt.Sprint(i)), list))
	}
	slices.SortFunc(out, func(a, b storage.Series) int { return labels.Compare(a.Labels(), b.Labels()) })
	return out
}

func (s samples) within(mint, maxt int64) samples {
	out := samples{}
	for k, v := range s {
		if mint <= k.t && k.t <= maxt {
			out[k] = v
		}
	}
	return out
}

// fault is the way in which a simulated ingester misbehaves.
type fault int

const (
	healthy fault = iota
	slow
	refuses    // connection refused
	hangs      // sends nothing and becomes unreachable after silenceTimeout
	breaks     // Select fails in the middle of the stream
	stalls     // Select hangs in the middle of the stream and fails after silenceTimeout
	corrupt    // a block of this tenant cannot be read
	overloaded // is at its limit of concurrent reads
	deletes    // deletes its uploaded blocks between Plan and Select
	numFaults  // the number of faults
)

// node is a simulated ingester.
type node struct {
	w    *cluster
	m    ring.Member
	data samples
	// listed maps each uploaded sample to the manifest version that added its block.
	listed    map[key]uint64
	held      ingesterapi.Coverage
	stored    map[int64]uint32 // number of stored samples per interval
	fault     fault
	since     time.Time // when the fault began
	known     bool      // a call has found that the node refuses connections
	gone      bool      // the node has left permanently
	chunkErr  error     // error returned when the chunks of a Select are read
	calls     int
	listCalls int // the part of calls that requested the tenant list
	delay     func() time.Duration
	// listLength is the number of entries in the tenant list, and listedEmpty is the state in the last one.
	listLength  uint64
	listedEmpty *ingesterapi.Coverage
	streams     int  // number of responses that did not omit their series
	sentSeries  int  // number of series in these responses
	rolledBack  bool // the node ignores requests for digests
}

// cluster simulates ingesters and a bucket in memory, and records the samples that queries must
// return.
type cluster struct {
	t     testing.TB
	mu    sync.Mutex // abandoned calls keep running while a test changes the cluster
	r     *rand.Rand
	cfg   ring.Config
	nodes []*node
	rec   *record.Record // the latest record
	seen  *ring.Ring     // the querier's view of the ring
	// acked holds the samples that a result must contain. unacked holds the samples that it may
	// contain.
	acked, unacked samples
	blocks         map[ulid.ULID]samples
	newest         *manifest.Manifest
	known          *manifest.Manifest
	bucketDown     bool
	reportsSums    bool       // without sums, all Selects read a quorum
	shardSize      int        // size of the shard that receives writes, or 0 for all ingesters
	late           int        // on average, one in this many samples is out of order
	ringMu         sync.Mutex // guards seen during a ring state exchange
	exchanges      int
	unresponsive   string // ID of the ingester that does not respond to Exchange
	fanout         *Fanout
	querier        *querier.Querier
	api            http.Handler  // set by handler
	limits         tenant.Values // used by newQuerier

	// These fields count the sessions that skipped the Plan calls and the Select calls.
	unplannedSessions, emptySessions int
}

// countingFanout counts the sessions that skip calls.
type countingFanout struct {
	*Fanout
	w *cluster
}

func (f countingFanout) ReplicaQuerier(
	ctx context.Context, choice tiered.ReplicaChoice, id string, view ingesterapi.PinnedManifest, mint, maxt int64,
) (tiered.StableQuerier, ingesterapi.Coverage, error) {
	q, held, err := f.Fanout.ReplicaQuerier(ctx, choice, id, view, mint, maxt)
	f.w.mu.Lock()
	defer f.w.mu.Unlock()
	switch {
	case err != nil, choice.Stable:
	case q.(*session).zones == nil:
		f.w.unplannedSessions++
	case q.(*session).empty:
		f.w.emptySessions++
	}
	return q, held, err
}

func newCluster(t testing.TB, seed uint64, rf, zones, each int) *cluster {
	t.Helper()
	w := &cluster{
		t:       t,
		r:       rand.New(rand.NewPCG(seed, 1)),
		cfg:     ring.Config{ReplicationFactor: rf},
		acked:   samples{},
		unacked: samples{},
		late:    4,
		blocks:  map[ulid.ULID]samples{},
		newest:  &manifest.Manifest{},
		known:   &manifest.Manifest{},
	}
	for z := range zones {
		for o := range each {
			w.nodes = append(w.nodes, &node{
				w:      w,
				data:   samples{},
				listed: map[key]uint64{},
				held:   ingesterapi.Coverage{Floor: math.MinInt64, RecordEpoch: 1, Generation: 1},
				stored: map[int64]uint32{},
				delay:  func() time.Duration { return time.Millisecond },
				m: ring.Member{
					ID:        fmt.Sprintf("%c%d", 'a'+z, o),
					StorageID: fmt.Sprintf("disk-%c%d", 'a'+z, o),
					Zone:      fmt.Sprintf("zone-%c", 'a'+z),
					Ordinal:   o,
					State:     ring.Active,
					Roles:     []ring.Role{ring.RoleIngester},
					Epoch:     1,
					Address:   fmt.Sprintf("%c%d:1", 'a'+z, o),
				},
			})
		}
	}
	w.rec, _ = ringtest.Record(w.cfg, entriesOf(w.nodes))
	w.gossip()
	w.fanout = New(w, w, "zone-a", time.Now, nopLog, nil)
	w.querier = w.newQuerier(querier.Config{EnableArrayEvaluation: true}, 8<<20)
	return w
}

func (w *cluster) newQuerier(cfg querier.Config, resultCacheBytes int64) *querier.Querier {
	cfg.Timeout, cfg.MaxSamples, cfg.LookbackDelta, cfg.MaxConcurrent = time.Minute, 50_000_000, 5*time.Minute, 4
	var opts querier.Options
	opts.ResultCacheBytes = resultCacheBytes
	q, err := querier.New(cfg, opts, countingFanout{w.fanout, w}, w.fanout, w, w,
		tenant.StaticLimits(w.limits), time.Now, nopLog, nil)
	require.NoError(w.t, err)
	return q
}

// gossip updates the querier's view of the ring to the current state.
func (w *cluster) gossip() { w.setRing(ring.New(w.cfg, w.rec, entriesOf(w.nodes), time.Now())) }

// gossipOf gives the querier a record with epoch 1 that lists only the given nodes.
func (w *cluster) gossipOf(nodes []*node) {
	w.setRing(ringtest.New(w.cfg, entriesOf(nodes), time.Now()))
}

func (w *cluster) setRing(r *ring.Ring) {
	w.ringMu.Lock()
	defer w.ringMu.Unlock()
	w.seen = r
}

func entriesOf(nodes []*node) (entries []ring.Entry) {
	for _, n := range nodes {
		m := n.m
		m.Seen = time.Now().UnixMilli()
		entries = append(entries, ring.MemberEntry(m))
	}
	return entries
}

// nextEpoch returns a new record for the caller to modify. Only the given nodes report its epoch.
func (w *cluster) nextEpoch(informed ...*node) *record.Record {
	w.rec = w.rec.Next()
	for _, n := range informed {
		n.held.RecordEpoch = w.rec.Epoch
	}
	return w.rec
}

// settle uploads the samples of all nodes, and settles the unproven starts.
func (w *cluster) settle() {
	reports := record.Reports{}
	for _, n := range w.nodes {
		reports[n.m.StorageID] = record.Report{Uploaded: w.rec.Epoch, Floor: n.shipAll()}
	}
	w.nextEpoch(w.nodes...).Advance(reports, time.Now().UnixMilli())
}

func (w *cluster) Ring() *ring.Ring {
	w.ringMu.Lock()
	defer w.ringMu.Unlock()
	return w.seen
}

// Exchange implements Rings. Every ingester knows all members.
func (w *cluster) Exchange(ctx context.Context, m ring.Member) error {
	if m.ID == w.unresponsive {
		<-ctx.Done()
		return ctx.Err()
	}
	time.Sleep(time.Millisecond) // simulated network latency
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	w.exchanges++
	w.gossip()
	return nil
}

// Failing implements Members. A refused connection is detected by a call, and a hanging ingester
// after silenceTimeout.
func (w *cluster) Failing(m ring.Member) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := w.member(m.ID)
	return n.fault == refuses && n.known || n.fault == hangs && time.Since(n.since) > silenceTimeout
}

func (w *cluster) Member(m ring.Member) Member {
	for _, n := range w.nodes {
		if n.m.ID == m.ID {
			return n
		}
	}
	return nil
}

func (w *cluster) member(id string) *node { return w.Member(ring.Member{ID: id}).(*node) }

// write sends a sample to the replicas of its series, except those for which skip returns true. The
// sample is acknowledged if a quorum stores it.
func (w *cluster) write(k key, v float64, skip func(*node) bool) {
	byZone := map[string][]*node{}
	var zones []string
	shard := w.seen.Shard(tenantID, w.shardSize)
	for _, n := range w.nodes {
		if n.m.State != ring.Active || shard != nil && !shard[n.m.ID] {
			continue
		}
		if byZone[n.m.Zone] == nil {
			zones = append(zones, n.m.Zone)
		}
		byZone[n.m.Zone] = append(byZone[n.m.Zone], n)
	}
	first, ok := k.series%max(1, len(zones)), 0 // selects the zones if there are more zones than replicas
	rf := w.seen.RF()
	for i := range min(rf, len(zones)) {
		owners := byZone[zones[(first+i)%len(zones)]]
		n := owners[k.series%len(owners)]
		if n.fault == refuses || n.fault == hangs || n.gone || skip(n) || k.t < n.held.Floor {
			continue
		}
		if !hasKey(n.data, k) {
			n.stored[ingesterapi.StoredInterval(k.t)]++
		}
		n.data[k] = v
		ok++
	}
	if ok >= w.seen.Quorum() {
		w.acked[k] = v
		delete(w.unacked, k)
	} else if _, acked := w.acked[k]; !acked {
		w.unacked[k] = v
	}
}

// ship uploads the node's new samples before t as a block, in a new manifest version.
func (n *node) ship(t int64) {
	w, out := n.w, samples{}
	for k, v := range n.data {
		if _, ok := n.listed[k]; !ok && k.t < t {
			out[k] = v
		}
	}
	if len(out) == 0 {
		return
	}
	next := *w.newest
	next.Version++
	b := manifest.Block{ULID: ulid.MustNew(next.Version, nil), MinTime: math.MaxInt64, AddedVersion: next.Version}
	b.Sources = []ulid.ULID{b.ULID}
	for k := range out {
		b.MinTime, b.MaxTime = min(b.MinTime, k.t), max(b.MaxTime, k.t+1)
		n.listed[k] = next.Version
	}
	next.Blocks = append(slices.Clone(next.Blocks), b)
	w.blocks[b.ULID], w.newest = out, &next
}

// deleteLocal deletes the node's uploaded samples before t.
func (n *node) deleteLocal(t int64) {
	for k, v := range n.listed {
		if k.t < t {
			n.held.DeletedVersion = max(n.held.DeletedVersion, v)
			n.held.Floor = max(n.held.Floor, k.t+1)
			delete(n.data, k)
			delete(n.listed, k)
		}
	}
}

// shipAll uploads all samples, and returns a floor above them.
func (n *node) shipAll() int64 {
	n.ship(math.MaxInt64)
	floor := max(0, n.held.Floor)
	for k := range n.data {
		floor = max(floor, k.t+1)
	}
	return floor
}

func (n *node) disk() *record.Disk { return n.w.rec.Find(n.m.StorageID) }

// leave uploads all samples and releases the node's disk.
func (n *node) leave() {
	rec := n.w.nextEpoch()
	rec.RaiseFloor(n.shipAll())
	rec.Disks = slices.DeleteFunc(rec.Disks, func(d record.Disk) bool { return d.Instance == n.m.ID })
	n.m.State, n.gone = ring.Left, true
	n.m.Counter++
}

// loseDisk restarts the node without its TSDB, which loses all samples that were not uploaded.
func (n *node) loseDisk() {
	n.data, n.listed, n.stored = samples{}, map[key]uint64{}, map[int64]uint32{}
	n.held = ingesterapi.Coverage{Floor: time.Now().UnixMilli()}
	n.startUnproven(true)
}

func (n *node) startUnproven(damaged bool) {
	rec := n.w.nextEpoch(n)
	rec.MarkUnproven(n.disk(), damaged, time.Now().UnixMilli()+1)
	n.held.Generation = rec.Epoch
	n.m.Epoch++
}

func errUnreachable(id string) error {
	return errkind.New(errkind.Unavailable, "%w: %s: connection refused", ingesterapi.ErrUnreachable, id)
}

// silenceTimeout is how long a client waits for an ingester that sends nothing.
const silenceTimeout = 5 * time.Second

// enter simulates the latency and the faults at the start of every call.
func (n *node) enter(ctx context.Context, heavy bool) error {
	n.w.mu.Lock()
	n.calls++
	n.known = n.fault == refuses
	wait, current, gone := n.delay(), n.fault, n.gone
	n.w.mu.Unlock()
	switch {
	case gone || current == refuses:
		return errUnreachable(n.m.ID)
	case current == hangs:
		wait = silenceTimeout
	case current == corrupt:
		return errkind.New(errkind.Corrupt, "local block of %s cannot be read", n.m.ID)
	case current == overloaded:
		return &errkind.Error{
			Kind: errkind.Limited, RetryAfter: 2 * time.Second, Err: errors.New("10 reads are in progress"),
		}
	case current == slow && heavy:
		wait = 3 * time.Second
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(wait):
	}
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	if current == hangs || n.gone {
		return errUnreachable(n.m.ID)
	}
	return nil
}

func (n *node) Plan(
	ctx context.Context, id string, view ingesterapi.PinnedManifest, mint, maxt int64,
) (ingesterapi.Coverage, error) {
	require.Equal(n.w.t, tenantID, id)
	if err := n.enter(ctx, false); err != nil {
		return ingesterapi.Coverage{}, err
	}
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	held := n.held
	held.Life, held.Sums = n.life(), n.sums()
	held.Stored = []ingesterapi.CommitCounts{}
	// Like an ingester, start at the cut or at the oldest sample that the pinned blocks lack.
	from := view.Cut
	for k := range n.requiredSamples(view, math.MinInt64, view.Cut) {
		from = min(from, k.t)
	}
	if mint = max(mint, from); len(n.stored) > 0 && mint <= maxt {
		s := ingesterapi.CommitCounts{Life: held.Life, From: ingesterapi.StoredInterval(mint)}
		for i := s.From; i <= ingesterapi.StoredInterval(maxt); i++ {
			s.Counts = append(s.Counts, n.stored[i])
		}
		held.Stored = []ingesterapi.CommitCounts{s}
	}
	return held, nil
}

// requiredSamples returns exactly the samples that the node must return for a query with the given
// pinned manifest.
func (n *node) requiredSamples(view ingesterapi.PinnedManifest, mint, maxt int64) samples {
	out := samples{}
	for k, v := range n.data.within(mint, maxt) {
		if listed, ok := n.listed[k]; k.t >= view.Cut || !ok || listed > view.Version {
			out[k] = v
		}
	}
	return out
}

func (n *node) SelectWithDigest(
	ctx context.Context, _ string, view ingesterapi.PinnedManifest, mint, maxt int64,
	digest ingesterapi.DigestRequest, hints *storage.SelectHints, matchers ...*labels.Matcher,
) (ingesterapi.Selection, error) {
	if err := n.enter(ctx, true); err != nil {
		return ingesterapi.Selection{}, err
	}
	n.w.mu.Lock()
	if n.rolledBack {
		digest = ingesterapi.DigestRequest{}
	}
	// A TSDB querier has the same samples for both passes.
	found := n.openSeries(ctx, view, mint, maxt, hints, matchers)
	passes := []storage.ChunkSeriesSet{found.Series, n.openSeries(ctx, view, mint, maxt, hints, matchers).Series}
	// A stream that fails does so after its digest, unless the response has only the digest.
	failsLate := !digest.Only && (n.fault == breaks || n.fault == stalls || n.chunkErr != nil)
	if failsLate {
		passes[1].(*nodeSet).intact = true
	}
	n.w.mu.Unlock()

	var err error
	found.Series, found.Digest, err = chunkdigest.Select(ctx, digest, func(sorted bool) storage.ChunkSeriesSet {
		if sorted {
			return passes[0]
		}
		return passes[1]
	})
	if err != nil || digest.Only && found.Digest != nil {
		return found, err
	}
	if failsLate && digest.Partitions == 0 {
		found.Series = passes[0]
	}

	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	n.streams++
	found.Series = &countedSet{found.Series, n}
	return found, nil
}

// countedSet counts the series that a node sends.
type countedSet struct {
	storage.ChunkSeriesSet
	n *node
}

func (s *countedSet) Next() bool {
	if !s.ChunkSeriesSet.Next() {
		return false
	}
	s.n.w.mu.Lock()
	defer s.n.w.mu.Unlock()
	s.n.sentSeries++
	return true
}

// openSeries returns the matching series, without a digest. The caller must hold the cluster's lock.
func (n *node) openSeries(
	ctx context.Context, view ingesterapi.PinnedManifest, mint, maxt int64, hints *storage.SelectHints,
	matchers []*labels.Matcher,
) ingesterapi.Selection {
	if n.fault == deletes {
		n.ship(math.MaxInt64)
		n.deleteLocal(math.MaxInt64)
	}
	// As in a TSDB, chunks also contain samples just outside the requested range.
	set := &nodeSet{n: n, ctx: ctx, left: chunked(n.requiredSamples(view, mint-20, maxt+20), 3), matchers: matchers}
	if hints != nil && hints.ShardCount > 0 {
		set.left = slices.DeleteFunc(set.left, func(s storage.ChunkSeries) bool {
			return labels.StableHash(s.Labels())%hints.ShardCount != hints.ShardIndex
		})
	}
	if n.fault == breaks || n.fault == stalls {
		set.breakAt = 1 + int(maxt&0xffff)%max(1, len(set.left)) // w.r may only be used by the test's goroutine
	}
	held := n.held
	held.Life = n.life()
	return ingesterapi.Selection{Held: held, Series: set, Close: func() { set.closed = true }, Local: n.m.ID == "a0"}
}

// chunked splits each series into chunks of at most n samples.
func chunked(s samples, n int) (out []storage.ChunkSeries) {
	for _, series := range s.series() {
		var metas []chunks.Meta
		var list []chunks.Sample
		flush := func() {
			meta, err := chunks.ChunkFromSamples(list)
			if err == nil && len(list) > 0 {
				metas = append(metas, meta)
			}
			list = nil
		}
		for it := series.Iterator(nil); it.Next() != chunkenc.ValNone; {
			t, v := it.At()
			if list = append(list, point{key{t: t}, v}); len(list) == n {
				flush()
			}
		}
		flush()
		out = append(out, &storage.ChunkSeriesEntry{
			Lset: series.Labels(), ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
				return storage.NewListChunkSeriesIterator(metas...)
			},
		})
	}
	return out
}

type nodeSet struct {
	n        *node
	ctx      context.Context
	left     []storage.ChunkSeries
	at       storage.ChunkSeries
	matchers []*labels.Matcher
	breakAt  int // the stream fails at this series, counted from 1; 0 means never
	got      int
	err      error
	closed   bool
	intact   bool // the set ignores breakAt and node.chunkErr
}

func (s *nodeSet) Next() bool {
	require.False(s.n.w.t, s.closed, "read after Close")
	for s.err == nil {
		if s.ctx.Err() != nil {
			s.err = s.ctx.Err()
			return false
		}
		s.n.w.mu.Lock()
		current, gone := s.n.fault, s.n.gone
		s.n.w.mu.Unlock()
		if s.got++; s.got == s.breakAt && !s.intact || current == refuses || gone {
			if current == stalls {
				select {
				case <-s.ctx.Done():
				case <-time.After(silenceTimeout):
				}
			}
			s.err = errUnreachable(s.n.m.ID)
			return false
		}
		if len(s.left) == 0 {
			return false
		}
		s.at, s.left = s.left[0], s.left[1:]
		match := true
		for _, m := range s.matchers {
			match = match && m.Matches(s.at.Labels().Get(m.Name))
		}
		if match {
			return true
		}
	}
	return false
}

func (s *nodeSet) At() storage.ChunkSeries {
	if s.n.chunkErr == nil || s.intact {
		return s.at
	}
	return &storage.ChunkSeriesEntry{Lset: s.at.Labels(), ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
		return storage.NewSeriesToChunkEncoder(&storage.SeriesEntry{
			SampleIteratorFn: func(chunkenc.Iterator) chunkenc.Iterator {
				return brokenSamples{chunkenc.NewNopIterator(), s.n.chunkErr}
			},
		}).Iterator(nil)
	}}
}
func (s *nodeSet) Err() error                        { return s.err }
func (s *nodeSet) Warnings() annotations.Annotations { return nil }

// brokenSamples is a sample iterator that fails immediately.
type brokenSamples struct {
	chunkenc.Iterator
	err error
}

func (s brokenSamples) Err() error { return s.err }

func (n *node) LabelValues(
	ctx context.Context, _ string, view ingesterapi.PinnedManifest, mint, maxt int64, name string,
	_ *storage.LabelHints,
	_ ...*labels.Matcher,
) ([]string, ingesterapi.Coverage, error) {
	if err := n.enter(ctx, true); err != nil {
		return nil, ingesterapi.Coverage{}, err
	}
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	var out []string
	for _, s := range n.requiredSamples(view, mint, maxt).series() {
		out = append(out, s.Labels().Get(name))
	}
	slices.Sort(out)
	return slices.Compact(out), n.held, nil
}

func (n *node) LabelNames(
	ctx context.Context, _ string, view ingesterapi.PinnedManifest, mint, maxt int64, _ *storage.LabelHints,
	_ ...*labels.Matcher,
) ([]string, ingesterapi.Coverage, error) {
	if err := n.enter(ctx, true); err != nil {
		return nil, ingesterapi.Coverage{}, err
	}
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	if len(n.requiredSamples(view, mint, maxt)) == 0 {
		return nil, n.held, nil
	}
	return []string{"__name__", "i"}, n.held, nil
}

func (n *node) Exemplars(ctx context.Context, _ string, mint, maxt int64, _ ...[]*labels.Matcher) (
	out []exemplar.QueryResult, err error,
) {
	if err := n.enter(ctx, true); err != nil {
		return nil, err
	}
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	for _, s := range n.data.within(mint, maxt).series() {
		r := exemplar.QueryResult{SeriesLabels: s.Labels()}
		for it := s.Iterator(nil); it.Next() != chunkenc.ValNone; {
			t, v := it.At()
			r.Exemplars = append(r.Exemplars, exemplar.Exemplar{Ts: t, Value: v, HasTs: true})
		}
		out = append(out, r)
	}
	return out, nil
}

func (n *node) Metadata(ctx context.Context, _, family string) ([]ingesterapi.Metadata, error) {
	if err := n.enter(ctx, true); err != nil {
		return nil, err
	}
	return []ingesterapi.Metadata{{Family: "m", Help: family}}, nil
}

func (n *node) HeadStats(ctx context.Context, _ string, limit int) (ingesterapi.HeadStats, error) {
	if err := n.enter(ctx, true); err != nil {
		return ingesterapi.HeadStats{}, err
	}
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	all := n.data.series()
	return ingesterapi.HeadStats{
		Series:         uint64(len(all)),
		Chunks:         int64(len(n.data)),
		LabelPairs:     len(all) + 1,
		MinTime:        1,
		MaxTime:        int64(limit),
		SeriesByMetric: []ingesterapi.Count{{Name: "m", Value: uint64(len(all))}},
		ValuesByLabel:  []ingesterapi.Count{{Name: "i", Value: uint64(len(all))}, {Name: "__name__", Value: 1}},
	}, nil
}

func (n *node) Cardinality(
	ctx context.Context, _ string, names []string, _ int, _ ...*labels.Matcher,
) (ingesterapi.Cardinality, error) {
	if err := n.enter(ctx, true); err != nil {
		return ingesterapi.Cardinality{}, err
	}
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	all := n.data.series()
	metric := ingesterapi.LabelCardinality{Name: "__name__", ValueCount: 1, Hashes: []uint64{7}}
	if len(names) > 0 {
		metric.Series, metric.Values = uint64(len(all)), []ingesterapi.Count{{Name: "m", Value: uint64(len(all))}}
	}
	return ingesterapi.Cardinality{Series: uint64(len(all)), Labels: []ingesterapi.LabelCardinality{metric}}, nil
}

func (n *node) UserStats(ctx context.Context, _ string) (ingesterapi.UserStats, error) {
	if err := n.enter(ctx, true); err != nil {
		return ingesterapi.UserStats{}, err
	}
	return ingesterapi.UserStats{Series: uint64(len(n.data.series())), SamplesPerSecond: 1}, nil
}
