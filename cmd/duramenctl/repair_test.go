package main

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/test/blockgen"
)

var runRepair = command("repair")

// bucketToRepair returns a filesystem bucket whose manifest lists one block with several series.
func bucketToRepair(t *testing.T) (dir string, b *blockgen.Block, owner *manifest.Owner) {
	t.Helper()
	dir = t.TempDir()
	bkt, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, bkt.Close()) })
	r := rand.New(rand.NewPCG(5, 6))
	for b == nil || b.Entry.Chunks < 4 || b.Entry.Series < 3 {
		all, err := blockgen.NewRandom(r)
		require.NoError(t, err)
		b = all.Blocks[0]
	}
	require.NoError(t, b.Put(t.Context(), bkt, "team-a"))
	owner = manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil)
	_, err = owner.Add(t.Context(), "team-a", b.Entry)
	require.NoError(t, err)
	return dir, b, owner
}

func TestRepair(t *testing.T) {
	dir, b, owner := bucketToRepair(t)
	args := []string{"-bucket=" + dir, "-scratch=" + t.TempDir()}
	code, stdout, stderr := runRepair(t, append(args, "team-a")...)
	require.Equal(t, cli.ExitOK, code, stderr)
	require.Equal(t, "0 of 1 blocks are corrupt\n", stdout)

	name := filepath.Join(dir, "team-a", b.Entry.ULID.String(), "chunks", "000001")
	data, err := os.ReadFile(name)
	require.NoError(t, err)
	data[13] ^= 1
	require.NoError(t, os.WriteFile(name, data, 0o666))

	code, stdout, stderr = runRepair(t, append(args, "team-a")...)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, stderr, "samples of 1 blocks cannot be recovered; nothing was written")
	require.Contains(t, stdout, "nothing was written")
	require.Regexp(t, `in 1 chunks; \d+ series are lost entirely`, stdout)
	m, err := owner.Refresh(t.Context(), "team-a")
	require.NoError(t, err)
	require.EqualValues(t, 1, m.Version, "a dry run changes nothing")

	code, stdout, stderr = runRepair(t, append(args, "-apply", "-format=json", "team-a", b.Entry.ULID.String())...)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, stderr, "samples of 1 blocks are lost")
	var report repair.Report
	require.NoError(t, json.Unmarshal([]byte(stdout), &report))
	require.EqualValues(t, 1, report.Lost.Chunks)
	m, err = owner.Refresh(t.Context(), "team-a")
	require.NoError(t, err)
	require.Len(t, m.Blocks, 1)
	require.Equal(t, report.NewBlock, m.Blocks[0].ULID.String())
	require.NotEmpty(t, m.Lost)

	code, stdout, stderr = runRepair(t, append(args, "team-a")...)
	require.Equal(t, cli.ExitOK, code, stderr)
	require.Equal(t, "0 of 1 blocks are corrupt\n", stdout)
}

func TestDryRunStatesNoLossIfParentsExist(t *testing.T) {
	dir, parent, owner := bucketToRepair(t)
	missing := parent.Entry
	missing.ULID, missing.Level = ulid.Make(), 2
	change := manifest.Change{Add: []manifest.Block{missing}, Replace: []ulid.ULID{parent.Entry.ULID}}
	_, err := owner.Swap(t.Context(), "team-a", change)
	require.NoError(t, err)

	args := []string{"-bucket=" + dir, "-scratch=" + t.TempDir()}
	code, stdout, stderr := runRepair(t, append(args, "team-a")...)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, stderr, "1 blocks need samples from their parent blocks")
	require.NotRegexp(t, "lost|recovered", stdout+stderr)

	code, stdout, stderr = runRepair(t, append(args, "-apply", "team-a")...)
	require.Equal(t, cli.ExitOK, code, stderr)
	require.Contains(t, stdout, "no data is lost")
}

// TestAcceptLoss checks that a missing block is dropped only with -accept-loss and its ULID.
func TestAcceptLoss(t *testing.T) {
	dir, b, owner := bucketToRepair(t)
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "team-a", b.Entry.ULID.String())))
	args := []string{"-bucket=" + dir, "-scratch=" + t.TempDir()}
	code, stdout, _ := runRepair(t, append(args, "team-a")...)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, stdout, "with -accept-loss and its ULID", "-apply alone does nothing")
	args = append(args, "-apply")
	code, _, stderr := runRepair(t, append(args, "team-a")...)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, stderr, "-accept-loss")
	m, err := owner.Refresh(t.Context(), "team-a")
	require.NoError(t, err)
	require.Len(t, m.Blocks, 1)

	code, stdout, _ = runRepair(t, append(args, "-accept-loss", "team-a", b.Entry.ULID.String())...)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, stdout, "the block was removed from the manifest")
	m, err = owner.Refresh(t.Context(), "team-a")
	require.NoError(t, err)
	require.Empty(t, m.Blocks)
	require.Len(t, m.Lost, 1, "queries warn")
}

// TestConcurrentlyRemovedBlock checks that a block that a server removes during the run is not
// reported as corrupt.
func TestConcurrentlyRemovedBlock(t *testing.T) {
	dir, b, owner := bucketToRepair(t)
	gone := b.Entry
	gone.ULID, gone.MinTime = ulid.Make(), b.Entry.MinTime+1 // comes after b
	gone.Sources = []ulid.ULID{gone.ULID}
	_, err := owner.Add(t.Context(), "team-a", gone)
	require.NoError(t, err)
	require.NoError(t, os.Remove(filepath.Join(dir, "team-a", b.Entry.ULID.String(), "meta.json")))

	merge := func() {
		_, err := owner.Swap(t.Context(), "team-a", manifest.Change{Drop: []ulid.ULID{gone.ULID}})
		require.NoError(t, err)
	}
	var errs bytes.Buffer
	out := &firstWrite{do: merge}
	cli.Main(t.Context(), root(), []string{"repair", "-bucket=" + dir, "-scratch=" + t.TempDir(), "team-a"},
		cli.Env{Stdout: out, Stderr: &errs})
	require.Contains(t, out.String(), "1 of 2 blocks are corrupt", errs.String())
}

// firstWrite is a buffer that calls do before its first write.
type firstWrite struct {
	bytes.Buffer

	do func()
}

func (w *firstWrite) Write(p []byte) (int, error) {
	if w.Len() == 0 {
		w.do()
	}
	return w.Buffer.Write(p)
}

func TestRepairUsage(t *testing.T) {
	dir, _, _ := bucketToRepair(t)
	for _, args := range [][]string{
		{},
		{"a/b"},
		{"team-a", "no-ulid"},
		{"-format=xml", "team-a"},
		{"-keep=-1h", "team-a"},
		{"-max-memory-bytes=0", "team-a"},
		{"-accept-loss", "-apply", "team-a"},
		{"-accept-loss", "team-a", "01KAH2V5X4S3P8Y4QW4Q5B6Z7C"},
	} {
		code, _, stderr := runRepair(t, append([]string{"-bucket=" + dir}, args...)...)
		require.Equal(t, cli.ExitUsage, code, "%v: %s", args, stderr)
	}
	code, _, stderr := runRepair(t, "-bucket="+dir, "team-b")
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, stderr, "team-b")
}

func TestQuarantine(t *testing.T) {
	dir, b, owner := bucketToRepair(t)
	run := func(want int, name string, args ...string) string {
		t.Helper()
		var out bytes.Buffer
		args = slices.Concat(strings.Fields(name), []string{"-bucket=" + dir, "team-a"}, args)
		require.Equal(t, want, cli.Main(t.Context(), root(), args, cli.Env{Stdout: &out, Stderr: &out}), &out)
		return out.String()
	}
	current := func() *manifest.Manifest {
		m, err := owner.Refresh(t.Context(), "team-a")
		require.NoError(t, err)
		return m
	}
	id := b.Entry.ULID.String()
	flip := func() {
		name := filepath.Join(dir, "team-a", id, "chunks", "000001")
		data, err := os.ReadFile(name)
		require.NoError(t, err)
		data[13] ^= 1
		require.NoError(t, os.WriteFile(name, data, 0o666))
	}

	flip()
	run(cli.ExitCheckFailed, "repair -apply")
	require.Contains(t, run(cli.ExitCheckFailed, "status"), "quarantine restore")
	require.Contains(t, run(cli.ExitCheckFailed, "quarantine restore"), "the block is corrupt")
	run(cli.ExitFailed, "quarantine accept", ulid.Make().String())
	run(cli.ExitOK, "quarantine accept")
	run(cli.ExitOK, "status")
	require.NotEmpty(t, current().Lost)

	flip()
	for range 2 {
		run(cli.ExitOK, "quarantine restore", id)
		require.Empty(t, current().Lost)
		require.Len(t, current().Blocks, 2)
	}
	run(cli.ExitOK, "verify")
}
