package secret

import (
	"fmt"
	"net/url"
	"strings"
)

// URLs is a comma-separated list of URLs that may contain secrets. All parts except the scheme and
// the host are masked whenever the list is logged, printed or marshaled.
type URLs string

// Parse parses the list and checks that each entry is an HTTP or HTTPS URL with a host. Errors
// never include a URL, because it may contain a password.
func (u URLs) Parse() ([]*url.URL, error) {
	if strings.TrimSpace(string(u)) == "" {
		return nil, nil
	}

	if strings.Contains(string(u), Masked) {
		return nil, fmt.Errorf("a URL contains %s, the placeholder of a printed configuration; replace it", Masked)
	}

	parts := strings.Split(string(u), ",")
	parsed := make([]*url.URL, len(parts))
	for i, part := range parts {
		var err error // not returned, because it quotes the URL
		if parsed[i], err = url.Parse(strings.TrimSpace(part)); err != nil {
			return nil, fmt.Errorf("cannot parse URL %d of %d; in a password, escape the characters / : @ , %% as "+
				"%%2F %%3A %%40 %%2C %%25", i+1, len(parts))
		}
		if scheme := parsed[i].Scheme; scheme != "http" && scheme != "https" || parsed[i].Hostname() == "" {
			return nil, fmt.Errorf("URL %d of %d must start with http:// or https://, followed by a host",
				i+1, len(parts))
		}
	}
	return parsed, nil
}

// String implements fmt.Stringer and, with Set, flag.Value.
func (u URLs) String() string {
	parsed, err := u.Parse()
	if err != nil {
		return Masked
	}

	shown := make([]string, len(parsed))
	for i, p := range parsed {
		shown[i] = p.Scheme + "://"
		if p.User != nil {
			shown[i] += Masked + "@"
		}
		shown[i] += p.Host
		if p.RequestURI() != "/" || p.Fragment != "" {
			shown[i] += "/" + Masked
		}
	}
	return strings.Join(shown, ",")
}

// WithoutCredentials returns a copy of u without the user name and password.
func WithoutCredentials(u *url.URL) *url.URL {
	bare := *u
	bare.User = nil
	return &bare
}

// Format implements fmt.Formatter, so that no formatting verb reveals the credentials.
func (u URLs) Format(f fmt.State, verb rune) { format(u.String(), f, verb) }

// MarshalText implements encoding.TextMarshaler, so that the credentials are masked in JSON, YAML
// and logs.
func (u URLs) MarshalText() ([]byte, error) { return []byte(u.String()), nil }

// Set implements flag.Value. It accepts any value, because package flag would print an invalid
// value, including its password. Call Parse to validate the value.
func (u *URLs) Set(value string) error {
	*u = URLs(value)
	return nil
}
