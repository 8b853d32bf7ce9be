package api

import (
	"context"
	"net/http"
	"strconv"
	"strings"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant"
)

// selectingRoutes are the routes that select series and therefore need a concurrency slot. The keys
// are the values of the "route" metric label.
var selectingRoutes = map[string]bool{
	"query": true, "query_range": true, "series": true, "labels": true, "label_values": true,
	"metric_names": true, "label_names": true, // under search/ or cardinality/
}

// otherSlotRoutes are the other routes that need a concurrency slot. They parse a PromQL expression, read a
// tenant's whole index, or return many megabytes.
var otherSlotRoutes = map[string]bool{
	"format_query": true, "parse_query": true, "query_exemplars": true, "metadata": true, "tsdb": true,
}

// maxUnlistedBytes is the length of the longest expression that a request without a selection can have without
// being listed as a running query. Editors send short expressions while the user types.
const maxUnlistedBytes = 1024

// admit waits for a concurrency slot, and then checks that the request's expressions are cheap enough to parse.
// It returns a copy of r whose context holds the new engine.Query. If the request needs no slot, admit
// returns r immediately. The caller must have called r.ParseForm.
//
// If the error is nil, the caller must call release after it has sent the response. Until then, the
// response counts as memory used by the query.
func (a *API) admit(r *http.Request, pattern, route string) (admitted *http.Request, release func(), err error) {
	if !selectingRoutes[route] && !otherSlotRoutes[route] && !r.Form.Has("match[]") {
		return r, func() {}, nil
	}
	scope, err := tenant.ScopeFromContext(r.Context())
	if err != nil {
		// The handler reports a missing tenant.
		return r, func() {}, checkExpressions(r, route, engine.CheckExpressions)
	}

	ctx, end, description := r.Context(), func() {}, a.describeRequest(r, scope.Name(), route)
	if strings.HasPrefix(pattern, "cardinality/") {
		description.Kind = "cardinality"
	}
	if selectingRoutes[route] || len(description.Query) > maxUnlistedBytes {
		ctx, end = a.engine.Activity().Begin(ctx, description)
	}
	wait := ctx
	if timeout, ok := timeoutParam(r); ok {
		var cancel context.CancelFunc
		wait, cancel = context.WithTimeout(wait, timeout)
		defer cancel()
	}

	query := a.engine.NewQuery(queryOptions(r))
	admit := query.Admit
	if route == "metadata" || route == "delete_series" {
		admit = query.AdmitBucketRead
	}
	if err = admit(wait, queueOf(r, scope)); err == nil {
		err = checkExpressions(r, route, func(text string, selectors ...string) error {
			return query.AdmitExpressions(wait, text, selectors...)
		})
	}
	if err == nil && route == "parse_query" {
		err = query.AdmitSyntaxTree(wait, r.Form.Get("query"))
	}
	release = func() {
		query.Release()
		end()
	}
	if err != nil {
		release()
		return nil, nil, err
	}
	return r.WithContext(context.WithValue(ctx, queryKey{}, query)), release, nil
}

// query returns the query that admit has created for a request.
func (a *API) query(ctx context.Context) *engine.Query { return adapter{engine: a.engine}.query(ctx) }

// itemBytes is the memory of a list item in a response, without its texts.
const itemBytes = 200

// countBytes returns the memory that a response with the given lists needs.
func countBytes(lists ...[]ingesterapi.Count) (n int64) {
	for _, list := range lists {
		for _, c := range list {
			n += itemBytes + engine.TextBytes(c.Name)
		}
	}
	return n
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
