package auth

import (
	"cmp"
	"net/http"
	"slices"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// reasonRemovedToken replaces reasonUnknownToken in a RejectedWrite if the token was valid earlier.
// The client does not learn the difference.
const reasonRemovedToken = "removed_token"

// maxExpiredJWTAge is how long after its expiry a JWT that may write is attributed to its tenant. A single
// JWT cannot be revoked, so its holder could otherwise raise the tenant's alerts forever.
const maxExpiredJWTAge = 24 * time.Hour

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
	// OldToken is true for a removed or expired static token. Unlike a JWT, it is not renewed automatically.
	OldToken bool
}

// reportRejectedWrite calls Options.OnRejectedWrite.
// The tenant header alone never attributes a request, because any client could then raise a tenant's alerts.
func (g *Guard) reportRejectedWrite(r *http.Request, sender client, err error) {
	if g.opts.OnRejectedWrite == nil || r.Method == http.MethodGet {
		return
	}
	// Clients retry after a 503. An unknown key can stay unknown, however, and no health check reports that.
	unverified := sender.principal == nil && reasonOf(err) == reasonUncheckedJWT
	if errkind.Of(err) == errkind.Unavailable && !unverified {
		return
	}
	w := RejectedWrite{Reason: cmp.Or(reasonOf(err), reasonTenant)} // A malformed tenant ID has no reason.

	token, user := requestToken(r)
	c, claimed := sender.Credential, cmp.Or(r.Header.Get(tenant.HeaderName), user)
	if p := sender.principal; p != nil {
		c = p.likelyWriter(claimed)
		tooOld := w.Reason == reasonExpiredToken && g.opts.Now().Sub(p.expiry) > maxExpiredJWTAge
		if tooOld || w.Reason == reasonExpiredJWT {
			c = nil
		}
	} else if c == nil {
		if c = g.removed.find(HashToken(token)); c != nil {
			w.Reason = reasonRemovedToken
		}
	}
	w.OldToken = sender.principal == nil && (w.Reason == reasonRemovedToken || w.Reason == reasonExpiredToken)
	switch {
	case c == nil || c.Name == "":
	case c.Only != "", w.Reason == reasonRemovedToken && !c.May.Has(Write):
		w.Credential = c.Name // Neither a customer nor a former reader may raise the tenant's alerts.
	default:
		w.Credential, w.Tenant = c.Name, g.DefaultTenant(c)
		if w.Tenant == "" && tenant.ValidateID(claimed) == nil && c.Covers(claimed) {
			w.Tenant, w.Claimed = claimed, true
		}
	}
	g.opts.OnRejectedWrite(w)
}

func (p *Principal) mayWrite() bool {
	return slices.ContainsFunc(p.Credentials, func(c *Credential) bool { return c.May.Has(Write) })
}

// likelyWriter returns the credential that comes closest to permitting a write to a tenant, or nil.
func (p *Principal) likelyWriter(tenantID string) (best *Credential) {
	for _, c := range p.Credentials {
		writes := c.May.Has(Write)
		if writes && c.Covers(tenantID) {
			return c
		}
		if best == nil || writes && !best.May.Has(Write) {
			best = c
		}
	}
	return best
}
