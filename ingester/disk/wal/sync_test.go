package wal

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faketime"
)

// These are the values of SyncerOptions.OnCommit.
const (
	syncOnCommit     = true
	syncPeriodically = false
)

// openSyncer returns a Syncer that stays open until the end of the test.
func openSyncer(t *testing.T, onCommit bool, root string, onError func([]string, error)) *Syncer {
	t.Helper()
	w := NewSyncer(SyncerOptions{Dir: root, OnCommit: onCommit, OnError: onError}, slog.New(slog.DiscardHandler),
		prometheus.NewRegistry())
	require.NoError(t, w.Open())
	t.Cleanup(func() { require.NoError(t, w.Close()) })
	return w
}

func TestCommitsShareASync(t *testing.T) {
	w := openSyncer(t, syncOnCommit, t.TempDir(), nil)
	began, finish := make(chan struct{}), make(chan struct{})
	w.opts.SyncVolume = func(*os.File) error { began <- struct{}{}; <-finish; return nil }
	var wg sync.WaitGroup
	var acked atomic.Int32
	commit := func(tenant string) {
		wg.Go(func() {
			require.NoError(t, w.Committed(context.Background(), tenant))
			acked.Add(1)
		})
	}
	commit("first")
	<-began // Later commits may be too late for this sync.
	for _, tenant := range []string{"a", "b", "c", "a", "b", "c"} {
		commit(tenant)
	}
	require.Eventually(t, func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return len(w.next.tenants) == 3
	}, time.Minute, time.Millisecond)
	require.Zero(t, acked.Load(), "a commit was acknowledged before a sync")
	finish <- struct{}{}
	<-began
	require.LessOrEqual(t, acked.Load(), int32(1))
	finish <- struct{}{}
	done := make(chan struct{})
	go func() { wg.Wait(); close(done) }()
	for { // A commit that had not joined the second round needs another sync.
		select {
		case <-began:
			finish <- struct{}{}
		case <-done:
			require.EqualValues(t, 7, acked.Load())
			return
		}
	}
}

func TestConcurrentCommits(t *testing.T) {
	w := openSyncer(t, syncOnCommit, t.TempDir(), nil)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 50 {
				require.NoError(t, w.Committed(context.Background(), "a"))
			}
		})
	}
	wg.Wait()
}

func TestFailedSyncIsNeverRetried(t *testing.T) {
	failure := errors.New("input/output error")
	var reported [][]string
	w := openSyncer(t, syncOnCommit, t.TempDir(), func(dirs []string, err error) {
		require.ErrorIs(t, err, failure)
		reported = append(reported, dirs)
	})
	w.opts.SyncVolume = func(*os.File) error {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.next.tenants["meanwhile"] = struct{}{} // The pages of a concurrent commit may also be lost.
		return failure
	}
	err := w.Committed(context.Background(), "a")
	require.ErrorIs(t, err, failure)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))

	w.opts.SyncVolume = func(*os.File) error { return nil }
	for _, tenant := range []string{"a", "meanwhile"} {
		require.ErrorIs(t, w.Committed(context.Background(), tenant), failure,
			"a later successful sync must not clear the error")
	}
	require.NoError(t, w.Committed(context.Background(), "other"))
	require.Equal(t, []string{"a", "meanwhile"}, reported[0])
	w.Forget("a")
	require.NoError(t, w.Committed(context.Background(), "a"))
}

func TestCommittedReturnsWhenContextIsCanceled(t *testing.T) {
	w := openSyncer(t, syncOnCommit, t.TempDir(), nil)
	w.syncLock <- struct{}{} // Simulate a sync in progress.
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	err := w.Committed(ctx, "a")
	require.ErrorIs(t, err, context.Canceled)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	<-w.syncLock
}

func TestPeriodicSyncRunsOnlyAfterCommits(t *testing.T) { faketime.Test(t, testPeriodicSync) }

func testPeriodicSync(t *testing.T) {
	ticks := make(chan time.Time)
	tick := func() { ticks <- time.Time{}; synctest.Wait() } // tick returns after the triggered sync has finished.
	synced := make(chan struct{}, 10)
	results := make(chan error, 10)
	var mu sync.Mutex
	var reported []string
	w := openSyncer(t, syncPeriodically, t.TempDir(), func(dirs []string, _ error) {
		mu.Lock()
		defer mu.Unlock()
		reported = append(reported, dirs...)
	})
	w.ticks = ticks
	w.opts.SyncVolume = func(*os.File) error { err := <-results; synced <- struct{}{}; return err }
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- w.Run(ctx) }()

	tick() // Nothing was committed, so there is no sync.
	require.NoError(t, w.Committed(ctx, "a"))
	require.NoError(t, w.Committed(ctx, "a"))
	require.NoError(t, w.Committed(ctx, "b"))
	results <- nil
	tick()
	<-synced
	tick()
	require.Empty(t, synced, "no sync is expected without a new commit")

	require.NoError(t, w.Committed(ctx, "c"))
	require.NoError(t, w.Committed(ctx, "a"))
	results <- errors.New("input/output error")
	tick()
	<-synced
	tick() // The failed sync is not retried.
	mu.Lock()
	require.Equal(t, []string{"a", "c"}, reported, "tenant b was synced before the failure")
	mu.Unlock()

	require.NoError(t, w.Committed(ctx, "d"))
	results <- nil
	cancel()
	require.NoError(t, <-done)
	require.Len(t, synced, 1, "Run must sync a last time before it returns")
}

func TestCancelDuringSyncTriggersFinalSync(t *testing.T) {
	w := openSyncer(t, syncPeriodically, t.TempDir(), nil)
	ctx, cancel := context.WithCancel(t.Context())
	ticks, syncs := make(chan time.Time, 1), 0
	w.ticks = ticks
	w.opts.SyncVolume = func(*os.File) error {
		if syncs++; syncs == 1 {
			cancel()
			return w.Committed(t.Context(), "late")
		}
		return nil
	}
	require.NoError(t, w.Committed(t.Context(), "a"))
	ticks <- time.Time{}
	require.NoError(t, w.Run(ctx))
	require.Equal(t, 2, syncs)
}

// TestSyncSucceedsAfterDirectoryIsRemoved checks that removing the directory after a successful
// Open does not make Run fail, which would stop the process.
func TestSyncSucceedsAfterDirectoryIsRemoved(t *testing.T) {
	root := filepath.Join(t.TempDir(), "ingester")
	require.Error(t, NewSyncer(SyncerOptions{Dir: root}, slog.New(slog.DiscardHandler), nil).Open())
	require.NoError(t, os.Mkdir(root, 0o755))
	w := openSyncer(t, syncPeriodically, root, nil)
	require.NoError(t, os.Remove(root))
	require.NoError(t, w.Committed(t.Context(), "a"))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.NoError(t, w.Run(ctx))
}
