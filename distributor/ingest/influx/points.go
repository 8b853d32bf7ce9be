package influx

import (
	"cmp"
	"fmt"
	"slices"
	"time"
	"unsafe"

	"github.com/duramendb/duramen/distributor/ingest/collision"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// collisionFormat is the format of the example for a lost value. Its argument is the metric name.
const collisionFormat = "%.200s: different fields or timestamps map to one series and millisecond"

// point is the value of one field of one line.
type point struct {
	labels    remotewrite.Span
	nameBytes int    // length of the metric name, with which the labels end
	stream    uint64 // hash of the database and of the names before their conversion
	nanos     int64
	value     float64
}

// name returns the metric name. buf is the buffer of the request.
func (p point) name(buf []byte) []byte { return buf[int(p.labels.To)-p.nameBytes : p.labels.To] }

// millis converts a timestamp from nanoseconds to milliseconds, and rounds down.
func millis(nanos int64) int64 { return time.Unix(0, nanos).UnixMilli() }

//nolint:gochecknoglobals // It only recycles memory.
var spanMaps collision.MapPool[string, remotewrite.Span]

// addPoints adds the points to r, with one entry per series and its samples in time order.
//
// A series can store one sample per millisecond, and the last point wins. InfluxDB also overwrites
// a point with the same names and timestamp. Any other lost point is reported as rejected, even if
// its value is the same, because it may count an event.
func addPoints(r *remotewrite.Request, points []point) error {
	// Give all points of a series the same span. The keys refer to r.Buf, which no longer changes.
	first := spanMaps.Get(len(points))
	defer spanMaps.Put(first, len(points))
	for i, p := range points {
		key := unsafe.String(&r.Buf[p.labels.From], p.labels.Len()) //nolint:gosec // avoids a copy per series
		if span, ok := first[key]; ok {
			points[i].labels = span
		} else {
			first[key] = p.labels
		}
	}
	if len(first) < len(points) {
		slices.SortStableFunc(points, func(a, b point) int {
			return cmp.Or(cmp.Compare(a.labels.From, b.labels.From), cmp.Compare(a.nanos, b.nanos))
		})
	}

	for i, p := range points {
		t := millis(p.nanos)
		last := i+1 == len(points) || points[i+1].labels != p.labels
		if !last && millis(points[i+1].nanos) == t {
			if next := points[i+1]; next.nanos != p.nanos || next.stream != p.stream {
				r.Reject(ingesterapi.ReasonDuplicate, 1, fmt.Sprintf(collisionFormat, p.name(r.Buf)))
			}
			continue
		}

		// A restart does not change the names of a source, so every change of the stream is reported.
		origin := ingesterapi.NewOrigin(p.stream, uint64(p.nanos%int64(time.Millisecond))).AsExclusive()
		err := r.AddFloat(ingesterapi.Float{T: t, V: p.value, Origin: origin})
		if err == nil && last {
			err = r.EndSeries(p.labels)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
