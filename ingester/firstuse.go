package ingester

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/duramendb/duramen/internal/fsutil"
)

// firstUseFileName is the file in the ingester's directory that stores the time of first use.
const firstUseFileName = "born.json"

// firstUse is the time since which the ingester has used its data directory. For every tenant, queries must read
// older samples from the bucket, because an earlier disk may have uploaded them. A time that is too late only causes
// extra bucket reads. Only the start of the ingester may call load and reset.
//
// All times are in milliseconds since the Unix epoch.
type firstUse struct {
	dir       string
	startedAt int64 // when the Ingester was created
	time      atomic.Int64
}

type firstUseFile struct {
	BornMs int64 `json:"born_ms"`
}

// load reads the stored time. If the file is missing or corrupt, load resets the time.
func (u *firstUse) load(log *slog.Logger) error {
	err := u.read()
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fsutil.ErrCorrupt):
		log.Warn("file with the ingester's first start time is corrupt, resetting the time to now; this only "+
			"causes extra bucket reads", "dir", u.dir, "err", err)
	case !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("failed to read the file with the ingester's first start time: %w", err)
	}
	return u.reset()
}

func (u *firstUse) read() error {
	var stored firstUseFile
	if err := fsutil.ReadJSON(filepath.Join(u.dir, firstUseFileName), &stored); err != nil {
		return err
	}
	if stored.BornMs == 0 {
		return fmt.Errorf("%w: %s has no time", fsutil.ErrCorrupt, firstUseFileName)
	}
	u.time.Store(stored.BornMs)
	return nil
}

// reset moves the time to the start of this process.
func (u *firstUse) reset() error {
	u.time.Store(u.startedAt)
	err := os.MkdirAll(u.dir, 0o777)
	if err == nil {
		err = fsutil.WriteJSON(filepath.Join(u.dir, firstUseFileName), firstUseFile{u.startedAt})
	}
	if err != nil {
		return fmt.Errorf("failed to store the ingester's first start time: %w", err)
	}
	return nil
}
