package oracle

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/faultbucket"
)

// pack replaces block i in the bucket with a packed copy. The reference keeps the original.
func (w *fixture) pack(t testing.TB, i int, segmentBytes int64) {
	t.Helper()
	b := w.blocks[i]
	id := b.ULID
	id[15] ^= 0x55
	r, err := merge.Run(t.Context(), merge.Config{Scratch: t.TempDir(), SegmentBytes: segmentBytes}, w.bkt, tenantID,
		merge.Job{
			ULID: id, Writer: manifest.CompactorWriter + "test", Inputs: []manifest.Block{b}, Labels: b.Labels,
			Format: manifest.FormatPacked,
		}, nil)
	require.NoError(t, err)
	if !r.Empty {
		w.blocks[i] = r.Block
	}
}

func TestPackedBlocksMatchPrometheus(t *testing.T) {
	eachSeed(t, 16, func(t *testing.T, seed uint64) {
		w := newFixture(t, seed)
		defer w.close(t)
		r := rand.New(rand.NewPCG(seed, 11))
		for i := range w.blocks {
			if i == 0 || r.IntN(3) > 0 {
				w.pack(t, i, []int64{0, 2000}[r.IntN(2)])
			}
		}
		st, closeStore := newStore(t, w.bkt, storeOptions{noMemory: r.IntN(4) == 0, small: r.IntN(4) == 0})
		defer closeStore()
		for range 6 {
			// Which series have no sample in the time range depends on the length of the chunks.
			a := w.randomQuery(r)
			a.sorted, a.readMode = true, streaming
			if a.hints != nil {
				a.hints.Func = ""
			}
			got, err := w.queryStore(t.Context(), t, st, a)
			require.NoError(t, err, "seed %d: %s", seed, a)
			requireEqual(t, withSamples(w.queryReference(t, a)), withSamples(got), "seed %d: %s", seed, a)
		}
	})
}

func withSamples(series [][]byte) [][]byte {
	return slices.DeleteFunc(series, func(s []byte) bool {
		_, samples, _ := bytes.Cut(s, []byte("\n"))
		return len(samples) == 0
	})
}

// scrapedFixture returns a packed block with 3 metrics of each target, and the result of a query for all of them.
// Blocks with different starts have the same layout.
func scrapedFixture(t testing.TB, targets int, start int64) (*fixture, [][]byte) {
	t.Helper()
	var series []blockgen.Series
	for metric := range 3 {
		for target := range targets {
			c := chunkenc.NewXORChunk()
			app, err := c.Appender()
			require.NoError(t, err)
			for i := range int64(10) {
				app.Append(0, start+100*i+int64(target), float64(start+i*int64(metric)))
			}
			series = append(series, blockgen.Series{
				Labels: labels.FromStrings("__name__", fmt.Sprint("m", metric), "z", fmt.Sprintf("%02d", target)),
				Chunks: []blockgen.Chunk{{
					MinTime: start + int64(target), MaxTime: start + 900 + int64(target), Encoding: c.Encoding(),
					Data: c.Bytes(), Samples: 10,
				}},
			})
		}
	}
	b, err := blockgen.Build(
		blockgen.Options{ULID: blockgen.ULID(1, 1), MinTime: start, MaxTime: start + 1000, SeriesIndex: true}, series)
	require.NoError(t, err)
	w := &fixture{
		Random: &blockgen.Random{MinTime: start, MaxTime: start + 1000},
		bkt:    bucket.NewInMemory(), blocks: []manifest.Block{b.Entry},
	}
	require.NoError(t, b.Put(t.Context(), w.bkt, tenantID))
	want, err := w.queryCold(t, w.bkt, w.queryAll(streaming))
	require.NoError(t, err)
	require.Len(t, want, 3*targets)
	w.pack(t, 0, 0)
	return w, want
}

func (w *fixture) queryCold(t testing.TB, bkt bucket.Bucket, a testQuery) ([][]byte, error) {
	t.Helper()
	st, closeStore := newStore(t, bkt, storeOptions{})
	defer closeStore()
	return w.queryStore(t.Context(), t, st, a)
}

func (w *fixture) object(t testing.TB, name string) []byte {
	t.Helper()
	body, err := w.bkt.Get(t.Context(), block.Key(tenantID, w.blocks[0].ULID, name))
	require.NoError(t, err)
	defer requireClose(t, body)
	data, err := io.ReadAll(body)
	require.NoError(t, err)
	return data
}

// replace overwrites an object of the first block, or deletes it if data is nil.
func (w *fixture) replace(t testing.TB, name string, data []byte) {
	t.Helper()
	key := block.Key(tenantID, w.blocks[0].ULID, name)
	if data == nil {
		require.NoError(t, w.bkt.Delete(t.Context(), key))
	} else {
		require.NoError(t, w.bkt.Put(t.Context(), key, bytes.NewReader(data), int64(len(data))))
	}
}

func TestCorruptPackedBlockNeverReturnsAWrongSample(t *testing.T) {
	w, want := scrapedFixture(t, 2, 10_000)
	a := w.queryAll(streaming)
	for _, names := range [][]string{{"chunks/000001"}, {"chunks/000001", "chunks/000002"}, {"chunks/000003"}} {
		data, failures := w.object(t, names[0]), 0
		for at := range data {
			broken := slices.Clone(data)
			broken[at] ^= 1 << (at % 8)
			for _, name := range names {
				w.replace(t, name, broken)
			}
			if got, err := w.queryCold(t, w.bkt, a); err == nil {
				requireEqual(t, want, got, "%s at byte %d", names, at)
			} else {
				failures++
				requireNamed(t, w, err)
				require.Equal(t, errkind.Corrupt, errkind.Of(err), "%v", err)
			}
		}
		require.Equal(t, len(names) == 1 && names[0] == "chunks/000001", failures == 0, "%s", names)
		for _, name := range names {
			w.replace(t, name, data)
		}
	}

	for _, data := range [][]byte{[]byte("short"), nil} {
		w.replace(t, "chunks/000001", data)
		got, err := w.queryCold(t, w.bkt, a)
		require.NoError(t, err)
		requireEqual(t, want, got, "only the second list file is intact")
	}
	w.replace(t, "chunks/000002", nil)
	_, err := w.queryCold(t, w.bkt, a)
	require.ErrorIs(t, err, reader.ErrGone)
}

// A values record has no timestamp that could contradict the index.
func TestPackedFilesOfAnotherBlockAreDetected(t *testing.T) {
	other, _ := scrapedFixture(t, 2, 12_000)
	for _, names := range [][]string{
		{"chunks/000003"}, {"chunks/000001", "chunks/000002"}, {"chunks/000001", "chunks/000002", "chunks/000003"},
	} {
		w, _ := scrapedFixture(t, 2, 10_000)
		for _, name := range names {
			require.Len(t, other.object(t, name), len(w.object(t, name)))
			w.replace(t, name, other.object(t, name))
		}
		a := w.queryAll(streaming)
		a.matchers = append(a.matchers, labels.MustNewMatcher(labels.MatchEqual, labels.MetricName, "m2"))
		_, err := w.queryCold(t, w.bkt, a)
		require.Equal(t, errkind.Corrupt, errkind.Of(err), "%s: %v", names, err)
	}

	w, want := scrapedFixture(t, 2, 10_000)
	w.replace(t, "chunks/000001", other.object(t, "chunks/000001"))
	got, err := w.queryCold(t, w.bkt, w.queryAll(streaming))
	require.NoError(t, err, "the second list file is intact")
	requireEqual(t, want, got, "all series")
}

func TestTimeListsTakeOneRequest(t *testing.T) {
	w, want := scrapedFixture(t, 20, 10_000)
	listReads := func() (n int) {
		counted := faultbucket.New(t, w.bkt, nil)
		got, err := w.queryCold(t, counted, w.queryAll(streaming))
		require.NoError(t, err)
		requireEqual(t, want, got, "all series")
		for _, op := range counted.Ops() {
			if strings.HasSuffix(op.Key, "chunks/000001") || strings.HasSuffix(op.Key, "chunks/000002") {
				n++
			}
		}
		return n
	}
	require.Equal(t, 1, listReads())

	original := w.object(t, block.SeriesIndexName)
	w.replace(t, block.SeriesIndexName, nil)
	require.Equal(t, 2, listReads(), "the rebuild reads the lists once")
	require.Equal(t, original, w.object(t, block.SeriesIndexName))

	// An index that was built while the lists were unreadable has no references.
	lists := w.object(t, "chunks/000001")
	for _, data := range [][]byte{make([]byte, len(lists)), lists} {
		w.replace(t, "chunks/000001", data)
		w.replace(t, "chunks/000002", data)
		if data[0] == 0 {
			w.replace(t, block.SeriesIndexName, nil)
			_, err := w.queryCold(t, w.bkt, w.queryAll(streaming))
			require.Equal(t, errkind.Corrupt, errkind.Of(err))
		}
	}
	require.Greater(t, listReads(), 20)
}
