package app

import (
	"context"
	"io"
	"net/http"
	"time"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/haaudit"
	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/distributor/ingest/exposition"
	"github.com/duramendb/duramen/distributor/ingest/influx"
	"github.com/duramendb/duramen/distributor/ingest/otlp"
	"github.com/duramendb/duramen/distributor/replication"
	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/protocol/writestatus"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/locallimits"
	"github.com/duramendb/duramen/ruler/rulercluster"
	"github.com/duramendb/duramen/tenant/budget/inflight"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// distributorRole receives writes and passes them to the ingesters. A ruler has a distributor without routes.
type distributorRole struct {
	shared

	ingest   *ingesterRole
	notReady func(context.Context) error

	distributor *distributor.Distributor
	haAuditor   *haaudit.Auditor
	replicator  *replication.Replicator // nil on a single node
}

func (d *distributorRole) buildDistributor() (_ *service.Service, err error) {
	opts := distributor.Options{
		Now:       d.now,
		Clock:     d.clock,
		Clustered: d.ring != nil,
		HAAuditor: d.haAuditor,
		HATracker: hapair.NewTracker(d.members, d.limits, d.accounts, d.reg),
	}
	var push distributor.Pusher = d.ingest.localPusher()
	if d.ring != nil {
		role := ring.RoleDistributor
		if !d.cfg.hasRole(roleDistributor) {
			role = ring.RoleRuler
		}
		push = d.replicator
		opts.Writers = func() int { return len(d.ring.Ring().Members(role)) }
	}
	d.onClose(opts.HATracker.Close)

	cfg := d.cfg.Distributor
	cfg.SeriesCacheBytes = d.memory.Bytes(memory.SeriesCache)
	d.distributor, err = distributor.New(cfg, opts, push, d.limits, d.inflight, d.logger("distributor"), d.reg)
	if err != nil {
		return nil, err
	}
	rulercluster.HandleWriteStatus(d.members, d.distributor.WriteStatus)

	d.watch(admin.CheckWrites, d.distributor.CheckWrites)
	d.watch("write parameters", d.parameters.Check)
	for _, condition := range []string{"merged streams", "unverified retries", "tenant limits"} {
		d.watch(condition, func() error { return d.distributor.CheckEvents(condition) })
	}
	return service.NewService("distributor", service.Phases{Running: d.watchReadiness}), nil
}

// watchReadiness checks the readiness of the process periodically, until ctx is done, and reports
// each successful check to the distributor. The distributor uses this to measure how long it has
// been able to accept writes. It cannot rely on failed writes to detect downtime, because a load
// balancer sends no writes to a process that is not ready.
func (d *distributorRole) watchReadiness(ctx context.Context) error {
	for {
		interval := time.Second
		if d.notReady(ctx) == nil {
			d.distributor.ObserveReady()
			interval = writestatus.ObserveInterval
		}
		if err := service.Wait(ctx, interval); err != nil {
			return err
		}
	}
}

func (d *distributorRole) buildHAAuditor() (*service.Service, error) {
	d.haAuditor = haaudit.New(haaudit.ProbeIngesters(d.members), d.limits, d.accounts, d.logger("ha"), d.reg)
	hapair.HandleLosses(d.members, d.haAuditor.Losses)
	d.watch("ha pairs", d.haAuditor.Check)
	return service.NewService("ha pairs", service.Phases{Running: d.haAuditor.Run}), nil
}

// writeRoutes returns the routes of the distributor, in all protocols.
func (d *distributorRole) writeRoutes() (table []route) {
	add := func(methods string, handler http.Handler, writeError httpserver.ErrorWriter, paths ...string) {
		for _, path := range paths {
			r := newRoute(methods, path, d.writeAccess, handler).WithBodyLimit(inflight.Streamed)
			r.WriteError = writeError
			table = append(table, r)
		}
	}

	add("POST GET", acceptProbes(d.distributor.Handler()), nil,
		"/api/v1/push", "/api/v1/write", "/api/prom/push", apiPrefix+"/api/v1/write")

	add("POST", exposition.ImportHandler(d.distributor), nil,
		"/api/v1/import/prometheus", apiPrefix+"/api/v1/import/prometheus")

	receiver := otlp.NewReceiver(d.distributor, d.limits)
	add("POST", receiver, otlp.WriteHTTPError, "/v1/metrics", "/otlp/v1/metrics", "/opentelemetry/v1/metrics",
		"/api/v1/otlp/v1/metrics", apiPrefix+"/api/v1/otlp/v1/metrics")
	add("POST", handlerFunc(receiver.ServeGRPC), otlp.WriteGRPCError, otlp.GRPCPath)
	return append(table, influx.Routes(d.distributor, d.limits, d.writeAccess, d.reg)...)
}

// acceptProbes wraps the push handler so that GET requests receive status 200. Some remote-write
// clients probe the URL before they write, and treat any other status as an error.
func acceptProbes(push http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			push.ServeHTTP(w, r)
			return
		}
		// A write error means that the client has disconnected.
		_, _ = io.WriteString(w, "this is the remote-write endpoint; send samples with POST\n")
	})
}

// buildReplicator builds the replicator, through which a distributor in a cluster writes to the
// ingesters.
func (d *distributorRole) buildReplicator() (*service.Service, error) {
	client := rpc.NewClient(d.peers)
	d.onClose(client.Close)
	peers := pushPeers{client: client, self: d.ring.Identity()}
	if d.ingest.ingester != nil {
		peers.local = rpc.NewLocal(d.ingest.localPusher(), d.localIngester(), d.logger("push"))
		d.onClose(peers.local.Close)
	}
	cfg := replication.DefaultConfig()
	cfg.SeriesCacheBytes = d.memory.Bytes(memory.SeriesCache)
	cfg.MaxInflightBytes = d.memory.Bytes(memory.Replication)
	d.replicator = replication.New(cfg, d.ring, peers, locallimits.ForShards(d.limits, d.ring), d.now, d.reg)
	d.misdirected, d.staleRing = client.WrongIngester(), d.replicator.StaleRing()
	return service.NewService("replicator", service.Phases{
		Stopping: func(error) error { return d.replicator.Close() },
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
