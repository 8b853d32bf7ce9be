package oracle

import (
	"testing"
	"time"

	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/cache"
	"github.com/duramendb/duramen/chunkstore/indexbuild"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/samples"
)

// store is the block reader under test.
type store struct{ *reader.Reader }

// Querier returns a sample querier on top of ChunkQuerier.
func (s store) Querier(
	tenant string, blocks []manifest.Block, hidden *tombstone.Set, mint, maxt int64,
) (storage.Querier, error) {
	q, err := s.ChunkQuerier(tenant, blocks, hidden, mint, maxt)
	return samples.Of(q, mint, maxt), err
}

// storeOptions configures a test store. The zero value has small in-memory caches and no disk
// cache.
type storeOptions struct {
	// noMemory disables the in-memory caches. small reduces the memory available to queries.
	noMemory, small bool
	// disk is the directory of the disk cache. If it is empty, there is no disk cache.
	disk string
}

// newStore returns a store that reads from bkt, and a function that closes it.
func newStore(t testing.TB, bkt bucket.Bucket, s storeOptions) (st store, closeStore func()) {
	t.Helper()
	indexes := indexbuild.New(indexbuild.Config{Dir: t.TempDir()}, bkt, nil, time.Now, nopLog, nil)
	cfg := reader.Config{ParallelBlocks: 4, DirectoryCacheBytes: 1 << 20, PageCacheBytes: 1 << 20}
	if s.noMemory {
		cfg.DirectoryCacheBytes, cfg.PageCacheBytes = 0, 0
	}
	memoryBytes := int64(16 << 20)
	if s.small {
		memoryBytes = 2 << 20
	}
	var disk *cache.Disk
	if s.disk != "" {
		var err error
		disk, err = cache.OpenDisk(cache.DiskConfig{Dir: s.disk, MaxBytes: 32 << 20}, 0, nopLog, nil)
		require.NoError(t, err)
	}
	local, err := reader.NewBucketSource(cfg, indexes.Bucket(), indexes, disk,
		memory.NewPool(memory.PoolConfig{Bytes: memoryBytes}, nil), &tenant.Limits{}, nopLog, nil)
	require.NoError(t, err)
	return store{reader.New(local)}, func() {
		require.NoError(t, local.Close())
		if disk != nil {
			require.NoError(t, disk.Close())
		}
		require.NoError(t, indexes.Close())
	}
}
