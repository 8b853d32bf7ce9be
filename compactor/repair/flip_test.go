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

// flips is the number of bytes per file that a short test run corrupts. Long runs corrupt every
// byte.
const flips = 5

// TestOneByte corrupts single bytes. A corrupt byte loses at most one chunk in a segment file, and
// nothing in any other file.
func TestOneByte(t *testing.T) {
	for seed := range testseed.Each(t, 4) {
		w := newFixture(t, seed)
		r := rand.New(rand.NewPCG(seed, 7))
		for _, f := range w.block.Files {
			for _, at := range positions(r, len(f.Data)) {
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

func positions(r *rand.Rand, n int) (at []int) {
	if testseed.Long() || n <= flips {
		for i := range n {
			at = append(at, i)
		}
		return at
	}
	for range flips {
		at = append(at, r.IntN(n))
	}
	return at
}
