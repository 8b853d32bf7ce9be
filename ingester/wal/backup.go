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
	// BackupPrefix starts the name of each backup in a tenant's directory.
	BackupPrefix = "wal-aside-"
	// reportName is written into a folder that is kept, before anything is repaired.
	reportName = "report.json"
)

// NewBackup links the logs into a new folder beside them, so that what a repair deletes stays readable. It takes no
// room.
func NewBackup(dir string) (backup string, err error) {
	backup = filepath.Join(dir, fmt.Sprintf("%s%d", BackupPrefix, time.Now().UnixNano()))
	if err := os.Mkdir(backup, 0o777); err != nil {
		return "", err
	}
	for _, name := range []string{DirName, wlog.WblDirName} {
		if err := linkTree(filepath.Join(dir, name), filepath.Join(backup, name)); err != nil {
			return "", fmt.Errorf("set %s aside: %w", name, err)
		}
	}
	return backup, nil
}

// KeepBackup makes a backup permanent by durably writing a report of the damage into it. Every later
// call of Repair returns this damage until an operator removes the backup.
func KeepBackup(backup string, damage []Damage) error {
	return errors.Join(fsutil.WriteJSON(filepath.Join(backup, reportName), damage), SyncVolume(backup))
}

// ReleaseBackup removes a backup unless KeepBackup has made it permanent.
func ReleaseBackup(backup string) error {
	if fsutil.Exists(filepath.Join(backup, reportName)) {
		return nil
	}
	return os.RemoveAll(backup)
}

// linkTree recreates the folders of from in to and links the files. No from is no error.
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

// keptBackups returns the damage of all aside folders that were kept, and removes those that no report made permanent:
// leftovers of an open that was interrupted. If such a leftover has segments that the logs no longer have, the open was
// interrupted while Prometheus repaired, and the leftover is kept after all.
func keptBackups(dir string) (out []Damage, err error) {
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
		var damages []Damage
		err := fsutil.ReadJSON(report, &damages)
		if errors.Is(err, fs.ErrNotExist) {
			if damages, err = vanishedSegments(dir, backup); err != nil {
				return nil, err
			}
			if len(damages) > 0 {
				err = fsutil.WriteJSON(report, damages)
			} else {
				err = os.RemoveAll(backup)
			}
			if err != nil {
				return nil, err
			}
		} else if err != nil {
			damages = []Damage{{Reason: err.Error()}}
		}
		for i := range damages {
			damages[i].Backup = backup
		}
		out = append(out, damages...)
	}
	return out, nil
}

// vanishedSegments names the first segment of each log that only the backup has.
func vanishedSegments(dir, backup string) (lost []Damage, err error) {
	for _, log := range []string{DirName, wlog.WblDirName} {
		had, err := SegmentNumbers(filepath.Join(backup, log))
		if err != nil {
			return nil, err
		}
		for _, n := range had {
			if !fsutil.Exists(wlog.SegmentName(filepath.Join(dir, log), n)) {
				lost = append(lost, Damage{Log: log, Segment: n, Reason: "segment went missing while an open was interrupted"})
				break
			}
		}
	}
	return lost, nil
}
