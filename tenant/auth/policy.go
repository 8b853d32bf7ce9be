package auth

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/tenant"
)

// Policy states which requests may use a route. The zero Policy admits every valid token,
// except those of restricted credentials.
type Policy struct {
	// Needs is the required permission. If it is Write, Read, Rules, Silence or Admin, the request must select
	// a tenant that the credential covers, and the handler finds the tenant in the context.
	Needs Permission
	// NeedsToChange, if set, replaces Needs for methods other than GET and HEAD.
	NeedsToChange Permission
	// AllTenants, if set, is an alternative to Needs. A client with this permission selects any tenant
	// with the URL parameter "tenant". If it omits the parameter, the context has no tenant, and the
	// handler must act on all tenants. Other clients may also use the parameter, for their own tenant.
	AllTenants Permission
	// Supports opts the route in to requests for several tenants, which otherwise get status 400, and
	// to restricted credentials, which otherwise get status 403. The handler must then use
	// tenant.ScopeFromContext. Supports has no effect on requests that need more than Read.
	Supports tenant.Support
}

// Open is the access check of routes that need no token.
func Open(next http.Handler) http.Handler { return next }

// Enforce returns a middleware that rejects the requests that violate the policy. It does not read
// the request body. Errors are plain text.
//
// A CORS preflight request (OPTIONS) has neither a token nor a tenant header. The middleware passes
// it on without a tenant, parameters or a body.
func (g *Guard) Enforce(p Policy) func(next http.Handler) http.Handler {
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodOptions {
				r = r.Clone(r.Context())
				r.Body, r.URL.RawQuery = http.NoBody, ""
				next.ServeHTTP(w, r)
				return
			}

			// A write that needs no token is served at once, so that its body is not sent twice.
			if (g.cfg.Enabled() || p.Needs != Write) && g.operator.challenge(w, r) {
				return
			}

			var ctx context.Context
			c, err := g.authenticate(r, p)
			if err == nil {
				ctx, err = g.authorize(r, c, p)
			}
			if err != nil {
				g.recordRejection(r, c.principal, err)
				if errors.Is(err, errStaleConnection) {
					w.Header().Set("Connection", "close")
				}
				if p.Needs == Write {
					g.reportRejectedWrite(r, c, err)
				}
				kind := errkind.Of(err)
				if kind == errkind.Unauthenticated && g.cfg.Enabled() {
					// With the scheme Basic, a browser would store the token and attach it to the
					// requests of other sites.
					w.Header().Set("WWW-Authenticate", "Bearer")
				}
				http.Error(w, err.Error(), kind.HTTPStatus())
				return
			}
			next.ServeHTTP(w, r.WithContext(ctx))
		})
	}
}

// authorize checks a request against a policy. It returns the context for the handler.
func (g *Guard) authorize(r *http.Request, c client, p Policy) (context.Context, error) {
	if c.principal == nil {
		return g.authorizeCredential(r, c, p)
	}

	// A credential for one tenant must not narrow a list that another credential may see in full.
	candidates := c.principal.Credentials
	seesAll := func(c *Credential) bool { return p.AllTenants != 0 && c.May.Has(p.AllTenants) }
	if i := slices.IndexFunc(candidates, seesAll); i >= 0 {
		candidates = candidates[i : i+1]
	}

	var closest error // of the first credential that has the permission, if any
	for _, c.Credential = range candidates {
		ctx, err := g.authorizeCredential(r, c, p)
		if err == nil {
			return context.WithValue(ctx, principalKey{}, c.principal), nil
		}
		if errkind.Of(err) != errkind.Forbidden { // The request is invalid with any credential.
			return nil, err
		}
		if closest == nil || reasonOf(closest) == reasonPermission && reasonOf(err) != reasonPermission {
			closest = err
		}
	}
	if len(candidates) > 1 {
		closest = fmt.Errorf("none of the %d credentials of the subject permits the whole request: %w",
			len(candidates), closest)
	}
	return nil, closest
}

// authorizeCredential is like authorize, but grants only the permissions and tenants of c.Credential.
func (g *Guard) authorizeCredential(r *http.Request, c client, p Policy) (_ context.Context, err error) {
	changes := r.Method != http.MethodGet && r.Method != http.MethodHead
	needs := p.Needs
	if changes {
		needs = cmp.Or(p.NeedsToChange, p.Needs)
	}

	var parameter string
	if p.AllTenants != 0 {
		parameter = r.URL.Query().Get("tenant")
	}
	scope := tenant.Scope{Only: c.only}
	if p.AllTenants != 0 && c.May.Has(p.AllTenants) {
		needs = p.AllTenants
		if parameter != "" {
			scope.Tenants, err = []string{parameter}, tenant.ValidateID(parameter)
		}
	} else {
		err = g.require(c, needs)
	}

	var supports tenant.Support
	if needs&^Read == 0 {
		supports = p.Supports
	}
	if err == nil && scope.Restricted() && !supports.Restricted {
		err = reject(reasonPermission, errkind.Forbidden, "credential %q: %w", c.Name, supports.Check(scope))
	}
	if err == nil && needs&tenantPermissions != 0 {
		scope.Tenants, err = g.selectTenants(r, c, needs, parameter, supports)
	}
	if err == nil && slices.Contains(scope.Tenants, tenant.System) {
		err = g.protectSystemTenant(c, needs)
	}
	if err != nil {
		return nil, err
	}

	if changes && needs&(Rules|Silence|Admin|Operate) != 0 {
		g.log.InfoContext(r.Context(), "change authorized", append(requestAttrs(r, c.principal),
			"query", loggable(r.URL.RawQuery), "credential", c.Name, "permission", needs.String(),
			"tenant", loggable(scope.Name()))...)
	}

	ctx := context.WithValue(r.Context(), contextKey{}, c.Credential)
	if len(scope.Tenants) > 0 {
		ctx = tenant.WithScope(ctx, scope)
		tracing.Current(ctx).String("tenant", scope.Name())
	}
	return ctx, nil
}

// require returns an errkind.Forbidden error unless the client has a permission.
func (g *Guard) require(c client, needs Permission) error {
	switch {
	case c.May.Has(needs):
		return nil
	case g.cfg.Enabled():
		return reject(reasonPermission, errkind.Forbidden,
			"credential %q lacks the permission %q; it has: %s", c.Name, needs, c.May)
	default:
		return reject(reasonPermission, errkind.Forbidden,
			"this request needs the permission %q; send the token in the file %s of the data directory, as duramenctl "+
				"does on the server's machine, or set server.enable_admin_api to true", needs, OperatorTokenFile)
	}
}

// protectSystemTenant rejects requests that could add false samples to the system tenant, or mute its alerts.
func (g *Guard) protectSystemTenant(c client, needs Permission) error {
	switch needs {
	case Write:
		return reject(reasonTenant, errkind.Forbidden,
			"tenant %q is reserved for Duramen's own metrics and does not accept writes", tenant.System)
	case Rules, Silence: // Recording rules write samples.
		return g.require(c, Operate)
	default:
		return nil
	}
}

// DefaultTenant returns the tenant of a request that has the credential and selects no tenant. It
// returns "" if such a request is rejected.
func (g *Guard) DefaultTenant(c *Credential) string {
	switch {
	case !g.cfg.Enabled():
		return g.opts.DefaultTenant
	case c.defaultTenant != "":
		return c.defaultTenant
	case len(c.Tenants) == 1 && !strings.HasSuffix(c.Tenants[0], "*"):
		return c.Tenants[0]
	default:
		return ""
	}
}

// selectTenants returns the sorted tenants of a request. parameter is the URL parameter "tenant", or
// "" if the route has none. The result does not depend on whether the tenants exist.
func (g *Guard) selectTenants(
	r *http.Request, c client, needs Permission, parameter string, supports tenant.Support,
) ([]string, error) {
	text, err := g.requestedTenants(r, c, needs, parameter)
	if err != nil {
		return nil, err
	}
	ids, err := tenant.SplitIDs(text)
	if err != nil {
		return nil, err
	}
	if err := supports.Check(tenant.Scope{Tenants: ids}); err != nil {
		return nil, err
	}
	if id := c.firstUncovered(ids); id != "" {
		return nil, reject(reasonTenant, errkind.Forbidden, "credential %q does not cover tenant %q", c.Name, id)
	}
	return ids, nil
}

// requestedTenants returns the tenant ID or the joined IDs that a request selects with its header,
// its user name or its URL parameter. The caller must validate and authorize the result.
func (g *Guard) requestedTenants(r *http.Request, c client, needs Permission, parameter string) (string, error) {
	id, err := tenant.HeaderValue(r.Header)
	if err != nil {
		return "", err
	}

	if !g.cfg.Enabled() {
		// A proxy may enforce the header, so the parameter must not select another tenant.
		if id = cmp.Or(id, g.opts.DefaultTenant); id == "" || parameter == "" || parameter == id {
			return id, nil
		}
		return "", g.require(c, Operate)
	}

	// Some clients support only basic authentication. They select the tenant with the user name.
	if c.userSelectsTenants() {
		if id != "" && id != c.user {
			return "", reject(reasonTenant, errkind.Forbidden,
				"the basic auth user name selects tenant %.150q, but header %s is %.150q; send only one of the two",
				c.user, tenant.HeaderName, id)
		}
		id = c.user
	}
	if id != "" && parameter != "" && id != parameter {
		return "", reject(reasonTenant, errkind.Forbidden,
			"the request is for tenant %.150q, but parameter tenant is %.150q", id, parameter)
	}

	if id == "" && parameter == "" && c.principal != nil {
		if id = c.principal.DefaultTenant(needs); id == "" {
			return "", reject(reasonTenant, errkind.Invalid,
				"missing tenant ID: the subject has several tenants, so set the header %s", tenant.HeaderName)
		}
	}
	if id = cmp.Or(id, parameter, g.DefaultTenant(c.Credential)); id == "" {
		return "", reject(reasonTenant, errkind.Invalid,
			"missing tenant ID: credential %q covers several tenants, so set the header %s", c.Name, tenant.HeaderName)
	}
	return id, nil
}

// userSelectsTenants reports whether the user name consists of tenants that the client's credentials cover.
func (c client) userSelectsTenants() bool {
	if c.user == "" {
		return false
	}
	ids, err := tenant.SplitIDs(c.user)
	foreign := func(id string) bool { return !c.Covers(id) && !c.principal.covers(id) }
	return err == nil && !slices.ContainsFunc(ids, foreign)
}
