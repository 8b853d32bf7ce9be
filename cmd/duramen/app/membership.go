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
func buildDisk(a *App) (_ *service.Service, err error) {
	markerDir := cmp.Or(a.cfg.Ring.MarkerDir, os.TempDir())
	if a.disk, err = membership.OpenDisk(a.dataDir, markerDir, a.bootID()); err != nil {
		return nil, err
	}
	a.onClose(func() error { return a.disk.Close(a.ingester != nil && a.ingester.StoppedCleanly()) })
	return nil, nil
}

// bootID returns the kernel's boot ID, which changes at every reboot, or "" if it is unavailable.
func (a *App) bootID() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // The file exists only on Linux.
	return cmp.Or(a.host.BootID, strings.TrimSpace(string(id)))
}

// buildIngesterMembership builds the service that makes an ingester ACTIVE, and that handles its
// scale-down. It starts after the gRPC server, and stops before all other services.
func buildIngesterMembership(a *App) (_ *service.Service, err error) {
	a.membership, err = membership.New(membership.Options{
		Instance: a.instanceID,
		Zone:     a.cfg.Ring.InstanceZone,
		Factor:   a.cfg.Ring.ClusterFactor(),
		Disk:     a.disk,
		Ingester: a.ingester,
		Bucket:   a.guardedBucket,
		Node:     a.ring,
		Peers:    a.peerSync,
		Members:  a.members,
		Now:      a.now,
		Log:      a.logger("membership"),
	})
	if err != nil {
		return nil, err
	}
	return a.membership.Service(), nil
}

// buildReservation builds the service that records a single node in the bucket.
func buildReservation(a *App) (_ *service.Service, err error) {
	if a.reservation, err = membership.NewReservation(a.dataDir, a.guardedBucket, a.logger("membership")); err != nil {
		return nil, err
	}
	a.watch("single node", a.reservation.Check)
	return service.NewService("single node", service.Phases{Running: a.reservation.Run}), nil
}

// localIngester implements rpc.Self.
type localIngester struct {
	*membership.Disk
	node *gossip.Node
}

func (a *App) localIngester() localIngester { return localIngester{a.disk, a.ring} }

func (l localIngester) Identity() string { return l.node.Identity() }

// CheckWrite also rejects the writes to a running copy of the disk, which queries do not reach.
func (l localIngester) CheckWrite(epoch uint64) error {
	if l.node.Suspended() {
		return errkind.New(errkind.Unavailable, "another process has the instance ID of this ingester")
	}
	return l.Disk.CheckWrite(epoch)
}

// buildSharedBucket builds the service that detects that this member uses a copy of the cluster's bucket.
func buildSharedBucket(a *App) (*service.Service, error) {
	a.sharedBucket = &membership.SharedBucketCheck{Bucket: a.guardedBucket, Node: a.ring, Since: a.now()}
	a.watch("shared bucket", a.sharedBucket.Problem)
	return service.NewService("shared bucket", service.Phases{Running: a.sharedBucket.Run}), nil
}
