package seriesindex

import (
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
)

// Caches are limited by the sizes that the Bytes methods report, so these sizes must be close to
// the real heap usage.
func TestBytesMatchesHeapUsage(t *testing.T) {
	if raceDetector {
		t.Skip("the race detector distorts heap measurements")
	}
	f := newFixture(t, rand.New(rand.NewPCG(8, 8)), "upper", 4000, 4)
	const copies = 20
	compare := func(name string, create func() (any, func() int64)) {
		var before, after runtime.MemStats
		kept, sizes := make([]any, copies), make([]func() int64, copies)
		runtime.GC()
		runtime.GC() // The second cycle frees objects held by finalizers.
		runtime.ReadMemStats(&before)
		for i := range kept {
			kept[i], sizes[i] = create()
		}
		runtime.GC()
		runtime.GC() // The second cycle frees objects held by finalizers.
		runtime.ReadMemStats(&after)
		reported := int64(0)
		for _, size := range sizes {
			reported += size()
		}
		heap := int64(after.HeapAlloc) - int64(before.HeapAlloc)
		t.Logf("%s: heap %d bytes, Bytes %d: %.2f times",
			name, heap/copies, reported/copies, float64(heap)/float64(reported))
		require.LessOrEqual(t, float64(heap), 1.2*float64(reported), name)
		require.Greater(t, float64(heap), 0.6*float64(reported), name)
		runtime.KeepAlive(kept)
	}
	directory := f.object[len(f.object)-int(directorySize(t, f)):]
	parse := func() *Directory {
		d, err := ParseDirectory(f.dec, append([]byte(nil), directory...))
		require.NoError(t, err)
		return d
	}
	compare("directory", func() (any, func() int64) { d := parse(); return d, d.Bytes })
	compare("directory with decoded label values", func() (any, func() int64) {
		d := parse()
		for _, name := range d.LabelNames() {
			_, err := d.LabelValues(f.dec, name)
			require.NoError(t, err)
		}
		return d, d.Bytes
	})
	compare("pages", func() (any, func() int64) {
		pages := make([]*Page, f.directory.Pages())
		for i := range pages {
			pages[i] = f.page(t, i)
		}
		return pages, func() int64 {
			n := int64(0)
			for _, p := range pages {
				n += p.Bytes()
			}
			return n
		}
	})
}

func directorySize(t *testing.T, f *fixture) int64 {
	t.Helper()
	n, err := DirectorySize(f.object)
	require.NoError(t, err)
	return n
}
