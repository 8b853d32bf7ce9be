package main

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/test/blockgen"
)

const hour = int64(time.Hour / time.Millisecond)

// addThanos writes a Thanos block with one gauge to dir, and returns the block's directory. The times
// are hours after longAgo.
func (w *uploadFixture) addThanos(dir, cluster string, resolution, from, to int64, more ...blockgen.Series) string {
	w.t.Helper()
	from, to = longAgo.UnixMilli()+from*hour, longAgo.UnixMilli()+to*hour
	step := cmp.Or(resolution, hour/60)
	c := chunkenc.NewXORChunk()
	app, err := c.Appender()
	require.NoError(w.t, err)
	for at := from + step - 1; at < to; at += step {
		app.Append(0, at, 1)
	}
	chunk := blockgen.Chunk{MinTime: from + step - 1, MaxTime: to - 1, Encoding: chunkenc.EncXOR, Data: c.Bytes()}
	if resolution > 0 {
		aggregate := append(binary.AppendUvarint(nil, uint64(len(c.Bytes()))), byte(chunkenc.EncXOR))
		chunk.Encoding, chunk.Data = 0xff, slices.Repeat(append(aggregate, c.Bytes()...), 5)
	}
	series := []blockgen.Series{{Labels: labels.FromStrings(labels.MetricName, "m"), Chunks: []blockgen.Chunk{chunk}}}
	series = append(series, more...)
	b, err := blockgen.Build(blockgen.Options{ULID: ulid.Make(), MinTime: from, MaxTime: to, Foreign: true}, series)
	require.NoError(w.t, err)
	dir, err = b.WriteDir(dir)
	require.NoError(w.t, err)

	meta, err := block.ReadMeta(dir)
	require.NoError(w.t, err)
	meta.Stats.NumSamples = uint64(c.NumSamples())
	meta.Thanos = &block.Thanos{
		Labels: map[string]string{"cluster": cluster}, Downsample: block.Downsample{Resolution: resolution},
	}
	data, err := meta.Marshal()
	require.NoError(w.t, err)
	require.NoError(w.t, os.WriteFile(filepath.Join(dir, block.MetaName), data, 0o600))
	return dir
}

// upload runs the command, checks the exit code and returns all output.
func (w *uploadFixture) upload(want int, args ...string) string {
	w.t.Helper()
	code, out, errs := runUpload(w.t, append([]string{w.bucketFlag, "-tenant=team-a"}, args...)...)
	require.Equal(w.t, want, code, out+errs)
	return out + errs
}

// convert uploads the local blocks with -downsampled.
func (w *uploadFixture) convert(want int, flags ...string) string {
	w.t.Helper()
	return w.upload(want, append(flags, "-downsampled", w.local)...)
}

func TestDownsampledUsesTheFinestResolution(t *testing.T) {
	w := newUploadFixture(t)
	w.addThanos(w.local, "eu", hour, 0, 20)
	w.addThanos(w.local, "eu", hour/12, 10, 20)
	w.addThanos(w.local, "us", hour, 0, 20)
	w.addThanos(filepath.Join(w.dir, "team-a"), "eu", 0, 12, 14)
	expired := w.addThanos(w.local, "us", 0, 0, 20)
	require.NoError(t, os.WriteFile(filepath.Join(expired, block.DeletionMarkName), []byte("{}"), 0o600))
	w.addThanos(filepath.Join(w.dir, "team-a"), "eu", 0, 17, 30) // not in the manifest yet

	require.Contains(t, w.convert(cli.ExitOK, "-dry-run"), "Peaks are lost")
	require.Contains(t, w.convert(cli.ExitUsage, "-confirm=false"), "add -confirm")
	require.Empty(t, w.manifest().Blocks)

	w.convert(cli.ExitOK, "-confirm")
	m, start := w.manifest(), longAgo.UnixMilli()
	var got []string
	for _, b := range m.Blocks {
		got = append(got, fmt.Sprintf("%s %d-%d: %d",
			b.Labels["cluster"], (b.MinTime-start)/hour, (b.MaxTime-start)/hour, b.Samples))
	}
	require.ElementsMatch(t, []string{"eu 0-10: 10", "eu 10-12: 24", "eu 14-17: 36", "us 0-20: 20"}, got)

	require.Contains(t, w.convert(cli.ExitOK, "-confirm"), "nothing to convert")
	require.Equal(t, m.Version, w.manifest().Version)
}

func TestDownsampledContinuesAfterABadSeries(t *testing.T) {
	w := newUploadFixture(t)
	at := longAgo.UnixMilli()
	w.addThanos(w.local, "eu", hour/12, 0, 20, blockgen.Series{
		Labels: labels.FromStrings(labels.MetricName, "malformed"),
		Chunks: []blockgen.Chunk{{MinTime: at, MaxTime: at, Encoding: 0xff, Data: []byte{9, 9}}},
	})
	w.addThanos(w.local, "eu", hour, 0, 30)

	require.Contains(t, w.convert(cli.ExitCheckFailed, "-confirm"), "-skip-bad-series")
	require.Len(t, w.manifest().Blocks, 1)
	require.EqualValues(t, 10, w.manifest().Blocks[0].Samples, "the failed range must stay free")

	require.Contains(t, w.convert(cli.ExitOK, "-confirm", "-skip-bad-series"), `skipping series {__name__="malformed"}`)
	require.Len(t, w.manifest().Blocks, 2)
	require.EqualValues(t, 240, w.manifest().Blocks[0].Samples)
}

func TestDownsampledRejectsACorruptBlock(t *testing.T) {
	w := newUploadFixture(t)
	file := filepath.Join(w.addThanos(w.local, "eu", hour/12, 0, 20), block.SegmentName(1))
	data, err := os.ReadFile(file)
	require.NoError(t, err)
	data[len(data)/2]++
	require.NoError(t, os.WriteFile(file, data, 0o600))

	require.Contains(t, w.convert(cli.ExitCheckFailed, "-confirm"), "checksum mismatch")
	require.Empty(t, w.manifest().Blocks)
}

func TestUploadKeepsThanosLabels(t *testing.T) {
	for flag, want := range map[string]map[string]string{
		"replica=a":  {"cluster": "eu", "replica": "a"},
		"cluster=us": {"cluster": "us"},
	} {
		w := newUploadFixture(t)
		w.addThanos(w.local, "eu", hour, 0, 20)
		w.upload(cli.ExitOK, "-external-label="+flag, w.addThanos(w.local, "eu", 0, 10, 20))
		w.convert(cli.ExitOK, "-external-label="+flag, "-confirm")
		require.Len(t, w.manifest().Blocks, 2)
		for _, b := range w.manifest().Blocks {
			require.Equal(t, want, b.Labels)
		}
	}
}

func TestPlainUploadRejectsDownsampledBlock(t *testing.T) {
	w := newUploadFixture(t)
	out := w.upload(cli.ExitCheckFailed, w.addThanos(w.local, "eu", hour, 0, 48))
	require.Contains(t, out, "use -downsampled")
	require.NotContains(t, out, "never be split")
}
