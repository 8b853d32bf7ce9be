package alertmanager

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/ruler/alertmanager/state"
	"github.com/duramendb/duramen/tenant"
)

const fileSuffix = ".json"

// listFiles returns the tenants that have a local copy.
func (m *Manager) listFiles(ctx context.Context) (ids []string) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	files, err := access(ctx, newDevice(), func() ([]fs.DirEntry, error) { return os.ReadDir(m.opts.Dir) })
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		m.diskFailed("", err)
	}
	for _, file := range files {
		if id, ok := strings.CutSuffix(file.Name(), fileSuffix); ok && tenant.ValidateID(id) == nil {
			ids = append(ids, id)
		}
	}
	return ids
}

func (t *Tenant) file() string { return filepath.Join(t.m.opts.Dir, t.id+fileSuffix) }

// accessFile runs an operation on the local copy. After a failure, it logs the error and schedules a write.
func (t *Tenant) accessFile(ctx context.Context, operation func() error) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	err := t.disk.do(ctx, operation)
	if err != nil {
		t.m.diskFailed(t.id, err)
		t.mu.Lock()
		defer t.mu.Unlock()
		t.diskOutdated = true
		t.scheduleSave(retryDelay)
	}
	return err
}

// readFile merges the local copy, unless that has already happened.
func (t *Tenant) readFile() error {
	if t.fileRead {
		return nil
	}
	var local state.State
	err := fsutil.ReadJSON(t.file(), &local)
	if err == nil && local.Version != state.Version {
		err = fmt.Errorf("%w: %s has the format version %d", fsutil.ErrCorrupt, t.file(), local.Version)
	}
	missing := errors.Is(err, fs.ErrNotExist)
	t.fileRead = err == nil || missing || errors.Is(err, fsutil.ErrCorrupt)

	t.mu.Lock()
	defer t.mu.Unlock()
	t.onDisk = !missing
	switch {
	case missing:
		return nil
	case err != nil:
		return err
	case t.seenCopy.IsZero() || !local.SavedAt.After(t.seenCopy):
		local = t.withoutOutdated(local)
	}
	t.mergeUnverified(local)
	return nil
}

// writeFile updates the local copy. It removes the file if the state is not worth saving.
func (t *Tenant) writeFile() error {
	// The file may hold the only copy of a change.
	if err := t.readFile(); err != nil {
		return err
	}
	t.mu.Lock()
	local, keep := t.snapshot(), t.worthSaving()
	t.diskOutdated = false
	t.onDisk = t.onDisk || keep
	t.mu.Unlock()

	if !keep {
		return t.removeFile()
	}
	if err := t.m.prepareDir(); err != nil {
		return err
	}
	return fsutil.WriteJSON(t.file(), local)
}

func (t *Tenant) removeFile() error {
	if !t.fileRead {
		return errors.New("the local copy has not been read yet")
	}
	err := fsutil.Remove(t.file())
	t.mu.Lock()
	defer t.mu.Unlock()
	t.onDisk = t.onDisk && err != nil
	return err
}

func (m *Manager) prepareDir() error {
	if fsutil.Exists(m.opts.Dir) {
		return nil
	}
	if err := os.MkdirAll(m.opts.Dir, 0o700); err != nil { // Configurations contain secrets.
		return fmt.Errorf("create directory: %w", err)
	}
	return fsutil.SyncDir(filepath.Dir(m.opts.Dir))
}
