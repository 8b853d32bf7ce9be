package app

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"strings"

	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/ingester/membership"
	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/datadir"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/instance"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/ring/peersync"
)

// buildRing creates the gossip node through which this process joins the ring. The process starts
// in the JOINING state, and a later startup step makes it ACTIVE.
func buildRing(a *App) (*service.Service, error) {
	hostname, _ := os.Hostname() // Without a host name, instance.ID requires ring.instance_id.
	listen := a.cfg.Server.GRPCListenAddress
	id, err := instance.ID(a.cfg.Ring.InstanceID, hostname, listen, a.dataDir.StorageID())
	if err != nil {
		return nil, err
	}
	if a.cfg.hasRole(roleIngester) {
		err = a.dataDir.CheckZoneOrdinal(a.cfg.Ring.InstanceZone, gossip.OrdinalFromID(id), ingester.UnshippedOnDisk)
	} else {
		err = a.dataDir.CheckWithoutIngester()
	}
	if err != nil {
		return nil, err
	}

	self := gossip.Instance{
		ID:        id,
		Roles:     a.cfg.ringRoles(),
		Zone:      a.cfg.Ring.InstanceZone,
		StorageID: a.dataDir.StorageID(),
		Version:   a.build.Version,
		Features:  a.build.Features(),
		Clock:     a.clock,
		Transport: a.host.Gossip,
		LookupIP:  a.host.LookupIP,
	}
	self.Address, self.HTTPAddress = a.addresses()
	if a.cfg.hasRole(roleIngester) {
		self.NewClusterID = a.newClusterID
		self.BootID = a.bootID()
		self.WasInRing = a.dataDir.NeedsRingState()
	}

	ringCfg := a.cfg.Ring.Config
	ringCfg.OutOfOrderTimeWindow = a.cfg.Limits.OutOfOrderTimeWindow
	a.ring, err = gossip.New(a.cfg.Memberlist, ringCfg, self, a.dataDir.RingDir(), a.now, a.logger("ring"), a.reg)
	if err != nil {
		return nil, err
	}
	if a.cfg.hasRole(roleIngester) {
		if err := a.dataDir.CheckReplicationFactor(a.ring.Ring().RF(), a.savedRing().ReplicationFactor); err != nil {
			return nil, err
		}
	}

	if a.manifests != nil {
		a.manifests.OnChange(a.ring.AnnounceManifest)
		a.ring.OnManifest(a.manifests.NoteVersion)
	}
	a.instanceID = id
	return a.ring.Service(), nil
}

func (a *App) savedRing() gossip.SavedRing {
	return gossip.ReadSavedRing(a.dataDir.RingDir(), a.dataDir.StorageID())
}

// addresses returns the gRPC and HTTP addresses that this instance advertises. Once the servers are
// listening, the addresses contain the actual ports. Before that, they contain the configured
// ports, which may be 0 (any free port).
func (a *App) addresses() (address, httpAddress string) {
	httpAddress = instance.AdvertisedAddress("", a.cfg.Server.HTTPListenAddress,
		portOf(cmp.Or(a.http.Address(), a.cfg.Server.HTTPListenAddress)))
	listen := a.cfg.Server.GRPCListenAddress
	port := portOf(listen)
	if a.grpc != nil {
		port = portOf(a.grpc.Address())
	}
	address = instance.AdvertisedAddress(a.cfg.Ring.InstanceAddr, listen, port)
	if host, _, _ := net.SplitHostPort(address); a.cfg.Ring.InstanceAddr != "" {
		httpAddress = net.JoinHostPort(host, portOf(httpAddress))
	}
	return address, httpAddress
}

func portOf(address string) string {
	_, port, _ := net.SplitHostPort(address) // The configuration has been validated.
	return port
}

// checkRing is the health check of the ring.
func (a *App) checkRing(context.Context) error {
	var errs []error
	for _, text := range a.ring.Problems() {
		errs = append(errs, errors.New(text))
	}
	return errors.Join(errs...)
}

// buildMembership builds the service that marks this instance as ACTIVE in the ring. It starts
// after the components that serve requests, so other members never call an instance that is not
// ready.
func buildMembership(a *App) (*service.Service, error) {
	return service.NewService("membership", service.Phases{
		Starting: a.join,
		Stopping: func(error) error {
			a.ring.Update(func(m *ring.Member) {
				if !m.Has(ring.RoleIngester) {
					m.State = ring.Leaving // Other members switch to another instance with this role.
				}
				// An ingester keeps its state across a restart. Removing the ruler role lets other
				// rulers take over its rule groups immediately.
				m.Roles = slices.DeleteFunc(slices.Clone(m.Roles),
					func(r ring.Role) bool { return r == ring.RoleRuler })
			})
			return nil
		},
	}), nil
}

// buildIngesterMembership builds the service that publishes the ingester's upload progress in the
// ring, so that other members know which samples are in the bucket. The service also handles
// prepare-shutdown requests. It starts after the ingester is ACTIVE in the ring, and it stops
// before all other services.
func buildIngesterMembership(a *App) (*service.Service, error) {
	a.membership = membership.New(a.dataDir.Path(), a.ingester, a.ring, a.dataDir.LeaveRing, a.now,
		a.logger("membership"))
	if err := a.membership.LoadPrepared(); err != nil {
		return nil, err
	}
	return a.membership.Service(), nil
}

// join blocks until this instance is ACTIVE in the ring. An ingester then saves its ring position
// (its zone and its number within the zone) and the replication factor in the data directory.
func (a *App) join(ctx context.Context) error {
	address, httpAddress := a.addresses()
	// Update fills in a missing host.
	a.ring.Update(func(m *ring.Member) { m.Address, m.HTTPAddress = address, httpAddress })
	if err := a.ring.Activate(ctx); err != nil {
		return err
	}

	self := a.ring.Self()
	if self.Has(ring.RoleIngester) {
		if err := a.dataDir.SetZoneOrdinal(&datadir.ZoneOrdinal{Zone: self.Zone, Ordinal: self.Ordinal}); err != nil {
			return err
		}
		if err := a.dataDir.SetReplicationFactor(self.ReplicationFactor); err != nil {
			return err
		}
	}
	a.log.Info("joined the cluster", "instance", self.ID, "zone", a.ring.Ring().ZoneOf(self), "ordinal", self.Ordinal,
		"address", self.Address, "replication_factor", a.ring.Ring().RF())
	return nil
}

// notActive returns the reason why this ring member must not receive traffic, or "". A read-only
// ingester counts as active, because it still serves queries.
func (a *App) notActive() string {
	switch self := a.ring.Self(); self.State {
	case ring.Active, ring.ReadOnly, ring.Joining:
		return a.ring.NotActive()
	default:
		return "this instance's state in the ring is " + self.State.String()
	}
}

// buildPeers builds the gRPC connection pool to the other ring members, the client for requests
// between members, and the service that keeps the connections in sync with the ring.
func buildPeers(a *App) (*service.Service, error) {
	if err := a.openPeerPool(); err != nil {
		return nil, err
	}
	a.peerSync = peersync.New(a.instanceID, a.ring, a.peers, rpc.ExchangeMembers)
	a.members = memberrpc.New(a.instanceID, a.ring, a.peers)
	return service.NewService("peers", service.Phases{Running: func(ctx context.Context) error {
		var misdirected, stale <-chan struct{}
		if a.pushClient != nil {
			misdirected, stale = a.pushClient.WrongIngester(), a.replicator.StaleRing()
		}
		return a.peerSync.Run(ctx, misdirected, stale)
	}}), nil
}

// bootID returns the kernel's boot ID, which changes at every reboot. The ingester uses it to
// detect a host crash, which may have lost WAL writes that were not yet synced to disk.
//
// It returns "" if the ID is unavailable, or is not needed because every commit syncs the WAL.
func (a *App) bootID() string {
	if a.cfg.Ingester.WALSync == ingester.SyncCommit {
		return ""
	}
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // The file exists only on Linux.
	return cmp.Or(a.host.BootID, strings.TrimSpace(string(id)))
}
