package otlp

import (
	"fmt"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/ingesterapi"
)

// entryBytes is the memory of an entry in conversion.series or conversion.samples, with room to grow.
const entryBytes = 64

const collisionAdvice = "give each sender its own " + instanceAttribute + ", or keep the difference with " +
	"otlp_promote_resource_attributes, otlp_promote_scope_metadata or otlp_translation_strategy"

// firstSample is the first sample of a series in a request.
type firstSample struct {
	t     int64
	point int32
}

// sampleKey identifies a sample by the hash of its labels and its timestamp.
type sampleKey struct {
	series uint64
	t      int64
}

// checkCollision compares a sample of the current point with the earlier samples of its series. It works
// on the converter's output, so it covers every way in which the translation loses a difference.
//
// Two streams with different timestamps cause only a warning, because one may be the successor of the
// other. Within one millisecond, the later point is rejected. The ingester would take an equal value
// for a retry, and report success.
func (c *conversion) checkCollision(lset labels.Labels, t int64) error {
	p, series := &c.points[c.current], lset.Hash()
	first, repeated := c.series[series]
	if !repeated {
		c.series[series] = firstSample{t, c.current}
		if c.history.alternates(series, c.streamOf(p)) {
			c.warnMerged(lset)
		}
		if len(c.series) <= c.sent {
			return nil // pointBytes covers the entry.
		}
		return c.request.Charge(entryBytes)
	}

	if c.streamOf(p) != c.streamOf(&c.points[first.point]) {
		c.warnMerged(lset)
	}
	other, taken := first.point, first.t == t
	if !taken {
		other, taken = c.samples[sampleKey{series, t}]
	}
	if !taken {
		c.samples[sampleKey{series, t}] = c.current
		return c.request.Charge(entryBytes)
	}
	p.rejected = p.isDelta || c.streamOf(p) != c.streamOf(&c.points[other])
	return nil
}

func (c *conversion) warnMerged(lset labels.Labels) {
	c.request.Warn(warningMerged, func() string {
		return fmt.Sprintf("several OTLP streams are translated to the series %.300s; %s", lset, collisionAdvice)
	})
}

// rejectCollision records a sample of a point that checkCollision has rejected. The labels are charged
// although they are not kept, because the memory limit also bounds the CPU time of the conversion.
func (c *conversion) rejectCollision(lset labels.Labels) error {
	if c.collision == "" {
		c.collision = fmt.Sprintf("%.300s: the request has another point for this series and millisecond", lset)
	}
	c.request.Reject(ingesterapi.ReasonDuplicate, 1, c.collision)
	return c.request.Charge(messageBytes + int(lset.ByteSize()))
}
