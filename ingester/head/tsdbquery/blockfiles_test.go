package tsdbquery

import (
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/testseed"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// writeBlock returns an open block with 64 series, each of which has 200 samples. Some series switch
// between floats and histograms.
func writeBlock(t *testing.T) *tsdb.Block {
	t.Helper()
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	w, err := tsdb.NewBlockWriter(log, dir, tsdb.DefaultBlockDuration)
	require.NoError(t, err)
	defer func() { require.NoError(t, w.Close()) }()

	app := w.Appender(t.Context())
	for step := range int64(200) {
		for i := range int64(64) {
			lset := labels.FromStrings(labels.MetricName, fmt.Sprintf("m%d", i%3), "i", fmt.Sprint(i*37%64))
			ts := step * time.Minute.Milliseconds()
			if (i+step/90)%5 == 0 {
				_, err = app.AppendHistogram(0, lset, ts, tsdbutil.GenerateTestHistogram(i+step), nil)
			} else {
				_, err = app.Append(0, lset, ts, float64(i*ts))
			}
			require.NoError(t, err)
		}
	}
	require.NoError(t, app.Commit())

	id, err := w.Flush(t.Context())
	require.NoError(t, err)
	block, err := tsdb.OpenBlock(log, filepath.Join(dir, id.String()), nil, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, block.Close()) })
	return block
}

// TestCorruptionIsDetected corrupts the index and the chunks of a block at random. Each read must
// either fail or return the original data.
func TestCorruptionIsDetected(t *testing.T) {
	block := writeBlock(t)
	files, err := openBlockFiles(block.Dir())
	require.NoError(t, err)
	defer func() { require.NoError(t, files.close()) }()
	rnd := rand.New(rand.NewPCG(testseed.New(t), 0))
	corrupt := func(file []byte) []byte {
		file = slices.Clone(file)
		for range 1 + rnd.IntN(20) {
			file[rnd.IntN(len(file))] ^= 1 << rnd.IntN(8)
		}
		return file[:len(file)-rnd.IntN(2)*rnd.IntN(len(file))]
	}
	read := func(files *blockFiles) (found []string, failures int) {
		from := &source{block: block, files: files}
		for ref := range storage.SeriesRef(len(files.index)/16 + 10) {
			set := &seriesSet{mint: math.MinInt64, maxt: math.MaxInt64, lastLabels: new(labels.EmptyLabels())}
			if set.addPart(from, ref) != nil {
				failures++
			}
			if len(set.parts) == 0 {
				continue
			}
			it := set.parts[0].Iterator(nil)
			for it.Next() {
				lset := set.parts[0].Labels()
				found = append(found, fmt.Sprintf("%s %d %x", lset, it.At().MinTime, it.At().Chunk.Bytes()))
			}
			if it.Err() != nil {
				failures++
			}
		}
		return found, failures
	}
	all, baseFailures := read(files) // Most references do not point to a series, so they fail.
	require.Greater(t, len(all), 64)
	// The TSDB verifies the symbol table, so it stays intact.
	symbolsEnd := int(files.symbols[len(files.symbols)-1].offset) + 100
	for n := range 100 {
		corrupted := blockFiles{index: files.index, symbols: files.symbols, segments: files.segments}
		if n%2 == 0 {
			corrupted.index = slices.Concat(files.index[:symbolsEnd], corrupt(files.index[symbolsEnd:]))
		} else {
			corrupted.segments = [][]byte{corrupt(files.segments[0])}
		}
		found, failures := read(&corrupted)
		require.Subset(t, all, found)
		require.True(t, failures > baseFailures || len(found) == len(all) ||
			n%2 == 0 && len(corrupted.index) < len(files.index))
	}
}

func TestEqualLabels(t *testing.T) {
	files := &blockFiles{index: []byte("abc"), symbols: []symbolSpan{{0, 1}, {1, 1}, {2, 1}}}
	symbols := []uint32{0, 1, 1, 2}
	require.True(t, files.equalLabels(symbols, labels.FromStrings("a", "b", "b", "c")))
	for _, other := range [][]string{
		{}, {"a", "b"}, {"b", "c"}, {"a", "c", "b", "c"}, {"a", "b", "c", "c"}, {"a", "b", "b", "c", "c", "a"},
	} {
		require.False(t, files.equalLabels(symbols, labels.FromStrings(other...)), other)
	}
}
