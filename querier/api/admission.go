package api

import (
	"context"
	"net/http"
	"strconv"
	"strings"

	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant"
)

// selectingRoutes are the routes that select series and therefore need a concurrency slot. The keys
// are the values of the "route" metric label.
var selectingRoutes = map[string]bool{
	"query": true, "query_range": true, "series": true, "labels": true, "label_values": true,
	"metric_names": true, "label_names": true, // under search/
}

// parsingRoutes are the routes that select no series but parse a PromQL expression, which can take
// a second of CPU time. They need a concurrency slot, but are not listed as running queries.
var parsingRoutes = map[string]bool{"format_query": true, "parse_query": true, "query_exemplars": true}

// admit registers an HTTP request as a running query and waits until the concurrency limit allows
// it to run. It returns a copy of r whose context holds the new engine.Query. If the route needs
// no slot, admit returns r immediately. The caller must have called r.ParseForm.
//
// If the error is nil, the caller must call release after it has sent the response. Until then, the
// response counts as memory used by the query.
func (a *API) admit(r *http.Request, route string) (admitted *http.Request, release func(), err error) {
	scope, err := tenant.ScopeFromContext(r.Context())
	if err == nil && parsingRoutes[route] {
		query := a.engine.NewQuery(engine.Options{Source: usageSource(r)})
		r = r.WithContext(context.WithValue(r.Context(), queryKey{}, query))
		return r, query.Release, query.Admit(r.Context(), queueOf(r, scope))
	}
	if err != nil || !selectingRoutes[route] {
		return r, func() {}, nil //nolint:nilerr // The handler reports a missing tenant.
	}

	ctx, end := a.engine.Activity().Begin(r.Context(), a.describeRequest(r, scope.Name(), route))
	wait := ctx
	if timeout, ok := timeoutParam(r); ok {
		var cancel context.CancelFunc
		wait, cancel = context.WithTimeout(wait, timeout)
		defer cancel()
	}

	query := a.engine.NewQuery(queryOptions(r))
	if err := query.Admit(wait, queueOf(r, scope)); err != nil {
		end()
		return nil, nil, err
	}
	return r.WithContext(context.WithValue(ctx, queryKey{}, query)), func() {
		query.Release()
		end()
	}, nil
}

// queryOptions extracts the query engine options, such as the series limit, from the parameters and
// headers of r. The caller must have called r.ParseForm.
func queryOptions(r *http.Request) engine.Options {
	stats := r.Form.Get("stats")
	limit, _ := strconv.Atoi(r.Form.Get("limit")) // The Prometheus handler rejects an invalid limit.
	cacheControl := strings.ToLower(strings.Join(r.Header.Values("Cache-Control"), ","))
	return engine.Options{
		CarriesWarnings: true,
		EngineStats:     stats != "" && stats != statsStorage,
		NoCache:         strings.Contains(cacheControl, "no-store"),
		SeriesLimit:     limit,
		Warning:         statisticsWarning(stats),
		Source:          usageSource(r),
	}
}
