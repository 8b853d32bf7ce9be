package packchunk

import (
	"encoding/hex"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

var specialBits = []uint64{
	value.StaleNaN, value.NormalNaN, 0xfff4000000abcdef, 1 << 63, 0, 1, 0x7ff0000000000000, 0xfff0000000000000,
	0x7fefffffffffffff, 0x43e0000000000000, 0xc3e0000000000000, 0x4340000000000001,
}

// randomPoints returns a series with a random length, jitter, kind of values, rate of gaps and rate of special values.
func randomPoints(r *rand.Rand) []promql.FPoint {
	points := make([]promql.FPoint, 1+r.IntN(1<<r.IntN(15)))
	t := []int64{math.MinInt64, -1e5, 1.7e12, 1 << 62}[r.IntN(4)]
	jitter, shape, rare, v := int64(1)<<r.IntN(45), r.IntN(8), 1+r.IntN(1<<r.IntN(12)), 0.0
	rareGaps := 1 + r.IntN(1<<r.IntN(16))
	if r.IntN(4) == 0 {
		rare = math.MaxInt
	}
	for i := range points {
		switch shape {
		case 0:
			v += float64(r.IntN(1000))
		case 1:
			v += float64(r.IntN(1e7)) / 1e9
		case 2:
			v = math.Float64frombits(r.Uint64())
		case 3:
			v = float64(r.Int64()>>r.IntN(64)) * float64(1-2*r.IntN(2))
		case 4:
			v = float64(r.IntN(5000)-100) / 1000
		case 5:
			v += float64(r.IntN(40) / 39)
		case 6:
			v = float64(4096 * r.IntN(9))
		}
		points[i] = promql.FPoint{T: t, F: v}
		if r.IntN(rare) == 0 {
			points[i].F = math.Float64frombits(specialBits[r.IntN(len(specialBits))])
		}
		if t += 15000; r.IntN(rareGaps) == 0 {
			t += r.Int64N(jitter)
		}
	}
	if r.IntN(20) == 0 {
		points[len(points)-1].T = math.MaxInt64 // The last gap may overflow.
	}
	return points
}

func requireSameBits(t testing.TB, want, got []promql.FPoint) {
	t.Helper()
	require.Len(t, got, len(want))
	for i := range want {
		if want[i].T != got[i].T || math.Float64bits(want[i].F) != math.Float64bits(got[i].F) {
			t.Fatalf("sample %d is %v, want %v", i, got[i], want[i])
		}
	}
}

func TestEveryBitSurvivesForEveryTimeRange(t *testing.T) {
	r := rand.New(rand.NewPCG(testseed.New(t), 2))
	var e Encoder
	var d Decoder
	var previous []promql.FPoint
	for range testseed.Rounds(3000) {
		points := randomPoints(r)
		if len(previous) > 0 && r.IntN(4) == 0 { // The encoder and the decoder reuse equal timestamps.
			points = points[:min(len(points), len(previous))]
			for i := range points {
				points[i].T = previous[i].T
			}
		}
		previous = points
		chunk, err := e.Append(nil, points)
		require.NoError(t, err)
		n, first, err := Header(chunk)
		require.NoError(t, err)
		require.Len(t, points, n)
		require.Equal(t, points[0].T, first)

		from := r.IntN(len(points))
		for _, want := range [][]promql.FPoint{points, points[from : from+1+r.IntN(len(points)-from)]} {
			got, err := d.Append(make([]promql.FPoint, 1), chunk, want[0].T, want[len(want)-1].T)
			require.NoError(t, err)
			requireSameBits(t, want, got[1:])
		}

		// The bounds lie between samples, and the range may be empty.
		if last := from + r.IntN(min(len(points)-from, 1<<r.IntN(15))); last > from {
			got, err := d.Append(nil, chunk, points[from].T+1, points[last].T-1)
			require.NoError(t, err)
			requireSameBits(t, points[from+1:last], got)
		}
		require.Less(t, d.Bytes(), 3<<20)
	}
}

func TestEncoderRejectsInvalidSamples(t *testing.T) {
	tooMany := make([]promql.FPoint, MaxSamples+1)
	for i := range tooMany {
		tooMany[i].T = int64(i)
	}
	for _, points := range [][]promql.FPoint{nil, tooMany, {{T: 1}, {T: 1}}, {{T: math.MaxInt64}, {T: math.MinInt64}}} {
		_, err := new(Encoder).Append(nil, points)
		require.Error(t, err)
	}
}

func TestDecoderRejectsInvalidStructure(t *testing.T) {
	// The valid chunk has the timestamps 0, 1, 2, and one run of the value 1.
	const times, values = "0403000002", "010002"
	for name, text := range map[string]string{
		"valid":                   times + values,
		"equal timestamps":        "0403000000" + values,
		"decreasing timestamps":   "0403000001" + values,
		"no samples":              "020000" + values,
		"too many samples":        "06818001000002" + values,
		"bytes after timestamps":  "050300000200" + values,
		"bytes after values":      times + values + "00",
		"unknown scale":           times + "011302",
		"more runs than samples":  times + "04000002000002",
		"run without samples":     times + "020000000002",
		"no samples for last run": times + "020006000002",
		"exception after the end": times + "03000002000102010802",
		"unknown mode":            times + "020002020002",
	} {
		chunk, err := hex.DecodeString(text)
		require.NoError(t, err, name)
		got, err := new(Decoder).Append(nil, chunk, math.MinInt64, math.MaxInt64)
		if name == "valid" {
			require.Equal(t, []promql.FPoint{{T: 0, F: 1}, {T: 1, F: 1}, {T: 2, F: 1}}, got)
		} else {
			require.ErrorIs(t, err, ErrCorrupt, name)
			require.Empty(t, got, name)
		}
	}
}

// checkDecodes requires that arbitrary bytes give an error or increasing timestamps.
func checkDecodes(t testing.TB, d *Decoder, chunk []byte, mint, maxt int64) {
	points, err := d.Append(nil, chunk, mint, maxt)
	if err != nil {
		require.ErrorIs(t, err, ErrCorrupt)
		require.Empty(t, points)
	}
	for i, p := range points {
		if p.T < mint || p.T > maxt || i > 0 && p.T <= points[i-1].T {
			t.Fatalf("sample %d has the timestamp %d", i, p.T)
		}
	}
}

func TestCorruptChunkDoesNotPanicOrAffectOtherChunks(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	var e Encoder
	var d Decoder
	for range 1000 {
		points := randomPoints(r)
		chunk, err := e.Append(nil, points)
		require.NoError(t, err)
		for range 20 {
			broken := slices.Clone(chunk)
			broken[r.IntN(min(len(broken), 1<<r.IntN(16)))] = byte(r.Uint32())
			checkDecodes(t, &d, broken, math.MinInt64, points[r.IntN(len(points))].T)
		}
		_, err = d.Append(nil, chunk[:r.IntN(len(chunk))], math.MinInt64, math.MaxInt64)
		require.ErrorIs(t, err, ErrCorrupt)

		got, err := d.Append(nil, chunk, math.MinInt64, math.MaxInt64)
		require.NoError(t, err)
		requireSameBits(t, points, got)
	}
}

func FuzzDecode(f *testing.F) {
	for _, v := range vectors() {
		chunk, err := hex.DecodeString(v.encoded)
		require.NoError(f, err)
		f.Add(chunk, int64(math.MinInt64), int64(math.MaxInt64))
	}
	f.Fuzz(func(t *testing.T, chunk []byte, mint, maxt int64) { checkDecodes(t, &Decoder{}, chunk, mint, maxt) })
}

func TestIteratorBehavesLikeXOR(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 6))
	var e Encoder
	var got chunkenc.Iterator
	for range 300 {
		points := randomPoints(r)
		points = points[:min(len(points), 200)]
		xor := chunkenc.NewXORChunk()
		app, err := xor.Appender()
		require.NoError(t, err)
		for _, p := range points {
			app.Append(0, p.T, p.F)
		}
		data, err := e.Append(nil, points)
		require.NoError(t, err)
		c, err := FromData(Encoding, data)
		require.NoError(t, err)
		require.Equal(t, xor.NumSamples(), c.NumSamples())

		want := xor.Iterator(nil)
		got = c.Iterator(got)
		for typ := chunkenc.ValFloat; typ != chunkenc.ValNone; {
			if to := points[r.IntN(len(points))].T + r.Int64N(2); r.IntN(5) == 0 {
				typ = want.Seek(to)
				require.Equal(t, typ, got.Seek(to))
			} else {
				typ = want.Next()
				require.Equal(t, typ, got.Next())
			}
			if typ != chunkenc.ValNone {
				var a, b promql.FPoint
				a.T, a.F = want.At()
				b.T, b.F = got.At()
				requireSameBits(t, []promql.FPoint{a}, []promql.FPoint{b})
			}
		}
		require.NoError(t, got.Err())
	}

	c, err := FromData(Encoding, nil)
	require.NoError(t, err)
	require.Positive(t, c.NumSamples())
	got = c.Iterator(got)
	require.Equal(t, chunkenc.ValNone, got.Next())
	require.ErrorIs(t, got.Err(), ErrCorrupt)
}

func TestCutFollowsDaysAndDensity(t *testing.T) {
	lengths := func(from, step int64, n int) (out []int) {
		points := make([]promql.FPoint, n)
		for i := range points {
			points[i].T = from + int64(i)*step
		}
		for part := range Cut(points) {
			out = append(out, len(part))
		}
		return out
	}
	require.Equal(t, []int{960, 960, 960, 960, 960, 960}, lengths(0, 15_000, 5760))
	require.Equal(t, []int{1440, 1440}, lengths(-Day, 60_000, 2880))
	require.Equal(t, []int{14400, 14400, 1}, lengths(0, 500, 28801))
	require.Equal(t, []int{10}, lengths(math.MaxInt64-9, 1, 10))
	require.Empty(t, lengths(0, 1, 0))
}

// BenchmarkCodec compares the time per sample with XOR chunks. The series is a counter with scrape jitter.
func BenchmarkCodec(b *testing.B) {
	r := rand.New(rand.NewPCG(7, 8))
	points := make([]promql.FPoint, 960)
	for i, cents := 0, 0; i < len(points); i++ {
		cents += r.IntN(300)
		points[i] = promql.FPoint{T: int64(i*15_000 + r.IntN(8)/7*r.IntN(20)), F: float64(cents) / 100}
	}
	var e Encoder
	var d Decoder
	chunk, err := e.Append(nil, points)
	require.NoError(b, err)
	out := make([]promql.FPoint, 0, len(points))

	run := func(name string, fn func() error) {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				if err := fn(); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*len(points)), "ns/sample")
		})
	}
	run("encode packed", func() error { _, err := e.Append(chunk[:0], points); return err })
	run("encode XOR", func() error { EncodeXOR(nil, points); return nil })
	run("decode packed", func() error { _, err := d.Append(out, chunk, 0, math.MaxInt64); return err })
}
