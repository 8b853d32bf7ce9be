package app

import (
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/s3test"
)

// writeOldDay flushes 12 blocks with one sample each, and returns a function that counts the samples.
func (n *node) writeOldDay() (count func() string) {
	day := time.Now().Truncate(24 * time.Hour).Add(-72 * time.Hour)
	for slot := range 12 {
		res := n.push("/api/v1/push", "acme", "old", 1, day.Add(time.Duration(2*slot+1)*time.Hour))
		require.Less(n.t, res.status, 300, res.body)
	}
	require.Less(n.t, n.do(http.MethodPost, "/ingester/flush?wait=true", nil).status, 300)
	return func() string { return n.query("acme", "count_over_time(old[1d])", day.Add(24*time.Hour)) }
}

// compactUntil runs the compactor until /metrics matches the pattern.
func (n *node) compactUntil(pattern string) {
	n.t.Helper()
	poll.Until(n.t, func() bool {
		n.do(http.MethodPost, "/compactor/run?tenant=acme&wait=true", nil)
		return regexp.MustCompile(pattern).MatchString(n.do(http.MethodGet, "/metrics", nil).body)
	}, time.Minute, 100*time.Millisecond)
}

func TestFaultyProxyRemovesNoBlock(t *testing.T) {
	s3 := s3test.Start(t, s3test.Options{})
	proxy := faultproxy.Start(t, s3.Address(), nil)
	n := startNode(t, testConfig(t.TempDir(), "-compactor.interval=0s", "-ingester.ship-interval=1s",
		"-bucket.backend=s3", "-bucket.s3.endpoint="+proxy.Address(), "-bucket.s3.insecure",
		"-bucket.s3.bucket-name="+s3.NewBucket(t), "-bucket.s3.region="+s3test.Region,
		"-bucket.s3.access-key-id="+s3test.AccessKey, "-bucket.s3.secret-access-key="+s3test.SecretKey))
	count := n.writeOldDay()

	invert := func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		if r.Method != http.MethodGet || !strings.Contains(r.URL.Path, "/chunks/") {
			forward.ServeHTTP(w, r)
			return
		}
		res := faultproxy.Recorded(r, forward)
		maps.Copy(w.Header(), res.Header())
		w.WriteHeader(res.Code)
		for _, b := range res.Body.Bytes() {
			w.Write([]byte{^b})
		}
	}
	proxy.SetPlan(faultproxy.Always(faultproxy.Func("invert", invert)))
	n.compactUntil(`withheld_repairs [1-9]`)
	require.Contains(t, n.log.String(), "does not match the object store's checksum")

	proxy.ClearFaults()
	n.compactUntil(`withheld_repairs 0`)
	require.NoError(t, n.compactor.CheckRepairs())
	require.Equal(t, "12", count())
}

func TestLossyRepairIsReported(t *testing.T) {
	dir := t.TempDir()
	n := startNode(t, testConfig(dir, "-compactor.interval=0s", "-ingester.ship-interval=1s"))
	n.writeOldDay()
	files, err := filepath.Glob(filepath.Join(dir, "bucket", "acme", "*", "chunks", "000001"))
	require.NoError(t, err)
	data, err := os.ReadFile(files[0])
	require.NoError(t, err)
	data[15] ^= 1
	require.NoError(t, os.WriteFile(files[0], data, 0o666))

	n.compactUntil(`unreviewed_lossy_repairs 1`)
	poll.Until(t, func() bool {
		return strings.Contains(n.do(http.MethodGet, "/healthz", nil).body, "1 block repairs lost samples")
	}, time.Minute, 100*time.Millisecond)
}
