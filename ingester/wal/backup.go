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
	// reportName is the file that lists the corruption in a backup. It is written before any
	// repair, and its presence makes the backup permanent.
	reportName = "report.json"
)

// NewBackup hard-links the WAL and the WBL of the tenant in dir into a new subdirectory, and
// returns its path. The backup preserves the data that a repair removes. It needs no disk space of
// its own.
func NewBackup(dir string) (backup string, err error) {
	backup = filepath.Join(dir, fmt.Sprintf("%s%d", BackupPrefix, time.Now().UnixNano()))
	if err := os.Mkdir(backup, 0o777); err != nil {
		return "", err
	}
	for _, name := range []string{DirName, wlog.WblDirName} {
		if err := linkTree(filepath.Join(dir, name), filepath.Join(backup, name)); err != nil {
			return "", fmt.Errorf("back up %s: %w", name, err)
		}
	}
	return backup, nil
}

// KeepBackup makes a backup permanent by durably writing a report of the corruption into it. Every
// later call of Repair returns this corruption until an operator removes the backup.
func KeepBackup(backup string, corruptions []Corruption) error {
	return errors.Join(fsutil.WriteJSON(filepath.Join(backup, reportName), corruptions), SyncVolume(backup))
}

// ReleaseBackup removes a backup unless KeepBackup has made it permanent.
func ReleaseBackup(backup string) error {
	if fsutil.Exists(filepath.Join(backup, reportName)) {
		return nil
	}
	return os.RemoveAll(backup)
}

// linkTree recreates the directory tree from at the path to, and hard-links its files. It does
// nothing if from does not exist.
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

// loadBackups returns the corruption that the permanent backups in dir report.
//
// A backup without a report stems from an interrupted open, and loadBackups removes it. There is
// one exception: if the backup has a segment that the logs no longer have, Prometheus was repairing
// the logs when the open was interrupted. Such a backup gets a report and becomes permanent.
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

// findDeletedSegments returns, for each log, the first segment that exists in the backup but no
// longer in the tenant's directory.
func findDeletedSegments(dir, backup string) (lost []Corruption, err error) {
	for _, log := range []string{DirName, wlog.WblDirName} {
		numbers, err := SegmentNumbers(filepath.Join(backup, log))
		if err != nil {
			return nil, err
		}
		for _, n := range numbers {
			if !fsutil.Exists(wlog.SegmentName(filepath.Join(dir, log), n)) {
				lost = append(lost, Corruption{Log: log, Segment: n, Reason: "segment was deleted during an interrupted open"})
				break
			}
		}
	}
	return lost, nil
}
