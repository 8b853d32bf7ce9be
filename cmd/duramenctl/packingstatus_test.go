package main

import (
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

func TestStatusAndListShowPackedBlocks(t *testing.T) {
	dir, _ := bucketOfTenants(t, 1, "a")
	_, out, _ := runStatus(t, "-bucket="+dir, "a")
	require.NotContains(t, out, "packed")

	bkt, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	defer bkt.Close()
	b := addBlock(t, bkt, "a", 12)
	b.Packed = true
	b.SizeBytes, b.UnpackedBytes = 2<<20, 9<<20
	_, err = manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil).Add(t.Context(), "a", b)
	require.NoError(t, err)

	_, out, errs := runStatus(t, "-bucket="+dir, "-unpack-blocks", "a")
	require.Regexp(t, `packed blocks: 1, 2\S* MiB, about 9\S* MiB if unpacked\n`, out, errs)
	require.Contains(t, out, "blocks waiting to be unpacked: 1\n")
	_, out, errs = runBlocks(t, "list", "-bucket="+dir)
	require.Regexp(t, `KiB +plain .*\n.*`+b.ULID.String()+`.* MiB +packed `, out, errs)
}

func TestStatusCountsBlocksToPack(t *testing.T) {
	dir, _ := bucketOfTenants(t, 1, "a")
	code, out, errs := runStatus(t, "-bucket="+dir, "-pack-blocks-after=14d", "-at=+1d", "a")
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out, "blocks waiting to be packed: 1\n", errs)
}
