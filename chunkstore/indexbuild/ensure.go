// Package indexbuild builds the series index (duramen.idx) of a block on demand, when a query finds
// it missing or corrupt. The series index is derived from the block's TSDB index and uploaded to
// the bucket. If the upload fails, it is served from the local disk, so queries also work with a
// read-only bucket.
//
// The entry point is Ensurer.Ensure, which package reader calls.
//
// A manifest is the versioned list of a tenant's blocks and series deletions in the bucket.
package indexbuild

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/admission"
)

const (
	// maxBuilds is the maximum number of concurrent series index builds. Each build uses one CPU
	// core, and memory in proportion to the block's chunks and distinct label values.
	maxBuilds = 2
	// jobTimeout limits the duration of one job in case the bucket hangs. It is long because the
	// TSDB index of a block with 10 million series is about 5 GB.
	jobTimeout = time.Hour
	// annotateTimeout limits the time for recording the sizes of a series index in the manifest. If
	// recording fails, a later query finds the sizes in the bucket.
	annotateTimeout = 30 * time.Second
	// corruptRetryDelay is how long Ensure returns the cached error for a block with a corrupt TSDB
	// index before it reads the index again.
	corruptRetryDelay = 10 * time.Minute
)

// Config specifies the local disk space that an Ensurer uses to build index files for blocks. The
// fields are set by the calling code and are not operator settings.
type Config struct {
	// Dir is a directory for the exclusive use of the Ensurer, which deletes its contents. It holds
	// the TSDB index and series index of each running build, and series indexes whose upload
	// failed.
	Dir string
	// ReserveBytes is the space to leave free for other writers on the volume of Dir. Zero means
	// 256 MiB.
	ReserveBytes int64
	// KeepBytes limits the total size of the series indexes that stay in Dir because their upload
	// failed. Zero means 2 GiB.
	KeepBytes int64
}

// Annotator updates a tenant's manifest with the size of a block's series index file. It is implemented
// by manifest.Owner.
type Annotator interface {
	Annotate(ctx context.Context, tenant string, annotations ...manifest.Annotation) error
}

// Ensurer builds a series index on demand for blocks that lack one. A series index is an additional
// index file, laid out for reading from object storage. An Ensurer is safe for concurrent use. Its
// Ensure method starts background goroutines, and Close stops them.
type Ensurer struct {
	cfg       Config
	bkt       bucket.Bucket
	annotator Annotator
	now       func() time.Time
	log       *slog.Logger
	metrics   *metrics
	builds    *admission.Semaphore

	ctx      context.Context //nolint:containedctx // Builds outlive their queries. Canceled by Close.
	cancel   context.CancelFunc
	wg       sync.WaitGroup // Tracks all background goroutines.
	clearDir func() error   // Deletes Dir on the first call only.

	mu     sync.Mutex
	closed bool
	jobs   map[blockKey]*job
	// kept holds the series indexes that are in Dir because their upload failed, by object key.
	kept map[string]block.SeriesIndex
}

type blockKey struct {
	tenant string
	id     ulid.ULID
}

// job finds or builds the series index of one block. Concurrent Ensure calls for the block share
// one job.
type job struct {
	waiters int
	done    chan struct{}
	index   block.SeriesIndex // index and err are valid once done is closed.
	err     error
	retryAt time.Time // If the block is corrupt, the time at which the cached error expires.
}

// New returns an Ensurer, which builds missing series index files for the blocks in bkt. The
// annotator argument may be nil. New does not access the bucket or the disk.
func New(
	cfg Config, bkt bucket.Bucket, annotator Annotator, now func() time.Time, log *slog.Logger,
	reg prometheus.Registerer,
) *Ensurer {
	if cfg.ReserveBytes == 0 {
		cfg.ReserveBytes = 256 << 20
	}
	if cfg.KeepBytes == 0 {
		cfg.KeepBytes = 2 << 30
	}
	m := &Ensurer{
		cfg:       cfg,
		bkt:       bkt,
		annotator: annotator,
		now:       now,
		log:       log,
		metrics:   newMetrics(reg),
		builds:    admission.New(admission.Config{Capacity: maxBuilds}),
		jobs:      map[blockKey]*job{},
		kept:      map[string]block.SeriesIndex{},
	}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.clearDir = sync.OnceValue(func() error { return os.RemoveAll(cfg.Dir) })
	return m
}

// Close cancels all jobs, waits for them to exit and deletes the local directory. Later calls to
// Ensure fail.
func (m *Ensurer) Close() error {
	m.mu.Lock()
	m.closed = true
	m.mu.Unlock()
	m.cancel()
	m.wg.Wait()
	return os.RemoveAll(m.cfg.Dir)
}

// Ensure builds and uploads a series index (the file that queries use to look up series) for block
// b, unless a usable one exists. It returns the size information that readers need. If the upload
// fails, the index stays on the local disk for now and must be read through m.Bucket().
//
// If the manifest entry b lists a series index, read that index first. Call Ensure only if the read
// fails, because Ensure does not reuse the listed index.
//
// The error is errkind.Corrupt if the block's TSDB index is corrupt, and errkind.Unavailable if the
// bucket fails or the disk is full. It wraps bucket.ErrNotFound if the block was deleted.
func (m *Ensurer) Ensure(ctx context.Context, tenant string, b manifest.Block) (block.SeriesIndex, error) {
	// Concurrent callers share one build per block, and at most maxBuilds builds run at a time.
	j, err := m.join(blockKey{tenant, b.ULID}, b)
	if err != nil {
		return block.SeriesIndex{}, err
	}

	select {
	case <-j.done:
		return j.index, j.err
	case <-ctx.Done():
		// A running build continues, because the next query will need it.
		m.mu.Lock()
		defer m.mu.Unlock()
		j.waiters--
		return block.SeriesIndex{}, fmt.Errorf(
			"interrupted while waiting for the index of block %s of tenant %s to be loaded or built: %w",
			b.ULID, tenant, ctx.Err())
	}
}

// join returns the background job that finds or builds the series index of block b, and starts the
// job if there is none. It counts the caller as waiting for that job.
func (m *Ensurer) join(key blockKey, b manifest.Block) (*job, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return nil, errkind.New(errkind.Unavailable,
			"cannot build the index of block %s of tenant %s: shutting down", key.id, key.tenant)
	}

	maps.DeleteFunc(m.jobs, func(_ blockKey, j *job) bool { return !j.retryAt.IsZero() && !m.now().Before(j.retryAt) })
	j := m.jobs[key]
	if j == nil {
		j = &job{done: make(chan struct{})}
		m.jobs[key] = j
		m.wg.Go(func() { m.run(key, b, j) })
	}
	j.waiters++
	return j, nil
}

// run finds or builds the series index of block b and passes the result to the callers that wait for
// job j. It then records the size of the index in the tenant's manifest.
func (m *Ensurer) run(key blockKey, b manifest.Block, j *job) {
	ctx, cancel := context.WithTimeout(m.ctx, jobTimeout)
	defer cancel()
	s, err := m.ensure(ctx, key, b, j)
	if err != nil {
		err = fmt.Errorf("failed to find or build the series index (an extra index file for queries) of block %s of "+
			"tenant %s: %w", key.id, key.tenant, err)
	}

	m.mu.Lock()
	if errkind.Of(err) == errkind.Corrupt {
		m.log.Warn("block index is corrupt", "tenant", key.tenant, "block", key.id, "err", err)
		j.retryAt = m.now().Add(corruptRetryDelay)
	} else if m.jobs[key] == j {
		delete(m.jobs, key)
	}
	_, kept := m.kept[indexKey(key)]
	m.mu.Unlock()

	j.index, j.err = s, err
	close(j.done)
	if err != nil || kept || m.annotator == nil {
		return
	}

	ctx, cancel = context.WithTimeout(m.ctx, annotateTimeout)
	defer cancel()
	annotation := manifest.Annotation{ULID: key.id, SeriesIndexBytes: s.Bytes, DirectoryBytes: s.DirectoryBytes}
	if err := m.annotator.Annotate(ctx, key.tenant, annotation); err != nil && m.ctx.Err() == nil {
		m.log.Warn("failed to record the size of a block's series index in the tenant's manifest (block list)",
			"tenant", key.tenant, "block", key.id, "err", err)
	}
}

func indexKey(key blockKey) string { return block.Key(key.tenant, key.id, block.SeriesIndexName) }

// ensure makes sure that block b has a usable series index, the index file that queries read from
// object storage. It looks in the bucket first and on the local disk second, and builds the file if
// neither has it. If the file exists only locally, ensure tries to upload it.
func (m *Ensurer) ensure(ctx context.Context, key blockKey, b manifest.Block, j *job) (s block.SeriesIndex, err error) {
	o, err := m.listObjects(ctx, key)
	if err != nil {
		return s, err
	}

	name, rejected := indexKey(key), block.SeriesIndex{Bytes: b.SeriesIndexBytes, DirectoryBytes: b.DirectoryBytes}
	s, _, err = block.OpenSeriesIndex(ctx, m.bkt, key.tenant, b, o.segments)
	switch {
	case err == nil && s != rejected:
		m.metrics.ensured.WithLabelValues("found").Inc()
		return s, m.removeKept(name)
	case err != nil && !errors.Is(err, block.ErrNoSeriesIndex):
		return s, err
	}

	m.mu.Lock()
	s, kept := m.kept[name]
	m.mu.Unlock()
	if _, statErr := os.Stat(m.path(name)); !kept || s == rejected || statErr != nil {
		if err = m.removeKept(name); err == nil {
			s, err = m.build(ctx, key, b, o, j)
		}
		if err != nil {
			return s, err
		}
	}
	return s, m.uploadOrKeep(ctx, name, s)
}

type metrics struct {
	ensured        *prometheus.CounterVec
	uploadFailures prometheus.Counter
	kept           prometheus.Gauge
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	m := &metrics{
		ensured: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_seriesindex_lookups_total",
			Help: `Total number of attempts to find or build a block's series index (an extra index file that ` +
				`queries need), by outcome: found, built, corrupt or failed.`,
		}, []string{"outcome"}),
		uploadFailures: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_seriesindex_upload_failures_total",
			Help: "Total number of failed uploads of the extra index files that queries build for blocks.",
		}),
		kept: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_seriesindex_pending_upload_bytes",
			Help: "Size in bytes of the extra index files that queries built for blocks and that remain on the local " +
				"disk because their upload failed.",
		}),
	}
	for _, o := range []string{"found", "built", "corrupt", "failed"} {
		m.ensured.WithLabelValues(o)
	}
	return m
}
