package repair

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/test/testseed"
)

// TestByteInEachFile corrupts one byte in every file of a block at once. The index and the series
// index back each other up. If either is intact, at most one chunk per segment file is lost.
func TestByteInEachFile(t *testing.T) {
	var w *fixture
	for seed := range testseed.Each(t, 80) {
		if w == nil || seed%20 == 0 {
			w = newFixture(t, seed)
		}
		r := rand.New(rand.NewPCG(seed, 8))
		whole := []string{block.IndexName, block.SeriesIndexName, ""}[seed%3]
		files, segments := map[string][]byte{}, uint64(0)
		at := map[string]int{}
		for _, f := range w.block.Files {
			data := slices.Clone(f.Data)
			if f.Name != whole {
				at[f.Name] = r.IntN(len(data))
				data[at[f.Name]] ^= byte(1 + r.IntN(255))
			}
			files[f.Name] = data
			if _, ok := block.ParseSegmentName(f.Name); ok {
				segments++
			}
		}
		w.replaceFiles(t, files)
		c, report := w.read(t)
		lost := w.verify(t, c, report)
		if whole != "" {
			require.LessOrEqual(t, lost, segments, "seed %d, bytes %v: %+v", seed, at, report)
		}
	}
}

// TestTruncated truncates each file at random offsets.
func TestTruncated(t *testing.T) {
	for seed := range testseed.Each(t, 4) {
		w := newFixture(t, seed)
		r := rand.New(rand.NewPCG(seed, 9))
		for _, f := range w.block.Files {
			for _, n := range []int{0, r.IntN(len(f.Data)), r.IntN(len(f.Data))} {
				w.replaceFiles(t, map[string][]byte{f.Name: f.Data[:n]})
				c, report := w.read(t)
				lost := w.verify(t, c, report)
				if _, ok := block.ParseSegmentName(f.Name); !ok {
					require.Zero(t, lost, "seed %d, %s cut at %d of %d: %+v", seed, f.Name, n, len(f.Data), report)
				}
			}
			w.replaceFiles(t, map[string][]byte{f.Name: f.Data})
		}
	}
}

// TestMissing deletes every combination of a block's files.
func TestMissing(t *testing.T) {
	for seed := range testseed.Each(t, 2) {
		w := newFixture(t, seed)
		n := len(w.block.Files)
		for set := range 1 << min(n, 5) {
			files := map[string][]byte{}
			both := 0
			for i, f := range w.block.Files {
				files[f.Name] = f.Data
				if set&(1<<i) != 0 {
					files[f.Name] = nil
					if f.Name == block.IndexName || f.Name == block.SeriesIndexName {
						both++
					}
				}
			}
			w.replaceFiles(t, files)
			c, report := w.read(t)
			lost := w.verify(t, c, report)
			if both == 2 {
				require.Equal(t, w.block.Entry.Chunks, lost)
			}
		}
	}
}

// TestZeroed overwrites parts of files with zeros, like a disk that has lost sectors.
func TestZeroed(t *testing.T) {
	for seed := range testseed.Each(t, 4) {
		w := newFixture(t, seed)
		r := rand.New(rand.NewPCG(seed, 10))
		for range 8 {
			files := map[string][]byte{}
			for _, f := range w.block.Files {
				data := slices.Clone(f.Data)
				if r.IntN(2) == 0 {
					from := r.IntN(len(data))
					clear(data[from:min(len(data), from+1+r.IntN(512))])
				}
				files[f.Name] = data
			}
			w.replaceFiles(t, files)
			c, report := w.read(t)
			w.verify(t, c, report)
		}
	}
}

// TestBothIndexesCorrupt checks that all chunks are reported as lost if neither index is readable.
func TestBothIndexesCorrupt(t *testing.T) {
	w := newFixture(t, 5)
	for _, left := range [][]byte{{}, {1}} {
		w.replaceFiles(t, map[string][]byte{block.IndexName: left, block.SeriesIndexName: left})
		c, r := w.read(t)
		require.Equal(t, w.block.Entry.Chunks, w.verify(t, c, r))
	}
}
