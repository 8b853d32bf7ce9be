package e2e

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/ledger"
	"github.com/duramendb/duramen/test/poll"
)

// defaultMinFreeBytes is the default of -ingester.min-free-bytes. The 160 MiB test disk has room
// for this reserve and for the data that the tests write.
const defaultMinFreeBytes = 64 << 20

// TestDiskNearlyFull checks that writes fail with 503 and reads succeed while free disk space is
// below -ingester.min-free-bytes. Writes resume without intervention once space is freed. No
// acknowledged sample is lost, even after a kill.
func TestDiskNearlyFull(t *testing.T) {
	testFullDisk(t, defaultMinFreeBytes+(6<<20), nil)
}

// TestDiskFull is like TestDiskNearlyFull, but without a reserve of free space. The WAL hits ENOSPC
// in the middle of a record, and WAL replay has no space either. Reads may fail with 503 in this
// state, but must never return wrong results.
func TestDiskFull(t *testing.T) {
	testFullDisk(t, 0, []string{"-ingester.min-free-bytes=1"})
}

// testFullDisk starts a node on a small disk and fills the disk until only keep bytes are free. It
// writes until a request is rejected, frees the space, and checks that writes resume.
func testFullDisk(t *testing.T, keep int64, args []string) {
	disk := mountSmallDisk(t)
	n := startNode(t, filepath.Join(disk, "node"), args...)
	c := client.Duramen(n.URL, "full")
	defer c.CloseIdle()
	l := ledger.New(t, loadplan.Config{
		Seed:     newRand(t).Uint64(),
		Series:   40 * seriesgen.SeriesPerPod,
		Start:    client.Now() - 3_600_000,
		Interval: time.Second,
		Scrapes:  3000, PerRequest: 40 * seriesgen.SeriesPerPod,
	})

	next := 0
	send := func() bool {
		ok, err := l.Push(t.Context(), c, next, 0)
		require.NoError(t, err)
		if ok {
			next++
		}
		return ok
	}
	for range 50 {
		poll.Until(t, send, startTimeout, retryInterval)
	}
	ballast := fillDisk(t, disk, keep)
	for send() {
		require.Less(t, next, l.Scrapes()-200, "writes are still acknowledged although the disk is full")
	}
	t.Logf("first rejection after %d of %d requests", next, l.Scrapes())
	rejected, err := c.Push(t.Context(), client.V1,
		singleSampleRequest(t, map[string]string{"__name__": "x"}, client.Now(), 1))
	require.NoError(t, err)
	require.Equal(t, http.StatusServiceUnavailable, rejected.Status, rejected.Body)
	require.NotEmpty(t, rejected.Header.Get("Retry-After"))
	err = l.CheckPod(t.Context(), c, 0, 0, l.Scrapes()-1)
	if queryErr := (*client.QueryError)(nil); keep > 0 || !errors.As(err, &queryErr) ||
		queryErr.Status != http.StatusServiceUnavailable {
		require.NoError(t, err, "reads while the disk is full")
	}

	require.NoError(t, os.Remove(ballast))
	for range 50 {
		poll.Until(t, send, startTimeout, retryInterval, "writes after the disk was freed")
	}
	l.Verify(t, c, 4)
	require.True(t, flush(t.Context(), c), "head compaction must succeed with the remaining disk space")
	n.killAndRestart()
	l.Verify(t, c, 4)
}

// mountSmallDisk mounts a 160 MiB tmpfs and returns its path. It skips the test if the process
// lacks the permission to mount.
func mountSmallDisk(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=160m")
	if errors.Is(err, syscall.EPERM) {
		t.Skip("mounting a tmpfs requires root")
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
	return dir
}

// fillDisk writes a file until at most keep bytes are free on the disk, and returns the path of the
// file.
func fillDisk(t *testing.T, disk string, keep int64) string {
	t.Helper()
	path := filepath.Join(disk, "ballast")
	f, err := os.Create(path)
	require.NoError(t, err)
	defer f.Close()
	block := make([]byte, 64<<10)
	for {
		free, _, err := fsutil.Space(disk)
		require.NoError(t, err)
		if free <= keep {
			return path
		}
		if _, err := f.Write(block); errors.Is(err, syscall.ENOSPC) {
			return path
		} else if err != nil {
			require.NoError(t, err)
		}
	}
}
