package main

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

// remove deletes the objects below the prefixes from the bucket.
func (w *uploadFixture) remove(prefixes ...string) {
	w.t.Helper()
	for _, prefix := range prefixes {
		require.NoError(w.t, os.RemoveAll(filepath.Join(w.dir, prefix)))
	}
}

func (w *uploadFixture) swap(c manifest.Change) {
	w.t.Helper()
	_, err := manifest.NewOwner(w.bkt, time.Now, slog.New(slog.DiscardHandler), nil).Swap(w.t.Context(), "team-a", c)
	require.NoError(w.t, err)
}

func TestDownsampledSkipsBlocksThatCanShareSeries(t *testing.T) {
	w := newUploadFixture(t)
	w.addThanos(w.local, "eu", hour, 0, 18)
	withoutLabels, _ := newUploadFixture(t).add(longAgo, 2*time.Hour)
	w.upload(cli.ExitOK, withoutLabels)

	out := w.convert(cli.ExitOK, "-confirm")
	require.Len(t, w.manifest().Blocks, 1)
	require.Contains(t, out, "-allow-overlap")

	w.convert(cli.ExitOK, "-confirm", "-allow-overlap")
	require.Len(t, w.manifest().Blocks, 2)
	require.NotContains(t, w.convert(cli.ExitOK, "-confirm"), "-allow-overlap")
}

func TestDownsampledSkipsInterruptedRawUpload(t *testing.T) {
	w := newUploadFixture(t)
	w.addThanos(w.local, "eu", hour, 0, 20)
	w.upload(cli.ExitOK, w.addThanos(t.TempDir(), "eu", 0, 0, 20))
	w.remove(manifest.Prefix("team-a"))
	require.Contains(t, w.convert(cli.ExitOK, "-confirm"), "nothing to convert")
}

func TestDownsampledRequiresUploadOfLocalRawBlocks(t *testing.T) {
	w := newUploadFixture(t)
	w.addThanos(w.local, "eu", hour, 0, 20)
	raw := w.addThanos(w.local, "eu", 0, 0, 20)
	require.Contains(t, w.convert(cli.ExitUsage, "-confirm"), filepath.Base(raw)+" is not in the bucket")
	require.Empty(t, w.manifest().Blocks)
	w.upload(cli.ExitOK, raw)
	require.Contains(t, w.convert(cli.ExitOK, "-confirm"), "nothing to convert")
}

func TestUploadRejectsRawBlockOverConvertedSamples(t *testing.T) {
	w := newUploadFixture(t)
	w.addThanos(w.local, "eu", hour, 0, 20)
	w.convert(cli.ExitOK, "-confirm")
	converted := w.manifest().Blocks[0]
	raw := w.addThanos(t.TempDir(), "eu", 0, 19, 21)
	require.Contains(t, w.upload(cli.ExitCheckFailed, raw), "-allow-overlap")

	compacted := converted
	compacted.ULID, compacted.Level, compacted.Writer = ulid.Make(), 2, manifest.CompactorWriter+"a"
	w.swap(manifest.Change{Add: []manifest.Block{compacted}, Replace: []ulid.ULID{converted.ULID}})
	require.Contains(t, w.upload(cli.ExitCheckFailed, raw), "-allow-overlap")
	w.upload(cli.ExitOK, w.addThanos(t.TempDir(), "us", 0, 0, 20), w.addThanos(t.TempDir(), "eu", 0, 20, 22))
	w.upload(cli.ExitOK, "-allow-overlap", raw)

	w.swap(manifest.Change{Drop: []ulid.ULID{compacted.ULID}})
	w.upload(cli.ExitOK, w.addThanos(t.TempDir(), "eu", 0, 0, 2))
}

func TestDownsampledResumes(t *testing.T) {
	w := newUploadFixture(t)
	w.addThanos(w.local, "eu", hour, 0, 20)
	w.convert(cli.ExitOK, "-confirm")
	id := w.manifest().Blocks[0].ULID

	// Simulate interruptions before and after the manifest update.
	const records = "team-a/duramen/converted"
	for _, missing := range [][]string{{records, manifest.Prefix("team-a")}, {records}} {
		w.remove(missing...)
		w.convert(cli.ExitOK, "-confirm")
		require.Len(t, w.manifest().Blocks, 1)
		require.Equal(t, id, w.manifest().Blocks[0].ULID)
		require.DirExists(t, filepath.Join(w.dir, records))
	}

	require.NoError(t, os.WriteFile(filepath.Join(w.dir, records, "bad.json"), []byte("["), 0o600))
	_, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", "-downsampled", "-confirm", w.local)
	require.Contains(t, errs, "bad.json")
}

func TestDownsampledDoesNotRestoreDeletedBlocks(t *testing.T) {
	w := newUploadFixture(t)
	w.addThanos(w.local, "eu", hour, 0, 20)
	w.upload(cli.ExitOK, w.addThanos(t.TempDir(), "eu", 0, 10, 20))
	w.convert(cli.ExitOK, "-confirm")

	// The manifest forgets a deleted block after its objects are gone.
	for _, b := range w.manifest().Blocks {
		w.remove("team-a/"+b.ULID.String(), manifest.Prefix("team-a"))
	}
	require.Contains(t, w.convert(cli.ExitOK, "-confirm"), "nothing to convert")
	require.Empty(t, w.manifest().Blocks)
}
