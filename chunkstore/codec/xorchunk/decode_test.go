package xorchunk

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

// randomChunk returns an XOR chunk of counter, gauge or constant values, with regular or irregular
// timestamps.
func randomChunk(t testing.TB, r *rand.Rand) *chunkenc.XORChunk {
	c := chunkenc.NewXORChunk()
	app, err := c.Appender()
	require.NoError(t, err)
	at, v := r.Int64N(1<<41), float64(r.IntN(1e6))
	shape, jitter := r.IntN(5), int64(1)<<r.IntN(24)
	for range r.IntN(200) {
		app.Append(0, at, v)
		at += 15_000
		if r.IntN(8) == 0 {
			at += r.Int64N(jitter) - min(jitter/2, 7_000)
		}
		if r.IntN(100) == 0 {
			at += r.Int64N(1 << 40)
		}
		switch shape {
		case 0:
			v += float64(r.IntN(1000))
		case 1:
			v += r.NormFloat64()
		case 2:
			v = math.Float64frombits(r.Uint64())
		case 3:
			if r.IntN(10) == 0 {
				v++
			}
		}
	}
	return c
}

// requireSameSamples checks that got equals the samples that Prometheus' iterator reads from c.
func requireSameSamples(t *testing.T, c chunkenc.Chunk, got []promql.FPoint) {
	t.Helper()
	it := c.Iterator(nil)
	for i, p := range got {
		require.Equal(t, chunkenc.ValFloat, it.Next(), i)
		at, v := it.At()
		require.Equal(t, at, p.T, i)
		require.Equal(t, math.Float64bits(v), math.Float64bits(p.F), i)
	}
	require.Equal(t, chunkenc.ValNone, it.Next())
	require.NoError(t, it.Err())
}

func TestDecoderMatchesPrometheus(t *testing.T) {
	seed := testseed.New(t)
	r := rand.New(rand.NewPCG(seed, 0))
	var d Decoder
	for range 20_000 {
		c := randomChunk(t, r)
		got, err := d.Append(nil, c.Bytes())
		require.NoError(t, err)
		requireSameSamples(t, c, got)
	}
}

// The test uses the delta-of-delta values at which the encoding switches to another bit width.
func TestDecodeDeltaOfDeltaBoundaries(t *testing.T) {
	var d Decoder
	for _, size := range []int{14, 17, 20, 32, 62} {
		for _, change := range []int64{1<<(size-1) - 1, 1 << (size - 1), 1<<(size-1) + 1} {
			for _, sign := range []int64{1, -1} {
				c := chunkenc.NewXORChunk()
				app, err := c.Appender()
				require.NoError(t, err)
				for i, at := range []int64{0, 1000, 2000 + sign*change, 3000 + 2*sign*change} {
					app.Append(0, at, float64(i))
				}
				got, err := d.Append(nil, c.Bytes())
				require.NoError(t, err)
				requireSameSamples(t, c, got)
			}
		}
	}
}

// FuzzDecode checks that decoding arbitrary bytes returns either an error or the same samples as
// Prometheus' iterator.
func FuzzDecode(f *testing.F) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 20 {
		f.Add(randomChunk(f, r).Bytes())
	}
	f.Add([]byte{0, 3, 0})
	f.Fuzz(func(t *testing.T, data []byte) {
		if len(data) < 2 {
			return
		}
		before := []promql.FPoint{{T: 1, F: 1}}
		var d Decoder
		got, err := d.Append(before, data)
		require.Equal(t, before[0], got[0])
		if err != nil {
			require.Len(t, got, 1)
		}
		c, errChunk := chunkenc.FromData(chunkenc.EncXOR, data)
		require.NoError(t, errChunk)
		it, n := c.Iterator(nil), 0
		for it.Next() != chunkenc.ValNone {
			n++
		}
		if it.Err() != nil {
			require.Error(t, err)
		} else if err == nil {
			require.Len(t, got, n+1)
			requireSameSamples(t, c, got[1:])
		}
	})
}

func BenchmarkDecode(b *testing.B) {
	for name, next := range map[string]func(r *rand.Rand, v float64) float64{
		"counter": func(r *rand.Rand, v float64) float64 { return v + float64(r.IntN(1000)) },
		"gauge":   func(r *rand.Rand, v float64) float64 { return v + r.NormFloat64() },
		"same":    func(_ *rand.Rand, v float64) float64 { return v },
	} {
		r := rand.New(rand.NewPCG(1, 2))
		c := chunkenc.NewXORChunk()
		app, err := c.Appender()
		require.NoError(b, err)
		v := 1e5
		for i := range int64(120) {
			app.Append(0, 1_700_000_000_000+i*15_000+r.Int64N(2), v)
			v = next(r, v)
		}
		b.Run(name+"/ours", func(b *testing.B) {
			var d Decoder
			var points []promql.FPoint
			for b.Loop() {
				if points, err = d.Append(points[:0], c.Bytes()); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/120, "ns/sample")
		})
		b.Run(name+"/iterator", func(b *testing.B) {
			var it chunkenc.Iterator
			var points []promql.FPoint
			for b.Loop() {
				points, it = points[:0], c.Iterator(it)
				for it.Next() != chunkenc.ValNone {
					t, f := it.At()
					points = append(points, promql.FPoint{T: t, F: f})
				}
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/120, "ns/sample")
		})
	}
}
