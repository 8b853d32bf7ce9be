package admin

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/httpserver"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/memberrpc"
)

// Names of the checks that other code selects.
const (
	CheckIngester       = "ingester"
	CheckDiskSpace      = "disk space"
	CheckWrites         = "writes"
	CheckIngesterWrites = "ingester writes"
	CheckPeers          = "peers"
	CheckZones          = "zones"
)

// healthMethod is the question how a process is: its answer is a ProcessHealth.
const healthMethod memberrpc.Method[ProcessHealth] = "health"

// ProcessHealth is what a process says about itself. Times are milliseconds since the Unix epoch, sizes are bytes.
type ProcessHealth struct {
	Checks []health.Result `json:"checks"`
	// Started is when the process began.
	Started int64 `json:"started"`
	// ClockAhead is how far its clock is ahead of that of who asked, in milliseconds, with the time that the question took.
	ClockAhead int64 `json:"clock_ahead_ms"`
	// DiskFree and DiskSize are of the volume that has its data directory; 0 when the system does not say.
	DiskFree int64 `json:"disk_free_bytes"`
	DiskSize int64 `json:"disk_size_bytes"`
	// RefusesWrites says why an ingester takes no samples; "" when it does.
	RefusesWrites string `json:"refuses_writes,omitempty"`
	// RingDigest is that of the ring as it sees it, in hexadecimal.
	RingDigest string `json:"ring_digest,omitempty"`
}

// askedAt is the parameter that has the time of who asks.
const askedAt = "now"

// reportHealth handles the healthMethod request.
func (a *API) reportHealth(ctx context.Context, params url.Values) (ProcessHealth, error) {
	h := ProcessHealth{Started: a.proc.StartTime.UnixMilli()}
	if theirs, err := strconv.ParseInt(params.Get(askedAt), 10, 64); err == nil {
		h.ClockAhead = time.Now().UnixMilli() - theirs
	}
	if a.proc.Gossip != nil {
		h.RingDigest = digestText(a.proc.Gossip)
	}
	h.Checks = a.lastChecks.get(ctx, a.proc.Monitor.CheckAll)

	// On a single node, the writes check covers the ingester.
	localWrites := CheckWrites
	if a.proc.Gossip != nil {
		localWrites = CheckIngesterWrites
	}
	h.RefusesWrites = h.failure(CheckIngester, CheckDiskSpace, localWrites)
	if h.RefusesWrites == "" && a.proc.Ingester != nil && a.proc.Gossip != nil {
		if err := a.proc.Gossip.CheckWritable(); err != nil {
			h.RefusesWrites = err.Error()
		}
	}
	if h.failure(CheckIngester) == "" { // Otherwise the disk may hang.
		h.DiskFree, h.DiskSize, _ = fsutil.Space(a.proc.DataDir) // The checks report a broken disk.
	}
	return h, nil
}

// failure returns the error of the first of the named checks that is not healthy, or "".
func (h *ProcessHealth) failure(names ...string) string {
	for _, c := range h.Checks {
		if !c.Healthy() && slices.Contains(names, c.Name) {
			return c.Error
		}
	}
	return ""
}

// checksAge is for how long checks are shown again, and failureAge when one has failed: each open page has all members asked, and a
// check may ask the bucket.
const checksAge, failureAge = 5 * time.Second, time.Second

// lastChecks are the results of the last run of all checks.
type lastChecks struct {
	mu      sync.Mutex // held while they run: who asks meanwhile gets the same
	until   time.Time
	results []health.Result
}

func (l *lastChecks) get(ctx context.Context, run func(context.Context) []health.Result) []health.Result {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Now().After(l.until) {
		l.results = run(context.WithoutCancel(ctx)) // not of a question: each check has a timeout of its own
		age := checksAge
		if slices.ContainsFunc(l.results, func(c health.Result) bool { return !c.Healthy() }) {
			age = failureAge
		}
		l.until = time.Now().Add(age)
	}
	return l.results
}

func digestText(n *gossip.Node) string { return strconv.FormatUint(n.Digest(), 16) }

// ServeHealth runs all checks. It must not be used as a probe: a restart cures neither a full disk nor
// a bucket outage, and a shared fault would take all processes out of a load balancer.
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
