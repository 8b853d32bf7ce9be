package app

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/test/poll"
)

func removeFrom(t *testing.T, dir string, names ...string) {
	for _, name := range names {
		require.NoError(t, os.RemoveAll(filepath.Join(dir, name)))
	}
}

func TestSingleNodeReportsLostDisk(t *testing.T) {
	for name, tt := range map[string]struct {
		flush  bool
		remove []string
		warns  bool
	}{
		"data directory":                       {remove: []string{""}, warns: true},
		"ingester and inventory":               {remove: []string{"ingester", "inventory"}, warns: true},
		"tenant and inventory":                 {remove: []string{"ingester/a", "inventory"}, warns: true},
		"data directory after a flush":         {flush: true, remove: []string{""}},
		"ingester and inventory after a flush": {flush: true, remove: []string{"ingester", "inventory"}},
		"tenant and inventory after a flush":   {flush: true, remove: []string{"ingester/a", "inventory"}},
		"only the ID":                          {remove: []string{"instance.json"}},
		"nothing":                              {},
	} {
		t.Run(name, func(t *testing.T) {
			dir, bucketDir := t.TempDir(), t.TempDir()
			cfg := testConfig(dir, "-bucket.filesystem.directory="+bucketDir, "-own-metrics.enabled=true")
			n := startNode(t, cfg)
			poll.Until(t, func() bool { return fsutil.Exists(filepath.Join(dir, "receipt.json")) },
				10*time.Second, time.Millisecond, "the node has reserved the record")
			require.Less(t, n.push("/api/v1/push", "a", "m", 1, time.Now()).status, 300)
			n.expect(http.StatusOK, "POST", "/ingester/flush?wait=true", "")
			time.Sleep(2 * time.Millisecond) // The second sample needs another timestamp.
			require.Less(t, n.push("/api/v1/push", "a", "m", 1, time.Now()).status, 300)
			if tt.flush {
				n.expect(http.StatusOK, "POST", "/ingester/flush?wait=true", "")
				n.stop()
				n = startNode(t, cfg) // A restart must not undo the flush.
			}
			n.stop()
			removeFrom(t, dir, tt.remove...)

			query := func() string { return n.getAs("a", "/prometheus/api/v1/query?query=count_over_time(m[1h])") }
			for range 2 { // The report must survive a restart.
				n = startNode(t, cfg)
				if tt.warns {
					require.Contains(t, query(), `"1"]`, "the uploaded sample is read from the bucket")
					require.Contains(t, query(), "may be missing")
					checks := n.expect(http.StatusServiceUnavailable, "GET", "/healthz", "").body
					require.Contains(t, checks, "lost samples")
				} else {
					require.Contains(t, query(), `"2"]`)
					require.NotContains(t, query(), "may be missing")
				}
				poll.Until(t, func() bool { // The first attempt of the reservation has finished.
					epochs, _ := filepath.Glob(filepath.Join(bucketDir, "~duramen", "ring", "*"))
					return !tt.warns || len(epochs) == 2
				}, 10*time.Second, time.Millisecond)
				n.stop()
			}

			removeFrom(t, bucketDir, "~duramen/ring")
			n = startNode(t, cfg)
			require.NotContains(t, query(), "may be missing", "the operator has accepted the loss")
		})
	}
}

// A crash must leave the receipt, but only if the node has received samples.
func TestRunningSingleNodeMarksUnflushedSamples(t *testing.T) {
	dir := t.TempDir()
	n := startNode(t, testConfig(dir, "-own-metrics.enabled=true"))
	marked := func() bool {
		return fsutil.Exists(filepath.Join(dir, "bucket", "~duramen", "receipts", "single-node-unflushed"))
	}
	require.Never(t, marked, 1500*time.Millisecond, 10*time.Millisecond)
	require.Less(t, n.push("/api/v1/push", "a", "m", 1, time.Now()).status, 300)
	poll.Until(t, marked, 10*time.Second, 10*time.Millisecond)
}

// A disk that returns lacks the samples that were uploaded in the meantime. Queries must read them from the bucket.
func TestSingleNodeReadsUploadsOfOtherDisk(t *testing.T) {
	for name, tt := range map[string]struct{ flushFirst, restored, acceptEarly bool }{
		"planned move and return":        {flushFirst: true},
		"unmounted volume":               {},
		"loss accepted before the start": {acceptEarly: true},
		"restored backup":                {restored: true},
	} {
		t.Run(name, func(t *testing.T) {
			first, second, bucketDir := t.TempDir(), t.TempDir(), t.TempDir()
			start := func(dir string) *node {
				return startNode(t, testConfig(dir, "-bucket.filesystem.directory="+bucketDir))
			}
			n := start(first)
			poll.Until(t, func() bool { return fsutil.Exists(filepath.Join(first, "receipt.json")) },
				10*time.Second, time.Millisecond, "the node has reserved the record")
			require.Less(t, n.push("/api/v1/push", "a", "m", 1, time.Now()).status, 300)
			if tt.flushFirst {
				n.expect(http.StatusOK, "POST", "/ingester/flush?wait=true", "")
			}
			n.stop()

			if tt.restored {
				require.NoError(t, os.CopyFS(second, os.DirFS(first)))
				removeFrom(t, second, "receipt.json")
			}
			n = start(second)
			poll.Until(t, func() bool {
				epochs, _ := filepath.Glob(filepath.Join(bucketDir, "~duramen", "ring", "*"))
				return len(epochs) == 2 || fsutil.Exists(filepath.Join(second, "receipt.json"))
			}, 10*time.Second, time.Millisecond, "the second disk has checked the bucket")
			for _, tenant := range []string{"a", "new"} {
				require.Less(t, n.push("/api/v1/push", tenant, "m", 2, time.Now()).status, 300)
			}
			n.expect(http.StatusOK, "POST", "/ingester/flush?wait=true", "")
			n.stop()

			if tt.acceptEarly {
				removeFrom(t, bucketDir, "~duramen/ring")
			}
			for range 2 {
				n = start(first)
				require.Contains(t, n.getAs("a", "/prometheus/api/v1/query?query=sum_over_time(m[1h])"), `"3"]`,
					"the result includes the samples of both disks")
				require.Contains(t, n.getAs("new", "/prometheus/api/v1/query?query=m"), `"2"]`)
				n.stop()
			}
		})
	}
}

// A disk can upload blocks and leave no trace in the record or the receipts, for example if it crashes or if
// these writes fail. The test reverts both, so that only the manifest shows the uploads.
func TestSingleNodeReadsUploadsThatOnlyManifestShows(t *testing.T) {
	dir, backup, bucketDir, earlier := t.TempDir(), t.TempDir(), t.TempDir(), t.TempDir()
	start := func(dir string) *node {
		return startNode(t, testConfig(dir, "-bucket.filesystem.directory="+bucketDir))
	}
	n := start(dir)
	poll.Until(t, func() bool { return fsutil.Exists(filepath.Join(dir, "receipt.json")) },
		10*time.Second, time.Millisecond, "the node has reserved the record")
	require.Less(t, n.push("/api/v1/push", "a", "m", 1, time.Now()).status, 300)
	n.stop()
	require.NoError(t, os.CopyFS(backup, os.DirFS(dir)))
	require.NoError(t, os.CopyFS(earlier, os.DirFS(filepath.Join(bucketDir, "~duramen"))))

	n = start(dir)
	for _, tenant := range []string{"a", "new"} {
		require.Less(t, n.push("/api/v1/push", tenant, "m", 2, time.Now()).status, 300)
	}
	n.expect(http.StatusOK, "POST", "/ingester/flush?wait=true", "")
	n.stop()
	removeFrom(t, bucketDir, "~duramen")
	require.NoError(t, os.CopyFS(filepath.Join(bucketDir, "~duramen"), os.DirFS(earlier)))

	n = start(backup)
	require.Contains(t, n.getAs("a", "/prometheus/api/v1/query?query=sum_over_time(m[1h])"), `"3"]`)
	require.Contains(t, n.getAs("new", "/prometheus/api/v1/query?query=m"), `"2"]`)
}
