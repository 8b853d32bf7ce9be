package ingesterapi

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/rpc/rpcframe"
)

// steadyBatch returns a typical scrape of n known series. The references ascend with gaps,
// timestamps are mostly equal, and the values are a mix of counters, sizes, durations and zeros.
func steadyBatch(n int) *Batch {
	r := rand.New(rand.NewPCG(7, 8))
	b := &Batch{TSDBEpoch: r.Uint64()}
	ref := uint64(1_000_000)
	for i := range n {
		v := 0.0
		switch i % 10 {
		case 0, 1, 2:
			v = float64(r.Int64N(1e9))
		case 3, 4:
			v = float64(r.Int64N(1e12)) * 1.37 // uses the full float precision
		case 5, 6, 7:
			v = float64(r.Int64N(1e4))
		case 8:
			v = r.NormFloat64()
		}
		ref += 1 + r.Uint64N(50)
		b.Floats = append(b.Floats, Float{T: 1_700_000_000_000 + int64(i/500)*137, V: v})
		b.Series = append(b.Series, Series{Ref: ref, FloatsEnd: i + 1})
	}
	return b
}

// coldBatch returns a typical scrape of n new series, with few metric names, target labels and some
// per-series labels.
func coldBatch(n int) *Batch {
	b := &Batch{}
	for i := range n {
		b.Floats = append(b.Floats, Float{T: 1_700_000_000_000, V: float64(i)})
		b.Series = append(b.Series, Series{FloatsEnd: i + 1, Labels: labels.FromStrings(
			"__name__", fmt.Sprintf("http_requests_of_kind_%d_total",
				i%40), "cluster", "europe-west", "code", fmt.Sprint(200+i%7),
			"instance", fmt.Sprintf("10.1.2.%d:9100",
				i/400), "job", "node", "namespace", "monitoring", "path", fmt.Sprintf("/api/v1/%d", i/40),
		)})
	}
	return b
}

// TestSectionsAreSmall checks the encoded size per sample for series sent by reference and with
// labels.
func TestSectionsAreSmall(t *testing.T) {
	var e SectionEncoder
	perSample := func(b *Batch) float64 {
		return float64(len(e.Append(nil, b))) / float64(len(b.Floats))
	}
	warm, labelled := perSample(steadyBatch(2000)), perSample(coldBatch(2000))
	t.Logf("%.1f bytes by reference, %.1f with labels", warm, labelled)
	require.Less(t, warm, 14.0)
	require.Less(t, labelled, 40.0)
	random := steadyBatch(2000)
	r := rand.New(rand.NewPCG(9, 9))
	for i := range random.Floats {
		random.Floats[i].V = r.NormFloat64()
	}
	require.Less(t, perSample(random), 14.0, "the bound must also hold if no value has a short encoding")
}

func TestWarmCodecsAllocateNothing(t *testing.T) {
	var e SectionEncoder
	var d SectionDecoder
	b := steadyBatch(500)
	buf := make([]byte, 0, 64<<10)
	section := e.Append(nil, b)
	got := &Batch{}
	allocs := testing.AllocsPerRun(50, func() {
		buf = e.Append(buf[:0], b)
		got.Series, got.Floats = got.Series[:0], got.Floats[:0]
		if err := d.Decode(section, got); err != nil {
			t.Error(err)
		}
	})
	require.Zero(t, allocs)
	require.Equal(t, section, buf)

	c := coldBatch(500)
	buf = e.Append(buf[:0], c)
	allocs = testing.AllocsPerRun(50, func() { buf = e.Append(buf[:0], c) })
	require.Zero(t, allocs, "the encoder must not allocate, even for labels")
	allocs = testing.AllocsPerRun(50, func() {
		got.Series, got.Floats = got.Series[:0], got.Floats[:0]
		if err := d.Decode(buf, got); err != nil {
			t.Error(err)
		}
	})
	require.LessOrEqual(t, allocs, 500.0, "the decoder may allocate once per label set")

	var r PushResult
	encoded, err := AppendResult(nil, &PushResult{TSDBEpoch: 1, Floats: 500})
	require.NoError(t, err)
	require.Less(t, len(encoded), 20)
	allocs = testing.AllocsPerRun(50, func() {
		if err := DecodeResult(encoded, &r); err != nil {
			t.Error(err)
		}
	})
	require.Zero(t, allocs)
}

// TestDecodeRejectsMalformedSection covers invalid input for each part of a section.
func TestDecodeRejectsMalformedSection(t *testing.T) {
	for name, section := range map[string][]byte{
		"sample without series":    {entryFloat, 5},
		"histogram without series": {entryHistogram},
		"exemplar without series":  {entryExemplar},
		"an unknown requirement":   {entryRef, 2, entryProperty | 8},
		"a reference of zero":      {entryRef, 0},
		"no reference":             {entryRef},
		"overlong varint":          {entryRef, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1},
		"truncated value":          {entryRefFloat | 7<<lengthShift, 2, 1, 2, 3},
		"more labels than bytes":   {entryLabels, 200, 1},
		"undefined symbol":         {entryLabels, 1, 1, 1},
		"truncated symbol":         {entryLabels, 1, 0, 9, 'a'},
		"labels out of order":      {entryLabels, 2, 0, 1, 'b', 0, 1, 'v', 0, 1, 'a', 2},
		"more spans than bytes": slices.Concat([]byte{entryRef, 2, entryHistogram}, make([]byte, 18),
			[]byte{0xff, 0xff, 0xff, 0xff, 1}),
		"a length that would overflow": {entryLabels, 1, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1},
		"truncated metadata":           {entryMetadata, 0, 1, 'f', 0, 1},
		"truncated histogram":          {entryRef, 2, entryHistogram | flagFloat, 0, 0, 1, 1},
	} {
		require.ErrorIs(t, new(SectionDecoder).Decode(section, &Batch{}), rpcframe.ErrMalformed, name)
	}
}

// TestDecodeLimitsSymbolExpansion checks that repeated references to a large symbol cannot exceed
// the label size limit.
func TestDecodeLimitsSymbolExpansion(t *testing.T) {
	var e SectionEncoder
	b := &Batch{}
	for range 100 {
		b.Add(0, labels.FromStrings("a", strings.Repeat("x", 4<<20)), nil, nil, nil)
	}
	var d SectionDecoder
	require.ErrorIs(t, d.Decode(e.Append(nil, b), &Batch{}), rpcframe.ErrMalformed)
}

// TestResultIsSplitBySection checks that Part returns each section's result with indexes relative
// to that section, and that the result round-trips.
func TestResultIsSplitBySection(t *testing.T) {
	r := rand.New(rand.NewPCG(11, 12))
	for range 500 {
		b := &Batch{}
		ends := []int{0}
		for range 1 + r.IntN(4) {
			for range r.IntN(5) {
				s := Series{}
				if r.IntN(2) == 0 {
					s.Ref = 1 + r.Uint64N(100)
				}
				for range r.IntN(4) {
					b.Floats = append(b.Floats, Float{})
				}
				for range r.IntN(3) {
					b.Histograms = append(b.Histograms, Histogram{})
				}
				s.FloatsEnd, s.HistogramsEnd = len(b.Floats), len(b.Histograms)
				b.Series = append(b.Series, s)
			}
			ends = append(ends, len(b.Series))
		}
		whole := &PushResult{TSDBEpoch: r.Uint64(), Refs: make([]uint64, len(b.Series))}
		want := make([]*PushResult, len(ends)-1)
		for n := range want {
			from, to := ends[n], ends[n+1]
			firstFloat, firstHistogram, _ := b.Start(from)
			w := &PushResult{TSDBEpoch: whole.TSDBEpoch}
			want[n] = w
			labelled := false
			for i := from; i < to; i++ {
				labelled = labelled || b.Series[i].Ref == 0
				whole.Refs[i] = r.Uint64()
			}
			for i := from; i < to; i++ {
				f, h, _ := b.Start(i)
				own := i - from
				floats, histograms := b.Series[i].FloatsEnd-f, b.Series[i].HistogramsEnd-h
				if labelled {
					ref := uint64(0)
					if b.Series[i].Ref == 0 {
						ref = whole.Refs[i]
					}
					w.Refs = append(w.Refs, ref)
				}
				switch {
				case b.Series[i].Ref != 0 && r.IntN(3) == 0:
					w.Stale = append(w.Stale, own)
					whole.Stale = append(whole.Stale, i)
					continue
				case floats > 0 && histograms > 0 && r.IntN(2) == 0:
					f := Rejection{
						Series:     i,
						Reason:     ReasonTooOld,
						Floats:     1,
						Histograms: 1,
						Timestamp:  -5,
						Detail:     fmt.Sprint("detail ", r.IntN(2)),
						Samples:    []int32{int32(f + floats - 1), ^int32(h)},
					}
					whole.Rejected = append(whole.Rejected, f)
					f.Series, f.Samples = own, []int32{f.Samples[0] - int32(firstFloat), ^int32(h - firstHistogram)}
					w.Rejected = append(w.Rejected, f)
					floats--
					histograms--
				}
				w.Floats += floats
				w.Histograms += histograms
			}
		}
		var got PushResult
		for n := range want {
			part := whole.Part(b, ends[n], ends[n+1])
			data, err := AppendResult([]byte("before"), &part)
			require.NoError(t, err)
			require.NoError(t, DecodeResult(data[6:], &got))
			require.Equal(t, fmt.Sprintf("%+v", *want[n]), fmt.Sprintf("%+v", got))
			for cut := range len(data) - 6 {
				if err := DecodeResult(data[6:6+cut], &got); err == nil {
					require.Empty(t, got.Rejected, "a truncated result may decode only without its rejections")
				}
			}
		}
	}
}

// FuzzSection checks that any input either fails to decode or yields a batch that round-trips.
func FuzzSection(f *testing.F) {
	r := rand.New(rand.NewPCG(13, 14))
	var e SectionEncoder
	for range 30 {
		f.Add(e.Append(nil, randomBatch(r)))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var d SectionDecoder
		b := &Batch{}
		if d.Decode(data, b) != nil {
			return
		}
		again := &Batch{}
		sent := e.Append(nil, b)
		require.NoError(t, d.Decode(sent, again))
		require.Equal(t, bitwise(b), bitwise(again))
	})
}

func FuzzResult(f *testing.F) {
	for _, r := range []PushResult{
		{TSDBEpoch: 5, Refs: []uint64{1, 0, 9}, Rejected: []Rejection{
			{Series: 1, Reason: ReasonSeriesLimit, Floats: 1, Samples: []int32{1}, Detail: "x"},
		}},
		{Floats: 2, Stale: []int{1}},
	} {
		data, err := AppendResult(nil, &r)
		require.NoError(f, err)
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var r PushResult
		if err := DecodeResult(data, &r); err != nil {
			require.Equal(t, PushResult{Refs: r.Refs[:0], Stale: r.Stale[:0], Rejected: r.Rejected[:0]}, r)
		}
	})
}

func BenchmarkSection(bench *testing.B) {
	for _, c := range []struct {
		name string
		b    *Batch
	}{{"references", steadyBatch(2000)}, {"labels", coldBatch(2000)}} {
		var e SectionEncoder
		var d SectionDecoder
		section := e.Append(nil, c.b)
		n := float64(len(c.b.Floats))
		bench.Run("encode/"+c.name, func(bench *testing.B) {
			bench.ReportAllocs()
			var buf []byte
			for bench.Loop() {
				buf = e.Append(buf[:0], c.b)
			}
			bench.ReportMetric(float64(bench.Elapsed().Nanoseconds())/float64(bench.N)/n, "ns/sample")
			bench.ReportMetric(float64(len(section))/n, "B/sample")
		})
		bench.Run("decode/"+c.name, func(bench *testing.B) {
			bench.ReportAllocs()
			got := &Batch{}
			for bench.Loop() {
				got.Series, got.Floats = got.Series[:0], got.Floats[:0]
				if err := d.Decode(section, got); err != nil {
					bench.Fatal(err)
				}
			}
			bench.ReportMetric(float64(bench.Elapsed().Nanoseconds())/float64(bench.N)/n, "ns/sample")
		})
	}
}

func TestRepeatedRejectionDetailIsEncodedOnce(t *testing.T) {
	var in, out PushResult
	long := string(slices.Repeat([]byte("x"), 500))
	for i, detail := range append(slices.Repeat([]string{long}, 100), "", "", "other", long) {
		in.Rejected = append(in.Rejected, Rejection{Series: i, Reason: ReasonSeriesLimit, Floats: 1, Detail: detail})
	}
	encoded, err := AppendResult(nil, &in)
	require.NoError(t, err)
	require.Less(t, len(encoded), 10*len(long))
	require.NoError(t, DecodeResult(encoded, &out))
	require.Equal(t, in.Rejected, out.Rejected)
}
