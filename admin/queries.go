package admin

import (
	"context"
	"fmt"
	"net/http"
	"strconv"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
)

// These RPC methods list and stop the queries of other queriers and rulers. stopQueriesMethod returns
// the number of stopped queries.
const (
	runningQueriesMethod memberrpc.Method[querySelection, []activity.Running] = "running-queries"
	topQueriesMethod     memberrpc.Method[string, []activity.Heavy]           = "heavy-queries"
	stopQueriesMethod    memberrpc.Method[querySelection, int]                = "stop-queries"
)

// querySelection selects running queries. An empty field matches all queries.
type querySelection struct{ Tenant, ID string }

// registerQueryHandlers registers the RPC handlers that let other cluster members list and stop the
// queries of this instance.
func (a *API) registerQueryHandlers() {
	queries := a.proc.Queries
	runningQueriesMethod.Handle(a.proc.Members, func(_ context.Context, s querySelection) ([]activity.Running, error) {
		return queries.Running(s.Tenant, s.ID), nil
	})
	topQueriesMethod.Handle(a.proc.Members, func(_ context.Context, tenantID string) ([]activity.Heavy, error) {
		return queries.Heavy(tenantID), nil
	})
	stopQueriesMethod.Handle(a.proc.Members, func(_ context.Context, s querySelection) (int, error) {
		return queries.Stop(s.Tenant, s.ID), nil
	})
}

// runningQueriesResponse is the response of GET /api/v1/queries.
type runningQueriesResponse struct {
	Queries []activity.Running      `json:"queries"`
	Missing []memberrpc.Unreachable `json:"missing,omitempty"`
}

// RunningQueries is the ScopedHandler of GET /api/v1/queries. It lists the queries that are running
// on all queriers and rulers.
func (a *API) RunningQueries(ctx context.Context, r *http.Request, tenantID string) (any, error) {
	selected := querySelection{tenantID, r.FormValue("id")}
	responses, missing := runningQueriesMethod.CallAll(ctx, a.proc.Members, selected, ring.RoleQuerier, ring.RoleRuler)
	lists := make([][]activity.Running, len(responses))
	for i, response := range responses {
		for j := range response.Value {
			response.Value[j].Member = response.Member
		}
		lists[i] = response.Value
	}
	return runningQueriesResponse{activity.Merge(lists...), missing}, nil
}

// topQueriesResponse is the response of GET /api/v1/queries/heavy.
type topQueriesResponse struct {
	Queries []activity.Heavy        `json:"queries"`
	Missing []memberrpc.Unreachable `json:"missing,omitempty"`
}

// defaultTopQueries is the default of the "limit" parameter of GET /api/v1/queries/heavy.
const defaultTopQueries = 50

// TopQueries handles GET /api/v1/queries/heavy. It lists the most expensive recent queries of all
// queriers and rulers.
func (a *API) TopQueries(ctx context.Context, r *http.Request, tenantID string) (any, error) {
	limit := defaultTopQueries
	if text := r.FormValue("limit"); text != "" {
		var err error
		if limit, err = strconv.Atoi(text); err != nil || limit < 1 {
			return nil, errkind.New(errkind.Invalid, "parameter limit is %q; must be a positive integer", text)
		}
	}

	responses, missing := topQueriesMethod.CallAll(ctx, a.proc.Members, tenantID, ring.RoleQuerier, ring.RoleRuler)
	lists := make([][]activity.Heavy, len(responses))
	for i, response := range responses {
		lists[i] = response.Value
	}
	all, err := activity.MergeHeavy(r.FormValue("sort"), limit, lists...)
	return topQueriesResponse{all, missing}, err
}

// StopQuery is the ScopedHandler of DELETE /api/v1/queries/{id}. It cancels the query on whichever
// querier or ruler runs it.
func (a *API) StopQuery(ctx context.Context, r *http.Request, tenantID string) (any, error) {
	id := r.PathValue("id")
	responses, missing := stopQueriesMethod.CallAll(ctx, a.proc.Members, querySelection{tenantID, id},
		ring.RoleQuerier, ring.RoleRuler)
	stopped := 0
	for _, response := range responses {
		stopped += response.Value
	}

	switch {
	case stopped > 0:
		a.proc.QueryLog.Info("running query canceled through the API", "id", id, "queries", stopped)
		return map[string]int{"stopped": stopped}, nil
	case len(missing) > 0:
		return nil, errkind.New(errkind.Unavailable,
			"query %q not found on any reachable querier or ruler; %s is unreachable: %s",
			id, missing[0].Member, missing[0].Reason)
	}

	ofTenant := ""
	if tenantID != "" {
		ofTenant = fmt.Sprintf(" of tenant %s", tenantID)
	}
	return nil, errkind.New(errkind.NotFound, "no running query%s has the ID %q; it may have finished", ofTenant, id)
}
