package auth

import (
	"context"
	"slices"
	"strings"
	"time"
)

// Principal is the holder of a JWT or of a client certificate. A Principal must not be modified.
type Principal struct {
	// Issuer is the name of the issuer of the JWT, or "" for a certificate.
	Issuer string
	// Subject is the claim sub, or the matched name of the certificate.
	Subject string
	// DisplayName is a readable name. The user may have chosen it, so it proves nothing.
	DisplayName string
	// Credentials has the unrestricted credentials first, and otherwise the order of the file. One of them
	// alone must authorize a request.
	Credentials []*Credential

	expiry time.Time // of the JWT
}

type principalKey struct{}

// PrincipalFromContext returns the sender of an authorized request, or nil if it used a static token or none.
func PrincipalFromContext(ctx context.Context) *Principal {
	p, _ := ctx.Value(principalKey{}).(*Principal)
	return p
}

// DefaultTenant returns the tenant of a request that selects none, or "" if the credentials cover
// several tenants. Writes are considered separately, so that granting an agent read access to another
// tenant does not break its writes. All other permissions share one default, so that a deletion cannot
// go to another tenant than a query.
func (p *Principal) DefaultTenant(needs Permission) (id string) {
	relevant := tenantPermissions &^ Write
	if needs == Write || !slices.ContainsFunc(p.Credentials, func(c *Credential) bool { return c.May&relevant != 0 }) {
		relevant = Write
	}
	for _, c := range p.Credentials {
		if c.May&relevant == 0 {
			continue
		}
		if len(c.Tenants) != 1 || strings.HasSuffix(c.Tenants[0], "*") || id != "" && id != c.Tenants[0] {
			return ""
		}
		id = c.Tenants[0]
	}
	return id
}

// covers reports whether any credential covers a tenant. It must not be used to grant access.
func (p *Principal) covers(tenantID string) bool {
	return p != nil && slices.ContainsFunc(p.Credentials, func(c *Credential) bool { return c.Covers(tenantID) })
}

// logAttrs returns no attributes for a nil Principal.
func (p *Principal) logAttrs() []any {
	if p == nil {
		return nil
	}
	return []any{"issuer", p.Issuer, "subject", p.Subject}
}
