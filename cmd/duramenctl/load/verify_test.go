package load

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadverify"
	"github.com/duramendb/duramen/cmd/duramenctl/load/writeclient"
)

// startEmptyServer starts a fake server that serves Duramen's read APIs without any data, and
// returns its URL.
func startEmptyServer(t *testing.T) string {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch path, ok := strings.CutPrefix(r.URL.Path, "/prometheus/api/v1"); {
		case !ok:
			w.WriteHeader(http.StatusNotFound)
		case path == "/query":
			_, _ = io.WriteString(w, `{"status":"success","data":{"resultType":"matrix","result":[]}}`)
		case path == "/read":
			w.Header().Set("Content-Type", "application/x-streamed-protobuf; proto=prometheus.ChunkedReadResponse")
		default:
			_, _ = io.WriteString(w, `{"status":"success","data":[]}`)
		}
	}))
	t.Cleanup(server.Close)
	return server.URL
}

func verify(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	code = cli.Main(t.Context(), VerifyCommand(), args, cli.Env{Stdout: &out, Stderr: &errs})
	return code, out.String(), errs.String()
}

// newLedger writes a ledger with one request of 50 samples per given outcome, and returns its path.
func newLedger(t *testing.T, closed bool, outcomes ...loadledger.Outcome) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "ledger")
	j, err := loadledger.Create(file, loadplan.Config{
		Seed: 7, Tenants: []string{"a"}, Series: 50, Start: 1_790_000_000_000, Interval: 15 * time.Second, Scrapes: 10,
		PerRequest: 50, Protocols: []writeclient.Version{writeclient.V1},
	})
	require.NoError(t, err)
	require.NoError(t, j.Claim(0))
	for scrape, outcome := range outcomes {
		require.NoError(t, j.Record(0, 0, scrape, outcome))
	}
	if closed {
		require.NoError(t, j.Close())
	}
	t.Cleanup(func() { _ = j.Close() })
	return file
}

func TestMissingSamplesFailTheCheck(t *testing.T) {
	url := startEmptyServer(t)
	file := newLedger(t, true, loadledger.Acknowledged, loadledger.Rejected, loadledger.Unknown,
		loadledger.Acknowledged)
	code, out, errs := verify(t, "-url="+url, "-ledger="+file, "-show=2")
	require.Equal(t, cli.ExitCheckFailed, code, out)
	require.Contains(t, errs, "acknowledged samples are missing")
	require.Regexp(t, `query +acknowledged +100 +0 +(99|100) +0 +0`, out)
	require.Regexp(t, `remote-read +acknowledged +100 +0 +100 +0 +0`, out)
	require.Regexp(t, `rejected or unknown +100 +0 +0 +0`, out)
	require.Equal(t, 2, strings.Count(out, "missing, acknowledged, via "), out)
	require.Contains(t, out, `load_run="7-`)
	require.Contains(t, out, "found    nothing")
}

// TestVerdict checks that the final error matches the kinds of differences found.
func TestVerdict(t *testing.T) {
	const lacks, has = "acknowledged samples are missing or have wrong values", "the server returned unexpected samples"
	for _, tc := range []struct {
		found map[loadverify.Kind]int64
		want  string
	}{
		{map[loadverify.Kind]int64{loadverify.Missing: 2}, lacks},
		{map[loadverify.Kind]int64{loadverify.Unexpected: 2, loadverify.Duplicate: 1}, has},
		{map[loadverify.Kind]int64{loadverify.Missing: 2, loadverify.Unexpected: 2}, lacks + ", and " + has},
	} {
		r := &loadverify.Report{
			Methods: map[string]*loadverify.Tally{loadverify.Query: {Differences: tc.found}, loadverify.RemoteRead: {}},
		}
		require.EqualError(t, verdict(r), tc.want)
	}
}

func TestVerifyFailsWithoutAcknowledgedSamples(t *testing.T) {
	url := startEmptyServer(t)
	code, out, errs := verify(t, "-url="+url, "-ledger="+newLedger(t, true, loadledger.Rejected), "-via=query")
	require.Equal(t, cli.ExitCheckFailed, code, out)
	require.Contains(t, errs, "nothing was verified")
	require.NotContains(t, out, "OK")
	require.NotContains(t, out, "remote-read")

	code, _, errs = verify(t, "-url="+url, "-ledger="+newLedger(t, false))
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, "not closed")
}

// TestVerifyWithoutLedger checks that all samples count as acknowledged if there is no ledger.
func TestVerifyWithoutLedger(t *testing.T) {
	code, out, _ := verify(t, "-url="+startEmptyServer(t), "-series=100", "-samples=1000",
		"-via=remote-read", "-show=0")
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Regexp(t, `remote-read +acknowledged +1000 +0 +1000 `, out)
	require.NotContains(t, out, "expected")
}

func TestVerifyFailsOnReadError(t *testing.T) {
	file := newLedger(t, true, loadledger.Acknowledged)
	code, out, errs := verify(t, "-url="+startEmptyServer(t), "-prefix=/elsewhere", "-ledger="+file)
	require.Equal(t, cli.ExitFailed, code, out)
	require.Contains(t, errs, "verification incomplete")
	require.Contains(t, errs, "HTTP status 404")
	code, _, errs = verify(t, "-ledger="+file+"x")
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, errs, "read ledger")
}

func TestVerifyUsage(t *testing.T) {
	file := newLedger(t, true)
	for _, tc := range []struct {
		args []string
		want string
	}{
		{[]string{"more"}, "no bucket specified"},
		{[]string{"-via=hearsay"}, "hearsay"},
		{[]string{"-connections=0"}, "connections must be at least 1, got 0"},
		{[]string{"-ledger=" + file, "-seed=7", "-from=now"}, "-from, -seed cannot be used with -ledger"},
		{[]string{"-series=7"}, "series must be a positive multiple of 50 (the series per pod), got 7"},
		{[]string{"-url=x"}, "-url"},
		{[]string{"-tenant=a\nb"}, "-tenant: tenant ID"},
	} {
		code, _, errs := verify(t, tc.args...)
		require.Equal(t, cli.ExitUsage, code, "%v: %s", tc.args, errs)
		require.Contains(t, errs, tc.want)
	}
}

// TestVerifySelectsMode checks that verify checks blocks if a tenant is given, and a load run
// otherwise.
func TestVerifySelectsMode(t *testing.T) {
	dir := t.TempDir()
	code, _, errs := verify(t, "-bucket="+dir, "team-a")
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, errs, "tenant team-a not found in filesystem "+dir)
	for want, args := range map[string][]string{
		"no bucket specified":        {"team-a"},
		"require a tenant ID":        {"-bucket=" + dir},
		"at most one tenant ID":      {"-bucket=" + dir, "a", "b"},
		"-ledger cannot be combined": {"-bucket=" + dir, "-ledger=x", "a"},
		"must be table or json":      {"-bucket=" + dir, "-format=x", "a"},
		"tenant":                     {"-bucket=" + dir, "../a"},
	} {
		code, _, errs := verify(t, args...)
		require.Equal(t, cli.ExitUsage, code, errs)
		require.Contains(t, errs, want)
	}
}
