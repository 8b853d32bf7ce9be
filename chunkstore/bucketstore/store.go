// Package bucketstore assembles the components that read blocks from a bucket. Open creates the
// memory budgets, the disk cache, the series index builder and a reader.Reader, and returns them as
// a Store. Package reader implements the read path itself.
package bucketstore

import (
	"errors"
	"flag"
	"log/slog"
	"path/filepath"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/cache"
	"github.com/duramendb/duramen/chunkstore/indexbuild"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// Config configures the disk cache and memory budgets for reading blocks.
type Config struct {
	DiskCache cache.DiskConfig `yaml:"disk_cache"`
	Memory    MemoryConfig     `yaml:"memory"`
}

// RegisterFlags registers the flags and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	c.DiskCache.RegisterFlags(f)
	c.Memory.RegisterFlags(f)
}

// Validate returns the joined errors of all invalid settings.
func (c *Config) Validate() error { return errors.Join(c.DiskCache.Validate(), c.Memory.Validate()) }

// Options holds the values that the application derives for a Store.
type Options struct {
	// Dir is a local directory that only this Store uses. It holds index files while they are being
	// built and, by default, the disk cache.
	Dir string
	// MinFreeBytes is the space that the disk cache must leave free for other users of its volume.
	MinFreeBytes int64
	// LocalBucket is true if the bucket is a directory.
	LocalBucket bool
	// DirectoryCacheBytes and PageCacheBytes are the sizes of the caches for series indexes. 0
	// disables a cache.
	DirectoryCacheBytes, PageCacheBytes int64
	// ChunkBufferBytes is the memory for the chunks that queries read.
	ChunkBufferBytes int64
}

// Store reads the blocks of one bucket. It is safe for concurrent use.
type Store struct {
	// Source returns the series of individual blocks. Reader merges series across blocks.
	Source reader.Source
	Reader *reader.Reader

	closers []func() error
}

// Open returns a Store that reads blocks from bkt. It does not access the bucket yet. The manifests
// argument may be nil.
//
// Before closing the Store, the caller must close all read sessions that it opened through
// Store.Source.
func Open(
	cfg Config, opts Options, bkt bucket.Bucket, manifests Manifests, limits tenant.LimitsSource,
	now func() time.Time,
	log *slog.Logger, reg prometheus.Registerer,
) (_ *Store, err error) {
	s := &Store{}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()

	var disk *cache.Disk
	if cfg.DiskCache.MaxBytes != 0 {
		if cfg.DiskCache.Dir == "" {
			cfg.DiskCache.Dir = filepath.Join(opts.Dir, "cache")
		}
		if disk, err = cache.OpenDisk(cfg.DiskCache, opts.MinFreeBytes, log, reg); err != nil {
			return nil, err
		}
		s.closers = append(s.closers, disk.Close)
	}

	builder := indexbuild.New(indexbuild.Config{Dir: filepath.Join(opts.Dir, "sidecars")},
		bkt, manifests, now, log, reg)
	dropper := newRollupDropper(manifests, now, log, reg)
	s.closers = append(s.closers, builder.Close, dropper.close)

	rcfg := reader.Config{
		DirectoryCacheBytes: opts.DirectoryCacheBytes,
		PageCacheBytes:      opts.PageCacheBytes,
		LocalBucket:         opts.LocalBucket,
		OnBadRollup:         dropper.report,
	}
	pool := memory.NewPoolConfig(opts.ChunkBufferBytes, cfg.Memory.QueryFraction, cfg.Memory.MaxWait)
	local, err := reader.NewBucketSource(rcfg, builder.Bucket(), builder, disk,
		memory.NewPool(pool, reg), limits, log, reg)
	if err != nil {
		return nil, err
	}
	s.closers = append(s.closers, local.Close)
	s.Source, s.Reader = local, reader.New(local)
	return s, nil
}

// Close releases the Store's resources. It cancels background tasks that are building an index for
// a block, and waits for them to exit. Files that the Store has cached on disk are kept.
func (s *Store) Close() error {
	var errs []error
	for _, fn := range slices.Backward(s.closers) {
		errs = append(errs, fn())
	}
	s.closers = nil
	return errors.Join(errs...)
}
