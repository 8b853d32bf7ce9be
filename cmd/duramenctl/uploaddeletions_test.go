package main

import (
	"io"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

func TestUploadReportsDeletions(t *testing.T) {
	w := newUploadFixture(t)
	_, id := w.add(longAgo, time.Minute)
	owner := manifest.NewOwner(w.bkt, time.Now, slog.New(slog.DiscardHandler), nil)
	deleteSeries := func(selector string) {
		_, err := owner.Delete(t.Context(), "team-a",
			manifest.Deletion{Selectors: []string{selector}, MaxTime: math.MaxInt64})
		require.NoError(t, err)
	}
	upload := func(flags ...string) string {
		flags = append(flags, w.bucketFlag, "-tenant=team-a", "-external-label=c=eu", w.local)
		code, out, errs := runUpload(t, flags...)
		require.Equal(t, cli.ExitOK, code, errs)
		return out
	}

	deleteSeries("m")
	deleteSeries("other")
	out := upload()
	require.Contains(t, out, "deletion 1 (m) matches samples of this block, but does not cover a later upload")
	require.NotContains(t, out, "deletion 2")
	require.Empty(t, w.manifest().PendingDeletions())

	deleteSeries(`{c="eu"}`)
	require.Contains(t, upload(), `deletion 3 ({c="eu"}) has deleted samples of this block, and they stay deleted`)

	output := w.manifest().Blocks[0]
	output.ULID, output.Writer, output.DeletedThrough = ulid.Make(), manifest.CompactorWriter, 3
	_, err := owner.Swap(t.Context(), "team-a",
		manifest.Change{Add: []manifest.Block{output}, Replace: []ulid.ULID{id}, Applied: []uint64{3}})
	require.NoError(t, err)
	require.Contains(t, upload(), "they stay deleted if the deletion followed the first upload; add -as-new")

	_, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", w.local)
	require.Contains(t, errs, "with other external labels")
	lost := manifest.LostRange{MinTime: output.MinTime, MaxTime: output.MaxTime, Reason: "repaired"}
	require.NoError(t, owner.RecordLostRange(t.Context(), "team-a", lost))
	_, _, errs = runUpload(t, w.bucketFlag, "-tenant=team-a", "-external-label=c=eu", w.local)
	require.Contains(t, errs, "samples in its time range were lost")

	require.Contains(t, upload("-as-new"), "1 blocks uploaded")
	require.Contains(t, upload("-as-new"), "1 already uploaded")
	require.Len(t, w.manifest().Blocks, 2)
	require.Empty(t, w.manifest().PendingDeletions())
}

func TestUploadAfterTenantDeletion(t *testing.T) {
	w := newUploadFixture(t)
	w.add(longAgo, time.Minute)
	later := func() time.Time { return time.Now().Add(time.Second) }
	owner := manifest.NewOwner(w.bkt, later, slog.New(slog.DiscardHandler), nil)
	_, err := owner.MarkTenantDeleted(t.Context(), "team-a", 0)
	require.NoError(t, err)
	code, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", w.local)
	require.NotEqual(t, cli.ExitOK, code)
	require.Contains(t, errs, "is being deleted")

	require.NoError(t, owner.FinishTenantDeletion(t.Context(), "team-a"))
	code, _, errs = runUpload(t, w.bucketFlag, "-tenant=team-a", w.local)
	require.Equal(t, cli.ExitOK, code, errs)
	require.Len(t, w.manifest().Blocks, 1)
}

func TestUploadRejectsBlockThatWasCompactedFromDeletedSamples(t *testing.T) {
	w := newUploadFixture(t)
	_, first := w.add(longAgo, time.Minute)
	code, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", w.local)
	require.Equal(t, cli.ExitOK, code, errs)
	_, err := manifest.NewOwner(w.bkt, time.Now, slog.New(slog.DiscardHandler), nil).Delete(t.Context(), "team-a",
		manifest.Deletion{Selectors: []string{"m"}, MaxTime: math.MaxInt64})
	require.NoError(t, err)

	dir, _ := w.add(longAgo, time.Hour)
	meta, err := block.ReadMeta(dir)
	require.NoError(t, err)
	meta.Compaction.Level, meta.Compaction.Sources = 2, []ulid.ULID{first, ulid.Make()}
	data, err := meta.Marshal()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, block.MetaName), data, 0o644))

	code, _, errs = runUpload(t, w.bucketFlag, "-tenant=team-a", dir)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, "may contain samples that were deleted")
	code, _, errs = runUpload(t, w.bucketFlag, "-tenant=team-a", "-as-new", dir)
	require.Equal(t, cli.ExitOK, code, errs)
}

// hookWriter calls its function with each write.
type hookWriter func(text string)

func (w hookWriter) Write(p []byte) (int, error) {
	w(string(p))
	return len(p), nil
}

func TestUploadNoticesADeletionBetweenItsBlocks(t *testing.T) {
	w := newUploadFixture(t)
	w.add(longAgo, time.Minute)
	w.add(longAgo.Add(time.Hour), time.Minute)
	var out string
	stdout := hookWriter(func(text string) {
		if strings.Contains(text, "uploaded") && !strings.Contains(out, "uploaded") {
			_, err := manifest.NewOwner(w.bkt, time.Now, slog.New(slog.DiscardHandler), nil).Delete(t.Context(),
				"team-a", manifest.Deletion{Selectors: []string{"m"}, MaxTime: math.MaxInt64})
			require.NoError(t, err)
		}
		out += text
	})
	args := []string{"blocks", "upload", w.bucketFlag, "-tenant=team-a", w.local}
	require.Equal(t, cli.ExitOK, cli.Main(t.Context(), root(), args, cli.Env{Stdout: stdout, Stderr: io.Discard}))
	require.Contains(t, out, "deletion 1 (m) matches samples of this block")
}
