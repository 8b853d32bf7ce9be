package auth

import (
	"fmt"
	"strings"
)

// Generated describes a token that a new installation generates.
type Generated struct {
	// Name is the name of the credential. The token is stored under Name + "-token".
	Name string
	// Tenants is a tenant ID, or "*".
	Tenants string
	May     Permission
	Token   string
}

// FileName returns the name of the file, or of the entry of a Secret, that holds the token.
func (g Generated) FileName() string { return g.Name + "-token" }

// Generate returns new tokens for the usual clients of an installation.
func Generate() []Generated {
	return []Generated{
		{"write", "*", Write, NewToken()},
		{"read", "*", Read, NewToken()},
		{"monitor", "*", Monitor, NewToken()},
		{"admin", "*", ^Permission(0), NewToken()},
	}
}

// CredentialsFile returns a credentials file that accepts the tokens. If defaultTenant is not empty,
// it applies to the requests that select no tenant, for the tokens that cover all tenants.
func CredentialsFile(tokens []Generated, defaultTenant string) []byte {
	var b strings.Builder
	b.WriteString("credentials:\n")
	for _, t := range tokens {
		fmt.Fprintf(&b, "  - name: %s\n    tenants: [%q]\n", t.Name, t.Tenants)
		if defaultTenant != "" && t.Tenants == "*" {
			fmt.Fprintf(&b, "    default_tenant: %q\n", defaultTenant)
		}
		fmt.Fprintf(&b, "    may: [%s]\n    secrets:\n      - token_sha256: \"%s\"\n", t.May, HashToken(t.Token))
	}
	return []byte(b.String())
}
