package main

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/blocks"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/compactor/reconcile"
)

var runManifest = command("manifest")

// id returns the n-th ULID.
func id(n byte) ulid.ULID { return ulid.ULID{0, 0, 0, 0, 0, n} }

// testBlock returns the entry of a block that covers the n-th two-hour range since the Unix epoch.
// Without sources, the block is its own source.
func testBlock(n byte, sources ...byte) manifest.Block {
	b := manifest.Block{
		ULID:         id(n),
		MinTime:      int64(n) * 7_200_000,
		MaxTime:      int64(n+1) * 7_200_000,
		Level:        1,
		Series:       10,
		Samples:      1000,
		Chunks:       10,
		SizeBytes:    2048,
		Writer:       "ingester-0",
		AddedAt:      1000,
		AddedVersion: 1,
		Sources:      []ulid.ULID{id(n)},
	}
	if len(sources) > 0 {
		b.Level, b.Sources = 2, nil
		for _, s := range sources {
			b.Sources = append(b.Sources, id(s))
		}
	}
	return b
}

// put writes an object to the filesystem bucket in dir.
func put(t *testing.T, dir, key string, data []byte) {
	t.Helper()
	name := filepath.Join(dir, filepath.FromSlash(key))
	require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o755))
	require.NoError(t, os.WriteFile(name, data, 0o600))
}

func putVersion(t *testing.T, dir string, m *manifest.Manifest) {
	t.Helper()
	m.SwapID = "swap"
	data, err := manifest.Encode(m)
	require.NoError(t, err)
	put(t, dir, manifest.Key(m.Tenant, m.Version), data)
}

func putBlock(t *testing.T, dir string, n byte, names ...string) {
	t.Helper()
	for _, name := range names {
		put(t, dir, block.Key("a", id(n), name), []byte("x"))
	}
}

// newTestBucket creates a filesystem bucket with two tenants. In tenant a, blocks 1 and 2 were
// compacted into block 4, and block 3 was removed. Tenant b has one block.
func newTestBucket(t *testing.T) (dir string) {
	t.Helper()
	dir = t.TempDir()
	putVersion(t, dir,
		&manifest.Manifest{Tenant: "a", Version: 1, Blocks: []manifest.Block{testBlock(1), testBlock(2), testBlock(3)}})
	putVersion(t, dir, &manifest.Manifest{
		Tenant:  "a",
		Version: 3,
		Blocks:  []manifest.Block{testBlock(3), testBlock(4, 1, 2)},
		Removed: []manifest.RemovedBlock{{ULID: id(9), RemovedAt: 1}},
	})
	updated := testBlock(4, 1, 2)
	updated.SizeBytes, updated.SeriesIndexBytes, updated.DirectoryBytes, updated.Labels = 4096, 1024, 100,
		map[string]string{"replica": "x"}
	putVersion(t, dir, &manifest.Manifest{
		Tenant:  "a",
		Version: 4,
		Blocks:  []manifest.Block{updated},
		Removed: []manifest.RemovedBlock{{ULID: id(3), RemovedAt: 1000}},
		Lost:    []manifest.LostRange{{MinTime: 0, MaxTime: 3_600_000, Reason: "segment 7 of block x was damaged"}},
	})
	putVersion(t, dir, &manifest.Manifest{Tenant: "b", Version: 1, Blocks: []manifest.Block{testBlock(1)}})
	return dir
}

func TestShow(t *testing.T) {
	dir := newTestBucket(t)
	code, out, errs := runManifest(t, "show", "-bucket="+dir, "a")
	require.Equal(t, cli.ExitOK, code, errs)
	require.Regexp(t, `^tenant a, version 4, written 2\d{3}-.*, \d+ B\nversions in the bucket: 1 3 4\nBLOCK +FROM `,
		out)
	require.Regexp(t, id(4).String()+` +1970-01-01 08:00:00 +1970-01-01 10:00:00 +2 +2 +10 +1000 +4.00 KiB +1.00 KiB `+
		`+ingester-0 +1970-01-01 00:00:01 +1 +{replica="x"}\n`, out)
	require.Contains(t, out, "removed: "+id(3).String()+" at 1970-01-01 00:00:01\n")
	require.Contains(t, out,
		"lost: samples from 1970-01-01 00:00:00 to 1970-01-01 01:00:00: segment 7 of block x was damaged\n")
	code, out, _ = runManifest(t, "show", "-bucket="+dir, "-version=1", "a")
	require.Equal(t, cli.ExitOK, code)
	require.Contains(t, out, id(1).String())
	require.NotContains(t, out, id(4).String())

	code, out, _ = runManifest(t, "show", "-bucket="+dir, "-format=json", "a")
	require.Equal(t, cli.ExitOK, code)
	var s struct {
		manifest.Version
		Versions []uint64
		Manifest *manifest.Manifest
	}
	require.NoError(t, json.Unmarshal([]byte(out), &s))
	require.Equal(t, []uint64{1, 3, 4}, s.Versions)
	require.Equal(t, id(4), s.Manifest.Blocks[0].ULID)
	require.Positive(t, s.Bytes)

	code, out, _ = runManifest(t, "show", "-bucket="+dir)
	require.Equal(t, cli.ExitOK, code)
	require.Regexp(t, `(?m)^a +4 +1 +1000 +4.00 KiB +1970-01-01 08:00 +1970-01-01 10:00 +1 +1 +readable\nb +1 +1 `+
		`+1000 +2.00 KiB .* 0 +0 +readable$`, out)
}

func TestShowPrintsRemovalTimeOfExpiredBlocks(t *testing.T) {
	dir, b := t.TempDir(), testBlock(1)
	b.ExpiredFor = time.Hour.Milliseconds()
	putVersion(t, dir, &manifest.Manifest{Tenant: "a", Version: 1, Blocks: []manifest.Block{b}})
	name := filepath.Join(dir, filepath.FromSlash(manifest.Key("a", 1)))
	written := time.Date(2026, 5, 1, 0, 0, 0, 0, time.UTC)
	require.NoError(t, os.Chtimes(name, written, written))
	for grace, until := range map[string]string{"72h": "2026-05-03 23:00:00", "0s": "2026-05-01 00:00:00"} {
		code, out, errs := runManifest(t, "show", "-bucket="+dir, "-retention-grace-period="+grace, "a")
		require.Equal(t, cli.ExitOK, code, errs)
		require.Contains(t, out, "past retention, kept until "+until)
	}
}

func TestShowReportsCorruptManifest(t *testing.T) {
	dir := newTestBucket(t)
	newest := filepath.Join(dir, filepath.FromSlash(manifest.Key("a", 4)))
	whole, err := os.ReadFile(newest)
	require.NoError(t, err)
	flipped := bytes.Replace(whole, []byte("4096"), []byte("4097"), 1)
	other, err := os.ReadFile(filepath.Join(dir, filepath.FromSlash(manifest.Key("b", 1))))
	require.NoError(t, err)
	for text, data := range map[string][]byte{
		"checksum does not match":             flipped,
		"instead of":                          whole[:len(whole)-7],
		"invalid header":                      {},
		"object contains version 1 of tenant": other,
	} {
		require.NoError(t, os.WriteFile(newest, data, 0o600))
		for _, args := range [][]string{{"show", "a"}, {"diff", "a"}, {"diff", "a", "1"}} {
			code, out, errs := runManifest(t, append(args, "-bucket="+dir)...)
			require.Equal(t, cli.ExitCheckFailed, code, args)
			require.Contains(t, errs, manifest.Key("a", 4))
			require.Contains(t, errs, text)
			require.Contains(t, errs, "the latest readable version is 3")
			require.Empty(t, out)
		}
		code, _, _ := runManifest(t, "show", "-bucket="+dir, "-version=3", "a")
		require.Equal(t, cli.ExitOK, code)
		code, out, errs := runManifest(t, "show", "-bucket="+dir)
		require.Equal(t, cli.ExitCheckFailed, code)
		require.Regexp(t, `(?m)^a +4 .* unreadable\nb .* readable$`, out)
		require.Contains(t, errs, text)
	}
	putBlock(t, dir, 1, block.MetaName)
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "a", "duramen")))
	code, out, errs := runManifest(t, "show", "-bucket="+dir)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Regexp(t, `(?m)^a .* no manifest$`, out)
	require.Contains(t, errs, "tenant a has no manifest in ")
}

func TestDiffBetweenVersions(t *testing.T) {
	dir := newTestBucket(t)
	code, out, errs := runManifest(t, "diff", "-bucket="+dir, "a", "1", "3")
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out, "tenant a, from version 1 to 3: 1 blocks added, 2 removed, 0 changed\n")
	require.Contains(t, out, "+ "+id(4).String()+
		" 1970-01-01 08:00:00 to 1970-01-01 10:00:00, level 2, 10 series, 1000 samples, 2.00 KiB, ingester-0\n")
	require.Regexp(t, `(?m)^- `+id(1).String()+` .*; its samples are in `+id(4).String()+`$`, out)
	require.NotContains(t, out, id(3).String())
	require.Contains(t, out, "removal record added: "+id(9).String()+"\n")

	// A diff from a newer to an older version must not report samples as gone.
	code, out, _ = runManifest(t, "diff", "-bucket="+dir, "a", "3", "1")
	require.Equal(t, cli.ExitOK, code)
	require.Regexp(t, `(?m)^- `+id(4).String()+` .*; it was added after version 1$`, out)
	require.NotContains(t, out, "are gone")

	code, out, _ = runManifest(t, "diff", "-bucket="+dir, "a", "3")
	require.Equal(t, cli.ExitOK, code)
	require.Regexp(t, `(?m)^- `+id(3).String()+` .*; its samples are gone$`, out)
	require.Contains(t, out, "~ "+id(4).String()+
		`: directory_bytes – → 100, labels – → {"replica":"x"}, sidecar_bytes – → 1024, size_bytes 2048 → 4096`+"\n")
	require.Contains(t, out, "lost: samples from 1970-01-01 00:00:00 to 1970-01-01 01:00:00: ")
	require.Contains(t, out, "removal record added: "+id(3).String()+"\nremoval record dropped: "+id(9).String()+"\n")

	code, out, _ = runManifest(t, "diff", "-bucket="+dir, "-format=json", "a", "4", "1")
	require.Equal(t, cli.ExitOK, code)
	var c struct {
		Added   []manifest.Block
		Removed []struct {
			manifest.Block
			CoveredBy []ulid.ULID `json:"covered_by"`
		}
	}
	require.NoError(t, json.Unmarshal([]byte(out), &c))
	require.Len(t, c.Added, 3)
	require.Equal(t, id(4), c.Removed[0].ULID)
	require.Equal(t, []ulid.ULID{id(1), id(2)}, c.Removed[0].CoveredBy)
}

func TestDiffAgainstBucket(t *testing.T) {
	dir := newTestBucket(t)
	putBlock(t, dir, 4, block.MetaName, block.IndexName, block.SegmentName(1))
	code, out, errs := runManifest(t, "diff", "-bucket="+dir, "a")
	require.Equal(t, cli.ExitOK, code, errs)
	require.Equal(t,
		"tenant a, version 4: 1 blocks in the manifest, 0 incomplete, 0 in the bucket but not in the manifest\n", out)

	require.NoError(t, os.Remove(filepath.Join(dir, "a", id(4).String(), "index")))
	putBlock(t, dir, 1, block.MetaName)
	putBlock(t, dir, 3, block.MetaName)
	putBlock(t, dir, 7, block.MetaName)
	putBlock(t, dir, 8, block.IndexName)
	code, out, errs = runManifest(t, "diff", "-bucket="+dir, "a")
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs,
		"block "+id(4).String()+" is in the manifest (the tenant's block list) but is missing index")
	require.Contains(t, out, "- "+id(4).String()+" missing index\n")
	require.Contains(t, out, "+ "+id(1).String()+" 1 objects, 1 B; compacted into a block in the manifest\n")
	require.Contains(t, out, "+ "+id(3).String()+" 1 objects, 1 B; removed from the manifest\n")
	require.Contains(t, out, "+ "+id(7).String()+" 1 objects, 1 B; not in the manifest\n")
	require.Contains(t, out,
		"+ "+id(8).String()+" 1 objects, 1 B; not in the manifest, no meta.json (upload in progress or aborted)\n")
	code, out, _ = runManifest(t, "diff", "-bucket="+dir, "-format=json", "a")
	require.Equal(t, cli.ExitCheckFailed, code)
	var d struct{ Blocks []blocks.Status }
	require.NoError(t, json.Unmarshal([]byte(out), &d))
	require.Len(t, d.Blocks, 5)
	require.Equal(t, "missing index", d.Blocks[0].Note)
}

func TestManifestUsageAndNotFoundErrors(t *testing.T) {
	dir := newTestBucket(t)
	for code, lines := range map[int][][]string{
		cli.ExitUsage: {
			{},
			{"show"},
			{"show", "-bucket=" + dir, "a", "b"},
			{"show", "-bucket=" + dir, "-version=1"},
			{"show", "-bucket=" + dir, "-format=x", "a"},
			{"show", "-bucket=" + dir, "../a"},
			{"diff", "-bucket=" + dir},
			{"diff", "-bucket=" + dir, "a", "x"},
			{"diff", "-bucket=" + dir, "a", "0"},
			{"diff", "-bucket=" + dir, "a", "1", "2", "3"},
			{"rebuild", "-bucket=" + dir},
			{"rebuild", "-bucket=" + dir, "a", "b"},
		},
		cli.ExitFailed: {
			{"show", "-bucket=" + dir, "c"},
			{"show", "-bucket=" + dir, "-version=2", "a"},
			{"show", "-bucket=" + t.TempDir()},
			{"show", "-bucket=" + dir + "/missing"},
			{"diff", "-bucket=" + dir, "a", "2"},
			{"diff", "-bucket=" + dir, "c"},
			{"rebuild", "-bucket=" + dir, "c"},
		},
	} {
		for _, args := range lines {
			got, _, errs := runManifest(t, args...)
			require.Equal(t, code, got, "%q: %s", args, errs)
		}
	}
}

// bucketOfBlocks creates a filesystem bucket with n real blocks for tenant a. Each block is added
// in a separate manifest version.
func bucketOfBlocks(t *testing.T, n int) (dir string, ids []ulid.ULID) {
	t.Helper()
	dir = t.TempDir()
	bkt, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, bkt.Close()) }()
	owner := manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil)
	for i := range n {
		local := t.TempDir()
		w, err := tsdb.NewBlockWriter(slog.New(slog.DiscardHandler), local, 1<<40)
		require.NoError(t, err)
		app := w.AppenderV2(t.Context())
		_, err = app.Append(0, labels.FromStrings(labels.MetricName, "m"), 0, int64(i)*7_200_000, 1, nil, nil,
			storage.AOptions{})
		require.NoError(t, err)
		require.NoError(t, app.Commit())
		id, err := w.Flush(t.Context())
		require.NoError(t, err)
		require.NoError(t, w.Close())
		b, err := block.Upload(t.Context(), bkt, "a", filepath.Join(local, id.String()), "ingester-0")
		require.NoError(t, err)
		_, err = owner.Add(t.Context(), "a", b)
		require.NoError(t, err)
		ids = append(ids, id)
	}
	return dir, ids
}

func TestRebuild(t *testing.T) {
	dir, ids := bucketOfBlocks(t, 3)
	code, _, errs := runManifest(t, "rebuild", "-bucket="+dir, "a")
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, errs, "is not corrupt: there is nothing to rebuild")

	newest := filepath.Join(dir, filepath.FromSlash(manifest.Key("a", 3)))
	require.NoError(t, os.WriteFile(newest, []byte("damaged"), 0o600))
	code, out, errs := runManifest(t, "rebuild", "-bucket="+dir, "a")
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out,
		"manifest version 3 is unreadable; changes since the readable version 2:\n+ "+ids[2].String()+" ")
	require.Contains(t, out, "dry run: use -accept-lost-tombstones to write manifest version 4 with 3 blocks\n")
	code, _, _ = runManifest(t, "show", "-bucket="+dir, "a")
	require.Equal(t, cli.ExitCheckFailed, code, "a dry run writes nothing")

	require.NoError(t, os.Remove(filepath.Join(dir, "a", ids[2].String(), "index")))
	code, out, errs = runManifest(t, "rebuild", "-bucket="+dir, "-accept-lost-tombstones", "-format=json", "a")
	require.Equal(t, cli.ExitCheckFailed, code, errs)
	var r reconcile.RebuildResult
	require.NoError(t, json.Unmarshal([]byte(out), &r))
	require.EqualValues(t, 4, r.Manifest.Version)
	require.Len(t, r.Manifest.Blocks, 2)
	require.Equal(t, ids[2], r.Excluded[0].ULID)
	require.Len(t, r.Manifest.Lost, 1)
	code, out, _ = runManifest(t, "show", "-bucket="+dir, "a")
	require.Equal(t, cli.ExitOK, code)
	require.Contains(t, out, "tenant a, version 4, ")

	require.NoError(t, os.RemoveAll(filepath.Join(dir, "a", ids[0].String())))
	code, out, errs = runManifest(t, "rebuild", "-bucket="+dir, "-accept-lost-tombstones", "-force", "a")
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, out, "damaged: "+ids[0].String()+": not in the bucket\n")
	require.Contains(t, out, "lost: "+ids[2].String()+": incomplete: index is missing\n")
	require.Contains(t, out, "wrote manifest version 5 with 2 blocks\n")
	require.Contains(t, errs, "block "+ids[0].String())

	require.NoError(t, os.RemoveAll(filepath.Join(dir, "a", ids[2].String())))
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "a", "duramen")))
	code, out, errs = runManifest(t, "rebuild", "-bucket="+dir, "a")
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out, "tenant a has no manifest\n+ "+ids[1].String())
}

func TestRebuildRejectsBucketOfNewerRelease(t *testing.T) {
	dir := newTestBucket(t)
	put(t, dir, "~duramen/identity.json", []byte(`{"id":"ABC","format_level":1000}`))
	code, _, stderr := runManifest(t, "rebuild", "-bucket="+dir, "-force", "-accept-lost-tombstones", "a")
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, stderr, "has format level 1000")
}
