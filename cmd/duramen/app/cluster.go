package app

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/chunkstore/storegateway"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/ingester/membership"
	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/datadir"
	"github.com/duramendb/duramen/internal/grpcpool"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/instance"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/ring/peersync"
)

// buildRing makes this process a member of the cluster. From its start it is seen as JOINING; see buildMembership.
func buildRing(a *App) (*service.Service, error) {
	hostname, _ := os.Hostname() // without one the setting is asked for
	listen := a.cfg.Server.GRPCListenAddress
	id, err := instance.ID(a.cfg.Ring.InstanceID, hostname, listen, a.dataDir.StorageID())
	if err != nil {
		return nil, err
	}
	if a.cfg.hasRole(roleIngester) {
		if err := a.dataDir.CheckZoneOrdinal(a.cfg.Ring.InstanceZone, gossip.OrdinalFromID(id), ingester.UnshippedOnDisk); err != nil {
			return nil, err
		}
	}
	self := gossip.Instance{
		ID: id, Zone: a.cfg.Ring.InstanceZone, StorageID: a.dataDir.StorageID(), Version: a.build.Version,
	}
	self.Address, self.HTTPAddress = a.addresses()
	self.Roles = a.cfg.ringRoles()
	cfg := a.cfg.Memberlist
	cfg.Clock = a.clock
	if a.cfg.hasRole(roleIngester) {
		cfg.NewClusterID, self.BootID = a.newClusterID, a.bootID()
	}
	rings := a.cfg.Ring.Config
	rings.OutOfOrderWindow = a.cfg.Limits.OutOfOrderWindow
	a.ring, err = gossip.New(cfg, rings, self, filepath.Join(a.dataDir.Path(), "ring"), time.Now,
		a.logger("ring"), a.reg)
	if err != nil {
		return nil, err
	}
	if a.manifests != nil {
		a.manifests.OnChange(a.ring.AnnounceManifest)
		a.ring.OnManifest(a.manifests.NoteVersion)
	}
	a.instanceID = id
	return a.ring.Service(), nil
}

// addresses returns the addresses of both listeners as other members reach them, by the ports of the settings until they listen: the
// system may choose others.
func (a *App) addresses() (address, httpAddress string) {
	httpAddress = instance.AdvertisedAddress("", a.cfg.Server.HTTPListenAddress, portOf(cmp.Or(a.http.Address(), a.cfg.Server.HTTPListenAddress)))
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
	_, port, _ := net.SplitHostPort(address) // validated
	return port
}

func (a *App) checkRing(context.Context) error {
	var errs []error
	for _, text := range a.ring.Problems() {
		errs = append(errs, errors.New(text))
	}
	return errors.Join(errs...)
}

// buildMembership announces this process as ACTIVE when all its other parts run, and comes last for that.
func buildMembership(a *App) (*service.Service, error) {
	return service.NewService("membership", service.Phases{
		Starting: a.join,
		Stopping: func(error) error {
			a.ring.Update(func(m *ring.Member) {
				if !m.Has(ring.RoleIngester) {
					m.State = ring.Leaving // the others turn to another one of its role
				}
				// An ingester stays as it is, and others go on with its rules at once.
				m.Roles = slices.DeleteFunc(slices.Clone(m.Roles), func(r ring.Role) bool { return r == ring.RoleRuler })
			})
			return nil
		},
	}), nil
}

// buildIngesterMembership makes an ingester say how far it has shipped, and leave when it is told to. It starts when the
// member is ACTIVE and stops first of all.
func buildIngesterMembership(a *App) (*service.Service, error) {
	a.membership = membership.New(a.dataDir.Path(), a.ingester, a.ring, func() error { return a.dataDir.SetZoneOrdinal(nil) }, time.Now,
		a.logger("membership"))
	if err := a.membership.LoadPrepared(); err != nil {
		return nil, err
	}
	return a.membership.Service(), nil
}

// join waits until this member has its place among the others.
func (a *App) join(ctx context.Context) error {
	address, httpAddress := a.addresses()
	a.ring.Update(func(m *ring.Member) { m.Address, m.HTTPAddress = address, httpAddress }) // which fills in a missing host
	if err := a.ring.Activate(ctx); err != nil {
		return err
	}
	self := a.ring.Self()
	if self.Has(ring.RoleIngester) {
		if err := a.dataDir.SetZoneOrdinal(&datadir.ZoneOrdinal{Zone: self.Zone, Ordinal: self.Ordinal}); err != nil {
			return err
		}
	}
	a.log.Info("member of the cluster", "instance", self.ID, "zone", a.ring.Ring().ZoneOf(self), "ordinal", self.Ordinal,
		"address", self.Address, "replication_factor", a.ring.Ring().RF())
	return nil
}

// notActive says why this member is not to be given work, "" when it is. One that drains still answers queries, and
// load balancers need not know.
func (a *App) notActive() string {
	switch self := a.ring.Self(); self.State {
	case ring.Active, ring.ReadOnly, ring.Joining:
		return a.ring.NotActive()
	default:
		return "the member is " + self.State.String()
	}
}

// buildPeers holds the connections to other members.
func buildPeers(a *App) (_ *service.Service, err error) {
	if a.peers, err = grpcpool.New(a.cfg.GRPCClient, a.logger("peers"), a.reg); err != nil {
		return nil, err
	}
	a.onClose(a.peers.Close)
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

// ringGateways are the store-gateways of the ring.
type ringGateways struct{ node *gossip.Node }

func (g ringGateways) StoreGateways() []storegateway.Member {
	var members []storegateway.Member
	for _, m := range g.node.Ring().Members(ring.RoleStoreGateway) {
		members = append(members, storegateway.Member{ID: m.ID, Address: m.Address})
	}
	return members
}

// bootID names the run of this machine, "" where the system does not tell, or when every sample is on disk before it is
// acknowledged. With it the ring knows at the next start whether the machine has stopped without writing what came last.
func (a *App) bootID() string {
	if a.cfg.Ingester.WALSync == ingester.SyncCommit {
		return ""
	}
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // on Linux alone
	return strings.TrimSpace(string(id))
}
