package stalering

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

// TestWALRemoved removes the WAL of one ingester after another zone has missed samples. Queries
// must read the missed samples from the third zone.
func TestWALRemoved(t *testing.T) {
	if !enterNamespace(t) {
		return
	}
	s := newScenario(t, 3, testseed.Value())
	f := s.addCluster("first")
	three := f.addPerZone(0, 0)
	b, c := three[1], three[2]
	f.start(three...)
	f.awaitComplete()

	f.kill(b)
	f.writeFor(time.Second)
	f.start(b)
	f.kill(c)
	require.DirExists(t, filepath.Join(c.Data(), "ingester", "team", "wal"))
	require.NoError(t, os.RemoveAll(filepath.Join(c.Data(), "ingester", "team", "wal")))
	f.start(c)

	s.sleep(2 * time.Second)
	f.awaitComplete()
	require.Contains(t, c.LogTail(1<<20), "ingester data is missing")
}
