package manifest

import (
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/bucket"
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
