// Package ingesttest compares the results of a converter with and without the conversion cache. NewCache
// returns a cache for a test, and Describe returns a converted request in a form that can be compared.
package ingesttest

import (
	"fmt"
	"math"

	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/distributor/tenantcache"
)

// NewCache returns an empty cache with a budget of the given number of bytes.
func NewCache(bytes int64) conversioncache.Handle {
	budget := tenantcache.NewBudget(bytes)
	return new(conversioncache.Cache).Open(budget, budget.NewAccount(), 0)
}

// Describe returns all contents of a converted request as lines of text, or only the error of its conversion.
// Unlike requesttest.Request.Lines, it is exact: it includes origins, the bits of floats and the layout of buckets.
func Describe(r *remotewrite.Request, err error) (lines []string) {
	if err != nil {
		return []string{"error: " + err.Error()}
	}
	add := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }
	text := func(s remotewrite.Span) []byte { return r.Buf[s.From:s.To] }

	for i, s := range r.Batch.Series {
		add("series %q", text(r.Labels[i]))
		floats, histograms, exemplars := r.Batch.Start(i)
		for _, f := range r.Batch.Floats[floats:s.FloatsEnd] {
			add("float %+v %x", f, math.Float64bits(f.V))
		}
		for _, h := range r.Batch.Histograms[histograms:s.HistogramsEnd] {
			add("histogram %d %d %x %#v %#v", h.ST, h.T, h.Origin, h.H, h.FH)
			if h.H != nil {
				add("sum %x", math.Float64bits(h.H.Sum))
			}
		}
		for _, e := range r.Exemplars[exemplars:s.ExemplarsEnd] {
			add("exemplar %q %d %x", text(e.Labels), e.T, math.Float64bits(e.V))
		}
	}
	for _, m := range r.Metadata {
		add("metadata %q %d %q %q", text(m.Family), m.Type, text(m.Help), text(m.Unit))
	}
	add("skipped %+v, warnings %+v", r.Skipped, r.Warnings)
	return lines
}
