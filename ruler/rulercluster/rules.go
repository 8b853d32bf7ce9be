package rulercluster

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/ruler"
)

// RPC methods that instances use to notify rulers of rule changes and to fetch the state of rule
// groups.
const (
	// rulesChangedMethod announces that a new version of a tenant's rules was stored.
	rulesChangedMethod memberrpc.Method[rulesVersion, memberrpc.None] = "rules changed"
	// ruleGroupsMethod requests the state of the rule groups that a ruler evaluates, for one tenant
	// or for all tenants.
	ruleGroupsMethod memberrpc.Method[string, []ruler.GroupState] = "rule groups"
	// rulesLostMethod requests whether a ruler has a local copy of a tenant's rules that the bucket has lost.
	rulesLostMethod memberrpc.Method[string, bool] = "rules lost"
)

type rulesVersion struct {
	Tenant  string
	Version uint64
}

// BroadcastRulesChanged notifies all rulers and queriers, in the background, that a new version of
// a tenant's rules was stored. An instance that misses the notification finds the version within a
// minute.
func (c *Cluster) BroadcastRulesChanged(tenantID string, version uint64) {
	stored := rulesVersion{tenantID, version}
	c.broadcasts.Go(func() {
		rulesChangedMethod.CallAll(context.Background(), c.members, stored, ring.RoleRuler, ring.RoleQuerier)
	})
}

// State returns the state of a tenant's rules from all rulers.
func (c *Cluster) State(ctx context.Context, tenantID string) (state ruler.TenantState) {
	var (
		losses        []memberrpc.Response[bool]
		missingLosses []memberrpc.Unreachable
		wg            sync.WaitGroup
	)
	wg.Go(func() {
		losses, missingLosses = rulesLostMethod.CallAll(ctx, c.members, tenantID, ring.RoleRuler)
	})
	responses, missing := ruleGroupsMethod.CallAll(ctx, c.members, tenantID, ring.RoleRuler)
	wg.Wait()

	state.RulesLost = slices.ContainsFunc(losses, func(r memberrpc.Response[bool]) bool { return r.Value })
	for _, response := range responses {
		for i := range response.Value {
			response.Value[i].Ruler = response.Member
		}
		state.Groups = append(state.Groups, response.Value...)
	}

	missing = append(missing, missingLosses...)
	for _, m := range missing {
		if c.node != nil && len(responses) > 0 {
			member, _ := c.node.Ring().Get(m.Member)
			if !c.node.Ring().Alive(member, time.Now()) {
				continue // Other rulers have taken over its groups.
			}
		}
		state.Unreachable = append(state.Unreachable, m.Member)
	}
	slices.Sort(state.Unreachable)
	state.Unreachable = slices.Compact(state.Unreachable)
	return state
}

// HandleRulesChanged registers a callback for notifications that a tenant's rules have changed. The
// callback receives the notifications of all instances, including this one.
func HandleRulesChanged(members *memberrpc.Node, changed func(tenantID string, version uint64)) {
	rulesChangedMethod.Handle(members, func(_ context.Context, stored rulesVersion) (memberrpc.None, error) {
		changed(stored.Tenant, stored.Version)
		return memberrpc.None{}, nil
	})
}

// HandleRuler registers the RPC handlers through which other instances query the local ruler. They
// return the state of its rule groups and the time up to which the groups have been evaluated. rulesLost
// reports whether the bucket has lost the rules of a tenant.
func HandleRuler(members *memberrpc.Node, r *ruler.Ruler, rulesLost func(tenantID string) bool) {
	rulesLostMethod.Handle(members, func(_ context.Context, tenantID string) (bool, error) {
		return rulesLost(tenantID), nil
	})
	encoded := memberrpc.Method[string, json.RawMessage](ruleGroupsMethod)
	encoded.Handle(members, func(ctx context.Context, tenantID string) (json.RawMessage, error) {
		return r.EncodeGroups(ctx, tenantID, memberrpc.MaxResponseBytes)
	})
	ruleProgressMethod.Handle(members, func(context.Context, memberrpc.None) (map[string]time.Time, error) {
		return r.Progress(), nil
	})
}
