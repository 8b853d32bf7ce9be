package datahealth

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

const (
	// expiryNotice is how long before its expiry a token is reported. A token without a use for that long is not.
	expiryNotice = 7 * 24 * time.Hour
	// rotatedAfter is the time without a use after which a token counts as replaced by a more recently used one.
	rotatedAfter = 3 * time.Minute
)

// Token is the use of a token in one process. Times are Unix seconds.
type Token struct {
	Tenant     string `json:"tenant"`
	Credential string `json:"credential"`
	Until      int64  `json:"until,omitempty"`
	LastUse    int64  `json:"last_use"`
}

// Expiry is the remaining lifetime of a token that clients still use.
type Expiry struct {
	Credential string `json:"credential"`
	Seconds    int64  `json:"seconds"`
}

// ExpiringTokens returns the used tokens of the credentials of which any token expires soon. A credential with
// several tenants, or with none, belongs to the system tenant.
func ExpiringTokens(guard *auth.Guard, selected tenant.Selection, now time.Time) (tokens []Token) {
	expiring := map[string]string{} // tenant by credential
	for use := range guard.Tokens() {
		if use.Until.After(now) && use.Until.Sub(now) <= expiryNotice {
			if id := cmp.Or(guard.DefaultTenant(use.Credential), tenant.System); selected.Has(id) {
				expiring[use.Credential.Name] = id
			}
		}
	}
	if len(expiring) == 0 {
		return nil
	}
	for use := range guard.Tokens() {
		if id, ok := expiring[use.Credential.Name]; ok && use.LastUse != 0 {
			tokens = append(tokens, Token{id, use.Credential.Name, max(0, use.Until.Unix()), use.LastUse})
		}
	}
	return tokens
}

// nextExpiries returns the expiring tokens that are in use, by tenant.
func nextExpiries(tokens []Token, now time.Time) map[string][]Expiry {
	lastUse, next := map[string]int64{}, map[string]Token{}
	for _, t := range tokens {
		lastUse[t.Credential] = max(lastUse[t.Credential], t.LastUse)
	}
	for _, t := range tokens {
		idle, left := now.Sub(time.Unix(t.LastUse, 0)), time.Unix(t.Until, 0).Sub(now)
		inUse := idle <= rotatedAfter || t.LastUse == lastUse[t.Credential] && idle <= expiryNotice
		known, ok := next[t.Credential]
		if inUse && left > 0 && left <= expiryNotice && (!ok || t.Until < known.Until) {
			next[t.Credential] = t
		}
	}

	byTenant := map[string][]Expiry{}
	for _, name := range slices.Sorted(maps.Keys(next)) {
		t := next[name]
		byTenant[t.Tenant] = append(byTenant[t.Tenant], Expiry{name, t.Until - now.Unix()})
	}
	return byTenant
}
