package simulation

import (
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/fsutil"
)

// fastTempDir prefers a directory in memory, because a simulated minute syncs hundreds of files.
func fastTempDir(t *testing.T) string {
	const shared = "/dev/shm"
	if free, _, err := fsutil.Space(shared); err != nil || free < 2<<30 {
		return t.TempDir()
	}
	dir, err := os.MkdirTemp(shared, "duramen-simulation") //nolint:usetesting // t.TempDir cannot select the volume.
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	return dir
}

// copyDir returns an atomic copy of a directory.
func (m *member) copyDir(source string) string {
	synctest.Wait()
	dir := m.cluster.newDir()
	require.NoError(m.cluster.t, os.CopyFS(dir, os.DirFS(source)))
	return dir
}

func (m *member) snapshot() string {
	m.cluster.note("snapshot of %s", m)
	return m.copyDir(m.dir)
}

// replaceDisk kills the member, and gives it another data directory. It returns the previous directory.
func (m *member) replaceDisk(description, dir string) (previous string) {
	m.kill()
	m.cluster.note("%s gets %s", m, description)
	previous, m.dir = m.dir, dir
	return previous
}

func (m *member) loseDisk() (previous string) {
	return m.replaceDisk("an empty disk", m.cluster.newDir())
}

// removeFiles kills the member, and removes the paths of its data directory that match the patterns. It
// reports whether each pattern had a match.
func (m *member) removeFiles(patterns ...string) bool {
	m.kill()
	m.cluster.note("%s loses %v", m, patterns)
	matched := true
	for _, pattern := range patterns {
		paths, err := filepath.Glob(filepath.Join(m.dir, pattern))
		require.NoError(m.cluster.t, err)
		matched = matched && len(paths) > 0
		for _, path := range paths {
			require.NoError(m.cluster.t, os.RemoveAll(path))
		}
	}
	return matched
}

// volume tracks which bytes of the WALs would survive a power failure. All other files count as synced.
type volume struct {
	dir    string
	synced atomic.Pointer[map[string]int64]
}

func mount(dir string) *volume {
	v := &volume{dir: dir}
	v.synced.Store(new(openSegments(dir)))
	return v
}

func (v *volume) sync(*os.File) error {
	v.synced.Store(new(openSegments(v.dir)))
	return nil
}

// discardUnsynced truncates the WALs in a copy of the volume.
func (v *volume) discardUnsynced(dir string) error {
	for path, size := range openSegments(dir) {
		if err := os.Truncate(filepath.Join(dir, path), min(size, (*v.synced.Load())[path])); err != nil {
			return err
		}
	}
	return nil
}

// openSegments returns the size of the last segment of each WAL, by its path in dir. The TSDB has synced
// the earlier segments.
func openSegments(dir string) map[string]int64 {
	sizes, files := map[string]int64{}, os.DirFS(dir)
	paths, _ := fs.Glob(files, "ingester/*/w[ab]l/0*") // The pattern is valid.
	for i, path := range paths {
		isLast := i == len(paths)-1 || filepath.Dir(paths[i+1]) != filepath.Dir(path)
		if info, err := fs.Stat(files, path); err == nil && isLast {
			sizes[path] = info.Size()
		}
	}
	return sizes
}
