package gapfill

import (
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/tombstones"
)

// selectSamples visits the samples of all replicas in time order, and records the dropped samples in their cursors.
func selectSamples(replicas []*cursor) {
	for {
		first := -1
		for i, c := range replicas {
			if c.current.exists && (first < 0 || c.current.t < replicas[first].current.t) {
				first = i
			}
		}
		if first < 0 {
			return
		}
		replicas[first].advance(isRedundant(replicas, first))
	}
}

// isRedundant reports whether the current sample of replicas[i] must be dropped. No other cursor may be at an
// earlier sample.
func isRedundant(replicas []*cursor, i int) bool {
	own := replicas[i]
	t := own.current.t
	if own.current.stale { // A stale marker must not end a series that another replica continues.
		return slices.ContainsFunc(replicas, func(other *cursor) bool {
			return other != own && (other.previous.isValueNear(t, 1) || other.current.isValueNear(t, 2*other.radius()))
		})
	}
	radius := own.radius()
	return slices.ContainsFunc(replicas[:i], func(preferred *cursor) bool {
		return preferred.lastValue.isValueNear(t, radius) || preferred.current.isValueNear(t, radius)
	})
}

// point describes a sample without its value. The zero value means that there is no sample.
type point struct {
	t             int64
	exists, stale bool
}

// isValueNear reports whether p is less than radius away from t, and is not a stale marker.
func (p point) isValueNear(t, radius int64) bool {
	return p.exists && !p.stale && distance(p.t, t) < radius
}

// distance returns the time between a and b, but at most Reach.
func distance(a, b int64) int64 {
	return int64(min(uint64(max(a, b))-uint64(min(a, b)), uint64(Reach)))
}

// cursor iterates over the samples of one replica.
type cursor struct {
	samples   chunkenc.Iterator
	histogram *histogram.FloatHistogram // reused for decoding

	previous, current, next point
	lastValue               point // the last sample before current that is not a stale marker

	dropped  tombstones.Intervals
	dropping bool // true if previous was dropped
}

func newCursor(samples chunkenc.Iterator) *cursor {
	c := &cursor{samples: samples}
	if c.current = c.read(); c.current.exists {
		c.next = c.read()
	}
	return c
}

func (c *cursor) read() point {
	switch c.samples.Next() {
	case chunkenc.ValNone:
		return point{}
	case chunkenc.ValFloat:
		t, f := c.samples.At()
		return point{t, true, value.IsStaleNaN(f)}
	default:
		var t int64
		t, c.histogram = c.samples.AtFloatHistogram(c.histogram)
		return point{t, true, value.IsStaleNaN(c.histogram.Sum)}
	}
}

// advance records the decision about the current sample, and moves to the next sample.
func (c *cursor) advance(drop bool) {
	switch t := c.current.t; {
	case drop && c.dropping:
		c.dropped[len(c.dropped)-1].Maxt = t
	case drop:
		c.dropped = append(c.dropped, tombstones.Interval{Mint: t, Maxt: t})
	}
	c.dropping = drop

	if !c.current.stale {
		c.lastValue = c.current
	}
	c.previous, c.current = c.current, c.next
	if c.current.exists {
		c.next = c.read()
	}
}

// radius returns the distance within which a sample of a preferred replica replaces the current sample. A replica
// without a gap always has a sample within half of the scrape interval. Another quarter allows for jitter.
func (c *cursor) radius() int64 {
	interval := maxInterval
	for _, neighbor := range [...]point{c.previous, c.next} {
		if neighbor.exists {
			interval = min(interval, distance(neighbor.t, c.current.t))
		}
	}
	return max(minRadius, interval*3/4)
}
