package load

import (
	"bytes"
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// receiver is a fake remote write endpoint. By default it accepts all requests. An optional
// function sets the status of the n-th request, counted from 1.
type receiver struct {
	*httptest.Server
	requests atomic.Int64
}

func newReceiver(t *testing.T, statusOf func(n int64) int) *receiver {
	t.Helper()
	r := &receiver{}
	r.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.Method == http.MethodGet { // The command checks whether the server has a query API.
			return
		}
		n := r.requests.Add(1)
		status := http.StatusNoContent
		if statusOf != nil {
			status = statusOf(n)
		}
		if req.URL.Path != "/api/v1/push" {
			status = http.StatusNotFound
		}
		w.Header().Set("X-Prometheus-Remote-Write-Samples-Written", "100")
		w.WriteHeader(status)
	}))
	t.Cleanup(r.Close)
	return r
}

// run runs the load command against url and returns its exit code and output.
func run(ctx context.Context, t *testing.T, url string, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	args = append([]string{"-url=" + url}, args...)
	code = cli.Main(ctx, Command(), args, cli.Env{Stdout: &out, Stderr: &errs})
	return code, out.String(), errs.String()
}

// small returns the flags for a run of 20 requests, followed by more.
func small(more ...string) []string {
	return append([]string{"-series=200", "-samples-per-request=100", "-samples=2000"}, more...)
}

func TestLoad(t *testing.T) {
	r := newReceiver(t, nil)
	code, out, errs := run(t.Context(), t, r.URL, small("-pid="+strconv.Itoa(os.Getpid()), "-connections=2")...)
	require.Equal(t, cli.ExitOK, code, errs)
	require.EqualValues(t, 20, r.requests.Load())
	for _, want := range []string{
		"1 tenants × 200 series × 10 scrapes = 2.00k samples", "2000 acknowledged, 0 rejected, 0 unknown",
		"; 20 with status 204", "p99 ",
		"process    CPU ", "duramenctl verify -url=" + r.URL + " -samples-per-request=100 -series=200 -from=2",
	} {
		require.Contains(t, out, want)
	}
}

func TestHintDoesNotVerifyAgainstDistributor(t *testing.T) {
	mux := http.NewServeMux()
	mux.Handle("/api/v1/push", newReceiver(t, nil).Config.Handler)
	distributor := httptest.NewServer(mux)
	defer distributor.Close()
	code, out, errs := run(t.Context(), t, distributor.URL, small()...)
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out, "duramenctl verify -url=QUERIER_URL ")
}

func TestRejectedSamplesFailTheCheck(t *testing.T) {
	r := newReceiver(t, func(n int64) int {
		if n == 4 {
			return http.StatusBadRequest
		}
		return http.StatusNoContent
	})
	code, out, errs := run(t.Context(), t, r.URL, small()...)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, "100 samples were rejected and 0 were dropped")
	require.Contains(t, out, "rejection  samples rejected: server returned HTTP status 400")
}

func TestAttempts(t *testing.T) {
	r := newReceiver(t, func(int64) int { return http.StatusServiceUnavailable })
	code, _, errs := run(t.Context(), t, r.URL, small("-attempts=1")...)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, "0 samples were rejected and 2000 were dropped")
	require.Equal(t, 1, strings.Count(errs, "HTTP status 503"),
		"errors are printed at most once per interval: %s", errs)
}

// TestUnreachableServer checks that a server that never responds causes exit code 1, whereas
// partial failures cause exit code 3.
func TestUnreachableServer(t *testing.T) {
	r := newReceiver(t, nil)
	r.Close()
	code, out, errs := run(t.Context(), t, r.URL, small("-attempts=1")...)
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, errs, r.URL+" did not respond to any of 20 requests")
	require.NotContains(t, out, "to verify the stored samples")

	var seen atomic.Bool
	r = newReceiver(t, func(int64) int {
		if seen.Swap(true) {
			panic(http.ErrAbortHandler)
		}
		return http.StatusNoContent
	})
	code, _, errs = run(t.Context(), t, r.URL, small("-attempts=1")...)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, "1900 were dropped")
}

func TestPermanentErrorStopsRun(t *testing.T) {
	r := newReceiver(t, nil)
	code, out, errs := run(t.Context(), t, r.URL, small("-push-path=/elsewhere", "-connections=1")...)
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, errs, "HTTP status 404")
	require.EqualValues(t, 1, r.requests.Load())
	require.NotContains(t, out, "to verify the stored samples")
}

func TestUsage(t *testing.T) {
	file := filepath.Join(t.TempDir(), "exists")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	for _, tc := range []struct {
		args []string
		want string
	}{
		{[]string{"more"}, "no arguments"},
		{[]string{"-series=7"}, "series must be a positive multiple of 50 (the series per pod), got 7"},
		{[]string{"-connections=0"}, "connections must be at least 1, got 0"},
		{[]string{"-rate=NaN"}, "rate must be a finite number of at least 0, got NaN"},
		{[]string{"-rate=Inf"}, "rate must be a finite number of at least 0, got +Inf"},
		{[]string{"-rate=-1"}, "rate must be a finite number of at least 0, got -1"},
		{[]string{"-tenant=a\nb"}, "-tenant: tenant ID"},
		{[]string{"-tenant=a b", "-tenants=2"}, "-tenant: tenant ID"},
		{[]string{"-resume"}, "requires -ledger"},
		{[]string{"-resume", "-ledger=" + file, "-seed=2"}, "-seed cannot be used with -resume"},
		{[]string{"-ledger=" + file}, "use -resume to continue that run, or choose another file"},
		{[]string{"-pid=1073741824"}, "-pid"},
		{[]string{"-url=elsewhere"}, "-url"},
	} {
		r := newReceiver(t, nil)
		code, _, errs := run(t.Context(), t, r.URL, tc.args...)
		require.Equal(t, cli.ExitUsage, code, "%v: %s", tc.args, errs)
		require.Contains(t, errs, tc.want)
		require.Zero(t, r.requests.Load())
	}
	code, _, errs := run(t.Context(), t, "http://localhost:1", "-resume", "-ledger="+file)
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, errs, "not a ledger")
}

// TestResume checks that an interrupted run continues where it stopped, and that the ledger finally
// records every request as acknowledged.
func TestResume(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	r := newReceiver(t, func(n int64) int {
		if n >= 8 && ctx.Err() == nil {
			cancel()
			time.Sleep(50 * time.Millisecond)
		}
		return http.StatusNoContent
	})
	file := filepath.Join(t.TempDir(), "ledger")
	code, out, errs := run(ctx, t, r.URL, small("-ledger="+file, "-connections=2", "-spread=0s")...)
	require.Equal(t, cli.ExitFailed, code, out)
	require.Contains(t, errs, "-resume -ledger="+file)
	first := r.requests.Load()
	require.Less(t, first, int64(20))

	code, out, errs = run(t.Context(), t, r.URL, "-resume", "-ledger="+file)
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out, "duramenctl verify -url="+r.URL+" -ledger="+file)
	require.Less(t, r.requests.Load(), 20+first)
	ledger, err := loadledger.Read(file)
	require.NoError(t, err)
	require.True(t, ledger.Closed())
	for chunk := range 2 {
		for scrape := range 10 {
			require.Equal(t, loadledger.Acknowledged, ledger.Outcome(0, chunk, scrape))
		}
	}
	code, out, _ = run(t.Context(), t, r.URL, "-resume", "-ledger="+file)
	require.Equal(t, cli.ExitOK, code)
	require.NotContains(t, out, "took", "nothing was left to send")
}
