// Package ingesterapi defines the data types that distributors, queriers and ingesters exchange. On
// the write path, a [Batch] holds one tenant's samples and a [PushResult] reports the outcome for
// each of them. [SectionEncoder] and [SectionDecoder] convert a batch to and from its wire format,
// which is called a section.
//
// On the read path, [PinnedManifest] and [Coverage] let a querier verify that the ingesters and the
// bucket together cover a query's time range. The package is independent of the transport, which
// package ingester/rpc implements.
//
// A manifest is the versioned list of a tenant's blocks and series deletions in the bucket.
package ingesterapi

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/errkind"
)

// Batch holds decoded series and samples from a remote-write request of one tenant.
//
// The samples of all series are stored in shared slices, in series order. Each Series records where
// its samples end. A receiver may retain only the label sets and histograms, because the
// distributor reuses the slices after Push returns.
type Batch struct {
	// TSDBEpoch is the epoch of the tenant's TSDB for which the series references are valid. It is
	// 0 if the batch has no references.
	TSDBEpoch  uint64
	Series     []Series
	Floats     []Float
	Histograms []Histogram
	Exemplars  []Exemplar
	// Metadata describes metric families and belongs to no series. Ingesters keep it only in
	// memory, up to a limit.
	Metadata []Metadata
	// InOrderOnly stores only samples that are newer than all samples of their series. Among the
	// remaining samples, exact duplicates and stale markers count as stored. The rest are rejected
	// with ReasonDuplicate or ReasonOutOfOrder.
	InOrderOnly bool
	// HasOrigins enables the origins of the samples. Without it, they are neither encoded nor checked.
	HasOrigins bool
	// RecordEpoch is the epoch of the membership record with which the batch was routed.
	RecordEpoch uint64
	// LastDeletion is a PushResult.LastDeletion of another replica, or 0. An ingester that does not know this
	// deletion must read the manifest before it stores a sample that the deletion could cover.
	LastDeletion int64
	// Previous is set if the batch resends stale series with their labels. It is not encoded.
	Previous PreviousRefs
}

// PreviousRefs lists series references that an ingester no longer recognizes. A series reference is
// a numeric ID that is sent instead of the labels. When the distributor resends such series with
// their labels, it attaches the old references so that package replication can update its cached
// series. Ingesters ignore PreviousRefs.
type PreviousRefs struct {
	TSDBEpoch uint64
	Refs      []uint64 // one per series of the batch, or none
}

// Reset empties b and keeps its allocated slices for reuse.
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

// Add appends a series to the batch and copies its samples. The series is identified by ref, a
// numeric ID that an ingester assigned to it earlier, or by its labels if ref is 0. Label sets and
// histograms are shared, not copied. Add is on the hot path and is optimized for a series with a
// single float sample.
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
	s := &b.Series[n] // Assign the fields in place to avoid copying the struct.
	s.Ref, s.Labels = ref, lset
	s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd = len(b.Floats), len(b.Histograms), len(b.Exemplars)
}

// Start returns where the data of series i begins in the batch. The results are indexes into the
// batch's slices of floats, histograms and exemplars.
func (b *Batch) Start(i int) (float, histogram, exemplar int) {
	if i == 0 {
		return 0, 0, 0
	}
	s := &b.Series[i-1]
	return s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd
}

// HasSampleUpTo reports whether b has a float or histogram sample with a timestamp of at most t.
func (b *Batch) HasSampleUpTo(t int64) bool {
	for i := range b.Floats {
		if b.Floats[i].T <= t {
			return true
		}
	}
	return slices.ContainsFunc(b.Histograms, func(h Histogram) bool { return h.T <= t })
}

// Series identifies one series in a Batch, and records the index at which its samples end in the
// batch's sample slices. The same series may occur more than once in a batch.
type Series struct {
	// Ref is the series reference that an earlier push returned for the same TSDBEpoch. If it is 0,
	// Labels identifies the series.
	Ref uint64
	// Labels is the validated, sorted label set. It is empty if Ref is set.
	Labels labels.Labels
	// FloatsEnd, HistogramsEnd and ExemplarsEnd are the exclusive end indexes of this series'
	// elements in the Batch's slices.
	FloatsEnd, HistogramsEnd, ExemplarsEnd int
}

// Float is a float sample. The timestamp T and the start timestamp ST are in milliseconds since the
// Unix epoch. ST is 0 if unknown.
type Float struct {
	T, ST  int64
	V      float64
	Origin Origin
}

// Histogram is a native histogram sample. Either H is set, for an integer histogram, or FH, for a
// float histogram.
type Histogram struct {
	T, ST  int64
	H      *histogram.Histogram
	FH     *histogram.FloatHistogram
	Origin Origin
}

// Bytes returns the approximate memory size of h in bytes.
func (h *Histogram) Bytes() int { return 256 + 8*h.Elements() }

// Elements returns the total number of buckets, spans and custom bounds of h.
func (h *Histogram) Elements() (n int) {
	if h.H != nil {
		n += len(h.H.PositiveSpans) + len(h.H.NegativeSpans) + len(h.H.PositiveBuckets) +
			len(h.H.NegativeBuckets) + len(h.H.CustomValues)
	}
	if h.FH != nil {
		n += len(h.FH.PositiveSpans) + len(h.FH.NegativeSpans) + len(h.FH.PositiveBuckets) +
			len(h.FH.NegativeBuckets) + len(h.FH.CustomValues)
	}
	return n
}

// Exemplar is an exemplar of a series in a Batch. T is in milliseconds since the Unix epoch.
type Exemplar struct {
	T      int64
	V      float64
	Labels labels.Labels
}

// Metadata describes a metric family. Type is Prometheus' lower-case name of the type ("counter", "gauge", …).
type Metadata struct {
	Family, Type, Help, Unit string
}

// PushResult is the outcome of pushing a Batch to an ingester. If Push returned no error, every
// sample was stored, with two exceptions. Rejected lists the rejected samples. Stale lists the
// series whose numeric ID was no longer valid, which must be resent with their labels.
type PushResult struct {
	// TSDBEpoch is the current epoch of the tenant's TSDB. Series references are valid until it
	// changes.
	TSDBEpoch uint64
	// LastDeletion is the creation time of the tenant's newest series deletion that the ingester knew before
	// the push, in milliseconds since the Unix epoch, or 0. No deletion covers a later sample.
	LastDeletion int64
	// Restarts is the number of TSDB epoch changes that this process has observed on the replicas.
	// After a change, the replicas may have lost metadata that was sent earlier. The field is local
	// to the process and is not encoded.
	Restarts uint64
	// Refs has one reference for each series of the Batch, in order, or 0 if the ingester does not
	// have the series. A result from package ingester/rpc has references only for the series that
	// were sent with labels, and 0 for the rest. If no series was sent with labels, its Refs is
	// empty.
	Refs []uint64
	// Stale lists the indexes of the series whose reference the ingester does not know. None of
	// their samples were stored, and the client must resend them with labels.
	Stale []int
	// Rejected lists the rejected samples, with at most one entry per series and reason. A
	// rejection is permanent unless its reason is ReasonDeferred.
	Rejected []Rejection
	// Warnings concern only series that have had a sample with an origin.
	Warnings []Warning
	// Floats, Histograms and Exemplars are the numbers stored, including exact duplicates that the
	// ingester already had.
	Floats, Histograms, Exemplars int
	// UnconfirmedExemplars counts the exemplars for which too few replicas responded. They may or may not
	// be stored. Only a replicator sets it.
	UnconfirmedExemplars int
}

// Reset empties r and keeps its allocated slices for reuse.
func (r *PushResult) Reset() {
	*r = PushResult{Refs: r.Refs[:0], Stale: r.Stale[:0], Rejected: r.Rejected[:0]}
}

// ErrUnaccounted means that a PushResult does not report exactly one outcome for each sample of its
// batch.
var ErrUnaccounted = errors.New("sample counts in the ingester's response do not match the write request")

// Check verifies that an ingester's response r accounts for every sample of batch b exactly once,
// and returns ErrUnaccounted otherwise. As a side effect, it sorts r.Stale.
func (r *PushResult) Check(b *Batch) error {
	// Each sample must be reported as stored, as rejected, or as part of a series in r.Stale, whose
	// reference the ingester did not recognize.
	floats, histograms := r.Floats, r.Histograms
	slices.Sort(r.Stale)
	for n, i := range r.Stale {
		repeated := n > 0 && i == r.Stale[n-1]
		if i < 0 || i >= len(b.Series) || repeated || b.Series[i].Ref == 0 {
			return ErrUnaccounted
		}
		f, h, _ := b.Start(i)
		floats += b.Series[i].FloatsEnd - f
		histograms += b.Series[i].HistogramsEnd - h
	}

	var seen map[int32]struct{} // rejected samples
	if len(r.Rejected) > 0 {
		seen = map[int32]struct{}{}
	}
	for i := range r.Rejected {
		if !r.Rejected[i].check(b, r.Stale, seen) {
			return ErrUnaccounted
		}
		floats += r.Rejected[i].Floats
		histograms += r.Rejected[i].Histograms
	}

	outside := func(w Warning) bool { return w.Series < 0 || w.Series >= len(b.Series) }
	if floats != len(b.Floats) || histograms != len(b.Histograms) || slices.ContainsFunc(r.Warnings, outside) {
		return ErrUnaccounted
	}
	return nil
}

// check reports whether f, an ingester's report of rejected samples, is consistent with the batch b
// that was sent. Each reported sample must belong to the series f.Series and must be reported only
// once. The "seen" map collects the reported samples across calls.
func (f *Rejection) check(b *Batch, stale []int, seen map[int32]struct{}) bool {
	if f.Series < 0 || f.Series >= len(b.Series) || len(f.Samples) != f.Floats+f.Histograms {
		return false
	}
	// A series must not be both rejected and listed for resending.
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

// Rejection describes samples of one series that were rejected for the same reason.
type Rejection struct {
	// Series is the index of the series in Batch.Series.
	Series int
	Reason Reason
	// Floats and Histograms are the numbers of rejected samples.
	Floats, Histograms int
	// Samples lists the rejected samples in no particular order. A float is given by its index in
	// Batch.Floats, and a histogram by the bitwise complement of its index in Batch.Histograms.
	Samples []int32
	// Timestamp is the timestamp of the first rejected sample, in milliseconds since the Unix
	// epoch.
	Timestamp int64
	// Detail describes the problem, including the value and the limit. It is returned to the
	// remote-write client.
	Detail string
}

// Reason is the cause of a sample rejection. It is used as a metric label value, so only
// the constants of this package are allowed.
type Reason string

// Reasons for which the distributor rejects samples.
const (
	ReasonMissingName       Reason = "missing_metric_name"
	ReasonInvalidLabelName  Reason = "invalid_label_name"
	ReasonInvalidLabelValue Reason = "invalid_label_value"
	ReasonDuplicateLabel    Reason = "duplicate_label_name"
	ReasonTooManyLabels     Reason = "too_many_labels"
	ReasonLabelNameTooLong  Reason = "label_name_too_long"
	ReasonLabelValueTooLong Reason = "label_value_too_long"
	ReasonLabelsTooLarge    Reason = "labels_too_large"
	ReasonTooFarInFuture    Reason = "too_far_in_future"
	ReasonInvalidHistogram  Reason = "invalid_histogram"
	ReasonHistogramTooLarge Reason = "histogram_too_many_buckets"
	ReasonTooManyHAClusters Reason = "too_many_ha_clusters"
	ReasonHALeaderUnknown   Reason = "ha_leader_unknown"
	ReasonInvalidDataPoint  Reason = "invalid_data_point"
)

// Reasons for which the ingester rejects samples.
const (
	ReasonTooOld      Reason = "too_old"
	ReasonOutOfOrder  Reason = "out_of_order"
	ReasonDuplicate   Reason = "duplicate_timestamp"
	ReasonSeriesLimit Reason = "series_limit"

	ReasonPerMetricSeriesLimit Reason = "per_metric_series_limit"
)

// ReasonDeferred means that the ingester has no memory for the samples now. It is the only temporary
// reason. A write with deferred samples must fail with DeferredError, after its other samples were stored.
const ReasonDeferred Reason = "deferred"

// deferredRetry is long, because each retry repeats the stored samples and counts them toward the rate limit.
const deferredRetry = 10 * time.Second

// ErrDeferred is wrapped by the result of DeferredError.
var ErrDeferred = errors.New("some samples were not stored and must be sent again")

// DeferredError returns the error for a write with deferred samples. Its kind is not errkind.Limited,
// because Prometheus drops a request after status 429 by default.
func DeferredError(detail string) error {
	err := fmt.Errorf("%w: %s", ErrDeferred, detail)
	return &errkind.Error{Kind: errkind.Unavailable, RetryAfter: deferredRetry, Err: err}
}
