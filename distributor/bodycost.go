package distributor

import (
	"time"

	"github.com/duramendb/duramen/internal/errkind"
)

// The rate limit counts samples, but the work for a request grows with its bytes. Bytes that the samples
// do not account for therefore count as additional samples.
const (
	// freeRequestBytes covers the fixed parts of a request, such as OTLP resource attributes.
	freeRequestBytes = 16 << 10
	// freeSampleBytes covers a sample with the labels of an Istio series.
	freeSampleBytes = 3 << 10
	// bytesPerToken is the number of further bytes that count as one sample. It is about the size of a
	// typical sample with its labels.
	bytesPerToken = 512
	// maxFloodPause keeps a tiny rate limit from overflowing a time.Duration.
	maxFloodPause = 24 * time.Hour
)

// Refunded samples cost no tokens, so they cover only the bytes that real samples need.
const (
	// extraSeriesBytes covers the metadata and symbols of a series.
	extraSeriesBytes = 1 << 10
	// typicalRatio bounds the compression ratio of metadata, symbols, histograms and exemplars.
	typicalRatio = 8
	// labelOverhead is the size of labels in the most verbose format, OTLP JSON, relative to remote write.
	labelOverhead = 4
	// maxRealRatio is above the compression ratio of real series, which differ from each other.
	maxRealRatio = 1000
)

// Dropped samples are refunded, but they still cost CPU. They have their own, much larger allowance.
const (
	// droppedRateFactor is the rate of that allowance, relative to the ingestion rate limit.
	droppedRateFactor = 100
	// droppedBurst is the backlog that a standby at the full ingestion rate can send at once.
	droppedBurst = 3 * time.Hour
	// minDroppedBurst is in samples. It keeps a low rate limit from rejecting a few large requests.
	minDroppedBurst = 1_000_000
	// parsedSeriesCost is the cost of a series that is not in the cache, in samples.
	parsedSeriesCost = 10
)

// chargeDropped takes back the refund for samples that were dropped or deferred, if the
// tenant has used up its allowance for them.
func (r *request) chargeDropped(now time.Time, samples int) {
	if samples == 0 {
		return
	}
	rate := r.d.rateLimit(r.limits)
	burst := max(rate*droppedBurst.Seconds(), minDroppedBurst)
	cost := samples + parsedSeriesCost*min(samples, len(r.uncached))
	if r.tenant.droppedRate.take(now, droppedRateFactor*rate, burst, cost) > 0 {
		r.rate().refund(-samples)
	}
}

// chargeBody counts the excess bytes of a finished request against the tenant's rate limit. err is the
// result of the request. A failed request is charged too, because it has caused the same work.
func (r *request) chargeBody(err error) {
	// Converters and remote write 2.0 can expand a body. A series or exemplar can take only two bytes.
	bytes := max(r.decodedBytes, len(r.Buf), r.builtBytes, bytesPerToken*max(len(r.Labels), len(r.Exemplars)))
	excess := bytes - freeSampleBytes*r.sent.Samples()
	// Relabeling runs once per series, so further samples do not account for its work.
	excess = max(excess, r.relabeling.readBytes-freeSampleBytes*len(r.Labels))
	// inflated is positive only for a body that is compressed unusually well.
	inflated := r.decodedBytes - maxSnappyRatio*len(r.compressed)
	kind := errkind.Of(err)
	refunded := r.listed.Samples() + r.deduplicated.Samples()
	if err != nil && kind.Retry() {
		refunded = r.sent.Samples()
	}
	if refunded > 0 {
		covered := freeSampleBytes*(r.sent.Samples()-refunded) + r.refundedBytes(refunded)
		excess = max(excess, r.decodedBytes-covered)
	}

	switch {
	case err == nil:
	case kind == errkind.Limited: // The samples were not charged.
		excess = max(excess, inflated)
	case kind.Retry() && r.sent == (Counts{}): // The samples are unknown, and an ordinary retry must not be limited.
		excess = inflated
	}
	tokens := (excess - freeRequestBytes) / bytesPerToken
	if tokens <= 0 {
		return
	}
	rate := r.d.rateLimit(r.limits)
	if rate <= 0 {
		return
	}

	now := r.d.now()
	seconds := min(float64(tokens)/rate, maxFloodPause.Seconds())
	r.tenant.flood.pause(now, time.Duration(seconds*float64(time.Second)))
	// A rate-limited request takes no tokens. Its retries could otherwise keep the balance negative forever.
	if kind != errkind.Limited {
		r.rate().take(now, rate, float64(r.limits.IngestionBurstSize), 0) // Refill first.
		r.rate().refund(-tokens)
	}
}

// refundedBytes returns the size of the decompressed body that n refunded samples account for. A
// compression ratio alone cannot decide that, because wide series compress almost as well as padding.
func (r *request) refundedBytes(n int) int {
	extra := extraSeriesBytes*len(r.Labels) + freeSampleBytes*(r.sent.Histograms+r.sent.Exemplars)
	bytes := bytesPerToken*n + min(extra, typicalRatio*len(r.compressed))
	if r.format == format1 { // Remote write 2.0 does not repeat labels.
		for _, labels := range r.Labels {
			bytes += min(labelOverhead*labels.Len(), freeSampleBytes)
		}
	}
	return min(bytes, maxRealRatio*len(r.compressed))
}
