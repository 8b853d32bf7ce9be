package downsampled

import (
	"encoding/binary"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

// increaseUntil returns the increase that PromQL sees in the samples up to the timestamp end.
func increaseUntil(samples []sample, end int64) (total float64) {
	for i := 1; i < len(samples) && samples[i].t <= end; i++ {
		if samples[i].v < samples[i-1].v {
			total += samples[i].v
		} else {
			total += samples[i].v - samples[i-1].v
		}
	}
	return total
}

// convertValues downsamples one value per second like Thanos, and converts the result as a counter.
// An interval has the given number of values, and a chunk has 10 intervals.
func convertValues(t *testing.T, values []float64, perInterval int) (raw, converted []sample) {
	t.Helper()
	for i, v := range values {
		raw = append(raw, sample{t: int64(i) * 1000, v: v})
	}
	for chunk := range slices.Chunk(raw, 10*perInterval) {
		var minima, maxima []sample
		counter := []sample{chunk[0]}
		for part := range slices.Chunk(chunk, perInterval) {
			low, high := part[len(part)-1], part[len(part)-1]
			for _, s := range part {
				low.v, high.v = min(low.v, s.v), max(high.v, s.v)
			}
			minima, maxima = append(minima, low), append(maxima, high)
			counter = append(counter, sample{t: high.t, v: chunk[0].v + increaseUntil(chunk, high.t)})
		}

		data := []byte{0, 0} // Counters need no counts and sums.
		for _, aggregate := range [][]sample{minima, maxima, append(counter, chunk[len(chunk)-1])} {
			c := chunkenc.NewXORChunk()
			app, err := c.Appender()
			require.NoError(t, err)
			for _, s := range aggregate {
				app.Append(0, s.t, s.v)
			}
			data = append(binary.AppendUvarint(data, uint64(len(c.Bytes()))), byte(chunkenc.EncXOR))
			data = append(data, c.Bytes()...)
		}
		samples, err := convertChunk(aggregateChunk{data: data}, true)
		require.NoError(t, err)
		converted = append(converted, samples...)
	}
	return raw, converted
}

func TestRestoredCounterHasTheRawIncrease(t *testing.T) {
	for seed := range testseed.Range(t, 3000) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		unit, perInterval := []float64{1, 0.01}[seed%2], 1+rnd.IntN(5)
		resetEvery, events := 6*perInterval+rnd.IntN(100), rnd.IntN(100_000)
		values := make([]float64, 120)
		for i := range values {
			if i%resetEvery == resetEvery-1 {
				events = 0
			}
			// A third of the counters are often idle. These have at most one reset.
			if seed%3 == 0 {
				resetEvery = max(resetEvery, 61)
				events += rnd.IntN(2)
			} else {
				events += 100 + rnd.IntN(100)
			}
			values[i] = float64(events) * unit
		}

		raw, got := convertValues(t, values, perInterval)
		require.Equal(t, raw[0], got[0], "seed %d", seed)
		require.Equal(t, raw[len(raw)-1], got[len(got)-1], "seed %d", seed)
		require.LessOrEqual(t, len(got), len(raw)/perInterval*11/10+1+2*(len(raw)/resetEvery), "seed %d", seed)
		for part := range slices.Chunk(raw, perInterval) {
			end := part[len(part)-1].t
			require.InDelta(t, increaseUntil(raw, end), increaseUntil(got, end), 1e-6, "seed %d", seed)
		}
	}
}

func TestGaugeWithCounterNameGetsOnlyRawValues(t *testing.T) {
	for seed := range testseed.Range(t, 3000) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		base, spread, perInterval := []int{0, 1000, -5}[seed%3], 2+rnd.IntN(50), 1+rnd.IntN(6)
		values := make([]float64, 120)
		for i := range values {
			values[i] = float64(base + rnd.IntN(spread))
		}

		_, got := convertValues(t, values, perInterval)
		written := make([][]float64, len(values)/perInterval)
		for i, s := range got {
			require.True(t, i == 0 || got[i-1].t < s.t, "seed %d", seed)
			n := int(s.t+999) / 1000 / perInterval
			written[n] = append(written[n], s.v)
		}
		for n, part := range slices.Collect(slices.Chunk(values, perInterval)) {
			require.Subset(t, part, written[n], "seed %d", seed)
			require.Contains(t, written[n], slices.Max(part), "seed %d", seed)
		}
	}
}

func TestCounterWithoutUsableTotalsKeepsItsMaxima(t *testing.T) {
	maxima := []sample{{t: 9, v: 5}}
	require.Equal(t, maxima, restoreCounter(nil, maxima, maxima))
	require.Equal(t, maxima, restoreCounter([]sample{{t: 1}, {t: 9}, {t: 9}}, nil, maxima))
	require.Equal(t, maxima, restoreCounter([]sample{{t: 1}, {t: 9, v: math.NaN()}, {t: 9}}, maxima, maxima))
}

func TestResetIsNotRepeatedNextToRawSamples(t *testing.T) {
	raw, got := convertValues(t, []float64{100, 101, 102, 103, 104, 105, 1, 2, 3, 4, 5, 6, 7, 8, 9}, 5)
	for cut := range raw {
		for _, r := range [][2]int64{{0, raw[cut].t}, {raw[cut].t, math.MaxInt64}} {
			converted := slices.DeleteFunc(slices.Clone(got), func(s sample) bool { return !s.within(r[0], r[1]) })
			joined := slices.Concat(converted, raw[cut:])
			if r[1] == math.MaxInt64 {
				joined = slices.Concat(raw[:cut], converted)
			}
			require.InDelta(t, 14, increaseUntil(joined, math.MaxInt64), 1, "range %v", r)
		}
	}
}

func TestOnlyAveragesAcrossHistogramResetsAreOmitted(t *testing.T) {
	kept := func(hint histogram.CounterResetHint, counts ...float64) (result []float64) {
		var all []sample
		for _, n := range counts {
			all = append(all, sample{h: &histogram.FloatHistogram{Count: n, ZeroCount: n, CounterResetHint: hint}})
		}
		for i, n := range counts {
			if !spansHistogramReset(all, i) {
				result = append(result, n)
			}
		}
		return result
	}
	const counter = histogram.UnknownCounterReset
	require.Equal(t, []float64{90, 100, 5, 15}, kept(counter, 90, 100, 50, 5, 15))
	require.Equal(t, []float64{5, 15}, kept(counter, 50, 5, 15, 8))
	require.Equal(t, []float64{5}, kept(counter, 5))
	require.Equal(t, []float64{100, 50, 5}, kept(histogram.GaugeType, 100, 50, 5))
}

// oneFloat is an aggregate with the value 2 at timestamp 1.
const oneFloat = "\x0b\x01\x00\x01\x02\x40\x00\x00\x00\x00\x00\x00\x00"

func TestMalformedChunksAreRejected(t *testing.T) {
	const valid = oneFloat + oneFloat + "\x00\x00\x00"
	got, err := convertChunk(aggregateChunk{data: []byte(valid)}, false)
	require.NoError(t, err)
	require.Equal(t, []sample{{t: 1, v: 1}}, got)

	invalid := []string{"\x01\x01\x00\x00\x00\x00\x00", "\x00" + oneFloat + "\x00\x00\x00"}
	for n := range len(valid) {
		invalid = append(invalid, valid[:n])
	}
	for _, data := range invalid {
		_, err := convertChunk(aggregateChunk{data: []byte(data)}, false)
		require.ErrorIs(t, err, errMalformed, "%q", data)
	}
}

func FuzzConvertChunk(f *testing.F) {
	f.Add([]byte(oneFloat+oneFloat+oneFloat+oneFloat+oneFloat), true)
	f.Fuzz(func(t *testing.T, data []byte, counter bool) {
		for rest := data; ; {
			size, n := binary.Uvarint(rest)
			if n <= 0 || size >= uint64(len(rest)-n) {
				break
			}
			if size > 0 && chunkenc.Encoding(rest[n]) != chunkenc.EncXOR {
				t.Skip("the histogram decoders of Prometheus allocate any size that their input claims")
			}
			rest = rest[n+int(size+min(size, 1)):]
		}
		if samples, err := convertChunk(aggregateChunk{data: data}, counter); err != nil {
			require.Empty(t, samples)
		}
	})
}
