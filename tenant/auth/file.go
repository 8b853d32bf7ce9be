package auth

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/grafana/regexp"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth/oidc"
)

// maxNameLength limits the name of a credential, in bytes.
const maxNameLength = 100

// unquotedStar matches a * that YAML reads as an alias without a name.
var unquotedStar = regexp.MustCompile(`[\[\s,]\*[\]\s,]`)

// credentialsFile is the YAML structure of the credentials file.
type credentialsFile struct {
	Issuers     []oidc.Config      `yaml:"issuers"`
	Credentials *[]credentialEntry `yaml:"credentials"`
	// Other holds the remaining keys, which may only define anchors.
	Other map[string]yaml.Node `yaml:",inline"`
}

type credentialEntry struct {
	Name    string        `yaml:"name"`
	Tenants []string      `yaml:"tenants"`
	May     []string      `yaml:"may"`
	Secrets []secretEntry `yaml:"secrets"`
	Expect  Expectation   `yaml:"expect"`

	DefaultTenant string `yaml:"default_tenant"`
	// Only is a node, so that a key without a value differs from a missing key. An unset variable in a
	// template must not grant access to all series.
	Only yaml.Node `yaml:"only"`

	Identities []identityEntry `yaml:"identities"`
	// TenantFrom is a node for the same reason. Without it, the credential has all of Tenants.
	TenantFrom yaml.Node `yaml:"tenant_from"`
}

type secretEntry struct {
	TokenSHA256 string `yaml:"token_sha256"`
	Until       string `yaml:"until"`
}

// secret is one token of a credential.
type secret struct {
	credential *Credential
	until      time.Time     // the zero time means that the token does not expire
	lastUse    *atomic.Int64 // in Unix seconds; shared by all versions of the file
}

// secrets holds the tokens of one version of the credentials file.
type secrets map[TokenHash]secret

// parsedFile is one version of the credentials file.
type parsedFile struct {
	secrets    secrets
	issuers    []oidc.Config
	identities identities
	expect     map[string]Expectation // has an entry for each credential name
}

// parseFile parses and validates a credentials file. It returns the errors of all entries.
func parseFile(data []byte) (*parsedFile, error) {
	// The errors of the YAML decoder quote the file, and they appear in logs and in /healthz.
	if line := lineWithToken(data); line > 0 {
		return nil, fmt.Errorf("line %d contains a token; the file must contain only its hash, as token_sha256", line)
	}
	var file credentialsFile
	if err := settings.Decode(data, &file); err != nil {
		if unquotedStar.Match(data) {
			err = fmt.Errorf("%w; a single * must be quoted, as in tenants: ['*']", err)
		}
		return nil, err
	}
	for _, key := range slices.Sorted(maps.Keys(file.Other)) {
		if !settings.IsExtension(key) {
			return nil, fmt.Errorf("top-level field %s not found%s", key, cmp.Or(
				settings.DidYouMean(key, []string{"credentials", "issuers"}), "; valid keys: credentials, issuers"))
		}
	}
	if bytes.Contains(data, []byte("${")) {
		root, err := settings.Parse(data)
		if err := cmp.Or(err, settings.RejectVariables(root)); err != nil {
			return nil, err
		}
	}
	if file.Credentials == nil {
		return nil, errors.New(`the top-level key "credentials" is missing or has no list`)
	}

	all := &parsedFile{secrets{}, file.Issuers, newIdentities(file.Issuers), map[string]Expectation{}}
	errs := []error{oidc.Validate(file.Issuers)}
	for i, entry := range *file.Credentials {
		err := all.add(entry, i)
		if _, used := all.expect[entry.Name]; err == nil && used {
			err = errors.New("name is used by another credential")
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("credential %d (%.100q): %w", i+1, entry.Name, err))
		}
		all.expect[entry.Name] = entry.Expect
	}
	return all, errors.Join(errs...)
}

// lineWithToken returns the number of the first line that contains a token, or 0.
func lineWithToken(data []byte) int {
	if at := tokenPattern.FindIndex(data); at != nil {
		return 1 + strings.Count(string(data[:at[0]]), "\n")
	}
	return 0
}

// add validates an entry of the file and adds its tokens and identities.
func (f *parsedFile) add(entry credentialEntry, position int) error {
	credential, err := entry.credential()
	if err != nil {
		return err
	}
	credential.position = position
	if len(entry.Secrets)+len(entry.Identities) == 0 {
		return errors.New("secrets is empty; create a token with duramenctl token, add identities, or remove the " +
			"credential")
	}

	for i, e := range entry.Identities {
		if err := f.identities.add(e, credential); err != nil {
			return fmt.Errorf("identity %d: %w", i+1, err)
		}
	}
	for _, e := range entry.Secrets {
		hash, until, err := e.parse()
		if err != nil {
			return err
		}
		if other, ok := f.secrets[hash]; ok {
			return fmt.Errorf("token_sha256 is already used by the credential %q", other.credential.Name)
		}
		f.secrets[hash] = secret{credential, until, new(atomic.Int64)}
	}
	return nil
}

func (e credentialEntry) credential() (*Credential, error) {
	printable := !strings.ContainsFunc(e.Name, func(r rune) bool { return r <= ' ' || r > '~' })
	if e.Name == "" || len(e.Name) > maxNameLength || !printable {
		return nil, fmt.Errorf("name must have 1 to %d printable ASCII characters and no spaces", maxNameLength)
	}

	c := &Credential{Name: e.Name, Tenants: slices.Compact(slices.Sorted(slices.Values(e.Tenants)))}
	if err := c.Tenants.Validate(); err != nil {
		return nil, fmt.Errorf("tenants %w", err)
	}
	for _, name := range e.May {
		granted, err := parsePermission(name)
		if err != nil {
			return nil, err
		}
		c.May |= granted
	}

	if c.Expect = e.Expect; c.Expect != "" && c.Expect != Continuous && c.Expect != Intermittent {
		return nil, fmt.Errorf("expect is %.20q; must be %s or %s", c.Expect, Continuous, Intermittent)
	}

	if c.defaultTenant = e.DefaultTenant; c.defaultTenant != "" {
		if tenant.ValidateID(c.defaultTenant) != nil || !c.Covers(c.defaultTenant) {
			return nil, fmt.Errorf("default_tenant is %.150q; must be a tenant ID that tenants covers", c.defaultTenant)
		}
		if len(e.Identities) > 0 { // A subject can have several credentials, whose defaults could differ.
			return nil, errors.New("default_tenant cannot be combined with identities")
		}
	}

	if !e.TenantFrom.IsZero() {
		if e.TenantFrom.Decode(&c.tenantFrom) != nil || c.tenantFrom == "" {
			return nil, errors.New("tenant_from must be the name of a claim, or a JSON pointer")
		}
		if len(e.Secrets) > 0 {
			return nil, errors.New("tenant_from cannot be combined with secrets, which have no claims")
		}
	}

	switch forTenants := c.May & tenantPermissions; {
	case c.May == 0:
		return nil, fmt.Errorf("may is empty; must list one or more of %s", ^Permission(0))
	case forTenants != 0 && len(c.Tenants) == 0 && c.tenantFrom == "":
		return nil, fmt.Errorf("tenants is empty; must list the tenants for which the credential has %s", forTenants)
	case e.Only.IsZero():
		return c, nil
	case c.May != Read: // A rule, for example, could copy hidden series to visible series.
		return nil, fmt.Errorf("only requires that may is [read], but may has: %s", c.May)
	}

	var err error
	c.Only, c.only, err = parseOnly(&e.Only)
	return c, err
}

// parseOnly parses the selector that restricts a credential.
func parseOnly(node *yaml.Node) (text string, matchers []*labels.Matcher, err error) {
	if err = node.Decode(&text); err == nil && text != "" {
		if matchers, err = parser.NewParser(parser.Options{}).ParseMetricSelector(text); err != nil {
			return "", nil, fmt.Errorf("only is not a valid series selector: %w", err)
		}
	}
	if len(matchers) == 0 {
		return "", nil, errors.New(`only must be a quoted selector with at least one matcher, such as ` +
			`'{namespace="shop"}'`)
	}

	for _, m := range matchers {
		// The matchers apply to stored labels, so this matcher would not select tenants.
		if strings.HasSuffix(m.Name, tenant.Label) {
			return "", nil, fmt.Errorf("only must not match the label %s; list the tenants under tenants", m.Name)
		}
	}
	return text, matchers, nil
}

func (e secretEntry) parse() (hash TokenHash, until time.Time, err error) {
	// The error omits the value, because it may be a token.
	decoded, err := hex.DecodeString(e.TokenSHA256)
	if err != nil || len(decoded) != len(hash) {
		return hash, until, errors.New("token_sha256 must be 64 hexadecimal digits, as printed by duramenctl token")
	}
	if hash = TokenHash(decoded); hash == HashToken("") {
		return hash, until, errors.New("token_sha256 is the hash of an empty token")
	}

	if e.Until != "" {
		if until, err = time.Parse(time.RFC3339, e.Until); err != nil || until.Unix() <= 0 {
			return hash, until, fmt.Errorf("until is %.40q; must be a time such as 2030-01-31T00:00:00Z", e.Until)
		}
	}
	return hash, until, nil
}
