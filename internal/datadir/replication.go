package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/duramendb/duramen/internal/fsutil"
)

// Queries skip as many zones as the configured replication factor allows, and a single node reads recent
// samples only from its own disk. Both would miss samples that were written with another setup. Uploading
// the samples is not enough: queries read them from the bucket only after the ingester has left the ring.

// These values of instance.ReplicationFactor are not factors. The field is 0 after release 0.1.0, or
// after the file was lost.
const (
	// anyFactor marks a new directory, or the directory of an ingester that has left the ring.
	anyFactor  = -1
	singleNode = -2
)

const replicationGuide = "See docs/how-to/change-replication.md"

// CheckReplicationFactor returns an error if a cluster member must not use the directory, because its
// samples were written with another replication factor. inRing is the factor in the directory's saved
// ring entry, or 0. It applies if SetReplicationFactor has recorded none.
func (d *Dir) CheckReplicationFactor(configured, inRing int) error {
	previous := inRing
	switch recorded := d.current().ReplicationFactor; {
	case recorded > 0:
		previous = recorded
	case d.isOfSingleNode():
		previous = 1
		// The member is about to create RingDir, which would hide this fact.
		if err := d.SetReplicationFactor(singleNode); err != nil {
			return err
		}
	}
	if previous == 0 || previous == configured || !d.holdsSamples() {
		return nil
	}
	return fmt.Errorf("cannot change the replication factor to %d: data directory %s holds samples "+
		"that were written with %d, and queries would miss them. Start with -ring.replication-factor=%[3]d, POST "+
		"/ingester/prepare-shutdown to all ingesters, and stop them. %s", configured, d.path, previous,
		replicationGuide)
}

// UseForSingleNode records that a single node stores its samples in the directory. It returns an error if
// the directory holds the samples of a cluster member, unless that member was the only ingester.
func (d *Dir) UseForSingleNode(wasOnlyIngester bool) error {
	if d.isOfSingleNode() {
		return nil
	}
	if d.wasClusterMember() && !wasOnlyIngester && d.holdsSamples() {
		return fmt.Errorf("cannot start as a single node: data directory %s holds the samples of a "+
			"cluster member, and queries would miss those of the other members. Set -memberlist.join, or drain all "+
			"ingesters and then use an empty directory with the same bucket. %s", d.path, replicationGuide)
	}
	return d.SetReplicationFactor(singleNode)
}

// SetReplicationFactor durably records the factor with which the ingester stores samples.
func (d *Dir) SetReplicationFactor(factor int) error {
	return d.update("the replication factor", func(i *instance) { i.ReplicationFactor = factor })
}

// CheckWithoutIngester returns an error if a cluster member without an ingester must not use the directory.
// Its ring entry would replace the entry through which queries find the samples.
func (d *Dir) CheckWithoutIngester() error {
	if !d.isInRing() || !d.holdsSamples() {
		return nil
	}
	return fmt.Errorf("cannot start without the ingester role: data directory %s holds samples that queries would "+
		"miss. Start with the previous -target, POST /ingester/prepare-shutdown, and stop the process", d.path)
}

// LeaveRing durably records that the ingester has uploaded all samples and leaves the ring. The directory
// may then be cleaned, or be used with any position and replication factor.
func (d *Dir) LeaveRing() error {
	return d.update("that the ingester has left the ring", func(i *instance) {
		i.ZoneOrdinal, i.ReplicationFactor, i.InventoryRecords = nil, anyFactor, 0
	})
}

// NeedsRingState reports whether queries depend on the files in RingDir. After an ingester has left, those
// files record which of its samples must be read from the bucket.
func (d *Dir) NeedsRingState() bool { return d.isInRing() || !d.isOfSingleNode() && d.holdsSamples() }

func (d *Dir) isInRing() bool { return d.current().ZoneOrdinal != nil }

func (d *Dir) isOfSingleNode() bool {
	recorded := d.current().ReplicationFactor
	return recorded == singleNode || recorded == 0 && !d.wasClusterMember()
}

func (d *Dir) wasClusterMember() bool { return d.isInRing() || fsutil.Exists(d.RingDir()) }

// holdsSamples reports whether the ingester has the directory of any tenant. An unreadable directory counts.
func (d *Dir) holdsSamples() bool {
	entries, err := os.ReadDir(d.IngesterDir())
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return e.IsDir() && e.Name() != "lost+found"
	})
}
