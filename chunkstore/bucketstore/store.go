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

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/cache"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/seriesindex/indexbuild"
	"github.com/duramendb/duramen/internal/memory"
)

// Config configures the disk cache and memory budgets for reading blocks.
type Config struct {
	DiskCache cache.DiskConfig `yaml:"disk_cache"`
	Memory    memory.Config    `yaml:"memory"`
	// LocalBucket is true if the bucket is a directory. It is not an operator setting.
	LocalBucket bool `yaml:"-"`
}

// RegisterFlags registers the flags and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	c.DiskCache.RegisterFlags(f)
	c.Memory.RegisterFlags(f)
}

// Validate returns the joined errors of all invalid settings.
func (c *Config) Validate() error { return errors.Join(c.DiskCache.Validate(), c.Memory.Validate()) }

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
// dir must be a local directory that only this Store uses. It holds index files while they are
// being built and, by default, the disk cache.
//
// Before closing the Store, the caller must close all read sessions that it opened through
// Store.Source.
func Open(
	cfg Config, dir string, bkt bucket.Bucket, manifests Manifests, limits reader.Limits,
	now func() time.Time,
	log *slog.Logger, reg prometheus.Registerer,
) (_ *Store, err error) {
	s := &Store{}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()

	budgets := cfg.Memory.Budgets()
	log.Info("memory budgets", "limit_bytes", budgets.Limit, "source", budgets.Source,
		"directories_bytes", budgets.Directories, "pages_bytes", budgets.Pages,
		"chunks_bytes", budgets.Pool.Bytes, "chunks_per_query_bytes", budgets.Pool.QueryBytes)

	var disk *cache.Disk
	if cfg.DiskCache.MaxBytes != 0 {
		if cfg.DiskCache.Dir == "" {
			cfg.DiskCache.Dir = filepath.Join(dir, "cache")
		}
		if disk, err = cache.OpenDisk(cfg.DiskCache, log, reg); err != nil {
			return nil, err
		}
		s.closers = append(s.closers, disk.Close)
	}

	builder := indexbuild.New(indexbuild.Config{Dir: filepath.Join(dir, "sidecars")}, bkt, manifests, now, log, reg)
	dropper := newRollupDropper(manifests, now, log, reg)
	s.closers = append(s.closers, builder.Close, dropper.close)

	rcfg := reader.Config{
		DirectoryCacheBytes: budgets.Directories, PageCacheBytes: budgets.Pages, LocalBucket: cfg.LocalBucket,
		OnBadRollup: dropper.report,
	}
	local, err := reader.NewBucketSource(rcfg, builder.Bucket(), builder, disk,
		memory.NewPool(budgets.Pool, reg), limits, log, reg)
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
