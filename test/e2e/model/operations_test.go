package model

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/timelist"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/faultproxy"
)

// operations lists what a story can do. The weight is the relative frequency in random stories.
var operations = map[string]struct {
	weight int
	run    func(*world)
}{
	"write":                    {3, func(w *world) { w.write(w.generate(w.recent + w.rnd.Int64N(3)*hour)) }},
	"late":                     {4, func(w *world) { w.write(w.generateOld()) }},
	"upload":                   {4, func(w *world) { w.upload(w.generateOld(), w.past) }},
	"adopt":                    {1, (*world).adopt},
	"flush":                    {3, (*world).flush},
	"compact":                  {4, (*world).compact},
	"delete":                   {3, func(w *world) { w.delete(w.randomDeletion()) }},
	"cancel":                   {2, (*world).cancel},
	"correct":                  {3, (*world).correct},
	"rewrite":                  {4, (*world).rewrite},
	"upload-recent":            {2, func(w *world) { w.upload(w.generate(w.recent+w.rnd.Int64N(3)*hour), w.past) }},
	"shards":                   {1, func(w *world) { w.reconfigure("-compactor.shard-series=" + pick(w, "2", "4")) }},
	"rollups":                  {1, func(w *world) { w.reconfigure("-limits.rollup-interval=" + pick(w, "0", "30m")) }},
	"pack":                     {3, (*world).pack},
	"unpack":                   {1, func(w *world) { w.convert("-limits.unpack-blocks") }},
	"unpack-offline":           {1, (*world).unpackOffline},
	"retention":                {1, (*world).addRetentionRule},
	"restart":                  {1, func(w *world) { w.snapshot(); w.start() }},
	"restart-without-snapshot": {1, func(w *world) { require.NoError(w, os.RemoveAll(w.snapshot())); w.start() }},
	"kill":                     {2, (*world).kill},
	"faulty-reads":             {1, (*world).faultyReads},
	"backup":                   {1, (*world).backUp},
	"restore":                  {1, (*world).restore},
	"rebuild":                  {3, (*world).rebuild},
	"repair":                   {2, (*world).repair},
	"quarantine":               {1, (*world).quarantine},
	"deltas":                   {3, (*world).writeDeltas},
	"churn":                    {1, (*world).churn},
	"ha-backlog":               {2, (*world).writeHABacklog},
}

const compactPath = "/compactor/run?wait=true&tenant=" + tenantID

func (w *world) flush() { w.post("/ingester/flush?wait=true") }

// prepareCompaction sometimes makes the deletions due. It must precede each run of the compactor.
func (w *world) prepareCompaction() {
	if w.rnd.IntN(2) == 0 {
		w.post(adminPath + "clean_tombstones")
	}
	for _, d := range w.deletions {
		d.compacted = true
	}
}

// compact runs all due jobs, which include splits, rollups and retention.
func (w *world) compact() {
	if len(w.manifest().Blocks) > 0 {
		w.prepareCompaction()
		w.post(compactPath)
	}
}

func (w *world) reconfigure(flags ...string) {
	w.flags = append(w.flags, flags...)
	w.shutDown()
	w.start()
}

func (w *world) pack() { w.convert("-limits.pack-blocks-after=1h", "-limits.unpack-blocks=false") }

// convert changes the settings for packing, and usually applies them at once.
func (w *world) convert(flags ...string) {
	w.reconfigure(flags...)
	if w.rnd.IntN(3) > 0 {
		w.compact()
	}
}

// unpackOffline unpacks all blocks without a server. Earlier steps may have left packed blocks outside the
// manifest, which the command reports.
func (w *world) unpackOffline() {
	w.shutDown()
	if w.manifest().Version > 0 {
		out, exitCode := w.runCtl("blocks", "unpack", "-bucket="+w.bucketURL(), tenantID)
		require.Contains(w, []int{0, cli.ExitCheckFailed}, exitCode, out)
		require.Zero(w, w.manifest().Packing().Blocks, out)
	}
	w.start()
}

func (w *world) addRetentionRule() {
	if w.expiredBefore == 0 {
		w.expired, w.expiredBefore = selector{metric: pick(w, "a", "h")}, w.recent-5*day
		w.reconfigure(fmt.Sprintf("-limits.retention-by-selector=[{match: '%s', keep: 5d}]", w.expired))
	}
}

// snapshot stops the server with enough series for a head snapshot, and returns the snapshot's directory.
func (w *world) snapshot() string {
	w.flush() // A head with out-of-order samples gets no snapshot.
	now := client.Now()
	w.wroteCurrent = true
	w.write([]sample{{series: seriesID{"a", "0"}, t: now, v: 1}, {series: seriesID{"h", "0"}, t: now, v: 1}})
	var text strings.Builder
	for n := range 100 { // A head with small logs gets no snapshot either.
		fmt.Fprintf(&text, "filler{n=\"%d\",x=%[2]q,y=%[2]q} 1\n", n, strings.Repeat("x", 3000))
	}
	w.post("/api/v1/import/prometheus", text.String())
	w.shutDown()
	found, err := filepath.Glob(filepath.Join(w.dir, "data", "*", tenantID, "chunk_snapshot.*"))
	require.NoError(w, err)
	require.Len(w, found, 1)
	return found[0]
}

// kill sends SIGKILL during a flush or a compaction, instead of a random write to the bucket.
func (w *world) kill() {
	w.prepareCompaction()
	var remaining atomic.Int64
	remaining.Store(w.rnd.Int64N(12))
	server := w.server
	w.proxy.SetPlan(func(r faultproxy.Request) faultproxy.Fault {
		if r.Operation != faultproxy.PutObject || remaining.Add(-1) >= 0 {
			return faultproxy.Pass()
		}
		return faultproxy.Func("kill", func(http.ResponseWriter, *http.Request, http.Handler) { server.Kill() })
	})
	for _, path := range []string{"/ingester/flush?wait=true", compactPath}[w.rnd.IntN(3):] {
		_, _ = w.client.Post(w.t.Context(), path) // The kill can fail the request.
	}
	w.stop()
	w.proxy.SetPlan(nil)
	w.start()
}

// faultyReads compacts and queries while every read of one kind of object is corrupt. Queries may fail
// meanwhile, but must be complete afterwards.
func (w *world) faultyReads() {
	w.prepareCompaction()
	kind := pick(w, "/chunks/", "/chunks/", "/"+block.IndexName, "/"+block.SeriesIndexName, "/"+block.MetaName)
	w.proxy.SetPlan(func(r faultproxy.Request) faultproxy.Fault {
		if r.Operation == faultproxy.GetObject && strings.Contains(r.Key, kind) {
			return faultproxy.Flip()
		}
		return faultproxy.Pass()
	})
	_, err := w.client.Post(w.t.Context(), compactPath)
	require.NoError(w, err)
	require.NotErrorIs(w, w.compareSamples(), errWrong)
	w.shutDown() // The restart ends the server's backoff.
	w.proxy.SetPlan(nil)
	w.start()
}

// backUp updates the backup while the server runs.
func (w *world) backUp() {
	w.write(w.generateOld()) // The command rejects an empty bucket.
	w.flush()
	w.ctl(0, "bucket", "copy", "-from="+w.bucketURL(), "-to="+w.backupDir)
}

// restore continues with an empty disk, and with a new bucket that is restored from a current backup.
func (w *world) restore() {
	w.backUp()
	w.stop()
	w.useNewBucket()
	w.ctl(0, "bucket", "copy", "-from="+w.backupDir, "-to="+w.bucketURL())
	w.dir, w.requiredVersion = w.t.TempDir(), w.manifest().Version
	w.start()
}

// rebuild corrupts some of the newest manifest versions after a compaction, and rebuilds the manifest.
func (w *world) rebuild() {
	w.compact()
	if w.rnd.IntN(3) > 0 {
		w.awaitDeletionMarks()
	}
	w.shutDown()
	if newest := w.manifest().Version; newest > 0 {
		for lost := range min(newest-w.requiredVersion, w.rnd.Uint64N(8)) {
			w.flipByte(manifest.Key(tenantID, newest-lost))
		}
		w.ctl(0, "manifest", "rebuild", "-bucket="+w.bucketURL(), "-accept-lost-tombstones", "-force", tenantID)
		w.requiredVersion = w.manifest().Version
	}
	for _, d := range w.deletions {
		d.final = true // The record of its erased ranges may be lost.
	}
	w.start()
}

// awaitDeletionMarks waits until the replaced blocks are marked. A rebuild must then use their replacements.
func (w *world) awaitDeletionMarks() {
	for _, r := range w.manifest().Removed {
		if _, err := block.FetchMeta(w.t.Context(), w.bkt, tenantID, r.ULID); err != nil || r.KeepUntil > 0 {
			continue
		}
		w.until(func() error {
			_, err := w.bkt.Stat(w.t.Context(), block.Key(tenantID, r.ULID, block.DeletionMarkName))
			return err
		})
	}
}

// repair corrupts the output of a new compaction. The repair is lossless, because the inputs still exist.
func (w *world) repair() {
	w.flush()
	before := w.manifest().Version
	w.compact()
	outputs := slices.DeleteFunc(slices.Clone(w.manifest().Blocks),
		func(b manifest.Block) bool { return b.AddedVersion <= before || !b.FromCompactor() || b.Samples == 0 })
	if len(outputs) == 0 {
		return
	}
	b := pick(w, outputs...)
	id, names := b.ULID, []string{block.SegmentName(1), block.IndexName, block.MetaName}
	if b.Packed {
		names = append(names, block.SegmentName(timelist.Files+1))
	}
	w.flipByte(block.Key(tenantID, id, pick(w, names...)))
	w.ctl(0, "repair", "-bucket="+w.bucketURL(), "-apply", tenantID, id.String())
	w.reloadManifest()
}

// quarantine causes a lossy repair, and undoes it after further changes.
func (w *world) quarantine() {
	id := w.upload(w.generateOld(), w.past)
	key := block.Key(tenantID, id, block.SegmentName(1))
	w.flipByte(key)
	w.ctl(cli.ExitCheckFailed, "repair", "-bucket="+w.bucketURL(), "-apply", tenantID, id.String())
	w.reloadManifest()
	require.NotErrorIs(w, w.compareSamples(), errWrong)

	if w.rnd.IntN(2) == 0 {
		w.delete(w.randomDeletion())
		w.compact()
	}
	w.flipByte(key)
	w.ctl(0, "quarantine", "restore", "-bucket="+w.bucketURL(), tenantID)
	w.reloadManifest()
}
