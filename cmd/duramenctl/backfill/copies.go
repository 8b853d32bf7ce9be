package backfill

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/block"
)

// dropCopies keeps one block with each ULID. If the copies of a block differ, it drops all of them and records a
// problem, because only the operator knows which copy is right.
func (f *localBlocks) dropCopies() {
	byID, unique := map[ulid.ULID]localBlock{}, f.blocks[:0]
	differing := map[ulid.ULID]bool{}
	for _, l := range f.blocks {
		if first, seen := byID[l.ULID]; !seen {
			byID[l.ULID] = l
			unique = append(unique, l)
		} else if err := checkCopy(first, l); err != nil {
			differing[l.ULID] = true
			f.problems = append(f.problems, fmt.Errorf("%s and %s were not uploaded: %w", first.dir, l.dir, err))
		}
	}
	f.blocks = slices.DeleteFunc(unique, func(l localBlock) bool { return differing[l.ULID] })
}

// checkCopy returns an error unless both blocks have the same series and samples.
func checkCopy(first, second localBlock) error {
	if first.dir == second.dir {
		return nil
	}
	if err := second.checkTombstones(); err != nil {
		return err
	}
	firstSum, firstErr := hashData(first.dir)
	secondSum, secondErr := hashData(second.dir)
	if err := errors.Join(firstErr, secondErr); err != nil {
		return err
	}
	if firstSum != secondSum || !maps.Equal(first.externalLabels(nil), second.externalLabels(nil)) {
		return errors.New("the blocks have one ULID but different content; upload one, and then the other with -as-new")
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
