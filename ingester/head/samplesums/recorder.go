// Package samplesums maintains the ingesterapi.SampleSums of one open TSDB. Queriers compare them to prove that
// one zone has all samples of another. See docs/concepts/cluster-reads.md#the-proof.
//
// The proof needs this invariant: a known sum covers each stored sample of its interval once, and nothing else.
// If a Recorder cannot tell which samples were stored, it adds a random number, so that no replica has that sum.
package samplesums

import (
	"cmp"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const (
	// maxIntervals covers 18 hours, which exceeds the default retention of local blocks.
	maxIntervals = 256
	// maxPooledSamples limits the capacity of the buffer that a Recorder keeps between commits.
	maxPooledSamples = 16 << 10
)

// Recorder holds the sums of one TSDB. Between is safe for concurrent use. The lock of the appends must guard all
// other calls.
type Recorder struct {
	random func() uint64
	series seriesCache
	hasher hasher
	staged []stagedSample
	recent int // predicts the index of the next sample's interval

	mu   sync.Mutex
	sums ingesterapi.SampleSums
}

// stagedSample is a sample in the open appender.
type stagedSample struct {
	series *seriesState // nil if the labels are unknown
	t      int64
	hash   uint64
}

// New returns a Recorder for a TSDB that was just opened. newest is the highest timestamp that the TSDB may already
// have, or math.MinInt64 if it is empty. The sums up to that time stay unknown, because computing them would
// decode all samples. labelsOf returns the labels of a series in the head.
func New(newest int64, labelsOf func(storage.SeriesRef) (labels.Labels, bool), random func() uint64) *Recorder {
	r := &Recorder{random: random, series: seriesCache{labelsOf: labelsOf}}
	r.sums.From = math.MinInt64
	if newest != math.MinInt64 {
		r.sums.From = ingesterapi.StoredInterval(newest) + 1
	}
	return r
}

// Begin must be called for each new appender of the TSDB.
func (r *Recorder) Begin(now time.Time) {
	r.dropStaged()
	r.series.expire(now)
}

func (r *Recorder) dropStaged() {
	if r.staged = r.staged[:0]; cap(r.staged) > maxPooledSamples {
		r.staged = nil
	}
}

// Stage adds a sample that the appender has accepted. It is on the hot path.
func (r *Recorder) Stage(ref storage.SeriesRef, s Sample) {
	staged := stagedSample{series: r.series.get(ref), t: s.T}
	if staged.series != nil {
		staged.hash = r.hasher.hash(staged.series.labels, s)
	} else {
		staged.hash = r.random()
	}
	r.staged = append(r.staged, staged)
}

// Commit adds the staged samples to the sums. stored is the number of samples that the commit of the TSDB has
// added. The samples must already be visible to queries, and must not be acknowledged yet.
//
// Prometheus accepts a repetition of the last sample of a series, and then drops it. Retries and exporters with
// their own timestamps often cause that. Commit identifies these samples, and no other drops.
func (r *Recorder) Commit(stored int) {
	defer r.dropStaged()
	if stored == 0 {
		return
	}
	if stored != len(r.staged) {
		r.staged = slices.DeleteFunc(r.staged, func(s stagedSample) bool {
			return s.series != nil && s.series.last == s.t
		})
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.staged {
		if stored != len(r.staged) {
			s.hash = r.random()
		} else if s.series != nil {
			s.series.last = max(s.series.last, s.t)
		}
		r.add(ingesterapi.StoredInterval(s.t), s.hash)
	}
}

// add adds a hash to the sum of an interval. The caller must hold r.mu.
func (r *Recorder) add(interval int64, hash uint64) {
	all := r.sums.Intervals
	// A backlog has many consecutive samples of each series, which pass through the intervals in order.
	for at := r.recent; at < min(r.recent+2, len(all)); at++ {
		if all[at].Interval == interval {
			all[at].Sum += hash
			r.recent = at
			return
		}
	}
	if interval < r.sums.From {
		return
	}

	at, found := r.search(interval)
	if !found {
		all = slices.Insert(all, at, ingesterapi.IntervalSum{Interval: interval})
	}
	all[at].Sum += hash
	r.recent = at
	if len(all) > maxIntervals {
		r.sums.From = all[0].Interval + 1
		all = slices.Delete(all, 0, 1)
	}
	r.sums.Intervals = all
}

// Between returns the sums of the intervals that overlap [mint, maxt].
func (r *Recorder) Between(mint, maxt int64) *ingesterapi.SampleSums {
	r.mu.Lock()
	defer r.mu.Unlock()
	from, _ := r.search(ingesterapi.StoredInterval(mint))
	to, _ := r.search(ingesterapi.StoredInterval(maxt) + 1)
	return &ingesterapi.SampleSums{
		From: r.sums.From, Intervals: append([]ingesterapi.IntervalSum{}, r.sums.Intervals[from:max(from, to)]...),
	}
}

func (r *Recorder) search(interval int64) (at int, found bool) {
	return slices.BinarySearchFunc(r.sums.Intervals, interval,
		func(s ingesterapi.IntervalSum, interval int64) int { return cmp.Compare(s.Interval, interval) })
}
