package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/tenant"
)

// Queries skip as many zones as the configured replication factor allows, and a single node reads recent
// samples only from its own disk. Both would miss samples that were written with another setup. Uploading
// the samples is not enough: queries read them from the bucket only after the ingester has left the ring.

// These values of instance.ReplicationFactor are not factors. Release 0.1.0 left the field at 0.
const (
	// AnyFactor marks a new directory, or the directory of an ingester that has left the ring.
	AnyFactor  = -1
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
	}
	if previous == 0 || previous == configured {
		return nil
	}
	return d.checkNoTenants(fmt.Errorf("cannot change the replication factor to %d: data directory %s holds samples "+
		"that were written with %d, and queries would miss them. Start with -ring.replication-factor=%[3]d, POST "+
		"/ingester/prepare-shutdown to all ingesters, and stop them. %s", configured, d.path, previous,
		replicationGuide))
}

// UseForSingleNode records that a single node stores its samples in the directory. It returns an error if
// the directory holds the samples of a cluster member, unless that member was the only ingester.
func (d *Dir) UseForSingleNode(wasOnlyIngester bool) error {
	if d.isOfSingleNode() {
		return nil
	}
	if d.wasClusterMember() && !wasOnlyIngester {
		err := d.checkNoTenants(fmt.Errorf("cannot start as a single node: data directory %s holds the samples of a "+
			"cluster member, and queries would miss those of the other members. Set -memberlist.join, or drain all "+
			"ingesters and then use an empty directory with the same bucket. %s", d.path, replicationGuide))
		if err != nil {
			return err
		}
	}
	return d.SetReplicationFactor(singleNode)
}

// SetReplicationFactor durably records the factor with which the ingester stores samples, or AnyFactor.
func (d *Dir) SetReplicationFactor(factor int) error {
	return d.update("the replication factor", func(i *instance) { i.ReplicationFactor = factor })
}

func (d *Dir) isOfSingleNode() bool {
	recorded := d.current().ReplicationFactor
	return recorded == singleNode || recorded == 0 && !d.wasClusterMember()
}

func (d *Dir) wasClusterMember() bool { return d.IsInRing() || fsutil.Exists(d.RingDir()) }

// checkNoTenants returns conflict if the ingester has the directory of any tenant.
func (d *Dir) checkNoTenants(conflict error) error {
	isTenant := func(e fs.DirEntry) bool { return e.IsDir() && tenant.ValidateID(e.Name()) == nil }
	entries, err := os.ReadDir(d.IngesterDir())
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("list tenants: %w", err)
	case slices.ContainsFunc(entries, isTenant):
		return conflict
	}
	return nil
}
