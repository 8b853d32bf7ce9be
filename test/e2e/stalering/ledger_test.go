package stalering

import (
	"fmt"
	"slices"
	"strconv"
	"sync"

	"github.com/prometheus/prometheus/prompb"

	"github.com/duramendb/duramen/test/e2e/client"
)

const (
	// writers is the number of concurrent writers per cluster. Each sends one request at a time,
	// with seriesPerWriter series.
	writers         = 4
	seriesPerWriter = 12
)

// ledger records which write requests were sent to one cluster and which were acknowledged. All
// clusters receive the same series, except for a "cluster" label that identifies the destination.
type ledger struct {
	cluster string

	mu sync.Mutex
	// By writer and timestamp: true if acknowledged. All series of a writer share timestamps.
	sent [writers]map[int64]bool
}

func newLedger(cluster string) *ledger {
	l := &ledger{cluster: cluster}
	for w := range l.sent {
		l.sent[w] = map[int64]bool{}
	}
	return l
}

// record stores the state of a write request. It is called before the request is sent, and again
// when it is acknowledged.
func (l *ledger) record(writer int, at int64, acknowledged bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sent[writer][at] = acknowledged
}

// acknowledged returns the number of acknowledged samples.
func (l *ledger) acknowledged() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := 0
	for _, times := range l.sent {
		for _, yes := range times {
			if yes {
				n += seriesPerWriter
			}
		}
	}
	return n
}

// sampleValue returns the deterministic value of a series at a timestamp.
func sampleValue(writer, series int, at int64) float64 {
	return float64((at*31 + int64(series)*7 + int64(writer)*13) % 1_000_003)
}

// request returns the encoded remote-write request that a writer sends for a timestamp.
func (l *ledger) request(writer int, at int64) []byte {
	var r prompb.WriteRequest
	for i := range seriesPerWriter {
		r.Timeseries = append(r.Timeseries, prompb.TimeSeries{
			Labels: []prompb.Label{
				{Name: "__name__", Value: "mixup"},
				{Name: "cluster", Value: l.cluster},
				{Name: "series", Value: strconv.Itoa(i)},
				{Name: "writer", Value: strconv.Itoa(writer)},
			},
			Samples: []prompb.Sample{{Timestamp: at, Value: sampleValue(writer, i, at)}},
		})
	}
	raw, err := r.Marshal()
	if err != nil {
		panic("BUG: marshal write request: " + err.Error())
	}
	return raw
}

// query selects the samples of one writer in (at-back, at]. It does not match on the "cluster"
// label, so that samples of another cluster would show up in the result.
type query struct {
	writer   int
	at, back int64
	// must lists the timestamps that were acknowledged before the query started. The result must
	// contain all of them.
	must []int64
}

func (l *ledger) newQuery(writer int, at, back int64) query {
	l.mu.Lock()
	defer l.mu.Unlock()
	q := query{writer: writer, at: at, back: back}
	for t, acknowledged := range l.sent[writer] {
		if acknowledged && t > at-back && t <= at {
			q.must = append(q.must, t)
		}
	}
	slices.Sort(q.must)
	return q
}

func (q query) selector() string { return fmt.Sprintf(`mixup{writer="%d"}`, q.writer) }

// compare checks a query result against the ledger. wrong describes data that must not be in the
// result, and missing describes acknowledged samples that are absent. Each is empty if there is no
// such problem. compare must be called after the response has been received.
func (l *ledger) compare(q query, result []client.Series) (wrong, missing string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var found [seriesPerWriter]map[int64]bool
	for _, s := range result {
		if of := s.Metric["cluster"]; of != l.cluster {
			return fmt.Sprintf("%d samples of cluster %q, starting at %d", len(s.Values), of, s.Values[0].T), ""
		}
		i, err := strconv.Atoi(s.Metric["series"])
		if err != nil || i < 0 || i >= seriesPerWriter || found[i] != nil {
			return fmt.Sprintf("unknown or duplicate series: %v", s.Metric), ""
		}
		found[i] = map[int64]bool{}
		for _, p := range s.Values {
			_, sent := l.sent[q.writer][p.T]
			if !sent || found[i][p.T] || p.V != sampleValue(q.writer, i, p.T) {
				return fmt.Sprintf("series %d has %v at %d: sent %t, duplicate %t",
					i, p.V, p.T, sent, found[i][p.T]), ""
			}
			found[i][p.T] = true
		}
	}
	for i := range found {
		lost := slices.DeleteFunc(slices.Clone(q.must), func(t int64) bool { return found[i][t] })
		if len(lost) > 0 {
			return "", fmt.Sprintf("series %d lacks %d of %d acknowledged samples, from %d to %d",
				i, len(lost), len(q.must), lost[0], lost[len(lost)-1])
		}
	}
	return "", ""
}
