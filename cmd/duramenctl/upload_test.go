package main

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/tombstones"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/tenant"
)

var runUpload = command("blocks", "upload")

// uploadFixture holds a directory of local blocks and a filesystem bucket.
type uploadFixture struct {
	t          *testing.T
	local, dir string
	bucketFlag string
	bkt        *bucket.Filesystem
	metric     string // of the next block
}

func newUploadFixture(t *testing.T) *uploadFixture {
	t.Helper()
	w := &uploadFixture{t: t, local: t.TempDir(), dir: t.TempDir(), metric: "m"}
	w.bucketFlag = "-bucket=" + w.dir
	var err error
	w.bkt, err = bucket.NewFilesystem(w.dir)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, w.bkt.Close()) })
	return w
}

// manifest returns the current manifest of the test tenant.
func (w *uploadFixture) manifest() *manifest.Manifest {
	w.t.Helper()
	m, err := manifest.NewOwner(w.bkt, time.Now, slog.New(slog.DiscardHandler), nil).Current(w.t.Context(), "team-a")
	require.NoError(w.t, err)
	return m
}

// add writes a local block with three series that start at from. It returns the block's directory
// and ID.
func (w *uploadFixture) add(from time.Time, step time.Duration) (string, ulid.ULID) {
	w.t.Helper()
	writer, err := tsdb.NewBlockWriter(slog.New(slog.DiscardHandler), w.local, 1<<40)
	require.NoError(w.t, err)
	app := writer.AppenderV2(w.t.Context())
	for i := range 3 {
		lset := labels.FromStrings(labels.MetricName, w.metric, "i", fmt.Sprint(i))
		for n := range 10 {
			at := from.Add(time.Duration(n) * step).UnixMilli()
			_, err := app.Append(0, lset, 0, at, float64(n), nil, nil, storage.AOptions{})
			require.NoError(w.t, err)
		}
	}
	require.NoError(w.t, app.Commit())
	id, err := writer.Flush(w.t.Context())
	require.NoError(w.t, err)
	require.NoError(w.t, writer.Close())
	return filepath.Join(w.local, id.String()), id
}

var longAgo = time.Date(2025, 3, 1, 0, 0, 0, 0, time.UTC)

func TestUploadDirectoryIsIdempotent(t *testing.T) {
	w := newUploadFixture(t)
	_, second := w.add(longAgo.Add(2*time.Hour), time.Minute)
	_, first := w.add(longAgo, time.Minute)
	require.NoError(t, os.Mkdir(filepath.Join(w.local, "wal"), 0o755))

	code, out, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", "-dry-run", w.local)
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out, "2 blocks would be uploaded")
	require.Empty(t, w.manifest().Blocks)

	code, out, errs = runUpload(t, w.bucketFlag, "-tenant=team-a", "-external-label=cluster=eu",
		"-external-label=n=1", w.local)
	require.Equal(t, cli.ExitOK, code, errs)
	require.Less(t, strings.Index(out, first.String()), strings.Index(out, second.String()),
		"blocks are uploaded in time order")
	require.Contains(t, out, first.String()+": 2025-03-01 00:00:00 to 2025-03-01 00:09:00, 3 series, 30 samples, ")
	require.Contains(t, out, "manifest version 2 lists all 2")
	require.Contains(t, errs, "its most recent samples are only in the WAL")
	m := w.manifest()
	require.Len(t, m.Blocks, 2)
	require.Equal(t, "upload/duramenctl", m.Blocks[0].Writer)
	require.Positive(t, m.Blocks[0].SeriesIndexBytes)
	meta, err := block.FetchMeta(t.Context(), w.bkt, "team-a", first)
	require.NoError(t, err)
	require.Equal(t, map[string]string{"cluster": "eu", "n": "1"}, meta.Thanos.Labels)

	_, third := w.add(longAgo.Add(4*time.Hour), time.Minute)
	code, out, errs = runUpload(t, w.bucketFlag, "-tenant=team-a", "-external-label=cluster=eu", "-external-label=n=1",
		w.local, filepath.Join(w.local, third.String()))
	require.Equal(t, cli.ExitOK, code, errs)
	require.Equal(t, 2, strings.Count(out, ": already uploaded\n"))
	require.Contains(t, out, "1 blocks uploaded")
	require.Len(t, w.manifest().Blocks, 3)

	for _, dryRun := range []string{"-dry-run", "-dry-run=false"} {
		code, _, errs = runUpload(t, w.bucketFlag, "-tenant=team-a", dryRun, w.local)
		require.Equal(t, cli.ExitCheckFailed, code)
		require.Contains(t, errs, "the block in the bucket has external labels map[cluster:eu n:1]")
	}
}

// TestUploadSkipsInvalidBlocks checks that an invalid block is reported and that the remaining
// blocks are uploaded.
func TestUploadSkipsInvalidBlocks(t *testing.T) {
	for name, tt := range map[string]struct {
		modify func(t *testing.T, dir string)
		want   string
	}{
		"corrupt chunk": {func(t *testing.T, dir string) {
			name := filepath.Join(dir, "chunks", "000001")
			data, err := os.ReadFile(name)
			require.NoError(t, err)
			data[20] ^= 1
			require.NoError(t, os.WriteFile(name, data, 0o600))
		}, "promtool tsdb create-blocks-from"},
		"no meta.json": {func(t *testing.T, dir string) {
			require.NoError(t, os.Remove(filepath.Join(dir, block.MetaName)))
		}, "block has no meta.json"},
		"deleted samples": {func(t *testing.T, dir string) {
			b, err := tsdb.OpenBlock(slog.New(slog.DiscardHandler), dir, nil, nil)
			require.NoError(t, err)
			require.NoError(t, b.Delete(t.Context(), 0, 1<<60, labels.MustNewMatcher(labels.MatchEqual, "i", "1")))
			require.NoError(t, b.Close())
		}, "clean_tombstones"},
		"deleted samples that meta.json does not count": {func(t *testing.T, dir string) {
			stones := tombstones.NewMemTombstones()
			stones.AddInterval(1, tombstones.Interval{Mint: 0, Maxt: 1 << 60})
			_, err := tombstones.WriteFile(slog.New(slog.DiscardHandler), dir, stones)
			require.NoError(t, err)
		}, "clean_tombstones"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newUploadFixture(t)
			bad, badID := w.add(longAgo, time.Minute)
			_, good := w.add(longAgo.Add(2*time.Hour), time.Minute)
			tt.modify(t, bad)
			code, out, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", w.local)
			require.Equal(t, cli.ExitCheckFailed, code, out)
			require.Contains(t, errs, tt.want)
			require.Contains(t, errs, badID.String())
			require.Contains(t, out, "1 failed")
			require.Len(t, w.manifest().Blocks, 1)
			require.Equal(t, good, w.manifest().Blocks[0].ULID)
			_, err := os.Stat(filepath.Join(w.dir, "team-a", badID.String()))
			require.ErrorIs(t, err, os.ErrNotExist)
		})
	}
}

// copyWithID copies the block in the directory from, and returns the directory of the copy.
func copyWithID(t *testing.T, id ulid.ULID, from string) string {
	t.Helper()
	meta, err := block.ReadMeta(from)
	require.NoError(t, err)
	meta.ULID, meta.Compaction.Sources = id, []ulid.ULID{id}
	data, err := meta.Marshal()
	require.NoError(t, err)
	to := filepath.Join(t.TempDir(), id.String())
	require.NoError(t, os.CopyFS(to, os.DirFS(from)))
	require.NoError(t, os.WriteFile(filepath.Join(to, block.MetaName), data, 0o600))
	return to
}

// Both blocks have equal file sizes and statistics.
func TestLaterUploadOfAnotherBlockWithAKnownULID(t *testing.T) {
	cases := []struct{ byCommand, compacted bool }{{true, false}, {true, true}, {false, false}, {false, true}}
	for _, c := range cases {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			w := newUploadFixture(t)
			first, id := w.add(longAgo, time.Minute)
			w.metric = "n"
			other, _ := w.add(longAgo, time.Minute)
			upload := func(status int, dir string) string {
				code, out, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", dir)
				require.Equal(t, status, code, out+errs)
				return out + errs
			}

			owner := manifest.NewOwner(w.bkt, time.Now, slog.New(slog.DiscardHandler), nil)
			if c.byCommand {
				upload(cli.ExitOK, first)
			} else {
				b, err := block.Upload(t.Context(), w.bkt, "team-a", first, "ingester/a")
				require.NoError(t, err)
				_, err = owner.Add(t.Context(), "team-a", b)
				require.NoError(t, err)
			}
			if c.compacted {
				m := *w.manifest()
				m.Version++
				m.Blocks[0].ULID, m.Blocks[0].Level, m.Blocks[0].Sources = ulid.Make(), 2, []ulid.ULID{id}
				data, err := manifest.Encode(&m)
				require.NoError(t, err)
				require.NoError(t, w.bkt.PutIfAbsent(t.Context(), manifest.Key("team-a", m.Version), data))
			}

			other = copyWithID(t, id, other)
			if c.compacted && !c.byCommand {
				require.Contains(t, upload(cli.ExitOK, other), "could not be compared")
				return
			}
			require.Contains(t, upload(cli.ExitCheckFailed, other), "-as-new")
			require.NotContains(t, upload(cli.ExitOK, first), "warning")
		})
	}
}

func TestRejectedUploadDoesNotClaimTheULID(t *testing.T) {
	w := newUploadFixture(t)
	first, id := w.add(longAgo, time.Minute)
	_, err := block.Upload(t.Context(), w.bkt, "team-a", first, "ingester/a")
	require.NoError(t, err)
	w.metric = strings.Repeat("long", 20)
	other, _ := w.add(longAgo, time.Second)

	code, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", copyWithID(t, id, other))
	require.Equal(t, cli.ExitCheckFailed, code, errs)
	code, _, errs = runUpload(t, w.bucketFlag, "-tenant=team-a", first)
	require.Equal(t, cli.ExitOK, code, errs)
}

func TestUploadReportsDifferentBlocksWithOneULID(t *testing.T) {
	w := newUploadFixture(t)
	first, id := w.add(longAgo, time.Minute)
	other, _ := w.add(longAgo, time.Second)

	withDeletion, stones := copyWithID(t, id, first), tombstones.NewMemTombstones()
	stones.AddInterval(1, tombstones.Interval{Maxt: 1 << 60})
	_, err := tombstones.WriteFile(slog.New(slog.DiscardHandler), withDeletion, stones)
	require.NoError(t, err)
	_, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", first, withDeletion)
	require.Contains(t, errs, "clean_tombstones")
	require.Empty(t, w.manifest().Blocks)

	code, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", first, copyWithID(t, id, first))
	require.Equal(t, cli.ExitOK, code, errs)
	other = copyWithID(t, id, other)
	code, _, errs = runUpload(t, w.bucketFlag, "-tenant=team-a", first, other)
	require.NotEqual(t, cli.ExitOK, code)
	require.Contains(t, errs, other+" were not uploaded")

	third, _ := w.add(longAgo, 2*time.Second)
	for _, dir := range []string{other, copyWithID(t, id, third), other} {
		code, _, errs = runUpload(t, w.bucketFlag, "-tenant=team-a", "-as-new", dir)
		require.Equal(t, cli.ExitOK, code, errs)
	}
	require.Len(t, w.manifest().Blocks, 3)
}

// TestUploadSkipsCompactedParents covers the few minutes for which Prometheus keeps the parents of
// a compacted block.
func TestUploadSkipsCompactedParents(t *testing.T) {
	w := newUploadFixture(t)
	_, parent := w.add(longAgo, time.Minute)
	dir, child := w.add(longAgo, time.Minute)
	meta, err := block.ReadMeta(dir)
	require.NoError(t, err)
	meta.Compaction.Sources = append(meta.Compaction.Sources, parent)
	meta.Compaction.Parents = []tsdb.BlockDesc{{ULID: parent}}
	data, err := meta.Marshal()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, block.MetaName), data, 0o600))

	code, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", w.local)
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, errs, "skipping block "+parent.String())
	require.Len(t, w.manifest().Blocks, 1)
	require.Equal(t, child, w.manifest().Blocks[0].ULID)

	code, out, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", filepath.Join(w.local, parent.String()))
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out, "already compacted into another block")
	require.Contains(t, out, "1 contained in other blocks")
	require.Len(t, w.manifest().Blocks, 1)
}

// TestUploadAcceptsSampleAtMaxTime covers a block with a sample exactly at its MaxTime. Queries and
// compaction also read such a sample.
func TestUploadAcceptsSampleAtMaxTime(t *testing.T) {
	w := newUploadFixture(t)
	dir, _ := w.add(longAgo, time.Minute)
	meta, err := block.ReadMeta(dir)
	require.NoError(t, err)
	meta.MaxTime--
	data, err := meta.Marshal()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, block.MetaName), data, 0o600))
	code, out, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", w.local)
	require.Equal(t, cli.ExitOK, code, out+errs)
}

func TestUploadAcceptsLongBlock(t *testing.T) {
	w := newUploadFixture(t)
	_, id := w.add(longAgo, 10*24*time.Hour)
	code, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", w.local)
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, errs, "block "+id.String()+" covers 2160h0m0s")
}

// TestUploadRejectsRemovedBlock checks that an upload cannot restore deleted data by accident.
func TestUploadRejectsRemovedBlock(t *testing.T) {
	w := newUploadFixture(t)
	_, id := w.add(longAgo, time.Minute)
	data, err := manifest.Encode(&manifest.Manifest{
		Tenant:  "team-a",
		Version: 1,
		SwapID:  "x",
		Removed: []manifest.RemovedBlock{{ULID: id, RemovedAt: longAgo.UnixMilli()}},
	})
	require.NoError(t, err)
	require.NoError(t, w.bkt.PutIfAbsent(t.Context(), manifest.Key("team-a", 1), data))
	code, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", w.local)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, id.String()+" was removed from the tenant on 2025-03-01 00:00:00")
	require.Empty(t, w.manifest().Blocks)
}

// TestUploadSkipsBlockCompactedInBucket checks that a repeated upload succeeds after the compactor
// has compacted the block.
func TestUploadSkipsBlockCompactedInBucket(t *testing.T) {
	w := newUploadFixture(t)
	_, id := w.add(longAgo, time.Minute)
	data, err := manifest.Encode(&manifest.Manifest{
		Tenant: "team-a", Version: 1, SwapID: "x",
		Blocks: []manifest.Block{{
			ULID:         ulid.MustNew(ulid.Now(), nil),
			MinTime:      longAgo.UnixMilli(),
			MaxTime:      longAgo.Add(time.Hour).UnixMilli(),
			Level:        2,
			Sources:      []ulid.ULID{id},
			AddedVersion: 1,
		}},
		Removed: []manifest.RemovedBlock{{ULID: id, RemovedAt: longAgo.UnixMilli()}},
	})
	require.NoError(t, err)
	require.NoError(t, w.bkt.PutIfAbsent(t.Context(), manifest.Key("team-a", 1), data))
	code, out, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", w.local)
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out, "already compacted into another block")
	require.Contains(t, out, "1 contained in other blocks")
}

func TestUploadUsage(t *testing.T) {
	w := newUploadFixture(t)
	for _, args := range [][]string{
		{},
		{"-tenant=..", w.local},
		{w.local},
		{"-external-label=x", w.local},
		{"-external-label==x", w.local},
		{"-external-label=__name__=x", w.local},
		{"-external-label=a=1", "-external-label=a=2", w.local},
		{"-url=localhost", w.local},
		{"-wait=0s", w.local},
	} {
		code, _, errs := runUpload(t, append([]string{w.bucketFlag}, args...)...)
		require.Equal(t, cli.ExitUsage, code, "%v: %s", args, errs)
	}
	code, _, errs := runUpload(t, w.bucketFlag, "-tenant=duramen", w.local)
	require.Equal(t, cli.ExitUsage, code, errs)
	require.Contains(t, errs, "reserved")
	code, _, errs = runUpload(t, w.bucketFlag, filepath.Join(w.local, "missing"))
	require.Equal(t, cli.ExitFailed, code, errs)
	w.add(longAgo, time.Minute)
	code, _, _ = runUpload(t, w.local)
	require.Equal(t, cli.ExitUsage, code, "no bucket")
}

// queryServer returns scripted query responses and records the last request.
type queryServer struct {
	*httptest.Server
	form     url.Values
	tenant   string
	requests int
}

func newQueryServer(t *testing.T, respond func(n int) (int, string)) *queryServer {
	t.Helper()
	s := &queryServer{}
	s.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/api/v1/user_limits" {
			_, _ = w.Write([]byte(`{"block_replica_labels":["replica"]}`))
			return
		}
		_ = r.ParseForm()
		s.form, s.tenant = r.PostForm, r.Header.Get(tenant.HeaderName)
		s.requests++
		status, body := respond(s.requests)
		w.WriteHeader(status)
		_, _ = w.Write([]byte(body))
	}))
	t.Cleanup(s.Close)
	return s
}

const (
	emptyMatrix = `{"status":"success","data":{"resultType":"matrix","result":[]}}`
	fullMatrix  = `{"status":"success","data":{"resultType":"matrix","result":[{"metric":{},"values":[[1,"2"]]}]}}`
)

// TestUploadWaitsUntilQueryable checks that the command keeps polling after an error and after an
// emptyMatrix result.
func TestUploadWaitsUntilQueryable(t *testing.T) {
	w := newUploadFixture(t)
	w.add(longAgo, time.Minute)
	s := newQueryServer(t, func(n int) (int, string) {
		return []int{503, 200, 200}[n-1], []string{"later", emptyMatrix, fullMatrix}[n-1]
	})
	metas, err := filepath.Glob(filepath.Join(w.local, "*", block.MetaName))
	require.NoError(t, err)
	for _, path := range metas { // The series also have the label i.
		meta, err := block.ReadMeta(filepath.Dir(path))
		require.NoError(t, err)
		meta.Thanos = &block.Thanos{Labels: map[string]string{"i": "external"}}
		data, err := meta.Marshal()
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, data, 0o644))
	}
	code, out, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", "-external-label=x y=z", "-url="+s.URL+"/", w.local)
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out, "queryable now: "+s.URL+" returned a sample from each of 1 blocks")
	require.Equal(t, 3, s.requests)
	require.Equal(t, "team-a", s.tenant)
	require.Equal(t, "1740787200.000", s.form.Get("time"))
	require.Equal(t, `{"__name__"="m","x y"="z"}[1ms]`, s.form.Get("query"))
	_, err = parser.NewParser(parser.Options{}).ParseExpr(s.form.Get("query"))
	require.NoError(t, err)
}

func TestUploadWaitsForReplicaWithoutItsLabel(t *testing.T) {
	w := newUploadFixture(t)
	w.add(longAgo, time.Minute)
	s := newQueryServer(t, func(int) (int, string) { return 200, fullMatrix })
	code, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", "-external-label=replica=b", "-url="+s.URL, w.local)
	require.Equal(t, cli.ExitOK, code, errs)
	require.NotContains(t, s.form.Get("query"), "replica")
	require.Contains(t, s.form.Get("query"), "[1200001ms]")
	require.Equal(t, "1740787800.000", s.form.Get("time"))
}

func TestNotQueryableInTime(t *testing.T) {
	w := newUploadFixture(t)
	_, id := w.add(longAgo, time.Minute)
	s := newQueryServer(t, func(int) (int, string) { return 200, emptyMatrix })
	code, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", "-url="+s.URL, "-wait=1ms", w.local)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, id.String()+": not queryable")

	s = newQueryServer(t, func(int) (int, string) { return 500, "broken" })
	code, _, errs = runUpload(t, w.bucketFlag, "-tenant=team-a", "-url="+s.URL, "-wait=1ms", w.local)
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, errs, "broken")
}

func TestRecentSamplesArePolled(t *testing.T) {
	w := newUploadFixture(t)
	w.add(time.Now().Add(-time.Hour), time.Minute)
	s := newQueryServer(t, func(int) (int, string) { return 200, emptyMatrix })
	code, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", "-url="+s.URL, "-wait=1ms", w.local)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, "not queryable")
}

func TestUploadResumesAfterInterruption(t *testing.T) {
	w := newUploadFixture(t)
	w.add(longAgo, time.Minute)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var out, errs strings.Builder
	code := cli.Main(ctx, root(), []string{"blocks", "upload", w.bucketFlag, "-tenant=team-a", w.local},
		cli.Env{Stdout: &out, Stderr: &errs})
	require.Equal(t, cli.ExitFailed, code, errs.String())
	code, _, stderr := runUpload(t, w.bucketFlag, "-tenant=team-a", w.local)
	require.Equal(t, cli.ExitOK, code, stderr)
	require.Len(t, w.manifest().Blocks, 1)
}

// TestUploadCompactedBlockAfterItsParents covers a Prometheus that compacted its blocks between two
// uploads. Queries deduplicate the identical samples.
func TestUploadCompactedBlockAfterItsParents(t *testing.T) {
	w := newUploadFixture(t)
	parent, parentID := w.add(longAgo, time.Minute)
	code, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", w.local)
	require.Equal(t, cli.ExitOK, code, errs)
	dir, child := w.add(longAgo, time.Minute)
	meta, err := block.ReadMeta(dir)
	require.NoError(t, err)
	meta.Compaction.Level, meta.Compaction.Sources = 2, []ulid.ULID{parentID}
	data, err := meta.Marshal()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, block.MetaName), data, 0o600))
	require.NoError(t, os.RemoveAll(parent))

	code, out, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", w.local)
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out, child.String())
	m := w.manifest()
	_, listed := m.Find(child)
	require.True(t, listed)
	require.True(t, m.Knows(parentID))
}

// A copy of a bucket can contain the first outputs of an interrupted split.
func TestUploadSkipsAParentOnlyForAllOfItsShards(t *testing.T) {
	for _, tt := range []struct {
		shards             int
		hashed, wantParent bool
	}{{1, true, true}, {2, true, false}, {1, false, true}, {2, false, false}} {
		w := newUploadFixture(t)
		_, parent := w.add(longAgo, time.Minute)
		for _, shard := range []string{"1_of_2", "2_of_2"}[:tt.shards] {
			dir, _ := w.add(longAgo, time.Minute)
			meta, err := block.ReadMeta(dir)
			require.NoError(t, err)
			meta.Compaction.Sources, meta.Compaction.Parents = []ulid.ULID{parent}, []tsdb.BlockDesc{{ULID: parent}}
			meta.Compaction.Level = 2
			if tt.hashed {
				meta.Duramen = &block.Duramen{Version: 1, HashShard: true}
			}
			meta.Thanos = &block.Thanos{Labels: map[string]string{"__compactor_shard_id__": shard}}
			data, err := meta.Marshal()
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(filepath.Join(dir, block.MetaName), data, 0o600))
		}

		code, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", w.local)
		require.Equal(t, cli.ExitOK, code, errs)
		_, listed := w.manifest().Find(parent)
		require.Equal(t, tt.wantParent, listed, "%+v", tt)
	}
}

func TestUploadRejectsExternalLabelThatMergesSeries(t *testing.T) {
	w := newUploadFixture(t)
	w.add(longAgo, time.Minute)
	code, _, errs := runUpload(t, w.bucketFlag, "-tenant=team-a", "-external-label=i=0", w.local)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, "would merge several series")
	require.Empty(t, w.manifest().Blocks)
}
