// Package datadir manages the local data directory of a process. It locks the directory against a
// second process, and stores the small files that must survive a restart: the identity of the
// instance, the identity of its bucket, and the clock history. Components own their subdirectories.
// See docs/operations.md for the layout.
package datadir

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/internal/fsutil"
)

const (
	lockName     = "lock"
	instanceName = "instance.json"
)

// Dir is the directory of everything on local disk, locked for this process.
type Dir struct {
	path     string
	lock     *os.File
	instance instance
}

// Open creates the directory when it is missing and locks it. A second process gets an error that says who holds
// the lock. The lock ends with the process, however it ends.
func Open(path string, log *slog.Logger) (*Dir, error) {
	if err := os.MkdirAll(path, 0o755); err != nil {
		return nil, fmt.Errorf("create data directory: %w", err)
	}
	lock, err := lockDir(path)
	if err != nil {
		return nil, err
	}
	d := &Dir{path: path, lock: lock}
	if err := d.openInstance(log); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

func lockDir(path string) (*os.File, error) {
	name := filepath.Join(path, lockName)
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return nil, fmt.Errorf("lock data directory: %w", err)
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		holder, _ := io.ReadAll(io.LimitReader(f, 64)) // for the message only
		_ = f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, fmt.Errorf("data directory %s is in use by another process (%s, lock file %s): stop it, or set "+
				"another -data-dir", path, strings.TrimSpace(string(holder)), name)
		}
		return nil, fmt.Errorf("lock data directory %s: %w", path, err)
	}
	// What stands in the file is for people; the lock is the kernel's.
	err = f.Truncate(0)
	if err == nil {
		_, err = f.WriteAt(fmt.Appendf(nil, "pid %d\n", os.Getpid()), 0)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("lock data directory: %w", err), f.Close())
	}
	return f, nil
}

// Close releases the lock.
func (d *Dir) Close() error { return d.lock.Close() }

// Path returns the path of the directory.
func (d *Dir) Path() string { return d.path }

// IngesterDir is the folder of the ingester's tenants.
func (d *Dir) IngesterDir() string { return filepath.Join(d.path, "ingester") }

// write replaces a small file durably.
func (d *Dir) write(name string, v any) error {
	return fsutil.WriteJSON(filepath.Join(d.path, name), v)
}
