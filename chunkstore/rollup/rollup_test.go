package rollup

import (
	"encoding/hex"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"
)

// The tests of package leaf compare query results over rollups with Prometheus' engine.

const (
	hour  = 60 * minute
	today = 20_000 * Day
)

// floats returns n samples, one per minute from 00:01.
func floats(n int, f func(i int) float64) (s promql.Series) {
	for i := range n {
		s.Floats = append(s.Floats, promql.FPoint{T: today + int64(i+1)*minute, F: f(i)})
	}
	return s
}

func histograms(n int) (s promql.Series) {
	for i, h := range tsdbutil.GenerateTestFloatHistograms(n) {
		s.Histograms = append(s.Histograms, promql.HPoint{T: today + int64(i+1)*minute, H: h})
	}
	return s
}

func rising(i int) float64 { return float64(i) }

// encode returns the chunks of s, after it has verified them.
func encode(t testing.TB, name string, s promql.Series) []chunks.Meta {
	t.Helper()
	days, count, err := NewEncoder(time.Hour).Encode(name, promql.NewStorageSeries(s).Iterator(nil))
	require.NoError(t, err)
	require.Equal(t, len(s.Floats)+len(s.Histograms), count)
	for _, d := range days {
		n, err := Verify(d.Chunk.Bytes())
		require.NoError(t, err)
		count -= n
	}
	require.Zero(t, count)
	return days
}

func hourly(length int64, need Need) *Windows {
	return &Windows{First: today, Last: today + Week, Step: hour, Length: length, Need: need}
}

func TestDecodeStopsAtTheStartOfAWindow(t *testing.T) {
	data := encode(t, "x", floats(60, rising))[0].Chunk.Bytes()
	points, holes, err := Decode(nil, nil, data, hourly(hour+2*minute, NeedSum))
	require.NoError(t, err)
	require.Equal(t,
		[]promql.FPoint{{T: today + minute}, {T: today + 59*minute, F: 58}, {T: today + hour, F: 59}}, points)
	require.Equal(t, []Hole{{Time: today + minute, Count: 57, Sum: 57 * 58 / 2}}, holes)
}

func TestSampleAtMidnightStartsTheNextChunk(t *testing.T) {
	days := encode(t, "x", floats(24*60, rising))
	require.Len(t, days, 2)
	require.Equal(t, today+Day-minute, days[0].MaxTime)
	require.Equal(t, today+Day, days[1].MinTime)
	require.Equal(t, -Day, DayOf(-1))
}

// Stored chunks must stay readable.
func TestFormatIsStable(t *testing.T) {
	s := floats(4*60, func(i int) float64 { return float64(i%200) / 10 })
	s.Floats[237].T++
	s.Floats[239].F = math.Float64frombits(value.StaleNaN)
	require.Equal(t,
		"001a013ce0d403c0a9a3cdca64093c0400760402020202190276040202020220"+
			"003b040504024c26048d0398014c060a04000501020502020402",
		hex.EncodeToString(encode(t, "x", s)[0].Chunk.Bytes()))
}

func TestChunkRefusesWhatItCannotProvide(t *testing.T) {
	sawtooth := floats(60, func(i int) float64 { return float64(i%3) / 2 })
	var dense promql.Series
	for i := range int64(maxSamples + 1) {
		dense.Floats = append(dense.Floats, promql.FPoint{T: today + i})
	}
	for _, c := range []struct {
		name    string
		series  promql.Series
		windows *Windows
		want    error
	}{
		{"gauge", sawtooth, hourly(hour, NeedResets), ErrNeedsSamples},
		{"gauge", sawtooth, hourly(Tail, NeedResets), nil},
		{"counter_total", sawtooth, hourly(hour, NeedResets), nil},
		{"fractions", sawtooth, hourly(hour, NeedSum), ErrNeedsSamples},
		{"histograms", histograms(60), hourly(hour, NeedLast), ErrHistograms},
		{"dense", dense, hourly(hour, NeedLast), ErrNeedsSamples},
	} {
		chunk := encode(t, c.name, c.series)[0].Chunk
		_, _, err := Decode(nil, nil, chunk.Bytes(), c.windows)
		require.Equal(t, c.want, err, c.name)

		it := chunk.Iterator(nil)
		require.Equal(t, chunkenc.ValNone, it.Next())
		require.ErrorIs(t, it.Err(), ErrNeedsSamples)
		require.Positive(t, chunk.NumSamples())
	}
}

// A query must read the raw samples of such a day to find their start timestamps.
func TestDayWithStartTimestampsIsNotSummarized(t *testing.T) {
	raw := chunkenc.NewXOR2Chunk()
	app, err := raw.Appender()
	require.NoError(t, err)
	app.Append(0, today+minute, 1)
	app.Append(today+minute, today+2*minute, 1)
	app.Append(0, today+Day, 1)
	days, _, err := NewEncoder(time.Hour).Encode("x_total", raw.Iterator(nil))
	require.NoError(t, err)

	count, err := Verify(days[0].Chunk.Bytes())
	require.NoError(t, err)
	require.Equal(t, 2, count)
	_, _, err = Decode(nil, nil, days[0].Chunk.Bytes(), hourly(hour, NeedResets))
	require.ErrorIs(t, err, ErrNeedsSamples)
	_, _, err = Expand(nil, days[0].Chunk.Bytes(), hourly(hour, NeedResets))
	require.ErrorIs(t, err, ErrNeedsSamples)
	_, _, err = Decode(nil, nil, days[1].Chunk.Bytes(), hourly(hour, NeedResets))
	require.NoError(t, err)
}

func TestHistogramsKeepTheFirstSampleAndTheTail(t *testing.T) {
	parts, holes, err := Expand(nil, encode(t, "x", histograms(120))[0].Chunk.Bytes(), hourly(hour, NeedResets))
	require.NoError(t, err)
	require.Len(t, parts, 1)
	require.Equal(t, 12, parts[0].Chunk.NumSamples())
	require.Equal(t, []Hole{{Time: today + minute, Count: 54}, {Time: today + hour + minute, Count: 54}}, holes)
}

func TestEncodeRejectsUnsortedSamples(t *testing.T) {
	_, _, err := NewEncoder(time.Hour).Encode("x", chunkenc.MockSeriesIterator(nil, []int64{2, 2}, []float64{1, 1}))
	require.ErrorContains(t, err, "follows a sample")
}

func TestFit(t *testing.T) {
	instant := func(at, length int64) *Windows {
		return &Windows{First: at, Last: at, Step: 1, Length: length, Need: NeedResets}
	}
	for i, c := range []struct {
		windows *Windows
		want    Misfit
	}{
		{hourly(hour+Tail, NeedResets), Fits},
		{hourly(hour+Tail+1, NeedResets), MisfitRange},
		{hourly(hour-1, NeedSummary), MisfitRange},
		{hourly(hour-1, NeedLastTwo), Fits},
		{hourly(Tail, NeedAll), Fits},
		{hourly(hour, NeedAll), MisfitFunction},
		{&Windows{First: today, Last: today + Day, Step: hour / 2, Length: Tail}, MisfitStep},
		{instant(today+1, Week), MisfitStep},
		{instant(today+Day+1, Week), Fits},
		{instant(today+Week+1, Week), MisfitRange},
	} {
		require.Equal(t, c.want, c.windows.Fit(today, hour), "case %d", i)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(encode(f, "x", floats(200, rising))[0].Chunk.Bytes(), uint8(NeedSum))
	f.Add(encode(f, "x", floats(90, func(i int) float64 { return math.Sin(float64(i)) }))[0].Chunk.Bytes(), uint8(2))
	f.Add(encode(f, "x", histograms(70))[0].Chunk.Bytes(), uint8(NeedResets))
	f.Add(packedDay(f, irregular(rand.New(rand.NewPCG(1, 1)), 15_000)), uint8(NeedResets))
	f.Fuzz(func(t *testing.T, data []byte, need uint8) {
		w := hourly(hour+minute, Need(need))
		points, _, _ := Decode(nil, nil, data, w)
		require.LessOrEqual(t, len(points), 3*maxSamples)
		_, _, _ = Expand(nil, data, w)
		require.Positive(t, NewChunk(data).NumSamples())
	})
}

func BenchmarkDecode(b *testing.B) {
	data := encode(b, "x", floats(24*60, func(i int) float64 { return float64(i * i) }))[0].Chunk.Bytes()
	w := &Windows{First: today, Last: today + Week, Step: 6 * hour, Length: 6*hour + minute, Need: NeedResets}
	var points []promql.FPoint
	var holes []Hole
	for b.Loop() {
		points, holes, _ = Decode(points[:0], holes[:0], data, w)
	}
	require.NotEmpty(b, holes)
}
