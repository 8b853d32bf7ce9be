package rulercluster

import (
	"context"
	"maps"
	"math"
	"time"

	"github.com/duramendb/duramen/protocol/writestatus"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
)

// RPC methods that rulers use to handle a period in which the cluster accepted no writes. The first
// detects such an outage. The second reports how far another ruler has evaluated its rule groups.
const (
	// writeStatusMethod goes to distributors. The request is true if the report must list the tenants.
	writeStatusMethod memberrpc.Method[bool, writestatus.Report] = "write status"
	// ruleProgressMethod goes to rulers and returns the result of ruler.Ruler.Progress.
	ruleProgressMethod memberrpc.Method[memberrpc.None, map[string]time.Time] = "rule progress"
)

// WriteStatus implements ruler.Cluster.
//
// Distributors may be alive in the ring although this ruler cannot reach them, for example because of a
// firewall. If that lasts too long to be a crash, they are assumed to accept writes. Rules would
// otherwise wait forever.
func (c *Cluster) WriteStatus(ctx context.Context, withTenants bool) (reports []writestatus.Report) {
	responses, _ := writeStatusMethod.CallAll(ctx, c.members, withTenants, ring.RoleDistributor)
	for _, response := range responses {
		reports = append(reports, response.Value)
	}

	switch {
	case len(reports) > 0 || c.node == nil || len(c.node.Ring().Members(ring.RoleDistributor)) == 0:
		c.unreachableSince = time.Time{}
	case c.unreachableSince.IsZero():
		c.unreachableSince = time.Now()
	case time.Since(c.unreachableSince) > 2*c.node.Ring().Config().HeartbeatTimeout:
		return []writestatus.Report{{Uptime: math.MaxInt64}}
	}
	return reports
}

// GroupProgress implements ruler.Cluster.
func (c *Cluster) GroupProgress(ctx context.Context) map[string]time.Time {
	responses, _ := ruleProgressMethod.CallAll(ctx, c.members, memberrpc.None{}, ring.RoleRuler)
	progress := map[string]time.Time{}
	for _, response := range responses {
		maps.Copy(progress, response.Value)
	}
	return progress
}

// HandleWriteStatus registers an RPC handler through which rulers can ask whether the distributor
// in this process is accepting writes.
func HandleWriteStatus(members *memberrpc.Node, report func(withTenants bool) writestatus.Report) {
	writeStatusMethod.Handle(members, func(_ context.Context, withTenants bool) (writestatus.Report, error) {
		return report(withTenants), nil
	})
}
