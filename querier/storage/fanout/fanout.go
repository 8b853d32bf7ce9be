// Package fanout reads recent samples from the ingesters of a cluster. It chooses a quorum of
// zones, queries the ingesters in those zones that hold the tenant, and merges the responses. It
// reads series from only one zone if that zone is complete; see docs/concepts/cluster-reads.md. If a
// zone fails or is slow, another zone is queried instead. If too few zones respond, the query fails.
// It succeeds with a warning if it needs a zone that may have lost samples, or if no unavailable
// ingester is known to hold the tenant.
//
// New returns a Fanout, and Fanout.ReplicaQuerier opens a query. Package tiered combines the result
// with older samples from the bucket, and handles any gap between the two. See package ring for
// zones and quorum, and ingesterapi.PinnedManifest for the samples that an ingester must return.
//
// A manifest is the versioned list of a tenant's blocks and series deletions in the bucket.
package fanout

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/fanout/zoneproof"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
)

const (
	// maxPlans is the maximum number of attempts to select the ingesters for a query while the
	// ring's membership keeps changing. Each ingester of a scale-up can cause another attempt.
	maxPlans = tiered.MaxAttempts
	// exchangeTimeout bounds how long query planning waits to exchange ring state with an ingester.
	// Other zones can respond in the meantime.
	exchangeTimeout = time.Second
	// avoidDuration is how long queries prefer other zones after an ingester's response was
	// interrupted or slow to start.
	avoidDuration = 30 * time.Second
)

// Rings provides this process's view of the hash ring. Its Ring method never returns nil. Its
// Exchange method contacts ring member m, and adds all members that m knows to the local view.
type Rings interface {
	Ring() *ring.Ring
	Exchange(ctx context.Context, m ring.Member) error
}

// Members provides clients for the ingesters in the ring.
type Members interface {
	// Member returns the client for an ingester. It is called for every request, so it must not
	// connect by itself.
	Member(m ring.Member) Member
	// Failing reports whether an ingester was unreachable or unresponsive and has not recovered
	// yet.
	Failing(m ring.Member) bool
}

// Member is the client for one ingester. An error that wraps ingesterapi.ErrUnreachable means that
// the ingester did not respond. Any other error comes from the ingester itself. Calls must return
// promptly once their context is done. Implementations must be safe for concurrent use.
type Member interface {
	// Tenants returns the changes to the ingester's list of tenants, and the result of Plan for every
	// tenant that is not in the list.
	Tenants(ctx context.Context, since ingesterapi.TenantListVersion) (
		ingesterapi.TenantList, ingesterapi.Coverage, error)
	// Plan reports which data the ingester still has for the time range. It returns the same
	// information that accompanies a Select response, but is cheap because it reads no series.
	Plan(
		ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64,
	) (ingesterapi.Coverage, error)
	// SelectWithDigest opens a stream of matching series, and returns their digest if it is requested.
	// The stream ends when ctx is done or when the caller closes it.
	SelectWithDigest(
		ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64,
		digest ingesterapi.DigestRequest, hints *storage.SelectHints, matchers ...*labels.Matcher,
	) (ingesterapi.Selection, error)
	LabelValues(ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64, name string,
		hints *storage.LabelHints, matchers ...*labels.Matcher) ([]string, ingesterapi.Coverage, error)
	LabelNames(
		ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64,
		hints *storage.LabelHints, matchers ...*labels.Matcher,
	) ([]string, ingesterapi.Coverage, error)
	Exemplars(ctx context.Context, tenantID string, mint, maxt int64, matchers ...[]*labels.Matcher) (
		[]exemplar.QueryResult, error)
	Metadata(ctx context.Context, tenantID, family string) ([]ingesterapi.Metadata, error)
	HeadStats(ctx context.Context, tenantID string, limit int) (ingesterapi.HeadStats, error)
	UserStats(ctx context.Context, tenantID string) (ingesterapi.UserStats, error)
	Cardinality(ctx context.Context, tenantID string, names []string, limit int, matchers ...*labels.Matcher) (
		ingesterapi.Cardinality, error)
}

// Fanout reads recent samples from the ingesters in a quorum of zones and merges the results. It is
// safe for concurrent use.
type Fanout struct {
	// QuorumWait is how long a query keeps retrying if too few zones respond, for example during a
	// rolling restart.
	QuorumWait time.Duration
	// Shards must be set before the first query. If it is nil, all tenants use all ingesters.
	Shards Shards

	lifetime      context.Context //nolint:containedctx // It ends the calls that several queries share.
	stop          context.CancelFunc
	unverifiedLog rate.Sometimes // throttles the log of gatherUnverified

	rings      Rings
	members    Members
	zone       string // zone of this process, which is queried first; may be empty
	now        func() time.Time
	log        *slog.Logger
	metrics    *metrics
	rotation   atomic.Uint64 // rotates the zones that are queried in addition to the local zone
	calls      sync.WaitGroup
	plans      recentPlans
	rounds     ruleRounds
	mismatches recentMismatches
	// exchanging allows one ring state exchange at a time. One exchange is usually enough, because
	// most ingesters have the same ring.
	exchanging chan struct{}

	mu           sync.Mutex
	avoidedSince map[string]time.Time // by ingester ID, the time of the last interrupted or hedged response
	lists        map[listKey]*tenantList
	listsEpoch   uint64 // epoch of the record with which lists was last pruned
}

var (
	_ tiered.Recent           = (*Fanout)(nil)
	_ tiered.ReplicatedRecent = (*Fanout)(nil)
)

// New returns a Fanout that reads from the ingesters in the ring. zone is the zone of this process,
// or empty if it has none. New sends no requests.
func New(
	rings Rings, members Members, zone string, now func() time.Time, log *slog.Logger, reg prometheus.Registerer,
) *Fanout {
	lifetime, stop := context.WithCancel(context.Background())
	return &Fanout{
		lifetime:      lifetime,
		stop:          stop,
		unverifiedLog: rate.Sometimes{Interval: time.Minute},
		lists:         map[listKey]*tenantList{},
		QuorumWait:    2 * time.Second,
		rings:         rings,
		members:       members,
		zone:          zone,
		now:           now,
		log:           log,
		metrics:       newMetrics(reg),
		exchanging:    make(chan struct{}, 1),
		avoidedSince:  map[string]time.Time{},
	}
}

// Close waits for abandoned ingester calls, such as the losers of hedged requests, to return. It
// must not be called while a query is running.
func (f *Fanout) Close() error {
	f.stop()
	f.calls.Wait()
	return nil
}

// combineHeld merges the ingesters' reports of which data they still hold, so that a query knows
// which data to read from the bucket instead. It also accounts for ingesters that have left the
// ring, whose samples are now only in the bucket.
func (f *Fanout) combineHeld(r *ring.Ring, replies zoneproof.Round) ingesterapi.Coverage {
	all := ingesterapi.Coverage{Floor: r.Floor(), Departures: r.Record().FloorEpoch}
	for i := range replies {
		held := &replies[i].Held
		all.Floor = max(all.Floor, held.Floor)
		all.DeletedVersion = max(all.DeletedVersion, held.DeletedVersion)
		all.NewestVersion = max(all.NewestVersion, held.NewestVersion)
		all.Stored = append(all.Stored, held.Stored...)
	}
	return all
}

// ReplicaQuerier implements tiered.ReplicatedRecent. It requests from a quorum of zones which data they have
// for the time range, and returns a querier over these zones. It repeats the request if the ring
// changes in the meantime, for example because an ingester knows additional members.
//
// A query that reads no blocks skips this request if the tenant has a recent plan. A query that
// reads blocks always sends it, because the response usually makes all other requests unnecessary.
// A stable choice needs the request for its write counts.
func (f *Fanout) ReplicaQuerier(
	ctx context.Context, choice tiered.ReplicaChoice, tenantID string, view ingesterapi.PinnedManifest,
	mint, maxt int64,
) (tiered.StableQuerier, ingesterapi.Coverage, error) {
	choice.Caller = f.begin(ctx, choice.Caller, tenantID)
	r := f.rings.Ring()
	plan, ok := f.plans.get(tenantID, r.Epoch())
	if choice.Stable || !ok || mint < view.Cut {
		return asQuerier(f.open(ctx, choice, tenantID, view, mint, maxt))
	}
	return &session{
		f: f, tenantID: tenantID, view: view, mint: mint, maxt: maxt, ring: r,
		caller: choice.Caller, shardSize: f.shardSize(tenantID), uncacheable: true,
		proof: proof{knownFrom: plan.knownFrom},
	}, f.combineHeld(r, zoneproof.Round{{Held: plan.held}}), nil
}

// ChunkQuerier implements tiered.Recent. It is like ReplicaQuerier with the default choice.
func (f *Fanout) ChunkQuerier(ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64) (
	storage.ChunkQuerier, ingesterapi.Coverage, error,
) {
	return f.ReplicaQuerier(ctx, tiered.ReplicaChoice{}, tenantID, view, mint, maxt)
}

// asQuerier converts the results of open. After an error, the returned interface value is nil.
func asQuerier(s *session, held ingesterapi.Coverage, err error) (tiered.StableQuerier, ingesterapi.Coverage, error) {
	if err != nil {
		return nil, held, err
	}
	return s, held, nil
}

// open selects a quorum of ingesters for a query. It returns a storage querier that reads from
// these ingesters, and a summary of the samples that they hold. For a stable choice, the tenant ID
// determines the preferred zones.
func (f *Fanout) open(
	ctx context.Context, choice tiered.ReplicaChoice, tenantID string, view ingesterapi.PinnedManifest,
	mint, maxt int64,
) (*session, ingesterapi.Coverage, error) {
	began := time.Now()
	defer func() { f.metrics.openSeconds.Observe(time.Since(began).Seconds()) }()

	var rotation uint64
	if choice.Stable {
		rotation = xxhash.Sum64String(tenantID)
	}
	shardSize := f.shardSize(tenantID)
	for range maxPlans {
		got, err := gatherWithRetry(ctx, f, request[zoneproof.Response]{
			op: "plan", tenantID: tenantID, lightweight: true, rotation: rotation, caller: choice.Caller,
			preferred: choice.Zones, shardSize: shardSize,
			absent: func(ctx context.Context, m member, held ingesterapi.Coverage) (zoneproof.Response, error) {
				return m.planned(held), f.syncRing(ctx, m.entry, held)
			},
			call: func(ctx context.Context, m member) (zoneproof.Response, error) {
				held, err := m.Plan(ctx, tenantID, view, mint, maxt)
				if err == nil {
					err = f.syncRing(ctx, m.entry, held)
				}
				return m.planned(held), err
			},
		})
		if err != nil {
			return nil, ingesterapi.Coverage{Floor: math.MinInt64},
				fmt.Errorf("failed to select ingesters for the query: %w", err)
		}

		round := zoneproof.Round(got.responses)
		anyResponse := func(is func(ingesterapi.Coverage) bool) bool {
			return slices.ContainsFunc(round, func(r zoneproof.Response) bool { return is(r.Held) })
		}
		if anyResponse(func(h ingesterapi.Coverage) bool { return h.RecordEpoch > got.ring.Epoch() }) {
			f.metrics.staleRings.Inc()
			continue
		}

		uncounted := anyResponse(func(h ingesterapi.Coverage) bool { return h.Stored == nil })
		contributes := anyResponse(func(h ingesterapi.Coverage) bool { return len(h.Stored) > 0 })
		coverage := f.combineHeld(got.ring, round)
		warns := got.degraded || len(got.warnings(mint, maxt)) > 0
		if !warns {
			f.plans.add(tenantID, got.ring.Epoch(), recentPlan{coverage, round.KnownFrom()})
		}
		return &session{
			f:           f,
			tenantID:    tenantID,
			view:        view,
			mint:        mint,
			maxt:        maxt,
			ring:        got.ring,
			zones:       got.zones,
			degraded:    got.degraded,
			empty:       !uncounted && !contributes && !warns,
			uncacheable: warns || uncounted,
			unverified:  got.unverified,
			caller:      choice.Caller,
			shardSize:   shardSize,
			proof:       proof{knownFrom: round.KnownFrom(), rounds: []zoneproof.Round{round}},
		}, coverage, nil
	}

	return nil, ingesterapi.Coverage{Floor: math.MinInt64}, &errkind.Error{
		Kind: errkind.Unavailable, RetryAfter: retryAfter,
		Err: fmt.Errorf("select ingesters for the query: ring membership changed %d times during the selection",
			maxPlans),
	}
}

// syncRing fetches the membership record from ingester m if its response shows a newer epoch. It returns
// an error if the fetch fails, or if m runs an outdated copy of its disk.
func (f *Fanout) syncRing(ctx context.Context, m ring.Member, held ingesterapi.Coverage) error {
	if held.RecordEpoch != 0 && held.Generation < m.Generation {
		return errkind.Wrap(errkind.Unavailable, errOtherGeneration)
	}
	if held.RecordEpoch <= f.rings.Ring().Epoch() {
		return nil
	}

	select {
	case f.exchanging <- struct{}{}:
		defer func() { <-f.exchanging }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if held.RecordEpoch <= f.rings.Ring().Epoch() { // Another query has fetched the record in the meantime.
		return nil
	}

	// An outdated ring can make the other zones fail at once, which cancels ctx.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), exchangeTimeout)
	defer cancel()
	err := f.rings.Exchange(ctx, m)
	if err == nil && held.RecordEpoch > f.rings.Ring().Epoch() {
		err = errors.New("the ingester has not sent it")
	}
	if err != nil {
		return errkind.New(errkind.Unavailable, "%w: failed to fetch a newer membership record: %w",
			ingesterapi.ErrUnreachable, err)
	}
	return nil
}

// avoid makes queries prefer other zones over the zone of the given ingester, for the time set by
// avoidDuration.
func (f *Fanout) avoid(member string) {
	f.plans.suspend()
	f.mu.Lock()
	defer f.mu.Unlock()
	// Remove expired entries, so that ingesters that left the ring do not accumulate.
	maps.DeleteFunc(f.avoidedSince, func(_ string, since time.Time) bool { return time.Since(since) >= avoidDuration })
	f.avoidedSince[member] = time.Now()
}

// penalty scores how unhealthy ingester m is, where 0 means healthy. Queries prefer the zones whose
// ingesters have the lowest scores.
func (f *Fanout) penalty(r *ring.Ring, m ring.Member) int {
	f.mu.Lock()
	avoided := time.Since(f.avoidedSince[m.ID]) < avoidDuration
	f.mu.Unlock()
	// A failing connection, or a recent interrupted or slow response, weighs more than a missed
	// heartbeat, because the next query would probably hit the same problem.
	switch {
	case avoided || f.members.Failing(m):
		return 1000
	case !r.Alive(m, f.now()):
		return 2
	}
	return 0
}

// These constants are the reasons why a zone's ingesters can be missing from a query. They are the
// values of the "reason" label of duramen_fanout_missing_zones_total.
const (
	reasonUnreachable = "unreachable"
	reasonLostDisk    = "lost_disk"
)

type metrics struct {
	openSeconds prometheus.Histogram
	hedges      prometheus.Counter
	failovers   prometheus.Counter
	missing     *prometheus.CounterVec
	noQuorum    prometheus.Counter
	interrupted prometheus.Counter
	staleRings  prometheus.Counter
	listCalls   prometheus.Counter
	unverified  prometheus.Counter
	digests     *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	m := &metrics{
		digests: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_fanout_digest_reads_total",
			Help: `Total number of selectors that could read series from one zone. The outcome is ` +
				`"proven" (the zone was complete, so no digests were needed), "match" (all digests were equal), ` +
				`"mismatch" (some series differ, and were read from a quorum of zones), ` +
				`"unavailable" (the first zone or a digest was missing, so all series were read from a quorum) or ` +
				`"skipped" (the selector had repeated mismatches, or its query has too many selectors).`,
		}, []string{"outcome"}),
		openSeconds: f.NewHistogram(prometheus.HistogramOpts{
			// 0.5 ms to 33 s.
			Name: "duramen_fanout_open_duration_seconds", Buckets: prometheus.ExponentialBuckets(0.0005, 4, 9),
			Help: "Time taken to select a quorum of ingesters for a query and check which samples they hold. High " +
				"values indicate slow or unavailable ingesters.",
		}),
		hedges: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_fanout_hedges_total",
			Help: "Total number of hedged requests, sent to an additional zone because an ingester was slow " +
				"to respond.",
		}),
		failovers: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_fanout_failovers_total",
			Help: "Total number of times that a query was sent to an additional zone because an ingester in another " +
				"zone failed.",
		}),
		missing: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_fanout_missing_zones_total",
			Help: `Total number of times that a query could not use the ingesters of a zone. The reason is ` +
				`"unreachable" (an ingester failed) or "lost_disk" (the zone may have lost samples).`,
		}, []string{"reason"}),
		noQuorum: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_fanout_no_quorum_total",
			Help: "Total number of attempts to query ingesters that failed because too few zones responded to " +
				"form a quorum.",
		}),
		interrupted: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_fanout_interrupted_responses_total",
			Help: "Total number of ingester response streams that ended before they were complete. An increase " +
				"indicates ingesters that stop or hang during queries.",
		}),
		listCalls: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_fanout_tenant_list_calls_total",
			Help: "Total number of requests for the list of tenants that an ingester holds.",
		}),
		unverified: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_fanout_unverified_reads_total",
			Help: "Total number of reads that continued with a warning instead of a quorum, because no unavailable " +
				"ingester was known to hold the tenant.",
		}),
		staleRings: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_fanout_stale_rings_total",
			Help: "Total number of times that a query had to select ingesters again because the local copy of the " +
				"ring was outdated.",
		}),
	}
	for _, outcome := range []string{digestProven, digestMatch, digestMismatch, digestUnavailable} {
		m.digests.WithLabelValues(outcome)
	}
	return m
}
