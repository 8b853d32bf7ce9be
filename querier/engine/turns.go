package engine

import (
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
)

// coreQueue returns the queue in which the query waits for CPU cores.
func (p *slot) coreQueue() string {
	if p.lane.forRules {
		// No tenant ID starts with a slash, so a tenant's rules are scheduled separately from its
		// API queries.
		return "/" + p.tenantID
	}
	return p.tenantID
}

// pacedSet makes the Prometheus engine compute in turns. The engine first lists all series, and then reads the
// samples of one series after the other.
type pacedSet struct {
	storage.SeriesSet

	pace func()
}

func (s *pacedSet) At() storage.Series { return pacedSeries{s.SeriesSet.At(), s} }

type pacedSeries struct {
	storage.Series

	set *pacedSet
}

func (s pacedSeries) Iterator(reuse chunkenc.Iterator) chunkenc.Iterator {
	s.set.pace()
	return s.Series.Iterator(reuse)
}
