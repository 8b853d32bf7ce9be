package remotewrite

import (
	"errors"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

type unlimitedMemory1 struct{}

func (unlimitedMemory1) Grant(n int) (int, error) { return n + 1<<20, nil }

// decoded1 is a request in a form that can be compared with the generated decoder's.
type decoded1 struct {
	Series   []decodedSeries1
	Metadata []ingesterapi.Metadata
}

type decodedSeries1 struct {
	Labels     []labels.Label
	Floats     []ingesterapi.Float
	Histograms []ingesterapi.Histogram
	Exemplars  []decodedExemplar1
}

type decodedExemplar1 struct {
	Labels []labels.Label
	T      int64
	V      uint64
}

func decodeActual1(body []byte) (*decoded1, error) {
	var r Request
	r.Reset(append([]byte(nil), body...), 0, unlimitedMemory1{})
	if err := Decode1(&r); err != nil {
		return nil, err
	}
	out := &decoded1{}
	f, h, e := 0, 0, 0
	for i, s := range r.Batch.Series {
		var (
			d   decodedSeries1
			err error
		)
		if d.Labels, err = AppendLabels1(nil, &r, r.Labels[i]); err != nil {
			return nil, err
		}
		d.Floats = append(d.Floats, r.Batch.Floats[f:s.FloatsEnd]...)
		d.Histograms = append(d.Histograms, r.Batch.Histograms[h:s.HistogramsEnd]...)
		for _, x := range r.Exemplars[e:s.ExemplarsEnd] {
			ls, err := AppendLabels1(nil, &r, x.Labels)
			if err != nil {
				return nil, err
			}
			d.Exemplars = append(d.Exemplars, decodedExemplar1{ls, x.T, math.Float64bits(x.V)})
		}
		f, h, e = s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd
		out.Series = append(out.Series, d)
	}
	str := func(s Span) string { return string(r.Buf[s.From:s.To]) }
	for _, m := range r.Metadata {
		out.Metadata = append(out.Metadata, ingesterapi.Metadata{
			Type: string(m.Type), Family: str(m.Family), Help: str(m.Help), Unit: str(m.Unit),
		})
	}
	return out, nil
}

func decodeReference1(body []byte) (*decoded1, error) {
	var w prompb.WriteRequest
	if err := w.Unmarshal(body); err != nil {
		return nil, err
	}
	out := &decoded1{}
	convert := func(in []prompb.Label) (ls []labels.Label) {
		for _, l := range in {
			ls = append(ls, labels.Label{Name: l.Name, Value: l.Value})
		}
		return ls
	}
	for _, ts := range w.Timeseries {
		d := decodedSeries1{Labels: convert(ts.Labels)}
		for _, s := range ts.Samples {
			d.Floats = append(d.Floats, ingesterapi.Float{T: s.Timestamp, V: s.Value})
		}
		for _, h := range ts.Histograms {
			x := ingesterapi.Histogram{T: h.Timestamp}
			if h.IsFloatHistogram() {
				x.FH = h.ToFloatHistogram()
			} else {
				x.H = h.ToIntHistogram()
			}
			d.Histograms = append(d.Histograms, x)
		}
		for _, e := range ts.Exemplars {
			d.Exemplars = append(d.Exemplars, decodedExemplar1{
				convert(e.Labels), e.Timestamp,
				math.Float64bits(e.Value),
			})
		}
		out.Series = append(out.Series, d)
	}
	for _, m := range w.Metadata {
		out.Metadata = append(out.Metadata, ingesterapi.Metadata{
			Type: string(rune(m.Type)), Family: m.MetricFamilyName, Help: m.Help, Unit: m.Unit,
		})
	}
	return out, nil
}

// compare1 asserts that Decode1 and the generated decoder agree on body. The only intended
// difference is a packed list whose last element extends past the end of the list.
func compare1(t *testing.T, body []byte) {
	t.Helper()
	got, err := decodeActual1(body)
	want, wantErr := decodeReference1(body)
	var bad *Error
	if errors.As(err, &bad) && bad.Problem == packedOverrun {
		return
	}
	require.Equal(t, wantErr == nil, err == nil, "ours: %v, generated: %v, body %x", err, wantErr, body)
	if err != nil {
		return
	}
	require.Len(t, got.Series, len(want.Series))
	require.Equal(t, want.Metadata, got.Metadata)
	for i, w := range want.Series {
		g := got.Series[i]
		require.Equal(t, w.Labels, g.Labels, "series %d of %x", i, body)
		require.Equal(t, w.Exemplars, g.Exemplars)
		require.Len(t, g.Floats, len(w.Floats))
		for j := range w.Floats {
			equalFloats(t, w.Floats[j], g.Floats[j])
		}
		require.Len(t, g.Histograms, len(w.Histograms))
		for j := range w.Histograms {
			equalHistograms(t, w.Histograms[j], g.Histograms[j])
		}
	}
}

func randomRequest1(rnd *rand.Rand) *prompb.WriteRequest {
	str := func() string {
		b := make([]byte, rnd.IntN(12))
		if rnd.IntN(30) == 0 {
			b = make([]byte, 120+rnd.IntN(300))
		}
		for i := range b {
			b[i] = byte(rnd.IntN(256))
		}
		return string(b)
	}
	lset := func() (ls []prompb.Label) {
		for range rnd.IntN(5) {
			ls = append(ls, prompb.Label{Name: str(), Value: str()})
		}
		return ls
	}
	ts := func() int64 { return int64(rnd.Uint64()>>rnd.IntN(64)) * int64(1-2*rnd.IntN(2)) }
	value := func() float64 { return math.Float64frombits(rnd.Uint64() * uint64(rnd.IntN(2))) }
	w := &prompb.WriteRequest{}
	for range rnd.IntN(6) {
		s := prompb.TimeSeries{Labels: lset()}
		for range rnd.IntN(3) {
			s.Samples = append(s.Samples, prompb.Sample{Value: value(), Timestamp: ts()})
		}
		for range rnd.IntN(2) {
			s.Exemplars = append(s.Exemplars, prompb.Exemplar{Labels: lset(), Value: value(), Timestamp: ts()})
		}
		for range rnd.IntN(2) {
			s.Histograms = append(s.Histograms, randomHistogram(rnd))
		}
		w.Timeseries = append(w.Timeseries, s)
	}
	for range rnd.IntN(3) {
		w.Metadata = append(w.Metadata, prompb.MetricMetadata{
			Type: prompb.MetricMetadata_MetricType(rnd.IntN(9)), MetricFamilyName: str(), Help: str(), Unit: str(),
		})
	}
	return w
}

func TestDecode1MatchesGeneratedDecoder(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 2))
	for range 3000 {
		body, err := randomRequest1(rnd).Marshal()
		require.NoError(t, err)
		compare1(t, body)
		for range 5 { // Also compare slightly corrupted bodies.
			corrupted := append([]byte(nil), body...)
			if len(corrupted) == 0 {
				break
			}
			switch at := rnd.IntN(len(corrupted)); rnd.IntN(4) {
			case 0:
				corrupted[at] ^= 1 << rnd.IntN(8)
			case 1:
				corrupted[at] = byte(rnd.IntN(256))
			case 2:
				corrupted = corrupted[:at]
			default:
				corrupted = append(corrupted[:at], corrupted[min(len(corrupted), at+1+rnd.IntN(4)):]...)
			}
			compare1(t, corrupted)
		}
	}
}

func seeds1() (out [][]byte) {
	rnd := rand.New(rand.NewPCG(3, 4))
	for range 50 {
		b, _ := randomRequest1(rnd).Marshal()
		out = append(out, b)
	}
	label := []byte{0x0a, 6, 0x0a, 1, 'a', 0x12, 1, 'b'}
	sample := []byte{0x12, 2, 0x10, 5}
	inSeries := func(parts ...[]byte) []byte {
		var b []byte
		for _, p := range parts {
			b = append(b, p...)
		}
		return append([]byte{0x0a, byte(len(b))}, b...)
	}
	return append(out,
		inSeries(label, sample, label, sample, label),                               // scattered labels
		inSeries([]byte{0x0a, 9, 0x0a, 1, 'a', 0x12, 1, 'b', 0x12, 1, 'c'}, sample), // repeated label value
		inSeries([]byte{0x0a, 6, 0x0a, 1, 'a', 0x0a, 1, 'b'}, sample),               // repeated label name
		inSeries(sample, label), // samples first
		inSeries([]byte{0x8a, 0x00, 6, 0x0a, 1, 'a', 0x12, 1, 'b'}, label, sample), // overlong tag
		inSeries(label, []byte{0x4a, 1, 0}, label,
			sample), // unknown field between
		inSeries(label, []byte{0x4b, 0x08, 1, 0x4c}, sample),                                    // group
		inSeries(label, []byte{0x4b, 0x08, 1}, sample),                                          // unterminated group
		inSeries(label, []byte{0x12, 11, 0x10, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1}), // negative timestamp
		inSeries(label, []byte{0x12, 12, 0x10, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1}),
		[]byte{0x0a, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01}, // negative length
		[]byte{0x0a, 0xff, 0xff, 0xff, 0xff, 0x0f},
		[]byte{0x0c}, []byte{0x00}, []byte{0x07},
	)
}

func TestDecodeSeeds1(t *testing.T) {
	for _, body := range seeds1() {
		compare1(t, body)
	}
}

func FuzzDecode1(f *testing.F) {
	for _, body := range seeds1() {
		f.Add(body)
	}
	f.Fuzz(func(t *testing.T, body []byte) { compare1(t, body) })
}

func TestDecode1JoinsNonContiguousLabels(t *testing.T) {
	a, b := []byte{0x0a, 6, 0x0a, 1, 'a', 0x12, 1, 'b'}, []byte{0x0a, 6, 0x0a, 1, 'c', 0x12, 1, 'd'}
	sample := []byte{0x12, 2, 0x10, 5}
	body := append([]byte{0x0a, 20}, a...)
	body = append(append(body, sample...), b...)
	var r Request
	r.Reset(body, 1<<20, unlimitedMemory1{})
	require.NoError(t, Decode1(&r))
	require.Len(t, r.Labels, 1)
	require.Equal(t, append(append([]byte(nil), a...), b...), r.Buf[r.Labels[0].From:r.Labels[0].To])
}

type exhaustedMemory1 struct{}

var errNoMemory1 = errors.New("no more memory")

func (*exhaustedMemory1) Grant(int) (int, error) { return 0, errNoMemory1 }

func TestDecode1EnforcesMemoryLimit(t *testing.T) {
	bodies := map[string][]byte{
		"series":    {0x0a, 0},
		"samples":   {0x0a, 2, 0x12, 0},
		"exemplars": {0x0a, 2, 0x1a, 0},
		"metadata":  {0x1a, 0},
	}
	for name, unit := range bodies {
		var body []byte
		for range 1 << 16 {
			body = append(body, unit...)
		}
		var r Request
		r.Reset(body, len(body), &exhaustedMemory1{})
		require.ErrorIs(t, Decode1(&r), errNoMemory1, name)
		require.Less(t, len(r.Labels)+len(r.Exemplars)+len(r.Metadata), 1<<16, name)
	}
}
