package cli

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"sync"

	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/tenant/auth"
)

// askForChallenge is a value of auth.OperatorHeader that is no valid proof.
const askForChallenge = "?"

// operatorTransport authenticates with the operator token of a server on this machine, if the user
// can read the token file. Otherwise it sends requests unchanged. See auth.OperatorHeader for the protocol.
type operatorTransport struct {
	*http.Transport

	server *url.URL

	mu sync.Mutex
	// address is the IP address and the port of the first connection. All connections use it,
	// because another user may listen on another address of "localhost", and must not receive a proof.
	address string
	header  string // for the next request; "" if the token is unavailable
}

// newOperatorTransport modifies base.
func newOperatorTransport(base *http.Transport, server *url.URL) *operatorTransport {
	t := &operatorTransport{Transport: base, server: server, header: askForChallenge}
	dial := base.DialContext
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	defaultPort := map[string]string{"http": "80", "https": "443"}[server.Scheme]
	own := net.JoinHostPort(server.Hostname(), cmp.Or(server.Port(), defaultPort))

	base.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		if address != own { // A redirect has led to another server.
			return dial(ctx, network, address)
		}
		t.mu.Lock()
		if t.address != "" {
			address = t.address
			t.mu.Unlock()
			return dial(ctx, network, address)
		}
		defer t.mu.Unlock()
		conn, err := dial(ctx, network, address)
		if err == nil {
			t.address = conn.RemoteAddr().String()
		}
		return conn, err
	}
	return t
}

// RoundTrip implements http.RoundTripper. A server does not process a request that it challenges.
func (t *operatorTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	t.mu.Lock()
	header := t.header
	t.mu.Unlock()
	repeatable := r.Body == nil || r.Body == http.NoBody || r.GetBody != nil
	if header == "" || !repeatable || r.URL.Host != t.server.Host {
		return t.Transport.RoundTrip(r)
	}

	for attempt := 0; ; attempt++ {
		next := r.Clone(r.Context())
		if header != "" {
			next.Header.Set(auth.OperatorHeader, header)
		}
		if attempt > 0 && r.GetBody != nil {
			var err error
			if next.Body, err = r.GetBody(); err != nil {
				return nil, err
			}
		}
		res, err := t.Transport.RoundTrip(next)
		if err != nil {
			return nil, err
		}
		nonce, path := auth.ParseOperatorChallenge(res)
		if nonce == "" || header == "" {
			return res, nil
		}
		_ = res.Body.Close()

		// A server also challenges a fresh proof if a tunnel leads to it.
		t.mu.Lock()
		if header = ""; attempt == 0 {
			header = operatorProof(nonce, path, t.address)
		}
		t.header = header
		t.mu.Unlock()
	}
}

// operatorProof returns the proof for a challenge, or "" if the user cannot read the token.
func operatorProof(nonce, path, address string) string {
	if filepath.Base(path) != auth.OperatorTokenFile {
		return ""
	}
	token, err := auth.ReadToken(path)
	if err != nil {
		return ""
	}
	return auth.OperatorProof(token, nonce, address)
}

// DataDir returns the data directory of a server that runs on this machine.
func (s *Server) DataDir(ctx context.Context) (string, error) {
	plain := *s
	plain.isDuramen = false
	client, err := plain.Client()
	if err != nil {
		return "", err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, plain.URL+"/api/v1/whoami", nil)
	if err != nil {
		return "", err
	}
	if !httpserver.IsLoopback(req.URL.Host) {
		return "", Usagef("-url must be a loopback address; run the command on the server's machine")
	}

	req.Header.Set(auth.OperatorHeader, askForChallenge)
	res, err := client.Do(req)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	_, path := auth.ParseOperatorChallenge(res)
	if path == "" {
		return "", errors.New("the server has not reported its data directory; run the command on its machine, or " +
			"in its container")
	}
	return filepath.Dir(path), nil
}
