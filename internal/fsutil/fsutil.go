// Package fsutil provides local file system helpers that several packages share. WriteFile,
// WriteJSON and Remove update small files so that the change survives a power failure. RequireSpace
// and RequireDescriptors check for free disk space and file descriptors, but do not reserve them.
package fsutil

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/internal/errkind"
)

// WriteFile atomically and durably creates or replaces a file. After a power failure, the file has
// either its complete old content or its complete new content. Calls for the same file must not
// overlap, because they share the temporary file .<name>.tmp.
func WriteFile(name string, data []byte) error { return writeFile(name, data, 0o666) }

// WriteSecret is like WriteFile, but only the owner can read the file.
func WriteSecret(name string, data []byte) error { return writeFile(name, data, 0o600) }

func writeFile(name string, data []byte, mode os.FileMode) error {
	temp := filepath.Join(filepath.Dir(name), "."+filepath.Base(name)+".tmp")
	f, err := os.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, mode)
	if err != nil {
		return err
	}

	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(temp, name)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", name, errors.Join(err, os.Remove(temp)))
	}

	return SyncDir(filepath.Dir(name))
}

// WriteJSON encodes v as one line of JSON and stores it with WriteFile.
func WriteJSON(name string, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return WriteFile(name, append(data, '\n'))
}

// ErrCorrupt is wrapped by ReadJSON if a file is not valid JSON. For example, some disks leave an
// empty file after a power failure.
var ErrCorrupt = errors.New("corrupt file")

// ReadJSON decodes a small JSON file into v. The error wraps fs.ErrNotExist if the file is missing,
// and ErrCorrupt if it is not valid JSON. In the latter case, v may be partially modified.
func ReadJSON(name string, v any) error {
	data, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(data, v); err != nil {
		return fmt.Errorf("%w: %s (%d bytes) is not valid JSON: %w", ErrCorrupt, name, len(data), err)
	}
	return nil
}

// Remove durably deletes a file. It returns nil if the file does not exist.
func Remove(name string) error {
	err := os.Remove(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return SyncDir(filepath.Dir(name))
}

// SyncDir fsyncs a directory, so that earlier creations, renames and removals of its files survive
// a power failure.
func SyncDir(name string) error {
	dir, err := os.Open(name)
	if err != nil {
		return err
	}
	if err := errors.Join(dir.Sync(), dir.Close()); err != nil {
		return fmt.Errorf("sync directory %s: %w", name, err)
	}
	return nil
}

// Space returns the free and total bytes of the volume that contains dir. The free bytes are those
// that this process can still write. Errors are classified as errkind.Unavailable.
func Space(dir string) (free, size int64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, errkind.New(errkind.Unavailable, "get free disk space of %s: %w", dir, err)
	}
	blockSize := int64(st.Bsize) //nolint:unconvert // the type differs between platforms

	return int64(st.Bavail) * blockSize, int64(st.Blocks) * blockSize, nil //nolint:gosec // no volume has 2^63 bytes
}

// RequireSpace returns an errkind.Unavailable error unless the volume that contains dir has
// need+reserve bytes free. It reserves nothing, so writers must still handle a full disk.
func RequireSpace(dir string, need, reserve int64) error {
	free, _, err := Space(dir)
	if err == nil && free < need+reserve {
		err = errkind.New(errkind.Unavailable,
			"not enough disk space: the volume of %s has %d bytes free, but about %d are needed and %d must stay free",
			dir, free, need, reserve)
	}
	return err
}
