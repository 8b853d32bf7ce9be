package lifecycle

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/bucketstore"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/poll"
)

const tenantID = "lifecycle"

func TestMain(m *testing.M) {
	flag.Parse()
	minio.DefaultRetryUnit = time.Millisecond // The S3 client sleeps for this long even after its last attempt.
	goleak.VerifyTestMain(m)
}

// clock is a fake clock that all components of a node share. It only changes when move is called.
type clock struct {
	mu sync.Mutex
	t  time.Time
}

func newClock() *clock { return &clock{t: time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)} }

func (c *clock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.t
}

func (c *clock) move(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.t = c.t.Add(d)
}

// node holds the real components of one Duramen process, which share a data directory and a bucket.
type node struct {
	ingester *ingester.Ingester
	owner    *manifest.Owner
	store    *bucketstore.Store
	querier  *querier.Querier
	service  *service.Service
}

// hooks holds callbacks that run in the middle of a query. planned runs after the manifest is
// pinned and before the ingester's data is opened. opened runs after that, and before the blocks in
// the bucket are opened. Either may be nil.
type hooks struct {
	mu              sync.Mutex
	planned, opened func()
}

func (h *hooks) set(planned, opened func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.planned, h.opened = planned, opened
}

// take returns a hook and clears it, so that the hook can run queries without triggering itself. If
// the hook is not set, take returns a no-op.
func (h *hooks) take(which func(*hooks) *func()) func() {
	h.mu.Lock()
	defer h.mu.Unlock()
	f := *which(h)
	*which(h) = nil
	if f == nil {
		return func() {}
	}
	return f
}

// hookedRecent wraps an ingester and runs the hooks before and after it opens a querier.
type hookedRecent struct {
	tiered.Recent
	hooks *hooks
}

func (r hookedRecent) ChunkQuerier(ctx context.Context, id string, v ingesterapi.PinnedManifest, mint, maxt int64,
) (storage.ChunkQuerier, ingesterapi.Coverage, error) {
	r.hooks.take(func(h *hooks) *func() { return &h.planned })()
	q, coverage, err := r.Recent.ChunkQuerier(ctx, id, v, mint, maxt)
	r.hooks.take(func(h *hooks) *func() { return &h.opened })()
	return q, coverage, err
}

func startNode(t testing.TB, dir string, bkt bucket.Bucket, c *clock, h *hooks, limits tenant.LimitsSource) *node {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	n := &node{owner: manifest.NewOwner(bkt, c.now, log, nil)}
	var icfg ingester.Config
	setDefaults(&icfg)
	opts := ingester.Options{Dir: dir, InventoryDir: dir + "-inventory", Writer: manifest.IngesterWriter + "lifecycle"}
	icfg.MinFreeBytes = 1
	icfg.ShipInterval = time.Hour // Blocks are only uploaded on a flush or after a head compaction.
	var err error
	n.ingester, err = ingester.New(icfg, opts, bkt, n.owner, limits, c.now, log, nil)
	require.NoError(t, err)
	var scfg bucketstore.Config
	setDefaults(&scfg)
	// The caches hold only part of the index data, which forces evictions.
	sopts := bucketstore.Options{Dir: filepath.Join(dir, "chunkstore"), DirectoryCacheBytes: 3200, PageCacheBytes: 6400}
	scfg.DiskCache.MaxBytes = 0
	n.store, err = bucketstore.Open(scfg, sopts, bkt, n.owner, limits, c.now, log, nil)
	require.NoError(t, err)
	var qcfg querier.Config
	setDefaults(&qcfg)
	n.querier, err = querier.New(qcfg, querier.Options{}, hookedRecent{n.ingester, h}, n.ingester, n.store.Reader,
		n.owner, limits, c.now, log, nil)
	require.NoError(t, err)
	n.service = n.ingester.Service()
	require.NoError(t, n.service.Start(context.Background()))
	return n
}

func (n *node) stop(t testing.TB) {
	t.Helper()
	require.NoError(t, n.service.Stop())
	require.NoError(t, n.store.Close())
}

func setDefaults(c interface{ RegisterFlags(f *flag.FlagSet) }) {
	c.RegisterFlags(flag.NewFlagSet("", flag.ContinueOnError))
}

// copyTree takes a snapshot of a directory, as a crash at this moment would leave it. If a
// background head compaction changes the directory during the copy, the snapshot is inconsistent
// and copyTree retries.
func copyTree(t testing.TB, from, to string) {
	t.Helper()
	poll.Until(t, func() bool {
		before, err := listTree(from)
		if err != nil || os.RemoveAll(to) != nil || copyFiles(from, to) != nil {
			return false
		}
		after, err := listTree(from)
		return err == nil && slices.Equal(before, after)
	}, 30*time.Second, time.Millisecond)
}

// listTree returns the path, size and modification time of every entry under dir.
func listTree(dir string) (files []string, err error) {
	err = filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err == nil {
			files = append(files, fmt.Sprint(path, " ", info.Size(), " ", info.ModTime().UnixNano()))
		}
		return err
	})
	return files, err
}

func copyFiles(from, to string) error {
	return filepath.WalkDir(from, func(path string, d os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		if d.IsDir() {
			return os.MkdirAll(filepath.Join(to, rel), 0o777)
		}
		return copyFile(path, filepath.Join(to, rel))
	})
}

func copyFile(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.Create(to)
	if err != nil {
		return err
	}
	if _, err = io.Copy(out, in); err != nil {
		_ = out.Close()
		return err
	}
	return out.Close()
}
