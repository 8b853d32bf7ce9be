package alertmanager

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/internal/fsutil"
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

func (st *storage) file() string { return filepath.Join(st.m.opts.Dir, st.id+fileSuffix) }

// accessFile runs an operation on the local copy. After a failure, it logs the error and schedules a write.
func (st *storage) accessFile(ctx context.Context, operation func() error) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	err := st.disk.do(ctx, operation)
	if err != nil {
		st.m.diskFailed(st.id, err)
		st.mu.Lock()
		defer st.mu.Unlock()
		st.diskOutdated = true
		st.scheduleSave(retryDelay)
	}
	return err
}

// readFile merges the local copy, unless that has already happened.
func (st *storage) readFile() error {
	if st.fileRead {
		return nil
	}
	var local state.State
	err := fsutil.ReadJSON(st.file(), &local)
	if err == nil && local.Version != state.Version {
		err = fmt.Errorf("%w: %s has the format version %d", fsutil.ErrCorrupt, st.file(), local.Version)
	}
	missing := errors.Is(err, fs.ErrNotExist)
	st.fileRead = err == nil || missing || errors.Is(err, fsutil.ErrCorrupt)

	st.mu.Lock()
	defer st.mu.Unlock()
	st.onDisk = !missing
	switch {
	case missing:
		return nil
	case err != nil:
		return err
	case st.seenCopy.IsZero() || !local.SavedAt.After(st.seenCopy):
		local = st.withoutOutdated(local)
	}
	st.mergeUnverified(local)
	return nil
}

// writeFile updates the local copy. It removes the file if the state is not worth saving.
func (st *storage) writeFile() error {
	// The file may hold the only copy of a change.
	if err := st.readFile(); err != nil {
		return err
	}
	st.mu.Lock()
	local, keep := st.snapshot(), st.worthSaving()
	st.diskOutdated = false
	st.onDisk = st.onDisk || keep
	st.mu.Unlock()

	if !keep {
		return st.removeFile()
	}
	if err := st.m.prepareDir(); err != nil {
		return err
	}
	return fsutil.WriteJSON(st.file(), local)
}

func (st *storage) removeFile() error {
	if !st.fileRead {
		return errors.New("the local copy has not been read yet")
	}
	err := fsutil.Remove(st.file())
	st.mu.Lock()
	defer st.mu.Unlock()
	st.onDisk = st.onDisk && err != nil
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
