package api

import (
	"cmp"
	"net/http"
	"slices"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// checkBlockedRequest applies checkBlocked to a request for one of Prometheus' handlers. A blocked
// query may still be parsed and formatted. The caller must have called r.ParseForm.
func (a *API) checkBlockedRequest(r *http.Request, route string) error {
	scope, err := tenant.ScopeFromContext(r.Context())
	if err != nil || !selectingRoutes[route] && route != "query_exemplars" {
		return nil //nolint:nilerr // The handler reports a missing tenant.
	}
	return a.checkBlocked(scope.LimitedBy(), append([]string{r.Form.Get("query")}, r.Form["match[]"]...)...)
}

// checkBlocked returns an errkind.Unprocessable error if the blocked_queries of any of the tenants
// match one of the expressions.
//
// Every route that returns data for a selector must call it. Otherwise a client
// could send a blocked selector to another route. Rules do not pass through this check, because a
// blocked rule would stop alerts.
//
// checkBlocked parses the expressions. The caller must therefore hold a concurrency slot, and must
// have limited their size with engine.CheckExpressions.
func (a *API) checkBlocked(tenants []string, expressions ...string) error {
	hasBlocks := func(id string) bool { return len(a.limits.For(id).BlockedQueries) > 0 }
	if !slices.ContainsFunc(tenants, hasBlocks) {
		return nil
	}

	for _, text := range expressions {
		if text == "" {
			continue
		}
		canonical := tenant.CanonicalQuery(text)
		for _, id := range tenants {
			if err := a.checkBlockedFor(id, text, canonical); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkBlockedFor returns an error if the tenant's blocked_queries match either form of an expression.
func (a *API) checkBlockedFor(tenantID, text, canonical string) error {
	for _, b := range a.limits.For(tenantID).BlockedQueries {
		if !b.Matches(text, canonical) {
			continue
		}
		a.metrics.blocked.Inc()
		a.log.Debug("query blocked", "tenant", tenantID, "pattern", b.Pattern)
		return errkind.New(errkind.Unprocessable,
			"query blocked: %s (it matches the pattern %#q in blocked_queries; the operator can remove this block)",
			cmp.Or(b.Reason, "no reason given"), b.Pattern)
	}
	return nil
}
