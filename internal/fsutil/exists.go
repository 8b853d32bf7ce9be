package fsutil

import (
	"errors"
	"io/fs"
	"os"
)

// Exists reports whether a file or directory may exist at path. It returns false only if the path is
// known to be absent, so that an I/O error is never mistaken for a missing file.
func Exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}
