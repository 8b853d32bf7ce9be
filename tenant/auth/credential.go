package auth

import (
	"context"
	"net/http"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/tenant"
)

// Expectation is the write pattern of a credential. If it is empty, the pattern is learned from the writes.
type Expectation string

// The values of the key "expect" in the credentials file.
const (
	Continuous   Expectation = "continuous"
	Intermittent Expectation = "intermittent"
)

// Credential describes a client: its name, its tenants and its permissions. A Credential must not
// be modified.
type Credential struct {
	// Name identifies the credential in logs and error messages. It is empty if the server has no
	// credentials file.
	Name string
	// Tenants selects the tenants that the credential covers.
	Tenants tenant.Patterns
	May     Permission
	// Only is the selector of the series that the credential may read, or "" for all series. If it is
	// set, May is Read.
	Only string
	// Expect states whether a pause in the credential's writes is a fault.
	Expect Expectation

	only     []*labels.Matcher // the matchers of Only
	position int               // in the credentials file
	// defaultTenant is the tenant of requests that select none, or "".
	defaultTenant string
	// tenantFrom is the claim that holds the tenant ID, or "". A request gets a copy that has only this tenant.
	tenantFrom string
}

// Covers reports whether the credential's permissions apply to a tenant.
func (c *Credential) Covers(tenantID string) bool { return c.Tenants.Match(tenantID) }

// firstUncovered returns the first of the tenants that the credential does not cover, or "".
func (c *Credential) firstUncovered(ids []string) string {
	for _, id := range ids {
		if !c.Covers(id) {
			return id
		}
	}
	return ""
}

type contextKey struct{}

// FromContext returns the credential of the request that a Guard has authorized. It returns a
// credential without a name and without permissions if ctx belongs to no such request.
func FromContext(ctx context.Context) *Credential {
	if c, ok := ctx.Value(contextKey{}).(*Credential); ok {
		return c
	}
	return &Credential{}
}

// ClientKey identifies the sender of an authorized request, for limits per client. All requests
// with one credential have the same key, so a client cannot multiply its share by naming more
// tenants. Without a credentials file, the key is that of tenant.ClientKey. It is "" for requests
// that are open to everyone.
func ClientKey(r *http.Request) string {
	switch c, ok := r.Context().Value(contextKey{}).(*Credential); {
	case !ok:
		return ""
	case c.tenantFrom != "": // The issuer assigns the tenant, and one tenant must not use the share of others.
		return "credential " + c.Name + " " + c.Tenants[0]
	case c.Name != "":
		return "credential " + c.Name // A tenant ID has no spaces, so the keys cannot collide.
	default:
		return tenant.ClientKey(r)
	}
}

// TenantKey identifies the tenant that an authorized request is charged to. A request for no tenant or for
// several tenants is charged to the tenant list of its credential. All requests with the credentials of one
// tenant therefore have the same key.
func TenantKey(r *http.Request) string {
	c := FromContext(r.Context())
	if scope, _ := tenant.ScopeFromContext(r.Context()); c.Name == "" || len(scope.Tenants) == 1 {
		return tenant.ClientKey(r)
	}
	return strings.Join(c.Tenants, tenant.Separator)
}
