package identity

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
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
	requireMismatch(t, g.Verify(t.Context()), "ingester a uses the bucket with ID "+rightID)
	require.Empty(t, p.storedID)
	require.NoError(t, p.guard(right, time.Now).Verify(t.Context()))
	require.Equal(t, rightID, p.storedID)

	announced = wrongID
	g = p.guard(right, time.Now)
	requireMismatch(t, g.Verify(t.Context()), "ingester a uses the bucket with ID "+wrongID)
	requireMismatch(t, p.guard(wrong, time.Now).Verify(t.Context()), "found identity "+wrongID,
		"the previously used bucket has ID "+rightID)
	require.Equal(t, rightID, p.storedID)

	// A new ingester must not write an identity to an empty bucket if the cluster announces an
	// identity.
	fresh, empty := newProcess(), bucket.NewInMemory()
	fresh.Cluster = p.Cluster
	requireMismatch(t, fresh.guard(empty, time.Now).Verify(t.Context()), "found no identity")
}

// TestRun checks how often Run reads the bucket and which identity it accepts.
func TestRun(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		ops := faultbucket.New(t, bucket.NewInMemory(), nil)
		p := newProcess()
		g := p.guard(ops, time.Now)
		requireAccepted := func() {
			id, err := g.State()
			require.NoError(t, err)
			require.NotEmpty(t, id)
			require.Equal(t, p.storedID, id)
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- g.Run(ctx) }()
		synctest.Wait()
		requireAccepted()
		before := len(ops.Ops())
		time.Sleep(24 * time.Hour)
		synctest.Wait()
		require.Len(t, ops.Ops(), before, "an accepted bucket must not be polled")

		identity := buckettest.Get(t, ops, Key)
		require.NoError(t, ops.Delete(t.Context(), Key))
		requireMismatch(t, g.List(t.Context(), "t/", true, nil))
		time.Sleep(compareInterval)
		synctest.Wait()
		_, mismatch := g.State()
		requireMismatch(t, mismatch)
		buckettest.Put(t, ops, Key, identity)
		time.Sleep(retryInterval + compareInterval)
		synctest.Wait()
		requireAccepted()
		cancel()
		require.ErrorIs(t, <-done, context.Canceled)
	})
}
