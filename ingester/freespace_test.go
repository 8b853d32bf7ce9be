package ingester

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/tsdbtest"
)

func TestFreeSpace(t *testing.T) {
	const gib = 1 << 30
	for name, tc := range map[string]struct {
		minFree, free, size int64
		rejected            bool
	}{
		"auto, small volume: 2 GiB":        {0, 2*gib - 1, 20 * gib, true},
		"auto, small volume, enough space": {0, 2 * gib, 20 * gib, false},
		"auto, large volume: 5%":           {0, 49 * gib, 1000 * gib, true},
		"auto, large volume, enough space": {0, 51 * gib, 1000 * gib, false},
		"set":                              {64 << 20, 63 << 20, 1000 * gib, true},
		"set, enough space":                {64 << 20, 64 << 20, 1000 * gib, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFreeSpaceGuard("/data", uint64(tc.minFree), time.Now)
			f.space = func(string) (int64, int64, error) { return tc.free, tc.size, nil }
			err := f.check()
			if !tc.rejected {
				require.NoError(t, err)
				return
			}
			require.Equal(t, errkind.Unavailable, errkind.Of(err))
			require.Positive(t, errkind.RetryAfter(err))
			require.ErrorContains(t, err, "bytes free, writes need at least")
		})
	}
}

func TestFreeSpaceIsCheckedOncePerSecond(t *testing.T) {
	now, checks := time.Unix(1000, 0), 0
	var fault error
	f := newFreeSpaceGuard("/data", 1, func() time.Time { return now })
	f.space = func(string) (int64, int64, error) { checks++; return 0, 0, fault }
	require.Error(t, f.check())
	require.Error(t, f.check())
	require.Equal(t, 1, checks)
	now = now.Add(time.Second)
	fault = errkind.New(errkind.Unavailable, "input/output error")
	require.ErrorIs(t, f.check(), fault)
	require.Equal(t, errkind.Unavailable, errkind.Of(f.check()))
	require.Equal(t, 2, checks)
	now = now.Add(-time.Hour)
	require.Error(t, f.check())
	require.Equal(t, 3, checks, "the cached result must expire if the clock goes back")
}

func TestFreeSpaceOfARealVolume(t *testing.T) {
	require.NoError(t, newFreeSpaceGuard(t.TempDir(), 1, time.Now).check())
	require.Error(t, newFreeSpaceGuard(t.TempDir(), 1<<62, time.Now).check())
	require.Error(t, newFreeSpaceGuard(t.TempDir()+"/none", 1, time.Now).check())
}

func TestWritesAreRejectedBeforeVolumeIsFull(t *testing.T) {
	root := tsdbtest.SmallVolume(t, 4<<20)
	now := time.Unix(1000, 0)
	f := newFreeSpaceGuard(root, 1<<20, func() time.Time { return now })
	require.NoError(t, f.check())
	require.NoError(t, os.WriteFile(filepath.Join(root, "x"), make([]byte, 3<<20+1), 0o666))
	require.NoError(t, f.check(), "the result is cached for one second")
	now = now.Add(time.Second)
	err := f.check()
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.NotErrorIs(t, err, unix.ENOSPC)
	require.NoError(t, os.Remove(filepath.Join(root, "x")))
	now = now.Add(time.Second)
	require.NoError(t, f.check())
}
