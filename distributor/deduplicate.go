package distributor

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// deduplicator drops the samples of HA replicas that are not leaders. It runs after the resolver.
type deduplicator struct {
	*payload

	labeler  *labeler
	resolver *resolver
	tally    *tally
	rate     *rateCharge

	mixed  bool          // true if the verdict differs between the samples of one replica
	waited time.Duration // time spent waiting for verdicts
	// standby is true if the request failed while it waited for a leader. That is not a fault of the
	// server, so it must neither fail the health check nor make rules wait.
	standby bool
}

// run drops the series of HA replicas that are not leaders. If only some samples of a
// replica must be dropped, it sets dd.mixed and leaves them to the sampleFilter.
func (dd *deduplicator) run(ctx context.Context) error {
	dd.measureBatches()
	batches, needsTimes := dd.resolver.replicas.batches, false
	for i := range batches {
		// A replica whose samples are all rejected as too far in the future must not hold the lease, or
		// the samples of both replicas would be lost. Its batch counts as empty, and the filter rejects it.
		if b := &batches[i]; b.MinTime > dd.maxT {
			b.Reset(b.Source, math.MaxInt64, math.MinInt64)
		}
		needsTimes = needsTimes || batches[i].NeedsTimes()
	}
	if needsTimes {
		dd.listTimes()
	}
	if err := dd.decide(ctx); err != nil {
		return err
	}

	drops := false
	for i := range batches {
		b := &batches[i]
		if b.At(b.MaxTime) == hapair.TenantDeleted {
			return errkind.New(errkind.Gone, "tenant %s is being deleted", dd.tenant.id)
		}
		dd.mixed = dd.mixed || !b.Uniform()
		drops = drops || b.Uniform() && b.At(b.MinTime) != hapair.Store
	}
	if drops {
		if err := dd.dropStandbySeries(); err != nil {
			return err
		}
	}
	return dd.resolver.buildDeferred()
}

// measureBatches sets the time range of each batch. It is on the hot path, and handles each run of
// series with the same source at once. A request from Prometheus is a single run.
func (dd *deduplicator) measureBatches() {
	sources := dd.resolver.replicas.sources
	for from, to := 0, 0; from < len(sources); from = to {
		source := sources[from]
		for to++; to < len(sources) && sources[to] == source; {
			to++
		}
		b := dd.resolver.batchOf(from)
		if b == nil {
			continue
		}

		floats, histograms, exemplars := dd.Batch.Start(from)
		end := &dd.Batch.Series[to-1]
		minT, maxT := b.MinTime, b.MaxTime
		for _, s := range dd.Batch.Floats[floats:end.FloatsEnd] {
			minT, maxT = min(minT, s.T), max(maxT, s.T)
		}
		for _, s := range dd.Batch.Histograms[histograms:end.HistogramsEnd] {
			minT, maxT = min(minT, s.T), max(maxT, s.T)
		}
		for _, e := range dd.Exemplars[exemplars:end.ExemplarsEnd] {
			minT, maxT = min(minT, e.T), max(maxT, e.T)
		}
		b.MinTime, b.MaxTime = minT, maxT
	}
}

// listTimes passes the timestamps to the batches that cover a long time, such as a backlog.
func (dd *deduplicator) listTimes() {
	for i := range dd.resolver.replicas.sources {
		b := dd.resolver.batchOf(i)
		if b == nil || !b.NeedsTimes() {
			continue
		}
		floats, histograms, exemplars := dd.Batch.Start(i)
		end := &dd.Batch.Series[i]
		for _, s := range dd.Batch.Floats[floats:end.FloatsEnd] {
			b.AddTime(s.T)
		}
		for _, s := range dd.Batch.Histograms[histograms:end.HistogramsEnd] {
			b.AddTime(s.T)
		}
		for _, e := range dd.Exemplars[exemplars:end.ExemplarsEnd] {
			b.AddTime(e.T)
		}
	}
}

// decide obtains the verdicts of the request's batches. A standby that is ahead of its leader waits
// here until the leader has either caught up or timed out. A 503 would have the same effect, but
// would appear as a failure in the metrics and logs of a healthy pair.
func (dd *deduplicator) decide(ctx context.Context) error {
	d, id := dd.d, dd.tenant.id
	err := d.opts.HATracker.Decide(ctx, id, dd.resolver.replicas.batches, 0)
	if err == nil {
		return nil
	}

	// A waiting standby must not use up the rate limit of its leader.
	dd.rate.bucket().refund(dd.rate.chargedSamples())
	defer dd.rate.bucket().refund(-dd.rate.chargedSamples())

	began := d.now()
	err = d.opts.HATracker.Decide(ctx, id, dd.resolver.replicas.batches, dd.reserveWait())
	dd.waited = d.now().Sub(began)
	dd.standby = errors.Is(err, hapair.ErrStandby) || err != nil && ctx.Err() != nil
	return err
}

// reserveWait returns how long the request may wait for verdicts. The replicas of a pair share one
// budget for requests in flight, so waiting standbys must leave room for their leaders. A request that
// waits for long is also charged for its pooled buffers, which can be far larger than its body.
func (dd *deduplicator) reserveWait() time.Duration {
	if dd.memory.HasHeadroom() && dd.memory.Charge(max(0, dd.peakBytes-dd.memory.Bytes())) == nil {
		return hapair.FailoverWait
	}
	return hapair.ClaimWait
}

// dropStandbySeries drops the series of the replicas from which no sample is stored.
func (dd *deduplicator) dropStandbySeries() error {
	audit := standbyAudit{r: dd.resolver, now: dd.d.now()}
	var previous *hapair.Batch
	for i := range dd.resolver.replicas.sources {
		b := dd.resolver.batchOf(i)
		if b == nil || !b.Uniform() || b.At(b.MinTime) == hapair.Store {
			continue
		}
		floats, histograms, exemplars := dd.Batch.Start(i)
		s, verdict := &dd.Batch.Series[i], b.At(b.MinTime)
		n := Counts{s.FloatsEnd - floats, s.HistogramsEnd - histograms, s.ExemplarsEnd - exemplars}
		dd.countDropped(i, verdict, n)
		dd.resolver.dispositions[i] = dropped

		// The series has no reference, but the cache saves parsing its labels again.
		if dd.resolver.replicas.sources[i] >= firstParsedSource && verdict == hapair.Duplicate {
			dd.resolver.cacheSeries(dd.resolver.cache, i, 0, tagStale)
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
func (dd *deduplicator) dropStandbySample(i int, t int64, n Counts) bool {
	b := dd.resolver.batchOf(i)
	if b == nil || b.At(t) == hapair.Store {
		return false
	}
	dd.countDropped(i, b.At(t), n)
	return true
}

// countDropped records that data of series i is not stored because of a verdict.
func (dd *deduplicator) countDropped(i int, verdict hapair.Verdict, n Counts) {
	switch verdict {
	case hapair.Duplicate:
		dd.tally.deduplicated = dd.tally.deduplicated.plus(n)
	case hapair.TooManyClusters:
		dd.tally.reject(ingesterapi.ReasonTooManyHAClusters, n.Samples(), i, func() string {
			return fmt.Sprintf("%s: the tenant has reached the limit max_ha_clusters of %d HA pairs; the operator "+
				"can raise it", dd.labeler.describe(i), dd.limits.MaxHAClusters)
		})
	default:
		dd.tally.reject(ingesterapi.ReasonHALeaderUnknown, n.Samples(), i, func() string {
			return dd.labeler.describe(i) + ": no replica of the HA pair has a majority for the time of the sample"
		})
	}
}
