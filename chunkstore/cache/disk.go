package cache

import (
	"context"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/settings/bytesize"
)

const (
	// By default, the disk cache size is the smaller of autoDiskBytes and 1/autoDiskDivisor of the
	// volume's free space at startup.
	autoDiskBytes   = 10 << 30
	autoDiskDivisor = 5
	// minDiskBytes is the minimum disk cache size. A smaller cache would evict data before it is
	// read again.
	minDiskBytes = 16 << 20
	// The disk cache leaves defaultMinFreeBytes of its volume free, or 1/minFreeDivisor of the
	// volume if that is less. It thereby releases space before an ingester on the same volume has
	// to stop writing.
	defaultMinFreeBytes = 5 << 30
	minFreeDivisor      = 16
	// watchInterval is how often the free space of the volume is checked.
	watchInterval = time.Minute
	// After maxFailures consecutive disk errors, the cache is disabled for disableDuration. A
	// failing disk often takes a long time to return each error.
	maxFailures     = 3
	disableDuration = time.Minute
	// diskTimeout is how long a query or Close waits for the disk before treating it as hung. A
	// disk that is only busy responds faster.
	diskTimeout = 5 * time.Second
)

// AutoDiskBytes is the value of DiskConfig.MaxBytes that derives the cache size from the free space
// of the volume.
const AutoDiskBytes = -1

// DiskConfig configures the disk cache.
type DiskConfig struct {
	// Dir is the cache directory. If it is empty, the process uses a default location.
	Dir string `yaml:"dir"`
	// MaxBytes is the maximum size of the cache. 0 disables the cache, and AutoDiskBytes derives
	// the size from the volume's free space.
	MaxBytes int64 `yaml:"max_bytes"`
}

// RegisterFlags registers the flags and sets the defaults.
func (c *DiskConfig) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.Dir, "chunkstore.disk-cache.dir", "",
		"Directory on a local disk for caching byte ranges read from the bucket. If empty, chunkstore/cache in "+
			"-data-dir is used. Only one process can use the directory at a time. It is safe to delete while no "+
			"process uses it.")
	bytesize.Var(f, &c.MaxBytes, "chunkstore.disk-cache.max-bytes", AutoDiskBytes,
		"Maximum size of the disk cache in bytes. 0 disables the cache. -1 means 20% of the free disk space at "+
			"startup, up to 10 GiB. With the filesystem backend, -1 disables the cache.")
}

// Validate returns an error if MaxBytes is invalid.
func (c *DiskConfig) Validate() error {
	if c.MaxBytes < AutoDiskBytes || c.MaxBytes > 0 && c.MaxBytes < minDiskBytes {
		return fmt.Errorf("chunkstore.disk_cache.max_bytes is %d: must be 0 (disabled), %d (automatic), or at least %d",
			c.MaxBytes, AutoDiskBytes, minDiskBytes)
	}
	return nil
}

// Disk caches byte ranges of bucket objects on a local disk, up to a size limit. Its content
// survives restarts and crashes, and every read verifies a checksum. Disk is safe for concurrent
// use.
//
// Reads and writes never return errors. If the disk is full, corrupt or missing, or the cache is
// still loading, reads are cache misses. The methods block on disk I/O, so the Ranges type calls
// them with a timeout (see runWithTimeout).
//
// Objects are divided into parts of partBytes bytes. Each cached part has one file, to which byte
// ranges (extents) are appended. Files are evicted with the same policy as in the Memory cache, so
// a large scan does not evict frequently read data. BenchmarkDiskHitRate measures the hit rates.
type Disk struct {
	dir     string
	minFree int64
	env     diskEnv
	log     *slog.Logger
	metrics *diskMetrics
	buffers sync.Pool // of *[recordHeader + granule]byte

	lock   *os.File
	cancel context.CancelFunc
	loaded chan struct{}  // closed once files is populated
	wg     sync.WaitGroup // tracks the goroutine started by OpenDisk; Close waits for it

	files *Memory[fileKey, *partFile]

	failures      atomic.Int32 // number of consecutive disk errors
	disabledUntil atomic.Int64 // end of the period in which the cache is disabled, in Unix nanoseconds
	hanging       atomic.Int32 // number of running disk operations that have exceeded diskTimeout

	writeMu sync.Mutex  // held while files are written, created or evicted; must be acquired before other locks
	evicted []*partFile // evicted files that are not yet removed from disk
	full    bool        // true if the volume was full at the last attempt to create a file
	closed  bool
}

// diskEnv abstracts file system access so that tests can simulate faulty disks.
type diskEnv struct {
	open func(path string, flag int) (fileHandle, error)
	// volume returns the free space and total size, in bytes, of the volume that holds dir.
	volume func(dir string) (free, size int64, err error)
	// minFreeBytes is the free space that other users of the volume need.
	minFreeBytes int64
}

// fileHandle is the subset of *os.File that the disk cache uses.
type fileHandle interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Truncate(size int64) error
}

func realDisk() diskEnv {
	open := func(path string, flag int) (fileHandle, error) { return os.OpenFile(path, flag, 0o644) }
	return diskEnv{open: open, volume: fsutil.Space}
}

// OpenDisk opens the disk cache in cfg.Dir, creating the directory if necessary. It returns
// ErrLocked if another process uses the directory. cfg.MaxBytes must not be 0, and the caller must
// close the cache.
//
// Existing cache files are listed in the background. Until that has finished, reads miss and writes
// are dropped.
//
// minFreeBytes is the free space that other users of the volume need. Regardless of this value, the
// cache leaves 5 GiB free, or 1/16 of a volume smaller than 80 GiB.
func OpenDisk(cfg DiskConfig, minFreeBytes int64, log *slog.Logger, reg prometheus.Registerer) (*Disk, error) {
	env := realDisk()
	env.minFreeBytes = minFreeBytes
	return openDisk(cfg, log, reg, env)
}

func openDisk(cfg DiskConfig, log *slog.Logger, reg prometheus.Registerer, env diskEnv) (*Disk, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.MaxBytes == 0 {
		return nil, errors.New("open disk cache: max_bytes must not be 0")
	}

	if err := os.MkdirAll(cfg.Dir, 0o755); err != nil {
		return nil, fmt.Errorf("open disk cache: %w", err)
	}
	free, _, err := env.volume(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("open disk cache: get free space of %s: %w", cfg.Dir, err)
	}
	lock, err := lockDir(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("open disk cache: %w", err)
	}

	d := &Disk{
		dir: cfg.Dir, minFree: env.minFreeBytes, env: env, log: log, lock: lock, loaded: make(chan struct{}),
		buffers: sync.Pool{New: func() any { return new([recordHeader + maxExtentBytes]byte) }},
	}
	d.metrics = newDiskMetrics(reg, d.disabled)
	ctx, cancel := context.WithCancel(context.Background())
	d.cancel = cancel
	d.wg.Go(func() { d.run(ctx, cfg.MaxBytes, free) })
	return d, nil
}

// lockDir takes an exclusive lock on dir. The lock is released when the returned file is closed or
// the process exits.
func lockDir(dir string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, fmt.Errorf("%s: %w: stop that process or set a different -chunkstore.disk-cache.dir",
				dir, ErrLocked)
		}
		return nil, fmt.Errorf("lock %s: %w", dir, err)
	}
	return f, nil
}

// Loaded returns a channel that is closed once the cache files written before this process started
// are available for reading.
func (d *Disk) Loaded() <-chan struct{} { return d.loaded }

// Close releases the cache directory. Concurrent and later reads are cache misses. If the disk
// hangs, Close returns an error, and the directory may stay locked until the process exits.
func (d *Disk) Close() error {
	d.cancel()
	d.disabledUntil.Store(math.MaxInt64)
	var err error
	if d.hanging.Load() > 0 || !d.runWithTimeout(func(func()) { err = d.close() }) {
		return fmt.Errorf("close disk cache %s: the disk is not responding", d.dir)
	}
	return err
}

func (d *Disk) close() error {
	d.wg.Wait()
	d.writeMu.Lock()
	defer d.writeMu.Unlock()
	if d.closed {
		return nil
	}
	d.closed = true
	return d.lock.Close()
}

// run is the background loop of the disk cache. It first loads the cache files that are already on
// disk. It then periodically shrinks the cache if the volume is low on free space, until ctx is
// canceled.
func (d *Disk) run(ctx context.Context, maxBytes, free int64) {
	d.load(ctx, maxBytes, free)

	for range service.Ticks(ctx, service.Schedule{Interval: watchInterval}) {
		d.shrink()
	}
}

// load initializes the disk cache from the files that are already in its directory, using their
// modification times as the LRU order. It evicts the oldest files if the total size exceeds
// maxBytes. If ctx is canceled, load stops early and the cache starts empty.
func (d *Disk) load(ctx context.Context, maxBytes, free int64) {
	d.writeMu.Lock()
	defer d.writeMu.Unlock()
	defer close(d.loaded)

	entries, err := os.ReadDir(d.dir)
	if err != nil {
		d.recordFailure("list", err)
	}

	var found []fs.FileInfo
	for _, e := range entries {
		if ctx.Err() != nil {
			found = nil
			break
		}
		info, err := e.Info()
		if err == nil && info.Mode().IsRegular() && isPartFile(e.Name()) {
			found = append(found, info)
			free += info.Size()
		}
	}

	slices.SortFunc(found, func(a, b fs.FileInfo) int { return a.ModTime().Compare(b.ModTime()) })
	if maxBytes == AutoDiskBytes {
		maxBytes = max(min(autoDiskBytes, free/autoDiskDivisor), minDiskBytes)
	}
	d.metrics.limit.Set(float64(maxBytes))
	d.files = NewMemory[fileKey]("disk", maxBytes, func(f *partFile) int64 { return f.weight(maxBytes) }, nil)
	d.files.onRemove = func(f *partFile) { d.evicted = append(d.evicted, f) }

	for _, info := range found {
		var key fileKey
		_, _ = hex.Decode(key[:], []byte(info.Name()[:2*len(key)])) // isPartFile has validated the name.
		d.files.put(key, &partFile{key: key, size: info.Size()})
	}
	d.removeEvicted()
}

// shrink evicts files if the volume is low on free space.
func (d *Disk) shrink() {
	d.writeMu.Lock()
	defer d.writeMu.Unlock()
	d.makeRoom(0)
}

// makeRoom evicts files until the volume has room for n more bytes, and reports whether it
// succeeded. The caller must hold writeMu.
func (d *Disk) makeRoom(n int64) bool {
	for {
		free, size, err := d.env.volume(d.dir)
		if err != nil || free-n >= max(d.minFree, min(defaultMinFreeBytes, size/minFreeDivisor)) {
			return true
		}
		if !d.files.evictOne() {
			return false
		}
		d.removeEvicted()
	}
}

// removeEvicted deletes the evicted files from disk. The caller must hold writeMu.
func (d *Disk) removeEvicted() {
	for _, f := range d.evicted {
		d.metrics.evicted.Inc()
		if err := os.Remove(d.path(f)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			d.recordFailure("remove", err)
		}
	}
	d.evicted = d.evicted[:0]
	d.metrics.used.Set(float64(d.files.Bytes()))
}

// disabled reports whether the cache is bypassed because the disk hangs, has failed recently, or
// the cache is closed.
func (d *Disk) disabled() bool {
	return d.hanging.Load() > 0 || time.Now().UnixNano() < d.disabledUntil.Load()
}

// disableTemporarily turns the disk cache off for disableDuration, so that reads go directly to the
// bucket.
func (d *Disk) disableTemporarily() {
	old, until := d.disabledUntil.Load(), time.Now().Add(disableDuration).UnixNano()
	if old < until { // A later deadline means that the cache is closed.
		d.disabledUntil.CompareAndSwap(old, until)
	}
}

// runWithTimeout runs the disk operation op in a goroutine and reports whether it finished within
// diskTimeout. op can restart the timeout by calling progress().
//
// After a timeout, op keeps running, so the caller must not reuse the memory that op accesses. The
// disk cache stays disabled while op runs, and for disableDuration afterwards.
//
// A panic in op is logged, and is raised again in the caller unless the timeout has expired.
func (d *Disk) runWithTimeout(op func(progress func())) bool {
	done, late := make(chan struct{}), make(chan struct{})
	timer := time.AfterFunc(diskTimeout, func() {
		defer close(late)
		if d.hanging.Add(1) == 1 {
			d.log.Warn("disk cache is not responding; reading from the bucket until it recovers", "dir", d.dir)
		}
	})

	var panicked any
	go func() {
		defer close(done)
		defer func() {
			if panicked = recover(); panicked != nil {
				d.log.Error("disk cache operation panicked", "dir", d.dir, "panic", panicked,
					"stack", string(debug.Stack()))
			}
			if !timer.Stop() {
				<-late
				d.disableTemporarily()
				d.hanging.Add(-1)
			}
		}()
		op(func() {
			if timer.Stop() {
				timer.Reset(diskTimeout)
			}
		})
	}()

	select {
	case <-done:
		if panicked != nil {
			panic(panicked)
		}
		return true
	case <-late:
		return false
	}
}

// recordFailure counts a failed disk operation. After maxFailures consecutive failures, it
// temporarily disables the cache.
func (d *Disk) recordFailure(operation string, err error) {
	d.metrics.failures.WithLabelValues(operation).Inc()
	if d.failures.Add(1) >= maxFailures {
		d.disableTemporarily()
		d.log.Warn("disk cache disabled for one minute after repeated failures; reading from the bucket",
			"operation", operation, "err", err)
	}
}

// ready reports whether the cache is loaded and not disabled.
func (d *Disk) ready() bool {
	select {
	case <-d.loaded:
		return !d.disabled()
	default:
		return false
	}
}

// Write stores a byte range of a bucket object in the disk cache, on a best-effort basis. The range
// starts at offset off in the object. Write splits the data into pieces and calls the progress
// function after each piece. Concurrent calls take turns, one piece at a time.
func (d *Disk) Write(obj Object, off int64, data []byte, progress func()) {
	if !d.ready() {
		d.metrics.dropped.Add(float64(len(data)))
		return
	}

	for len(data) > 0 {
		n := min(int64(len(data)), partBytes-off%partBytes)
		if !d.writePart(obj, off, data[:n]) {
			d.metrics.dropped.Add(float64(len(data)))
			return
		}
		off, data = off+n, data[n:]
		progress()
	}
}

// writePart caches data, which must lie within one of the fixed-size parts (see partBytes) into
// which obj is divided. It returns false if the cache is disabled or the volume is full.
func (d *Disk) writePart(obj Object, off int64, data []byte) bool {
	d.writeMu.Lock()
	defer d.writeMu.Unlock()
	if d.disabled() {
		return false
	}

	key, flags, operation := newFileKey(obj, off), os.O_RDWR, "open"
	f, ok := d.files.find(key)
	if ok && f.weight(0) > maxFileWeight {
		d.files.Discard(key)
		d.removeEvicted()
		ok = false
	}
	if !ok {
		full := d.full
		if d.full = !d.makeRoom(partBytes); d.full {
			if !full {
				d.log.Warn("disk cache volume is nearly full; new data is not cached", "dir", d.dir)
			}
			return false
		}
		f = &partFile{key: key, extents: []extent{}}
		flags, operation = os.O_RDWR|os.O_CREATE|os.O_TRUNC, "create"
	}

	file, err := d.env.open(d.path(f), flags)
	if err != nil {
		d.recordFailure(operation, err)
		return true
	}
	defer file.Close()
	if err := d.append(file, f, off%partBytes, data); err != nil {
		// Truncate the partial record so that the next record replaces it.
		d.recordFailure("write", errors.Join(err, file.Truncate(f.size)))
	} else {
		d.failures.Store(0)
	}

	if ok {
		d.files.UpdateSize(key)
	} else {
		d.files.put(key, f)
	}
	d.removeEvicted()
	return true
}

// append writes data to the cache file f, skipping the byte ranges that the file already has. Each
// cache file covers one part of a bucket object, and the offset "off" is relative to the start of
// that part. The caller must hold writeMu.
func (d *Disk) append(file fileHandle, f *partFile, off int64, data []byte) error {
	//nolint:forcetypeassert // the pool holds nothing else
	buf := d.buffers.Get().(*[recordHeader + maxExtentBytes]byte)
	defer d.buffers.Put(buf)

	extents := f.loadExtents(file)
	for len(data) > 0 {
		n := min(int64(len(data)), maxExtentBytes-off%maxExtentBytes)
		if x, length := covering(extents, off, n); x == nil || length < n {
			packed, x := appendRecord(buf[:0], off, data[:n])
			if _, err := file.WriteAt(packed, f.size); err != nil {
				return err
			}
			x.at += f.size
			extents = append(extents, x)
			f.mu.Lock()
			f.extents, f.size = extents, f.size+int64(len(packed))
			f.mu.Unlock()
			d.metrics.written.Add(float64(n))
		}
		off, data = off+n, data[n:]
	}
	return nil
}

// Drop deletes every cache file that holds part of the byte range s of the object obj. Call it if
// data read from the cache turns out to be corrupt.
func (d *Disk) Drop(obj Object, s Span) {
	if !d.ready() {
		return
	}

	d.writeMu.Lock()
	defer d.writeMu.Unlock()
	for at := s.Offset - s.Offset%partBytes; at < s.end() && !d.closed; at += partBytes {
		d.files.Discard(newFileKey(obj, at))
	}
	d.removeEvicted()
}
