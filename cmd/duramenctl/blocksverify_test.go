package main

import (
	"bytes"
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
	"github.com/duramendb/duramen/cmd/duramenctl/blocks"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
)

func verifyTenant(t *testing.T, dir, tenantID, format string, now time.Time) (out string, _ error) {
	t.Helper()
	var b bytes.Buffer
	env := cli.Env{Stdout: &b, Stderr: &bytes.Buffer{}}
	v := blocks.CheckOptions{Flags: target.Flags{Bucket: dir, Output: target.Output{JSON: format == "json"}}, Show: 20}
	err := v.Verify(t.Context(), env, tenantID, now)
	return b.String(), err
}

// TestVerifyAccountsForSamples checks that Verify accepts compacted and dropped blocks, tolerates
// an unlisted upload for an hour, and reports a block whose samples are not in any listed block.
func TestVerifyAccountsForSamples(t *testing.T) {
	dir, ids := bucketOfTenants(t, 4, "a")
	now := time.Now()
	out, err := verifyTenant(t, dir, "a", "table", now)
	require.NoError(t, err, out)
	require.Contains(t, out, "4 blocks of 1 tenants")
	require.Contains(t, out,
		"version 4 covers 4 source blocks, 0 of them more than once; 0 unlisted blocks have samples")

	bkt, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, bkt.Close()) }()
	owner := manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil)
	m, err := owner.Refresh(t.Context(), "a")
	require.NoError(t, err)
	swap := func(c manifest.Change) {
		_, err := owner.Swap(t.Context(), "a", c)
		require.NoError(t, err)
	}
	merged := addBlock(t, bkt, "a", 9)
	merged.Sources = []ulid.ULID{ids["a"][0], ids["a"][1]}
	merged.Level, merged.MinTime, merged.MaxTime = 2, m.Blocks[0].MinTime, m.Blocks[1].MaxTime
	swap(manifest.Change{Add: []manifest.Block{merged}, Replace: []ulid.ULID{ids["a"][0], ids["a"][1]}})
	swap(manifest.Change{Drop: []ulid.ULID{ids["a"][2]}})
	out, err = verifyTenant(t, dir, "a", "table", now)
	require.ErrorContains(t, err, "1 of 2 blocks have faults", "the manifest entry does not match meta.json")
	require.Contains(t, out,
		"version 6 covers 3 source blocks, 0 of them more than once; 0 unlisted blocks have samples")

	stray := addBlock(t, bkt, "a", 11).ULID
	out, err = verifyTenant(t, dir, "a", "table", now)
	require.NotContains(t, err.Error(), "that queries cannot see")
	require.Contains(t, out, "a/"+stray.String()+": written ")
	require.Contains(t, out, ", not yet added to the manifest\n")
	out, err = verifyTenant(t, dir, "a", "table", now.Add(2*time.Hour))
	require.ErrorContains(t, err, "1 blocks in the bucket have samples that queries cannot see")
	require.ErrorIs(t, err, cli.ErrCheckFailed)
	require.Contains(t, out,
		"a/"+stray.String()+": not in the manifest, and 1 of its source blocks are not in any listed block\n")

	// Another system marked a block for deletion, so the block was unlisted, but its compacted
	// replacement never appeared.
	swap(manifest.Change{Unlist: []ulid.ULID{ids["a"][3]}})
	out, err = verifyTenant(t, dir, "a", "json", now.Add(2*time.Hour))
	require.ErrorContains(t, err, "2 blocks in the bucket have samples that queries cannot see")
	require.Contains(t, out,
		`{"block":"`+ids["a"][3].String()+`","removed":true,"sources":["`+ids["a"][3].String()+`"],`)

	require.NoError(t, os.WriteFile(filepath.Join(dir, "a", stray.String(), block.MetaName), []byte("{"), 0o600))
	out, err = verifyTenant(t, dir, "a", "table", now.Add(2*time.Hour))
	require.Error(t, err)
	require.Contains(t, out, "a/"+stray.String()+": block "+stray.String()+": ")
}
