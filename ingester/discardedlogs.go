package ingester

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/prometheus/prometheus/tsdb/wlog"

	"github.com/duramendb/duramen/ingester/wal"
	"github.com/duramendb/duramen/internal/fsutil"
)

// discardedDir is where logs lie until they are deleted.
func discardedDir(dir string) string { return filepath.Join(dir, "discarded") }

// discardLogs removes the logs from the tenant's inventory record, and then discards them.
func (t *tenantDB) discardLogs() error {
	r, err := t.inventory.read()
	if err == nil && len(r.Logs) > 0 { // closeClean has usually removed them.
		r.Logs, r.Segments = nil, nil
		err = fsutil.WriteJSON(t.inventory.path, r)
	}
	if err != nil {
		return fmt.Errorf("discard logs: %w", err)
	}
	return discardLogs(t.dir)
}

// discardLogs moves the write logs and head chunks of a closed tenant away that has everything in blocks. Left in place they
// would be replayed once the blocks are deleted, for Prometheus knows from them alone what the logs repeat, and be cut and
// shipped again. A crash leaves each of them whole or gone.
func discardLogs(dir string) error {
	to := discardedDir(dir)
	if err := os.Mkdir(to, 0o777); err != nil {
		return fmt.Errorf("discard logs: %w", err)
	}
	// The order matters: logs without their head chunks replay in full, head chunks without their logs are ignored.
	for _, name := range []string{wal.HeadChunksDirName, wlog.WblDirName, wal.DirName} {
		err := os.Rename(filepath.Join(dir, name), filepath.Join(to, name))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("discard logs: %w", err)
		}
	}
	return fsutil.SyncDir(dir)
}

// beginLogs ends what discardLogs began. From then on the tenant is not idle. The file by which earlier builds tell goes, too.
func beginLogs(dir string) error {
	if err := fsutil.Remove(filepath.Join(dir, "idle")); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(dir, wal.DirName), 0o777); err != nil {
		return err // what was discarded stays: without it the folder would count as idle
	}
	return os.RemoveAll(discardedDir(dir))
}

// isIdle reports whether the bucket has everything of a tenant, so that a start need not open it: it has no logs then.
func isIdle(dir string) bool {
	return !fsutil.Exists(filepath.Join(dir, wal.DirName)) && !fsutil.Exists(discardedDir(dir))
}
