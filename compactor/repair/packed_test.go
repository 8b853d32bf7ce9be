package repair

import (
	"fmt"
	"io"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/test/blockgen"
)

// packedFixture returns a packed block of 4 series with 10 samples. The last 3 series use one time list.
func packedFixture(t *testing.T) *fixture {
	var series []blockgen.Series
	for i := range 4 {
		c := chunkenc.NewXORChunk()
		app, err := c.Appender()
		require.NoError(t, err)
		for at := range int64(10) {
			app.Append(0, at*at, float64(i))
		}
		series = append(series, blockgen.Series{
			Labels: labels.FromStrings("i", fmt.Sprint(i)),
			Chunks: []blockgen.Chunk{{MaxTime: 81, Encoding: c.Encoding(), Data: c.Bytes(), Samples: 10}},
		})
	}
	plain, err := blockgen.Build(blockgen.Options{ULID: blockgen.ULID(1, 1), MaxTime: 100}, series)
	require.NoError(t, err)
	w := &fixture{bkt: bucket.NewInMemory(), series: series, dir: t.TempDir()}
	w.put(t, plain)
	r, err := merge.Run(t.Context(), merge.Config{Scratch: w.dir}, w.bkt, tenant, merge.Job{
		ULID: blockgen.ULID(2, 2), Writer: manifest.CompactorWriter, Inputs: []manifest.Block{plain.Entry},
		Format: manifest.FormatPacked,
	}, nil)
	require.NoError(t, err)
	w.block = &blockgen.Block{Entry: r.Block}
	return w
}

func TestRepairOfAPackedBlock(t *testing.T) {
	flip := func(data []byte) []byte { data[12] ^= 1; return data }
	remove := func([]byte) []byte { return nil }
	for name, c := range map[string]struct {
		files  []string
		change func([]byte) []byte
		lost   uint64
	}{
		"first list is corrupt":  {[]string{"chunks/000001"}, flip, 0},
		"second list is corrupt": {[]string{"chunks/000002"}, flip, 0},
		"first list is missing":  {[]string{"chunks/000001"}, remove, 0},
		"both lists are corrupt": {[]string{"chunks/000001", "chunks/000002"}, flip, 30},
		"chunk is corrupt":       {[]string{"chunks/000003"}, flip, 10},
		"index is missing":       {[]string{block.IndexName}, remove, 0},
		"meta.json is missing":   {[]string{block.MetaName}, remove, 0},
	} {
		t.Run(name, func(t *testing.T) {
			w := packedFixture(t)
			changed := map[string][]byte{}
			for _, name := range c.files {
				body, err := w.bkt.Get(t.Context(), block.Key(tenant, w.block.Entry.ULID, name))
				require.NoError(t, err)
				data, err := io.ReadAll(body)
				require.NoError(t, err)
				require.NoError(t, body.Close())
				w.block.Files, changed[name] = append(w.block.Files, blockgen.File{Name: name}), c.change(data)
			}
			w.replaceFiles(t, changed)

			r, err := Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, w.bkt, w.request())
			require.NoError(t, err)
			require.Equal(t, c.lost == 0, r.Report.Lossless)
			require.Equal(t, slices.Contains(c.files, block.MetaName), r.OnlyMeta)
			if r.OnlyMeta {
				r.Block = w.block.Entry
			}
			require.True(t, r.Block.Packed)
			require.Equal(t, 40-c.lost, r.Block.Samples)
			require.NoError(t, checkIntact(t.Context(), w.bkt, tenant, &r.Block))
		})
	}
}
