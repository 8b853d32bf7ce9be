// Package repo locates the source repository for tests that build binaries from it or read its
// files. Root returns the top-level directory. The lookup fails if the working directory is outside
// the repository.
package repo

import (
	"errors"
	"os"
	"path/filepath"
)

// Root returns the top-level directory of the repository. It searches upward from the working
// directory for a directory that contains tools/go.mod.
func Root() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for {
		if _, err := os.Stat(filepath.Join(dir, "tools", "go.mod")); err == nil {
			return dir, nil
		}
		parent := filepath.Dir(dir)
		if parent == dir {
			return "", errors.New("find repository root: working directory is not inside the repository")
		}
		dir = parent
	}
}
