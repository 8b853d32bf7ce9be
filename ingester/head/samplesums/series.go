package samplesums

import (
	"maps"
	"math"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
)

const (
	// pageSize is the number of consecutive series references in a page.
	pageSize = 16
	// expiryInterval is the time without samples after which a page may be removed.
	expiryInterval = 20 * time.Minute
)

// seriesState describes one series of the head.
type seriesState struct {
	labels uint64 // hash of the labels, or 0 if the state is unused
	last   int64  // highest timestamp that is known to be stored
}

type page struct {
	used   bool // since the last expiry
	series [pageSize]seriesState
}

// seriesCache saves reading and hashing the labels for each sample. An open TSDB never reuses a reference, so an
// entry cannot become wrong.
type seriesCache struct {
	labelsOf  func(storage.SeriesRef) (labels.Labels, bool)
	pages     map[storage.SeriesRef]*page
	expiredAt time.Time
}

// get returns the state of a series, or nil if the head lacks the series.
func (c *seriesCache) get(ref storage.SeriesRef) *seriesState {
	p := c.pages[ref/pageSize]
	if p == nil {
		if c.pages == nil {
			c.pages = map[storage.SeriesRef]*page{}
		}
		p = &page{}
		c.pages[ref/pageSize] = p
	}
	p.used = true

	s := &p.series[ref%pageSize]
	if s.labels == 0 {
		lset, ok := c.labelsOf(ref)
		if !ok {
			return nil
		}
		*s = seriesState{labels: labels.StableHash(lset), last: math.MinInt64}
	}
	return s
}

// expire removes the pages whose series have ended.
func (c *seriesCache) expire(now time.Time) {
	if now.Sub(c.expiredAt).Abs() < expiryInterval {
		return
	}
	c.expiredAt = now
	maps.DeleteFunc(c.pages, func(_ storage.SeriesRef, p *page) bool { return !p.used })
	for _, p := range c.pages {
		p.used = false
	}
}
