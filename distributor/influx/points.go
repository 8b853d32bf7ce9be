package influx

import (
	"cmp"
	"fmt"
	"slices"
	"time"
	"unsafe"

	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

// collision is the format of the example for a lost value. Its argument is the metric name.
const collision = "%.200s: different fields or timestamps map to one series and millisecond"

// point is the value of one field of one line.
type point struct {
	labels    remotewrite.Span
	nameBytes int    // length of the metric name, with which the labels end
	origin    uint64 // hash of the measurement and the field key, before their conversion to a name
	nanos     int64
	value     float64
}

// addPoints adds the points to r, with one entry per series and its samples in time order.
//
// A series can store one sample per millisecond, and the last point wins. InfluxDB also overwrites
// a point with the same names and timestamp. Any other lost value is reported as rejected.
func addPoints(r *remotewrite.Request, points []point) error {
	// Give all points of a series the same span. The keys refer to r.Buf, which no longer changes.
	first := make(map[string]remotewrite.Span, len(points))
	for i, p := range points {
		key := unsafe.String(&r.Buf[p.labels.From], p.labels.Len()) //nolint:gosec // avoids a copy per series
		if span, ok := first[key]; ok {
			points[i].labels = span
		} else {
			first[key] = p.labels
		}
	}
	slices.SortStableFunc(points, func(a, b point) int {
		return cmp.Or(cmp.Compare(a.labels.From, b.labels.From), cmp.Compare(a.nanos, b.nanos))
	})

	var err error
	for i := 0; i < len(points) && err == nil; i++ {
		p, t := points[i], time.Unix(0, points[i].nanos).UnixMilli()
		if i+1 == len(points) || points[i+1].labels != p.labels {
			err = cmp.Or(r.AddFloat(ingesterapi.Float{T: t, V: p.value}), r.EndSeries(p.labels))
		} else if next := points[i+1]; time.Unix(0, next.nanos).UnixMilli() != t {
			err = r.AddFloat(ingesterapi.Float{T: t, V: p.value})
		} else if next.value != p.value && (next.nanos != p.nanos || next.origin != p.origin) {
			name := r.Buf[int(p.labels.To)-p.nameBytes : p.labels.To]
			r.Reject(ingesterapi.ReasonDuplicate, 1, fmt.Sprintf(collision, name))
		}
	}
	return err
}
