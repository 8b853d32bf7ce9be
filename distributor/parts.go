package distributor

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const (
	// partSamples is the number of samples above which a batch is pushed in parts. The TSDB and the replicator
	// need several times the size of a batch until they have stored it.
	partSamples = 64 << 10
	// maxPartLag limits how much older a sample may be than the samples of earlier parts, in milliseconds. The TSDB
	// appends a sample in order only if it is at most an hour older than the newest committed sample.
	maxPartLag = int64(30 * time.Minute / time.Millisecond)
	// markStride is the number of samples per entry of partedPush.marks. It is prime, so that it rarely matches
	// the number of samples per series.
	markStride = 251
)

// partedPush pushes a large batch in parts, and combines their results as if it had been one push.
//
// A part must not make the samples of later parts too old. The push therefore proceeds in rounds, each of which
// covers a time range. A round that has many samples is short, and is divided by series. A round that is long has
// few samples, and is one part. The samples of each series keep their order.
type partedPush struct {
	push pushFunc
	b    *ingesterapi.Batch
	res  *ingesterapi.PushResult

	marks    []int64          // sorted timestamps of every markStride-th sample
	progress []seriesProgress // for each series of b
	rejected map[rejectionKey]int

	part       ingesterapi.Batch
	partSeries []int // index in b of each series of part
	partResult ingesterapi.PushResult
}

// seriesProgress is the state of one series in a partedPush.
type seriesProgress struct {
	float, histogram int32 // indexes of the next samples in the batch
	state            seriesState
}

type seriesState uint8

const (
	seriesUnsent seriesState = iota
	seriesStarted
	seriesFinished
	// seriesDeferred is a series whose remaining samples are deferred too. If they were stored, the retry of
	// the earlier samples would be out of order.
	seriesDeferred
)

type rejectionKey struct {
	series int
	reason ingesterapi.Reason
}

// pushFunc pushes a batch. Unless it fails, the result must have passed PushResult.Check.
type pushFunc func(context.Context, *ingesterapi.Batch, *ingesterapi.PushResult) error

// pushInParts has the effect of one call of push, but passes bounded batches to it. res must be empty.
func pushInParts(ctx context.Context, push pushFunc, b *ingesterapi.Batch, res *ingesterapi.PushResult) error {
	n := &partedPush{
		push: push, b: b, res: res, progress: make([]seriesProgress, len(b.Series)), rejected: map[rejectionKey]int{},
	}
	for i := 0; i < len(b.Floats); i += markStride {
		n.marks = append(n.marks, b.Floats[i].T)
	}
	for i := 0; i < len(b.Histograms); i += markStride {
		n.marks = append(n.marks, b.Histograms[i].T)
	}
	slices.Sort(n.marks)
	for i := range b.Series {
		f, h, _ := b.Start(i)
		n.progress[i] = seriesProgress{float: int32(f), histogram: int32(h)}
	}
	res.Refs = append(res.Refs, make([]uint64, len(b.Series))...)
	n.part.Metadata = slices.Clone(b.Metadata)

	for {
		oldest, more := n.oldestUnsent()
		if err := n.pushRound(ctx, oldest); err != nil || !more {
			return err
		}
	}
}

// oldestUnsent returns the lowest timestamp among the next samples of all series. If no sample remains, it returns
// math.MaxInt64 and false.
func (n *partedPush) oldestUnsent() (oldest int64, found bool) {
	oldest = math.MaxInt64
	for i, at := range n.progress {
		if s := &n.b.Series[i]; at.state != seriesFinished {
			if int(at.float) < s.FloatsEnd {
				oldest, found = min(oldest, n.b.Floats[at.float].T), true
			}
			if int(at.histogram) < s.HistogramsEnd {
				oldest, found = min(oldest, n.b.Histograms[at.histogram].T), true
			}
		}
	}
	return oldest, found
}

// pushRound pushes the next time range, which begins at oldest.
func (n *partedPush) pushRound(ctx context.Context, oldest int64) error {
	first, _ := slices.BinarySearch(n.marks, oldest)
	last, bySeries := int64(math.MaxInt64), false
	if full := first + partSamples/markStride; full < len(n.marks) {
		// A difference of timestamps can exceed math.MaxInt64.
		if last, bySeries = n.marks[full]-1, uint64(n.marks[full]-oldest) <= uint64(maxPartLag); bySeries {
			last = min(oldest, math.MaxInt64-maxPartLag) + maxPartLag
		}
	}

	for i := range n.progress {
		n.addSeries(i, last)
		if bySeries && len(n.part.Floats)+len(n.part.Histograms) >= partSamples {
			if err := n.flush(ctx); err != nil {
				return err
			}
		}
	}
	return n.flush(ctx)
}

// addSeries adds the next samples of series i to the part, up to the first sample after the time last. The
// exemplars follow the last sample.
func (n *partedPush) addSeries(i int, last int64) {
	b, s, at := n.b, &n.b.Series[i], &n.progress[i]
	if at.state == seriesFinished {
		return
	}
	f, h := int(at.float), int(at.histogram)
	for f < s.FloatsEnd && b.Floats[f].T <= last {
		f++
	}
	for h < s.HistogramsEnd && b.Histograms[h].T <= last {
		h++
	}
	// A series without samples waits for the last round, because its exemplars need the samples of another entry.
	if f == int(at.float) && h == int(at.histogram) && last < math.MaxInt64 {
		return
	}

	var exemplars []ingesterapi.Exemplar
	if _, _, e := b.Start(i); f == s.FloatsEnd && h == s.HistogramsEnd {
		exemplars = b.Exemplars[e:s.ExemplarsEnd]
	}
	n.part.Add(s.Ref, s.Labels, b.Floats[at.float:f], b.Histograms[at.histogram:h], exemplars)
	n.partSeries = append(n.partSeries, i)
	if len(b.Previous.Refs) > 0 {
		n.part.Previous.Refs = append(n.part.Previous.Refs, b.Previous.Refs[i])
	}
}

// flush pushes the part, adds its result to n.res, and empties it.
func (n *partedPush) flush(ctx context.Context) error {
	b, part, res := n.b, &n.part, &n.partResult
	if len(part.Series) == 0 {
		return nil
	}
	part.TSDBEpoch, part.Previous.TSDBEpoch = b.TSDBEpoch, b.Previous.TSDBEpoch
	part.InOrderOnly, part.HasOrigins = b.InOrderOnly, b.HasOrigins
	res.Reset()
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := n.push(ctx, part, res); err != nil {
		return err
	}

	for _, j := range res.Stale {
		i := n.partSeries[j]
		if n.progress[i].state != seriesUnsent { // A stale series must have no stored samples.
			return overloaded("the ingester dropped a cached series reference during the request")
		}
		n.res.Stale, n.progress[i].state = append(n.res.Stale, i), seriesFinished
	}
	n.addResult()
	n.advance()
	part.Reset()
	n.partSeries = n.partSeries[:0]
	return nil
}

// addResult adds the result of the part to n.res, except for the stale series.
func (n *partedPush) addResult() {
	all, res := n.res, &n.partResult
	if all.TSDBEpoch != res.TSDBEpoch {
		clear(all.Refs)
	}
	all.TSDBEpoch, all.Restarts, all.LastDeletion = res.TSDBEpoch, res.Restarts, res.LastDeletion
	all.Floats += res.Floats
	all.Histograms += res.Histograms
	all.Exemplars += res.Exemplars
	all.UnconfirmedExemplars += res.UnconfirmedExemplars
	for j, ref := range res.Refs[:min(len(res.Refs), len(n.partSeries))] {
		all.Refs[n.partSeries[j]] = ref
	}
	for _, w := range res.Warnings {
		w.Series = n.partSeries[w.Series]
		all.Warnings = append(all.Warnings, w)
	}

	for _, r := range res.Rejected {
		f, h, _ := n.part.Start(r.Series)
		r.Series = n.partSeries[r.Series]
		at, merged := &n.progress[r.Series], n.rejection(r)
		merged.Floats += r.Floats
		merged.Histograms += r.Histograms
		for _, index := range r.Samples {
			if index >= 0 {
				merged.Samples = append(merged.Samples, index-int32(f)+at.float)
			} else {
				merged.Samples = append(merged.Samples, ^(^index - int32(h) + at.histogram))
			}
		}
		if r.Reason == ingesterapi.ReasonDeferred {
			at.state = seriesDeferred
		}
	}
}

// rejection returns the entry of n.res for the series and reason of r. A new entry has no samples.
func (n *partedPush) rejection(r ingesterapi.Rejection) *ingesterapi.Rejection {
	key := rejectionKey{r.Series, r.Reason}
	index, ok := n.rejected[key]
	if !ok {
		r.Floats, r.Histograms, r.Samples = 0, 0, nil
		index = len(n.res.Rejected)
		n.rejected[key], n.res.Rejected = index, append(n.res.Rejected, r)
	}
	return &n.res.Rejected[index]
}

// advance moves the series of the part past their pushed samples.
func (n *partedPush) advance() {
	for j, i := range n.partSeries {
		s, at := &n.b.Series[i], &n.progress[i]
		f, h, _ := n.part.Start(j)
		at.float += int32(n.part.Series[j].FloatsEnd - f)
		at.histogram += int32(n.part.Series[j].HistogramsEnd - h)

		if at.state == seriesDeferred {
			r := n.rejection(ingesterapi.Rejection{Series: i, Reason: ingesterapi.ReasonDeferred})
			for ; int(at.float) < s.FloatsEnd; at.float++ {
				r.Floats, r.Samples = r.Floats+1, append(r.Samples, at.float)
			}
			for ; int(at.histogram) < s.HistogramsEnd; at.histogram++ {
				r.Histograms, r.Samples = r.Histograms+1, append(r.Samples, ^at.histogram)
			}
		}
		if int(at.float) == s.FloatsEnd && int(at.histogram) == s.HistogramsEnd {
			at.state = seriesFinished
		}
		at.state = max(at.state, seriesStarted)
	}
}
