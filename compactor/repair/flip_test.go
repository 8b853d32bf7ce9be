package repair

import (
	"bytes"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/test/testseed"
)

func newReader(b []byte) io.Reader { return bytes.NewReader(b) }

const (
	// flips is the number of bytes per file and round that the test corrupts.
	flips = 5
	// exhaustiveBlocks is the number of blocks in which a long run corrupts every byte. Each byte
	// needs its own repair, so all 40 blocks would not fit into the time limit of the suite.
	exhaustiveBlocks = 4
)

// TestOneByte corrupts single bytes. A corrupt byte loses at most one chunk in a segment file, and
// nothing in any other file.
func TestOneByte(t *testing.T) {
	for seed := range testseed.Each(t, 4) {
		w := newFixture(t, seed)
		r := rand.New(rand.NewPCG(seed, 7))
		everyByte := testseed.Long() && seed-testseed.Value() < exhaustiveBlocks
		for _, f := range w.block.Files {
			for _, at := range positions(r, len(f.Data), everyByte) {
				data := slices.Clone(f.Data)
				data[at] ^= byte(1 + r.IntN(255))
				w.replaceFiles(t, map[string][]byte{f.Name: data})
				c, report := w.read(t)
				lost := w.verify(t, c, report)
				limit := uint64(0)
				if _, ok := block.ParseSegmentName(f.Name); ok {
					limit = 1
				}
				require.LessOrEqual(t, lost, limit, "seed %d, byte %d of %d of %s: %+v",
					seed, at, len(f.Data), f.Name, report)
			}
			w.replaceFiles(t, map[string][]byte{f.Name: f.Data})
		}
	}
}

func positions(r *rand.Rand, n int, everyByte bool) (at []int) {
	if everyByte || n <= flips {
		for i := range n {
			at = append(at, i)
		}
		return at
	}
	for range testseed.Rounds(flips) {
		at = append(at, r.IntN(n))
	}
	return at
}
