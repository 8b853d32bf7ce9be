package app

import (
	"context"
	"maps"
	"math"
	"net/url"
	"strconv"
	"time"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/writestatus"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
)

// Requests with which rulers follow a write outage and the catch-up after it.
const (
	// writeStatusRequest goes to distributors and returns a writestatus.Report.
	writeStatusRequest memberrpc.Method[writestatus.Report] = "write status"
	// ruleProgressRequest goes to rulers and returns the result of ruler.Ruler.Progress.
	ruleProgressRequest memberrpc.Method[map[string]time.Time] = "rule progress"
)

// watchReadiness measures the distributor's uptime until ctx ends. A process that is not ready gets no
// requests from a load balancer, so failed writes alone would not reveal its outage.
func (a *App) watchReadiness(ctx context.Context) error {
	for {
		interval := time.Second
		if a.notReady(ctx) == nil {
			a.distributor.ObserveReady()
			interval = writestatus.ObserveInterval
		}
		if err := service.Wait(ctx, interval); err != nil {
			return err
		}
	}
}

func (a *App) serveWriteStatus(_ context.Context, params url.Values) (writestatus.Report, error) {
	return a.distributor.WriteStatus(params.Get("tenants") == "true"), nil
}

func (a *App) serveRuleProgress(context.Context, url.Values) (map[string]time.Time, error) {
	return a.ruler.Progress(), nil
}

// WriteStatus implements ruler.Cluster.
//
// Distributors may be alive in the ring although this ruler cannot reach them, for example because of a
// firewall. If that lasts too long to be a crash, they are assumed to accept writes. Rules would
// otherwise wait forever.
func (c *rulerCluster) WriteStatus(ctx context.Context, withTenants bool) (reports []writestatus.Report) {
	params := url.Values{"tenants": {strconv.FormatBool(withTenants)}}
	responses, _ := memberrpc.CallAll(ctx, c.a.members, writeStatusRequest, params, ring.RoleDistributor)
	for _, response := range responses {
		reports = append(reports, response.Value)
	}

	switch {
	case len(reports) > 0 || c.a.ring == nil || len(c.a.ring.Ring().Members(ring.RoleDistributor)) == 0:
		c.unreachableSince = time.Time{}
	case c.unreachableSince.IsZero():
		c.unreachableSince = time.Now()
	case time.Since(c.unreachableSince) > 2*c.a.ring.Ring().Config().HeartbeatTimeout:
		return []writestatus.Report{{Uptime: math.MaxInt64}}
	}
	return reports
}

// GroupProgress implements ruler.Cluster.
func (c *rulerCluster) GroupProgress(ctx context.Context) map[string]time.Time {
	responses, _ := memberrpc.CallAll(ctx, c.a.members, ruleProgressRequest, nil, ring.RoleRuler)
	progress := map[string]time.Time{}
	for _, response := range responses {
		maps.Copy(progress, response.Value)
	}
	return progress
}
