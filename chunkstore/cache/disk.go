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

	"github.com/duramendb/duramen/internal/bytesize"
	"github.com/duramendb/duramen/internal/fsutil"
)

const (
	// autoDiskBytes is the most that the disk cache takes by default, and autoDiskShare, one in so many, the part of the free
	// space of its volume at start.
	autoDiskBytes = 10 << 30
	autoDiskShare = 5
	// minDiskBytes is the least disk cache: below it nothing stays long enough to be found again.
	minDiskBytes = 16 << 20
	// defaultMinFreeBytes, or minFreeShare of a small volume, one in so many, is what the cache leaves free. It gives way
	// before an ingester on the same volume stops writing.
	defaultMinFreeBytes = 5 << 30
	minFreeShare        = 16
	// watchInterval is how often the free space of the volume is checked.
	watchInterval = time.Minute
	// maxFailures in a row turn the cache off for offTime: a dying disk often takes long to say no.
	maxFailures = 3
	offTime     = time.Minute
	// patience is how long a query waits for the disk, and Close. One that is merely busy needs less.
	patience = 5 * time.Second
)

// AutoDiskBytes as MaxBytes means a share of the volume.
const AutoDiskBytes = -1

// DiskConfig holds what an operator may set of the disk cache.
type DiskConfig struct {
	// Dir is where it lies; empty means a place that the process chooses.
	Dir string `yaml:"dir"`
	// MaxBytes is the most it takes; 0 is no disk cache, AutoDiskBytes a share of the volume.
	MaxBytes int64 `yaml:"max_bytes"`

	// MinFreeBytes is what others on the volume need free; it is not for operators. The cache leaves at least 5 GiB, or a
	// sixteenth of a volume that is smaller than 80 GiB.
	MinFreeBytes int64 `yaml:"-"`
}

// RegisterFlags adds the settings to f with their defaults.
func (c *DiskConfig) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.Dir, "chunkstore.disk-cache.dir", "",
		"Directory on a local disk for ranges of objects that were read from the bucket. Empty means chunkstore/cache in "+
			"-data-dir. One process at a time uses it; it may be deleted while none does.")
	bytesize.Var(f, &c.MaxBytes, "chunkstore.disk-cache.max-bytes", AutoDiskBytes,
		"Most bytes that the disk cache takes. 0 means no disk cache. -1 means 10 GiB or a fifth of what is free on the "+
			"volume at start, whichever is less, and none when the bucket is on the filesystem itself. It gives way when "+
			"the volume runs full.")
}

// Validate says which setting is wrong and what would be right.
func (c *DiskConfig) Validate() error {
	if c.MaxBytes < AutoDiskBytes || c.MaxBytes > 0 && c.MaxBytes < minDiskBytes {
		return fmt.Errorf("chunkstore.disk_cache.max_bytes is %d: set 0 (none), %d (a share of the volume), or at least %d",
			c.MaxBytes, AutoDiskBytes, minDiskBytes)
	}
	return nil
}

// Disk keeps ranges of objects on local disk, within a number of bytes, over restarts and crashes. What lies there is
// checked by its CRC whenever it is read. It never fails a caller: a disk that is full, slow to open, damaged or gone
// means that bytes are not found. Its methods wait for the disk; Ranges bounds that by inTime. Safe for concurrent use.
//
// Each part of an object has a file, to which its extents are appended. Files leave as values of a Memory do, so that a large
// scan does not push out what is read often. docs/decisions/0022 has the hit rates.
type Disk struct {
	dir     string
	minFree int64
	env     diskEnv
	log     *slog.Logger
	metrics *diskMetrics
	buffers sync.Pool // of *[recordHeader + granule]byte

	lock   *os.File
	cancel context.CancelFunc
	loaded chan struct{}  // closed when files is there
	wg     sync.WaitGroup // of the goroutine that OpenDisk starts; Close waits for it

	files *Memory[fileKey, *partFile]

	failures atomic.Int32 // in a row
	offUntil atomic.Int64 // Unix time in nanoseconds
	hanging  atomic.Int32 // uses of the disk that have not ended within patience

	writing sync.Mutex  // held while files are written to, created or evicted; it is taken before other locks
	evicted []*partFile // that are still to be removed
	full    bool        // the volume was, when a file was to be created
	closed  bool
}

// diskEnv is the disk, for tests that need bad ones.
type diskEnv struct {
	open func(path string, flag int) (fileHandle, error)
	// volume returns the bytes that may still be written to the volume of dir, and its size.
	volume func(dir string) (free, size int64, err error)
}

// fileHandle is what the cache does with an open file.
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

// OpenDisk locks cfg.Dir, which it creates when missing, and returns the cache that lies there. The names of its files are read
// in the background; until then nothing is found or kept. cfg.MaxBytes is not 0. Close the cache.
//
// ErrLocked when another process uses the directory.
func OpenDisk(cfg DiskConfig, log *slog.Logger, reg prometheus.Registerer) (*Disk, error) {
	return openDisk(cfg, log, reg, realDisk())
}

func openDisk(cfg DiskConfig, log *slog.Logger, reg prometheus.Registerer, env diskEnv) (*Disk, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.MaxBytes == 0 {
		return nil, errors.New("open disk cache: it has no bytes")
	}
	if err := os.MkdirAll(cfg.Dir, 0o755); err != nil {
		return nil, fmt.Errorf("open disk cache: %w", err)
	}
	free, _, err := env.volume(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("open disk cache: free space of %s: %w", cfg.Dir, err)
	}
	lock, err := lockDir(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("open disk cache: %w", err)
	}
	d := &Disk{
		dir: cfg.Dir, minFree: cfg.MinFreeBytes, env: env, log: log, lock: lock, loaded: make(chan struct{}),
		buffers: sync.Pool{New: func() any { return new([recordHeader + granule]byte) }},
	}
	d.metrics = newDiskMetrics(reg, d.off)
	ctx, cancel := context.WithCancel(context.Background())
	d.cancel = cancel
	d.wg.Go(func() { d.run(ctx, cfg.MaxBytes, free) })
	return d, nil
}

// lockDir locks the directory for as long as the file is open. The lock ends with the process, however that ends.
func lockDir(dir string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, fmt.Errorf("%s: %w: stop it, or set another -chunkstore.disk-cache.dir", dir, ErrLocked)
		}
		return nil, fmt.Errorf("lock %s: %w", dir, err)
	}
	return f, nil
}

// Loaded is closed when what was there at the start can be found.
func (d *Disk) Loaded() <-chan struct{} { return d.loaded }

// Close ends the use of the directory. Reads that run meanwhile, and later ones, find nothing. It is an error when the disk hangs; then
// the directory is in use until the process ends.
func (d *Disk) Close() error {
	d.cancel()
	d.offUntil.Store(math.MaxInt64)
	var err error
	if d.hanging.Load() > 0 || !d.inTime(func(func()) { err = d.close() }) {
		return fmt.Errorf("close disk cache %s: the disk does not answer", d.dir)
	}
	return err
}

func (d *Disk) close() error {
	d.wg.Wait()
	d.writing.Lock()
	defer d.writing.Unlock()
	if d.closed {
		return nil
	}
	d.closed = true
	return d.lock.Close()
}

// run finds what is there, then watches the volume until the cache is closed.
func (d *Disk) run(ctx context.Context, maxBytes, free int64) {
	d.load(ctx, maxBytes, free)
	ticker := time.NewTicker(watchInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			d.shrink()
		case <-ctx.Done():
			return
		}
	}
}

// load lists the files, those that were written last as the most recently used, and removes what is too much for a cache that was
// made smaller, and the files of former formats. When ctx ends it finds nothing, and removes nothing more.
func (d *Disk) load(ctx context.Context, maxBytes, free int64) {
	d.writing.Lock()
	defer d.writing.Unlock()
	defer close(d.loaded)
	entries, err := os.ReadDir(d.dir)
	if err != nil {
		d.failed("list", err)
	}
	var found []fs.FileInfo
	for _, e := range entries {
		if ctx.Err() != nil {
			found = nil
			break
		}
		info, err := e.Info()
		if err != nil || !info.Mode().IsRegular() {
			continue
		}
		if isPartFile(e.Name()) {
			found = append(found, info)
		} else if !isFormerFile(e.Name()) {
			continue
		} else if err := os.Remove(filepath.Join(d.dir, e.Name())); err != nil {
			d.failed("remove", err)
			continue
		}
		free += info.Size()
	}
	slices.SortFunc(found, func(a, b fs.FileInfo) int { return a.ModTime().Compare(b.ModTime()) })
	if maxBytes == AutoDiskBytes {
		maxBytes = max(min(autoDiskBytes, free/autoDiskShare), minDiskBytes)
	}
	d.metrics.limit.Set(float64(maxBytes))
	d.files = NewMemory[fileKey]("disk", maxBytes, func(f *partFile) int64 { return f.weight(maxBytes) }, nil)
	d.files.dropped = func(f *partFile) { d.evicted = append(d.evicted, f) }
	for _, info := range found {
		var key fileKey
		_, _ = hex.Decode(key[:], []byte(info.Name()[:2*len(key)])) // isPartFile has seen that it can
		d.files.put(key, &partFile{key: key, size: info.Size()})
	}
	d.clean()
}

// shrink makes the cache smaller when the volume runs full.
func (d *Disk) shrink() {
	d.writing.Lock()
	defer d.writing.Unlock()
	d.makeRoom(0)
}

// makeRoom removes files until n bytes may be written, and reports whether they may. writing is held.
func (d *Disk) makeRoom(n int64) bool {
	for {
		free, size, err := d.env.volume(d.dir)
		if err != nil || free-n >= max(d.minFree, min(defaultMinFreeBytes, size/minFreeShare)) {
			return true
		}
		if !d.files.evictOne() {
			return false
		}
		d.clean()
	}
}

// clean removes the files that were evicted. writing is held.
func (d *Disk) clean() {
	for _, f := range d.evicted {
		d.metrics.evicted.Inc()
		if err := os.Remove(d.path(f)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			d.failed("remove", err)
		}
	}
	d.evicted = d.evicted[:0]
	d.metrics.used.Set(float64(d.files.Bytes()))
}

// off reports whether the disk is left alone at the moment.
func (d *Disk) off() bool { return d.hanging.Load() > 0 || time.Now().UnixNano() < d.offUntil.Load() }

// rest leaves the disk alone for offTime.
func (d *Disk) rest() {
	old, until := d.offUntil.Load(), time.Now().Add(offTime).UnixNano()
	if old < until { // else the cache is closed
		d.offUntil.CompareAndSwap(old, until)
	}
}

// inTime calls use, which waits for the disk, and reports whether it has ended within patience, counted anew whenever it calls
// goesOn. If not, use keeps what it was given until the disk answers, and the disk is left alone until then and for offTime more.
// A panic of use is logged, and passed on to a caller who still waits.
func (d *Disk) inTime(use func(goesOn func())) bool {
	done, late := make(chan struct{}), make(chan struct{})
	timer := time.AfterFunc(patience, func() {
		defer close(late)
		if d.hanging.Add(1) == 1 {
			d.log.Warn("the disk of the disk cache does not answer, reading from the bucket until it does", "dir", d.dir)
		}
	})
	var panicked any
	go func() {
		defer close(done)
		defer func() {
			if panicked = recover(); panicked != nil {
				d.log.Error("use of the disk cache panicked", "dir", d.dir, "panic", panicked, "stack", string(debug.Stack()))
			}
			if !timer.Stop() {
				<-late
				d.rest()
				d.hanging.Add(-1)
			}
		}()
		use(func() {
			if timer.Stop() {
				timer.Reset(patience)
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

// failed notes that the disk refused an operation.
func (d *Disk) failed(operation string, err error) {
	d.metrics.failures.WithLabelValues(operation).Inc()
	if d.failures.Add(1) >= maxFailures {
		d.rest()
		d.log.Warn("disk cache fails again and again, reading from the bucket for a minute", "operation", operation, "err", err)
	}
}

// ready reports whether the cache can be used at the moment.
func (d *Disk) ready() bool {
	select {
	case <-d.loaded:
		return !d.off()
	default:
		return false
	}
}

// Write keeps data, the bytes of obj at offset off, or does not. Writers take turns; it calls goesOn after each of its own.
func (d *Disk) Write(obj Object, off int64, data []byte, goesOn func()) {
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
		goesOn()
	}
}

// writePart is Write for bytes of one part. It reports whether there is room for more.
func (d *Disk) writePart(obj Object, off int64, data []byte) bool {
	d.writing.Lock()
	defer d.writing.Unlock()
	if d.off() {
		return false
	}
	key, flags, operation := newFileKey(obj, off), os.O_RDWR, "open"
	f, ok := d.files.find(key)
	if ok && f.weight(0) > maxFileWeight {
		d.files.Discard(key)
		d.clean()
		ok = false
	}
	if !ok {
		full := d.full
		if d.full = !d.makeRoom(partBytes); d.full {
			if !full {
				d.log.Warn("the volume of the disk cache is nearly full; nothing more is kept there", "dir", d.dir)
			}
			return false
		}
		f = &partFile{key: key, extents: []extent{}}
		flags, operation = os.O_RDWR|os.O_CREATE|os.O_TRUNC, "create"
	}
	file, err := d.env.open(d.path(f), flags)
	if err != nil {
		d.failed(operation, err)
		return true
	}
	defer file.Close()
	if err := d.append(file, f, off%partBytes, data); err != nil {
		d.failed("write", errors.Join(err, file.Truncate(f.size))) // the next record takes the place of what was half written
	} else {
		d.failures.Store(0)
	}
	if ok {
		d.files.UpdateSize(key)
	} else {
		d.files.put(key, f)
	}
	d.clean()
	return true
}

// append writes what f lacks of data, which begins at off in the part. writing is held.
func (d *Disk) append(file fileHandle, f *partFile, off int64, data []byte) error {
	buf := d.buffers.Get().(*[recordHeader + granule]byte) //nolint:forcetypeassert // the pool holds nothing else
	defer d.buffers.Put(buf)
	extents := f.known(file)
	for len(data) > 0 {
		n := min(int64(len(data)), granule-off%granule)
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

// Drop forgets the bytes of obj in s, and some around them, which did not pass the reader's checks.
func (d *Disk) Drop(obj Object, s Span) {
	if !d.ready() {
		return
	}
	d.writing.Lock()
	defer d.writing.Unlock()
	for at := s.Offset - s.Offset%partBytes; at < s.end() && !d.closed; at += partBytes {
		d.files.Discard(newFileKey(obj, at))
	}
	d.clean()
}
