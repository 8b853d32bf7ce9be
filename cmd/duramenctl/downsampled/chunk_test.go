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

func TestRestoredCounterHasTheRawIncrease(t *testing.T) {
	for seed := range uint64(5000) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		unit, resetEvery := []float64{1, 0.01}[seed%2], 2+rnd.IntN(60)
		largestStep := []int{2, 5, 1000}[seed%3]
		raw := make([]sample, 60)
		events := rnd.IntN(100_000)
		for i := range raw {
			if rnd.IntN(resetEvery) == 0 {
				events = 0
			}
			events += rnd.IntN(largestStep) * rnd.IntN(2)
			raw[i] = sample{t: int64(i) * 1000, v: float64(events) * unit}
		}

		var got, ends []sample
		for chunk := range slices.Chunk(raw, 30) {
			counter, maxima := []sample{chunk[0]}, []sample(nil)
			for interval := range slices.Chunk(chunk, 1+rnd.IntN(5)) {
				highest := interval[len(interval)-1]
				for _, s := range interval {
					highest.v = max(highest.v, s.v)
				}
				maxima = append(maxima, highest)
				counter = append(counter, sample{t: highest.t, v: chunk[0].v + increaseUntil(chunk, highest.t)})
			}
			ends = append(ends, maxima...)
			got = append(got, restoreCounter(append(counter, chunk[len(chunk)-1]), maxima)...)
		}

		require.Equal(t, raw[0], got[0], "seed %d", seed)
		require.Equal(t, raw[len(raw)-1], got[len(got)-1], "seed %d", seed)
		for _, end := range ends {
			require.InDelta(t, increaseUntil(raw, end.t), increaseUntil(got, end.t), 1e-6, "seed %d", seed)
		}
	}
}

func TestCounterWithoutUsableTotalsKeepsItsMaxima(t *testing.T) {
	maxima := []sample{{t: 9, v: 5}}
	require.Equal(t, maxima, restoreCounter(nil, maxima))
	require.Equal(t, maxima, restoreCounter([]sample{{t: 1}, {t: 9, v: math.NaN()}, {t: 9}}, maxima))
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
