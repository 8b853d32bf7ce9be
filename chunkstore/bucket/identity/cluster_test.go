package identity

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/bucket/buckettest"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultbucket"
)

// TestStatelessProcessFollowsCluster checks that a process without a stored identity expects the
// identity that ingesters announce, even if it changes.
func TestStatelessProcessFollowsCluster(t *testing.T) {
	b := bucket.NewInMemory()
	var announced string
	cfg := Config{
		Setting: "bucket.s3.bucket_name", FormatLevel: 1,
		Cluster: func() (string, string) { return announced, "ingester a" },
	}
	g := New(cfg, b, time.Now, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, g.Verify(t.Context()), "a bucket without an identity is accepted if none is expected")
	require.Empty(t, g.known)

	announced = "X"
	require.False(t, New(cfg, b, time.Now, slog.New(slog.DiscardHandler), nil).checkDue(time.Hour),
		"a process that has not used the bucket must not check it")
	require.True(t, g.checkDue(0))
	requireMismatch(t, g.Verify(t.Context()), "found no identity",
		"ingester a uses the bucket with ID X", "bucket.s3.bucket_name")
	id, err := Create(t.Context(), b, 1, time.Now())
	require.NoError(t, err)
	requireMismatch(t, g.Verify(t.Context()), "found identity "+id)
	announced = ""
	requireMismatch(t, g.Verify(t.Context()), "X") // The identity is still expected after the announcement ends.
	announced = id
	require.NoError(t, g.Verify(t.Context()))
	require.False(t, g.checkDue(0))
}

// TestIngesterBucketDiffersFromCluster checks that a new ingester discards the identity of a wrong
// bucket, so that it can then use the right bucket. An ingester with a previously stored identity
// keeps it.
func TestIngesterBucketDiffersFromCluster(t *testing.T) {
	right, wrong := bucket.NewInMemory(), bucket.NewInMemory()
	rightID, err := Create(t.Context(), right, 1, time.Now())
	require.NoError(t, err)
	var announced string
	p := newProcess()
	p.Cluster = func() (string, string) { return announced, "ingester a" }
	g := p.guard(wrong, time.Now)
	require.NoError(t, g.Verify(t.Context()))
	wrongID := p.storedID
	require.NotEmpty(t, wrongID)
	announced = rightID
	require.Empty(t, g.announcedID(), "a new identity must not be announced against the cluster's")
	requireMismatch(t, g.Verify(t.Context()), "ingester a uses the bucket with ID "+rightID)
	require.Empty(t, g.announcedID())
	require.Empty(t, p.storedID)
	require.NoError(t, p.guard(right, time.Now).Verify(t.Context()))
	require.Equal(t, rightID, p.storedID)

	announced = wrongID
	g = p.guard(right, time.Now)
	requireMismatch(t, g.Verify(t.Context()), "ingester a uses the bucket with ID "+wrongID)
	require.Equal(t, rightID, g.announcedID(), "a stored identity must still be announced")
	requireMismatch(t, p.guard(wrong, time.Now).Verify(t.Context()), "found identity "+wrongID,
		"the previously used bucket has ID "+rightID)
	require.Equal(t, rightID, p.storedID)

	// A new ingester must not write an identity to an empty bucket if the cluster announces an
	// identity.
	fresh, empty := newProcess(), bucket.NewInMemory()
	fresh.Cluster = p.Cluster
	requireMismatch(t, fresh.guard(empty, time.Now).Verify(t.Context()), "found no identity")
}

// TestNewMemberRejectsEmptyBucketDuringOutage checks that an ingester announces its stored identity
// while it cannot use the bucket, so that a starting member rejects an empty bucket.
func TestNewMemberRejectsEmptyBucketDuringOutage(t *testing.T) {
	inner := bucket.NewInMemory()
	ingester := newProcess()
	require.NoError(t, ingester.guard(inner, time.Now).Verify(t.Context()))
	empty := bucket.NewInMemory()
	unreachable := faultbucket.New(t, inner, faultbucket.On("Get", faultbucket.Before))
	for name, b := range map[string]bucket.Bucket{"rejected": empty, "unreachable since startup": unreachable} {
		g := ingester.guard(b, time.Now)
		require.Error(t, g.Verify(t.Context()), name)
		reader := Config{FormatLevel: 1, Cluster: func() (string, string) { return g.announcedID(), "ingester a" }}
		err := New(reader, empty, time.Now, slog.New(slog.DiscardHandler), nil).Verify(t.Context())
		requireMismatch(t, err, "ingester a uses the bucket with ID "+ingester.storedID)
	}
}

// TestRun checks how often Run reads the bucket and which identity it announces.
func TestRun(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		ops := faultbucket.New(t, bucket.NewInMemory(), nil)
		var announced atomic.Value // Atomic, because Run writes it concurrently.
		p := newProcess()
		p.Announce = func(id string) { announced.Store(id) }
		g := p.guard(ops, time.Now)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- g.Run(ctx) }()
		synctest.Wait()
		require.Equal(t, p.storedID, announced.Load())
		before := len(ops.Ops())
		time.Sleep(24 * time.Hour)
		synctest.Wait()
		require.Len(t, ops.Ops(), before, "an accepted bucket must not be polled")

		identity := buckettest.Get(t, ops, Key)
		require.NoError(t, ops.Delete(t.Context(), Key))
		requireMismatch(t, g.List(t.Context(), "t/", true, nil))
		time.Sleep(announceInterval)
		synctest.Wait()
		require.Equal(t, p.storedID, announced.Load(), "the stored identity must still be announced")
		_, mismatch := g.State()
		requireMismatch(t, mismatch)
		buckettest.Put(t, ops, Key, identity)
		time.Sleep(retryInterval + announceInterval)
		synctest.Wait()
		require.Equal(t, p.storedID, announced.Load())
		cancel()
		require.ErrorIs(t, <-done, context.Canceled)
	})
}
