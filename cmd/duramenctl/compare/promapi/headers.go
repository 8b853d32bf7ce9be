package promapi

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/duramendb/duramen/tenant"
)

const (
	maxHeaderFileBytes = 64 << 10
	// minSecretBytes keeps a header value such as "1" from garbling messages.
	minSecretBytes = 4
)

// readHeaders reads a file with one "Name: value" per line. Errors do not quote the file, which holds secrets.
func readHeaders(path string) (http.Header, error) {
	header := http.Header{}
	if path == "" {
		return header, nil
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxHeaderFileBytes+1))
	if err != nil {
		return nil, err
	}
	if len(data) > maxHeaderFileBytes {
		return nil, fmt.Errorf("the file exceeds %d KiB", maxHeaderFileBytes>>10)
	}

	for i, line := range strings.Split(string(data), "\n") {
		name, value, ok := strings.Cut(strings.TrimSpace(line), ":")
		switch {
		case name == "" && !ok:
		case !ok || !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(value):
			return nil, fmt.Errorf(`line %d must have the form "Name: value"`, i+1)
		case strings.EqualFold(name, tenant.HeaderName):
			return nil, fmt.Errorf("line %d sets the tenant; use the tenant flag instead", i+1)
		default:
			header.Add(name, strings.TrimSpace(value))
		}
	}
	return header, nil
}

// newRedactor returns a Replacer that removes the credentials of a request. Some proxies quote them in errors.
func newRedactor(sent *http.Request, custom http.Header) *strings.Replacer {
	_, token, _ := strings.Cut(sent.Header.Get("Authorization"), " ")
	_, password, _ := sent.BasicAuth()
	secrets := []string{token, password}
	for _, values := range custom {
		secrets = append(secrets, values...)
	}
	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) })

	var pairs []string
	for _, secret := range secrets {
		if len(secret) >= minSecretBytes {
			pairs = append(pairs, secret, "<secret>")
		}
	}
	return strings.NewReplacer(pairs...)
}
