package main

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/compactor/merge"
)

func TestCheckRollup(t *testing.T) {
	dir, _ := bucketOfTenants(t, 2, "a")
	bkt, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	owner := manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil)
	m, err := owner.Current(t.Context(), "a")
	require.NoError(t, err)
	r, err := merge.Rollup(t.Context(), merge.Config{Scratch: t.TempDir()}, bkt, "a",
		manifest.Rollup{ULID: ulid.Make(), MaxTime: rollup.Week, Interval: 3_600_000}, m.Blocks, nil)
	require.NoError(t, err)
	require.NoError(t, owner.AddRollup(t.Context(), "a", r))
	require.NoError(t, bkt.Close())

	check := func(wantCode int, want string, flags ...string) {
		t.Helper()
		code, out, errs := runBlocks(t, append([]string{"check", "-bucket=" + dir}, flags...)...)
		require.Equal(t, wantCode, code, errs)
		require.Regexp(t, "a: rollup "+r.ULID.String()+".*"+want, out)
	}
	check(0, "OK")
	flipBit(t, dir, "a/"+block.RollupsFolder, r.ULID, block.SegmentName(1), -1)
	check(3, "checksum mismatch")
	check(0, "OK", "-shallow")
	require.NoError(t, os.RemoveAll(filepath.Join(dir, block.RollupPrefix("a", r.ULID))))
	check(3, "have 0 and 0 bytes", "-shallow")
}
