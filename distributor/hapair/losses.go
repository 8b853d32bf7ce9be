package hapair

import (
	"cmp"
	"context"
	"slices"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
)

const lossesMethod memberrpc.Method[string, []Loss] = "ha-losses"

// maxReportedLosses limits the response of one distributor.
const maxReportedLosses = 100

// Loss reports that the dropped series of a standby are not stored from its leader.
type Loss struct {
	Cluster string `json:"cluster"`
	Replica string `json:"replica"`
	// Checked is the number of series in the last audit, of which Missing were not stored.
	Checked int    `json:"checked"`
	Missing int    `json:"missing"`
	Example string `json:"example"`
}

func compareLosses(a, b Loss) int {
	return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Replica, b.Replica))
}

// HandleLosses makes a distributor serve its findings to StatusHandler.
func HandleLosses(members *memberrpc.Node, losses func(tenantID string) []Loss) {
	lossesMethod.Handle(members, func(_ context.Context, tenantID string) ([]Loss, error) {
		all := losses(tenantID)
		slices.SortFunc(all, compareLosses)
		return all[:min(len(all), maxReportedLosses)], nil
	})
}

// gatherLosses returns the findings of all distributors by cluster name, with one entry per standby.
func gatherLosses(
	ctx context.Context, members *memberrpc.Node, tenantID string,
) (map[string][]Loss, []memberrpc.Unreachable) {
	responses, missing := lossesMethod.CallAll(ctx, members, tenantID, ring.RoleDistributor)
	byCluster := map[string][]Loss{}
	for _, r := range responses {
		for _, loss := range r.Value {
			list := byCluster[loss.Cluster]
			if i, known := slices.BinarySearchFunc(list, loss, compareLosses); !known {
				byCluster[loss.Cluster] = slices.Insert(list, i, loss)
			}
		}
	}
	return byCluster, missing
}
