package app

import (
	"cmp"
	"os"
	"strings"

	"github.com/duramendb/duramen/ingester/membership"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring/gossip"
)

// buildDisk loads the membership state of an ingester in a cluster.
func (i *ingesterRole) buildDisk() (_ *service.Service, err error) {
	markerDir := cmp.Or(i.cfg.Ring.MarkerDir, os.TempDir())
	if i.disk, err = membership.OpenDisk(i.dataDir, markerDir, i.bootID()); err != nil {
		return nil, err
	}
	i.onClose(func() error { return i.disk.Close(i.ingester != nil && i.ingester.StoppedCleanly()) })
	return nil, nil
}

// bootID returns the kernel's boot ID, which changes at every reboot, or "" if it is unavailable.
func (i *ingesterRole) bootID() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // The file exists only on Linux.
	return cmp.Or(i.host.BootID, strings.TrimSpace(string(id)))
}

// localIngester implements rpc.Self.
type localIngester struct {
	*membership.Disk
	node *gossip.Node
}

func (c *clusterMember) localIngester() localIngester { return localIngester{c.disk, c.ring} }

func (l localIngester) Identity() string { return l.node.Identity() }

// CheckWrite also rejects the writes to a running copy of the disk, which queries do not reach.
func (l localIngester) CheckWrite(epoch uint64) error {
	if l.node.Suspended() {
		return errkind.New(errkind.Unavailable, "another process has the instance ID of this ingester")
	}
	return l.Disk.CheckWrite(epoch)
}

// buildIngesterMembership builds the service that makes an ingester ACTIVE, and that handles its
// scale-down. It starts after the gRPC server, and stops before all other services.
func (i *ingesterRole) buildIngesterMembership() (_ *service.Service, err error) {
	i.membership, err = membership.New(membership.Options{
		Instance: i.instanceID,
		Zone:     i.cfg.Ring.InstanceZone,
		Factor:   i.cfg.Ring.ClusterFactor(),
		Disk:     i.disk,
		Ingester: i.ingester,
		Bucket:   i.guardedBucket,
		Node:     i.ring,
		Peers:    i.peerSync,
		Members:  i.members,
		Now:      i.now,
		Log:      i.logger("membership"),
	})
	if err != nil {
		return nil, err
	}
	return i.membership.Service(), nil
}

// buildReservation builds the service that records a single node in the bucket.
func (i *ingesterRole) buildReservation() (_ *service.Service, err error) {
	if i.reservation, err = membership.NewReservation(i.dataDir, i.guardedBucket, i.logger("membership")); err != nil {
		return nil, err
	}
	i.watch("single node", i.reservation.Check)
	return service.NewService("single node", service.Phases{Running: i.reservation.Run}), nil
}
