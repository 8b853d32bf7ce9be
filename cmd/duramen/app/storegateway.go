package app

import (
	"cmp"
	"net/http"
	"path/filepath"

	"github.com/duramendb/duramen/bucket/backend"
	"github.com/duramendb/duramen/chunkstore/bucketstore"
	"github.com/duramendb/duramen/chunkstore/cache"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/storegateway"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// gatewayRole reads blocks from the bucket, directly or through the store-gateways of the ring.
type gatewayRole struct {
	shared

	blockStore         *bucketstore.Store
	reader             *reader.Reader // reads through blockStore or through storeGatewayClient
	storeGatewayClient *storegateway.Client
	storeGatewayServer *storegateway.Server
}

func (g *gatewayRole) buildStore() (_ *service.Service, err error) {
	opts := bucketstore.Options{
		Dir:                 filepath.Join(g.dataDir.Path(), "chunkstore"),
		MinFreeBytes:        diskCacheMinFree(&g.cfg, g.dataDir.Path()),
		LocalBucket:         g.cfg.Bucket.Backend == backend.Filesystem,
		DirectoryCacheBytes: g.memory.Bytes(memory.IndexDirectories),
		PageCacheBytes:      g.memory.Bytes(memory.IndexPages),
		ChunkBufferBytes:    g.memory.Bytes(memory.ChunkBuffers),
	}
	cfg := g.cfg.Chunkstore
	if cfg.DiskCache.MaxBytes == cache.AutoDiskBytes && opts.LocalBucket {
		cfg.DiskCache.MaxBytes = 0 // Caching a bucket that is on a local disk has no benefit.
	}

	g.blockStore, err = bucketstore.Open(cfg, opts, g.guardedBucket, g.manifests, g.limits, g.now,
		g.logger("chunkstore"), g.reg)
	if err != nil {
		return nil, err
	}
	g.onClose(g.blockStore.Close)
	g.reader = g.blockStore.Reader
	return nil, nil
}

// diskCacheMinFree returns the number of bytes that the disk cache must leave free on its volume.
// The ingester rejects writes below a certain amount of free space. The result is twice that
// amount, so that the cache shrinks before writes fail.
func diskCacheMinFree(cfg *Config, dataDir string) int64 {
	// The ingester's default threshold of several GiB applies only if this process runs an
	// ingester.
	if !cfg.hasRole(roleIngester) {
		return 2 * int64(cfg.Ingester.MinFreeBytes)
	}
	return compactorMinFree(cmp.Or(cfg.Chunkstore.DiskCache.Dir, dataDir), cfg.Ingester.MinFreeBytes)
}

// buildStoreGatewayClient makes the querier read blocks through the store-gateways of the ring.
func (g *gatewayRole) buildStoreGatewayClient() (*service.Service, error) {
	members := storegateway.RingMembers(g.ring.Ring)
	g.storeGatewayClient = storegateway.NewClient(members, g.peers, g.logger("gateway"), g.reg)
	g.reader = reader.New(g.storeGatewayClient)
	return nil, nil
}

// buildStoreGatewayServer builds the server that reads blocks on behalf of queriers.
func (g *gatewayRole) buildStoreGatewayServer() (*service.Service, error) {
	g.storeGatewayServer = storegateway.NewServer(g.blockStore.Source, g.now, g.logger("gateway"), g.reg)
	return nil, nil
}

// serveStoreGatewayStatus serves GET /store-gateway/status. It reports the state of the
// store-gateway server and client, if this process has them.
func (g *gatewayRole) serveStoreGatewayStatus(w http.ResponseWriter, _ *http.Request) {
	var response struct {
		// Calls lists the calls that this store-gateway is serving.
		Calls []storegateway.Call `json:"calls,omitempty"`
		// Members lists the store-gateways that this querier uses.
		Members []storegateway.MemberState `json:"members,omitempty"`
		// Local is true if this querier reads blocks itself and uses no store-gateway.
		Local bool `json:"local,omitempty"`
	}
	if g.storeGatewayServer != nil {
		response.Calls = g.storeGatewayServer.Calls()
	}
	if g.storeGatewayClient != nil {
		response.Members = g.storeGatewayClient.States()
	}
	response.Local = g.storeGatewayClient == nil && g.cfg.hasRole(roleQuerier)
	httpserver.WriteIndentedJSON(w, http.StatusOK, response)
}
