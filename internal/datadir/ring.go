package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/duramendb/duramen/internal/fsutil"
)

// JoinRing durably records that a cluster member stores samples in the directory. Unlike the files in
// RingDir, this fact cannot be removed without the StorageID.
func (d *Dir) JoinRing() error {
	return d.update("that the ingester has joined the ring", func(i *instance) { i.InRing = &struct{}{} })
}

// CheckWithoutIngester returns an error if a cluster member without an ingester must not use the directory.
// Queries would wait for its samples.
func (d *Dir) CheckWithoutIngester() error {
	if !d.IsInRing() || !d.HoldsSamples() {
		return nil
	}
	return fmt.Errorf("cannot start without the ingester role: data directory %s holds samples that queries would "+
		"miss. Start with the previous -target, POST /ingester/prepare-shutdown, and stop the process", d.path)
}

// LeaveRing durably records that the ingester has uploaded all samples and leaves the ring. The directory
// may then be cleaned, or be used with any position and replication factor.
func (d *Dir) LeaveRing() error {
	return d.update("that the ingester has left the ring", func(i *instance) {
		i.InRing, i.InventoryRecords = nil, 0
	})
}

// RemoveRingState durably turns the directory into that of a single node.
func (d *Dir) RemoveRingState() error {
	err := d.update("that a single node uses the directory", func(i *instance) { i.InRing = nil })
	if err != nil || !fsutil.Exists(d.RingDir()) {
		return err
	}
	return errors.Join(os.RemoveAll(d.RingDir()), fsutil.SyncDir(d.path))
}

// IsInRing reports whether an ingester has joined a ring with the directory, and has not left it.
func (d *Dir) IsInRing() bool { return d.current().InRing != nil }

// HoldsSamples reports whether the ingester has the directory of any tenant. An unreadable directory counts.
func (d *Dir) HoldsSamples() bool {
	entries, err := os.ReadDir(d.IngesterDir())
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return e.IsDir() && e.Name() != "lost+found"
	})
}
