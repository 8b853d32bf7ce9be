package datadir

import (
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"
)

const (
	crashesName = "crashes.json"
	// crashWindow is how long a crash counts as recent.
	crashWindow = time.Hour
)

// Crashes holds the times at which a process started after its predecessor had ended without a shutdown.
type Crashes []time.Time

// Recent returns the crashes of the last hour.
func (c Crashes) Recent(now time.Time) Crashes {
	return slices.DeleteFunc(slices.Clone(c), func(t time.Time) bool { return now.Sub(t).Abs() > crashWindow })
}

// MarkRunning returns the recent crashes, and writes a file from which the next process learns of another one.
// It only logs errors, because a process must start on a full disk.
func (d *Dir) MarkRunning(now time.Time, log *slog.Logger) (crashes Crashes) {
	data, err := os.ReadFile(filepath.Join(d.path, crashesName))
	if err == nil {
		err = json.Unmarshal(data, &crashes)
		crashes = append(crashes.Recent(now), now)
		log.Warn("the previous process ended without a shutdown", "crashes_in_last_hour", len(crashes))
	} else if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if err = errors.Join(err, d.write(crashesName, crashes)); err != nil {
		log.Warn("failed to update the record of crashes", "err", err)
	}
	return crashes
}

// MarkShutdown records that the process was asked to stop, which also forgets the earlier crashes.
func (d *Dir) MarkShutdown(log *slog.Logger) {
	if err := os.Remove(filepath.Join(d.path, crashesName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("failed to remove the record of crashes", "err", err)
	}
}
