package xorchunk

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"
)

// randomXOR2 returns a chunk that mixes all sizes of time deltas, values and start timestamps.
func randomXOR2(t testing.TB, r *rand.Rand) []byte {
	c := chunkenc.NewXOR2Chunk()
	app, err := c.Appender()
	require.NoError(t, err)
	at, start, f := r.Int64N(1<<42)-1<<20, int64(0), 0.0
	rare, startsFrom := 1+r.IntN(20), []int{0, 1, r.IntN(300), 1000}[r.IntN(4)]
	for i := range r.IntN(300) {
		if at += 15_000; r.IntN(rare) == 0 {
			at += r.Int64N(1 << r.IntN(40))
		}
		if i == startsFrom || i > startsFrom && r.IntN(rare) == 0 {
			start = at - r.Int64N(1<<r.IntN(62))
		}
		v := f
		switch r.IntN(2 * rare) {
		case 0:
			v = math.Float64frombits(value.StaleNaN)
		case 1:
			f = math.Float64frombits(r.Uint64() >> r.IntN(64) << r.IntN(64))
			v = f
		case 2, 3:
			f = float64(r.IntN(1000))
			v = f
		}
		app.Append(start, at, v)
	}
	return c.Bytes()
}

// compareXOR2 requires that a chunk which the decoder accepts has the same samples in Prometheus' iterator.
func compareXOR2(t testing.TB, d *Decoder, data []byte) error {
	got, starts, err := d.AppendXOR2(make([]promql.FPoint, 1), data)
	if got = got[1:]; err != nil {
		require.Empty(t, got)
		return err
	}
	c, err := chunkenc.FromData(chunkenc.EncXOR2, data)
	require.NoError(t, err)
	it, wantStarts := c.Iterator(nil), false
	for i, p := range got {
		require.Equal(t, chunkenc.ValFloat, it.Next())
		if at, f := it.At(); at != p.T || math.Float64bits(f) != math.Float64bits(p.F) {
			t.Fatalf("sample %d is %v, want %v at %d", i, p, f, at)
		}
		wantStarts = wantStarts || it.AtST() != 0
	}
	require.Equal(t, chunkenc.ValNone, it.Next())
	require.True(t, starts || !wantStarts, "a start timestamp was missed")
	return nil
}

func TestXOR2MatchesPrometheus(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	var d Decoder
	for range 3000 {
		data := randomXOR2(t, r)
		require.NoError(t, compareXOR2(t, &d, data))

		broken := slices.Clone(data[:len(data)-r.IntN(2)*r.IntN(len(data))])
		broken[r.IntN(len(broken))] = byte(r.Uint32())
		_ = compareXOR2(t, &d, broken)
	}
}

// Prometheus stores the start timestamp 0 from the 128th sample on.
func TestLongXOR2ChunkWithoutStartTimestamps(t *testing.T) {
	c := chunkenc.NewXOR2Chunk()
	app, err := c.Appender()
	require.NoError(t, err)
	for i := range int64(240) {
		app.Append(0, 1e12+i*i, 1)
	}
	points, starts, err := new(Decoder).AppendXOR2(nil, c.Bytes())
	require.NoError(t, err)
	require.Len(t, points, 240)
	require.False(t, starts)
}

func FuzzXOR2(f *testing.F) {
	r := rand.New(rand.NewPCG(3, 4))
	for range 10 {
		f.Add(randomXOR2(f, r))
	}
	f.Fuzz(func(t *testing.T, data []byte) { _ = compareXOR2(t, &Decoder{}, data) })
}
