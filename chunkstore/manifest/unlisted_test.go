package manifest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faultbucket"
)

func TestFindUnlistedBlock(t *testing.T) {
	clock := &testClock{time.UnixMilli(1_700_000_000_000)}
	bkt := faultbucket.New(t, bucket.NewInMemoryWithClock(clock.now), nil)
	o := newTestOwner(bkt, clock.now)
	id := testBlock(1).ULID
	put := func(key string) { require.NoError(t, bkt.Put(t.Context(), key, strings.NewReader("x"), 1)) }
	require.Zero(t, unlistedBlock(t, o, "acme"))

	put("acme/" + id.String() + "/index")
	put("acme/notes/meta.json")
	put("acme/bucket-index.json.gz")
	clock.t = clock.t.Add(time.Hour)
	require.Zero(t, unlistedBlock(t, o, "acme"), "the directory has no complete block")

	put("acme/" + id.String() + "/meta.json")
	require.Zero(t, unlistedBlock(t, o, "acme"), "the block may still be added by its writer")
	clock.t = clock.t.Add(maxAddDelay)
	require.Equal(t, id, unlistedBlock(t, o, "acme"))
	require.Zero(t, unlistedBlock(t, o, "acm"), "blocks of another tenant must be ignored")

	bkt.SetPlan(func(faultbucket.Op) faultbucket.Fault { return faultbucket.Before })
	_, err := o.FindUnlistedBlock(t.Context(), "acme")
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	o.MarkCompared("acme")
	require.Zero(t, unlistedBlock(t, o, "acme"), "no bucket request is expected after MarkCompared")
	bkt.SetPlan(nil)
}

func unlistedBlock(t *testing.T, o *Owner, tenantID string) ulid.ULID {
	t.Helper()
	id, err := o.FindUnlistedBlock(t.Context(), tenantID)
	require.NoError(t, err)
	return id
}

func TestFirstVersionReportsUnlistedBlocks(t *testing.T) {
	now := time.UnixMilli(1_700_000_000_000)
	meta := func(writer string, age time.Duration) string {
		return fmt.Sprintf(`{"minTime":%d,"duramen":{"writer":%q}}`, now.Add(-age).UnixMilli(), writer)
	}
	for name, c := range map[string]struct {
		block int
		meta  string
		gap   bool
	}{
		"old block of an ingester":    {2, meta(IngesterWriter+"b", 11*time.Hour), true},
		"block of a compactor":        {2, meta(CompactorWriter+"b", time.Hour), true},
		"foreign block":               {2, `{"minTime":1}`, true},
		"corrupt meta.json":           {2, "{", true},
		"recent block of an ingester": {2, meta(IngesterWriter+"b", 3*time.Hour), false},
		"retry of the added block":    {1, `{"minTime":1}`, false},
	} {
		t.Run(name, func(t *testing.T) {
			clock := &testClock{now.Add(-time.Hour)}
			o := newTestOwner(bucket.NewInMemoryWithClock(clock.now), clock.now)
			buckettest.Put(t, o.bkt, "acme/"+testBlock(c.block).ULID.String()+"/meta.json", c.meta)
			clock.t = now
			o.MarkCompared("acme") // The scan can be older than the loss of the manifest.

			_, err := o.Add(t.Context(), "acme", testBlock(1))
			require.NoError(t, err)
			m := current(t, newTestOwner(o.bkt, o.now))
			require.EqualValues(t, 1, m.Version)
			require.Equal(t, c.gap, len(m.LostIn(0, now.UnixMilli())) > 0)
		})
	}
}

func TestOnlyFirstVersionNeedsListingOfBlocks(t *testing.T) {
	failListing := func(op faultbucket.Op) faultbucket.Fault {
		if op.Method == "List" && op.Key == "acme/" {
			return faultbucket.Before
		}
		return faultbucket.None
	}
	bkt := faultbucket.New(t, bucket.NewInMemory(), failListing).AllowUnusedPlans()
	o := newTestOwner(bkt, time.Now)
	_, err := o.Add(t.Context(), "acme", testBlock(1))
	require.ErrorIs(t, err, faultbucket.ErrInjected)
	require.Empty(t, buckettest.Keys(t, bkt, Prefix("acme"), true))

	bkt.SetPlan(nil)
	addElsewhere(t, o, 1, 1)
	bkt.SetPlan(failListing)
	addElsewhere(t, o, 2, 1)
}

// The record of a scan outlives the cached manifest, which would otherwise reveal the loss.
func TestFindUnlistedBlockIgnoresScanBeforeLoss(t *testing.T) {
	o := newTestOwner(bucket.NewInMemory(), func() time.Time { return time.Now().Add(time.Hour) })
	o.cache.maxWeight = 0 // Each call evicts the manifest.
	buckettest.Put(t, o.bkt, "acme/"+testBlock(1).ULID.String()+"/meta.json", "{}")
	addElsewhere(t, o, 1, 1)
	_, err := o.Poll(t.Context(), "acme")
	require.NoError(t, err)
	o.MarkCompared("acme")

	deleteVersions(t, o.bkt)
	require.Zero(t, refreshTimes(t, o, 1).Version)
	require.Equal(t, testBlock(1).ULID, unlistedBlock(t, o, "acme"))
}

func TestFirstVersionReportsOnlyFreshBlocksOfCompactors(t *testing.T) {
	for writer, gap := range map[string]bool{CompactorWriter: true, IngesterWriter: false, UploadWriter: false} {
		o := newTestOwner(bucket.NewInMemory(), time.Now)
		buckettest.Put(t, o.bkt, "acme/"+testBlock(2).ULID.String()+"/meta.json",
			fmt.Sprintf(`{"duramen":{"writer":%q}}`, writer))
		_, err := o.Add(t.Context(), "acme", testBlock(1))
		require.NoError(t, err)
		require.Equal(t, gap, len(current(t, o).Lost) > 0, writer)
	}
}
