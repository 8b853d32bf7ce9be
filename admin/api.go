// Package admin serves the cluster-wide status APIs: health, upgrades, tenant usage, blocks and
// running queries. A request to any instance collects the status of all relevant ring members through
// ring/memberrpc. A member that does not respond is listed in the response and does not fail the
// request.
//
// New returns the API, whose methods are the handlers. The route table in cmd/duramen/app assigns
// their paths and permissions.
package admin

import (
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/admin/datahealth"
	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/compactor/packestimate"
	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/ring/peersync"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// Process describes the running Duramen process to the status API: its instance ID and the
// components, such as the ingester, whose status is reported. A component is nil if the process
// does not run it.
type Process struct {
	Version   string
	Roles     []ring.Role
	StartTime time.Time
	DataDir   string
	// FailureDomain is what the placement of the zones keeps apart.
	FailureDomain ring.FailureDomain
	// MemoryLimit is the memory limit of the process, in bytes.
	MemoryLimit int64
	// DeletionDelay is how long a block stays in the bucket after its removal from the manifest.
	DeletionDelay time.Duration
	// HTTPAddress returns the advertised address of the HTTP server.
	HTTPAddress func() string
	// FiringAlerts returns the names of the self-monitoring alerts that are firing.
	FiringAlerts func() []string

	// DataHealth returns the report of this process about one tenant or slice.
	DataHealth func(tenant.Selection) datahealth.Report
	// Now is the wall clock. CheckClock returns an error if it may be wrong.
	Now        func() time.Time
	CheckClock func(time.Time) error

	Guard     *auth.Guard
	TokenUses *auth.UseFile // nil without a credentials file
	Members   *memberrpc.Node
	Monitor   *health.Monitor
	Limits    tenant.LimitsSource
	Accounts  *memaccount.Accounts
	Cluster   compactor.Cluster
	// Gossip and Peers are nil on a single node.
	Gossip *gossip.Node
	Peers  *peersync.Syncer

	Bucket      *identity.Guard
	Manifests   *manifest.Owner
	Ingester    *ingester.Ingester
	Distributor *distributor.Distributor
	Compactor   *compactor.Compactor
	Queries     *activity.Queries
	// QueryLog records the queries that a request has stopped.
	QueryLog *slog.Logger
}

// API serves the status endpoints of one process. It is safe for concurrent use.
type API struct {
	proc   Process
	checks checkCache
	// estimates is nil if the process does not use the bucket.
	estimates *packestimate.Limiter

	// Probes need no token, so evictionCalls limits the requests that CheckEviction sends to other
	// members. othersAccept holds the result of the last requests.
	evictionCalls *rate.Limiter
	othersAccept  atomic.Bool
}

// New returns the admin API for the process p. It also registers the RPC handlers that other
// cluster members call to collect the status of this process.
func New(p Process) *API {
	a := &API{proc: p, evictionCalls: rate.NewLimiter(rate.Every(time.Second), 1)}
	if p.Bucket != nil {
		a.estimates = packestimate.NewLimiter(p.Bucket, p.Accounts)
	}
	healthMethod.Handle(p.Members, a.reportHealth)
	tenantUsageMethod.Handle(p.Members, a.reportTenantUsage)
	dataHealthMethod.Handle(p.Members, a.reportDataHealth)
	tokensMethod.Handle(p.Members, a.reportTokens)
	if p.Ingester != nil {
		unshippedMethod.Handle(p.Members, a.reportUnshipped)
		deletionsMethod.Handle(p.Members, a.learnDeletions)
		flushMethod.Handle(p.Members, memberrpc.HTTPHandler(http.MethodPost, p.Ingester.FlushHandler().ServeHTTP))
	}
	if p.Compactor != nil {
		compactionMethod.Handle(p.Members, a.reportCompaction)
		compactorStatusMethod.Handle(p.Members, memberrpc.HTTPHandler(http.MethodGet, p.Compactor.ServeStatus))
		compactorRunMethod.Handle(p.Members, memberrpc.HTTPHandler(http.MethodPost, p.Compactor.ServeRun))
	}
	if p.Queries != nil {
		a.registerQueryHandlers()
	}
	return a
}
