package ingester

import (
	"math"
	"sync/atomic"

	"github.com/duramendb/duramen/internal/ingesterapi"
)

// storedCounts counts commits by the interval in which their samples lie (ingesterapi.Stored). Intervals that are 18 hours apart share
// a number: a sample of one of them makes queriers look at both, and that is all. It is written with appendMu held, and read
// without.
type storedCounts [256]atomic.Uint32

func (c *storedCounts) of(interval int64) *atomic.Uint32 { return &c[uint64(interval)%uint64(len(c))] }

// count notes what has just been committed. It comes after the samples can be read and before they are acknowledged. So whoever
// reads the numbers first and the samples then lacks none that was counted, and none is acknowledged that was not.
func (p *pusher) count() {
	counts := &p.instance.storedCounts
	if first := ingesterapi.StoredInterval(p.lowest); first == ingesterapi.StoredInterval(p.highest) {
		counts.of(first).Add(1)
		return
	}
	last := int64(math.MinInt64) // no interval
	for _, at := range p.queued {
		t, _, _, _, _ := p.at(at)
		if n := ingesterapi.StoredInterval(t); n != last {
			last = n
			counts.of(n).Add(1)
		}
	}
}

// stored returns the numbers for mint ≤ t ≤ maxt.
func (l *tsdbInstance) stored(mint, maxt int64) []ingesterapi.Stored {
	if mint > maxt {
		return []ingesterapi.Stored{}
	}
	s := ingesterapi.Stored{Life: l.tsdbEpoch, From: ingesterapi.StoredInterval(mint)}
	s.Counts = make([]uint32, min(ingesterapi.StoredInterval(maxt)-s.From+1, int64(len(l.storedCounts))))
	for i := range s.Counts {
		s.Counts[i] = l.storedCounts.of(s.From + int64(i)).Load()
	}
	return []ingesterapi.Stored{s}
}
