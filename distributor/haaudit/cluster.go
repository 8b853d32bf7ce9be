package haaudit

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
)

const probeMethod memberrpc.Method[probeRequest, []bool] = "probe-series"

type probeRequest struct {
	Tenant string
	Probes []ingesterapi.Probe
}

// HandleProbes makes an ingester serve the probes of all distributors.
func HandleProbes(members *memberrpc.Node, probe ProbeFunc) {
	probeMethod.Handle(members, func(ctx context.Context, request probeRequest) ([]bool, error) {
		return probe(ctx, request.Tenant, request.Probes)
	})
}

// ProbeIngesters returns a ProbeFunc that calls all ingesters.
func ProbeIngesters(members *memberrpc.Node) ProbeFunc {
	return func(ctx context.Context, tenantID string, probes []ingesterapi.Probe) ([]bool, error) {
		quorum := 1
		if r := members.Ring(); r != nil {
			quorum = r.Quorum()
		}
		responses, failed := probeMethod.CallAll(ctx, members, probeRequest{tenantID, probes}, ring.RoleIngester)
		return mergeResponses(len(probes), responses, failed, quorum)
	}
}

// mergeResponses combines the results of n probes. It returns an error if the failed ingesters could hold
// all replicas of a sample that was not found.
func mergeResponses(
	n int, responses []memberrpc.Response[[]bool], failed []memberrpc.Unreachable, quorum int,
) ([]bool, error) {
	found := make([]bool, n)
	for _, r := range responses {
		if len(r.Value) != n {
			return nil, fmt.Errorf("ingester %s returned %d results for %d probes", r.Member, len(r.Value), n)
		}
		for i := range found {
			found[i] = found[i] || r.Value[i]
		}
	}

	zones := map[string]bool{}
	for _, f := range failed {
		zones[cmp.Or(f.Zone, f.Member)] = true
		if len(zones) >= quorum && slices.Contains(found, false) {
			return nil, fmt.Errorf("probe ingester %s: %s", f.Member, f.Reason)
		}
	}
	return found, nil
}
