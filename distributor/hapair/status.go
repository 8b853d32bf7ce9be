package hapair

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"sync"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
)

const statusMethod memberrpc.Method[string, []Pair] = "ha-pairs"

// Pair is the status of one HA pair.
type Pair struct {
	Cluster string `json:"cluster"`
	// Leader is the replica whose samples are stored. It is "" if no majority of voters agrees.
	Leader string `json:"leader"`
	// Elected is the time at which the replica became the leader. Renewed is the time at which it
	// last renewed its lease.
	Elected int64 `json:"elected"`
	Renewed int64 `json:"renewed"`
	// Losses lists the standbys whose series are lost, sorted by replica.
	Losses []Loss `json:"losses,omitempty"`
}

// Status is the response of GET /api/v1/ha_pairs.
type Status struct {
	// Pairs is sorted by cluster name.
	Pairs []Pair `json:"pairs"`
	// Missing lists the voters and distributors that did not respond.
	Missing []memberrpc.Unreachable `json:"missing,omitempty"`
}

// StatusHandler returns the handler of GET /api/v1/ha_pairs, which lists the pairs of the request's
// tenant.
func StatusHandler(members *memberrpc.Node) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, err := tenant.FromContext(r.Context())
		if err != nil {
			errkind.WriteError(w, err)
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), claimTimeout)
		defer cancel()

		voters, quorum := ringElectorate{members}.voters()
		reports, errs := make([][]Pair, len(voters)), make([]error, len(voters))
		var calls sync.WaitGroup
		for i, m := range voters {
			calls.Go(func() { reports[i], errs[i] = statusMethod.Call(ctx, members, m, id) })
		}
		losses, unreachable := gatherLosses(ctx, members, id)
		calls.Wait()

		status := Status{Pairs: mergeReports(reports, quorum), Missing: unreachable}
		for i, p := range status.Pairs {
			status.Pairs[i].Losses = losses[p.Cluster]
		}
		for i, m := range voters {
			listed := slices.ContainsFunc(unreachable, func(u memberrpc.Unreachable) bool { return u.Member == m.ID })
			if errs[i] != nil && !listed {
				missing := memberrpc.Unreachable{Member: m.ID, Zone: m.Zone, Reason: errs[i].Error()}
				status.Missing = append(status.Missing, missing)
			}
		}
		errkind.WriteJSON(w, http.StatusOK, status)
	})
}

// mergeReports combines the pairs that the voters have reported.
func mergeReports(reports [][]Pair, quorum int) []Pair {
	byCluster := map[string][]Pair{}
	for _, p := range slices.Concat(reports...) {
		byCluster[p.Cluster] = append(byCluster[p.Cluster], p)
	}

	merged := []Pair{}
	for _, cluster := range slices.Sorted(maps.Keys(byCluster)) {
		var leaders []string
		for _, p := range byCluster[cluster] {
			leaders = append(leaders, p.Leader)
		}
		leader, votes := plurality(leaders)

		pair := Pair{Cluster: cluster}
		for _, p := range byCluster[cluster] {
			if p.Leader != leader || votes < quorum {
				continue
			}
			if pair.Leader == "" || p.Elected < pair.Elected { // A new voter reports a later election.
				pair.Leader, pair.Elected = leader, p.Elected
			}
			pair.Renewed = max(pair.Renewed, p.Renewed)
		}
		merged = append(merged, pair)
	}
	return merged
}
