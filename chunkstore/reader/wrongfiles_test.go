package reader

import (
	"math"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/blockgen"
)

// blockAt returns a block with one sample at time ts.
func blockAt(ts int64, enc chunkenc.Encoding) *blockgen.Block {
	c := must(chunkenc.NewEmptyChunk(enc))
	must(c.Appender()).Append(0, ts, 1)
	o := blockgen.Options{ULID: blockgen.ULID(ts, 1), MinTime: ts, MaxTime: ts + 100, SeriesIndex: true}
	return must(blockgen.Build(o, []blockgen.Series{{
		Labels: labels.FromStrings(labels.MetricName, "m"),
		Chunks: []blockgen.Chunk{{MinTime: ts, MaxTime: ts, Samples: 1, Encoding: enc, Data: c.Bytes()}},
	}}))
}

func TestFilesOfAnotherBlockAreDetected(t *testing.T) {
	read := func(t *testing.T, enc chunkenc.Encoding, writer string, replaced ...string) (string, error) {
		t.Helper()
		b := blockAt(1000, enc)
		b.Entry.Writer = writer
		for i, other := range blockAt(2000, enc).Files {
			if slices.Contains(replaced, other.Name) {
				require.Len(t, other.Data, len(b.Files[i].Data))
				b.Files[i] = other
			}
		}
		f := &fixture{bkt: bucket.NewInMemory(), blocks: []manifest.Block{b.Entry}}
		require.NoError(t, b.Put(t.Context(), f.bkt, tenantID))
		q := must(f.reader(t, f.bkt).Querier(tenantID, f.blocks, nil, math.MinInt64, 1500))
		defer func() { require.NoError(t, q.Close()) }()
		return dump(q.Select(t.Context(), true, nil, everything))
	}

	t.Run("series index is rebuilt", func(t *testing.T) {
		require.Equal(t, must(read(t, chunkenc.EncXOR, "")), must(read(t, chunkenc.EncXOR, "", block.SeriesIndexName)))
	})
	for name, files := range map[string][]string{
		"chunks": {block.SegmentName(1)},
		"all":    {block.SegmentName(1), block.IndexName, block.SeriesIndexName},
	} {
		t.Run(name, func(t *testing.T) {
			for _, enc := range []chunkenc.Encoding{chunkenc.EncXOR, chunkenc.EncXOR2} {
				_, err := read(t, enc, manifest.IngesterWriter)
				require.NoError(t, err)
				_, err = read(t, enc, manifest.IngesterWriter, files...)
				require.Equal(t, errkind.Corrupt, errkind.Of(err), "%v: %v", enc, err)
				_, err = read(t, enc, "duramenctl", files...)
				require.NoError(t, err, "an imported block may have inconsistent times")
			}
		})
	}
}
