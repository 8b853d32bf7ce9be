// Package migrate opens the data directories of earlier format levels. No other package knows their files.
//
// A step is idempotent, and only adds files: a member that meets a peer of the previous release must leave a
// directory with which that release still starts. Objects in the bucket need no steps, because backups keep old
// objects, so their decoders read every format.
package migrate

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/duramendb/duramen/internal/fsutil"
)

// DataDir runs all steps on a locked data directory, before anything else reads it.
func DataDir(path string) error {
	ring := filepath.Join(path, ringDir)
	for _, step := range []struct{ from, to string }{
		{level1Identity, "identity.json"},
		{level1Table, "gossip.json"},
	} {
		if err := copyIfMissing(filepath.Join(ring, step.from), filepath.Join(ring, step.to)); err != nil {
			return fmt.Errorf("migrate data directory %s: %w", path, err)
		}
	}
	return nil
}

func copyIfMissing(from, to string) error {
	if fsutil.Exists(to) {
		return nil
	}
	data, err := os.ReadFile(from)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return fsutil.WriteFile(to, data)
}
