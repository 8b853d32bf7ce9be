// Package ingesterapi holds the messages that services exchange: one tenant's batch of samples on its way to an
// ingester, the ingester's verdict, and the bounds of a read of recent data. Of ours it imports internal/rpcframe alone, and it knows no
// transport. Read package distributor next for who builds a Batch, and package ingester for who stores it.
package ingesterapi

import (
	"errors"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
)

// Batch is a part of one tenant's remote write, decoded: series with the samples that belong to them.
//
// The samples of all series lie in shared slices, each series' after those of the one before it; a Series says where
// its own end. The receiver may keep label sets and histograms and nothing else: the slices are reused by their owner,
// the distributor, once Push returned.
type Batch struct {
	// TSDBEpoch is the epoch of the tenant's TSDB to which the Refs belong; 0 when there are none.
	TSDBEpoch  uint64
	Series     []Series
	Floats     []Float
	Histograms []Histogram
	Exemplars  []Exemplar
	// Metadata is per metric family and belongs to no series. It is kept in bounded memory only.
	Metadata []Metadata
	// InOrderOnly stores only samples that are newer than all samples of their series. Of the rest, equal
	// samples and stale markers count as stored. Others are rejected with ReasonDuplicate or ReasonOutOfOrder.
	InOrderOnly bool
	// Previous is set if the batch resends stale series with their labels. It is not encoded.
	Previous PreviousRefs
}

// PreviousRefs lists the references that were reported as stale. The replicator keeps no labels, so
// it needs these references to find its cache entries again. Ingesters ignore them.
type PreviousRefs struct {
	TSDBEpoch uint64
	Refs      []uint64 // one per series of the batch, or none
}

// Reset empties b and keeps its memory.
func (b *Batch) Reset() {
	clear(b.Series) // Labels and histograms must not outlive the batch in a pool.
	clear(b.Histograms)
	clear(b.Exemplars)
	clear(b.Metadata)
	*b = Batch{
		Series: b.Series[:0], Floats: b.Floats[:0], Histograms: b.Histograms[:0], Exemplars: b.Exemplars[:0],
		Metadata: b.Metadata[:0], Previous: PreviousRefs{Refs: b.Previous.Refs[:0]},
	}
}

// Add appends a series, by ref or with lset, and copies of its samples. Label sets and histograms are shared. Hot: nearly all
// series have one float and nothing else.
func (b *Batch) Add(ref uint64, lset labels.Labels, floats []Float, histograms []Histogram, exemplars []Exemplar) {
	if len(floats) == 1 {
		b.Floats = append(b.Floats, floats[0])
	} else {
		b.Floats = append(b.Floats, floats...)
	}
	if len(histograms)+len(exemplars) > 0 {
		b.Histograms = append(b.Histograms, histograms...)
		b.Exemplars = append(b.Exemplars, exemplars...)
	}
	n := len(b.Series)
	if n == cap(b.Series) {
		b.Series = slices.Grow(b.Series, 1)
	}
	b.Series = b.Series[:n+1]
	s := &b.Series[n] // in place, without a copy of the whole
	s.Ref, s.Labels = ref, lset
	s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd = len(b.Floats), len(b.Histograms), len(b.Exemplars)
}

// Start returns the indexes of the first float, histogram and exemplar of series i.
func (b *Batch) Start(i int) (float, histogram, exemplar int) {
	if i == 0 {
		return 0, 0, 0
	}
	s := &b.Series[i-1]
	return s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd
}

// Series is one occurrence of a series in a Batch. A series may occur more than once.
type Series struct {
	// Ref is the reference that an earlier push to the same tsdbEpoch returned. 0 means: see Labels.
	Ref uint64
	// Labels is the label set, valid and sorted. Empty when Ref is set.
	Labels labels.Labels
	// FloatsEnd, HistogramsEnd and ExemplarsEnd are the indexes behind this series' last entry in the Batch's slices.
	FloatsEnd, HistogramsEnd, ExemplarsEnd int
}

// Float is a float sample. T and ST are milliseconds since the Unix epoch; ST is the start timestamp, 0 when unknown.
type Float struct {
	T, ST int64
	V     float64
}

// Histogram is a native histogram sample: H is set for integer histograms, FH for float ones, never both.
type Histogram struct {
	T, ST int64
	H     *histogram.Histogram
	FH    *histogram.FloatHistogram
}

// Bytes is about how much memory h takes.
func (h *Histogram) Bytes() int {
	n := 256
	if h.H != nil {
		n += 8 * (len(h.H.PositiveSpans) + len(h.H.NegativeSpans) + len(h.H.PositiveBuckets) + len(h.H.NegativeBuckets) + len(h.H.CustomValues))
	}
	if h.FH != nil {
		n += 8 * (len(h.FH.PositiveSpans) + len(h.FH.NegativeSpans) + len(h.FH.PositiveBuckets) + len(h.FH.NegativeBuckets) +
			len(h.FH.CustomValues))
	}
	return n
}

// Exemplar is an example behind a sample of its series. T is in milliseconds since the Unix epoch.
type Exemplar struct {
	T      int64
	V      float64
	Labels labels.Labels
}

// Metadata describes a metric family. Type is Prometheus' lower-case name of the type ("counter", "gauge", …).
type Metadata struct {
	Family, Type, Help, Unit string
}

// PushResult is an ingester's verdict on a Batch, complete when Push returned no error: every sample is either stored,
// or refused by name in Refused, or belongs to a series in Stale.
type PushResult struct {
	// TSDBEpoch names the TSDB's present epoch; references hold until it changes.
	TSDBEpoch uint64
	// Restarts counts how often a TSDB among the replicas began a epoch, as far as this process has seen: metadata that was
	// passed on before may be known to nobody any more. It is of the process that answers, and does not travel.
	Restarts uint64
	// Refs has one reference for each Series of the Batch, in order; 0 where the ingester holds no such series. An answer
	// that came through ingester/rpc tells references of series that went with labels only: it has 0 for the others, and no
	// Refs at all when there are no such series.
	Refs []uint64
	// Stale lists the indexes of series that came by reference and are unknown. Nothing of them was applied: send them
	// again with labels.
	Stale []int
	// Refused lists what can never be stored as it was sent, at most one entry for each series and reason.
	Refused []Refusal
	// Floats, Histograms and Exemplars count what is stored now, equal samples that were already held included.
	Floats, Histograms, Exemplars int
	// UnconfirmedExemplars counts the exemplars for which too few replicas responded. They may or may not
	// be stored. Only a replicator sets it.
	UnconfirmedExemplars int
	// Forgotten lists the IDs of the members that are forgotten in the replica's ring. Package
	// ingester/rpc sets it for replicas in other processes. The slice must not be modified.
	Forgotten []string
}

// Reset empties r and keeps its memory.
func (r *PushResult) Reset() {
	*r = PushResult{Refs: r.Refs[:0], Stale: r.Stale[:0], Refused: r.Refused[:0]}
}

// ErrUnaccounted means that a verdict does not account for each sample of its batch once.
var ErrUnaccounted = errors.New("the ingester's verdict does not account for every sample")

// Check returns ErrUnaccounted unless each sample of b is stored, refused by name, or of a series in Stale that came by
// reference, and only one of these. It sorts Stale.
func (r *PushResult) Check(b *Batch) error {
	floats, histograms := r.Floats, r.Histograms
	slices.Sort(r.Stale)
	for n, i := range r.Stale {
		if i < 0 || i >= len(b.Series) || n > 0 && i == r.Stale[n-1] || b.Series[i].Ref == 0 {
			return ErrUnaccounted
		}
		f, h, _ := b.Start(i)
		floats += b.Series[i].FloatsEnd - f
		histograms += b.Series[i].HistogramsEnd - h
	}
	var seen map[int32]struct{} // samples that are refused
	if len(r.Refused) > 0 {
		seen = map[int32]struct{}{}
	}
	for i := range r.Refused {
		if !r.Refused[i].check(b, r.Stale, seen) {
			return ErrUnaccounted
		}
		floats += r.Refused[i].Floats
		histograms += r.Refused[i].Histograms
	}
	if floats != len(b.Floats) || histograms != len(b.Histograms) {
		return ErrUnaccounted
	}
	return nil
}

// check reports whether f names samples of its own series, which is not stale, and none that were seen before.
func (f *Refusal) check(b *Batch, stale []int, seen map[int32]struct{}) bool {
	if f.Series < 0 || f.Series >= len(b.Series) || len(f.Samples) != f.Floats+f.Histograms {
		return false
	}
	if _, ok := slices.BinarySearch(stale, f.Series); ok {
		return false
	}
	float, histogram, _ := b.Start(f.Series)
	s, floats := &b.Series[f.Series], 0
	for _, n := range f.Samples {
		ok := int(n) >= float && int(n) < s.FloatsEnd
		if n < 0 {
			ok = int(^n) >= histogram && int(^n) < s.HistogramsEnd
		} else {
			floats++
		}
		if _, twice := seen[n]; !ok || twice {
			return false
		}
		seen[n] = struct{}{}
	}
	return floats == f.Floats
}

// Refusal is a permanent refusal of samples of one series.
type Refusal struct {
	// Series is the index into the Batch's Series.
	Series int
	Reason Reason
	// Floats and Histograms count the samples refused for this reason.
	Floats, Histograms int
	// Samples names them: a float by its index in the Batch's Floats, a histogram by the complement (^) of its index in
	// Histograms. In no order.
	Samples []int32
	// Timestamp is the first refused sample's, in milliseconds since the Unix epoch.
	Timestamp int64
	// Detail says what was wrong, with the limit and the present value; it ends up in the answer to the sender.
	Detail string
}

// Reason is why samples were refused for good. It is a label value of a metric: the set is closed.
type Reason string

// Reasons that the distributor finds.
const (
	ReasonMissingName       Reason = "missing_metric_name"
	ReasonInvalidLabelName  Reason = "invalid_label_name"
	ReasonInvalidLabelValue Reason = "invalid_label_value"
	ReasonDuplicateLabel    Reason = "duplicate_label_name"
	ReasonTooManyLabels     Reason = "too_many_labels"
	ReasonLabelNameTooLong  Reason = "label_name_too_long"
	ReasonLabelValueTooLong Reason = "label_value_too_long"
	ReasonTooFarInFuture    Reason = "too_far_in_future"
	ReasonInvalidHistogram  Reason = "invalid_histogram"
	ReasonHistogramTooLarge Reason = "histogram_too_many_buckets"
)

// Reasons that the ingester finds.
const (
	ReasonTooOld      Reason = "too_old"
	ReasonOutOfOrder  Reason = "out_of_order"
	ReasonDuplicate   Reason = "duplicate_timestamp"
	ReasonSeriesLimit Reason = "series_limit"
)
