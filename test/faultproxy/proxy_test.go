package faultproxy_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/expectfail"
	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/poll"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const content = "0123456789abcdefghij"

// backend is an HTTP server that responds to every request with content and counts the requests.
type backend struct {
	address string
	seen    atomic.Int64
}

func newBackend(t *testing.T) *backend {
	t.Helper()
	b := &backend{}
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b.seen.Add(1)
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Length", fmt.Sprint(len(content)))
		_, _ = io.WriteString(w, content)
	}))
	t.Cleanup(s.Close)
	b.address = s.Listener.Addr().String()
	return b
}

func newClient(t *testing.T, config *tls.Config) *http.Client {
	t.Helper()
	transport := &http.Transport{TLSClientConfig: config}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport}
}

// send sends one request and returns the status code, the part of the body that was received, and
// the first error.
func send(ctx context.Context, c *http.Client, method, url string) (int, string, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader("body of the request"))
	if err != nil {
		return 0, "", err
	}
	req.GetBody = nil // Prevent automatic retries by net/http.
	resp, err := c.Do(req)
	if err != nil {
		return 0, "", err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	return resp.StatusCode, string(data), err
}

func TestFaults(t *testing.T) {
	for _, c := range []struct {
		fault   faultproxy.Fault
		status  int
		body    string
		failed  bool
		applied int64
	}{
		{faultproxy.Pass(), 200, content, false, 1},
		{faultproxy.Respond(503, "down"), 503, "down", false, 0},
		{faultproxy.Reset(), 0, "", true, 0},
		{faultproxy.ResetUpload(), 0, "", true, 0},
		{faultproxy.Close(), 0, "", true, 0},
		{faultproxy.Late(time.Millisecond), 0, "", true, 1},
		{faultproxy.Applied(faultproxy.Respond(500, "")), 500, "", false, 1},
		{faultproxy.Applied(faultproxy.Reset()), 0, "", true, 1},
		{faultproxy.Cut(0.5, faultproxy.Reset()), 200, "", true, 1}, // Data sent before the RST may be lost.
		{faultproxy.Cut(0.5, faultproxy.Close()), 200, content[:10], true, 1},
		{faultproxy.CutAfter(3, faultproxy.Close()), 200, content[:3], true, 1},
		{faultproxy.Short(0.5), 200, content[:10], false, 1},
		{faultproxy.Unsized(0.25), 200, content[:5], false, 1},
		{faultproxy.Drip(7, time.Millisecond), 200, content, false, 1},
		{faultproxy.Flip(), 200, strings.Replace(content, "a", "q", 1), false, 1},
	} {
		t.Run(c.fault.Name, func(t *testing.T) {
			b := newBackend(t)
			p := faultproxy.Start(t, b.address, nil)
			p.FailNext(faultproxy.PutObject, c.fault)
			client := newClient(t, nil)
			status, body, err := send(t.Context(), client, http.MethodPut, "http://"+p.Address()+"/bucket/t/key")
			require.Equal(t, c.failed, err != nil, "%v", err)
			require.Equal(t, c.status, status)
			if c.body != "" || !c.failed {
				require.Equal(t, c.body, body)
			}
			poll.Until(t, func() bool { return b.seen.Load() == c.applied }, time.Minute, time.Millisecond)
			_, body, err = send(t.Context(), client, http.MethodPut, "http://"+p.Address()+"/bucket/t/key")
			require.NoError(t, err, "a queued fault must affect only one request")
			require.Equal(t, content, body)

			require.Equal(t, 2, p.Count(faultproxy.PutObject))
			first := p.Requests()[0]
			require.Equal(t, c.fault.Name, first.Fault)
			require.Equal(t, "t/key", first.Key)
			poll.Until(t, func() bool { return p.Active() == 0 }, time.Minute, time.Millisecond)
		})
	}
}

func TestStall(t *testing.T) {
	b := newBackend(t)
	p := faultproxy.Start(t, b.address, nil)
	client := newClient(t, nil)
	url := "http://" + p.Address() + "/bucket/key"

	released := make(chan struct{})
	p.SetPlan(faultproxy.Always(faultproxy.Stall(released)))
	responses := make(chan string)
	go func() {
		_, body, err := send(context.Background(), client, http.MethodGet, url)
		responses <- fmt.Sprint(body, err)
	}()
	poll.Until(t, func() bool { return p.Active() == 1 }, time.Minute, time.Millisecond)
	require.Zero(t, b.seen.Load())
	close(released)
	require.Equal(t, content+"<nil>", <-responses)

	for _, f := range []faultproxy.Fault{faultproxy.Stall(nil), faultproxy.CutAfter(3, faultproxy.Stall(nil))} {
		p.SetPlan(faultproxy.Always(f))
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		_, _, err := send(ctx, client, http.MethodGet, url)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		cancel()
		poll.Until(t, func() bool { return p.Active() == 0 }, time.Minute, time.Millisecond,
			"the proxy must detect the disconnect")
	}
	for range 2 { // A response without a body is complete, so the second request reuses the connection.
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		_, _, err := send(ctx, client, http.MethodHead, url)
		require.NoError(t, err)
		cancel()
	}
	poll.Until(t, func() bool { return p.Active() == 0 }, time.Minute, time.Millisecond)
}

func TestUnreachableBackendClosesConnection(t *testing.T) {
	p := faultproxy.Start(t, "127.0.0.1:1", nil)
	_, _, err := send(t.Context(), newClient(t, nil), http.MethodGet, "http://"+p.Address()+"/bucket/key")
	require.ErrorIs(t, err, io.EOF)
}

func TestTLS(t *testing.T) {
	ca := certtest.New(t)
	p := faultproxy.Start(t, newBackend(t).address, ca.ServerConfig(t, false))
	pem, err := os.ReadFile(ca.File)
	require.NoError(t, err)
	roots := x509.NewCertPool()
	require.True(t, roots.AppendCertsFromPEM(pem))
	client := newClient(t, &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12})
	p.FailNext(faultproxy.GetObject, faultproxy.Pass(), faultproxy.Reset())
	_, body, err := send(t.Context(), client, http.MethodGet, "https://"+p.Address()+"/bucket/key")
	require.NoError(t, err)
	require.Equal(t, content, body)
	_, _, err = send(t.Context(), client, http.MethodGet, "https://"+p.Address()+"/bucket/key")
	require.Error(t, err)
}

func TestOperations(t *testing.T) {
	p := faultproxy.Start(t, newBackend(t).address, nil)
	client := newClient(t, nil)
	for _, c := range []struct {
		method, path string
		want         faultproxy.Operation
		key          string
	}{
		{http.MethodGet, "/b/t/k", faultproxy.GetObject, "t/k"},
		{http.MethodGet, "/b/?list-type=2&prefix=t%2F", faultproxy.ListObjects, ""},
		{http.MethodGet, "/b/?location=", faultproxy.BucketLocation, ""},
		{http.MethodHead, "/b/t/k", faultproxy.HeadObject, "t/k"},
		{http.MethodPut, "/b/t/k", faultproxy.PutObject, "t/k"},
		{http.MethodPut, "/b/t/k?partNumber=1&uploadId=x", faultproxy.UploadPart, "t/k"},
		{http.MethodPost, "/b/t/k?uploads=", faultproxy.CreateUpload, "t/k"},
		{http.MethodPost, "/b/t/k?uploadId=x", faultproxy.CompleteUpload, "t/k"},
		{http.MethodPost, "/b/?delete=", faultproxy.DeleteObjects, ""},
		{http.MethodDelete, "/b/t/k", faultproxy.DeleteObject, "t/k"},
		{http.MethodDelete, "/b/t/k?uploadId=x", faultproxy.AbortUpload, "t/k"},
		{http.MethodPatch, "/b/t/k", faultproxy.Other, "t/k"},
	} {
		p.ClearFaults()
		_, _, err := send(t.Context(), client, c.method, "http://"+p.Address()+c.path)
		require.NoError(t, err)
		require.Equal(t, c.want, p.Requests()[0].Operation, c.path)
		require.Equal(t, c.key, p.Requests()[0].Key, c.path)
	}
}

func TestSeededIsRepeatable(t *testing.T) {
	plan, again, faulted := faultproxy.Seeded(7, 0, 0.2), faultproxy.Seeded(7, 0, 0.2), 0
	names := map[string]bool{}
	for n := range 4000 {
		r := faultproxy.Request{N: n, Operation: faultproxy.PutObject}
		f := plan(r)
		require.Equal(t, f.Name, again(r).Name)
		if f.Serve != nil {
			faulted++
			names[f.Name] = true
		}
	}
	require.InDelta(t, 800, faulted, 120)
	for _, f := range faultproxy.Any(faultproxy.PutObject, rand.New(rand.NewPCG(1, 1))) {
		require.True(t, names[f.Name], f.Name)
	}
}

func TestPlanSelectsFaultByRangeHeader(t *testing.T) {
	p := faultproxy.Start(t, newBackend(t).address, nil)
	p.SetPlan(func(r faultproxy.Request) faultproxy.Fault {
		if r.Range != "" {
			return faultproxy.Close()
		}
		return faultproxy.Pass()
	})
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+p.Address()+"/b/k", nil)
	require.NoError(t, err)
	req.Header.Set("Range", "bytes=0-1")
	resp, err := newClient(t, nil).Do(req)
	if err == nil {
		resp.Body.Close()
	}
	require.True(t, errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF), "%v", err)
	require.Equal(t, "bytes=0-1", p.Requests()[0].Range)
}

func TestUnusedFaultFailsTheTest(t *testing.T) {
	failures := expectfail.Run(t, func(t testing.TB) {
		p, fault := faultproxy.Start(t, "127.0.0.1:1", nil), faultproxy.Respond(503, "")
		p.SetPlan(faultproxy.Always(fault))
		p.FailNext(faultproxy.PutObject, fault)
		p.FailNext(faultproxy.GetObject, fault)
		p.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/bucket/key", nil))
	})
	require.Equal(t, 2, strings.Count(failures, "set up at proxy_test.go"), failures)
}
