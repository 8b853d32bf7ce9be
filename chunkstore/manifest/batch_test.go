package manifest

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faultbucket"
)

// gatedBucket blocks the first PutIfAbsent until the open channel is closed.
type gatedBucket struct {
	bucket.Bucket

	once          sync.Once
	reached, open chan struct{}
}

func newGatedBucket(b bucket.Bucket) *gatedBucket {
	return &gatedBucket{Bucket: b, reached: make(chan struct{}), open: make(chan struct{})}
}

func (g *gatedBucket) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	g.once.Do(func() {
		close(g.reached)
		select {
		case <-g.open:
		case <-ctx.Done():
		}
	})
	return g.Bucket.PutIfAbsent(ctx, key, data)
}

// queuedEdits returns the number of edits that are queued for the test tenant.
func queuedEdits(o *Owner) int {
	o.cache.mu.Lock()
	c := o.cache.tenants["acme"]
	o.cache.mu.Unlock()
	c.queue.mu.Lock()
	defer c.queue.mu.Unlock()
	return len(c.queue.waiting)
}

func TestConcurrentAddsAreBatched(t *testing.T) {
	inner := bucket.NewInMemory()
	g := newGatedBucket(inner)
	o := newTestOwner(g, time.Now)
	const followers = 20
	var done sync.WaitGroup
	add := func(n int, want AddResult) {
		done.Go(func() {
			added, err := o.Add(t.Context(), "acme", testBlock(n))
			if err != nil || added != want {
				t.Errorf("block %d: %v, %v", n, added, err)
			}
		})
	}
	add(0, AddResult{Version: 1})
	<-g.reached
	for n := range followers {
		add(1+n, AddResult{Version: 2})
	}
	require.Eventually(t, func() bool { return queuedEdits(o) == followers }, time.Minute, time.Millisecond)
	close(g.open)
	done.Wait()
	require.Len(t, requireHistory(t, inner, "acme", 2).Blocks, 1+followers)
}

// TestCancelledBatchWriterDoesNotFailOtherEdits cancels the caller that writes a batch on behalf of
// other callers.
func TestCancelledBatchWriterDoesNotFailOtherEdits(t *testing.T) {
	inner := bucket.NewInMemory()
	first := newGatedBucket(inner)
	o := newTestOwner(first, time.Now)
	ctx, cancel := context.WithCancel(t.Context())
	leader := make(chan error, 1)

	// Queue the followers first, so that they become part of the leader's batch.
	c, err := o.cache.acquire("acme")
	require.NoError(t, err)
	require.NoError(t, c.lock(t.Context()))
	var done sync.WaitGroup
	const followers = 5
	for n := range followers {
		done.Go(func() {
			if _, err := o.Add(t.Context(), "acme", testBlock(1+n)); err != nil {
				t.Errorf("block %d: %v", 1+n, err)
			}
		})
	}
	require.Eventually(t, func() bool { return queuedEdits(o) == followers }, time.Minute, time.Millisecond)
	r := &request{edit: addEdit(testBlock(0), &sourceScope{}, &AddResult{}), done: make(chan error, 1)}
	c.queue.push(r)
	go func() {
		err := o.writeBatch(ctx, c, r)
		c.unlock()
		leader <- err
	}()
	<-first.reached
	cancel()
	require.Equal(t, errkind.Canceled, errkind.Of(<-leader))
	done.Wait()
	o.cache.release(c)
	m, err := o.Current(t.Context(), "acme")
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(m.Blocks), followers)
}

func TestCancelledAddIsNotApplied(t *testing.T) {
	g := newGatedBucket(bucket.NewInMemory())
	o := newTestOwner(g, time.Now)
	var done sync.WaitGroup
	done.Go(func() {
		if _, err := o.Add(t.Context(), "acme", testBlock(0)); err != nil {
			t.Error(err)
		}
	})
	<-g.reached
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := o.Add(ctx, "acme", testBlock(1))
	require.Equal(t, errkind.Canceled, errkind.Of(err))
	require.Zero(t, queuedEdits(o))
	_, err = o.Refresh(ctx, "acme")
	require.Equal(t, errkind.Canceled, errkind.Of(err))
	close(g.open)
	done.Wait()
	m, err := o.Current(t.Context(), "acme")
	require.NoError(t, err)
	require.Len(t, m.Blocks, 1)
}

// TestAbandonedEditIsNotRequeued checks that a cancelled edit is not applied later. By then, its
// output block may have been deleted, or the user may no longer want the change.
func TestAbandonedEditIsNotRequeued(t *testing.T) {
	inner := bucket.NewInMemory()
	g := newGatedBucket(inner)
	o := newTestOwner(g, time.Now)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	c, err := o.cache.acquire("acme")
	require.NoError(t, err)
	require.NoError(t, c.lock(t.Context()))
	follower := make(chan error, 1)
	followerCtx, cancelFollower := context.WithCancel(t.Context())
	go func() {
		_, err := o.Add(followerCtx, "acme", testBlock(1))
		follower <- err
	}()
	require.Eventually(t, func() bool { return queuedEdits(o) == 1 }, time.Minute, time.Millisecond)
	r := &request{edit: addEdit(testBlock(0), &sourceScope{}, &AddResult{}), done: make(chan error, 1)}
	c.queue.push(r)
	leader := make(chan error, 1)
	go func() {
		leader <- o.writeBatch(ctx, c, r)
	}()
	<-g.reached
	cancelFollower()
	require.Equal(t, errkind.Canceled, errkind.Of(<-follower))
	cancel()
	require.Equal(t, errkind.Canceled, errkind.Of(<-leader))
	c.unlock()
	o.cache.release(c)
	require.Zero(t, queuedEdits(o))
}

func TestAddRejectsInvalidInput(t *testing.T) {
	o := newTestOwner(bucket.NewInMemory(), time.Now)
	_, err := o.Add(t.Context(), "acme", Block{})
	require.Equal(t, errkind.Invalid, errkind.Of(err))
	_, err = o.Add(t.Context(), "../acme", testBlock(1))
	require.Equal(t, errkind.Invalid, errkind.Of(err))
}

func TestConcurrentRefreshesShareTheirRequests(t *testing.T) {
	bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
	o := newTestOwner(bkt, time.Now)
	_, err := o.Current(t.Context(), "acme")
	require.NoError(t, err)
	before := len(bkt.Ops())

	c, err := o.cache.acquire("acme")
	require.NoError(t, err)
	require.NoError(t, c.lock(t.Context()))
	const readers = 50
	var begun, done sync.WaitGroup
	for range readers {
		begun.Add(1)
		done.Go(func() {
			begun.Done()
			if _, err := o.Refresh(t.Context(), "acme"); err != nil {
				t.Error(err)
			}
		})
	}
	begun.Wait()
	users := func() int {
		o.cache.mu.Lock()
		defer o.cache.mu.Unlock()
		return c.users
	}
	require.Eventually(t, func() bool { return users() == readers+1 }, time.Minute, time.Millisecond)
	c.unlock()
	done.Wait()
	o.cache.release(c)
	require.Less(t, len(bkt.Ops())-before, readers/2)
}

func TestMemoryForManifestsIsBounded(t *testing.T) {
	bkt := bucket.NewInMemory()
	o := newTestOwner(bkt, time.Now)
	o.cache.maxWeight = 10 * (tenantWeight + 2)
	for n := range 50 {
		for b := range 2 {
			_, err := o.Add(t.Context(), fmt.Sprintf("tenant-%02d", n), testBlock(b))
			require.NoError(t, err)
		}
		_, err := o.Current(t.Context(), "tenant-00")
		require.NoError(t, err)
	}
	require.Len(t, o.cache.tenants, 10)
	require.Contains(t, o.cache.tenants, "tenant-00", "a recently used tenant must stay cached")
	require.Equal(t, 10*(tenantWeight+2), o.cache.weight)
	m, err := o.Current(t.Context(), "tenant-20")
	require.NoError(t, err)
	require.Len(t, m.Blocks, 2, "an evicted manifest must be reloaded")
	added, err := o.Add(t.Context(), "tenant-30", testBlock(2))
	require.NoError(t, err)
	require.Equal(t, AddResult{Version: 3}, added)

	before := o.cache.weight
	o.cache.maxWeight *= 2
	_, err = o.Delete(t.Context(), "tenant-30", Deletion{Selectors: []string{"up"}})
	require.NoError(t, err)
	require.Equal(t, before+1, o.cache.weight, "deletions must count toward the weight")
}

func TestTenants(t *testing.T) {
	bkt := bucket.NewInMemory()
	o := newTestOwner(bkt, time.Now)
	tenants, err := o.Tenants(t.Context())
	require.NoError(t, err)
	require.Empty(t, tenants)
	for _, id := range []string{"b", "a", "anonymous"} {
		_, err := o.Add(t.Context(), id, testBlock(1))
		require.NoError(t, err)
	}
	for _, key := range []string{
		"file-at-the-top", "__mimir_cluster/seed.json", "~duramen/probe/x", "with blank/x",
		"lost+found/x", ".snapshot/x",
	} {
		buckettest.Put(t, bkt, key, "x")
	}
	tenants, err = o.Tenants(t.Context())
	require.NoError(t, err)
	require.Equal(t, []string{"a", "anonymous", "b"}, tenants)
	failing := faultbucket.New(t, bkt, faultbucket.On("List", faultbucket.Before))
	faulty := newTestOwner(failing, time.Now)
	for range 2 {
		require.NoError(t, faulty.Check(), "a single failure must not fail the health check")
		_, err = faulty.Tenants(t.Context())
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
	}
	require.ErrorIs(t, faulty.Check(), faultbucket.ErrInjected)
	failing.SetPlan(nil)
	_, err = faulty.Tenants(t.Context())
	require.NoError(t, err)
	require.NoError(t, faulty.Check())
}
