package api

import (
	"net/http"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

// scopeSupport returns the kinds of tenant.Scope that a path under /api/v1/ implements. A path that
// is not listed serves only one whole tenant.
func scopeSupport(pattern string) tenant.Support {
	switch pattern {
	case "query", "query_range", "query_exemplars", "series", "labels", "label/*/values", "read", "metadata",
		"search/metric_names", "search/label_names", "search/label_values":
		return tenant.AnyScope()
	case "format_query", "parse_query", "features", "status/buildinfo":
		// These paths read no data of a tenant. Grafana and the web UI need them for their editors.
		return tenant.AnyScope()
	default:
		return tenant.Support{}
	}
}

// checkScope returns an error if the handler of a request does not support the request's scope, or
// if the scope has too many tenants.
func (a *API) checkScope(r *http.Request, support tenant.Support) error {
	scope, err := tenant.ScopeFromContext(r.Context())
	if err != nil || scope.Whole() {
		return nil //nolint:nilerr // The handler reports a missing tenant.
	}
	if err := support.Check(scope); err != nil {
		return err
	}
	return tenant.CheckTenantsPerQuery(a.limits, scope)
}

// queueOf returns the name of the queue in which a request waits for a concurrency slot. The queries of
// several tenants share one queue per tenant list of a credential. If they used the queue of one of their
// tenants, a client could get any number of queues by joining invented tenants to a real one.
func queueOf(r *http.Request, scope tenant.Scope) string {
	if scope.Several() {
		return auth.TenantKey(r)
	}
	return scope.Name()
}
