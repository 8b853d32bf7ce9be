// Package collision finds the data that is lost when the points of a write protocol become samples.
//
// A stream is a sequence of points with one identity in its protocol. Streams collide if they get the same
// labels. Points collide if they fall into one millisecond of a series.
//
// A Checker compares the points of one request. Ingesters compare requests by the origins of their samples.
// See docs/concepts/write-path.md#retries-and-collisions.
package collision

import (
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const (
	// entryBytes is the memory of an entry in a map of a Checker, with room to grow.
	entryBytes = 64
	// rejectionBytes is charged for a rejected sample, in addition to its labels.
	rejectionBytes = 256
)

// Point holds the properties of a data point that its sample does not keep.
type Point struct {
	// T is the timestamp of the sample, in milliseconds since the Unix epoch.
	T int64
	// Stream is a hash of the point's identity in its protocol.
	Stream uint64
	// Instant distinguishes the points of a stream within one millisecond. A retry must have the same value.
	Instant uint64
	// Occurrence distinguishes otherwise equal points within one request. It may change in a retry.
	Occurrence uint64
}

// Origin returns the origin of the sample of p.
func (p Point) Origin() ingesterapi.Origin { return ingesterapi.NewOrigin(p.Stream, p.Instant) }

// fingerprint combines the values into a short hash.
func fingerprint(values ...uint64) uint32 { return uint32(ingesterapi.MixHashes(values...) >> 32) }

// firstSample is the first sample of a series in a request, with the fingerprints of its stream and point.
type firstSample struct {
	t             int64
	stream, point uint32
}

// sampleKey identifies a sample by the hash of its labels and its timestamp.
type sampleKey struct {
	series uint64
	t      int64
}

// Checker finds the collisions of one request. It charges its memory to that request, and returns only the
// errors of its limits. It is not safe for concurrent use.
type Checker struct {
	request *remotewrite.Request
	input   distributor.Input

	reserved int                    // number of entries of series that are already charged
	series   map[uint64]firstSample // by the hash of the labels
	samples  map[sampleKey]uint32   // the points of the samples that are not in series
	example  string                 // for Reject
}

//nolint:gochecknoglobals // It only recycles memory.
var seriesMaps MapPool[uint64, firstSample]

// NewChecker returns a Checker for the request r, with room for the given number of series. The caller must call
// Release.
func NewChecker(in distributor.Input, r *remotewrite.Request, series int) (*Checker, error) {
	if err := r.Charge(series * entryBytes); err != nil {
		return nil, err
	}
	return &Checker{
		request: r, input: in,
		reserved: series, series: seriesMaps.Get(series), samples: map[sampleKey]uint32{},
	}, nil
}

// Release ends the use of c.
func (c *Checker) Release() { seriesMaps.Put(c.series, c.reserved) }

// Check records that p becomes a sample of a series. It reports whether another point of the request has
// taken the millisecond. The caller must then pass the sample to Reject instead of adding it.
//
// Streams that collide only cause a warning, because one stream may be the successor of the other.
func (c *Checker) Check(encoded remotewrite.EncodedLabels, p Point) (taken bool, _ error) {
	if p.T > c.input.MaxTime { // The distributor rejects the sample, so it collides with nothing.
		return false, nil
	}

	series := xxhash.Sum64(encoded)
	s := firstSample{t: p.T, stream: fingerprint(p.Stream), point: fingerprint(p.Stream, p.Instant, p.Occurrence)}
	first, repeated := c.series[series]
	if !repeated {
		c.series[series] = s
		if len(c.series) <= c.reserved {
			return false, nil
		}
		return false, c.request.Charge(entryBytes)
	}

	other, occupied := first.point, s.t == first.t
	if !occupied {
		other, occupied = c.samples[sampleKey{series, s.t}]
	}
	if !occupied {
		c.samples[sampleKey{series, s.t}] = s.point
		if err := c.request.Charge(entryBytes); err != nil {
			return false, err
		}
	}
	taken, merged := occupied && s.point != other, s.stream != first.stream
	if !taken && !merged {
		return false, nil
	}

	// The collisions of a dropped series lose no data.
	lset := encoded.Labels()
	if _, stored, err := c.input.Stored(lset); err != nil || !stored {
		return false, err
	}
	if merged {
		c.request.WarnMerged(lset.String)
	}
	return taken, nil
}

// Reject reports a sample of a series as rejected. The labels are charged although they are not kept,
// because the memory limit also bounds the CPU time of a conversion.
func (c *Checker) Reject(lset remotewrite.EncodedLabels) error {
	if c.example == "" {
		c.example = fmt.Sprintf("%.300s: the request has another point for this series and millisecond",
			lset.Labels())
	}
	c.request.Reject(ingesterapi.ReasonDuplicate, 1, c.example)
	return c.request.Charge(rejectionBytes + len(lset))
}
