package replication

import (
	"errors"
	"fmt"
	"slices"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring"
)

// errUndecided means that the result of a write was requested before enough replicas had responded
// to determine the outcome of every sample. It indicates a bug.
var errUndecided = errors.New("internal error: write result was read before enough replicas had responded")

// item is the unit for which the quorum tracker counts replica responses. It is normally one series
// of a batch together with its samples. A series with very many samples is split into several
// items, and each metadata entry is an item without samples.
//
// Each replica responds at most once for an item. After the response, every sample of the item is
// either stored or explicitly rejected on that replica.
type item struct {
	// Index into Batch.Series, or the bitwise complement of an index into Batch.Metadata.
	series                    int32
	floats, floatsEnd         int32 // range of the item's samples in the batch
	histograms, histogramsEnd int32
	exemplars, exemplarsEnd   int32
	replicas                  uint8 // total number of replicas
	responses                 uint8 // replicas that have responded
	failed                    uint8 // replicas whose subrequest failed and may be retried
	exemplarReplicas          uint8 // replicas that stored all of the item's exemplars

	decided       bool
	skipsReplica  bool // true if a failing replica was skipped; it counts as failed
	hasRejections bool // true if any replica rejected any of the samples
}

// samples returns the number of float and histogram samples in this part of the write request.
func (it *item) samples() int {
	return int(it.floatsEnd - it.floats + it.histogramsEnd - it.histograms)
}

// rejection records how many replicas rejected a sample, and the reason that the first of them
// gave. A deferral is like a failure of the replica for this one sample, so it is counted separately.
type rejection struct {
	deferrals      uint8
	deferralDetail string

	replicas uint8
	reason   ingesterapi.Reason
	detail   string
}

// deferred returns the number of replicas that deferred the sample. r may be nil.
func (r *rejection) deferred() int {
	if r == nil {
		return 0
	}
	return int(r.deferrals)
}

// tracker decides from the ingesters' responses whether each sample of a write succeeded. It does
// no I/O and does not read the clock. It is not safe for concurrent use.
//
// Responses are counted per series, because all samples of a series normally have the same outcome.
// A sample is tracked individually only if an ingester rejects it.
type tracker struct {
	quorum    int
	items     []item
	undecided int
	// Keyed by index into Batch.Floats, or by the bitwise complement of an index into
	// Batch.Histograms.
	rejected map[int32]*rejection
	// stale holds the indexes of series whose reference is unknown to the cache or to a replica. It
	// is unordered and may contain duplicates. Stale series count as decided, because the
	// distributor resends them to all replicas with labels.
	stale []int32
	// warnings needs no quorum, because only one replica may know an earlier sample.
	warnings []ingesterapi.Warning
}

// begin starts counting replica responses. It sets the required quorum and marks the outcome of all
// samples as unknown. It must be called after all series of the batch have been added.
func (l *tracker) begin(quorum int) { l.quorum, l.undecided = quorum, len(l.items) }

// reset clears the recorded state of a write request, and keeps the allocated buffers for reuse.
func (l *tracker) reset() {
	l.items, l.stale, l.warnings = l.items[:0], l.stale[:0], nil
	clear(l.rejected)
}

// recordResponse counts one ingester's response towards the write quorum of each series in batch b.
// The response must report an outcome for every sample of b. This function is on the hot path.
//
// items[j] is the position in l.items of the batch's j-th series. The positions of the batch's
// metadata entries follow after the series.
func (l *tracker) recordResponse(items []int32, b *ingesterapi.Batch, res *ingesterapi.PushResult) {
	for n := range res.Rejected {
		l.recordRejection(items[res.Rejected[n].Series], b, &res.Rejected[n])
	}
	for _, w := range res.Warnings {
		w.Series = int(l.items[items[w.Series]].series)
		l.warnings = ingesterapi.AddWarning(l.warnings, w)
	}

	exemplars := len(b.Exemplars)
	for _, j := range res.Stale { // The replica skipped these series and will receive them again.
		it := &l.items[items[j]]
		exemplars -= int(it.exemplarsEnd - it.exemplars)
	}
	hasExemplars := exemplars > 0 && res.Exemplars >= exemplars

	stale := res.Stale
	for j, i := range items {
		it := &l.items[i]
		it.responses++
		if len(stale) > 0 && stale[0] == j {
			stale = stale[1:]
			l.markStale(it)
			continue
		}
		if hasExemplars {
			it.exemplarReplicas++
		}
		switch {
		case it.decided:
		case int(it.responses) >= l.quorum && !it.hasRejections:
			l.settle(it)
		case it.hasRejections || it.samples() == 0:
			l.decide(it)
		}
	}
}

func (l *tracker) settle(it *item) {
	if !it.decided {
		it.decided = true
		l.undecided--
	}
}

func (l *tracker) markStale(it *item) {
	l.stale = append(l.stale, it.series)
	l.settle(it)
}

// resendSkipping marks series to be sent again with their full labels. It marks each series that
// still lacks a write quorum and was not sent to one of its ingesters because that ingester was
// unhealthy. The ingester may have recovered since, and could complete the quorum.
func (l *tracker) resendSkipping() {
	for i := range l.items {
		if it := &l.items[i]; it.skipsReplica && !it.decided {
			l.markStale(it)
		}
	}
}

// recordRejection records that one ingester rejected some samples of a series. i is the index of
// that series in l.items. b is the batch that the ingester received, and r identifies the rejected
// samples by their positions in b.
func (l *tracker) recordRejection(i int32, b *ingesterapi.Batch, r *ingesterapi.Rejection) {
	if l.rejected == nil {
		l.rejected = map[int32]*rejection{}
	}
	it := &l.items[i]
	it.hasRejections = true
	floats, histograms, _ := b.Start(r.Series)
	for _, n := range r.Samples {
		sample := it.floats + n - int32(floats)
		if n < 0 {
			sample = ^(it.histograms + ^n - int32(histograms))
		}
		f := l.rejected[sample]
		if f == nil {
			f = &rejection{}
			l.rejected[sample] = f
		}
		if r.Reason == ingesterapi.ReasonDeferred {
			f.deferrals++
			f.deferralDetail = r.Detail
		} else if f.replicas++; f.replicas == 1 {
			f.reason, f.detail = r.Reason, r.Detail
		}
	}
}

// recordFailure records that a write request to one ingester failed. The items argument identifies
// the series of that request by their indexes in l.items. The request may still be retried.
func (l *tracker) recordFailure(items []int32) {
	for _, i := range items {
		it := &l.items[i]
		it.failed++
		if it.skipsReplica && !it.decided {
			l.markStale(it) // As in resendSkipping, but without waiting for the deadline.
		}
		if !it.decided && (it.hasRejections || it.samples() == 0) {
			l.decide(it)
		}
	}
}

// recordRetry records that a failed write to an ingester is being retried, and so no longer counts
// as a failure. It decrements the failure count of each series in that write. The "items" argument
// holds the indexes of these series.
func (l *tracker) recordRetry(items []int32) {
	for _, i := range items {
		l.items[i].failed--
	}
}

// decide marks one series of a write as finished if the outcome of all its samples is known. The
// outcome of a sample, stored or rejected, is determined by a quorum of replicas.
func (l *tracker) decide(it *item) {
	done := true
	// A series with only metadata or exemplars needs no quorum, so it is also finished once no
	// response is pending.
	if it.samples() == 0 {
		done = int(it.responses) >= l.quorum || it.responses+it.failed == it.replicas
	} else {
		pending := int(it.replicas) - int(it.responses) - int(it.failed)
		l.forEachSample(it, func(_ int32, stored, rejected int, r *rejection) {
			switch ring.QuorumOutcome(stored, rejected, int(it.failed), pending, int(it.replicas), l.quorum) {
			case ring.Stored, ring.Rejected:
			case ring.NoQuorum: // The client retries a deferred sample. Memory does not return within the push timeout.
				done = done && r.deferred() > 0
			default:
				done = false
			}
		})
	}
	if done {
		l.settle(it)
	}
}

// forEachSample calls f for each sample of an item (one series of the batch). It passes the number
// of replicas that stored the sample and the number that rejected it permanently.
func (l *tracker) forEachSample(it *item, f func(sample int32, stored, rejected int, r *rejection)) {
	visit := func(sample int32) {
		r, rejected := l.rejected[sample], 0
		if r != nil {
			rejected = int(r.replicas)
		}
		f(sample, int(it.responses)-rejected-r.deferred(), rejected, r)
	}
	for n := it.floats; n < it.floatsEnd; n++ {
		visit(n)
	}
	for n := it.histograms; n < it.histogramsEnd; n++ {
		visit(^n)
	}
}

// worstUndecided returns details for the error message of a write that did not reach a quorum. It
// returns the series with the fewest replica responses, and the total number of samples without a
// quorum.
func (l *tracker) worstUndecided() (worst *item, samples int) {
	for i := range l.items {
		it := &l.items[i]
		if it.decided {
			continue
		}
		samples += it.samples()
		if worst == nil || it.responses < worst.responses {
			worst = it
		}
	}
	return worst, samples
}

// anyUndecided reports whether any of the given series still needs more replica responses. items
// holds their indexes in the tracker.
func (l *tracker) anyUndecided(items []int32) bool {
	for _, i := range items {
		if !l.items[i].decided {
			return true
		}
	}
	return false
}

// fillResult writes to res which samples of b were stored or rejected, and which series must be
// resent with labels. It returns errUndecided if any sample still needs more replica responses.
func (l *tracker) fillResult(b *ingesterapi.Batch, res *ingesterapi.PushResult) error {
	if l.undecided != 0 {
		return errUndecided
	}
	res.Warnings = slices.Clone(l.warnings)
	slices.Sort(l.stale)
	l.stale = slices.Compact(l.stale)
	for _, i := range l.stale {
		res.Stale = append(res.Stale, int(i))
	}

	var rejected map[rejectionKey]int
	for i := range l.items {
		it := &l.items[i]
		if _, ok := slices.BinarySearch(l.stale, it.series); ok {
			continue
		}
		if exemplars := int(it.exemplarsEnd - it.exemplars); int(it.exemplarReplicas) >= l.quorum {
			res.Exemplars += exemplars
		} else if it.exemplarReplicas > 0 || int(it.responses) < l.quorum {
			res.UnconfirmedExemplars += exemplars
		}
		if !it.hasRejections {
			res.Floats += int(it.floatsEnd - it.floats)
			res.Histograms += int(it.histogramsEnd - it.histograms)
			continue
		}
		if rejected == nil {
			rejected = map[rejectionKey]int{}
		}
		if err := l.fillResultBySample(it, b, res, rejected); err != nil {
			return err
		}
	}
	return nil
}

// rejectionKey is the key by which rejected samples are grouped in PushResult.Rejected: their
// series and the reason for the rejection.
type rejectionKey struct {
	series int32
	reason ingesterapi.Reason
}

// fillResultBySample decides for each sample of one series whether a quorum of replicas stored or
// rejected it, and adds the outcome to res. It is the slow path of fillResult, used if a replica
// rejected some of the samples.
func (l *tracker) fillResultBySample(
	it *item, b *ingesterapi.Batch, res *ingesterapi.PushResult, indexes map[rejectionKey]int,
) (err error) {
	l.forEachSample(it, func(sample int32, stored, rejected int, r *rejection) {
		replicas := int(it.replicas)
		// Once a quorum has stored a sample, responses from the remaining replicas cannot change
		// that.
		switch outcome := ring.QuorumOutcome(stored, rejected, replicas-stored-rejected, 0, replicas, l.quorum); {
		case outcome == ring.Stored:
			if sample >= 0 {
				res.Floats++
			} else {
				res.Histograms++
			}
		case outcome == ring.Rejected || r.deferred() > 0:
			reason, detail := r.reason, r.detail
			if outcome != ring.Rejected {
				reason, detail = ingesterapi.ReasonDeferred, r.deferralDetail
			}
			// res.Rejected has one element per series and rejection reason. The indexes map holds
			// the position of each element.
			key := rejectionKey{it.series, reason}
			at, ok := indexes[key]
			if !ok {
				at = len(res.Rejected)
				indexes[key] = at
				res.Rejected = append(res.Rejected, ingesterapi.Rejection{
					Series: int(it.series), Reason: reason, Timestamp: timeOf(b, sample),
					Detail: fmt.Sprintf("%s; stored_replicas: %d of %d", detail, stored, replicas),
				})
			}
			addRejected(&res.Rejected[at], b, sample)
		default:
			err = errUndecided
		}
	})
	return err
}

func addRejected(r *ingesterapi.Rejection, b *ingesterapi.Batch, sample int32) {
	if sample >= 0 {
		r.Floats++
	} else {
		r.Histograms++
	}
	r.Samples = append(r.Samples, sample)
	r.Timestamp = min(r.Timestamp, timeOf(b, sample))
}

// timeOf returns the timestamp of a sample in b. sample is an index into b.Floats, or the bitwise
// complement of an index into b.Histograms.
func timeOf(b *ingesterapi.Batch, sample int32) int64 {
	if sample >= 0 {
		return b.Floats[sample].T
	}
	return b.Histograms[^sample].T
}
