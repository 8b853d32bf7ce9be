package reader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/cache"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// BucketSource is a Source that reads blocks directly from object storage. It caches index data in
// memory, and downloaded byte ranges on disk. Each query reserves its memory from a shared pool.
//
// BucketSource is safe for concurrent use. It has no background goroutines. Goroutines that are
// started for a query have exited once the query's session is closed.
type BucketSource struct {
	cfg            Config
	bkt            bucket.Bucket
	indexes        IndexEnsurer
	ranges         *cache.Ranges
	pool           *memory.Pool
	limits         tenant.LimitsSource
	log            *slog.Logger
	metrics        *metrics
	dec            *seriesindex.Decoder
	directoryReads chan struct{} // Semaphore that limits concurrent directory reads.

	directories *cache.Memory[blockKey, *directory]
	pages       *cache.Memory[pageKey, *seriesindex.Page]

	// corruptIndexes records the blocks whose series index a query found corrupt or missing, so
	// that the index is rebuilt. It maps a blockKey to the block.SeriesIndex (the file sizes) of
	// the unusable index. The entry is removed after the rebuild.
	corruptIndexes sync.Map

	listWarnings rate.Sometimes // limits the log lines about corrupt time lists
}

// parallelDirectories limits how many blocks can have the directory of their index file
// (duramen.idx) read concurrently, across all queries. The directory is the section that describes
// the file's contents.
const parallelDirectories = defaultParallelBlocks

// blockKey identifies a block of a tenant.
type blockKey struct {
	tenant string
	id     ulid.ULID
}

// NewBucketSource returns a Source that reads blocks from bkt. If disk is nil, no disk cache is
// used. NewBucketSource does no I/O. The caller must call Close after all sessions are closed.
func NewBucketSource(
	cfg Config, bkt bucket.Bucket, indexes IndexEnsurer, disk *cache.Disk, pool *memory.Pool,
	limits tenant.LimitsSource, log *slog.Logger, reg prometheus.Registerer,
) (*BucketSource, error) {
	cfg.ParallelBlocks = cmp.Or(cfg.ParallelBlocks, defaultParallelBlocks)
	dec, err := seriesindex.NewDecoder()
	if err != nil {
		return nil, fmt.Errorf("create series index decoder: %w", err)
	}
	return &BucketSource{
		cfg: cfg, bkt: bkt, indexes: indexes, ranges: cache.NewRanges(bkt, disk, reg), pool: pool, limits: limits,
		log: log, metrics: newMetrics(reg), dec: dec, directoryReads: make(chan struct{}, parallelDirectories),
		directories: cache.NewMemory[blockKey]("directories", cfg.DirectoryCacheBytes, (*directory).Bytes, reg),
		pages:       cache.NewMemory[pageKey]("pages", cfg.PageCacheBytes, (*seriesindex.Page).Bytes, reg),

		listWarnings: rate.Sometimes{Interval: time.Minute},
	}, nil
}

// Close empties the in-memory caches of index data and releases the decoder that decompresses this
// data.
func (l *BucketSource) Close() error {
	l.directories.Purge()
	l.pages.Purge()
	l.dec.Close()
	return nil
}

// readObject reads the given byte ranges of a block's object. If fresh is true, it bypasses the
// cache. It retries a short response once, because the body may have been truncated in transit.
// Errors name the tenant, block and object.
func (p blockPages) readObject(
	ctx context.Context, obj cache.Object, spans []cache.Span, fresh bool,
) ([][]byte, error) {
	l := p.l
	read := l.ranges.Read
	if fresh {
		read = l.ranges.Refetch
	}

	out, err := read(ctx, obj, spans)
	if errors.Is(err, cache.ErrShort) {
		l.metrics.refetches.Inc()
		if out, err = l.ranges.Refetch(ctx, obj, spans); errors.Is(err, cache.ErrShort) {
			err = l.classifyShortRead(ctx, obj, err)
		}
	}
	if err != nil {
		return nil, p.failure(obj.Key, l.timeoutError(err))
	}
	return out, nil
}

// classifyShortRead determines why a read from the bucket returned too few bytes. If the stored
// object has the wrong size, the returned error wraps ErrCorrupt. If the size is correct or cannot
// be checked, the error does not wrap ErrCorrupt, because the response may just have been cut off.
// The returned error always wraps err.
func (l *BucketSource) classifyShortRead(ctx context.Context, obj cache.Object, err error) error {
	switch info, statErr := l.bkt.Stat(ctx, obj.Key); {
	case statErr != nil:
		return fmt.Errorf("%w (and %w)", err, statErr)
	case info.Size != obj.Size:
		return fmt.Errorf("%w: the object's size is %d bytes, expected %d: %w", ErrCorrupt, info.Size, obj.Size, err)
	default:
		return err
	}
}

// errTimeout is part of the error chain of a bucket read that timed out. The timeoutError function
// checks for it to avoid wrapping the same error twice.
var errTimeout = errors.New("did not respond in time to a read request")

// timeoutError adds the bucket's name to err if a bucket read timed out. It returns any other error
// unchanged, including a timeout while waiting for memory, which the bucket did not cause.
func (l *BucketSource) timeoutError(err error) error {
	if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, errTimeout) || errkind.Of(err) == errkind.Limited {
		return err
	}
	return fmt.Errorf("%s %w: %w", l.bkt.Name(), errTimeout, err)
}

// Session implements Source.
func (l *BucketSource) Session(tenant string, blocks []manifest.Block, mint, maxt int64) Session {
	return &session{&sessionState{l: l, tenant: tenant, mint: mint, maxt: maxt}, blocks}
}

// directory is the parsed table of contents of a block's series index, together with the key, size
// and version of the index object.
type directory struct {
	*seriesindex.Directory

	object cache.Object // The series index object.
	size   int64        // Size of the directory in bytes.
	// version is the footer of the series index, which includes its checksum. It is part of cache
	// keys, so that data cached from an old index is not used after the index is rebuilt.
	version [seriesindex.FooterSize]byte
}

// directory returns the table of contents of a block's series index, the extra index file that
// Duramen stores with each block. If the table is not cached in memory, it is read from the bucket.
// A missing or corrupt index file is rebuilt first, except for a rollup.
func (l *BucketSource) directory(ctx context.Context, tenant string, b manifest.Block) (*directory, error) {
	key := blockKey{tenant, b.ULID}
	return l.directories.Get(ctx, key, func(ctx context.Context) (*directory, error) {
		known := block.SeriesIndex{Bytes: b.SeriesIndexBytes, DirectoryBytes: b.DirectoryBytes}
		if b.Rollup {
			return l.readDirectory(ctx, tenant, b, known, false)
		}
		if corrupt, ok := l.corruptIndexes.Load(key); ok {
			known = corrupt.(block.SeriesIndex) //nolint:forcetypeassert // The map only holds this type.
			b.SeriesIndexBytes, b.DirectoryBytes = known.Bytes, known.DirectoryBytes
		} else if known.DirectoryBytes > 0 {
			d, err := l.readDirectory(ctx, tenant, b, known, false)
			if err == nil || !errors.Is(err, ErrGone) && !errors.Is(err, ErrCorrupt) {
				return d, err
			}
			l.log.Warn("block's series index (duramen.idx) is missing or corrupt, rebuilding it from the block",
				"tenant", tenant, "block", b.ULID, "err", err)
		}

		built, err := l.indexes.Ensure(ctx, tenant, b)
		if err != nil {
			p := l.pagesOf(tenant, &b)
			return nil, p.failure(p.objectKey(block.SeriesIndexName), l.timeoutError(err))
		}
		d, err := l.readDirectory(ctx, tenant, b, built, true)
		if err == nil {
			l.corruptIndexes.Delete(key)
		}
		return d, err
	})
}

// markCorrupt records that a block's series index file (duramen.idx) is corrupt and must be
// rebuilt. The argument d identifies the version of the file that the caller read. markCorrupt does
// nothing if that version is known to have been replaced.
func (l *BucketSource) markCorrupt(key blockKey, d *directory) {
	if known, ok := l.directories.Peek(key); ok && known.version != d.version {
		return
	}
	l.corruptIndexes.Store(key, block.SeriesIndex{Bytes: d.object.Size, DirectoryBytes: d.size})
	l.directories.Discard(key)
}

// readDirectory reads and parses the table of contents at the end of a block's series index file.
// It normally reads through the local cache, and retries once without the cache if the data is
// corrupt. If the "fresh" argument is true, it makes a single attempt without the cache.
func (l *BucketSource) readDirectory(
	ctx context.Context, tenant string, b manifest.Block, index block.SeriesIndex, fresh bool,
) (*directory, error) {
	p := l.pagesOf(tenant, &b)
	obj := cache.Object{Key: p.objectKey(block.SeriesIndexName), Size: index.Bytes}
	span := cache.Span{Offset: index.Bytes - index.DirectoryBytes, Length: index.DirectoryBytes}

	// Limit concurrency, because no memory budget covers a directory until it is in the cache.
	select {
	case l.directoryReads <- struct{}{}:
		defer func() { <-l.directoryReads }()
	case <-ctx.Done():
		return nil, objectError(tenant, b.ULID, obj.Key, l.timeoutError(ctx.Err()))
	}

	return readChecked(ctx, p, obj, span, nil, fresh, func(data []byte) (*directory, error) {
		size, err := seriesindex.DirectorySize(data)
		if err == nil && size != int64(len(data)) {
			err = fmt.Errorf("%w: the block's index file (duramen.idx) declares a table of contents of %d bytes, "+
				"expected %d", ErrCorrupt, size, len(data))
		}
		if err != nil {
			return nil, err
		}
		parsed, err := seriesindex.ParseDirectory(l.dec, data)
		if err == nil {
			err = checkTimes(parsed, &b)
		}
		return &directory{parsed, obj, size, [seriesindex.FooterSize]byte(data[len(data)-seriesindex.FooterSize:])}, err
	})
}

// checkTimes returns ErrCorrupt if the times in d show that it describes another block than b.
func checkTimes(d *seriesindex.Directory, b *manifest.Block) error {
	if err := block.CheckDirectoryTimes(d, b); err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return nil
}

// readChecked reads a byte range of an object and decodes it with the parse function. If decoding
// fails, it retries once, bypassing the cache.
//
// A caller that already has the bytes can pass them in the data argument to skip the first read.
// The fresh argument bypasses the cache from the start and disables the retry.
func readChecked[T any](
	ctx context.Context, p blockPages, obj cache.Object, span cache.Span, data []byte, fresh bool,
	parse func([]byte) (T, error),
) (v T, err error) {
	for ; ; data, fresh = nil, true {
		if data == nil {
			bufs, err := p.readObject(ctx, obj, []cache.Span{span}, fresh)
			if err != nil {
				return v, err
			}
			data = bufs[0]
		}

		func() {
			defer recoverDecodePanic(&err)
			v, err = parse(data)
		}()
		if err == nil {
			return v, nil
		}

		if fresh {
			return v, p.failure(obj.Key, err)
		}
		p.l.metrics.refetches.Inc()
	}
}

// failure wraps the error of a failed object read with objectError. It counts the failure, unless the
// context ended or a rollup is unreadable, which does not fail the query.
func (p blockPages) failure(key string, err error) error {
	if err = objectError(p.tenant, p.id, key, err); !isContextError(err) && !p.reportRollup(err) {
		p.l.metrics.failures.WithLabelValues(errkind.Of(err).String()).Inc()
	}
	return err
}

// pageKey is the cache key for one page (a group of consecutive series) of a block's series index.
// It includes the version of the index file, so that pages of different versions are never mixed.
type pageKey struct {
	key     string // Object key of the series index.
	version [seriesindex.FooterSize]byte
	offset  int64
}

// blockPages reads the pages of one block's series index. A page holds the labels and chunk
// locations of a batch of series.
type blockPages struct {
	l      *BucketSource
	tenant string
	id     ulid.ULID
	rollup bool
	dir    *directory

	reliableTimes bool // See manifest.Block.HasReliableTimes.
}

func (l *BucketSource) pagesOf(tenant string, b *manifest.Block) blockPages {
	return blockPages{l: l, tenant: tenant, id: b.ULID, rollup: b.Rollup, reliableTimes: b.HasReliableTimes()}
}

func (p blockPages) key(number int) pageKey {
	return pageKey{p.dir.object.Key, p.dir.version, p.dir.Page(number).Offset}
}

// areCached reports whether all the given pages are in memory.
func (p blockPages) areCached(numbers []int) bool {
	return !slices.ContainsFunc(numbers, func(number int) bool { return !p.l.pages.Contains(p.key(number)) })
}

// updateDirectorySize makes the memory cache measure the block's cached seriesindex.Directory (the
// table of contents of its index file) again. A Directory grows while it is cached, because it
// decodes label values on first use.
func (p blockPages) updateDirectorySize() { p.l.directories.UpdateSize(blockKey{p.tenant, p.id}) }

// batch returns how many index pages (groups of series) can be read together within a memory limit,
// given in bytes. The "numbers" argument lists the pages to read, in order. The first page is
// always included, even if it exceeds the limit.
func (p blockPages) batch(numbers []int, limit int64) int {
	bytes := int64(0)
	for n, number := range numbers {
		e := p.dir.Page(number)
		if bytes += e.Memory() + e.Length; bytes > limit && n > 0 {
			return n
		}
	}
	return len(numbers)
}

// wrapError adds the tenant, block and object key to an error from reading the series index. If the
// index is corrupt or missing, it also schedules a rebuild.
func (p blockPages) wrapError(err error) error {
	if p.reportRollup(err) {
		return objectError(p.tenant, p.id, p.dir.object.Key, err)
	}
	missing := errors.Is(err, ErrGone)
	if missing { // The directory was cached. The rebuild will reveal whether the whole block was deleted.
		err = errkind.Wrap(errkind.Unavailable, fmt.Errorf("%w: %w", errNoSeriesIndex, err))
	}
	if missing || isCorruption(err) {
		p.l.markCorrupt(blockKey{p.tenant, p.id}, p.dir)
	}
	return objectError(p.tenant, p.id, p.dir.object.Key, err)
}

// read returns the requested pages (groups of series) of a block's series index, decoded. Pages
// that are not cached are fetched together in one read. The optional beforeFetch callback runs
// before that read, and is not called if all pages are cached.
func (p blockPages) read(ctx context.Context, numbers []int, beforeFetch func()) ([]*seriesindex.Page, error) {
	pages := make([]*seriesindex.Page, len(numbers))
	var missing []int
	var spans []cache.Span
	for i, number := range numbers {
		page, ok := p.l.pages.Peek(p.key(number))
		if pages[i] = page; !ok {
			e := p.dir.Page(number)
			missing, spans = append(missing, i), append(spans, cache.Span{Offset: e.Offset, Length: e.Length})
		}
	}

	cost := readcost.Of(ctx)
	cost.Add(readcost.CachedPages, int64(len(numbers)-len(missing)))
	if len(missing) == 0 {
		return pages, nil
	}

	if beforeFetch != nil {
		beforeFetch()
	}
	bufs, err := p.readObject(ctx, p.dir.object, spans, false)
	if err != nil {
		return nil, err
	}

	for n, i := range missing {
		pages[i], err = p.l.pages.Get(ctx, p.key(numbers[i]), func(ctx context.Context) (*seriesindex.Page, error) {
			return readChecked(ctx, p, p.dir.object, spans[n], bufs[n],
				false, func(data []byte) (*seriesindex.Page, error) {
					defer cost.Work()()
					return p.dir.DecodePage(p.l.dec, numbers[i], data)
				})
		})
		if err != nil {
			return nil, err
		}
	}
	return pages, nil
}
