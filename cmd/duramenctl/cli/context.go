package cli

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings"
)

// Context holds the saved connection settings of one server.
type Context struct {
	URL          string `yaml:"url"`
	Tenant       string `yaml:"tenant,omitempty"`
	Token        string `yaml:"token,omitempty"`
	Username     string `yaml:"username,omitempty"`
	PasswordFile string `yaml:"password_file,omitempty"`
	CAFile       string `yaml:"ca_file,omitempty"`
	CertFile     string `yaml:"cert_file,omitempty"`
	KeyFile      string `yaml:"key_file,omitempty"`
}

// Contexts is the content of the contexts file.
type Contexts struct {
	Current string             `yaml:"current"`
	ByName  map[string]Context `yaml:"contexts"`
}

// NewContext validates the settings of s, and returns them in a form that works in any directory.
func NewContext(s *Server) (c Context, err error) {
	c = Context{
		URL: strings.TrimRight(s.URL, "/"), Tenant: s.Tenant, Username: s.Username, PasswordFile: s.PasswordFile,
		CAFile: s.CAFile, CertFile: s.CertFile, KeyFile: s.KeyFile,
	}
	if s.TokenFile != "" { // The file may be a pipe, so the first read must yield the saved token.
		if c.Token, err = readSecret("-token-file", s.TokenFile); err != nil || c.Token == "" {
			return c, cmp.Or(err, errors.New("-token-file: the file is empty"))
		}
	}
	for _, path := range []*string{&c.PasswordFile, &c.CAFile, &c.CertFile, &c.KeyFile} {
		if *path == "" {
			continue
		}
		if *path, err = filepath.Abs(*path); err != nil {
			return c, err
		}
		if _, err := os.Stat(*path); err != nil {
			return c, err
		}
	}
	return c, s.Validate()
}

// contextsPath returns the path of the contexts file, or "" if the user has no home directory.
func contextsPath(env Env) string {
	dir := env.Getenv("XDG_CONFIG_HOME")
	if home := env.Getenv("HOME"); dir == "" && home != "" {
		dir = filepath.Join(home, ".config")
	}
	if dir == "" {
		return ""
	}
	return filepath.Join(dir, "duramenctl", "contexts.yaml")
}

// ReadContexts reads the contexts file. A missing file has no contexts.
func ReadContexts(env Env) (*Contexts, error) {
	var all Contexts
	data, err := os.ReadFile(contextsPath(env))
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR) {
		return nil, fmt.Errorf("read contexts: %w", err)
	}
	if yaml.Unmarshal(data, &all) != nil { // A YAML error could quote a token.
		return nil, fmt.Errorf("%s is not a valid contexts file; repair or delete it", contextsPath(env))
	}
	if all.ByName == nil {
		all.ByName = map[string]Context{}
	}
	return &all, nil
}

// UpdateContexts applies a change to the contexts file, which only its owner can read.
func UpdateContexts(env Env, change func(*Contexts) error) error {
	path := contextsPath(env)
	if path == "" {
		return errors.New("cannot save contexts: neither HOME nor XDG_CONFIG_HOME is set")
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	lock, err := LockDir(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer lock.Close()

	all, err := ReadContexts(env)
	if err != nil {
		return err
	}
	if err := change(all); err != nil {
		return err
	}
	data, err := yaml.Marshal(all)
	if err != nil {
		return err
	}
	return ReplaceFile(path, data, 0o600)
}

// Get returns the named context, or a usage error.
func (all *Contexts) Get(name string) (Context, error) {
	c, ok := all.ByName[name]
	if !ok {
		return c, Usagef("unknown context %q%s", name, settings.DidYouMean(name, slices.Sorted(maps.Keys(all.ByName))))
	}
	return c, nil
}

// contextFlag is the value of -context. It also links a flag set to the Server that contexts apply to.
type contextFlag struct {
	server *Server
	name   string
}

func (c *contextFlag) String() string { return c.name }

func (c *contextFlag) Set(name string) error {
	if c.name = name; name == "" { // An unset variable in a script must not select the current context.
		return errors.New("the name is empty")
	}
	return nil
}

// applyContext completes the server settings of a parsed flag set. Flags override environment variables,
// which override the current context. With -context, environment variables are ignored.
func applyContext(f *flag.FlagSet, env Env) error {
	var selected *contextFlag
	if registered := f.Lookup("context"); registered != nil {
		selected, _ = registered.Value.(*contextFlag)
	}
	if selected == nil {
		return nil
	}
	all, err := ReadContexts(env)
	if err != nil {
		return err
	}
	var saved Context
	if name := cmp.Or(selected.name, all.Current); name != "" {
		if saved, err = all.Get(name); err != nil {
			return err
		}
	}

	s, given := selected.server, map[string]bool{}
	f.Visit(func(f *flag.Flag) { given[f.Name] = true })
	if given["context"] {
		env.Variables = nil
	}
	envURL := env.Getenv("DURAMENCTL_URL")
	switch {
	case given["url"]:
	case given["context"]:
		s.URL = saved.URL
	case s.URL == "" || s.NoDefaultContext:
	case isBlank(env, "DURAMENCTL_URL"):
		return Usagef("DURAMENCTL_URL is empty; set it to a URL, or unset it")
	default:
		s.URL = cmp.Or(envURL, saved.URL, s.URL)
	}

	// Secrets go only to their own URL.
	url := strings.TrimRight(s.URL, "/")
	if envURL == "" || url == strings.TrimRight(envURL, "/") {
		s.token = strings.TrimSpace(env.Getenv("DURAMENCTL_TOKEN"))
	}
	ownSecret := s.TokenFile != "" || s.PasswordFile != ""
	if url == saved.URL {
		s.inherit(saved, given["tenant"])
	}
	if ownSecret || s.token == "" && s.PasswordFile == "" {
		return nil
	}
	return rejectEmptySecret(f, given, env)
}

// rejectEmptySecret keeps an unset variable in a script from selecting a default secret.
func rejectEmptySecret(f *flag.FlagSet, given map[string]bool, env Env) error {
	for _, name := range []string{"token-file", "basic-auth.password-file"} {
		if given[name] && f.Lookup(name).Value.String() == "" {
			return Usagef("-%s is empty; set it to a path, or omit it", name)
		}
	}
	if isBlank(env, "DURAMENCTL_TOKEN") {
		return Usagef("DURAMENCTL_TOKEN is empty; set it to a token, or unset it")
	}
	return nil
}

// isBlank reports whether an environment variable is set, but has no content.
func isBlank(env Env, name string) bool {
	value := env.Getenv(name)
	return strings.TrimSpace(value) == "" && slices.Contains(env.Variables, name+"="+value)
}

// inherit copies the settings that s lacks from a context.
func (s *Server) inherit(c Context, tenantGiven bool) {
	if s.contextTenant && !tenantGiven {
		s.Tenant = c.Tenant
	}
	if cmp.Or(s.token, s.TokenFile, s.Username, s.PasswordFile) == "" {
		s.token, s.Username, s.PasswordFile = c.Token, c.Username, c.PasswordFile
	}
	if s.CertFile == "" && s.KeyFile == "" {
		s.CertFile, s.KeyFile = c.CertFile, c.KeyFile
	}
	s.CAFile = cmp.Or(s.CAFile, c.CAFile)
}
