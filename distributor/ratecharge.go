package distributor

import (
	"fmt"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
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

// rateCharge counts the samples and the bytes of a payload against the tenant's ingestion rate limit.
type rateCharge struct {
	*payload

	tally *tally
}

// limit returns this instance's part of the tenant's ingestion rate limit, or 0 for no limit. The equal division
// assumes that the load of the writers is spread evenly.
func (rc *rateCharge) limit() float64 {
	if rc.limits.IngestionRate == 0 || rc.d.opts.Writers == nil {
		return rc.limits.IngestionRate
	}
	return rc.limits.IngestionRate / float64(max(1, rc.d.opts.Writers()))
}

// take counts n samples against the tenant's ingestion rate limit. It returns an
// errkind.Limited error if the limit is exceeded.
func (rc *rateCharge) take(now time.Time, n int) error {
	rate := rc.limit()
	wait := rc.bucket().take(now, rate, float64(rc.limits.IngestionBurstSize), n)
	if wait == 0 {
		return nil
	}
	return rc.limited(rate, wait)
}

// limited returns the error for a request that must wait because of the tenant's rate limit.
// rate is the limit that this distributor enforces, in samples per second.
func (rc *rateCharge) limited(rate float64, wait time.Duration) error {
	share := ""
	if rc.d.opts.Clustered {
		share = ", which is this distributor's share"
	}
	return &errkind.Error{Kind: errkind.Limited, RetryAfter: wait, Err: fmt.Errorf(
		"ingestion rate limit exceeded (ingestion_rate of %.8g samples per second%s): the tenant is %.0f samples "+
			"over its ingestion_burst_size of %d; no samples of this request were stored; %s",
		rate, share, wait.Seconds()*rate, rc.limits.IngestionBurstSize, tenant.RaiseHint)}
}

// chargedSamples returns the number of samples that the request holds against the rate limit, after its
// series were looked up.
func (rc *rateCharge) chargedSamples() int {
	return rc.tally.sent.Samples() - rc.tally.listed.Samples()
}

func (rc *rateCharge) bucket() *rateBucket {
	if rc.fromRules {
		return &rc.tenant.ruleRate
	}
	return &rc.tenant.rate
}

// chargeDropped takes back the refund for samples that were dropped or deferred, if the
// tenant has used up its allowance for them. parsed is the number of series whose labels were parsed.
func (rc *rateCharge) chargeDropped(now time.Time, samples, parsed int) {
	if samples == 0 {
		return
	}
	rate := rc.limit()
	burst := max(rate*droppedBurst.Seconds(), minDroppedBurst)
	cost := samples + parsedSeriesCost*min(samples, parsed)
	if rc.tenant.droppedRate.take(now, droppedRateFactor*rate, burst, cost) > 0 {
		rc.bucket().refund(-samples)
	}
}

// chargeBody counts the excess bytes of a finished request against the tenant's rate limit. err is the
// result of the request. A failed request is charged too, because it has caused the same work.
func (rc *rateCharge) chargeBody(relabeledBytes int, err error) {
	// Converters and remote write 2.0 can expand a body. A series or exemplar can take only two bytes.
	bytes := max(rc.decodedBytes, len(rc.Buf), rc.builtBytes, bytesPerToken*max(len(rc.Labels), len(rc.Exemplars)))
	excess := bytes - freeSampleBytes*rc.tally.sent.Samples()
	// Relabeling runs once per series, so further samples do not account for its work.
	excess = max(excess, relabeledBytes-freeSampleBytes*len(rc.Labels))
	// inflated is positive only for a body that is compressed unusually well.
	inflated := rc.decodedBytes - maxSnappyRatio*len(rc.compressed)
	kind := errkind.Of(err)
	refunded := rc.tally.listed.Samples() + rc.tally.deduplicated.Samples()
	if err != nil && kind.Retry() {
		refunded = rc.tally.sent.Samples()
	}
	if refunded > 0 {
		covered := freeSampleBytes*(rc.tally.sent.Samples()-refunded) + rc.refundedBytes(refunded)
		excess = max(excess, rc.decodedBytes-covered)
	}

	switch {
	case err == nil:
	case kind == errkind.Limited: // The samples were not charged.
		excess = max(excess, inflated)
	case kind.Retry() && rc.tally.sent == (Counts{}):
		// The samples are unknown, and an ordinary retry must not be limited.
		excess = inflated
	}
	tokens := (excess - freeRequestBytes) / bytesPerToken
	if tokens <= 0 {
		return
	}
	rate := rc.limit()
	if rate <= 0 {
		return
	}

	now := rc.d.now()
	seconds := min(float64(tokens)/rate, maxFloodPause.Seconds())
	rc.tenant.flood.pause(now, time.Duration(seconds*float64(time.Second)))
	// A rate-limited request takes no tokens. Its retries could otherwise keep the balance negative forever.
	if kind != errkind.Limited {
		rc.bucket().take(now, rate, float64(rc.limits.IngestionBurstSize), 0) // Refill first.
		rc.bucket().refund(-tokens)
	}
}

// refundedBytes returns the size of the decompressed body that n refunded samples account for. A
// compression ratio alone cannot decide that, because wide series compress almost as well as padding.
func (rc *rateCharge) refundedBytes(n int) int {
	extra := extraSeriesBytes*len(rc.Labels) + freeSampleBytes*(rc.tally.sent.Histograms+rc.tally.sent.Exemplars)
	bytes := bytesPerToken*n + min(extra, typicalRatio*len(rc.compressed))
	if rc.format == format1 { // Remote write 2.0 does not repeat labels.
		for _, labels := range rc.Labels {
			bytes += min(labelOverhead*labels.Len(), freeSampleBytes)
		}
	}
	return min(bytes, maxRealRatio*len(rc.compressed))
}
