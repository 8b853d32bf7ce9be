package stored

import (
	"encoding/binary"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/poll"
)

// useTools creates the objects that only duramenctl and the background loops write.
func (w *writer) useTools() {
	ctl, bkt := filepath.Join(*recordBin, "duramenctl"), filepath.Join(w.dir, "bucket")
	end := (w.now/week - 2) * week
	upload := func(to, tenant string, args ...string) {
		run(w.t, append([]string{ctl, "blocks", "upload", "-bucket=" + to, "-tenant=" + tenant}, args...)...)
	}

	upload(bkt, importTenant, w.thanosBlock("raw", end, 0))
	w.expectSamples(importTenant, "raw", end, 12)
	upload(bkt, importTenant, "-downsampled", "-confirm", w.thanosBlock("converted", end-week, 5*minute))
	w.expectSamples(importTenant, "converted", end-week, 12)

	corrupt := w.thanosBlock("corrupt", end-2*week, 0)
	upload(bkt, importTenant, corrupt)
	chunks := filepath.Join(bkt, block.Key(importTenant, ulid.MustParse(filepath.Base(corrupt)), block.SegmentName(1)))
	data, err := os.ReadFile(chunks)
	require.NoError(w.t, err)
	data[len(data)-6] ^= 0xff
	require.NoError(w.t, os.WriteFile(chunks, data, 0o644))
	// The exit code reports the lost samples.
	out, _ := exec.CommandContext(w.t.Context(), ctl, "repair", "-bucket="+bkt, "-apply", importTenant,
		filepath.Base(corrupt)).CombinedOutput()
	require.DirExists(w.t, filepath.Join(bkt, importTenant, "duramen", "quarantine"), "%s", out)
	w.expectSamples(importTenant, "corrupt", end-2*week, 0)

	other := w.t.TempDir()
	upload(other, copiedTenant, w.thanosBlock("raw", end, 0))
	run(w.t, ctl, "bucket", "copy", "-from="+other, "-to="+bkt)
	w.expectSamples(copiedTenant, "raw", end, 12)
	run(w.t, ctl, "bucket", "copy", "-from="+bkt, "-to="+w.t.TempDir(), "-record")

	w.push(deletedTenant, metric("orders"), w.now, 1)
	run(w.t, ctl, "tenant", "delete", deletedTenant, "-confirm="+deletedTenant, "-url="+w.nodes[0].URL)
	w.expectSamples(deletedTenant, "orders", w.now, 0)

	poll.Until(w.t, func() bool {
		index, _ := filepath.Glob(filepath.Join(bkt, "*", "bucket-index.json.gz"))
		marks, _ := filepath.Glob(filepath.Join(bkt, "*", "markers", "*"))
		return len(index) > 0 && len(marks) > 0
	}, 5*time.Minute, time.Second, "the bucket scan has run")
}

// thanosBlock writes a block with 12 samples in the hour before end, and returns its directory.
func (w *writer) thanosBlock(name string, end, resolution int64) string {
	const step = 5 * minute
	begin, c := end-12*step, chunkenc.NewXORChunk()
	app, err := c.Appender()
	require.NoError(w.t, err)
	for at := begin + step - 1; at < end; at += step {
		app.Append(0, at, 1)
	}
	chunk := blockgen.Chunk{MinTime: begin + step - 1, MaxTime: end - 1, Encoding: chunkenc.EncXOR, Data: c.Bytes()}
	if resolution > 0 { // The chunk has five aggregates.
		aggregate := append(binary.AppendUvarint(nil, uint64(len(c.Bytes()))), byte(chunkenc.EncXOR))
		chunk.Encoding, chunk.Data = 0xff, slices.Repeat(append(aggregate, c.Bytes()...), 5)
	}
	b, err := blockgen.Build(blockgen.Options{ULID: ulid.Make(), MinTime: begin, MaxTime: end, Foreign: true},
		[]blockgen.Series{{Labels: metric(name), Chunks: []blockgen.Chunk{chunk}}})
	require.NoError(w.t, err)
	dir, err := b.WriteDir(w.t.TempDir())
	require.NoError(w.t, err)

	meta, err := block.ReadMeta(dir)
	require.NoError(w.t, err)
	meta.Stats.NumSamples, meta.Thanos = 12, &block.Thanos{Downsample: block.Downsample{Resolution: resolution}}
	data, err := meta.Marshal()
	require.NoError(w.t, err)
	require.NoError(w.t, os.WriteFile(filepath.Join(dir, block.MetaName), data, 0o644))
	return dir
}
