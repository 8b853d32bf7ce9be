// Package requesttest creates and prints the write requests that converters fill, so that a converter
// can be tested without a distributor. New returns a request with a memory limit, Request.Lines
// prints its contents, and Allocated measures the memory that a conversion really takes.
package requesttest

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

// Request is a write request with a memory limit.
type Request struct {
	remotewrite.Request

	// Charged is the memory in bytes that was charged to the request.
	Charged int
	limit   int
}

// New returns an empty request that may use limit bytes of memory.
func New(limit int) *Request {
	r := &Request{limit: limit}
	r.Reset(nil, 0, r)
	return r
}

// Grant implements remotewrite.Memory. It returns an errkind.TooLarge error above the limit.
func (r *Request) Grant(n int) (int, error) {
	if r.Charged+n > r.limit {
		return 0, errkind.New(errkind.TooLarge, "request needs more than %d bytes", r.limit)
	}
	r.Charged += n
	return n, nil
}

// Lines returns one line for each sample, exemplar and metadata entry, in the order of the request.
func (r *Request) Lines(t testing.TB) (lines []string) {
	t.Helper()
	lset := func(s remotewrite.Span) string {
		ls, err := remotewrite.AppendLabels1(nil, &r.Request, s)
		require.NoError(t, err)
		return labels.New(ls...).String()
	}
	at := func(start, timestamp int64) string {
		if start != 0 {
			return fmt.Sprintf("@%d..%d", start, timestamp)
		}
		return fmt.Sprintf("@%d", timestamp)
	}

	for i, s := range r.Batch.Series {
		floats, histograms, exemplars := r.Batch.Start(i)
		for _, f := range r.Batch.Floats[floats:s.FloatsEnd] {
			lines = append(lines, fmt.Sprintf("%s %g %s", lset(r.Labels[i]), f.V, at(f.ST, f.T)))
		}
		for _, h := range r.Batch.Histograms[histograms:s.HistogramsEnd] {
			if h.H != nil {
				h.FH = h.H.ToFloat(nil)
			}
			lines = append(lines, fmt.Sprintf("%s %s %s", lset(r.Labels[i]), h.FH, at(h.ST, h.T)))
		}
		for _, e := range r.Exemplars[exemplars:s.ExemplarsEnd] {
			lines = append(lines, fmt.Sprintf("exemplar %s %g @%d", lset(e.Labels), e.V, e.T))
		}
	}
	for _, m := range r.Metadata {
		text := func(s remotewrite.Span) []byte { return r.Buf[s.From:s.To] }
		lines = append(lines, fmt.Sprintf("metadata %s type=%d help=%q unit=%q",
			text(m.Family), m.Type, text(m.Help), text(m.Unit)))
	}
	return lines
}

// Allocated returns the heap memory in bytes that the process allocates while f runs, including
// garbage. Other tests must not run in parallel.
func Allocated(f func()) int {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc)
}
