package kubernetes

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/poll"
)

// request sends a request of the tenant "test" on a new connection, so that it can reach any pod of a
// Service. It returns an error unless the status is 2xx.
func (r *release) request(ctx context.Context, method, url, body string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	req.Header.Set("X-Scope-OrgID", "test")
	req.Header.Set("Authorization", "Bearer "+r.token)
	if strings.HasPrefix(body, "{") {
		req.Header.Set("Content-Type", "application/json")
	}
	dialer := &net.Dialer{Timeout: 2 * time.Second}
	transport := &http.Transport{DisableKeepAlives: true, DialContext: dialer.DialContext}
	response, err := transport.RoundTrip(req)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	data, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode/100 != 2 {
		err = fmt.Errorf("%s %s: status %d: %s", method, url, response.StatusCode, data)
	}
	return string(data), err
}

// retry calls f until it succeeds. After the timeout, it returns the last error.
func retry(ctx context.Context, timeout time.Duration, f func() error) error {
	for start := time.Now(); ; {
		err := f()
		if err == nil || time.Since(start) > timeout || service.Wait(ctx, pollInterval) != nil {
			return err
		}
	}
}

// load writes to a release and queries it in the background. "duramenctl load" sends 500 samples per
// second and records them in a ledger. A probe writes one sample at a time, and requires that the next
// query returns all samples of the probe.
type load struct {
	release *release
	flags   []string // shared by "duramenctl load" and "duramenctl verify"
	sender  *exec.Cmd
	output  bytes.Buffer // of sender
	cancel  context.CancelFunc
	done    chan struct{}

	mtx   sync.Mutex
	stats probeStats
}

// probeStats describes the requests of the probe during one step of a test.
type probeStats struct {
	requests, retries int
	longestOutage     time.Duration // from the first failure of a request to its last failure
	lastError         error
	wrongResult       string
}

// startLoad starts the load, which runs until verify is called or the test ends.
func (r *release) startLoad(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "token"), []byte(r.token), 0o600))
	ctx, cancel := context.WithCancel(t.Context())
	l := &load{
		release: r, cancel: cancel, done: make(chan struct{}),
		flags: []string{"-ledger=" + filepath.Join(dir, "ledger"), "-token-file=" + filepath.Join(dir, "token")},
	}
	l.sender = exec.CommandContext(ctx, "duramenctl", append([]string{
		"load", "-url=" + r.url("write"), "-tenant=load", "-series=1000", "-interval=2s", "-from=now", "-to=+1h",
		"-samples-per-request=250", "-timeout=10s",
	}, l.flags...)...)
	l.sender.Stdout, l.sender.Stderr = &l.output, &l.output
	l.sender.Cancel = func() error { return l.sender.Process.Signal(os.Interrupt) }
	require.NoError(t, l.sender.Start())
	go l.probe(ctx)
	r.load = l
}

func (l *load) probe(ctx context.Context) {
	defer close(l.done)
	for n := 1; service.Wait(ctx, 250*time.Millisecond) == nil; n++ {
		at := time.Now().UnixMilli()
		l.send(ctx, "POST", l.release.url("write")+"/api/v1/import/prometheus", fmt.Sprintf("probe 1 %d\n", at))
		body := l.send(ctx, "GET", fmt.Sprintf("%s/api/v1/query?query=count_over_time(probe[2h])&time=%d",
			l.release.url("read"), at/1000+1), "")
		if ctx.Err() == nil && (!strings.Contains(body, fmt.Sprintf(`,"%d"]`, n)) || strings.Contains(body, "warnings")) {
			l.mtx.Lock()
			l.stats.wrongResult = fmt.Sprintf("expected %d samples: %s", n, body)
			l.mtx.Unlock()
		}
	}
}

// send retries a request until it succeeds or ctx is canceled, and records its failures.
func (l *load) send(ctx context.Context, method, url, body string) (response string) {
	var firstFailure time.Time
	_ = retry(ctx, time.Hour, func() (err error) { // The statistics contain the error.
		response, err = l.release.request(ctx, method, url, body)
		l.mtx.Lock()
		defer l.mtx.Unlock()
		l.stats.requests++
		if err != nil && ctx.Err() == nil {
			if firstFailure.IsZero() {
				firstFailure = time.Now()
			}
			l.stats.retries++
			l.stats.lastError, l.stats.longestOutage = err, max(l.stats.longestOutage, time.Since(firstFailure))
		}
		return err
	})
	return response
}

// check checks the probe's requests since the last call. No request may have failed for longer than
// allowedOutage, and no query may have returned a wrong result.
func (l *load) check(t *testing.T, allowedOutage time.Duration) {
	t.Helper()
	snapshot := func() probeStats {
		l.mtx.Lock()
		defer l.mtx.Unlock()
		return l.stats
	}
	// Four more successful requests include a write and a query that began after the step.
	before := snapshot()
	poll.Until(t, func() error {
		if s := snapshot(); s.requests-s.retries < before.requests-before.retries+4 {
			return fmt.Errorf("the probe makes no progress: %w", s.lastError)
		}
		return nil
	}, allowedOutage+time.Minute, pollInterval)

	l.mtx.Lock()
	s := l.stats
	l.stats = probeStats{}
	l.mtx.Unlock()
	t.Logf("%s: %d probe requests, %d retries, longest outage %s, last error: %v",
		l.release.namespace, s.requests, s.retries, s.longestOutage.Round(time.Second), s.lastError)
	require.Empty(t, s.wrongResult)
	require.LessOrEqual(t, s.longestOutage, allowedOutage, "%v", s.lastError)
}

// verify stops the load, and compares the stored samples with the ledger.
func (l *load) verify(t *testing.T) {
	t.Helper()
	l.cancel()
	<-l.done
	require.Error(t, l.sender.Wait(), "the load must run until it is interrupted")
	require.Regexp(t, `samples +[1-9]\d+ acknowledged, 0 rejected`, l.output.String())
	require.Contains(t, l.output.String(), "run interrupted")
	t.Log(run(t, append([]string{"duramenctl", "verify", "-url=" + l.release.url("read")}, l.flags...)...))
}
