// Package fanout owns how recent samples are read from a cluster: which ingesters of the ring are asked, who stands in for
// one that is slow or away, and the merge of their answers. It refuses to answer with less than a quorum proves, and plans
// nothing: what the view of a query is, and what is done when an answer does not fit it, is package querier's. Read package
// ring next for zones and quorum, and ingesterapi.PinnedManifest for what an ingester owes.
package fanout

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/querier/api"
	"github.com/duramendb/duramen/querier/tiered"
	"github.com/duramendb/duramen/ring"
)

const (
	// maxPlans is how often a query is planned while ingesters know of further members. Twice is enough unless members join
	// meanwhile.
	maxPlans = 3
	// exchangeTimeout bounds how long a plan waits for an exchange of members; other zones answer meanwhile.
	exchangeTimeout = time.Second
	// avoidBroken is for how long a member is avoided whose answer broke off, or was slow to begin.
	avoidBroken = 30 * time.Second
	// maxDigests bounds those that are remembered: there is one for each change of the members.
	maxDigests = 10_000
)

// Rings is where the cluster is seen. Ring is never nil. Exchange asks a member whom it knows of, and tells it whom this
// process knows of; the ring has both then.
type Rings interface {
	Ring() *ring.Ring
	Exchange(ctx context.Context, m ring.Member) error
}

// Members gives a way to ask an ingester of the ring. It is asked for each call, and connects to nobody by itself. Failing says
// that a member could not be reached, or has fallen silent, and is not back yet.
type Members interface {
	Member(m ring.Member) Member
	Failing(m ring.Member) bool
}

// Member is one ingester. Errors that wrap ingesterapi.ErrUnreachable say that it did not answer, all others are its own. The end
// of a context ends a call at once. Safe for concurrent use.
type Member interface {
	// Plan says what a Select would say beside its answer, at little cost.
	Plan(ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64) (ingesterapi.Held, error)
	// Select opens an answer, which ends when its context does or when it is closed.
	Select(ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64, hints *storage.SelectHints,
		matchers ...*labels.Matcher) (ingesterapi.Selection, error)
	LabelValues(ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64, name string,
		hints *storage.LabelHints, matchers ...*labels.Matcher) ([]string, ingesterapi.Held, error)
	LabelNames(ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64, hints *storage.LabelHints,
		matchers ...*labels.Matcher) ([]string, ingesterapi.Held, error)
	Exemplars(ctx context.Context, tenantID string, mint, maxt int64, matchers ...[]*labels.Matcher) (
		[]exemplar.QueryResult, error)
	Metadata(ctx context.Context, tenantID, family string) ([]ingesterapi.Metadata, error)
	HeadStats(ctx context.Context, tenantID string, limit int) (ingesterapi.HeadStats, error)
	UserStats(ctx context.Context, tenantID string) (ingesterapi.UserStats, error)
	Cardinality(ctx context.Context, tenantID string, names []string, limit int, matchers ...*labels.Matcher) (
		ingesterapi.Cardinality, error)
}

// Fanout reads recent samples from all ingesters of as many zones as a quorum takes. Safe for concurrent use.
type Fanout struct {
	// QuorumWait is how long a query waits for ingesters to come back when those of too few zones answer, as in a restart.
	QuorumWait time.Duration

	rings   Rings
	members Members
	zone    string // of this process, asked first; "" is none
	now     func() time.Time
	log     *slog.Logger
	metrics *metrics
	turn    atomic.Uint64 // which zone is asked beside the own one
	calls   sync.WaitGroup
	// exchanging holds one while members are exchanged: mostly all ingesters know the same.
	exchanging chan struct{}

	mu sync.Mutex
	// digests are those of rings whose members this process knows. What it knows only grows, so a digest stays known.
	digests map[uint64]bool
	broken  map[string]time.Time // when an answer of an ingester broke off or was hedged
}

var (
	_ tiered.Recent           = (*Fanout)(nil)
	_ tiered.ReplicatedRecent = (*Fanout)(nil)
	_ api.Extras              = (*Fanout)(nil)
)

// New returns a Fanout over the ingesters of the ring. zone is this process' own, "" when it has none. It asks nobody yet.
func New(
	rings Rings, members Members, zone string, now func() time.Time, log *slog.Logger, reg prometheus.Registerer,
) *Fanout {
	return &Fanout{
		QuorumWait: 2 * time.Second, rings: rings, members: members, zone: zone, now: now, log: log, metrics: newMetrics(reg),
		exchanging: make(chan struct{}, 1), digests: map[uint64]bool{}, broken: map[string]time.Time{},
	}
}

// Close waits for calls of which nobody wants the answer any more. No query may run then.
func (f *Fanout) Close() error {
	f.calls.Wait()
	return nil
}

// combineHeld combines the replies of the ingesters with the floor of members that have left the ring.
func (f *Fanout) combineHeld(r *ring.Ring, replies []ingesterapi.Held) ingesterapi.Held {
	all := ingesterapi.Held{Floor: r.Floor(f.now()), Departures: departures(r)}
	for _, held := range replies {
		all.Floor = max(all.Floor, held.Floor)
		all.DeletedVersion = max(all.DeletedVersion, held.DeletedVersion)
		all.NewestVersion = max(all.NewestVersion, held.NewestVersion)
		all.Stored = append(all.Stored, held.Stored...)
	}
	return all
}

// ChunkQuerier implements tiered.Recent. It asks a quorum what it holds, and plans again when the ring has changed meanwhile, as by what
// an ingester knew.
func (f *Fanout) ChunkQuerier(ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64) (
	storage.ChunkQuerier, ingesterapi.Held, error,
) {
	return f.open(ctx, tenantID, view, mint, maxt, 0)
}

// StableChunkQuerier implements tiered.ReplicatedRecent. The tenant ID determines the preferred zones.
func (f *Fanout) StableChunkQuerier(ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64) (
	tiered.StableQuerier, ingesterapi.Held, error,
) {
	return f.open(ctx, tenantID, view, mint, maxt, xxhash.Sum64String(tenantID))
}

// open plans a query with a quorum of ingesters. If turn is not 0, it fixes the order of the zones.
func (f *Fanout) open(ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64, turn uint64) (
	tiered.StableQuerier, ingesterapi.Held, error,
) {
	began := time.Now()
	defer func() { f.metrics.openSeconds.Observe(time.Since(began).Seconds()) }()
	for range maxPlans {
		got, err := gatherWithRetry(ctx, f, request[ingesterapi.Held]{
			what: "plan", mint: mint, brief: true, turn: turn,
			ask: func(ctx context.Context, m member) (ingesterapi.Held, error) {
				held, err := m.Plan(ctx, tenantID, view, mint, maxt)
				if err == nil {
					err = f.learn(ctx, m.entry, held.RingDigest)
				}
				return held, err
			},
		})
		if err != nil {
			return nil, ingesterapi.Held{Floor: math.MinInt64}, fmt.Errorf("plan with ingesters: %w", err)
		}
		if f.rings.Ring().Digest() == got.ring.Digest() {
			uncounted := slices.ContainsFunc(got.answers, func(h ingesterapi.Held) bool { return h.Stored == nil })
			digests := []uint64{0, got.ring.Digest()} // 0 is that of the own ingester
			for _, held := range got.answers {
				digests = append(digests, held.RingDigest)
			}
			return &session{
				f: f, tenantID: tenantID, view: view, mint: mint, maxt: maxt, ring: got.ring, digests: digests, zones: got.zones,
				tailLoss: got.tailLoss, uncacheable: got.tailLoss || uncounted,
			}, f.combineHeld(got.ring, got.answers), nil
		}
	}
	return nil, ingesterapi.Held{Floor: math.MinInt64}, &errkind.Error{
		Kind: errkind.Unavailable, RetryAfter: retryAfter,
		Err: fmt.Errorf("plan with ingesters: the members changed %d times meanwhile", maxPlans),
	}
}

// covers reports whether this process knows all members of the ring theirs. It adds its own ring, ours.
func (f *Fanout) covers(theirs, ours uint64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.digests) >= maxDigests {
		clear(f.digests)
	}
	f.digests[ours] = true
	return theirs == 0 || f.digests[theirs]
}

// learn exchanges members with an ingester whose ring this process does not know: one of them was cut off from gossip, or stood
// still. One that does not say whom it knows of counts as away.
func (f *Fanout) learn(ctx context.Context, m ring.Member, theirs uint64) error {
	if f.covers(theirs, f.rings.Ring().Digest()) {
		return nil
	}
	select {
	case f.exchanging <- struct{}{}:
		defer func() { <-f.exchanging }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	ours := f.rings.Ring().Digest()
	if f.covers(theirs, ours) { // learnt meanwhile
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	if err := f.rings.Exchange(ctx, m); err != nil {
		return errkind.New(errkind.Unavailable, "%w: it has not told of which members it knows: %w", ingesterapi.ErrUnreachable, err)
	}
	if f.rings.Ring().Digest() != ours {
		f.metrics.learnt.Inc()
	}
	f.covers(0, theirs)
	return nil
}

// avoid has queries ask other zones before that of a member for a while.
func (f *Fanout) avoid(member string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.broken[member] = time.Now()
}

// doubt says how much speaks against asking a member, 0 when nothing does. That it has fallen silent counts more than what gossip
// says, and so does that an answer of it broke off or was slow lately: the next query would meet the same.
func (f *Fanout) doubt(r *ring.Ring, m ring.Member) int {
	f.mu.Lock()
	broke := time.Since(f.broken[m.ID]) < avoidBroken
	f.mu.Unlock()
	switch {
	case broke || f.members.Failing(m):
		return 1000
	case !r.Alive(m, f.now()):
		return 2
	}
	return 0
}

// Check says whether a query of now would find a quorum, as far as is known without asking: the error names who is away.
func (f *Fanout) Check(context.Context) error {
	r := f.rings.Ring()
	var gone []string
	missing := map[string]bool{}
	for _, z := range r.ReadZones() {
		for i := range z.Members {
			m := &z.Members[i]
			switch {
			case !r.Alive(*m, f.now()):
				gone = append(gone, fmt.Sprintf("ingester %s of zone %s is silent", m.ID, z.Name))
			case f.members.Failing(*m):
				gone = append(gone, fmt.Sprintf("ingester %s of zone %s cannot be reached", m.ID, z.Name))
			default:
				continue
			}
			missing[z.Name] = true
		}
	}
	if len(missing) <= r.MaxUnavailableZones() {
		return nil
	}
	if len(gone) == 0 {
		gone = []string{fmt.Sprintf("the ring knows of %d of %d zones", len(r.ReadZones()), r.RF())}
	}
	return errkind.New(errkind.Unavailable, "queries find no quorum of ingesters: %s", strings.Join(gone, "; "))
}

// departures names which ingesters have left, were forgotten, or lost a disk that matters no more: their samples are only in the
// bucket since. An instance may return and leave again. Their entries stay in the ring for longer than it matters.
func departures(r *ring.Ring) (sum uint64) {
	for _, e := range r.Entries() {
		if floor := r.FloorOf(&e); floor != 0 {
			sum += xxhash.Sum64String(fmt.Sprint(e.ID(), " ", floor))
		}
	}
	return sum
}

// Why a zone does not count: label values of a metric.
const (
	missingAway = "unreachable"
	missingLost = "lost_disk"
)

type metrics struct {
	openSeconds prometheus.Histogram
	hedges      prometheus.Counter
	failovers   prometheus.Counter
	missing     *prometheus.CounterVec
	noQuorum    prometheus.Counter
	broken      prometheus.Counter
	learnt      prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	return &metrics{
		openSeconds: f.NewHistogram(prometheus.HistogramOpts{
			Name: "duramen_fanout_open_seconds", Buckets: prometheus.ExponentialBuckets(0.0005, 4, 9), // 0.5 ms to 33 s
			Help: "Time until the ingesters of enough zones have planned with a query. A rise means slow or missing ingesters.",
		}),
		hedges: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_fanout_hedges_total",
			Help: "Zones that were asked because another was slow. A rise means ingesters that stall.",
		}),
		failovers: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_fanout_failovers_total",
			Help: "Zones that were asked because an ingester of another failed. A rise means ingesters that are away.",
		}),
		missing: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_fanout_missing_zones_total",
			Help: "Times that a zone did not count for a query: an ingester of it is away, or lost a disk with samples of the " +
				"query's range. A rise means that queries fail when another zone goes away, too.",
		}, []string{"reason"}),
		noQuorum: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_fanout_no_quorum_total",
			Help: "Times that the ingesters of too few zones answered. A query tries again for two seconds and fails " +
				"then. A rise means that more is away than replication bears.",
		}),
		broken: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_fanout_broken_answers_total",
			Help: "Answers of ingesters that ended before they were whole. A rise means ingesters that go away or hang in the " +
				"middle of queries.",
		}),
		learnt: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_fanout_stale_rings_total",
			Help: "Times that an ingester knew of members of which this process had not heard, so that the query was planned " +
				"again. A steady rise means that gossip does not reach this process.",
		}),
	}
}
