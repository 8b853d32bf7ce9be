package app

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strconv"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/httpserver"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
)

// What queriers, and rulers, are asked about their queries. The parameter id narrows the answer to queries with this ID.
const (
	runningQueries memberrpc.Method[[]activity.Running] = "running-queries"
	heavyQueries   memberrpc.Method[[]activity.Heavy]   = "heavy-queries" // []activity.Heavy
	stopQueries    memberrpc.Method[int]                = "stop-queries"  // how many were stopped
)

// registerQueryHandlers serves the requests of other members about the queries of this instance.
func (a *App) registerQueryHandlers() {
	queries := a.querier.Activity()
	memberrpc.Handle(a.members, runningQueries, func(_ context.Context, p url.Values) ([]activity.Running, error) {
		return queries.Running(p.Get("tenant"), p.Get("id")), nil
	})
	memberrpc.Handle(a.members, heavyQueries, func(_ context.Context, p url.Values) ([]activity.Heavy, error) {
		return queries.Heavy(p.Get("tenant")), nil
	})
	memberrpc.Handle(a.members, stopQueries, func(_ context.Context, p url.Values) (int, error) {
		return queries.Stop(p.Get("tenant"), p.Get("id")), nil
	})
}

// activityRoutes are about queries. They need no tenant of whoever may see all.
func (a *App) activityRoutes() []httpserver.Route {
	get := []string{http.MethodGet}
	return []httpserver.Route{
		{Path: "/api/v1/queries", Methods: get, NeedsStart: true, Handler: a.overTenants(a.serveRunning)},
		{Path: "/api/v1/queries/heavy", Methods: get, NeedsStart: true, Handler: a.overTenants(a.serveHeavy)},
		{Path: "/api/v1/estimate", Methods: get, Tenanted: true, Handler: page(a.serveEstimate)},
		{Path: "/api/v1/queries/{id}", Methods: []string{http.MethodDelete}, NeedsStart: true, Handler: a.overTenants(a.serveStop)},
	}
}

// overTenants passes a request on with the tenant that it is about: the one that the parameter tenant names, or all when it is empty, for
// whoever may see all, and the request's own for others. These get 403 when they name another one.
func (a *App) overTenants(answer func(ctx context.Context, r *http.Request, only string) (any, error)) http.Handler {
	serve := func(w http.ResponseWriter, r *http.Request, only string) {
		value, err := answer(r.Context(), r, only)
		if err != nil {
			errkind.WriteError(w, err)
			return
		}
		errkind.WriteJSON(w, http.StatusOK, value)
	}
	own := a.withTenant(page(func(w http.ResponseWriter, r *http.Request) {
		id, err := tenant.FromContext(r.Context())
		if asked := r.FormValue("tenant"); err == nil && asked != "" && asked != id {
			err = errkind.New(errkind.Forbidden, "other tenants are not shown here: server.enable_admin_api is %s", a.cfg.Server.EnableAdminAPI)
		}
		if err != nil {
			errkind.WriteError(w, err)
			return
		}
		serve(w, r, id)
	}))
	return page(func(w http.ResponseWriter, r *http.Request) {
		if a.mayOperate(r) {
			serve(w, r, r.FormValue("tenant"))
			return
		}
		own.ServeHTTP(w, r)
	})
}

// serveEstimate says what a query would read of blocks.
func (a *App) serveEstimate(w http.ResponseWriter, r *http.Request) {
	id, err := tenant.FromContext(r.Context())
	var estimate reader.Estimate
	if err == nil {
		_ = r.ParseForm() // what cannot be read is missing
		estimate, err = a.querier.Estimate(r, id)
	}
	if err != nil {
		errkind.WriteError(w, err)
		return
	}
	errkind.WriteJSON(w, http.StatusOK, estimate)
}

// runningAnswer is the answer to GET /api/v1/queries.
type runningAnswer struct {
	Queries []activity.Running      `json:"queries"`
	Missing []memberrpc.Unreachable `json:"missing,omitempty"`
}

func (a *App) serveRunning(ctx context.Context, r *http.Request, only string) (any, error) {
	params := url.Values{"tenant": {only}, "id": {r.FormValue("id")}}
	answers, missing := memberrpc.CallAll(ctx, a.members, runningQueries, params, ring.RoleQuerier, ring.RoleRuler)
	lists := make([][]activity.Running, len(answers))
	for i, said := range answers {
		for j := range said.Value {
			said.Value[j].Member = said.Member
		}
		lists[i] = said.Value
	}
	return runningAnswer{activity.Merge(lists...), missing}, nil
}

// heavyAnswer is the answer to GET /api/v1/queries/heavy.
type heavyAnswer struct {
	Queries []activity.Heavy        `json:"queries"`
	Missing []memberrpc.Unreachable `json:"missing,omitempty"`
}

// defaultHeavy is how many heavy queries one answer lists.
const defaultHeavy = 50

func (a *App) serveHeavy(ctx context.Context, r *http.Request, only string) (any, error) {
	limit := defaultHeavy
	if text := r.FormValue("limit"); text != "" {
		var err error
		if limit, err = strconv.Atoi(text); err != nil || limit < 1 {
			return nil, errkind.New(errkind.Invalid, "parameter limit is %q; use a number from 1 on", text)
		}
	}
	answers, missing := memberrpc.CallAll(ctx, a.members, heavyQueries, url.Values{"tenant": {only}}, ring.RoleQuerier, ring.RoleRuler)
	lists := make([][]activity.Heavy, len(answers))
	for i, said := range answers {
		lists[i] = said.Value
	}
	all, err := activity.MergeHeavy(r.FormValue("sort"), limit, lists...)
	return heavyAnswer{all, missing}, err
}

// serveStop stops a query wherever it runs.
func (a *App) serveStop(ctx context.Context, r *http.Request, only string) (any, error) {
	id := r.PathValue("id")
	answers, missing := memberrpc.CallAll(ctx, a.members, stopQueries, url.Values{"tenant": {only}, "id": {id}}, ring.RoleQuerier, ring.RoleRuler)
	stopped := 0
	for _, said := range answers {
		stopped += said.Value
	}
	switch {
	case stopped > 0:
		a.logger("querier").Info("query stopped by request", "id", id, "queries", stopped)
		return map[string]int{"stopped": stopped}, nil
	case len(missing) > 0:
		return nil, errkind.New(errkind.Unavailable, "query %q runs on none of the queriers that answer; %s does not: %s", id,
			missing[0].Member, missing[0].Reason)
	}
	whose := ""
	if only != "" {
		whose = fmt.Sprintf(" of tenant %s", only)
	}
	return nil, errkind.New(errkind.NotFound, "no query%s with the ID %q runs; it may have ended", whose, id)
}
