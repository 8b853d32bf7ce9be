package shipper

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

func TestShipFindsBlockInArchivedSources(t *testing.T) {
	dir, _ := newTenantDir(t, 1)
	db, l := openLocal(t, dir, time.Now)
	bkt, now := bucket.NewInMemory(), time.UnixMilli(db.Blocks()[0].MaxTime())
	s, owner := newTestShipper(bkt, func() time.Time { return now })

	compacted := block.Meta{BlockMeta: db.Blocks()[0].Meta()}
	compacted.ULID = ulid.ULID{1}
	for i := range byte(200) {
		compacted.Compaction.Sources = append(compacted.Compaction.Sources, ulid.ULID{2, i})
	}
	data, err := compacted.Marshal()
	require.NoError(t, err)
	key := block.Key(shipTenant, compacted.ULID, block.MetaName)
	require.NoError(t, bkt.Put(t.Context(), key, bytes.NewReader(data), int64(len(data))))
	_, err = owner.Add(t.Context(), shipTenant, compacted.ManifestBlock(0))
	require.NoError(t, err)
	now = now.AddDate(0, 1, 0)
	_, err = owner.ArchiveSources(t.Context(), owner.Known(shipTenant))
	require.NoError(t, err)
	require.True(t, owner.Known(shipTenant).Blocks[0].SourcesUnloaded())

	s.Upload = func(context.Context, bucket.Bucket, string, string, string) (manifest.Block, error) {
		t.Error("uploaded a compacted block")
		return manifest.Block{}, errors.ErrUnsupported
	}
	require.NoError(t, bkt.Delete(t.Context(), key))
	require.ErrorAs(t, s.Ship(t.Context(), shipTenant, l, db.Blocks()), new(*manifest.SourcesError))
	require.Len(t, l.Unshipped(db.Blocks()), 1)

	require.NoError(t, bkt.Put(t.Context(), key, bytes.NewReader(data), int64(len(data))))
	require.NoError(t, s.Ship(t.Context(), shipTenant, l, db.Blocks()))
	require.Empty(t, l.Unshipped(db.Blocks()))
}
