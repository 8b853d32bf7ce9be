package oidc

import (
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
)

// Config is one entry under "issuers" in the credentials file.
type Config struct {
	Name string `yaml:"name"`
	// URL must equal the claim iss.
	URL       string   `yaml:"url"`
	Audiences []string `yaml:"audiences"`
	// JWKSURL or JWKSFile replaces OpenID discovery.
	JWKSURL  string `yaml:"jwks_url"`
	JWKSFile string `yaml:"jwks_file"`
	// HTTPClientFile holds an HTTP client configuration in the format of Prometheus.
	HTTPClientFile string       `yaml:"http_client_file"`
	Login          *LoginConfig `yaml:"login"`
}

// LoginConfig describes the OAuth client with which the web UI logs in.
type LoginConfig struct {
	ClientID         string   `yaml:"client_id"`
	ClientSecretFile string   `yaml:"client_secret_file"`
	Scopes           []string `yaml:"scopes"`
}

// Validate returns the errors of all issuers. It reads no files.
func Validate(configs []Config) error {
	var errs []error
	for i, c := range configs {
		if err := c.validate(configs[:i]); err != nil {
			errs = append(errs, fmt.Errorf("issuer %d (%.100q): %w", i+1, c.Name, err))
		}
	}
	return errors.Join(errs...)
}

func (c Config) validate(others []Config) error {
	for _, other := range others {
		if other.Name == c.Name {
			return errors.New("name is used by another issuer")
		}
		// Kubernetes clusters often have the same URL. The audience then selects the keys.
		if other.URL == c.URL && other.accepts(c.Audiences) {
			return fmt.Errorf("issuer %q has the same url, so their audiences must differ", other.Name)
		}
	}

	switch {
	case c.Name == "":
		return errors.New("name is empty")
	case c.URL == "", c.discovers() && !isHTTPS(c.URL):
		return errors.New("url must be an https URL without a password")
	case len(c.Audiences) == 0 || slices.Contains(c.Audiences, ""):
		return errors.New("audiences must list the accepted values of the claim aud")
	case c.JWKSURL != "" && c.JWKSFile != "":
		return errors.New("set only one of jwks_url and jwks_file")
	case c.JWKSURL != "" && !isHTTPS(c.JWKSURL):
		return errors.New("jwks_url must be an https URL without a password")
	case c.Login == nil:
		return nil
	case !c.discovers():
		return errors.New("login needs OpenID discovery; remove jwks_url and jwks_file")
	case !slices.Contains(c.Audiences, c.Login.ClientID):
		return fmt.Errorf("login.client_id is %q; must be one of the audiences", c.Login.ClientID)
	}
	return nil
}

func (c Config) discovers() bool { return c.JWKSURL == "" && c.JWKSFile == "" }

func (c Config) accepts(audiences []string) bool {
	return slices.ContainsFunc(audiences, func(a string) bool { return slices.Contains(c.Audiences, a) })
}

// relativeTo returns a copy of c whose relative paths start at dir.
func (c Config) relativeTo(dir string) Config {
	paths := []*string{&c.JWKSFile, &c.HTTPClientFile}
	if c.Login != nil {
		c.Login = new(*c.Login)
		paths = append(paths, &c.Login.ClientSecretFile)
	}
	for _, path := range paths {
		if *path != "" && !filepath.IsAbs(*path) {
			*path = filepath.Join(dir, *path)
		}
	}
	return c
}

func isHTTPS(text string) bool {
	u, err := url.Parse(text)
	return err == nil && u.Scheme == "https" && u.Host != "" && u.User == nil
}
