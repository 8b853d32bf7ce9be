package backfill

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/block"
)

// dropCopies keeps the first block with each ULID. It records a problem for each other block whose content differs.
func (f *localBlocks) dropCopies() {
	byID, unique := map[ulid.ULID]localBlock{}, f.blocks[:0]
	for _, l := range f.blocks {
		if first, seen := byID[l.ULID]; !seen {
			byID[l.ULID] = l
			unique = append(unique, l)
		} else if err := checkCopy(first, l); err != nil {
			f.problems = append(f.problems, fmt.Errorf("%s was not uploaded: %w", l.dir, err))
		}
	}
	f.blocks = unique
}

// checkCopy returns an error unless both blocks have the same series and samples.
func checkCopy(first, second localBlock) error {
	if first.dir == second.dir {
		return nil
	}
	firstSum, firstErr := hashData(first.dir)
	secondSum, secondErr := hashData(second.dir)
	if err := errors.Join(firstErr, secondErr); err != nil {
		return err
	}
	if firstSum != secondSum || !maps.Equal(first.externalLabels(nil), second.externalLabels(nil)) {
		return fmt.Errorf("%s has the same ULID but other content; upload it separately with -as-new", first.dir)
	}
	return nil
}

// hashData returns a hash of the index and the chunk segments of the block in dir.
func hashData(dir string) (string, error) {
	h := sha256.New()
	for name, next := block.IndexName, 1; ; name, next = block.SegmentName(next), next+1 {
		file, err := os.Open(filepath.Join(dir, name))
		if errors.Is(err, os.ErrNotExist) {
			return string(h.Sum(nil)), nil
		}
		if err != nil {
			return "", err
		}
		_, err = io.Copy(h, file)
		if err := errors.Join(err, file.Close()); err != nil {
			return "", err
		}
	}
}
