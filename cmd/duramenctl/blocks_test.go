package main

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/blocks"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

var runBlocks = command("blocks")

// bucketOfTenants creates a filesystem bucket with n listed blocks per tenant. It returns the directory
// and the block IDs by tenant.
func bucketOfTenants(t *testing.T, n int, tenants ...string) (dir string, ids map[string][]ulid.ULID) {
	t.Helper()
	dir, ids = t.TempDir(), map[string][]ulid.ULID{}
	bkt, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, bkt.Close()) }()
	owner := manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil)
	for _, tenant := range tenants {
		for i := range n {
			b := addBlock(t, bkt, tenant, i)
			_, err := owner.Add(t.Context(), tenant, b)
			require.NoError(t, err)
			ids[tenant] = append(ids[tenant], b.ULID)
		}
	}
	return dir, ids
}

// addBlock uploads a block without adding it to the manifest.
func addBlock(t *testing.T, bkt bucket.Bucket, tenant string, n int) manifest.Block {
	t.Helper()
	local := t.TempDir()
	w, err := tsdb.NewBlockWriter(slog.New(slog.DiscardHandler), local, 1<<40)
	require.NoError(t, err)
	defer func() { require.NoError(t, w.Close()) }()
	app := w.AppenderV2(t.Context())
	for i := range 3 {
		lset := labels.FromStrings(labels.MetricName, "m", "i", fmt.Sprint(i))
		for s := range 10 {
			at := int64(n)*7_200_000 + int64(s)*15_000
			_, err := app.Append(0, lset, 0, at, float64(s), nil, nil, storage.AOptions{})
			require.NoError(t, err)
		}
	}
	require.NoError(t, app.Commit())
	id, err := w.Flush(t.Context())
	require.NoError(t, err)
	b, err := block.Upload(t.Context(), bkt, tenant, filepath.Join(local, id.String()), "ingester-0")
	require.NoError(t, err)
	return b
}

// flipBit flips one bit of a block file at offset at. A negative offset counts from the end.
func flipBit(t *testing.T, dir, tenant string, id ulid.ULID, name string, at int) {
	t.Helper()
	path := filepath.Join(dir, tenant, id.String(), filepath.FromSlash(name))
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	data[(at+len(data))%len(data)] ^= 1
	require.NoError(t, os.WriteFile(path, data, 0o600))
}

func TestListAndCheckHealthyBucket(t *testing.T) {
	dir, ids := bucketOfTenants(t, 2, "a", "b")
	code, out, errs := runBlocks(t, "list", "-bucket="+dir)
	require.Equal(t, cli.ExitOK, code, errs)
	require.Regexp(t,
		`TENANT +BLOCK +FROM +TO +SERIES +SAMPLES +SIZE +FORMAT +LEVEL +SOURCES +WRITER +SHARD +STATE`, out)
	require.Regexp(t, `a +`+ids["a"][1].String()+
		` +1970-01-01 02:00:00 +1970-01-01 02:02:15 +3 +30 +\S+ KiB +plain +1 +1 +ingester-0 +– +listed`, out)
	require.Equal(t, 5, strings.Count(out, "\n"))
	_, out, _ = runBlocks(t, "list", "-bucket="+dir, "b")
	require.NotContains(t, out, ids["a"][0].String())

	code, out, errs = runBlocks(t, "check", "-bucket="+dir)
	require.Equal(t, cli.ExitOK, code, out)
	require.Contains(t, out, "b/"+ids["b"][0].String()+": OK, 3 series, 30 samples, ")
	require.Contains(t, out, "4 blocks of 2 tenants, ")
	require.Contains(t, out, ": 0 faults in 0 blocks\n")
	require.Contains(t, errs, "check: ")
	require.Contains(t, errs, "(100%)")
	code, out, _ = runBlocks(t, "check", "-bucket="+dir, "a", ids["a"][0].String())
	require.Equal(t, cli.ExitOK, code)
	require.Contains(t, out, "1 blocks of 1 tenants")
	code, out, _ = runBlocks(t, "check", "-shallow", "-bucket="+dir)
	require.Equal(t, cli.ExitOK, code)
	require.Contains(t, out, "OK, ")
	require.Contains(t, out, "contents not read")
}

// TestCheckSeriesIndex checks that a missing series index is only noted, whereas a corrupt one is a
// fault.
func TestCheckSeriesIndex(t *testing.T) {
	dir, ids := bucketOfTenants(t, 3, "a")
	require.NoError(t, os.Remove(filepath.Join(dir, "a", ids["a"][0].String(), block.SeriesIndexName)))
	code, out, errs := runBlocks(t, "check", "-bucket="+dir)
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out, ids["a"][0].String()+": OK, no series index yet, 3 series")
	require.Contains(t, out, ids["a"][1].String()+": OK, 3 series")

	flipBit(t, dir, "a", ids["a"][1], block.SeriesIndexName, 12)
	name := filepath.Join(dir, "a", ids["a"][2].String(), block.SeriesIndexName)
	data, err := os.ReadFile(name)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(name, append(data, 0), 0o600))
	code, out, _ = runBlocks(t, "check", "-shallow", "-bucket="+dir)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, out, fmt.Sprintf("%s/duramen.idx: file size is %d bytes in the block but %d in the manifest",
		ids["a"][2], len(data)+1, len(data)))
	code, out, _ = runBlocks(t, "check", "-bucket="+dir)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, out, ids["a"][1].String()+"/duramen.idx at byte 8: page 0: series index is corrupt")
}

func TestCheckReportsFaults(t *testing.T) {
	dir, ids := bucketOfTenants(t, 3, "a")
	flipBit(t, dir, "a", ids["a"][0], block.SegmentName(1), 20)
	flipBit(t, dir, "a", ids["a"][2], block.IndexName, -60)
	code, out, errs := runBlocks(t, "check", "-bucket="+dir)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, out, "a/"+ids["a"][0].String()+
		`/chunks/000001 at byte 8, series {__name__="m", i="0"}: chunk checksum mismatch`+"\n")
	require.Contains(t, out, "a/"+ids["a"][0].String()+": 1 faults, 3 series, ")
	require.Contains(t, out, "a/"+ids["a"][1].String()+": OK")
	require.Contains(t, out, "a/"+ids["a"][2].String()+"/index at byte ")
	require.Contains(t, errs, "2 of 3 blocks have faults")

	code, out, _ = runBlocks(t, "check", "-bucket="+dir, "-format=json", "-show=0")
	require.Equal(t, cli.ExitCheckFailed, code)
	d := json.NewDecoder(strings.NewReader(out))
	for range 3 {
		var r struct {
			Block  ulid.ULID
			Faults []blockcheck.Fault
			Count  int `json:"fault_count"`
		}
		require.NoError(t, d.Decode(&r))
		require.Empty(t, r.Faults)
		require.Equal(t, r.Block != ids["a"][1], r.Count > 0)
	}
	code, _, _ = runBlocks(t, "check", "-shallow", "-bucket="+dir)
	require.Equal(t, cli.ExitOK, code, "the object sizes are unchanged")
	code, _, _ = runBlocks(t, "check", "-bucket="+dir, "a", ids["a"][1].String())
	require.Equal(t, cli.ExitOK, code)
}

func TestManifestAndObjectsAreCompared(t *testing.T) {
	dir, ids := bucketOfTenants(t, 2, "a")
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "a", ids["a"][0].String())))
	require.NoError(t, os.Remove(filepath.Join(dir, "a", ids["a"][1].String(), "index")))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "a", "notes.txt"), []byte("x"), 0o600))
	bkt, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, bkt.Close()) }()
	unlisted := addBlock(t, bkt, "a", 5).ULID

	code, out, errs := runBlocks(t, "list", "-bucket="+dir)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Equal(t, 2, strings.Count(out, "incomplete"), out)
	require.Regexp(t, unlisted.String()+` .* unlisted`, out)
	require.Contains(t, out, "object outside any block: a/notes.txt, 1 B")
	require.Contains(t, errs, "block "+ids["a"][0].String()+
		" is in the manifest (the tenant's block list), but some of its files are missing from the bucket")

	for _, args := range [][]string{{"check", "-bucket=" + dir}, {"check", "-shallow", "-bucket=" + dir}} {
		code, out, _ = runBlocks(t, args...)
		require.Equal(t, cli.ExitCheckFailed, code)
		require.Contains(t, out, "a/"+ids["a"][0].String()+"/block: no objects found in the bucket")
		require.Contains(t, out, "a/"+ids["a"][1].String()+"/index: file is missing; meta.json lists it")
		require.Regexp(t, `a/`+unlisted.String()+`: not in the manifest, not checked, \S+ (Ki)?B\n`, out)
		require.Contains(t, out, "faults in 2 blocks; 1 unlisted blocks were not checked\n")
	}
	_, out, _ = runBlocks(t, "check", "-shallow", "-bucket="+dir, "a", ids["a"][1].String())
	require.NotContains(t, out, unlisted.String(), "only the requested blocks are reported")
	_, out, _ = runBlocks(t, "check", "-shallow", "-format=json", "-bucket="+dir)
	require.Regexp(t, `"block":"`+unlisted.String()+`","listed":false,"not_checked":true,"faults":\[\],`, out)
	_, out, _ = runBlocks(t, "check", "-unlisted", "-bucket="+dir)
	require.Contains(t, out, unlisted.String()+": OK, not in the manifest, 3 series")
	require.NotContains(t, out, "not checked")

	require.NoError(t, bkt.PutIfAbsent(t.Context(), manifest.Key("a", 3), []byte("broken")))
	for _, name := range []string{"list", "check"} {
		code, _, errs = runBlocks(t, name, "-bucket="+dir)
		require.Equal(t, cli.ExitCheckFailed, code)
		require.Contains(t, errs, "decode manifest")
	}
}

func TestCheckFailsWithoutManifest(t *testing.T) {
	empty, data := t.TempDir(), t.TempDir()
	dir, ids := bucketOfTenants(t, 1, "a", "b")
	require.NoError(t, os.Rename(dir, filepath.Join(data, "bucket"))) // data is the parent directory of the bucket
	for _, args := range [][]string{{}, {"-shallow"}, {"-unlisted"}, {"-format=json"}} {
		for _, notBucket := range []string{empty, data} {
			code, out, errs := runBlocks(t, append([]string{"check", "-bucket=" + notBucket}, args...)...)
			require.Equal(t, cli.ExitFailed, code)
			require.Contains(t, errs, notBucket+" does not look like a bucket: no tenant in it has a manifest")
			require.Empty(t, out)
		}
	}
	code, _, errs := runBlocks(t, "check", "-bucket="+data, "bucket")
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, errs, "tenant bucket has neither blocks nor a manifest (block list) in filesystem "+data)

	dir = filepath.Join(data, "bucket")
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "a", "duramen")))
	code, out, errs := runBlocks(t, "check", "-bucket="+dir)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, "tenant a has 1 blocks in the bucket but no manifest")
	require.Contains(t, out, "b/"+ids["b"][0].String()+": OK")
	code, _, errs = runBlocks(t, "check", "-bucket="+dir, "b")
	require.Equal(t, cli.ExitOK, code, errs)
}

func TestBlocksUsageAndNotFoundErrors(t *testing.T) {
	dir, _ := bucketOfTenants(t, 1, "a")
	for code, lines := range map[int][][]string{
		cli.ExitUsage: {
			{},
			{"list"},
			{"list", "-bucket=" + dir, "a", "b"},
			{"list", "-bucket=" + dir, "-format=x"},
			{"list", "-bucket=" + dir, "../a"},
			{"check", "-bucket=" + dir, "a", "xyz"},
			{"check", "-bucket=" + dir, "-format=csv"},
		},
		cli.ExitFailed: {
			{"list", "-bucket=" + dir, "b"}, {"check", "-bucket=" + dir, "b"}, {"check", "-bucket=" + dir + "/missing"},
		},
	} {
		for _, args := range lines {
			got, _, errs := runBlocks(t, args...)
			require.Equal(t, code, got, "%q: %s", args, errs)
		}
	}
}

func TestSourceOfAnIncompleteSplitIsNotCalledCompacted(t *testing.T) {
	source := ulid.ULID{1}
	found := blocks.Compare(&blockcheck.Inventory{
		Manifest: &manifest.Manifest{Blocks: []manifest.Block{{Shard: "hash_1_of_2", Sources: []ulid.ULID{source}}}},
		Blocks:   map[ulid.ULID]*blockcheck.Objects{source: {}},
	})
	require.Contains(t, found[1].Note, "not in the manifest")
}

func TestListShowsShard(t *testing.T) {
	dir, _ := bucketOfTenants(t, 1, "a")
	bkt, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	defer bkt.Close()
	b := addBlock(t, bkt, "a", 1)
	b.Shard = "2_of_4"
	_, err = manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil).Add(t.Context(), "a", b)
	require.NoError(t, err)

	_, out, errs := runBlocks(t, "list", "-bucket="+dir)
	require.Regexp(t, ` 2_of_4 +listed`, out, errs)
}
