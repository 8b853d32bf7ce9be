package replication

import (
	"errors"
	"fmt"
	"slices"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/ring"
)

// errUndecided means that a verdict was asked for too early: a bug.
var errUndecided = errors.New("verdict on a sample that is not decided")

// item is what is accounted for by itself: an occurrence of a series in a batch with the samples that come with it, or a
// part of one with very many. Metadata is an item without samples.
//
// Each of its replicas answers once at most: then every sample is stored there, or refused there by name.
type item struct {
	series                    int32 // index into the batch's Series; the complement of one into its Metadata
	floats, floatsEnd         int32 // where its samples lie in the batch
	histograms, histogramsEnd int32
	exemplars, exemplarsEnd   int32
	replicas, answers, failed uint8 // of the replicas those that answered, and those that failed and may be asked again
	exemplarReplicas          uint8 // replicas that hold all of its exemplars

	decided       bool
	skipsReplica  bool // a failing replica got nothing, and counts as failed
	partlyRefused bool // a sample of it is refused somewhere
}

// samples is how many samples the item has.
func (it *item) samples() int {
	return int(it.floatsEnd - it.floats + it.histogramsEnd - it.histograms)
}

// refusal is what is known of a sample that at least one replica refuses.
type refusal struct {
	replicas uint8
	reason   ingesterapi.Reason
	detail   string
}

// tracker accounts for every sample of one push by the verdicts of its replicas. It is pure: it knows neither clock nor
// peers, and whoever holds it serialises calls.
//
// As long as nothing is refused it counts by items: an item's samples have all fared alike.
type tracker struct {
	quorum    int
	items     []item
	undecided int
	refused   map[int32]*refusal // by sample: the index into the batch's Floats, or the complement of one into Histograms
	// stale are series of the batch whose reference the cache or a replica does not know, in no order and maybe repeated. They
	// count as decided: all replicas get them again, with labels.
	stale []int32
}

// begin starts the accounting of the items.
func (l *tracker) begin(quorum int) { l.quorum, l.undecided = quorum, len(l.items) }

// reset empties the tracker and keeps its memory.
func (l *tracker) reset() {
	l.items, l.stale = l.items[:0], l.stale[:0]
	clear(l.refused)
}

// answered enters a replica's verdict on b, the items of which are those of its series in order, and those of its metadata.
// The verdict accounts for each sample of b. Hot.
func (l *tracker) answered(items []int32, b *ingesterapi.Batch, res *ingesterapi.PushResult) {
	for n := range res.Refused {
		l.refuse(items[res.Refused[n].Series], b, &res.Refused[n])
	}
	exemplars := len(b.Exemplars)
	for _, j := range res.Stale { // The replica has skipped these series, and will get them again.
		it := &l.items[items[j]]
		exemplars -= int(it.exemplarsEnd - it.exemplars)
	}
	hasExemplars := exemplars > 0 && res.Exemplars >= exemplars
	stale := res.Stale
	for j, i := range items {
		it := &l.items[i]
		it.answers++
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
		case int(it.answers) >= l.quorum && !it.partlyRefused:
			l.settle(it)
		case it.partlyRefused || it.samples() == 0:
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

// resendSkipping marks the undecided items that skip a replica as stale. The skipped replica may
// have recovered, and could complete the quorum if it gets the labels.
func (l *tracker) resendSkipping() {
	for i := range l.items {
		if it := &l.items[i]; it.skipsReplica && !it.decided {
			l.markStale(it)
		}
	}
}

// refuse notes which samples of item i a replica refuses, which is about to answer for it with the verdict on b.
func (l *tracker) refuse(i int32, b *ingesterapi.Batch, r *ingesterapi.Refusal) {
	if l.refused == nil {
		l.refused = map[int32]*refusal{}
	}
	it := &l.items[i]
	it.partlyRefused = true
	floats, histograms, _ := b.Start(r.Series)
	for _, n := range r.Samples {
		sample := it.floats + n - int32(floats)
		if n < 0 {
			sample = ^(it.histograms + ^n - int32(histograms))
		}
		f := l.refused[sample]
		if f == nil {
			f = &refusal{reason: r.Reason, detail: r.Detail}
			l.refused[sample] = f
		}
		f.replicas++
	}
}

// failed notes that a replica did not answer for the items. It may be asked again.
func (l *tracker) failed(items []int32) {
	for _, i := range items {
		it := &l.items[i]
		it.failed++
		if it.skipsReplica && !it.decided {
			l.markStale(it) // As in resendSkipping, but without waiting for the deadline.
		}
		if !it.decided && (it.partlyRefused || it.samples() == 0) {
			l.decide(it)
		}
	}
}

// retried notes that a replica that failed is asked once more for the items.
func (l *tracker) retried(items []int32) {
	for _, i := range items {
		l.items[i].failed--
	}
}

// decide settles an item all of whose samples are decided. What has no samples is settled by a quorum, too, but a lack of
// answers is no trouble to it.
func (l *tracker) decide(it *item) {
	done := true
	if it.samples() == 0 {
		done = int(it.answers) >= l.quorum || it.answers+it.failed == it.replicas
	} else {
		pending := int(it.replicas) - int(it.answers) - int(it.failed)
		l.each(it, func(_ int32, stored, refused int, _ *refusal) {
			switch ring.Verdict(stored, refused, int(it.failed), pending, int(it.replicas), l.quorum) {
			case ring.Stored, ring.Refused:
			default:
				done = false
			}
		})
	}
	if done {
		l.settle(it)
	}
}

// each calls f for the samples of an item.
func (l *tracker) each(it *item, f func(sample int32, stored, refused int, r *refusal)) {
	one := func(sample int32) {
		r, refused := l.refused[sample], 0
		if r != nil {
			refused = int(r.replicas)
		}
		f(sample, int(it.answers)-refused, refused, r)
	}
	for n := it.floats; n < it.floatsEnd; n++ {
		one(n)
	}
	for n := it.histograms; n < it.histogramsEnd; n++ {
		one(^n)
	}
}

// leastAnswered returns an item that is not decided, the one with the fewest answers, and how many samples are undecided.
func (l *tracker) leastAnswered() (worst *item, samples int) {
	for i := range l.items {
		it := &l.items[i]
		if it.decided {
			continue
		}
		samples += it.samples()
		if worst == nil || it.answers < worst.answers {
			worst = it
		}
	}
	return worst, samples
}

// anyUndecided reports whether one of the items is not decided.
func (l *tracker) anyUndecided(items []int32) bool {
	for _, i := range items {
		if !l.items[i].decided {
			return true
		}
	}
	return false
}

// verdict adds to res what became of the samples of b, once all items are settled.
func (l *tracker) verdict(b *ingesterapi.Batch, res *ingesterapi.PushResult) error {
	if l.undecided != 0 {
		return errUndecided
	}
	slices.Sort(l.stale)
	l.stale = slices.Compact(l.stale)
	for _, i := range l.stale {
		res.Stale = append(res.Stale, int(i))
	}
	var refused map[refusalKey]int
	for i := range l.items {
		it := &l.items[i]
		if _, ok := slices.BinarySearch(l.stale, it.series); ok {
			continue
		}
		if exemplars := int(it.exemplarsEnd - it.exemplars); int(it.exemplarReplicas) >= l.quorum {
			res.Exemplars += exemplars
		} else if it.exemplarReplicas > 0 || int(it.answers) < l.quorum {
			res.UnconfirmedExemplars += exemplars
		}
		if !it.partlyRefused {
			res.Floats += int(it.floatsEnd - it.floats)
			res.Histograms += int(it.histogramsEnd - it.histograms)
			continue
		}
		if refused == nil {
			refused = map[refusalKey]int{}
		}
		if err := l.verdictBySample(it, b, res, refused); err != nil {
			return err
		}
	}
	return nil
}

// refusalKey is what one entry of PushResult.Refused is about.
type refusalKey struct {
	series int32
	reason ingesterapi.Reason
}

// verdictBySample adds what became of an item of which something was refused somewhere. What more than one answer came for
// since it was settled can only have come to be stored.
func (l *tracker) verdictBySample(it *item, b *ingesterapi.Batch, res *ingesterapi.PushResult, known map[refusalKey]int) (err error) {
	l.each(it, func(sample int32, stored, refused int, r *refusal) {
		replicas := int(it.replicas)
		switch ring.Verdict(stored, refused, replicas-stored-refused, 0, replicas, l.quorum) {
		case ring.Stored:
			if sample >= 0 {
				res.Floats++
			} else {
				res.Histograms++
			}
		case ring.Refused:
			key := refusalKey{it.series, r.reason}
			at, ok := known[key]
			if !ok {
				at = len(res.Refused)
				known[key] = at
				res.Refused = append(res.Refused, ingesterapi.Refusal{
					Series: int(it.series), Reason: r.reason, Timestamp: timeOf(b, sample),
					Detail: fmt.Sprintf("%s; stored_replicas: %d of %d", r.detail, stored, replicas),
				})
			}
			addRefused(&res.Refused[at], b, sample)
		default:
			err = errUndecided
		}
	})
	return err
}

func addRefused(r *ingesterapi.Refusal, b *ingesterapi.Batch, sample int32) {
	if sample >= 0 {
		r.Floats++
	} else {
		r.Histograms++
	}
	r.Samples = append(r.Samples, sample)
	r.Timestamp = min(r.Timestamp, timeOf(b, sample))
}

// timeOf is the timestamp of a sample by its index in Floats, or the complement of one in Histograms.
func timeOf(b *ingesterapi.Batch, sample int32) int64 {
	if sample >= 0 {
		return b.Floats[sample].T
	}
	return b.Histograms[^sample].T
}
