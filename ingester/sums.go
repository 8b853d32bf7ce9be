package ingester

import (
	"math/rand/v2"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/ingester/head/samplesums"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// openSums creates a.sums. A single node needs none, because it has no replicas to compare.
func (a *appender) openSums() {
	if a.tenant.ing.opts.Cluster == nil {
		return
	}

	head := a.db.Head()
	newest := max(head.MaxTime(), head.MaxOOOTime())
	for _, b := range a.db.Blocks() {
		newest = max(newest, b.MaxTime())
	}

	index, _ := head.Index() // The index of a head cannot fail to open, and needs no Close.
	var builder labels.ScratchBuilder
	a.sums = samplesums.New(newest, func(ref storage.SeriesRef) (labels.Labels, bool) {
		err := index.Series(ref, &builder, nil)
		return builder.Labels(), err == nil
	}, rand.Uint64)
}

// sumsBetween returns the sums for [mint, maxt], or nil on a single node.
//
// The caller must have read the commit counts before, and a commit must update them after the sums. A cached
// result then includes each counted commit, even if the query has read another zone.
func (a *appender) sumsBetween(mint, maxt int64) *ingesterapi.SampleSums {
	if a.sums == nil {
		return nil
	}
	return a.sums.Between(mint, maxt)
}

// enqueue records that the open appender has accepted a sample for the series ref.
func (p *pusher) enqueue(ref storage.SeriesRef, at sampleIndex) {
	p.queued = append(p.queued, at)
	if a := p.appender; a.sums != nil {
		t, st, v, h, fh := p.sampleFields(at)
		if !a.inst.storesST {
			st = 0
		}
		a.sums.Stage(ref, samplesums.Sample{T: t, ST: st, V: v, H: h, FH: fh})
	}
}
