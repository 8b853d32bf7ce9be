package leaf

import (
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/encoding"
	"github.com/prometheus/prometheus/tsdb/record"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/querier/eval/array"
)

const (
	// partialRowBytes is the fixed memory of a partialRow.
	partialRowBytes = 160
	// seenBytes is the memory of an entry of Partial.Seen.
	seenBytes = 32
)

// Partial is the result of one piece for one leaf. Its fields are exported only for encoding/gob, and their
// names are part of the protocol between queriers.
type Partial struct {
	Rows []partialRow
	// Seen is result.seen. Series of different pieces can also have equal labels once their names are dropped.
	Seen        map[uint64]uint64
	Annotations []annotation
}

// partialRow is a finished row if its piece has all series, and the state of a group otherwise. Its steps are
// relative to the piece.
type partialRow struct {
	Labels []byte
	// Origin holds the labels of the first series that contributed to the row.
	Origin []byte
	State  array.State
	// Histograms is empty, or has one entry per value. They are encoded separately, because gob turns a
	// struct field of -0 into +0.
	Histograms [][]byte
}

// Bytes returns the approximate memory of p.
func (p *Partial) Bytes() int64 {
	bytes := seenBytes * len(p.Seen)
	for i := range p.Rows {
		r := &p.Rows[i]
		bytes += partialRowBytes + len(r.Labels) + len(r.Origin) + 8*(len(r.State.Values)+2*len(r.State.Count))
		for _, h := range r.Histograms {
			bytes += len(h)
		}
	}
	return int64(bytes)
}

func encodeLabels(lset labels.Labels) []byte {
	var buf encoding.Encbuf
	record.EncodeLabels(&buf, lset)
	return buf.Get()
}

func decodeLabels(d *record.Decoder, data []byte) (labels.Labels, error) {
	buf := encoding.Decbuf{B: data}
	lset := d.DecodeLabels(&buf)
	return lset, buf.Err()
}

func encodeHistograms(row []*histogram.FloatHistogram) [][]byte {
	encoded := make([][]byte, len(row))
	for i, h := range row {
		switch {
		case h == nil:
		case i > 0 && h == row[i-1]:
			encoded[i] = []byte{0} // A single byte repeats the previous step.
		default:
			var buf encoding.Encbuf
			record.EncodeFloatHistogram(&buf, h)
			encoded[i] = buf.Get()
		}
	}
	return encoded
}

func decodeHistograms(encoded [][]byte) (row []*histogram.FloatHistogram, _ error) {
	for i, data := range encoded {
		var h *histogram.FloatHistogram
		switch {
		case len(data) == 0:
		case len(data) == 1 && i > 0:
			h = row[i-1]
		default:
			buf := encoding.Decbuf{B: data}
			h = &histogram.FloatHistogram{}
			if record.DecodeFloatHistogram(&buf, h); buf.Err() != nil {
				return nil, buf.Err()
			}
		}
		row = append(row, h)
	}
	return row, nil
}

// annotation is a warning or an info of a piece. It has the methods of Prometheus' own annotations, which are
// deduplicated by their text and get their position only when the response is written.
type annotation struct {
	Text, TextWithPosition string
	Info                   bool
}

func encodeAnnotations(all annotations.Annotations, query string) (encoded []annotation) {
	for text, err := range all {
		warnings, infos := annotations.Annotations{text: err}.AsStrings(query, 0, 0)
		encoded = append(encoded, annotation{text, append(warnings, infos...)[0], len(infos) > 0})
	}
	return encoded
}

func (a *annotation) Error() string     { return a.Text }
func (a *annotation) Merge(error) error { return a }

func (a *annotation) SetQuery(query string) {
	if query != "" {
		a.Text = a.TextWithPosition
	}
}

func (a *annotation) Unwrap() error {
	if a.Info {
		return annotations.PromQLInfo
	}
	return nil
}
