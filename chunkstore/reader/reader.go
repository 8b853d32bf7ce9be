// Package reader reads TSDB blocks in object storage for queries. It fetches only the parts of each
// block's index and chunks that a query needs, within a memory budget, and merges the series of all
// blocks. A result is never partial: if a block cannot be read, the query fails with an error that
// names the tenant, block and object.
//
// Reader.ChunkQuerier is the entry point. It reads from a Source, which is either a BucketSource or
// a store-gateway client. Package querier combines the result with recent data from ingesters.
//
// A manifest is the versioned list of a tenant's blocks and series deletions in the bucket.
package reader

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/cache"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/internal/errkind"
)

// Reader queries several TSDB blocks and merges their series. A Source supplies the series of each
// block. Reader is safe for concurrent use and starts no goroutines.
type Reader struct{ source Source }

// New returns a Reader that reads blocks from source.
func New(source Source) *Reader { return &Reader{source} }

// ChunkQuerier returns a querier over the given blocks of a tenant. It returns chunks that overlap
// [mint, maxt], in milliseconds, and ignores blocks outside that range. Blocks are read lazily,
// with the context of the call that needs them. The querier is not safe for concurrent use and must
// be closed. Chunks remain valid after Close.
//
// Samples covered by the tombstones in deletions are removed from each block before the blocks are
// merged. deletions may be nil. Tombstones do not affect lists of series or labels.
//
// See Session for the errors. Select reports errors through the series set or its iterators.
func (r *Reader) ChunkQuerier(
	tenant string, blocks []manifest.Block, deletions *tombstone.Set, mint, maxt int64,
) (storage.ChunkQuerier, error) {
	overlapping := make([]manifest.Block, 0, len(blocks))
	for _, b := range blocks {
		if b.Overlaps(mint, maxt) {
			overlapping = append(overlapping, b)
		}
	}

	session := r.source.Session(tenant, overlapping, mint, maxt)
	return &querier{
		tenant: tenant, blocks: overlapping, deletions: deletions, mint: mint, maxt: maxt, session: session,
	}, nil
}

// Config configures a BucketSource. Its fields are set by the calling code. Package bucketstore
// defines the operator settings.
type Config struct {
	// DirectoryCacheBytes and PageCacheBytes are the sizes of the two in-memory caches for the
	// blocks' series indexes. The first cache holds their tables of contents, and the second holds
	// decoded pages of series.
	DirectoryCacheBytes, PageCacheBytes int64
	// ParallelBlocks is the number of blocks that one query reads concurrently. Zero means 128,
	// which covers two years of rollups and the recent blocks.
	ParallelBlocks int
	// LocalBucket is true for a filesystem bucket. Small reads then have no latency to hide.
	LocalBucket bool
	// OnBadRollup is called if an object of a rollup is missing or corrupt. It may be nil. It must not
	// block, and must be safe for concurrent use.
	OnBadRollup func(tenant string, id ulid.ULID, err error)
}

const defaultParallelBlocks = 128

// querier is a storage.ChunkQuerier that reads a tenant's blocks from the bucket and merges their
// series.
type querier struct {
	tenant     string
	blocks     []manifest.Block // Blocks that overlap [mint, maxt].
	deletions  *tombstone.Set
	parts      []Part // Replaces deletions in a view. It has one entry per block.
	mint, maxt int64
	session    Session
	slabs      wrapperSlabs
	closed     bool
}

// Close releases the resources of the query. A second call returns ErrClosed.
func (v *querier) Close() error {
	if v.closed {
		return ErrClosed
	}
	v.closed = true
	return v.session.Close()
}

// LabelValues returns the sorted values of a label. The values remain valid after Close.
func (v *querier) LabelValues(
	ctx context.Context, name string, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	if v.closed {
		return nil, nil, ErrClosed
	}
	values, err := v.session.LabelValues(ctx, name, hints, slices.Clone(matchers)...)
	return values, nil, err
}

// LabelNames returns the sorted label names. The names remain valid after Close.
func (v *querier) LabelNames(
	ctx context.Context, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	if v.closed {
		return nil, nil, ErrClosed
	}
	names, err := v.session.LabelNames(ctx, hints, slices.Clone(matchers)...)
	return names, nil, err
}

// Select returns the matching series, merged across all blocks. It includes every chunk that
// overlaps both the querier's time range and the range in hints. Chunks are not trimmed, so they
// may contain samples outside these ranges. ctx also applies to iterating over the result.
func (v *querier) Select(
	ctx context.Context, _ bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.ChunkSeriesSet {
	wanted := storage.SelectHints{Start: v.mint, End: v.maxt}
	if hints != nil {
		wanted = *hints
		wanted.Start, wanted.End = max(wanted.Start, v.mint), min(wanted.End, v.maxt)
	}
	if v.closed {
		return storage.ErrChunkSeriesSet(ErrClosed)
	}
	if wanted.Start > wanted.End {
		return storage.EmptyChunkSeriesSet()
	}
	return v.forShard(&wanted).selectAll(ctx, &wanted, matchers)
}

// selectAll merges the matching series of all blocks of v.
func (v *querier) selectAll(
	ctx context.Context, wanted *storage.SelectHints, matchers []*labels.Matcher,
) storage.ChunkSeriesSet {
	sets, err := v.session.Select(ctx, wanted, slices.Clone(matchers)...)
	if err != nil {
		return storage.ErrChunkSeriesSet(err)
	}

	for i, set := range sets {
		safe := &chunkSet{ChunkSeriesSet: withinGroupLimit(ctx, set), wrapErr: v.chunkErrorWrapper(i), slabs: &v.slabs}
		if v.parts == nil {
			sets[i] = v.deletions.ForBlock(&v.blocks[i]).FilterChunks(ctx, safe)
		} else {
			sets[i] = v.parts[i].Deletions.FilterChunks(ctx, tombstone.Without(safe, v.parts[i].Skip))
		}
	}
	return samplemerge.Sets(sets, wanted.Limit)
}

// chunkErrorWrapper returns a function that wraps errors from decoding the chunks of the block
// v.blocks[number]. The wrapped error reports corruption (errkind.Corrupt), and includes the
// chunk's file and offset.
func (v *querier) chunkErrorWrapper(number int) errorWrapper {
	return func(ref chunks.ChunkRef, err error) error {
		if errkind.Of(err) == errkind.Internal && !v.blocks[number].Rollup {
			segment, offset := chunks.BlockChunkRef(ref).Unpack()
			key := block.Key(v.tenant, v.blocks[number].ULID, block.SegmentName(segment+1))
			err = errkind.New(errkind.Corrupt, "read block %s of tenant %s: object %s: chunk at byte %d: %w: %w",
				v.blocks[number].ULID, v.tenant, key, offset, ErrCorrupt, err)
		}
		return err
	}
}

// ErrGone is returned if a file of a queried block is missing from the bucket. The block may have been
// deleted after the query started. The caller should reload the tenant's manifest and retry once. If
// the block is still listed, the query must fail.
//
// The returned error is classified as errkind.Unavailable.
var ErrGone = errors.New("block object is missing from the bucket")

// Source reads series from blocks. It returns the series of each block separately, and the caller
// merges the results.
type Source interface {
	// Session returns a Session for one query over the given blocks of a tenant and the time range
	// [mint, maxt], in milliseconds since the Unix epoch. It does no I/O. The caller must close the
	// session.
	Session(tenant string, blocks []manifest.Block, mint, maxt int64) Session
}

// Session reads a fixed set of blocks for one query. Neither a Session nor the values that it
// returns are safe for concurrent use. It must be closed exactly once.
//
// A Session never returns a partial result without an error. Errors name the tenant and, if
// applicable, the block and object. A missing object wraps ErrGone. Other errors have these kinds:
//   - Corrupt if data is still invalid after one more read that bypasses the caches.
//   - Unprocessable if the query exceeds a limit. The error has the limit's name and value, and the
//     actual amount.
//   - Limited if no memory became available in time.
//   - Unavailable if the bucket failed.
type Session interface {
	// Select returns one series set per block, in the order of the session's blocks. Each set holds
	// the matching series in label order, with the block's external labels added and with the
	// chunks that overlap [mint, maxt]. hints may be nil.
	//
	// Chunks are fetched in series order and in windows of bounded size as the iterators advance.
	// Reading in another order is correct but slow. ctx also applies to these fetches. Series are
	// valid until Close. Labels and chunk data are copies and remain valid afterwards. Iterators
	// return the errors described for Session.
	Select(
		ctx context.Context, hints *storage.SelectHints, matchers ...*labels.Matcher,
	) ([]storage.ChunkSeriesSet, error)

	// LabelValues returns the sorted, distinct values of a label among the matching series, up to
	// the limit in hints. Without matchers, it considers all series.
	LabelValues(
		ctx context.Context, name string, hints *storage.LabelHints, matchers ...*labels.Matcher,
	) ([]string, error)

	// LabelNames returns the sorted, distinct label names of the matching series, up to the limit
	// in hints.
	LabelNames(ctx context.Context, hints *storage.LabelHints, matchers ...*labels.Matcher) ([]string, error)

	// WithBlocks returns a view that reads other blocks or rollups of the same tenant and time range.
	// The view shares the session's memory and limits. Only the session itself must be closed.
	WithBlocks(blocks []manifest.Block) Session

	// Close releases the session's memory and waits for all of its reads to finish.
	Close() error
}

// IndexEnsurer builds a block's series index if that file is missing or unusable. The series index
// is an extra file that queries use to find series in the block.
type IndexEnsurer interface {
	// Ensure builds and uploads the series index of b and returns its sizes. It is called if the
	// manifest has no sizes for the series index. It is also called if the index is missing,
	// corrupt or in another format, and b then holds the sizes of that unusable index.
	//
	// If the block's own objects are missing, the error wraps ErrGone or bucket.ErrNotFound.
	Ensure(ctx context.Context, tenant string, b manifest.Block) (block.SeriesIndex, error)
}

// ErrCorrupt is returned if an object of a block exists but is invalid, or is inconsistent with the
// block's other objects.
var ErrCorrupt = errors.New("object is corrupt")

// errNoSeriesIndex is returned if a block's series index (an extra index file that Duramen writes)
// was deleted from the bucket while it was in use.
var errNoSeriesIndex = errors.New("the block's series index file was deleted from the bucket while in use")

// ErrClosed is returned if a querier or session is used after Close.
var ErrClosed = errors.New("querier is closed")

// isCorruption reports whether err indicates corrupt data.
func isCorruption(err error) bool {
	return errors.Is(err, ErrCorrupt) || errors.Is(err, seriesindex.ErrCorrupt) || errors.Is(err, cache.ErrSpan)
}

// objectError wraps an error from reading a block. It adds the tenant, the block ID, the object key
// and an error category such as errkind.Corrupt. If the object is missing, the result wraps
// ErrGone.
func objectError(tenant string, id ulid.ULID, key string, err error) error {
	if err == nil {
		return nil
	}

	var kinded *errkind.Error
	gone, kind := errors.Is(err, bucket.ErrNotFound), errkind.Unavailable
	// An error that already has a category is returned unchanged, unless ErrGone must be added.
	switch {
	case errors.Is(err, ErrGone) || errors.As(err, &kinded) && !gone:
		return err
	case gone:
		err = fmt.Errorf("%w: %w", ErrGone, err)
	case errors.Is(err, ErrCorrupt):
		kind = errkind.Corrupt
	case isCorruption(err):
		err, kind = fmt.Errorf("%w: %w", ErrCorrupt, err), errkind.Corrupt
	}

	err = fmt.Errorf("read block %s of tenant %s: object %s: %w", id, tenant, key, err)
	if isContextError(err) {
		return err
	}
	return errkind.Wrap(kind, err)
}

// recoverDecodePanic converts a panic into an ErrCorrupt error in *err. It must be deferred
// directly. Corrupt or malicious blocks can make decoders panic.
func recoverDecodePanic(err *error) {
	if p := recover(); p != nil {
		*err = panicError(p)
	}
}

func panicError(p any) error { return fmt.Errorf("%w: block decoder panicked: %v", ErrCorrupt, p) }

func isContextError(err error) bool {
	return errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}

// metrics holds the Prometheus metrics of a BucketSource.
type metrics struct {
	pages      prometheus.Counter
	series     prometheus.Counter
	chunkBytes prometheus.Counter
	refetches  prometheus.Counter
	rejected   *prometheus.CounterVec
	failures   *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	return &metrics{
		pages: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_reader_pages_total",
			Help: "Total number of batches of series (pages) that queries scanned in block indexes.",
		}),
		series: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_reader_series_total",
			Help: "Total number of series that matched queries. A series is counted once for each block that " +
				"contains it.",
		}),
		chunkBytes: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_reader_chunk_bytes_total",
			Help: "Total size in bytes of the chunks that were read from blocks and returned to queries.",
		}),
		refetches: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_reader_refetches_total",
			Help: "Total number of block reads that were retried because the data was truncated or failed validation.",
		}),
		rejected: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_reader_rejected_queries_total",
			Help: "Total number of block queries rejected for exceeding a limit, by limit name.",
		}, []string{"limit"}),
		failures: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_reader_failures_total",
			Help: `Total number of failed reads of block files from object storage, by type of error. The type ` +
				`"corrupt" means that a block is corrupt.`,
		}, []string{"kind"}),
	}
}
