package samplemerge

import (
	"testing"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"
)

func TestStartTimestampConflictResolution(t *testing.T) {
	for name, tc := range map[string]struct {
		starts []int64
		want   int64
	}{
		"all unknown":                            {[]int64{0, 0, 0}, 0},
		"one known":                              {[]int64{0, 5, 0}, 5},
		"majority":                               {[]int64{9, 5, 5}, 5},
		"tie picks the latest":                   {[]int64{9, 5, 0}, 9},
		"before the epoch, known":                {[]int64{0, -5, 0}, -5},
		"before the epoch, majority":             {[]int64{-5, 9, -5}, -5},
		"before the epoch, tie picks the latest": {[]int64{-5, -9}, -5},
	} {
		t.Run(name, func(t *testing.T) {
			for _, s := range []sample{
				{f: 1}, {h: tsdbutil.GenerateTestHistogram(1)}, {fh: tsdbutil.GenerateTestFloatHistogram(1)},
			} {
				var sources [][]sample
				var inChunks []storage.ChunkSeries
				for _, st := range tc.starts {
					s.t, s.st = 10, st
					sources = append(sources, []sample{s})
					inChunks = append(inChunks, chunkSeries(t, []sample{s}, 1))
				}
				require.Equal(t, tc.want, drain(t, merged(sources).Iterator(nil))[0].st)
				got, _ := decode(t, ChunkSeries(inChunks...))
				require.Len(t, got, 1)
				require.Equal(t, tc.want, got[0].st)
			}
		})
	}
}

func TestListerRejectsOnlyStoredStartTimestamps(t *testing.T) {
	series := func(s sample, times ...int64) storage.ChunkSeries {
		var samples []sample
		for _, s.t = range times {
			samples = append(samples, s)
		}
		return chunkSeries(t, samples, 10)
	}
	check := func(s storage.ChunkSeries) error {
		_, err := (&Lister{RejectStartTimestamps: true}).Append(nil, s)
		return err
	}
	for _, s := range []sample{
		{f: 1}, {h: tsdbutil.GenerateTestHistogram(1)}, {fh: tsdbutil.GenerateTestFloatHistogram(1)},
	} {
		without := series(s, 15, 25)
		s.st = 5
		with := series(s, 10, 20, 30)
		require.NoError(t, check(Trim(ChunkSeries(without, without), 20, 30)))
		require.ErrorIs(t, check(with), ErrStartTimestamps)
		require.ErrorIs(t, check(Trim(with, 20, 30)), ErrStartTimestamps)
		require.ErrorIs(t, check(ChunkSeries(with, without)), ErrStartTimestamps)
	}

	// A long XOR2 chunk has the fields for start timestamps even if they are all 0.
	long := chunkenc.NewXOR2Chunk()
	app, err := long.Appender()
	require.NoError(t, err)
	for at := range int64(200) {
		app.Append(0, at, 1)
	}
	require.NoError(t, check(&runSeries{runs: []Run{{Meta: chunks.Meta{MaxTime: 199, Chunk: long}}}}))
}

// The start timestamp of a source with a losing value belongs to that value and must be ignored.
func TestStartTimestampOfLosingValueIsIgnored(t *testing.T) {
	got := drain(t, merged([][]sample{{{t: 1, f: 2, st: 9}}, {{t: 1, f: 1, st: 3}}, {{t: 1, f: 1}}}).Iterator(nil))
	require.Equal(t, dump([]sample{{t: 1, f: 1, st: 3}}), dump(got))
}

// Chunks without start timestamps must keep the XOR encoding, because Cortex, Mimir and Thanos
// cannot read XOR2.
func TestChunksWithoutStartTimestampsKeepXOREncoding(t *testing.T) {
	with := []sample{{t: 1, f: 1, st: 1}, {t: 3, f: 1, st: 1}}
	without := []sample{{t: 2, f: 1}, {t: 4, f: 1}}
	encodings := func(sources ...[]sample) (out []chunkenc.Encoding) {
		var in []storage.ChunkSeries
		for _, s := range sources {
			in = append(in, chunkSeries(t, s, 10))
		}
		var it chunks.Iterator
		for it = ChunkSeries(in...).Iterator(nil); it.Next(); {
			out = append(out, it.At().Chunk.Encoding())
		}
		require.NoError(t, it.Err())
		return out
	}
	require.Equal(t, []chunkenc.Encoding{chunkenc.EncXOR}, encodings(without, []sample{{t: 3, f: 1}}))
	require.Equal(t, []chunkenc.Encoding{chunkenc.EncXOR2}, encodings(with, without))
	require.Equal(t, []chunkenc.Encoding{chunkenc.EncXOR2}, encodings(with, []sample{{t: 1, f: 1}, {t: 3, f: 1}}),
		"the replica with start timestamps must win")
}
