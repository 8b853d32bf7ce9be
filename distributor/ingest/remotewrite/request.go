// Package remotewrite decodes Prometheus remote write 1.0 and 2.0 request bodies. It reads an
// untrusted body in one pass into a flat, reusable Request. It validates only the protobuf
// encoding, and leaves the validation of labels and samples to package distributor. Once the slices
// of a Request have grown, decoding allocates only for native histograms.
//
// Decode1 and Decode2 decode a body. AppendLabels1 and AppendLabels2 parse the labels of a series
// on demand. In-process writers build a Request with methods such as Request.AddFloat and
// Request.EndSeries.
package remotewrite

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/prometheus/prometheus/model/histogram"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// MaxBody is the size in bytes of the largest request body that can be decoded. The decoder
// addresses its buffer with 32-bit offsets, which cover 4 GiB. Decoding may copy labels and thereby
// double the buffer, so the body is limited to 2 GiB.
const MaxBody = math.MaxInt32

// maxLabels limits the labels of a series or exemplar, regardless of the tenant's limits. A label of
// 2 bytes needs 32 bytes when it is parsed, and that memory is not charged.
const maxLabels = 1 << 16

// ErrTooManyLabels is returned by AppendLabels1 and AppendLabels2. It affects only one series or exemplar.
var ErrTooManyLabels = fmt.Errorf("series has more than %d labels", maxLabels)

// These constants estimate the bytes of memory used by each element of a decoded write request,
// such as a series or a label. They include the distributor's own data per element (cache keys and
// symbol hashes). The values are only used to limit memory, so they are rounded up.
const (
	costSeries   = 128
	costFloat    = 32
	costExemplar = 96
	costElement  = 8
	costSymbol   = 32
	costMetadata = 128
)

// Span is the half-open index range [From, To) in Request.Buf or Request.Refs.
type Span struct{ From, To uint32 }

// Len returns the number of elements in the index range s.
func (s Span) Len() int { return int(s.To - s.From) }

// Exemplar is a decoded exemplar whose labels have not been parsed yet.
type Exemplar struct {
	T      int64
	V      float64
	Labels Span
}

// Metadata is the metadata of one metric family in remote write 1.0. Its strings are stored as byte
// ranges of Request.Buf.
type Metadata struct {
	Type               int32
	Family, Help, Unit Span
}

// SeriesMetadata is the metadata of one series in remote write 2.0. Help and Unit are indexes into
// the symbol table.
type SeriesMetadata struct {
	Type       int32
	Help, Unit uint32
}

// Memory limits the memory that a Request may use.
type Memory interface {
	// Grant requests n more bytes. It returns the number of bytes granted, which is at least n, or
	// an error if a limit is exceeded or the request is canceled. Grant(0) only checks for cancellation.
	Grant(n int) (int, error)
}

// Request is a decoded remote-write request. To avoid copies, it stores labels and strings as index
// ranges (see [Span]) of Buf and Refs. These ranges are valid as long as the two slices are
// unchanged.
//
// A Request is meant to be reused. Reset keeps the capacity of its slices.
type Request struct {
	// Buf holds the request body, followed by copies of label fields that were not contiguous in
	// the body.
	Buf []byte
	// Batch holds the series, floats and histograms in the form that is pushed to ingesters. The
	// decoder does not set the references and labels of the series.
	Batch ingesterapi.Batch
	// Labels has one span per series. It refers to Buf in remote write 1.0, and to Refs in 2.0.
	Labels    []Span
	Exemplars []Exemplar

	// Metadata is only used for remote write 1.0.
	Metadata []Metadata
	// Symbols, Refs and SeriesMetadata are only used for remote write 2.0. Symbols holds spans of
	// Buf. Refs holds indexes into Symbols, which have not been checked against its length.
	// SeriesMetadata has one entry per series.
	Symbols        []Span
	Refs           []uint32
	SeriesMetadata []SeriesMetadata

	// Skipped holds the input that a converter has rejected, with one entry per reason. See Reject.
	Skipped []Skipped
	// Warnings holds the warnings of a converter, with one entry per reason. See Warn.
	Warnings []Warning
	// MergeAdvice explains to the client how to keep its streams apart. See WarnMerged.
	MergeAdvice string

	memory    Memory
	remaining int
	fields    int           // number of fields that were read since the last check for cancellation
	scratch   EncodedLabels // reused by AddSample and AddEncoded
}

// Reset clears r and prepares it to decode the given request body. The "remaining" argument is the
// decoder's initial memory allowance in bytes. When the allowance is used up, the decoder must call
// memory.Grant before it allocates more.
func (r *Request) Reset(body []byte, remaining int, memory Memory) {
	r.Batch.Reset()
	*r = Request{
		Buf: body, Batch: r.Batch,
		Labels: r.Labels[:0], Exemplars: r.Exemplars[:0], Metadata: r.Metadata[:0], Symbols: r.Symbols[:0],
		Refs: r.Refs[:0], SeriesMetadata: r.SeriesMetadata[:0],
		remaining: remaining, memory: memory, scratch: r.scratch,
	}
}

// Charge counts n bytes against the request's memory limit. It returns an error if the limit is
// exceeded. Charge is kept small enough to be inlined.
func (r *Request) Charge(n int) error {
	if r.remaining -= n; r.remaining < 0 {
		return r.requestMemory()
	}
	return nil
}

func (r *Request) requestMemory() error {
	granted, err := r.memory.Grant(-r.remaining)
	if err != nil {
		return err
	}
	r.remaining += granted
	return nil
}

// Canceled returns an error if the request is canceled. Charge notices that only when it needs a new grant.
func (r *Request) Canceled() error {
	_, err := r.memory.Grant(0)
	return err
}

// countField checks for cancellation at intervals. Charge is not enough, because a body can have millions of
// fields that need no memory. After a cancellation, all calls fail, so a second attempt to parse labels fails too.
func (r *Request) countField() error {
	const fieldsPerCheck = 1 << 16
	if r.fields++; r.fields < fieldsPerCheck {
		return nil
	}
	err := r.Canceled()
	if err == nil {
		r.fields = 0
	}
	return err
}

// sampleTypes holds the wire types of the fields of a Sample message. The last field, the start
// timestamp, exists only in remote write 2.0.
var sampleTypes = []int{wireFixed64, wireVarint, wireVarint}

// Protobuf tags (field number<<3 | wire type) of a sample's value and timestamp fields.
const (
	tagValue     = 1<<3 | wireFixed64
	tagTimestamp = 2<<3 | wireVarint
)

// decodeFloat decodes one float sample of a remote write request and appends it to the current
// series. It reads the length-prefixed protobuf message at b[i] and returns the offset after that
// message. The "declared" argument lists the expected protobuf wire type of each field. decodeFloat
// is on the hot path.
func (r *Request) decodeFloat(b []byte, i int, declared []int) (int, error) {
	i, end, err := delimited(b, i)
	if err != nil {
		return 0, err
	}

	b = b[:end]
	var s ingesterapi.Float
	for i < len(b) {
		if b[i] == tagValue && len(b)-i >= 9 {
			s.V = math.Float64frombits(binary.LittleEndian.Uint64(b[i+1:]))
			i += 9
			continue
		}
		if b[i] == tagTimestamp {
			if v, next := uvarint(b, i+1); next > 0 {
				s.T, i = int64(v), next
				continue
			}
		}

		var f field
		if f, i, err = r.readField(b, i, declared); err != nil {
			return 0, err
		}
		switch f.number {
		case 1:
			s.V = math.Float64frombits(f.bits)
		case 2:
			s.T = int64(f.bits)
		case 3:
			s.ST = int64(f.bits)
		}
	}

	r.Batch.Floats = append(r.Batch.Floats, s) // same as AddFloat, which the compiler does not inline
	return i, r.Charge(costFloat)
}

// histogramMessage is implemented by Prometheus' generated histogram types for remote write 1.0 and
// 2.0.
type histogramMessage interface {
	Unmarshal(b []byte) error
	GetTimestamp() int64
	IsFloatHistogram() bool
	ToIntHistogram() *histogram.Histogram
	ToFloatHistogram() *histogram.FloatHistogram
}

// decodeHistogram decodes the histogram in b[from:] into m, and appends it to the current series.
func (r *Request) decodeHistogram(b []byte, from int, m histogramMessage) error {
	const maxUncharged = 64 << 10 // larger messages are charged before they are decoded
	if n := len(b) - from; n > maxUncharged {
		// An empty span of 2 bytes decodes to 40 bytes, in a list that grows by copying.
		const expansion = 56
		if err := r.Charge(expansion * n); err != nil {
			return err
		}
	}

	r.fields += (len(b) - from) / 2 // A field has at least 2 bytes.
	if err := m.Unmarshal(b[from:]); err != nil {
		return malformed(from, "histogram: "+err.Error())
	}
	h := ingesterapi.Histogram{T: m.GetTimestamp()}
	if m.IsFloatHistogram() {
		h.FH = m.ToFloatHistogram()
	} else {
		h.H = m.ToIntHistogram()
	}
	return r.AddHistogram(h)
}

// extendSpan adds one label to the encoded labels of a series, which must stay contiguous in r.Buf.
// s is the byte range of the labels found so far, and r.Buf[from:to] is the new label. If the two
// ranges are not adjacent, they are copied to the end of r.Buf. extendSpan returns the combined
// range.
func (r *Request) extendSpan(s Span, from, to int) (Span, error) {
	if s.Len() == 0 {
		return Span{uint32(from), uint32(to)}, nil
	}
	if int(s.To) == from {
		return Span{s.From, uint32(to)}, nil
	}

	if err := r.Charge(s.Len() + to - from); err != nil {
		return s, err
	}
	if len(r.Buf)+s.Len()+to-from > math.MaxUint32 {
		return s, malformed(from, "too many non-contiguous label fields")
	}
	if int(s.To) != len(r.Buf) {
		begin := uint32(len(r.Buf))
		r.Buf = append(r.Buf, r.Buf[s.From:s.To]...)
		s = Span{begin, uint32(len(r.Buf))}
	}
	r.Buf = append(r.Buf, r.Buf[from:to]...)
	return Span{s.From, uint32(len(r.Buf))}, nil
}
