package seriesgen

import (
	"encoding/binary"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	writev2 "github.com/prometheus/prometheus/prompb/io/prometheus/write/v2"
)

// Protobuf tags of the timeseries field in remote write 1.0 and 2.0 requests. A tag is the field
// number << 3 | wire type.
const (
	timeseries1 = 1<<3 | 2
	timeseries2 = 5<<3 | 2
)

// message is the marshaling interface of the Prometheus remote write protobuf types.
type message interface {
	Size() int
	MarshalToSizedBuffer(dst []byte) (int, error)
}

// appendMessage appends the protobuf encoding of m to dst. It panics if marshaling fails, which
// indicates a bug in this package.
func appendMessage(dst []byte, m message) []byte {
	begin, n := len(dst), m.Size()
	dst = slices.Grow(dst, n)[:begin+n]
	if _, err := m.MarshalToSizedBuffer(dst[begin:]); err != nil {
		panic("BUG: marshal generated message: " + err.Error())
	}
	return dst
}

// appendSeries appends one time series to a request, from its pre-encoded labels and a message that
// holds its sample. This works because protobuf merges concatenated encodings of a message.
func appendSeries(dst []byte, field byte, encodedLabels []byte, sample message) []byte {
	dst = binary.AppendUvarint(append(dst, field), uint64(len(encodedLabels)+sample.Size()))
	return appendMessage(append(dst, encodedLabels...), sample)
}

// AppendRequest1 appends an uncompressed remote write 1.0 request (prometheus.WriteRequest) to dst.
// The request holds one sample for each series in [from, to) at the given scrape.
func (g *Generator) AppendRequest1(dst []byte, scrape, from, to int) []byte {
	float := prompb.TimeSeries{Samples: make([]prompb.Sample, 1)}
	hist := prompb.TimeSeries{Histograms: make([]prompb.Histogram, 1)}
	for s := from; s < to; s++ {
		sample := &hist
		switch e := g.Expected(s, scrape); {
		case e.H != nil:
			hist.Histograms[0] = prompb.FromIntHistogram(e.T, e.H)
		case e.FH != nil:
			hist.Histograms[0] = prompb.FromFloatHistogram(e.T, e.FH)
		default:
			sample, float.Samples[0] = &float, prompb.Sample{Timestamp: e.T, Value: e.V}
		}
		dst = appendSeries(dst, timeseries1, g.pod(s).encoded[s%SeriesPerPod], sample)
	}
	return dst
}

func encodeLabels1(lset labels.Labels) []byte {
	return appendMessage(nil, &prompb.TimeSeries{Labels: prompb.FromLabels(lset, nil)})
}

// AppendRequest2 appends an uncompressed remote write 2.0 request (io.prometheus.write.v2.Request)
// to dst. The request holds one sample for each series in [from, to) at the given scrape. The
// symbol table is cached per range, so callers should use the same ranges for every scrape.
func (g *Generator) AppendRequest2(dst []byte, scrape, from, to int) []byte {
	f := g.frame(from, to)
	dst = append(dst, f.symbols...)
	float := writev2.TimeSeries{Samples: make([]writev2.Sample, 1)}
	hist := writev2.TimeSeries{Histograms: make([]writev2.Histogram, 1)}
	for s := from; s < to; s++ {
		sample := &hist
		switch e := g.Expected(s, scrape); {
		case e.H != nil:
			hist.Histograms[0] = writev2.FromIntHistogram(0, e.T, e.H)
		case e.FH != nil:
			hist.Histograms[0] = writev2.FromFloatHistogram(0, e.T, e.FH)
		default:
			sample, float.Samples[0] = &float, writev2.Sample{Timestamp: e.T, Value: e.V}
		}
		dst = appendSeries(dst, timeseries2, f.refs[s-from], sample)
	}
	return dst
}

// frame caches the encoded parts that all remote write 2.0 requests for one range of series share.
type frame struct {
	to      int      // exclusive end of the range
	symbols []byte   // encoded request that holds only the symbol table
	refs    [][]byte // for each series, an encoded TimeSeries that holds only the label references
}

// frame returns the cached frame for the series [from, to) and builds it if needed. The cache keeps
// only the latest frame for each value of from.
func (g *Generator) frame(from, to int) *frame {
	g.mu.Lock()
	defer g.mu.Unlock()
	if f := g.frames[from]; f != nil && f.to == to {
		return f
	}

	f, table := &frame{to: to}, writev2.NewSymbolTable()
	for s := from; s < to; s++ {
		f.refs = append(f.refs,
			appendMessage(nil, &writev2.TimeSeries{LabelsRefs: table.SymbolizeLabels(g.Labels(s), nil)}))
	}
	f.symbols = appendMessage(nil, &writev2.Request{Symbols: table.Symbols()})
	g.frames[from] = f
	return f
}
