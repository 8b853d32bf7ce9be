package ingester

import (
	"fmt"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/fsutil"
)

const (
	// autoMinFreeBytes and autoMinFreeFraction define the minimum free space if
	// -ingester.min-free-bytes is 0: 2 GiB or 5% of the volume, whichever is larger. That leaves
	// room for the work that continues while writes are rejected: a head compaction of a large
	// tenant, a checkpoint, and a rewritten WAL segment.
	autoMinFreeBytes    = 2 << 30
	autoMinFreeFraction = 0.05

	// freeSpaceCacheTTL is how long the result of a check is reused. At 1 GB/s, a volume loses half
	// of autoMinFreeBytes in this time.
	freeSpaceCacheTTL = time.Second

	freeSpaceRetryAfter = 10 * time.Second
)

// freeSpaceGuard rejects writes when the volume is nearly full, so that a WAL write never fails
// with ENOSPC in the middle of a record. Queries continue, and so do block uploads, which are
// needed to free space. It is safe for concurrent use.
type freeSpaceGuard struct {
	root    string
	minFree int64 // in bytes; 0 selects autoMinFreeBytes and autoMinFreeFraction
	now     func() time.Time
	space   func(dir string) (free, size int64, err error)

	mu        sync.Mutex
	checkedAt time.Time
	err       error
}

// newFreeSpaceGuard returns a guard for the volume of root. minFree is in bytes. If it is 0, the
// minimum is 2 GiB or 5% of the volume, whichever is larger.
func newFreeSpaceGuard(root string, minFree uint64, now func() time.Time) *freeSpaceGuard {
	return &freeSpaceGuard{root: root, minFree: int64(minFree), now: now, space: fsutil.Space}
}

// check returns an errkind.Unavailable error if the ingester's disk has too little free space. It
// queries the file system at most once per second.
func (f *freeSpaceGuard) check() error {
	now := f.now()
	f.mu.Lock()
	defer f.mu.Unlock()
	if now.Sub(f.checkedAt).Abs() < freeSpaceCacheTTL {
		return f.err
	}

	free, size, err := f.space(f.root)
	if required := f.requiredFree(size); err == nil && free < required {
		err = unavailable(fmt.Errorf("volume of %s has %d bytes free, writes need at least %d "+
			"(-ingester.min-free-bytes)", f.root, free, required), freeSpaceRetryAfter)
	}
	f.checkedAt, f.err = now, err
	return err
}

// requiredFree returns the minimum free space in bytes for a volume of the given size.
func (f *freeSpaceGuard) requiredFree(size int64) int64 {
	if f.minFree != 0 {
		return f.minFree
	}
	return max(autoMinFreeBytes, int64(autoMinFreeFraction*float64(size)))
}
