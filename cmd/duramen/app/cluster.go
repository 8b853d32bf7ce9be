package app

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"slices"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/ingester/membership"
	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/rpc/grpcserver"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/querier/storage/peermanifest"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/instance"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/ring/peersync"
	"github.com/duramendb/duramen/ring/record"
)

// clusterMember connects the process to the other members. On a single node, only members is set.
type clusterMember struct {
	*processCore

	store *objectStore

	members       *memberrpc.Node  // standalone until buildPeers replaces it
	disk          *membership.Disk // nil unless this is an ingester
	ring          *gossip.Node
	instanceID    string
	grpc          *grpcserver.Server
	peers         *grpcpool.Pool
	peerSync      *peersync.Syncer
	peerManifests *peermanifest.Manifests
	sharedBucket  *membership.SharedBucketCheck

	// The distributor signals on these channels that its ring is outdated.
	misdirected, staleRing <-chan struct{}
}

// buildRing creates the gossip node through which this process joins the ring. The process starts
// in the JOINING state, and a later startup step makes it ACTIVE.
func (c *clusterMember) buildRing() (*service.Service, error) {
	var stored *record.Record
	configured := c.cfg.Ring.InstanceID
	if c.disk != nil {
		stored = c.disk.Record()
		// The host name of a container can change, but the instance ID of a disk must not.
		if d := stored.Find(c.dataDir.StorageID()); d != nil {
			configured = cmp.Or(configured, d.Instance)
		}
	} else if err := c.dataDir.CheckWithoutIngester(); err != nil {
		return nil, err
	}
	hostname, _ := os.Hostname() // Without a host name, instance.ID requires ring.instance_id.
	id, err := instance.ID(configured, hostname, c.cfg.Server.GRPCListenAddress, c.dataDir.StorageID())
	if err != nil {
		return nil, err
	}

	self := gossip.Instance{
		ID:        id,
		Roles:     c.cfg.ringRoles(),
		Zone:      c.cfg.Ring.InstanceZone,
		StorageID: c.dataDir.StorageID(),
		Record:    stored,
		Version:   c.build.Version,
		Protocol:  c.build.Protocol,
		Clock:     c.clock,
		Transport: c.host.Gossip,
		LookupIP:  c.host.LookupIP,
	}
	self.Address, self.HTTPAddress = c.addresses()
	c.ring, err = gossip.New(c.cfg.Memberlist, c.cfg.Ring.Config, self, c.dataDir.RingDir(), c.now,
		c.logger("ring"), c.reg)
	if err != nil {
		return nil, err
	}

	if c.store.manifests != nil {
		c.store.manifests.OnChange(c.ring.AnnounceManifest)
		c.ring.OnManifest(c.store.manifests.NoteVersion)
	}
	c.instanceID = id
	c.watch("ring", c.checkRing)
	return c.ring.Service(), nil
}

// addresses returns the gRPC and HTTP addresses that this instance advertises. Once the servers are
// listening, the addresses contain the actual ports. Before that, they contain the configured
// ports, which may be 0 (any free port).
func (c *clusterMember) addresses() (address, httpAddress string) {
	httpAddress = instance.AdvertisedAddress("", c.cfg.Server.HTTPListenAddress,
		portOf(cmp.Or(c.http.Address(), c.cfg.Server.HTTPListenAddress)))
	listen := c.cfg.Server.GRPCListenAddress
	port := portOf(listen)
	if c.grpc != nil {
		port = portOf(c.grpc.Address())
	}
	address = instance.AdvertisedAddress(c.cfg.Ring.InstanceAddr, listen, port)
	if host, _, _ := net.SplitHostPort(address); c.cfg.Ring.InstanceAddr != "" {
		httpAddress = net.JoinHostPort(host, portOf(httpAddress))
	}
	return address, httpAddress
}

func portOf(address string) string {
	_, port, _ := net.SplitHostPort(address) // The configuration has been validated.
	return port
}

// checkRing is the health check of the ring.
func (c *clusterMember) checkRing() error {
	var errs []error
	for _, text := range c.ring.Problems() {
		errs = append(errs, errors.New(text))
	}
	return errors.Join(errs...)
}

// recordedBucket returns the bucket ID that the cluster uses, or "", and a description of its source.
func (c *clusterMember) recordedBucket() (id, by string) {
	if c.ring == nil { // The ring is built after the bucket.
		return "", ""
	}
	return c.ring.Ring().Record().Bucket, "the cluster"
}

// buildMembership builds the service that marks this instance as ACTIVE in the ring. It starts
// after the components that serve requests, so other members never call an instance that is not
// ready.
func (c *clusterMember) buildMembership() (*service.Service, error) {
	return service.NewService("membership", service.Phases{
		Starting: c.join,
		Stopping: func(error) error {
			c.ring.Update(func(m *ring.Member) {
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
func (c *clusterMember) join(ctx context.Context) error {
	address, httpAddress := c.addresses()
	// Update fills in a missing host.
	c.ring.Update(func(m *ring.Member) { m.Address, m.HTTPAddress = address, httpAddress })
	if err := c.ring.Activate(ctx); err != nil {
		return err
	}

	self := c.ring.Self()
	c.log.Info("joined the cluster", "instance", self.ID, "zone", self.Zone, "address", self.Address)
	return nil
}

// notActive returns the reason why this ring member must not receive traffic, or "". A read-only
// ingester counts as active, because it still serves queries.
func (c *clusterMember) notActive() string {
	switch self := c.ring.Self(); self.State {
	case ring.Active, ring.ReadOnly, ring.Joining:
		return c.ring.NotActive()
	default:
		return "this instance's state in the ring is " + self.State.String()
	}
}

// buildPeers builds the gRPC connection pool to the other ring members, the client for requests
// between members, and the service that keeps the connections in sync with the ring.
func (c *clusterMember) buildPeers() (*service.Service, error) {
	if err := c.openPeerPool(); err != nil {
		return nil, err
	}
	c.peerSync = peersync.New(c.instanceID, c.ring, c.peers, rpc.ExchangeMembers)
	c.members = memberrpc.New(c.instanceID, c.ring, c.peers)
	if c.store.manifests != nil {
		c.peerManifests = peermanifest.New(c.store.manifests, c.members, c.store.guardedBucket.Verify,
			c.logger("manifest"), c.reg)
	}
	c.watch(admin.CheckPeers, c.peerSync.CheckPeers)
	c.watch(admin.CheckZones, c.peerSync.CheckZones)
	return service.NewService("peers", service.Phases{Running: func(ctx context.Context) error {
		return c.peerSync.Run(ctx, c.misdirected, c.staleRing)
	}}), nil
}

// openPeerPool creates the pool of gRPC connections to other processes.
func (c *clusterMember) openPeerPool() error {
	keys, err := c.cfg.Memberlist.Keys()
	if err != nil {
		return err
	}
	if c.peers, err = grpcpool.New(c.cfg.GRPCClient, keys, c.logger("peers"), c.reg); err != nil {
		return err
	}
	c.peers.Dial, c.peers.Cluster = c.host.Dial, c.ring.ClusterTag
	c.peers.Zones = c.zonesOf
	c.onClose(c.peers.Close)
	return nil
}

// zonesOf returns the zones of this process and of the ring member at a gRPC address.
func (c *clusterMember) zonesOf(address string) (own, peer string) {
	var newest int64 // The ring can still list an earlier member with the same address.
	for _, m := range c.ring.Ring().All() {
		if m.Address == address && m.Seen >= newest {
			peer, newest = m.Zone, m.Seen
		}
	}
	return c.cfg.Ring.InstanceZone, peer
}

// buildPeerManifests builds the service that lets a member start during a bucket outage without query warnings.
func (c *clusterMember) buildPeerManifests() (*service.Service, error) {
	return c.peerManifests.Service(), nil
}

// buildSharedBucket builds the service that detects that this member uses a copy of the cluster's bucket.
func (c *clusterMember) buildSharedBucket() (*service.Service, error) {
	c.sharedBucket = &membership.SharedBucketCheck{Bucket: c.store.guardedBucket, Node: c.ring, Since: c.now()}
	c.watch("shared bucket", c.sharedBucket.Problem)
	return service.NewService("shared bucket", service.Phases{Running: c.sharedBucket.Run}), nil
}
