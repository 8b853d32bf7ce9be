package rulercluster

import (
	"context"
	"net/url"
	"strconv"
	"time"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/ruler"
)

// What members ask one another about rules.
const (
	// rulesChangedMethod tells that a version of a tenant's rules was stored; the answer says nothing.
	rulesChangedMethod memberrpc.Method[struct{}] = "rules changed"
	// ruleGroupsMethod asks rulers for the state of a tenant's groups, or of all tenants': []ruler.GroupState.
	ruleGroupsMethod memberrpc.Method[[]ruler.GroupState] = "rule groups"
)

// BroadcastRulesChanged tells all who read rules of a version that was stored here. Who does not hear it finds it within a minute.
func (c *Cluster) BroadcastRulesChanged(tenantID string, version uint64) {
	about := url.Values{"tenant": {tenantID}, "version": {strconv.FormatUint(version, 10)}}
	c.broadcasts.Go(func() {
		memberrpc.CallAll(context.Background(), c.members, rulesChangedMethod, about, ring.RoleRuler, ring.RoleQuerier)
	})
}

// Groups returns what all rulers say of a tenant's groups, and who is silent although groups may be its own.
func (c *Cluster) Groups(ctx context.Context, tenantID string) (states []ruler.GroupState, silent []string) {
	answers, missing := memberrpc.CallAll(ctx, c.members, ruleGroupsMethod, url.Values{"tenant": {tenantID}}, ring.RoleRuler)
	for _, said := range answers {
		for i := range said.Value {
			said.Value[i].Ruler = said.Member
		}
		states = append(states, said.Value...)
	}
	for _, m := range missing {
		if c.node != nil {
			member, _ := c.node.Ring().Get(m.Member)
			if !c.node.Ring().Alive(member, time.Now()) {
				continue // others have its groups
			}
		}
		silent = append(silent, m.Member)
	}
	return states, silent
}

// HandleRulesChanged registers the function that receives the broadcasts of all instances, including
// this one.
func HandleRulesChanged(members *memberrpc.Node, changed func(tenantID string, version uint64)) {
	memberrpc.Handle(members, rulesChangedMethod, func(_ context.Context, params url.Values) (struct{}, error) {
		version, err := strconv.ParseUint(params.Get("version"), 10, 64)
		if err == nil {
			changed(params.Get("tenant"), version)
		}
		return struct{}{}, err
	})
}

// HandleRuler makes the group states and the progress of a local ruler available to all instances.
func HandleRuler(members *memberrpc.Node, r *ruler.Ruler) {
	memberrpc.Handle(members, ruleGroupsMethod, func(_ context.Context, params url.Values) ([]ruler.GroupState, error) {
		return r.Groups(params.Get("tenant")), nil
	})
	memberrpc.Handle(members, ruleProgressMethod, func(context.Context, url.Values) (map[string]time.Time, error) {
		return r.Progress(), nil
	})
}
