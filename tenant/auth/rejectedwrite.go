package auth

import (
	"cmp"
	"errors"
	"net/http"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// reasonRemovedToken replaces reasonUnknownToken in a RejectedWrite if the token was valid earlier.
// The client does not learn the difference.
const reasonRemovedToken = "removed_token"

// RejectedWrite describes a write request that access control has rejected.
type RejectedWrite struct {
	// Credential is the name of the credential that the client has or had, or "" if it is unknown.
	Credential string
	// Tenant is a tenant that the credential covers, or "" if the request cannot be attributed to a tenant.
	Tenant string
	// Claimed is true if the client has selected Tenant among several tenants of the credential.
	// The tenant may not exist.
	Claimed bool
	// Reason is one of a few constants, such as "expired_token".
	Reason string
}

// rejection is an error with the reason under which it was counted.
type rejection struct {
	error

	reason string
}

func (r rejection) Unwrap() error { return r.error }

// reportRejectedWrite calls Options.OnRejectedWrite. c is nil if the request was not authenticated.
// The tenant header alone never attributes a request, because any client could then raise a tenant's alerts.
func (g *Guard) reportRejectedWrite(r *http.Request, c *Credential, err error) {
	if g.opts.OnRejectedWrite == nil || r.Method == http.MethodGet || errkind.Of(err) == errkind.Unavailable {
		return
	}
	w := RejectedWrite{Reason: reasonTenant} // A malformed tenant ID is not counted as a rejection.
	if counted := (rejection{}); errors.As(err, &counted) {
		w.Reason = counted.reason
	}

	token, user := requestToken(r)
	if c == nil {
		hash := HashToken(token)
		if s, ok := (*g.secrets.Load())[hash]; ok {
			c = s.credential
		} else if c = g.removed.find(hash); c != nil {
			w.Reason = reasonRemovedToken
		}
	}
	if c != nil && c.Name != "" {
		w.Credential, w.Tenant = c.Name, g.DefaultTenant(c)
		claimed := cmp.Or(r.Header.Get(tenant.HeaderName), user)
		if w.Tenant == "" && tenant.ValidateID(claimed) == nil && c.Covers(claimed) {
			w.Tenant, w.Claimed = claimed, true
		}
	}
	g.opts.OnRejectedWrite(w)
}
