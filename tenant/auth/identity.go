package auth

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth/oidc"
)

// identityEntry is an entry under "identities" in the credentials file.
type identityEntry struct {
	Issuer      string            `yaml:"issuer"`
	Claims      map[string]string `yaml:"claims"`
	Certificate *certificateName  `yaml:"certificate"`
}

// certificateName is a subject alternative name. Exactly one field is set.
type certificateName struct {
	URI string `yaml:"uri"`
	DNS string `yaml:"dns"`
}

// claimRule grants a credential to the JWTs that have all of the claims.
type claimRule struct {
	claims     map[string]string
	credential *Credential
}

// claimIndex lists each rule of an issuer under the name and the value of one of its claims. The cost
// of a match therefore does not grow with the number of credentials.
type claimIndex map[string]map[string][]claimRule

// identities maps JWTs and client certificates to credentials.
type identities struct {
	byIssuer      map[string]claimIndex
	byCertificate map[certificateName][]*Credential
}

func newIdentities(issuers []oidc.Config) identities {
	ids := identities{map[string]claimIndex{}, map[certificateName][]*Credential{}}
	for _, issuer := range issuers {
		ids.byIssuer[issuer.Name] = claimIndex{}
	}
	return ids
}

// add validates an identity of a credential, and adds it.
func (ids identities) add(e identityEntry, c *Credential) error {
	if e.Certificate != nil {
		return ids.addCertificate(e, c)
	}
	index, ok := ids.byIssuer[e.Issuer]
	if !ok {
		return fmt.Errorf("issuer is %.100q; must be a name under the top-level key issuers", e.Issuer)
	}
	if len(e.Claims) == 0 {
		return errors.New("claims is empty, which would admit every user of the issuer")
	}
	for name, value := range e.Claims {
		if name == "" || value == "" {
			return fmt.Errorf("claim %.100q must have a name and a value", name)
		}
	}

	rarest := slices.MinFunc(slices.Sorted(maps.Keys(e.Claims)), func(a, b string) int {
		return cmp.Compare(len(index[a][e.Claims[a]]), len(index[b][e.Claims[b]]))
	})
	if index[rarest] == nil {
		index[rarest] = map[string][]claimRule{}
	}
	value := e.Claims[rarest]
	index[rarest][value] = append(index[rarest][value], claimRule{e.Claims, c})
	return nil
}

func (ids identities) addCertificate(e identityEntry, c *Credential) error {
	name := certificateName{e.Certificate.URI, strings.ToLower(e.Certificate.DNS)}
	switch {
	case e.Issuer != "" || e.Claims != nil || c.tenantFrom != "":
		return errors.New("certificate cannot be combined with issuer, claims or tenant_from")
	case (name.URI == "") == (name.DNS == ""):
		return errors.New("certificate must have either uri or dns")
	case c.May != Write: // A browser attaches its certificate to the requests of other sites.
		return fmt.Errorf("certificate requires that may is [write], but may has: %s", c.May)
	}
	ids.byCertificate[name] = append(ids.byCertificate[name], c)
	return nil
}

// matchToken returns the credentials of a JWT, in the order of Principal.Credentials.
func (ids identities) matchToken(token oidc.Token) (matched []*Credential) {
	decoded := map[string][]string{}
	values := func(name string) []string {
		if _, ok := decoded[name]; !ok {
			decoded[name] = slices.Compact(slices.Sorted(slices.Values(token.Claims.Values(name))))
		}
		return decoded[name]
	}
	for name, rules := range ids.byIssuer[token.Issuer] {
		for _, value := range values(name) {
			for _, rule := range rules[value] {
				if c := rule.credential.bind(token.Claims); c != nil && rule.matches(values) {
					matched = append(matched, c)
				}
			}
		}
	}
	return sortCredentials(matched)
}

func (r claimRule) matches(values func(name string) []string) bool {
	for name, value := range r.claims {
		if !slices.Contains(values(name), value) {
			return false
		}
	}
	return true
}

// bind resolves tenant_from. It returns nil if the claim is not the ID of one permitted tenant.
func (c *Credential) bind(claims oidc.Claims) *Credential {
	if c.tenantFrom == "" {
		return c
	}
	id := claims.Text(c.tenantFrom)
	literal := tenant.ValidateID(id) == nil && !strings.Contains(id, "*")
	if !literal || id == tenant.System || len(c.Tenants) > 0 && !c.Covers(id) {
		return nil
	}
	bound := *c
	bound.Tenants = tenant.Patterns{id}
	return &bound
}

// matchCertificate returns the holder of a verified certificate, who may have no credentials.
func (ids identities) matchCertificate(cert *x509.Certificate) *Principal {
	p := &Principal{}
	match := func(name certificateName) {
		if credentials := ids.byCertificate[name]; len(credentials) > 0 {
			p.Subject = cmp.Or(p.Subject, name.URI, name.DNS)
			p.Credentials = append(p.Credentials, credentials...)
		}
	}
	for _, uri := range cert.URIs {
		match(certificateName{URI: uri.String()})
	}
	for _, name := range cert.DNSNames {
		match(certificateName{DNS: strings.ToLower(name)})
	}
	p.Credentials = sortCredentials(p.Credentials)
	return p
}

// sortCredentials establishes the order of Principal.Credentials, and removes duplicates.
func sortCredentials(list []*Credential) []*Credential {
	slices.SortFunc(list, func(a, b *Credential) int {
		return cmp.Or(cmp.Compare(min(len(a.only), 1), min(len(b.only), 1)), cmp.Compare(a.position, b.position))
	})
	return slices.CompactFunc(list, func(a, b *Credential) bool { return a.position == b.position })
}
