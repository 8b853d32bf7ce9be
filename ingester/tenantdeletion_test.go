package ingester

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultbucket"
)

// mark writes a deletion mark for tenant "a", and waits until applied returns true.
func (f *fixture) mark(d manifest.TenantDeletion, applied func() bool) {
	f.t.Helper()
	require.NoError(f.t, tenantdeletion.WriteMark(f.t.Context(), f.bkt, "a", tenantdeletion.NewMark(d)))
	f.CheckTenantDeletions()
	require.Eventually(f.t, applied, 30*time.Second, time.Millisecond)
}

func (f *fixture) unmark() {
	f.t.Helper()
	require.NoError(f.t, tenantdeletion.RemoveMark(f.t.Context(), f.bkt, "a"))
	f.CheckTenantDeletions()
	require.Eventually(f.t, func() bool { return f.tenantDeletions.checkNotDeleted("a") == nil },
		30*time.Second, time.Millisecond)
}

func (f *fixture) isRejected() bool { return f.tenantDeletions.checkNotDeleted("a") != nil }

func (f *fixture) manifestBlocks() int {
	m, err := f.catalog.Current(f.t.Context(), "a")
	require.NoError(f.t, err)
	return len(m.Blocks)
}

// requireGone checks that all writes and reads of tenant "a" fail with an error of kind Gone.
func (f *fixture) requireGone() {
	f.t.Helper()
	ctx := f.t.Context()
	errs := []error{f.Push(ctx, "a", &(&batch{}).floats(named("x"), 1, 5).Batch, &ingesterapi.PushResult{})}
	_, _, err := f.ChunkQuerier(ctx, "a", noManifest, math.MinInt64, math.MaxInt64)
	errs = append(errs, err)
	_, err = f.Plan(ctx, "a", noManifest, math.MinInt64, math.MaxInt64)
	errs = append(errs, err)
	_, err = f.Metadata(ctx, "a", "")
	errs = append(errs, err)
	_, err = f.HeadStats(ctx, "a", 1)
	errs = append(errs, err)
	_, err = f.UserStats(ctx, "a")
	errs = append(errs, err)
	for n, err := range errs {
		require.Equal(f.t, errkind.Gone, errkind.Of(err), "%d: %v", n, err)
	}
}

func (f *fixture) tenantDir() string { return filepath.Join(f.dir, "a") }

func missing(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}

var requested = manifest.TenantDeletion{RequestedAt: ms(testStart), GraceUntil: ms(testStart) + 86_400_000}

// TestTenantMarkedForDeletionKeepsItsData checks that a marked tenant rejects all requests, uploads
// its samples, and keeps its directory across restarts. After the mark is removed, all samples must
// be readable.
func TestTenantMarkedForDeletionKeepsItsData(t *testing.T) {
	f := newFixture(t)
	// One sample is in the future.
	f.push((&batch{}).floats(named("x"), 1, ms(testStart)-2000, ms(testStart)-1000, ms(testStart)+60_000))
	before := f.read()
	require.NoError(t, f.Push(t.Context(), "ab", &(&batch{}).floats(named("x"), 1, ms(testStart)).Batch,
		&ingesterapi.PushResult{}))

	f.mark(requested, func() bool {
		return f.isRejected() && f.manifestBlocks() == 1 && !missing(deletionMarker(f.tenantDir()))
	})
	f.requireGone()
	require.NoError(t, f.Push(t.Context(), "ab", &(&batch{}).floats(named("x"), 1, ms(testStart)+1).Batch,
		&ingesterapi.PushResult{}), "other tenants must not be affected")

	// The bucket is unavailable during a restart, so the marker on disk must suffice.
	working := f.bkt
	f.bkt = faultbucket.New(t, working, faultbucket.On("List", faultbucket.Before))
	f.restart()
	f.requireGone()
	f.bkt = working
	f.restart()
	f.requireGone()
	f.unmark()
	require.Equal(t, before, f.read())
	require.True(t, missing(deletionMarker(f.tenantDir())))
	f.push((&batch{}).floats(named("x"), 1, ms(testStart)+61_000))
}

// TestFinishedDeletionRemovesDirectory checks that a finished deletion removes the tenant's
// directory, and that later writes create a new tenant.
func TestFinishedDeletionRemovesDirectory(t *testing.T) {
	f := newFixture(t)
	f.push((&batch{}).floats(named("x"), 1, ms(testStart)))
	f.mark(requested, func() bool { return f.isRejected() && f.manifestBlocks() == 1 })
	finished := requested
	finished.FinishedAt = ms(testStart) + 90_000_000 // The compactor's clock is ahead.
	f.mark(finished, func() bool { return missing(f.tenantDir()) && !f.isRejected() })
	require.Empty(t, f.read())

	f.push((&batch{}).floats(named("y"), 2, ms(testStart)+1))
	f.CheckTenantDeletions()
	f.restart()
	f.CheckTenantDeletions()
	_, err := f.Flush(t.Context(), "a", true)
	require.NoError(t, err, "the new tenant must be able to upload")
	require.Len(t, f.read(), 1)
	require.False(t, missing(f.tenantDir()))
}

// TestTenantDeletedWhileIngesterWasDown covers an ingester that was down during the whole deletion.
// It must upload none of the tenant's blocks, and must remove its directory.
func TestTenantDeletedWhileIngesterWasDown(t *testing.T) {
	f := newFixture(t)
	f.push((&batch{}).floats(named("x"), 1, ms(testStart)))
	f.stop()
	// This is left over from an earlier crash.
	require.NoError(t, os.MkdirAll(filepath.Join(f.dir, deletedPrefix+"z"), 0o777))
	finished := requested
	finished.FinishedAt = ms(testStart) + 90_000_000
	require.NoError(t, tenantdeletion.WriteMark(t.Context(), f.bkt, "a", tenantdeletion.NewMark(finished)))
	working := f.bkt
	f.bkt = faultbucket.New(t, working, faultbucket.On("List", faultbucket.Before))
	f.clock.advance(48 * time.Hour)
	f.start()
	require.True(t, missing(filepath.Join(f.dir, deletedPrefix+"z")))
	_, err := f.Flush(t.Context(), "a", true)
	require.Error(t, err, "no block may be uploaded before the marks are known")
	require.Zero(t, f.manifestBlocks())
	f.bkt.(*faultbucket.Bucket).SetPlan(nil)
	f.CheckTenantDeletions()
	require.Eventually(t, func() bool { return missing(f.tenantDir()) && !f.isRejected() },
		30*time.Second, time.Millisecond)
	require.Zero(t, f.manifestBlocks())
	require.Empty(t, f.read())
}

// TestReadingMarksTakesOneListRequest checks the cost of reading the deletion marks if there are
// none.
func TestReadingMarksTakesOneListRequest(t *testing.T) {
	f := newStoppedFixture(t)
	counted := faultbucket.New(t, bucket.NewInMemory(), nil)
	f.bkt = counted
	f.start()
	require.Eventually(t, func() bool { return f.tenantDeletions.marks.Load() != nil },
		30*time.Second, time.Millisecond)
	f.stop()
	require.Len(t, counted.Ops(), 1)
}

// TestIdleIngesterMakesTwoBucketRequestsPerMinute counts one request for the deletion marks and one
// for the bucket's identity. The identity guard must not make a separate periodic check in
// addition.
func TestIdleIngesterMakesTwoBucketRequestsPerMinute(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newStoppedFixture(t)
		counted := faultbucket.New(t, bucket.NewInMemory(), nil)
		log := slog.New(slog.DiscardHandler)
		guard := identity.New(identity.Config{Create: true}, counted, time.Now, log, nil)
		i, err := New(testConfig(), testOptions(f.dir), guard, f.catalog, f.limits, time.Now, log,
			prometheus.NewRegistry())
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 2)
		for _, loop := range []func(context.Context) error{i.tenantDeletions.run, guard.Run} {
			go func() { ended <- loop(ctx) }()
			time.Sleep(time.Second / 2) // Keep the two loops from running at the same moment.
		}
		before := len(counted.Ops())
		time.Sleep(time.Hour)
		synctest.Wait()
		require.InDelta(t, 120, len(counted.Ops())-before, 4)
		cancel()
		require.ErrorIs(t, <-ended, context.Canceled)
		require.ErrorIs(t, <-ended, context.Canceled)
	})
}

// TestNewTenantIsNotMistakenForDeletedTenant covers a new tenant with the ID of a deleted one.
// Removing its directory would lose acknowledged samples.
func TestNewTenantIsNotMistakenForDeletedTenant(t *testing.T) {
	d := newTenantDeletions(nil, nil)
	d.marks.Store(&map[string]tenantdeletion.Mark{"a": {FinishedTime: 1}})
	tenant := &tenantDB{id: "a", dir: filepath.Join(t.TempDir(), "a")}
	require.False(t, d.predatesDeletion(tenant), "the tenant has no directory yet")
	require.NoError(t, os.Mkdir(tenant.dir, 0o777))
	tenant.state = tenantOpening
	require.False(t, d.predatesDeletion(tenant), "the directory has no creation time yet")
	tenant.state = tenantClosed
	require.True(t, d.predatesDeletion(tenant), "a closed directory without a creation time is from an earlier version")
}
