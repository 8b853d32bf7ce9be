package admin

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// These constants name the health checks that affect the cluster health summary. For example, a
// failed check can make the summary show that an ingester rejects writes.
const (
	CheckIngester       = "ingester"
	CheckDiskSpace      = "disk space"
	CheckWrites         = "writes"
	CheckIngesterWrites = "ingester writes"
	CheckPeers          = "peers"
	CheckZones          = "zones"
)

// healthMethod requests the health of an instance.
const healthMethod memberrpc.Method[healthRequest, ProcessHealth] = "health"

// ProcessHealth is the health that one instance reports about itself.
type ProcessHealth struct {
	Checks []health.Result `json:"checks"`
	// Started is the start time of the process, in milliseconds since the Unix epoch.
	Started int64 `json:"started"`
	// ClockAhead is how far the instance's clock is ahead of the caller's clock, in milliseconds.
	// It includes the latency of the request.
	ClockAhead int64 `json:"clock_ahead_ms"`
	// DiskFree and DiskSize describe the volume of the data directory, in bytes. They are 0 if
	// unknown.
	DiskFree int64 `json:"disk_free_bytes"`
	DiskSize int64 `json:"disk_size_bytes"`
	// MemoryLive is the memory that garbage collection cannot free, MemoryHeld is all memory of the Go
	// runtime, and MemoryLimit is the limit of the process.
	MemoryLive  int64 `json:"memory_live_bytes,omitempty"`
	MemoryHeld  int64 `json:"memory_held_bytes,omitempty"`
	MemoryLimit int64 `json:"memory_limit_bytes,omitempty"`
	// RejectsWrites is the reason why the ingester rejects writes, or "" if it accepts them.
	RejectsWrites string `json:"rejects_writes,omitempty"`
	// FiringAlerts holds the names of the bundled alerts that fire, if this instance evaluates them.
	FiringAlerts []string `json:"firing_alerts,omitempty"`
	// RingVersion identifies the instance's membership record and placement.
	RingVersion string `json:"ring_version,omitempty"`
}

type healthRequest struct {
	// Now is the caller's time in milliseconds since the Unix epoch, or 0 if the caller does not compare clocks.
	Now int64
}

// reportHealth returns the health of this instance. It is the handler of healthMethod.
func (a *API) reportHealth(ctx context.Context, request healthRequest) (ProcessHealth, error) {
	h := ProcessHealth{Started: a.proc.StartTime.UnixMilli()}
	if request.Now != 0 {
		h.ClockAhead = time.Now().UnixMilli() - request.Now
	}
	if a.proc.Gossip != nil {
		h.RingVersion = versionText(a.proc.Gossip)
	}
	used := memory.ReadUsage()
	h.MemoryLive, h.MemoryHeld, h.MemoryLimit = used.Live, used.Held, a.proc.MemoryLimit
	h.Checks = a.checks.get(ctx, a.proc.Monitor.CheckAll)
	h.FiringAlerts = a.proc.FiringAlerts()

	// On a single node, the writes check covers the ingester.
	localWrites := CheckWrites
	if a.proc.Gossip != nil {
		localWrites = CheckIngesterWrites
	}
	h.RejectsWrites = h.failure(CheckIngester, CheckDiskSpace, localWrites)
	if h.RejectsWrites == "" && a.proc.Ingester != nil && a.proc.Gossip != nil {
		if err := a.proc.Gossip.CheckWritable(); err != nil {
			h.RejectsWrites = err.Error()
		}
	}
	if h.failure(CheckIngester) == "" { // Otherwise the disk may hang.
		h.DiskFree, h.DiskSize, _ = fsutil.Space(a.proc.DataDir) // The checks report a broken disk.
	}
	return h, nil
}

// failure looks for a failing health check among the checks with the given names. It returns the
// error message of the first such check, or "" if all are healthy.
func (h *ProcessHealth) failure(names ...string) string {
	for _, c := range h.Checks {
		if !c.Healthy() && slices.Contains(names, c.Name) {
			return c.Error
		}
	}
	return ""
}

// The results of the health checks are cached for healthyTTL if all checks pass, and for failingTTL
// otherwise. The cache is needed because the web UI's Cluster page polls all members, and a check
// may access the bucket.
const healthyTTL, failingTTL = 5 * time.Second, time.Second

// checkCache caches the results of the last run of all health checks.
type checkCache struct {
	mu      sync.Mutex // held while the checks run, so that concurrent callers share one run
	expires time.Time
	results []health.Result
}

// get returns the cached health check results. If they have expired, it first refreshes them by
// calling the "run" function.
func (c *checkCache) get(ctx context.Context, run func(context.Context) []health.Result) []health.Result {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Now().After(c.expires) {
		// The results are shared, so one caller must not cancel the run. Each check has its own
		// timeout.
		c.results = run(context.WithoutCancel(ctx))
		ttl := healthyTTL
		if slices.ContainsFunc(c.results, func(c health.Result) bool { return !c.Healthy() }) {
			ttl = failingTTL
		}
		c.expires = time.Now().Add(ttl)
	}
	return c.results
}

func versionText(n *gossip.Node) string {
	r := n.Ring()
	return fmt.Sprintf("%d/%016x", r.Epoch(), r.Version())
}

// ServeHealth serves GET /healthz, which runs all health checks of this instance. The endpoint must
// not be used as a Kubernetes probe. A restart fixes neither a full disk nor a bucket outage, and a
// shared fault would remove all instances from the load balancer.
func (a *API) ServeHealth(w http.ResponseWriter, r *http.Request) {
	response := struct {
		Status string          `json:"status"` // ok, warning or degraded
		Checks []health.Result `json:"checks"`
	}{"ok", a.proc.Monitor.CheckAll(r.Context())}

	code := http.StatusOK
	for _, c := range response.Checks {
		switch {
		case !c.Healthy():
			code, response.Status = http.StatusServiceUnavailable, "degraded"
		case c.State == health.Warning && code == http.StatusOK:
			response.Status = "warning"
		}
	}
	httpserver.WriteIndentedJSON(w, code, response)
}
