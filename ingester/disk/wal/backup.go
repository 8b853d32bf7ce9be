package wal

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/prometheus/prometheus/tsdb/wlog"

	"github.com/duramendb/duramen/internal/fsutil"
)

const (
	// BackupPrefix starts the name of each WAL backup directory within a tenant's directory.
	BackupPrefix = "wal-aside-"
	// reportName is the name of the file in a WAL backup that lists the corruption found in the
	// WAL. It is written before the repair. A backup that has this file is never deleted
	// automatically.
	reportName = "report.json"
)

// NewBackup backs up the WAL and the out-of-order WAL of the tenant in dir, to preserve the data
// that a repair removes. It hard-links the files into a new subdirectory, so no data is copied. It
// returns the path of that subdirectory.
func NewBackup(dir string) (backup string, err error) {
	// A coarse clock can return the time of the previous backup.
	for n := time.Now().UnixNano(); backup == "" || errors.Is(err, fs.ErrExist); n++ {
		backup = filepath.Join(dir, fmt.Sprintf("%s%d", BackupPrefix, n))
		err = os.Mkdir(backup, 0o777)
	}
	if err != nil {
		return "", err
	}
	for _, name := range []string{DirName, wlog.WblDirName} {
		if err := linkTree(filepath.Join(dir, name), filepath.Join(backup, name)); err != nil {
			return "", fmt.Errorf("failed to back up the %s directory before repairing the WAL: %w", name, err)
		}
	}
	return backup, nil
}

// KeepBackup protects the backup of a corrupt WAL from automatic deletion, by writing a report of
// the corruption into the backup directory. [Repair] keeps reporting that corruption until an
// operator removes the backup.
func KeepBackup(backup string, corruptions []Corruption) error {
	return errors.Join(fsutil.WriteJSON(filepath.Join(backup, reportName), corruptions), SyncVolume(backup))
}

// ReleaseBackup deletes a WAL backup directory, unless it was marked as permanent with KeepBackup.
func ReleaseBackup(backup string) error {
	if fsutil.Exists(filepath.Join(backup, reportName)) {
		return nil
	}
	return os.RemoveAll(backup)
}

// linkTree copies a directory tree by hard-linking its files. It does nothing if the source
// directory does not exist.
func linkTree(from, to string) error {
	return filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		switch {
		case path == from && errors.Is(err, fs.ErrNotExist):
			return nil
		case err != nil:
			return err
		case e.IsDir():
			return os.Mkdir(to+strings.TrimPrefix(path, from), 0o777)
		}
		return os.Link(path, to+strings.TrimPrefix(path, from))
	})
}

// loadBackups returns the corruption that earlier WAL repairs found. It reads the reports that
// these repairs saved with their WAL backups in dir. If an interrupted start has left an unneeded
// backup, loadBackups deletes that backup.
func loadBackups(dir string) (out []Corruption, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), BackupPrefix) {
			continue
		}

		backup := filepath.Join(dir, e.Name())
		report := filepath.Join(backup, reportName)
		var corruptions []Corruption
		err := fsutil.ReadJSON(report, &corruptions)
		if errors.Is(err, fs.ErrNotExist) {
			// A backup without a report is left over from an interrupted open. If it has a segment
			// that the WAL no longer has, Prometheus deleted that segment during its own repair. In
			// that case, report the loss and keep the backup.
			if corruptions, err = findDeletedSegments(dir, backup); err != nil {
				return nil, err
			}
			if len(corruptions) > 0 {
				err = fsutil.WriteJSON(report, corruptions)
			} else {
				err = os.RemoveAll(backup)
			}
			if err != nil {
				return nil, err
			}
		} else if err != nil {
			corruptions = []Corruption{{Reason: err.Error()}}
		}

		for i := range corruptions {
			corruptions[i].Backup = backup
		}
		out = append(out, corruptions...)
	}
	return out, nil
}

// findDeletedSegments looks for WAL segments that exist in the backup directory but are missing
// from dir. It checks both the regular WAL and the out-of-order WAL, and returns only the first
// missing segment of each.
func findDeletedSegments(dir, backup string) (lost []Corruption, err error) {
	for _, log := range []string{DirName, wlog.WblDirName} {
		numbers, err := SegmentNumbers(filepath.Join(backup, log))
		if err != nil {
			return nil, err
		}
		for _, n := range numbers {
			if !fsutil.Exists(wlog.SegmentName(filepath.Join(dir, log), n)) {
				lost = append(lost, Corruption{
					Log:     log,
					Segment: n,
					Reason:  "WAL segment was deleted while the TSDB was being opened, and the open was interrupted",
				})
				break
			}
		}
	}
	return lost, nil
}
