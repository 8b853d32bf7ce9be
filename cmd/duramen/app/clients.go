package app

import (
	"net/http"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/distributor/replication"
	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/httpserver"
	"github.com/duramendb/duramen/internal/memory"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/querier/storage/fanout"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/locallimits"
	"github.com/duramendb/duramen/storegateway"
)

// buildReplicator builds the replicator, through which a distributor in a cluster writes to the
// ingesters.
func buildReplicator(a *App) (*service.Service, error) {
	a.pushClient = rpc.NewClient(a.peers)
	a.onClose(a.pushClient.Close)
	peers := pushPeers{client: a.pushClient, self: a.ring.Identity()}
	if a.ingester != nil {
		peers.local = rpc.NewLocal(a.localPusher(), a.localIngester(), a.logger("push"))
		a.onClose(peers.local.Close)
	}
	cfg := replication.DefaultConfig()
	cfg.SeriesCacheBytes = a.memory.Bytes(memory.SeriesCache)
	cfg.MaxInflightBytes = a.memory.Bytes(memory.Replication)
	a.replicator = replication.New(cfg, a.ring, peers, locallimits.ForShards(a.limits, a.ring), a.now, a.reg)
	return service.NewService("replicator", service.Phases{
		Stopping: func(error) error { return a.replicator.Close() },
	}), nil
}

// pushPeers provides the write connection to each ingester of the ring. It calls the local ingester
// directly.
type pushPeers struct {
	client *rpc.Client
	self   string
	local  *rpc.Local // nil without an ingester
}

func (p pushPeers) Peer(m ring.Member) replication.Peer {
	if p.local != nil && m.Identity() == p.self {
		return p.local
	}
	return p.client.Peer(m.Address, m.Identity())
}

// buildFanout builds the client that sends a querier's read requests to the ingesters of the
// cluster and merges their responses.
func buildFanout(a *App) (*service.Service, error) {
	members := readMembers{client: rpc.NewReadClient(a.peers, a.reg), peers: a.peers, self: a.ring.Identity()}
	if a.ingester != nil {
		members.local = rpc.NewLocalReader(rpc.Admitted(a.ingester, a.localIngester()))
	}
	a.fanout = fanout.New(a.peerSync, members, a.cfg.Ring.InstanceZone, a.now, a.logger("fanout"), a.reg)
	a.fanout.Shards = locallimits.ForShards(a.limits, a.ring)
	a.onClose(a.fanout.Close)
	return nil, nil
}

// readMembers provides a client for querying each ingester in the ring. The client for the ingester
// in this process uses function calls instead of the network.
type readMembers struct {
	client *rpc.ReadClient
	peers  *grpcpool.Pool
	self   string
	local  *rpc.LocalReader // nil without an ingester
}

func (r readMembers) Member(m ring.Member) fanout.Member {
	if r.local != nil && m.Identity() == r.self {
		return r.local
	}
	return r.client.Reader(m.Address, m.Identity())
}

// Failing implements fanout.Members.
func (r readMembers) Failing(m ring.Member) bool {
	return (r.local == nil || m.Identity() != r.self) && r.peers.Failing(m.Address)
}

// buildStoreGatewayClient makes the querier read blocks through the store-gateways of the ring.
func buildStoreGatewayClient(a *App) (*service.Service, error) {
	members := storegateway.RingMembers(a.ring.Ring)
	a.storeGatewayClient = storegateway.NewClient(members, a.peers, a.logger("gateway"), a.reg)
	a.reader = reader.New(a.storeGatewayClient)
	return nil, nil
}

// buildStoreGatewayServer builds the server that reads blocks on behalf of queriers.
func buildStoreGatewayServer(a *App) (*service.Service, error) {
	a.storeGatewayServer = storegateway.NewServer(a.store.Source, a.now, a.logger("gateway"), a.reg)
	return nil, nil
}

// serveStoreGatewayStatus serves GET /store-gateway/status. It reports the state of the
// store-gateway server and client, if this process has them.
func (a *App) serveStoreGatewayStatus(w http.ResponseWriter, _ *http.Request) {
	var response struct {
		// Calls lists the calls that this store-gateway is serving.
		Calls []storegateway.Call `json:"calls,omitempty"`
		// Members lists the store-gateways that this querier uses.
		Members []storegateway.MemberState `json:"members,omitempty"`
		// Local is true if this querier reads blocks itself and uses no store-gateway.
		Local bool `json:"local,omitempty"`
	}
	if a.storeGatewayServer != nil {
		response.Calls = a.storeGatewayServer.Calls()
	}
	if a.storeGatewayClient != nil {
		response.Members = a.storeGatewayClient.States()
	}
	response.Local = a.storeGatewayClient == nil && a.cfg.hasRole(roleQuerier)
	httpserver.WriteIndentedJSON(w, http.StatusOK, response)
}
