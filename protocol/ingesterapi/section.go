package ingesterapi

import (
	"encoding/binary"
	"fmt"
	"math"
	"math/bits"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/rpc/rpcframe"
)

const (
	// MaxSectionBytes is the maximum size of a section, the wire encoding of a Batch.
	MaxSectionBytes = 12 << 20
	// maxSectionLabels limits the total bytes of label strings decoded from one encoded Batch. The
	// encoding refers to repeated strings by number, so a small input could otherwise expand to a
	// huge size.
	maxSectionLabels = 256 << 20
	// maxRetainedSymbols is the size of the largest table of label strings that is kept for reuse
	// with the next batch. A larger table is released to save memory.
	maxRetainedSymbols = 64 << 10
)

// Record types in the wire encoding of a Batch of samples. An encoded batch is a sequence of
// records (entries), each holding an item such as a series or a sample. The low three bits of a
// record's first byte hold its type.
const (
	entryRef       = iota // a series by reference
	entryRefFloat         // a series by reference, and its first float
	entryLabels           // a series with labels
	entryFloat            // another float of the current series
	entryHistogram        // a histogram of the current series
	entryExemplar         // an exemplar of the current series
	entryMetadata         // metadata of a metric family
	entryProperty         // a property of the following samples

	kindMask = 7

	// entryStream and entryInstant set one half of the origin of the following samples. They need the
	// feature version.SampleOrigins.
	entryStream  = entryProperty | 1<<3
	entryInstant = entryProperty | 2<<3
)

// Flags in the first byte of an encoded sample. They use only the upper five bits. The lower three
// bits identify the type of the encoded item, such as a float or a histogram.
const (
	flagTime    = 1 << 3 // the timestamp differs from that of the previous sample
	flagStart   = 1 << 4 // the start timestamp differs from that of the previous sample
	flagFloat   = 1 << 5 // histograms only: a float histogram
	lengthShift = 5      // floats only: position of the value's byte length minus one, which is 0 for a uvarint

	// maxVarintValue is the smallest integer whose uvarint encoding takes eight bytes. Only smaller
	// sample values are encoded as uvarints.
	maxVarintValue = 1 << 49
)

// SectionEncoder encodes batches in their wire format, called a section. The zero value is ready to
// use. It reuses its symbol table across sections and is not safe for concurrent use.
type SectionEncoder struct {
	buf     []byte
	t, st   int64 // timestamps of the previous sample
	symbols map[string]int

	hasOrigins bool
	origin     Origin // of the previous sample
}

// Append encodes batch b for sending to an ingester, and appends the result to dst. The field
// b.TSDBEpoch is not encoded.
//
// Append is on the hot path. It reuses the encoder's buffers, so after the first calls it normally
// allocates only to grow dst.
func (e *SectionEncoder) Append(dst []byte, b *Batch) []byte {
	e.buf, e.t, e.st = dst, 0, 0
	e.hasOrigins, e.origin = b.HasOrigins, 0

	f, h, x, ref := 0, 0, 0, uint64(0)
	for i := range b.Series {
		s := &b.Series[i]
		switch {
		case s.Ref == 0:
			e.buf = append(e.buf, entryLabels)
			e.labels(s.Labels)
		case f < s.FloatsEnd:
			e.float(entryRefFloat, int64(s.Ref-ref), &b.Floats[f])
			f, ref = f+1, s.Ref
		default:
			e.buf = binary.AppendVarint(append(e.buf, entryRef), int64(s.Ref-ref))
			ref = s.Ref
		}

		for ; f < s.FloatsEnd; f++ {
			e.float(entryFloat, 0, &b.Floats[f])
		}
		for ; h < s.HistogramsEnd; h++ {
			if e.hasOrigins {
				e.setOrigin(b.Histograms[h].Origin)
			}
			at := len(e.buf)
			e.buf = append(e.buf, entryHistogram)
			e.timestamps(at, b.Histograms[h].T, b.Histograms[h].ST)
			if b.Histograms[h].FH != nil {
				e.buf[at] |= flagFloat
			}
			e.buf = appendHistogram(e.buf, &b.Histograms[h])
		}
		for ; x < s.ExemplarsEnd; x++ {
			e.buf = binary.AppendVarint(append(e.buf, entryExemplar), b.Exemplars[x].T-e.t)
			e.buf = appendFloat(e.buf, b.Exemplars[x].V)
			e.labels(b.Exemplars[x].Labels)
		}
	}

	for _, m := range b.Metadata {
		e.buf = append(e.buf, entryMetadata)
		for _, s := range [...]string{m.Family, m.Type, m.Help, m.Unit} {
			e.symbol(s)
		}
	}

	if len(e.symbols) > maxRetainedSymbols {
		e.symbols = nil
	}
	clear(e.symbols)
	dst, e.buf = e.buf, nil
	return dst
}

// float appends the lossless encoding of one float sample to e.buf. The "entry" argument is the
// type byte that starts the encoding. The type entryRefFloat also starts a new series, which is
// identified by refDelta: its numeric ID minus the ID of the previous series.
func (e *SectionEncoder) float(entry byte, refDelta int64, f *Float) {
	if e.hasOrigins {
		e.setOrigin(f.Origin)
	}

	// A small non-negative integer is written as a uvarint. Any other value is written without the
	// low-order zero bytes of its IEEE 754 representation.
	v, whole, n := math.Float64bits(f.V), int64(f.V), 0
	if f.V >= maxVarintValue || whole < 0 || float64(whole) != f.V || whole == 0 && v != 0 {
		n = 8 - min(6, bits.TrailingZeros64(v)/8)
		entry |= byte(n-1) << lengthShift
	}

	at := len(e.buf)
	e.buf = append(e.buf, entry)
	if entry&kindMask == entryRefFloat {
		e.buf = binary.AppendVarint(e.buf, refDelta)
	}
	e.timestamps(at, f.T, f.ST)

	if n == 0 {
		e.buf = binary.AppendUvarint(e.buf, uint64(whole))
		return
	}
	at = len(e.buf)
	e.buf = binary.LittleEndian.AppendUint64(e.buf, v>>(64-8*n))[:at+n]
}

// setOrigin encodes the halves of o that differ from the previous sample.
func (e *SectionEncoder) setOrigin(o Origin) {
	if o.Stream() != e.origin.Stream() {
		e.buf = binary.LittleEndian.AppendUint32(append(e.buf, entryStream), o.Stream())
	}
	if o.Instant() != e.origin.Instant() {
		e.buf = binary.LittleEndian.AppendUint32(append(e.buf, entryInstant), o.Instant())
	}
	e.origin = o
}

// timestamps encodes a sample's timestamp t and start timestamp st as deltas from the previous
// sample. It omits a timestamp that is unchanged. Flags in the sample's first byte, e.buf[at],
// record which deltas are present.
func (e *SectionEncoder) timestamps(at int, t, st int64) {
	if t != e.t {
		e.buf[at] |= flagTime
		e.buf = binary.AppendVarint(e.buf, t-e.t)
		e.t = t
	}
	if st != e.st {
		e.buf[at] |= flagStart
		e.buf = binary.AppendVarint(e.buf, st-e.st)
		e.st = st
	}
}

func (e *SectionEncoder) labels(lset labels.Labels) {
	e.buf = binary.AppendUvarint(e.buf, uint64(lset.Len()))
	lset.Range(func(l labels.Label) {
		e.symbol(l.Name)
		e.symbol(l.Value)
	})
}

// symbol encodes a string, such as a label name or value. To save space, each distinct string is
// written in full only once per batch of samples, and is given a number, starting at 1. Repetitions
// are written as that number.
func (e *SectionEncoder) symbol(s string) {
	if n, ok := e.symbols[s]; ok {
		e.buf = binary.AppendUvarint(e.buf, uint64(n))
		return
	}
	if e.symbols == nil {
		e.symbols = map[string]int{}
	}
	e.symbols[s] = len(e.symbols) + 1
	e.buf = rpcframe.AppendText(append(e.buf, 0), s)
}

// SectionDecoder decodes batches of samples that are sent to an ingester. One encoded batch is
// called a section. The zero value is ready to use. A SectionDecoder reuses its buffers and is not
// safe for concurrent use.
type SectionDecoder struct {
	rpcframe.Decoder
	t, st      int64
	origin     Origin
	symbols    []string // strings that point into the section's bytes
	builder    labels.ScratchBuilder
	labelBytes int
}

// Decode decodes a section, the wire encoding of a Batch, and appends its series, samples,
// exemplars and metadata to b. The caller may reuse the input bytes immediately afterwards. After
// an error, b may contain part of the data.
//
// Decode is on the hot path, and allocates only for labels, histograms and metadata. It returns an
// error if the decoded labels exceed 256 MiB. Its other allocations are at most about ten times the
// input size.
func (d *SectionDecoder) Decode(section []byte, b *Batch) error {
	d.Decoder = rpcframe.NewDecoder(section)
	d.t, d.st, d.origin, d.labelBytes = 0, 0, 0, 0
	d.builder.SetUnsafeAdd(true)

	before, ref := len(b.Series), uint64(0)
	for d.More() {
		first := d.Byte()
		kind := first & kindMask
		if kind <= entryLabels {
			s := Series{}
			if kind == entryLabels {
				s.Labels = d.labels()
			} else if ref += uint64(d.Varint()); ref != 0 {
				s.Ref = ref
			} else {
				d.Fail()
			}
			b.Series = append(b.Series, s)
		} else if len(b.Series) == before && kind < entryMetadata {
			d.Fail() // The sample has no preceding series.
		}

		switch kind {
		case entryRefFloat, entryFloat:
			d.timestamps(first)
			b.Floats = append(b.Floats, Float{T: d.t, ST: d.st, V: d.value(first >> lengthShift), Origin: d.origin})
		case entryHistogram:
			d.timestamps(first)
			b.Histograms = append(b.Histograms, readHistogram(&d.Decoder, first&flagFloat != 0))
			h := &b.Histograms[len(b.Histograms)-1]
			h.T, h.ST, h.Origin = d.t, d.st, d.origin
		case entryExemplar:
			b.Exemplars = append(b.Exemplars,
				Exemplar{T: d.t + d.Varint(), V: readFloat(&d.Decoder), Labels: d.labels()})
		case entryMetadata:
			b.Metadata = append(b.Metadata, Metadata{d.text(), d.text(), d.text(), d.text()})
		case entryProperty:
			d.property(first, b)
		}

		if len(b.Series) > before {
			s := &b.Series[len(b.Series)-1]
			s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd = len(b.Floats), len(b.Histograms), len(b.Exemplars)
		}
	}

	err := d.Err()
	if clear(d.symbols); cap(d.symbols) > maxRetainedSymbols {
		d.symbols = nil
	}
	d.Decoder, d.symbols = rpcframe.Decoder{}, d.symbols[:0]
	d.builder.Reset()
	if err != nil {
		return fmt.Errorf("failed to decode the series in a write request from a distributor: %w", err)
	}
	return nil
}

// property decodes an entry that has the type of entryProperty.
func (d *SectionDecoder) property(first byte, b *Batch) {
	var half [4]byte
	copy(half[:], d.Bytes(len(half)))
	switch value := Origin(binary.LittleEndian.Uint32(half[:])); first {
	case entryStream:
		d.origin = value<<32 | Origin(d.origin.Instant())
	case entryInstant:
		d.origin = Origin(d.origin.Stream())<<32 | value
	default:
		d.Fail() // The other flags are reserved for future requirements.
	}
	b.HasOrigins = b.HasOrigins || d.origin != 0
}

func (d *SectionDecoder) timestamps(first byte) {
	if first&flagTime != 0 {
		d.t += d.Varint()
	}
	if first&flagStart != 0 {
		d.st += d.Varint()
	}
}

// value decodes a float sample's value. If length is 0, the value is a uvarint. Otherwise it
// consists of the length+1 high-order bytes of a float64 whose remaining bytes are zero.
func (d *SectionDecoder) value(length byte) float64 {
	if length == 0 {
		return float64(d.Uvarint())
	}
	n := int(length) + 1
	var padded [8]byte
	b := d.Rest()
	if len(b) < len(padded) {
		copy(padded[:], b)
		b = padded[:]
	}
	d.Bytes(n)
	return math.Float64frombits(binary.LittleEndian.Uint64(b[:8]) << (64 - 8*n))
}

// labels decodes a label set. The result is a copy and stays valid after the input buffer is
// reused.
func (d *SectionDecoder) labels() labels.Labels {
	d.builder.Reset()
	last := ""
	for range d.Number(len(d.Rest()) / 2) {
		name, value := d.symbol(), d.symbol()
		if name < last {
			d.Fail() // Label names must be sorted.
		}
		if d.Err() != nil {
			return labels.EmptyLabels()
		}
		last = name
		d.builder.Add(name, value)
	}
	return d.builder.Labels()
}

// text decodes a string and returns a copy that stays valid after the input buffer is reused.
func (d *SectionDecoder) text() string { return string([]byte(d.symbol())) }

// symbol decodes a string that is encoded either in full or as the number of an earlier string. The
// result points into the input buffer.
func (d *SectionDecoder) symbol() (s string) {
	n := d.Number(len(d.symbols))
	if n > 0 {
		s = d.symbols[n-1]
	} else if d.Err() == nil {
		s = d.UnsafeText()
		d.symbols = append(d.symbols, s)
	}
	if d.labelBytes += len(s); d.labelBytes > maxSectionLabels {
		d.Fail()
	}
	return s
}
