package ingesterapi

import (
	"encoding/binary"
	"fmt"
	"math"
	"math/bits"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/rpcframe"
)

const (
	// MaxSectionBytes is what a section may be at most.
	MaxSectionBytes = 12 << 20
	// maxSectionLabels bounds the label sets that a decoder builds of one section, in bytes: symbols let a few bytes stand
	// for many.
	maxSectionLabels = 256 << 20
	// keptSymbols is how large a symbol table may be and yet be kept for the next section.
	keptSymbols = 64 << 10
)

// A section is a Batch in bytes: its entries one after another, as ingester/docs/push-protocol.md has them. The low three bits of
// an entry's first byte are its kind.
const (
	entryRef       = iota // a series by reference
	entryRefFloat         // a series by reference, and its first float
	entryLabels           // a series with labels
	entryFloat            // one more float of the present series
	entryHistogram        // a histogram of the present series
	entryExemplar         // an exemplar of the present series
	entryMetadata         // metadata of a metric family

	kindMask = 7
)

// The other bits of a sample's first byte.
const (
	flagTime    = 1 << 3 // the timestamp differs from that of the sample before
	flagStart   = 1 << 4 // the start timestamp does
	flagFloat   = 1 << 5 // of a histogram: it is one of floats
	lengthShift = 5      // of a float: how many bytes the value has, less one; 0 for a uvarint

	// maxWhole is where a uvarint stops being shorter than eight bytes.
	maxWhole = 1 << 49
)

// SectionEncoder writes batches as sections. The zero value is ready; it keeps its memory from one section to the next.
type SectionEncoder struct {
	buf     []byte
	t, st   int64 // of the sample before
	symbols map[string]int
}

// Append appends b, but for its epoch, to dst as a section.
//
// Hot: it allocates nothing but what dst lacks.
func (e *SectionEncoder) Append(dst []byte, b *Batch) []byte {
	e.buf, e.t, e.st = dst, 0, 0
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
			at := len(e.buf)
			e.buf = append(e.buf, entryHistogram)
			e.times(at, b.Histograms[h].T, b.Histograms[h].ST)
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
	if len(e.symbols) > keptSymbols {
		e.symbols = nil
	}
	clear(e.symbols)
	dst, e.buf = e.buf, nil
	return dst
}

// float appends a sample; one of entryRefFloat begins its series, by what its reference adds to the one before. Values are
// exact: a whole number from zero on is a uvarint as long as that is short, of others the bytes at the end that are zero are
// left out.
func (e *SectionEncoder) float(entry byte, refDelta int64, f *Float) {
	v, whole, n := math.Float64bits(f.V), int64(f.V), 0
	if f.V >= maxWhole || whole < 0 || float64(whole) != f.V || whole == 0 && v != 0 {
		n = 8 - min(6, bits.TrailingZeros64(v)/8)
		entry |= byte(n-1) << lengthShift
	}
	at := len(e.buf)
	e.buf = append(e.buf, entry)
	if entry&kindMask == entryRefFloat {
		e.buf = binary.AppendVarint(e.buf, refDelta)
	}
	e.times(at, f.T, f.ST)
	if n == 0 {
		e.buf = binary.AppendUvarint(e.buf, uint64(whole))
		return
	}
	at = len(e.buf)
	e.buf = binary.LittleEndian.AppendUint64(e.buf, v>>(64-8*n))[:at+n]
}

// times appends what differs from the sample before, and says so in the byte at.
func (e *SectionEncoder) times(at int, t, st int64) {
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

// symbol writes a string in full where it occurs first, and its number, from 1, from then on.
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

// SectionDecoder reads sections into batches. The zero value is ready; it keeps its memory from one section to the next.
// Not safe for concurrent use.
type SectionDecoder struct {
	rpcframe.Decoder
	t, st      int64
	symbols    []string // views of the section
	builder    labels.ScratchBuilder
	labelBytes int
}

// Decode appends the series, samples, exemplars and metadata of a section to b. What it appends owns its memory: the section may
// be reused at once. After an error b holds some of the section.
//
// It allocates for label sets, histograms and metadata alone, at most some ten times the section's size and 256 MiB of
// label sets; more is an error.
//
// Hot: floats by reference cost a few nanoseconds each and allocate nothing.
func (d *SectionDecoder) Decode(section []byte, b *Batch) error {
	d.Decoder = rpcframe.NewDecoder(section)
	d.t, d.st, d.labelBytes = 0, 0, 0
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
		} else if len(b.Series) == before && kind != entryMetadata {
			d.Fail() // a sample of no series
		}
		switch kind {
		case entryRefFloat, entryFloat:
			d.times(first)
			b.Floats = append(b.Floats, Float{T: d.t, ST: d.st, V: d.value(first >> lengthShift)})
		case entryHistogram:
			d.times(first)
			b.Histograms = append(b.Histograms, readHistogram(&d.Decoder, first&flagFloat != 0))
			b.Histograms[len(b.Histograms)-1].T, b.Histograms[len(b.Histograms)-1].ST = d.t, d.st
		case entryExemplar:
			b.Exemplars = append(b.Exemplars, Exemplar{T: d.t + d.Varint(), V: readFloat(&d.Decoder), Labels: d.labels()})
		case entryMetadata:
			b.Metadata = append(b.Metadata, Metadata{d.text(), d.text(), d.text(), d.text()})
		case kindMask:
			d.Fail()
		}
		if len(b.Series) > before {
			s := &b.Series[len(b.Series)-1]
			s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd = len(b.Floats), len(b.Histograms), len(b.Exemplars)
		}
	}
	err := d.Err()
	if clear(d.symbols); cap(d.symbols) > keptSymbols {
		d.symbols = nil
	}
	d.Decoder, d.symbols = rpcframe.Decoder{}, d.symbols[:0]
	d.builder.Reset()
	if err != nil {
		return fmt.Errorf("push section: %w", err)
	}
	return nil
}

func (d *SectionDecoder) times(first byte) {
	if first&flagTime != 0 {
		d.t += d.Varint()
	}
	if first&flagStart != 0 {
		d.st += d.Varint()
	}
}

// value reads a whole number, or the highest bytes of a float, the others of which are zero.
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

// labels builds a label set that owns its memory.
func (d *SectionDecoder) labels() labels.Labels {
	d.builder.Reset()
	last := ""
	for range d.Number(len(d.Rest()) / 2) {
		name, value := d.symbol(), d.symbol()
		if name < last {
			d.Fail() // out of order
		}
		if d.Err() != nil {
			return labels.EmptyLabels()
		}
		last = name
		d.builder.Add(name, value)
	}
	return d.builder.Labels()
}

// text returns a symbol that owns its memory.
func (d *SectionDecoder) text() string { return string([]byte(d.symbol())) }

// symbol returns a string as a view of the section.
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
