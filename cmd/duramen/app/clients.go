package app

import (
	"net/http"
	"os"
	"runtime/debug"
	"time"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/storegateway"
	"github.com/duramendb/duramen/distributor/replication"
	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/grpcpool"
	"github.com/duramendb/duramen/internal/httpserver"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/querier/fanout"
	"github.com/duramendb/duramen/ring"
)

// buildReplicator is what a distributor of a cluster writes to in place of an ingester.
func buildReplicator(a *App) (*service.Service, error) {
	a.pushClient = rpc.NewClient(a.peers)
	a.onClose(a.pushClient.Close)
	peers := pushPeers{client: a.pushClient, self: a.ring.Identity()}
	if a.ingester != nil {
		peers.local = rpc.NewLocal(a.ingester, a.logger("push"))
		a.onClose(peers.local.Close)
	}
	cfg := replication.DefaultConfig()
	cfg.SeriesCacheBytes = a.seriesCacheLimit()
	a.replicator = replication.New(cfg, a.ring, peers, a.limits, time.Now, a.reg)
	return service.NewService("replicator", service.Phases{
		Stopping: func(error) error { return a.replicator.Close() },
	}), nil
}

// pushPeers leads to each ingester of the ring, and to the one of this process without a network.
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

// buildFanout is what a querier of a cluster asks in place of an ingester.
func buildFanout(a *App) (*service.Service, error) {
	members := readMembers{client: rpc.NewReadClient(a.peers, a.reg), peers: a.peers, self: a.ring.Identity()}
	if a.ingester != nil {
		members.local = rpc.NewLocalReader(a.ingester)
	}
	a.fanout = fanout.New(a.peerSync, members, a.cfg.Ring.InstanceZone, time.Now, a.logger("fanout"), a.reg)
	a.onClose(a.fanout.Close)
	return nil, nil
}

// readMembers leads to each ingester of the ring, and to the one of this process without a network.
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

// buildStoreGatewayClient is the querier's side: blocks are read by others.
func buildStoreGatewayClient(a *App) (*service.Service, error) {
	var members storegateway.Members = storegateway.StaticMembers(a.cfg.Querier.StoreGatewayAddresses)
	if a.ring != nil && len(a.cfg.Querier.StoreGatewayAddresses) == 0 {
		members = ringGateways{a.ring}
	}
	if a.peers == nil { // of a list that is fixed
		var err error
		if a.peers, err = grpcpool.New(a.cfg.GRPCClient, a.logger("peers"), a.reg); err != nil {
			return nil, err
		}
		a.onClose(a.peers.Close)
	}
	a.storeGatewayClient = storegateway.NewClient(members, a.peers, a.logger("gateway"), a.reg)
	a.reader = reader.New(a.storeGatewayClient)
	return nil, nil
}

// buildStoreGatewayServer is the other side: blocks are read for others.
func buildStoreGatewayServer(a *App) (*service.Service, error) {
	a.storeGatewayServer = storegateway.NewServer(a.store.Source, time.Now, a.logger("gateway"), a.reg)
	a.limitGoMemory()
	return nil, nil
}

const (
	// memoryOverhead is how much more memory than its budgets a store-gateway is meant to take, in all.
	memoryOverhead = 1.2
	// nonGoBytes is memory of the process that Go's runtime does not count: the program itself.
	nonGoBytes = 32 << 20
)

// limitGoMemory makes the garbage collector work harder before the process grows far beyond its budgets, where it would
// otherwise let garbage grow to the size of what is in use. The environment variable GOMEMLIMIT goes before it. Beside
// another role, whose memory no budget knows, the collector is left alone.
func (a *App) limitGoMemory() {
	if !a.cfg.onlyStoreGateway() || os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	b := a.cfg.Chunkstore.Memory.Budgets()
	limit := int64(memoryOverhead*float64(b.Directories+b.Pages+b.Pool.Bytes)) - nonGoBytes
	before := debug.SetMemoryLimit(max(limit, 2*nonGoBytes))
	a.onClose(func() error {
		debug.SetMemoryLimit(before)
		return nil
	})
}

// serveStoreGatewayStatus shows both sides, as far as this process has them.
func (a *App) serveStoreGatewayStatus(w http.ResponseWriter, _ *http.Request) {
	var answer struct {
		// Calls are those that are open here.
		Calls []storegateway.Call `json:"calls,omitempty"`
		// Members are the store-gateways that this process asks.
		Members []storegateway.MemberState `json:"members,omitempty"`
		// Local says that queries of this process read blocks here, and ask no store-gateway.
		Local bool `json:"local,omitempty"`
	}
	if a.storeGatewayServer != nil {
		answer.Calls = a.storeGatewayServer.Calls()
	}
	if a.storeGatewayClient != nil {
		answer.Members = a.storeGatewayClient.States()
	}
	answer.Local = a.storeGatewayClient == nil && a.cfg.hasRole(roleQuerier)
	httpserver.WriteIndentedJSON(w, http.StatusOK, answer)
}
