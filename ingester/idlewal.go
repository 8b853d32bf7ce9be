package ingester

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/prometheus/prometheus/tsdb/fileutil"
	"github.com/prometheus/prometheus/tsdb/wlog"

	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/internal/fsutil"
)

// logDirs holds the samples that are not in a block. They must be discarded in this order. After a crash, logs without
// head chunks are replayed in full, and head chunks without logs are ignored.
var logDirs = []string{wal.HeadChunksDirName, wlog.WblDirName, wal.DirName}

// discardedDir returns the directory that holds a tenant's discarded WAL until it is deleted.
func discardedDir(dir string) string { return filepath.Join(dir, "discarded") }

// discardWAL moves a tenant's WAL out of the TSDB directory so that it can be deleted. All of the
// tenant's samples must already be in blocks. The WAL is first removed from the ingester's list of
// expected files, so that its absence is not reported as data loss.
func (t *tenantDB) discardWAL() error {
	r, err := t.inventory.read()
	if err == nil && len(r.Logs) > 0 { // Usually, closeClean has removed them already.
		r.Logs, r.Segments = nil, nil
		err = fsutil.WriteJSON(t.inventory.path, r)
	}
	if err != nil {
		return fmt.Errorf("discard WAL: %w", err)
	}
	return discardWALDirs(t.dir)
}

// discardWALDirs moves a tenant's WAL, out-of-order WAL and head chunks to discardedDir. The TSDB
// must be closed, and all of its samples must be in blocks. Each directory is moved atomically.
//
// The WAL must go before the local blocks are deleted. Without these blocks, Prometheus would
// replay the WAL's samples, and they would be compacted and uploaded a second time.
func discardWALDirs(dir string) error {
	to := discardedDir(dir)
	if err := os.Mkdir(to, 0o777); err != nil {
		return fmt.Errorf("discard WAL: %w", err)
	}

	for _, name := range logDirs {
		err := os.Rename(filepath.Join(dir, name), filepath.Join(to, name))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("discard WAL: %w", err)
		}
	}
	return fsutil.SyncDir(dir)
}

// createWALDir creates a tenant's WAL directory. Its existence marks the tenant as active, so that
// the ingester opens the tenant's TSDB at startup. createWALDir also deletes the discarded WAL
// from a period in which the tenant was idle.
func createWALDir(dir string) error {
	if err := os.MkdirAll(filepath.Join(dir, wal.DirName), 0o777); err != nil {
		return err // Keep the discarded WAL, because the tenant would count as idle without it.
	}
	return os.RemoveAll(discardedDir(dir))
}

// isIdle reports whether the tenant directory dir has no WAL. Such a tenant has all of its samples
// in the bucket, so the ingester need not open its TSDB at startup.
func isIdle(dir string) bool {
	return !fsutil.Exists(filepath.Join(dir, wal.DirName)) && !fsutil.Exists(discardedDir(dir))
}

// logBytes returns the size of the logs and the head chunk files. Head.Size would race with the creation of the WBL.
func (t *tenantDB) logBytes() (n int64) {
	for _, name := range logDirs {
		size, _ := fileutil.DirSize(filepath.Join(t.dir, name)) // A file can vanish during the count.
		n += size
	}
	return n
}
