package bucket

import (
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/bucket/identity"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

func TestCopyOfShardsNeedsFinalizedDestination(t *testing.T) {
	src := newTestBucket(t)
	_, err := src.owner.Add(t.Context(), tenantID, manifest.Block{ULID: ulid.Make(), Level: 2, Shard: "hash_1_of_2"})
	require.NoError(t, err)
	c := newCopier(src, newTestBucket(t), options{})
	_, _, err = c.loadManifests(t.Context(), tenantID, &plan{})
	require.NoError(t, err)

	_, err = identity.Create(t.Context(), c.dst, 1, time.Now())
	require.NoError(t, err)
	_, err = c.copyTenant(t.Context(), tenantID)
	require.ErrorContains(t, err, "upgrade finalize")
}
