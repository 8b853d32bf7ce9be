package distributor

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

const (
	// firstParsedSource is the lowest value in haState.sources that is not a number from the cache.
	firstParsedSource = math.MaxUint16 + 1
	// batchBytes estimates the memory of a hapair.Batch and its map entries, excluding the names.
	batchBytes = 1 << 10
)

// haState assigns the series of a request to the HA replicas that sent them. A request can mix any
// number of replicas with series that have no HA labels.
type haState struct {
	// replicaLabel is "" if the request is not deduplicated.
	clusterLabel, replicaLabel string

	// sources has one element per series, or none if no series has HA labels. An element is 0 for a
	// series without HA labels, a number from the cache's sourceTable, or firstParsedSource plus an
	// index into batches.
	sources []uint32
	// deferred lists the cached series of HA replicas that have no reference. Most come from a standby,
	// so their labels are built only if their samples are stored.
	deferred []int32

	batches  []hapair.Batch // one per replica
	bySource map[hapair.Source]int
	byNumber map[uint32]int
	// lastNumber and lastBatch cache the most recent result of batchOf.
	lastNumber uint32
	lastBatch  int

	mixed  bool          // true if the verdict differs between the samples of one replica
	waited time.Duration // time spent waiting for verdicts
	// standby is true if the request failed while it waited for a leader. That is not a fault of the
	// server, so it must neither fail the health check nor make rules wait.
	standby bool
}

// reset clears s and keeps its memory.
func (s *haState) reset() {
	for i := range s.batches {
		s.batches[i].Source = hapair.Source{}
	}
	clear(s.bySource)
	clear(s.byNumber)
	*s = haState{
		sources: s.sources[:0], deferred: s.deferred[:0], batches: s.batches[:0],
		bySource: s.bySource, byNumber: s.byNumber,
	}
}

// setSource records the source of series i in a request of n series. It is on the hot path.
func (s *haState) setSource(i, n int, source uint32) {
	if len(s.sources) == 0 {
		s.sources = append(s.sources, make([]uint32, n)...)
	}
	s.sources[i] = source
}

// addBatch returns the index of the batch for a source, and adds the batch if necessary.
func (s *haState) addBatch(source hapair.Source) int {
	if at, ok := s.bySource[source]; ok {
		return at
	}
	if s.bySource == nil {
		s.bySource, s.byNumber = map[hapair.Source]int{}, map[uint32]int{}
	}
	at := len(s.batches)
	s.batches = slices.Grow(s.batches, 1)[:at+1]
	s.batches[at].Reset(source, math.MaxInt64, math.MinInt64)
	s.bySource[source] = at
	return at
}

// batchOf returns the batch of series i, or nil if the series has no HA labels. The result is valid
// until the next batch is added.
func (r *request) batchOf(i int) *hapair.Batch {
	s := &r.ha
	if len(s.sources) == 0 || s.sources[i] == 0 {
		return nil
	}
	number := s.sources[i]
	if number >= firstParsedSource {
		return &s.batches[number-firstParsedSource]
	}
	if number != s.lastNumber {
		at, ok := s.byNumber[number]
		if !ok {
			at = s.addBatch(r.cache.sources.get(uint16(number)))
			s.byNumber[number] = at
		}
		s.lastNumber, s.lastBatch = number, at
	}
	return &s.batches[s.lastBatch]
}

// sourceOf returns the HA replica that has sent a series, or the zero Source unless the series has both HA labels.
// The names point into the request body.
func (s *haState) sourceOf(ls []labels.Label) hapair.Source {
	if replica := labelValue(ls, s.replicaLabel); replica != "" {
		if cluster := labelValue(ls, s.clusterLabel); cluster != "" {
			return hapair.Source{Cluster: cluster, Replica: replica}
		}
	}
	return hapair.Source{}
}

// checkSource validates the HA labels. Relabeling may have removed them from the labels that checkLabels sees.
func (s *haState) checkSource(source hapair.Source) *violation {
	ls := []labels.Label{{Name: s.clusterLabel, Value: source.Cluster}, {Name: s.replicaLabel, Value: source.Replica}}
	for _, l := range ls {
		if len(l.Value) > hapair.MaxNameBytes {
			return newViolation(ingesterapi.ReasonLabelValueTooLong,
				"value %s of label %s has %d bytes, the limit for the labels of an HA pair is %d",
				quote(l.Value), quote(l.Name), len(l.Value), hapair.MaxNameBytes)
		}
		if p := checkLabel(l); p != nil {
			return p
		}
	}
	return nil
}

// noteParsedSource records the source that was found in the labels of series i.
func (r *request) noteParsedSource(i int, source hapair.Source) error {
	if r.batchOf(i) != nil {
		return nil // The source is known from the cache.
	}
	at, ok := r.ha.bySource[source]
	if !ok {
		if err := r.Charge(batchBytes + len(source.Cluster) + len(source.Replica)); err != nil {
			return err
		}
		// The names point into the request body, but caches retain them.
		source.Cluster, source.Replica = strings.Clone(source.Cluster), strings.Clone(source.Replica)
		at = r.ha.addBatch(source)
	}
	r.ha.setSource(i, len(r.keys), firstParsedSource+uint32(at))
	return nil
}

// cacheSeries adds series i to c, together with its HA replica. See cache.put for ref and tag.
func (r *request) cacheSeries(c *cache, i int, ref uint64, tag uint32) {
	var source uint16
	if b := r.batchOf(i); b != nil {
		// Without its source, a cached series would bypass deduplication.
		if source = c.sources.add(b.Source, c.bytes); source == 0 {
			return
		}
	}
	c.putWithSource(r.keys[i], ref, tag, r.minute, source)
}

// deduplicate drops the series of HA replicas that are not leaders. If only some samples of a
// replica must be dropped, it sets r.ha.mixed and leaves them to filter.
func (r *request) deduplicate(ctx context.Context) error {
	r.measureBatches()
	needsTimes := false
	for i := range r.ha.batches {
		// A replica whose samples are all rejected as too far in the future must not hold the lease, or
		// the samples of both replicas would be lost. Its batch counts as empty, and filter rejects it.
		if b := &r.ha.batches[i]; b.MinTime > r.maxT {
			b.Reset(b.Source, math.MaxInt64, math.MinInt64)
		}
		needsTimes = needsTimes || r.ha.batches[i].NeedsTimes()
	}
	if needsTimes {
		r.listTimes()
	}
	if err := r.decide(ctx); err != nil {
		return err
	}

	drops := false
	for i := range r.ha.batches {
		b := &r.ha.batches[i]
		if b.At(b.MaxTime) == hapair.TenantDeleted {
			return errkind.New(errkind.Gone, "tenant %s is being deleted", r.tenant.id)
		}
		r.ha.mixed = r.ha.mixed || !b.Uniform()
		drops = drops || b.Uniform() && b.At(b.MinTime) != hapair.Store
	}
	if drops {
		if err := r.dropStandbySeries(); err != nil {
			return err
		}
	}

	cached := len(r.uncached)
	for _, i := range r.ha.deferred {
		if r.dispositions[i] != dropped {
			r.uncached = append(r.uncached, i)
		}
	}
	r.d.metrics.hits.Add(float64(len(r.ha.deferred) - len(r.uncached[cached:])))
	return r.buildSeries(r.uncached[cached:])
}

// measureBatches sets the time range of each batch. It is on the hot path, and handles each run of
// series with the same source at once. A request from Prometheus is a single run.
func (r *request) measureBatches() {
	sources := r.ha.sources
	for from, to := 0, 0; from < len(sources); from = to {
		source := sources[from]
		for to++; to < len(sources) && sources[to] == source; {
			to++
		}
		b := r.batchOf(from)
		if b == nil {
			continue
		}

		floats, histograms, exemplars := r.Batch.Start(from)
		end := &r.Batch.Series[to-1]
		minT, maxT := b.MinTime, b.MaxTime
		for _, s := range r.Batch.Floats[floats:end.FloatsEnd] {
			minT, maxT = min(minT, s.T), max(maxT, s.T)
		}
		for _, s := range r.Batch.Histograms[histograms:end.HistogramsEnd] {
			minT, maxT = min(minT, s.T), max(maxT, s.T)
		}
		for _, e := range r.Exemplars[exemplars:end.ExemplarsEnd] {
			minT, maxT = min(minT, e.T), max(maxT, e.T)
		}
		b.MinTime, b.MaxTime = minT, maxT
	}
}

// listTimes passes the timestamps to the batches that cover a long time, such as a backlog.
func (r *request) listTimes() {
	for i := range r.ha.sources {
		b := r.batchOf(i)
		if b == nil || !b.NeedsTimes() {
			continue
		}
		floats, histograms, exemplars := r.Batch.Start(i)
		end := &r.Batch.Series[i]
		for _, s := range r.Batch.Floats[floats:end.FloatsEnd] {
			b.AddTime(s.T)
		}
		for _, s := range r.Batch.Histograms[histograms:end.HistogramsEnd] {
			b.AddTime(s.T)
		}
		for _, e := range r.Exemplars[exemplars:end.ExemplarsEnd] {
			b.AddTime(e.T)
		}
	}
}

// decide obtains the verdicts of the request's batches. A standby that is ahead of its leader waits
// here until the leader has either caught up or timed out. A 503 would have the same effect, but
// would appear as a failure in the metrics and logs of a healthy pair.
func (r *request) decide(ctx context.Context) error {
	d, id := r.d, r.tenant.id
	err := d.opts.HATracker.Decide(ctx, id, r.ha.batches, 0)
	if err == nil {
		return nil
	}

	// A waiting standby must not use up the rate limit of its leader.
	r.rate().refund(r.chargedSamples())
	defer r.rate().refund(-r.chargedSamples())

	began := d.now()
	err = d.opts.HATracker.Decide(ctx, id, r.ha.batches, r.reserveWait())
	r.ha.waited = d.now().Sub(began)
	r.ha.standby = errors.Is(err, hapair.ErrStandby) || err != nil && ctx.Err() != nil
	return err
}

// reserveWait returns how long the request may wait for verdicts. The replicas of a pair share one
// budget for requests in flight, so waiting standbys must leave room for their leaders. A request that
// waits for long is also charged for its pooled buffers, which can be far larger than its body.
func (r *request) reserveWait() time.Duration {
	if r.memory.HasHeadroom() && r.memory.Charge(max(0, r.peakBytes-r.memory.Bytes())) == nil {
		return hapair.FailoverWait
	}
	return hapair.ClaimWait
}

// dropStandbySeries drops the series of the replicas from which no sample is stored.
func (r *request) dropStandbySeries() error {
	audit := standbyAudit{r: r, now: r.d.now()}
	var previous *hapair.Batch
	for i := range r.ha.sources {
		b := r.batchOf(i)
		if b == nil || !b.Uniform() || b.At(b.MinTime) == hapair.Store {
			continue
		}
		floats, histograms, exemplars := r.Batch.Start(i)
		s, verdict := &r.Batch.Series[i], b.At(b.MinTime)
		n := Counts{s.FloatsEnd - floats, s.HistogramsEnd - histograms, s.ExemplarsEnd - exemplars}
		r.countDropped(i, verdict, n)
		r.dispositions[i] = dropped

		// The series has no reference, but the cache saves parsing its labels again.
		if r.ha.sources[i] >= firstParsedSource && verdict == hapair.Duplicate {
			r.cacheSeries(r.cache, i, 0, tagStale)
		}

		if b != previous {
			audit.begin(b)
			previous = b
		}
		if audit.selects(i) {
			if err := audit.observe(i); err != nil {
				return err
			}
		}
	}
	return nil
}

// dropStandbySample reports whether the sample or exemplar of series i with the timestamp t must be
// dropped because its replica was not the leader at that time. If so, it counts n.
func (r *request) dropStandbySample(i int, t int64, n Counts) bool {
	b := r.batchOf(i)
	if b == nil || b.At(t) == hapair.Store {
		return false
	}
	r.countDropped(i, b.At(t), n)
	return true
}

// countDropped records that data of series i is not stored because of a verdict.
func (r *request) countDropped(i int, verdict hapair.Verdict, n Counts) {
	switch verdict {
	case hapair.Duplicate:
		r.deduplicated = r.deduplicated.plus(n)
	case hapair.TooManyClusters:
		r.reject(ingesterapi.ReasonTooManyHAClusters, n.Samples(), i, func() string {
			return fmt.Sprintf("%s: the tenant has reached the limit max_ha_clusters of %d HA pairs; the operator "+
				"can raise it", r.describe(i), r.limits.MaxHAClusters)
		})
	default:
		r.reject(ingesterapi.ReasonHALeaderUnknown, n.Samples(), i, func() string {
			return r.describe(i) + ": no replica of the HA pair has a majority for the time of the sample"
		})
	}
}
