package loadgen

import (
	"math"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
)

// Report holds the statistics of a load run.
type Report struct {
	// Acknowledged, Rejected and Unknown count samples by the outcome of their request.
	Acknowledged, Rejected, Unknown int64
	// Requests counts distinct requests. Retries counts the additional attempts.
	Requests, Retries int64
	// Statuses counts attempts by HTTP status code. The key 0 counts attempts without a response.
	Statuses map[int]int64
	// FirstRejection is the error message of the first rejected request, or empty if there was
	// none.
	FirstRejection string
	// Took is the time from the first request to the last response.
	Took time.Duration
	// Latency holds the duration of the final attempt of each acknowledged request.
	Latency Latency
}

// PerSecond returns the average number of acknowledged samples per second.
func (r *Report) PerSecond() float64 { return float64(r.Acknowledged) / max(r.Took.Seconds(), 1e-9) }

// record adds the final outcome of one request to the report.
func (r *Report) record(f loadledger.Outcome, samples int, took time.Duration, err error) {
	switch f {
	case loadledger.Acknowledged:
		r.Acknowledged += int64(samples)
		r.Latency.add(took)
	case loadledger.Rejected:
		r.Rejected += int64(samples)
		if r.FirstRejection == "" {
			r.FirstRejection = err.Error()
		}
	default:
		r.Unknown += int64(samples)
	}
}

func (r *Report) add(o *Report) {
	r.Acknowledged += o.Acknowledged
	r.Rejected += o.Rejected
	r.Unknown += o.Unknown
	r.Requests += o.Requests
	r.Retries += o.Retries
	if r.FirstRejection == "" {
		r.FirstRejection = o.FirstRejection
	}
	for status, n := range o.Statuses {
		r.Statuses[status] += n
	}
	for i, n := range o.Latency.counts {
		r.Latency.counts[i] += n
	}
	r.Latency.max = max(r.Latency.max, o.Latency.max)
}

// Latency is a fixed-size histogram of durations. Its buckets grow exponentially, by about 1.1%
// each.
type Latency struct {
	counts [63*bucketsPerDoubling + 1]int64
	max    time.Duration
}

// bucketsPerDoubling is the number of Latency buckets between a duration and twice that duration.
const bucketsPerDoubling = 64

func (l *Latency) add(d time.Duration) {
	l.counts[int(bucketsPerDoubling*math.Log2(float64(max(1, d))))]++
	l.max = max(l.max, d)
}

// Quantile returns the q-quantile of the recorded durations. The result is at most 1.1% too high.
// Quantile(1) returns the exact maximum.
func (l *Latency) Quantile(q float64) time.Duration {
	var total, seen int64
	for _, n := range l.counts {
		total += n
	}
	for i, n := range l.counts {
		if seen += n; float64(seen) > q*float64(total) {
			return min(time.Duration(math.Ceil(math.Exp2(float64(i+1)/bucketsPerDoubling))), l.max)
		}
	}
	return l.max
}
