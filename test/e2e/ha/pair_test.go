package ha

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

// clockSkew is how far the clock of replica b appears to be ahead.
const clockSkew = 2 * time.Second

// pair is a Prometheus HA pair. Replica a uses remote write 2.0, and replica b uses 1.0.
type pair struct {
	replicas map[string]*replica
	degraded atomic.Bool // true while one replica is down

	mu sync.Mutex
	// healthy and all count the responses by status: while both replicas run, and in total.
	healthy, all map[int]int
}

type replica struct {
	*process.Process

	dir, config string
}

// startPair starts the replicas. They send their requests to the URLs in turn.
func startPair(t *testing.T, s scenario, urls []string) *pair {
	// The counter is the real time, so any two samples in the wrong order appear as a reset.
	target := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/plain; version=0.0.4")
		fmt.Fprintf(w, "# TYPE clock_total counter\nclock_total %d\n", time.Now().UnixMilli())
	}))
	t.Cleanup(target.Close)
	var targets []string
	for i := range s.targets {
		targets = append(targets, fmt.Sprintf(`{targets: ["%s"], labels: {target: "%d"}}`, target.Listener.Addr(), i))
	}

	p := &pair{replicas: map[string]*replica{}, healthy: map[int]int{}, all: map[int]int{}}
	messages := map[string]string{"a": "io.prometheus.write.v2.Request", "b": "prometheus.WriteRequest"}
	for name, message := range messages {
		proxy := httptest.NewServer(p.proxy(t, urls, name == "b"))
		t.Cleanup(proxy.Close)
		r := &replica{dir: t.TempDir(), config: fmt.Sprintf(`
global:
  scrape_interval: %s
  external_labels: {cluster: prod, __replica__: %s}
scrape_configs:
  - job_name: clock
    static_configs: [%s]
remote_write:
  - url: %s
    protobuf_message: %s
    headers: {X-Scope-OrgID: %s}
    queue_config: {batch_send_deadline: %s}
`, s.interval, name, strings.Join(targets, ", "), proxy.URL, message, tenantID, min(s.interval, 5*time.Second))}
		r.start(t)
		p.replicas[name] = r
	}
	return p
}

func (r *replica) start(t *testing.T) { r.Process = processtest.Prometheus(t, r.dir, r.config) }

// proxy returns a load balancer that counts the responses. If ahead is true, it adds clockSkew to the
// timestamps of remote write 1.0 requests.
func (p *pair) proxy(t *testing.T, urls []string, ahead bool) http.HandlerFunc {
	client := &http.Client{Transport: &http.Transport{}}
	t.Cleanup(client.CloseIdleConnections)
	var requests atomic.Int64
	return func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err == nil && ahead {
			body, err = shiftTimestamps(body)
		}
		var response *http.Response
		if err == nil {
			url := urls[int(requests.Add(1))%len(urls)] + "/api/v1/push"
			forward, _ := http.NewRequestWithContext(r.Context(), http.MethodPost, url, bytes.NewReader(body))
			forward.Header = r.Header
			response, err = client.Do(forward)
		}
		if err != nil {
			if r.Context().Err() == nil { // Otherwise, the replica was killed.
				t.Errorf("forward a write request: %s", err)
			}
			return
		}
		defer response.Body.Close()

		p.mu.Lock()
		p.all[response.StatusCode]++
		if !p.degraded.Load() {
			p.healthy[response.StatusCode]++
		}
		p.mu.Unlock()
		maps.Copy(w.Header(), response.Header)
		w.WriteHeader(response.StatusCode)
		_, _ = io.Copy(w, response.Body) // An error means that the replica was killed.
	}
}

func shiftTimestamps(compressed []byte) ([]byte, error) {
	body, err := snappy.Decode(nil, compressed)
	if err != nil {
		return nil, err
	}
	var request prompb.WriteRequest
	if err := request.Unmarshal(body); err != nil {
		return nil, err
	}
	for _, series := range request.Timeseries {
		for i := range series.Samples {
			series.Samples[i].Timestamp += clockSkew.Milliseconds()
		}
	}
	body, err = request.Marshal()
	return snappy.Encode(nil, body), err
}

// checkResponses checks that all requests succeeded while both replicas were running.
func (p *pair) checkResponses(t *testing.T) {
	p.mu.Lock()
	defer p.mu.Unlock()
	t.Logf("responses by status: %v while both replicas ran, %v in total", p.healthy, p.all)
	for status := range p.healthy {
		require.Less(t, status, 300)
	}
	for status := range p.all {
		require.True(t, status < 300 || status == http.StatusServiceUnavailable, "status %d", status)
	}
}
