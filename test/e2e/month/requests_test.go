package month

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/poll"
)

// client returns a client that has only the token of a tenant, which also selects that tenant.
func (s *site) client(n *cluster.Node, tenant string) *client.Client {
	c := client.Duramen(strings.Replace(n.URL(), "//", "//user:"+token(tenant)+"@", 1), "")
	c.HTTP.Transport = s.transport
	return c
}

// nextClient is like client, but uses all nodes in turn.
func (s *site) nextClient(tenant string) *client.Client {
	s.requests++
	return s.client(s.Nodes[s.requests%len(s.Nodes)], tenant)
}

// send repeats a request until it gets a response that a client must not retry, and requires success.
func (s *site) send(request func() (client.Response, error)) (resp client.Response) {
	s.t.Helper()
	poll.Until(s.t, func() (err error) {
		if resp, err = request(); err == nil && resp.Retryable() {
			err = fmt.Errorf("status %d: %s", resp.Status, resp.Body)
		}
		s.noteRetry(err)
		return err
	}, timeout, 50*time.Millisecond)
	require.True(s.t, resp.OK(), "at %s: status %d: %s", s.elapsed(), resp.Status, resp.Body)
	return resp
}

// query repeats a query while it fails with status 503. Any other error or a warning fails the test.
func (s *site) query(run func() error) {
	s.t.Helper()
	poll.Until(s.t, func() error {
		err := run()
		failure, ok := errors.AsType[*client.QueryError](err)
		if !ok || failure.Status != http.StatusServiceUnavailable {
			require.NoError(s.t, err, "at %s", s.elapsed())
		}
		s.noteRetry(err)
		return err
	}, timeout, 50*time.Millisecond)
}

func (s *site) noteRetry(err error) {
	if err != nil {
		s.retries++
		s.t.Logf("at %s: retrying after: %v", s.elapsed(), err)
	}
}

func (s *site) getJSON(n *cluster.Node, path string, result any) {
	resp := s.send(func() (client.Response, error) { return s.client(n, operator).Get(s.t.Context(), path) })
	require.NoError(s.t, json.Unmarshal([]byte(resp.Body), result), resp.Body)
}

// sendBody calls send for a request with the token of a tenant.
func (s *site) sendBody(tenant, method, path, contentType, body string) client.Response {
	s.t.Helper()
	return s.send(func() (client.Response, error) {
		c := s.nextClient(tenant)
		req, err := http.NewRequestWithContext(s.t.Context(), method, c.BaseURL+path, strings.NewReader(body))
		require.NoError(s.t, err)
		req.Header.Set("Content-Type", contentType)
		resp, err := c.HTTP.Do(req)
		if err != nil {
			return client.Response{}, err
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		return client.Response{Status: resp.StatusCode, Body: string(text)}, err
	})
}
