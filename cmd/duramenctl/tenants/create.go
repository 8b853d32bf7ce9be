package tenants

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/cmd/duramenctl/token"
	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

// The names of a tenant's credentials consist of its ID and a suffix. A name may have 100 bytes.
const (
	writerSuffix, teamSuffix = "-prometheus", "-team"
	maxCreatedIDLength       = 100 - len(writerSuffix)
)

// credential is a new entry of the credentials file.
type credential struct {
	Name       string              `yaml:"name"`
	Tenants    []string            `yaml:"tenants,flow"`
	May        []string            `yaml:"may,flow"`
	Expect     string              `yaml:"expect,omitempty"`
	Secrets    []map[string]string `yaml:"secrets"`
	Identities []identity          `yaml:"identities,omitempty"`

	token string
}

// identity lets the users with a claim log in with a credential.
type identity struct {
	Issuer string            `yaml:"issuer"`
	Claims map[string]string `yaml:"claims,flow"`
}

func newCredential(name, tenantID string, may ...string) credential {
	secret := auth.NewToken()
	return credential{
		Name: name, Tenants: []string{tenantID}, May: may, token: secret,
		Secrets: []map[string]string{{"token_sha256": auth.HashToken(secret).String()}},
	}
}

// creator holds the flags of "tenant create".
type creator struct {
	server                                   cli.Server
	credentialsFile, overridesFile, tokenDir string
	limits                                   yaml.Node
	logins                                   []identity
	existing                                 bool
}

func createCommand() cli.Command {
	c := creator{limits: yaml.Node{Kind: yaml.MappingNode}}
	return cli.Command{
		Name: "create", Args: "[flags] TENANT", Summary: "add the tokens and limits of a tenant to the server's files",
		Long: `Creates the token TENANT-prometheus, which writes, and the token TENANT-team, which reads and manages
rules and silences. Prints the settings for Prometheus and Grafana. The command keeps the comments
in the files, and does not contact a server.`,
		Example: `duramenctl tenant create shop -credentials-file=credentials.yaml \
  -overrides-file=overrides.yaml -limit max_global_series_per_user=500000`,
		Flags: func(f *flag.FlagSet) {
			c.server.RegisterURL(f, cli.DefaultURL, "Base URL of Duramen in the printed settings.")
			f.StringVar(&c.credentialsFile, "credentials-file", "", "The server's auth.credentials_file. Required.")
			f.StringVar(&c.overridesFile, "overrides-file", "", "The server's limits.overrides_file.")
			f.StringVar(&c.tokenDir, "token-dir", ".", "Directory for the new token files.")
			f.BoolVar(&c.existing, "existing", false, "Accept a tenant that other credentials already list.")
			f.Func("limit", "A `key=value` for the overrides file. Can be repeated.", c.addLimit)
			f.Func("login", "An `issuer:claim=value` whose users can log in as the team. Can be repeated.", c.addLogin)
		},
		Run: c.run,
	}
}

func (c *creator) addLimit(text string) error {
	key, value, _ := strings.Cut(text, "=")
	node, err := settings.Parse([]byte(value))
	if err != nil || settings.IsNull(node) {
		return cmp.Or(err, errors.New("must have the form ingestion_rate=20000"))
	}
	if settings.NeedsQuotes(key, node) { // The flag has Duramen's meaning, like the server's flags.
		node.Tag, node.Style = "!!str", yaml.DoubleQuotedStyle
	}
	c.limits.Content = append(c.limits.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: key, Line: 1}, node)
	return nil
}

func (c *creator) addLogin(text string) error {
	issuer, rest, _ := strings.Cut(text, ":")
	claim, value, _ := strings.Cut(rest, "=")
	if issuer == "" || claim == "" || value == "" {
		return errors.New("must have the form company:groups=shop")
	}
	c.logins = append(c.logins, identity{issuer, map[string]string{claim: value}})
	return nil
}

func (c *creator) validate(id string) error {
	switch {
	case strings.Contains(id, "*"):
		return cli.Usagef("the tenant ID must not contain *, because its tokens could cover other tenants")
	case len(id) > maxCreatedIDLength:
		return cli.Usagef("the tenant ID has %d bytes; this command supports %d", len(id), maxCreatedIDLength)
	case c.credentialsFile == "":
		return cli.Usagef("-credentials-file is required")
	case len(c.limits.Content) > 0 && c.overridesFile == "":
		return cli.Usagef("-limit requires -overrides-file")
	case filepath.Clean(c.credentialsFile) == filepath.Clean(c.overridesFile):
		return cli.Usagef("-credentials-file and -overrides-file must differ")
	}
	return cmp.Or(target.CheckWritableTenant(id), c.server.Validate())
}

// validateLimits checks the new limits together with the defaults of the overrides file. One invalid limit would
// make the server reject the overrides of all tenants.
func (c *creator) validateLimits(defaults *yaml.Node) error {
	var values tenant.Values
	var flags flag.FlagSet
	values.RegisterFlags(&flags)
	if err := settings.Apply(&flags, "limits", defaults, "defaults"); err != nil {
		return fmt.Errorf("%s: %w", c.overridesFile, err)
	}
	err := cmp.Or(settings.RejectVariables(&c.limits), settings.CheckAmbiguousLimits(&flags, &c.limits, "limits"),
		settings.Apply(&flags, "limits", &c.limits, "limits"), values.Validate())
	if err != nil {
		return cli.Usagef("-limit: %s", strings.ReplaceAll(err.Error(), "line 1: ", ""))
	}
	return nil
}

func (c *creator) run(_ context.Context, env cli.Env, args []string) error {
	id, err := target.ParseTenantArg(args)
	if err != nil {
		return err
	}
	if err := c.validate(id); err != nil {
		return err
	}
	if c.tokenDir, err = filepath.Abs(c.tokenDir); err != nil {
		return err
	}
	lock, err := cli.LockDir(filepath.Dir(c.credentialsFile))
	if err != nil {
		return err
	}
	defer lock.Close()

	writer := newCredential(id+writerSuffix, id, "write")
	writer.Expect = "continuous"
	team := newCredential(id+teamSuffix, id, "read", "rules", "silence")
	team.Identities = c.logins
	files, err := c.edit(env, id, writer, team)
	if err != nil {
		return err
	}
	if err := c.save(files, writer, team); err != nil {
		return err
	}

	for _, f := range files {
		if f.old == nil {
			fmt.Fprintf(env.Stderr, "Created the new file %s.\n", f.path)
		}
	}
	fmt.Fprintf(env.Stderr, "Added tenant %s. By default, a running server reloads its files within 10 seconds.\n", id)
	_, err = fmt.Fprintf(env.Stdout, clientSettings, c.server.URL, c.tokenPath(writer), id, c.tokenPath(team))
	return err
}

const clientSettings = `# Add this to prometheus.yml.
remote_write:
  - url: %[1]s/api/v1/push
    authorization:
      credentials_file: %[2]q
---
# Save this in Grafana's provisioning/datasources directory.
apiVersion: 1
datasources:
  - name: Duramen %[3]s
    type: prometheus
    access: proxy
    url: %[1]s/prometheus
    basicAuth: true
    basicAuthUser: %[3]q
    jsonData:
      httpMethod: POST
    secureJsonData:
      basicAuthPassword: $__file{%[4]s}
`

func (c *creator) tokenPath(cred credential) string {
	return filepath.Join(c.tokenDir, cred.Name+".token")
}

// edit returns the changed files. The overrides come first, so that the tokens never lack their limits.
func (c *creator) edit(env cli.Env, id string, added ...credential) ([]*yamlFile, error) {
	var existing struct {
		Credentials []oldCredential
		Issuers     []struct{ Name string }
	}
	var root *yaml.Node // of the file that was read last
	read := func(path string) (*yamlFile, error) {
		f, err := readYAMLFile(path)
		if err != nil {
			return nil, err
		}
		if root, err = settings.Parse(f.old); err == nil {
			err = root.Decode(&existing)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		return f, nil
	}

	credentials, err := read(c.credentialsFile)
	if err != nil {
		return nil, err
	}
	for _, login := range c.logins { // The server would reject the whole file.
		if !slices.Contains(existing.Issuers, struct{ Name string }{login.Issuer}) {
			return nil, fmt.Errorf("%s has no issuer %q; add it under issuers first", c.credentialsFile, login.Issuer)
		}
	}
	for _, old := range existing.Credentials {
		if slices.ContainsFunc(added, func(cred credential) bool { return cred.Name == old.Name }) {
			return nil, fmt.Errorf("%s already has the credential %s", c.credentialsFile, old.Name)
		}
	}
	if err := c.checkUnused(env, id, existing.Credentials); err != nil {
		return nil, err
	}
	if err := credentials.extend("credentials", added); err != nil || c.overridesFile == "" {
		return []*yamlFile{credentials}, err
	}

	overrides, err := read(c.overridesFile)
	if err != nil {
		return nil, err
	}
	if err := c.validateLimits(settings.Lookup(root, "defaults")); err != nil {
		return nil, err
	}
	for key := range settings.Pairs(settings.Lookup(root, "overrides")) {
		if key.Value == id {
			return nil, fmt.Errorf("%s already has limits for tenant %s; omit -overrides-file", c.overridesFile, id)
		}
	}
	return []*yamlFile{overrides, credentials}, overrides.extend("overrides", map[string]*yaml.Node{id: &c.limits})
}

// oldCredential is an existing entry of the credentials file.
type oldCredential struct {
	Name         string
	Tenants, May []string
	TenantFrom   string `yaml:"tenant_from"`
}

// checkUnused keeps a new team from getting the data of another team with the same tenant ID.
func (c *creator) checkUnused(env cli.Env, id string, credentials []oldCredential) error {
	if c.existing {
		return nil
	}
	for _, old := range credentials {
		if slices.Contains(old.Tenants, id) {
			return fmt.Errorf("the credential %s already lists tenant %s; choose another ID, or set -existing to "+
				"apply the new tokens and limits to its data", old.Name, id)
		}
		covers := tenant.Patterns(old.Tenants).Match(id) || old.TenantFrom != "" && len(old.Tenants) == 0
		if covers && slices.Contains(old.May, "write") {
			fmt.Fprintf(env.Stderr, "Warning: tenant %s may already have data from the credential %s.\n", id, old.Name)
		}
	}
	return nil
}

// save writes the tokens and the files. After an error, it undoes its changes, so that the command can be repeated.
func (c *creator) save(files []*yamlFile, added ...credential) error {
	var undo []func() error
	rollBack := func(err error) error {
		for _, step := range undo {
			err = errors.Join(err, step())
		}
		return err
	}
	for _, cred := range added {
		if err := token.WriteFile(c.tokenPath(cred), cred.token); err != nil {
			return rollBack(err)
		}
		undo = append(undo, func() error { return os.Remove(c.tokenPath(cred)) })
	}
	for _, f := range files {
		if err := f.save(); err != nil {
			return rollBack(err)
		}
		undo = append(undo, f.restore)
	}
	return nil
}
