package soak

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

// measurement is the server's resource usage at one point in time. The values must not grow over
// time, except for the bucket contents, which checkLeftovers checks instead.
type measurement struct {
	rss, goroutines, files float64
	disk, manifest         float64 // Bytes in the ingester's directory and in the largest manifest.
	requests               float64 // Bucket requests per hour.
	blocks, objects, bytes float64 // Contents of the bucket.
}

// usageTable collects the measurements of a soak run, one row per period.
type usageTable struct {
	*soakRun
	at             []time.Duration // Time of each row since the start of the run.
	rows           []measurement
	bucketRequests float64   // Bucket requests since the last row.
	lastCounter    float64   // Last value read from the current process's request counter.
	since          time.Time // Time of the last row.
}

// countRequests adds the bucket requests that the server has made since the last call. It must also
// be called before the server stops, because a restart resets the counter.
func (w *usageTable) countRequests() {
	n := w.metric("duramen_bucket_operations_total")
	w.bucketRequests, w.lastCounter = w.bucketRequests+n-w.lastCounter, n
}

func (w *usageTable) metric(name string) float64 {
	n, err := w.clients[shortRetentionTenant].Metric(w.t.Context(), name)
	require.NoError(w.t, err)
	return n
}

// addRow measures the server's resource usage, checks the bucket for leftover blocks, and logs the
// table.
func (w *usageTable) addRow() {
	w.countRequests()
	now := w.clock.now()
	used, err := w.server.Usage()
	require.NoError(w.t, err)
	f := measurement{
		rss: float64(used.RSS), goroutines: w.metric("go_goroutines"), files: w.metric("process_open_fds"),
		requests: w.bucketRequests / now.Sub(w.since).Hours(),
	}
	_, f.disk = w.dirUsage(filepath.Join("data", "ingester"))
	f.objects, f.bytes = w.dirUsage(filepath.Join("data", "bucket"))
	for tenant, name := range w.plan.Tenants() {
		m, size := w.manifest(name)
		if m != nil {
			f.blocks += float64(len(m.Blocks))
			f.manifest = max(f.manifest, size)
			w.checkLeftovers(tenant, m, now)
		}
	}
	w.bucketRequests, w.since = 0, now
	w.at, w.rows = append(w.at, now.Sub(w.clock.epoch)), append(w.rows, f)
	w.t.Log("\n" + w.String())
}

// dirUsage returns the number of files under dir and their total size in bytes. It skips blocks
// that are being written, and tolerates files that disappear during the walk.
func (w *usageTable) dirUsage(dir string) (files, size float64) {
	err := filepath.WalkDir(filepath.Join(w.spec.Dir, dir), func(_ string, e fs.DirEntry, err error) error {
		if err != nil {
			return nil //nolint:nilerr // The file was removed during the walk.
		}
		if e.IsDir() {
			if strings.Contains(e.Name(), ".tmp-") {
				return fs.SkipDir
			}
			return nil
		}
		if info, err := e.Info(); err == nil {
			files, size = files+1, size+float64(info.Size())
		}
		return nil
	})
	require.NoError(w.t, err)
	return files, size
}

func (w *usageTable) bucketPath(key string) string {
	return filepath.Join(w.spec.Dir, "data", "bucket", filepath.FromSlash(key))
}

// manifest returns a tenant's newest manifest and its size in bytes, or nil if the tenant has no
// manifest.
func (w *usageTable) manifest(tenant string) (*manifest.Manifest, float64) {
	entries, err := os.ReadDir(w.bucketPath(manifest.Prefix(tenant)))
	if err != nil || len(entries) == 0 {
		return nil, 0
	}
	names := make([]string, 0, len(entries))
	for _, e := range entries {
		if len(e.Name()) == 20 { // A version number. Other names belong to temporary files.
			names = append(names, e.Name())
		}
	}
	data, err := os.ReadFile(w.bucketPath(manifest.Prefix(tenant) + slices.Max(names)))
	require.NoError(w.t, err)
	m, err := manifest.Decode(data)
	require.NoError(w.t, err)
	return m, float64(len(data))
}

// A block must be deleted within deleteDelay plus slack after it is removed from the manifest.
// slack allows for the compactor's interval and for a restart.
const (
	deleteDelay = time.Hour
	slack       = 2 * time.Hour
)

// checkLeftovers fails the test if the bucket contains blocks that expired or were compacted long
// ago.
func (w *usageTable) checkLeftovers(tenant int, m *manifest.Manifest, now time.Time) {
	if m.TenantDeletion != nil {
		return
	}
	for _, b := range m.Blocks {
		expired := now.Sub(time.UnixMilli(b.MaxTime)) - w.retention[tenant]
		if expired > w.gracePeriod()+slack {
			w.t.Errorf("%s: block %s expired %s ago and is still in the manifest", m.Tenant, b.ULID, expired)
		}
	}
	for _, r := range m.Removed {
		ago := now.Sub(time.UnixMilli(r.RemovedAt))
		if _, err := os.Stat(w.bucketPath(m.Tenant + "/" + r.ULID.String())); err == nil && ago > deleteDelay+slack {
			w.t.Errorf("%s: block %s was removed from the manifest %s ago and is still in the bucket",
				m.Tenant, r.ULID, ago)
		}
	}
	known := func(id ulid.ULID) bool {
		_, listed := m.Find(id)
		return listed || slices.ContainsFunc(m.Removed, func(r manifest.RemovedBlock) bool { return r.ULID == id })
	}
	entries, err := os.ReadDir(w.bucketPath(m.Tenant))
	require.NoError(w.t, err)
	for _, e := range entries {
		id, err := ulid.ParseStrict(e.Name())
		// A kill during an upload may leave such a block.
		if ago := now.Sub(id.Timestamp()); err == nil && ago > slack && !known(id) {
			w.t.Logf("%s: block %s, created %s ago, is in the bucket but not in the manifest", m.Tenant, id, ago)
		}
	}
}

// String formats all measurements as a table.
func (w *usageTable) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%5s %8s %10s %6s %8s %12s %14s %7s %8s %11s\n", "day", "RSS MiB", "goroutines", "files",
		"disk MiB", "manifest KiB", "requests/hour", "blocks", "objects", "bucket MiB")
	for i, f := range w.rows {
		fmt.Fprintf(&b, "%5.2f %8.0f %10.0f %6.0f %8.1f %12.1f %14.0f %7.0f %8.0f %11.1f\n",
			w.at[i].Hours()/24, f.rss/(1<<20), f.goroutines, f.files, f.disk/(1<<20), f.manifest/(1<<10), f.requests,
			f.blocks, f.objects, f.bytes/(1<<20))
	}
	return b.String()
}

// checkGrowth compares the last measurement with the one taken back rows earlier. It fails the test
// if a value grew by more than 25% plus a fixed allowance.
func (w *usageTable) checkGrowth(back int) {
	before, last := w.rows[len(w.rows)-1-back], w.rows[len(w.rows)-1]
	for _, c := range []struct {
		name         string
		before, last float64
		allowance    float64 // Absolute growth that is allowed in addition to 25%.
	}{
		{"resident memory in bytes", before.rss, last.rss, 64 << 20},
		{"goroutines", before.goroutines, last.goroutines, 20},
		{"open files", before.files, last.files, 20},
		{"size of the ingester directory in bytes", before.disk, last.disk, 16 << 20},
		{"manifest size in bytes", before.manifest, last.manifest, 8 << 10},
		{"bucket requests per hour", before.requests, last.requests, 100},
	} {
		if c.last > c.before*1.25+c.allowance {
			w.t.Errorf("%s grew to %.0f from %.0f during the last third of the run", c.name, c.last, c.before)
		}
	}
}
