package ingester

import (
	"math"
	"sync/atomic"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// storedCounts lets queriers detect that a cached query result is outdated. It divides time into
// intervals of about four minutes, and counts the commits that added samples to each interval. See
// ingesterapi.CommitCounts.
//
// Intervals that are about 18 hours apart share a counter, which only causes unnecessary cache
// misses. Writers must hold appender.mu. Readers need no lock.
type storedCounts [256]atomic.Uint32

func (c *storedCounts) counter(interval int64) *atomic.Uint32 {
	return &c[uint64(interval)%uint64(len(c))]
}

// countCommit invalidates cached query results for the time intervals to which the last commit
// added samples. It does so by incrementing a counter per interval.
//
// It must be called after the samples become visible to queries, and before the write is
// acknowledged. Otherwise a cached result could lack these samples and still appear valid.
func (p *pusher) countCommit() {
	counts := &p.appender.storedCounts
	if first := ingesterapi.StoredInterval(p.lowest); first == ingesterapi.StoredInterval(p.highest) {
		counts.counter(first).Add(1)
		return
	}

	last := int64(math.MinInt64) // This value matches no interval.
	for _, at := range p.queued {
		t, _, _, _, _ := p.sampleFields(at)
		if n := ingesterapi.StoredInterval(t); n != last {
			last = n
			counts.counter(n).Add(1)
		}
	}
}

// between returns how many commits have added samples to each time interval from mint to maxt,
// inclusive. Queriers compare these counts to check whether a cached query result is still valid.
func (c *storedCounts) between(tsdbEpoch uint64, mint, maxt int64) []ingesterapi.CommitCounts {
	if mint > maxt {
		return []ingesterapi.CommitCounts{}
	}

	s := ingesterapi.CommitCounts{Life: tsdbEpoch, From: ingesterapi.StoredInterval(mint)}
	s.Counts = make([]uint32, min(ingesterapi.StoredInterval(maxt)-s.From+1, int64(len(c))))
	for i := range s.Counts {
		s.Counts[i] = c.counter(s.From + int64(i)).Load()
	}
	return []ingesterapi.CommitCounts{s}
}
