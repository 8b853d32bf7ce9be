package attacks

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

// target is a single node that a resource attack is run against.
type target struct {
	*process.Process

	t *testing.T
}

func startTarget(t *testing.T, dir string, args ...string) target {
	t.Helper()
	return target{processtest.Duramen(t, duramenBinary, dir, args...), t}
}

// client returns a client of the tenant that has no open connection yet.
func (s target) client(tenant string) *client.Client {
	c := client.Duramen(s.URL, tenant)
	s.t.Cleanup(c.CloseIdle)
	return c
}

// write sends one sample of the metric up for each value of the label instance.
func (s target) write(tenant string, instances ...string) client.Response {
	s.t.Helper()
	var w prompb.WriteRequest
	for _, instance := range instances {
		w.Timeseries = append(w.Timeseries, prompb.TimeSeries{
			Labels:  []prompb.Label{{Name: "__name__", Value: "up"}, {Name: "instance", Value: instance}},
			Samples: []prompb.Sample{{Timestamp: client.Now(), Value: 1}},
		})
	}
	raw, err := w.Marshal()
	require.NoError(s.t, err)
	res, err := s.client(tenant).Push(s.t.Context(), client.V1, raw)
	require.NoError(s.t, err)
	return res
}

// requireVictimServed checks that another tenant can write and query.
func (s target) requireVictimServed() {
	s.t.Helper()
	res := s.write("victim", "a")
	require.Equal(s.t, http.StatusOK, res.Status, res.Body)
	series, err := s.client("victim").Samples(s.t.Context(), "up", client.Now(), time.Minute.Milliseconds())
	require.NoError(s.t, err)
	require.Len(s.t, series, 1)
}

func (s target) metric(name string, fragments ...string) float64 {
	s.t.Helper()
	c := client.Duramen(s.URL, "")
	defer c.CloseIdle()
	v, err := c.Metric(s.t.Context(), name, fragments...)
	require.NoError(s.t, err)
	return v
}

// awaitMetric waits until the value of a metric is in [low, high].
func (s target) awaitMetric(name string, low, high float64) {
	s.t.Helper()
	poll.Until(s.t, func() error {
		if v := s.metric(name); v < low || v > high {
			return fmt.Errorf("%s is %v, want %v to %v", name, v, low, high)
		}
		return nil
	}, 8*time.Second, 20*time.Millisecond)
}

// dial opens a connection that is closed at the end of the test.
func (s target) dial() net.Conn {
	s.t.Helper()
	conn, err := new(net.Dialer).DialContext(s.t.Context(), "tcp", strings.TrimPrefix(s.URL, "http://"))
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close() })
	require.NoError(s.t, conn.SetDeadline(time.Now().Add(30*time.Second)))
	return conn
}

// beginPost sends the headers of a POST request of the tenant "attacker", and no body.
func (s target) beginPost(path, contentType string, length int) net.Conn {
	s.t.Helper()
	conn := s.dial()
	_, err := fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: localhost\r\nX-Scope-OrgID: attacker\r\n"+
		"Content-Type: %s\r\nContent-Length: %d\r\n\r\n", path, contentType, length)
	require.NoError(s.t, err)
	return conn
}

func readRawResponse(t *testing.T, conn net.Conn) (status int, body string) {
	t.Helper()
	res, err := http.ReadResponse(bufio.NewReader(conn), nil)
	require.NoError(t, err)
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	require.NoError(t, err)
	return res.StatusCode, string(text)
}
