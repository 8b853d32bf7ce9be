// Package datadir manages the local data directory of a process. Open locks the directory against a
// second process. Dir stores the small files that must survive a restart: the identity of the
// instance, the identity of its bucket, and the clock history. Components manage their own
// subdirectories.
package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/migrate"
)

const (
	lockName     = "lock"
	instanceName = "instance.json"
)

// Dir is the data directory, which holds all local state. This process has exclusive use of it
// until Close.
type Dir struct {
	path string
	lock *os.File

	mu       sync.Mutex // guards instance and its file
	instance instance
}

// Open locks the data directory and loads its unique ID from instance.json. It creates the
// directory and the ID if they do not exist. If another process holds the lock, the error includes
// the PID of that process. The kernel releases the lock when the process exits, even after a crash.
func Open(path string, log *slog.Logger) (*Dir, error) {
	if err := os.MkdirAll(path, 0o755); err != nil {
		return nil, fmt.Errorf("create data directory: %w", err)
	}
	lock, err := lockDir(path)
	if err != nil {
		return nil, err
	}
	d := &Dir{path: path, lock: lock}
	if err := migrate.DataDir(path); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	if err := d.openInstance(log); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// WasUsed reports whether a process has opened the data directory before.
func WasUsed(path string) bool { return fsutil.Exists(filepath.Join(path, instanceName)) }

func lockDir(path string) (*os.File, error) {
	name := filepath.Join(path, lockName)
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return nil, fmt.Errorf("lock data directory: %w", err)
	}

	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		holder, _ := io.ReadAll(io.LimitReader(f, 64)) // The PID is only used in the error message.
		_ = f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			// The file is empty if another program, such as Prometheus, holds the lock.
			pid := cmp.Or(strings.TrimSpace(string(holder)), "pid unknown")
			return nil, fmt.Errorf("data directory %s is in use by another process (%s, lock file %s); stop that "+
				"process or use a different -data-dir", path, pid, name)
		}
		return nil, fmt.Errorf("failed to lock data directory %s: %w", path, err)
	}

	// The PID in the file is only informational. The flock provides the exclusion.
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

// IngesterDir returns the directory that contains the ingester's TSDBs, one per tenant.
func (d *Dir) IngesterDir() string { return filepath.Join(d.path, "ingester") }

// InventoryDir returns the directory that contains the ingester's inventory, with one record per tenant.
func (d *Dir) InventoryDir() string { return filepath.Join(d.path, "inventory") }

// RingDir returns the directory that contains the state of a ring member.
func (d *Dir) RingDir() string { return filepath.Join(d.path, "ring") }

// write durably replaces the named file in the data directory with v, encoded as JSON.
func (d *Dir) write(name string, v any) error {
	return fsutil.WriteJSON(filepath.Join(d.path, name), v)
}
