package recovery_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/test/tsdbtest"
)

// TestOnlyCorruptBlockIsQuarantined corrupts one block in many ways. Open must quarantine that
// block and load the remaining blocks.
func TestOnlyCorruptBlockIsQuarantined(t *testing.T) {
	origin, ledger := tsdbtest.WriteBlocks(t, 3)
	dirs, err := recovery.BlockDirs(origin)
	require.NoError(t, err)
	var victim string
	for id := range dirs {
		if victim == "" || id.String() < victim {
			victim = id.String() // The first block covers the two hours from tsdbtest.Start.
		}
	}
	write := func(t *testing.T, path, text string) {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o666))
	}
	truncate := func(fraction float64) func(*testing.T, string) {
		return func(t *testing.T, path string) {
			require.NoError(t, os.Truncate(path, int64(fraction*float64(tsdbtest.FileSize(t, path)))))
		}
	}
	flip := func(fraction float64) func(*testing.T, string) {
		return func(t *testing.T, path string) {
			tsdbtest.FlipBit(t, path, int64(fraction*float64(tsdbtest.FileSize(t, path)-1)))
		}
	}
	remove := func(t *testing.T, path string) { require.NoError(t, os.RemoveAll(path)) }
	swap := func(from, to string) func(*testing.T, string) {
		return func(t *testing.T, path string) {
			data, err := os.ReadFile(path)
			require.NoError(t, err)
			require.Contains(t, string(data), from)
			write(t, path, strings.Replace(string(data), from, to, 1))
		}
	}
	for _, tc := range []struct {
		name, file string
		corrupt    func(*testing.T, string)
		unknown    bool // true if the block's time range cannot be determined
	}{
		{"meta and chunk file", "", func(t *testing.T, path string) {
			remove(t, filepath.Join(path, "meta.json"))
			flip(0.5)(t, filepath.Join(path, "chunks/000001"))
		}, false},
		{"unreadable meta", "meta.json", func(t *testing.T, path string) {
			remove(t, path)
			require.NoError(t, os.Mkdir(path, 0o777))
		}, false},
		{"meta version", "meta.json", swap(`"version": 1`, `"version": 9`), false},
		{"meta of another block", "meta.json", swap(victim, "01BX5ZZKBKACTAV9WEVGEMMVS0"), false},
		{"meta counts", "meta.json", swap(`"numSamples": `, `"numSamples": 1`), false},
		{"index missing", "index", remove, false},
		{"index empty", "index", truncate(0), false},
		{"index truncated", "index", truncate(0.5), false},
		{"index flipped at its end", "index", flip(0.99), false},
		{"index flipped in series", "index", flip(0.3), false},
		{"chunks missing", "chunks", remove, false},
		{"chunk file missing", "chunks/000001", remove, false},
		{"chunk file empty", "chunks/000001", truncate(0), false},
		{"chunk file truncated", "chunks/000001", truncate(0.7), false},
		{"chunk file flipped", "chunks/000001", flip(0.5), false},
		{"chunk file magic", "chunks/000001", flip(0), false},
		{
			"tombstones garbage", "tombstones",
			func(t *testing.T, path string) { write(t, path, "not tombstones") }, false,
		},
		{"empty directory", "", func(t *testing.T, path string) {
			remove(t, path)
			require.NoError(t, os.Mkdir(path, 0o777))
		}, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			dir := tsdbtest.CrashImage(t, origin)
			// After an unclean shutdown, Open verifies the whole block.
			write(t, filepath.Join(dir, recovery.OpenMarkerName), "")
			tc.corrupt(t, filepath.Join(dir, victim, tc.file))
			o := tsdbtest.Open(t, dir)
			require.Len(t, o.DB.Blocks(), 2)
			require.Len(t, o.Report.Quarantined, 1)
			q := o.Report.Quarantined[0]
			require.Equal(t, victim, q.ULID.String())
			require.NotEmpty(t, q.Reason)
			require.Equal(t, filepath.Join(dir, recovery.QuarantineDirName, victim), q.Dir)
			require.DirExists(t, q.Dir)
			require.NoDirExists(t, filepath.Join(dir, victim))
			if tc.unknown {
				require.Equal(t, []int64{math.MinInt64, math.MaxInt64}, []int64{q.MinTime, q.MaxTime})
			} else {
				require.Equal(t, tsdbtest.Start, q.MinTime)
				require.Greater(t, q.MaxTime, tsdbtest.Start+7_100_000)
				require.LessOrEqual(t, q.MaxTime, tsdbtest.Start+7_200_000)
			}
			require.Equal(t, 5*480, ledger.Missing(t, tsdbtest.ReadAll(t, o.DB)), "the intact blocks must be complete")
			require.NoError(t, o.DB.Close())
			require.NoError(t, recovery.MarkClean(dir))

			again := tsdbtest.Open(t, dir)
			require.Equal(t, o.Report.Quarantined, again.Report.Quarantined,
				"every open must report the block until it is removed")
			require.NoError(t, again.DB.Close())
			require.NoError(t, os.RemoveAll(filepath.Join(dir, recovery.QuarantineDirName)))
			require.Empty(t, tsdbtest.Open(t, dir).Report.Quarantined)
		})
	}
}

func TestRandomBlockCorruptionIsHarmlessOrQuarantined(t *testing.T) {
	origin, ledger := tsdbtest.WriteBlocks(t, 2)
	r := rand.New(rand.NewPCG(8, 8))
	for range tsdbtest.Rounds(40, 15) {
		dir := tsdbtest.CrashImage(t, origin)
		require.NoError(t, os.WriteFile(filepath.Join(dir, recovery.OpenMarkerName), nil, 0o666))
		files, err := filepath.Glob(filepath.Join(dir, "01*", "*"))
		require.NoError(t, err)
		chunkFiles, err := filepath.Glob(filepath.Join(dir, "01*", "chunks", "*"))
		require.NoError(t, err)
		files = append(files, chunkFiles...)
		path := files[r.IntN(len(files))]
		st, err := os.Stat(path)
		require.NoError(t, err)
		if st.IsDir() {
			continue
		}
		off := r.Int64N(st.Size())
		tsdbtest.FlipBit(t, path, off)
		o := tsdbtest.Open(t, dir)
		lost := ledger.Missing(t, tsdbtest.ReadAll(t, o.DB))
		position := fmt.Sprintf("%s at %d", path, off)
		// The WAL may still hold the samples of a quarantined block. Prometheus replays all samples
		// after the newest block.
		require.False(t, lost > 0 && len(o.Report.Quarantined) == 0, position)
		require.Len(t, o.DB.Blocks(), 2-len(o.Report.Quarantined), position)
		require.NoError(t, o.DB.Close())
	}
}

// TestCanceledQuarantineLeavesBlockInPlace checks that a canceled context aborts the quarantine.
// The block's time range is incomplete then, and a recorded range is never corrected.
func TestCanceledQuarantineLeavesBlockInPlace(t *testing.T) {
	dir, _ := tsdbtest.WriteBlocks(t, 1)
	blocks, err := recovery.BlockDirs(dir)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for id, blockDir := range blocks {
		require.NoError(t, os.Remove(filepath.Join(blockDir, block.MetaName)))
		require.ErrorIs(t, recovery.Quarantine(ctx, dir, id, blockDir, tsdb.DefaultBlockDuration,
			errors.New("corrupt")), context.Canceled)
		require.DirExists(t, blockDir)
	}
}

func TestTemporaryBlockDirectoriesAreIgnored(t *testing.T) {
	dir, ledger := tsdbtest.WriteBlocks(t, 1)
	for _, name := range []string{
		"01BX5ZZKBKACTAV9WEVGEMMVS0.tmp-for-creation", "01BX5ZZKBKACTAV9WEVGEMMVS1.tmp-for-deletion",
	} {
		require.NoError(t, os.Mkdir(filepath.Join(dir, name), 0o777))
	}
	o := tsdbtest.Open(t, dir)
	require.Empty(t, o.Report.Quarantined)
	require.Zero(t, ledger.Missing(t, tsdbtest.ReadAll(t, o.DB)))
}

// TestMetaIsRebuilt checks that Open rebuilds a missing or corrupt meta.json from the index and the
// chunks.
func TestMetaIsRebuilt(t *testing.T) {
	origin, ledger := tsdbtest.WriteBlocks(t, 3)
	dirs, err := recovery.BlockDirs(origin)
	require.NoError(t, err)
	for _, content := range []string{"", `{"ulid": "01`, "none"} {
		dir := tsdbtest.CrashImage(t, origin)
		for id := range dirs {
			name := filepath.Join(dir, id.String(), block.MetaName)
			require.NoError(t, os.Remove(name))
			if content != "none" {
				require.NoError(t, os.WriteFile(name, []byte(content), 0o666))
			}
		}
		o := tsdbtest.Open(t, dir)
		require.Len(t, o.DB.Blocks(), 3)
		require.Empty(t, o.Report.Quarantined)
		require.Zero(t, ledger.Missing(t, tsdbtest.ReadAll(t, o.DB)))
		require.NoError(t, o.DB.Close())
	}
}
