package cluster

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestBucketOutageAndFullDisk first makes the bucket unavailable, and then fills the disk of one
// ingester. No write or query may fail, and blocks must be uploaded once the bucket is available
// again.
func TestBucketOutageAndFullDisk(t *testing.T) {
	small := mountSmallDisk(t)
	members := ingesters(1)
	members[2].Args = []string{"-data-dir=" + filepath.Join(small, "data")}
	s := newScenario(t, nil, append(append(members, frontends(2)...), backend())...)
	a, b, c := s.Node("ingester-a-0"), s.Node("ingester-b-0"), s.Node("ingester-c-0")
	load := defaultLoad
	load.Warning = "recently deleted series may be shown: could not read the newest list of deletions from the " +
		"bucket; samples may be missing because that list also records data loss"
	s.startLoad(load)
	s.lenientPhase("warm-up", nil, 40, 20)
	s.strictPhase("baseline", nil, 40, 20)
	require.True(t, s.flush(a), "flush with an available bucket")

	s.strictPhase("the bucket is unavailable", func() {
		require.NoError(t, os.Rename(s.Bucket(), s.Bucket()+".away"))
		require.NoError(t, os.WriteFile(s.Bucket(), []byte("no directory"), 0o600))
		require.False(t, s.flush(a), "flush with an unavailable bucket")
	}, 100, 50)
	s.strictPhase("the bucket is available again", func() {
		require.NoError(t, os.Remove(s.Bucket()))
		require.NoError(t, os.Rename(s.Bucket()+".away", s.Bucket()))
		// Skip c, whose small disk has no room for the file that is preallocated for a new block.
		for _, n := range []*Node{a, b} {
			s.waitFor("all blocks are uploaded", func() bool { return s.flush(n) })
		}
	}, 40, 20)

	// The Prometheus TSDB panics if it cannot allocate the next head chunk file. The other
	// ingesters keep serving requests.
	s.allowedPanic = "preallocate: no space left on device"
	ballast := filepath.Join(small, "ballast")
	s.strictPhase("a disk is full", func() { fillDisk(t, ballast) }, 100, 50)
	s.strictPhase("disk space is freed", func() {
		require.NoError(t, os.Remove(ballast))
		if !c.Running() {
			t.Logf("%s exited because its disk was full, restarting it", c.Name)
			s.start(c)
		}
	}, 40, 20)
	s.stopAndVerify()
}

// mountSmallDisk mounts a 200 MiB tmpfs and returns its path. It skips the test if the process
// lacks the permission to mount.
func mountSmallDisk(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=200m")
	if errors.Is(err, syscall.EPERM) {
		t.Skip("mounting a tmpfs requires root")
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
	return dir
}

// fillDisk writes to a new file at path until the disk is full.
func fillDisk(t *testing.T, path string) {
	t.Helper()
	f, err := os.Create(path)
	require.NoError(t, err)
	defer f.Close()
	block := make([]byte, 64<<10)
	for {
		if _, err := f.Write(block); errors.Is(err, syscall.ENOSPC) {
			return
		} else if err != nil {
			require.NoError(t, err)
		}
	}
}
