package app

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"slices"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/querier/storage/peermanifest"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/instance"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/ring/peersync"
	"github.com/duramendb/duramen/ring/record"
)

// buildRing creates the gossip node through which this process joins the ring. The process starts
// in the JOINING state, and a later startup step makes it ACTIVE.
func buildRing(a *App) (*service.Service, error) {
	var stored *record.Record
	configured := a.cfg.Ring.InstanceID
	if a.disk != nil {
		stored = a.disk.Record()
		// The host name of a container can change, but the instance ID of a disk must not.
		if d := stored.Find(a.dataDir.StorageID()); d != nil {
			configured = cmp.Or(configured, d.Instance)
		}
	} else if err := a.dataDir.CheckWithoutIngester(); err != nil {
		return nil, err
	}
	hostname, _ := os.Hostname() // Without a host name, instance.ID requires ring.instance_id.
	id, err := instance.ID(configured, hostname, a.cfg.Server.GRPCListenAddress, a.dataDir.StorageID())
	if err != nil {
		return nil, err
	}

	self := gossip.Instance{
		ID:        id,
		Roles:     a.cfg.ringRoles(),
		Zone:      a.cfg.Ring.InstanceZone,
		StorageID: a.dataDir.StorageID(),
		Record:    stored,
		Version:   a.build.Version,
		Protocol:  a.build.Protocol,
		Clock:     a.clock,
		Transport: a.host.Gossip,
		LookupIP:  a.host.LookupIP,
	}
	self.Address, self.HTTPAddress = a.addresses()
	a.ring, err = gossip.New(a.cfg.Memberlist, a.cfg.Ring.Config, self, a.dataDir.RingDir(), a.now,
		a.logger("ring"), a.reg)
	if err != nil {
		return nil, err
	}

	if a.manifests != nil {
		a.manifests.OnChange(a.ring.AnnounceManifest)
		a.ring.OnManifest(a.manifests.NoteVersion)
	}
	a.instanceID = id
	a.watch("ring", a.checkRing)
	return a.ring.Service(), nil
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
func (a *App) checkRing() error {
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

// join announces the addresses of this instance, and makes it ACTIVE unless it is an ingester.
func (a *App) join(ctx context.Context) error {
	address, httpAddress := a.addresses()
	// Update fills in a missing host.
	a.ring.Update(func(m *ring.Member) { m.Address, m.HTTPAddress = address, httpAddress })
	if err := a.ring.Activate(ctx); err != nil {
		return err
	}

	self := a.ring.Self()
	a.log.Info("joined the cluster", "instance", self.ID, "zone", self.Zone, "address", self.Address)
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
	if a.manifests != nil {
		a.peerManifests = peermanifest.New(a.manifests, a.members, a.guardedBucket.Verify, a.logger("manifest"), a.reg)
	}
	a.watch(admin.CheckPeers, a.peerSync.CheckPeers)
	a.watch(admin.CheckZones, a.peerSync.CheckZones)
	return service.NewService("peers", service.Phases{Running: func(ctx context.Context) error {
		var misdirected, stale <-chan struct{}
		if a.pushClient != nil {
			misdirected, stale = a.pushClient.WrongIngester(), a.replicator.StaleRing()
		}
		return a.peerSync.Run(ctx, misdirected, stale)
	}}), nil
}
