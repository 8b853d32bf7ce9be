package ingester

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/ingester/shipper"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

func TestRequestsFailBeforeStartAndAfterStop(t *testing.T) {
	clock := &testClock{t: testStart}
	i, err := New(testConfig(), testOptions(t.TempDir()), bucket.NewInMemory(), &testCatalog{}, &tenant.Limits{},
		clock.now,
		slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	require.NoError(t, err)
	requireUnavailable := func(reason error) {
		t.Helper()
		_, _, err := i.ChunkQuerier(t.Context(), "a", noManifest, 0, 1)
		require.ErrorIs(t, err, reason)
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
		err = i.Push(t.Context(), "a", &ingesterapi.Batch{}, &ingesterapi.PushResult{})
		require.ErrorIs(t, err, reason)
		require.ErrorIs(t, i.Check(t.Context()), reason)
		_, err = i.Flush(t.Context(), "a", false)
		require.ErrorIs(t, err, reason)
	}
	requireUnavailable(errStarting)
	s := i.Service()
	require.NoError(t, s.Start(t.Context()))
	require.NoError(t, i.Check(t.Context()))
	require.NoError(t, s.Stop())
	requireUnavailable(errStopping)
}

func TestTenantIDCannotEscapeDirectory(t *testing.T) {
	f := newFixture(t)
	for _, id := range []string{"", "..", ".", "../x", "a/b", "/etc"} {
		err := f.Push(t.Context(), id, &ingesterapi.Batch{}, &ingesterapi.PushResult{})
		require.Error(t, err, id)
	}
	entries, err := os.ReadDir(f.dir)
	require.NoError(t, err)
	require.Len(t, entries, 1)
	require.Equal(t, firstUseFileName, entries[0].Name())
}

// breakNewestSegment makes all further writes to the newest open segment in dir fail as on a full
// disk. It redirects the segment's file descriptor to /dev/full.
func breakNewestSegment(t *testing.T, dir string) {
	t.Helper()
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	require.NoError(t, err)
	defer func() { require.NoError(t, full.Close()) }()
	fds, err := os.ReadDir("/proc/self/fd")
	require.NoError(t, err)
	newest, newestFD := "", -1
	for _, e := range fds {
		target, err := os.Readlink(filepath.Join("/proc/self/fd", e.Name()))
		if err != nil || filepath.Dir(target) != dir || filepath.Base(target) < newest {
			continue
		}
		newest = filepath.Base(target)
		_, err = fmt.Sscan(e.Name(), &newestFD)
		require.NoError(t, err)
	}
	require.NotEqual(t, -1, newestFD, "no open segment in %s", dir)
	require.NoError(t, unix.Dup3(int(full.Fd()), newestFD, unix.O_CLOEXEC))
}

func TestFailedWALWriteReopens(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	before := f.push(new(batch).floats(named("x"), 1, t0))
	breakNewestSegment(t, filepath.Join(f.dir, "a", "wal"))
	b := new(batch).floats(named("x"), 1, t0+1)
	r := &ingesterapi.PushResult{}
	err := f.Push(t.Context(), "a", &b.Batch, r)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.ErrorIs(t, err, unix.ENOSPC)
	require.Zero(t, r.Floats)

	require.Equal(t, map[string][]sample{`{__name__="x"}`: floatsOf(1, t0)}, f.readWhenOpen(),
		"samples of the failed push must not be visible")
	after := f.push(b)
	require.NotEqual(t, before.TSDBEpoch, after.TSDBEpoch)
	require.Equal(t, 1, after.Floats)
	require.Equal(t, 1.0, testutil.ToFloat64(f.metrics.reopens))
	f.restart()
	require.Equal(t, map[string][]sample{`{__name__="x"}`: floatsOf(1, t0, t0+1)}, f.read())
}

func TestFailedWBLWriteIsNotAcknowledged(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	f.push(new(batch).floats(named("x"), 1, t0))
	f.push(new(batch).floats(named("x"), 1, t0-1000))
	breakNewestSegment(t, filepath.Join(f.dir, "a", "wbl"))
	b := new(batch).floats(named("x"), 1, t0-2000)
	err := f.Push(t.Context(), "a", &b.Batch, &ingesterapi.PushResult{})
	require.ErrorIs(t, err, errWBL, "Prometheus' Commit returned nil, but a restart would have lost the sample")
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	f.readWhenOpen()
	require.Equal(t, 1, f.push(b).Floats)
	f.restart()
	require.Equal(t, floatsOf(1, t0-2000, t0-1000, t0), f.read()[`{__name__="x"}`])
}

func TestFailedSyncReopens(t *testing.T) {
	f := newFixture(t)
	before := f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	f.syncFailed([]string{filepath.Join(f.dir, "a"), filepath.Join(f.dir, "unknown")}, errors.New("EIO"))
	require.Len(t, f.readWhenOpen(), 1)
	require.NotEqual(t, before.TSDBEpoch, f.push(new(batch).floats(named("x"), 1, ms(testStart))).TSDBEpoch)
}

// TestConcurrentReopensAreLimited checks the limit on concurrent WAL replays. A failed sync reopens
// all writing tenants, and each replay needs memory.
func TestConcurrentReopensAreLimited(t *testing.T) {
	f := newFixture(t)
	b := new(batch).floats(named("x"), 1, ms(testStart))
	f.push(b)
	for range openConcurrency {
		f.tenants.replays <- struct{}{}
	}
	f.syncFailed([]string{f.tenantDir()}, errors.New("EIO"))
	for _, other := range []string{"b", "c", "d", "e", "f"} { // New tenants must still open.
		require.NoError(t, f.Push(t.Context(), other, &b.Batch, &ingesterapi.PushResult{}))
	}
	require.Equal(t, tenantReopening, f.tenants.get("a").currentState())
	for range openConcurrency {
		<-f.tenants.replays
	}
	require.Len(t, f.readWhenOpen(), 1)
}

func TestFullDiskRejectsWritesAndServesReads(t *testing.T) {
	f := newFixture(t)
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	f.free.space = func(string) (int64, int64, error) { return 0, 1 << 40, nil }
	f.clock.advance(time.Minute)
	err := f.Push(t.Context(), "a", &ingesterapi.Batch{}, &ingesterapi.PushResult{})
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.Len(t, f.read(), 1)
	_, err = f.Flush(t.Context(), "a", true)
	require.NoError(t, err)
}

func TestIdleTenantIsFlushedShippedAndClosed(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	before := f.push(new(batch).floats(named("x"), 1, t0))
	f.push(new(batch).floats(named("x"), 1, t0-1000))
	a := f.tenants.byID["a"]
	f.housekeep(t.Context())
	require.Equal(t, tenantOpen, a.currentState())
	f.clock.advance(time.Hour)

	q, _, err := f.ChunkQuerier(t.Context(), "a", noManifest, 0, math.MaxInt64)
	require.NoError(t, err)
	require.NoError(t, q.Close())
	f.housekeep(t.Context())
	require.Eventually(t, func() bool {
		f.housekeep(t.Context())
		return a.currentState() == tenantClosed
	}, 20*time.Second, 10*time.Millisecond)
	m, err := f.catalog.Current(t.Context(), "a")
	require.NoError(t, err)
	require.Len(t, m.Blocks, 2, "one in order and one out of order, in different block ranges")

	f.restart()
	a = f.tenants.byID["a"]
	require.Equal(t, tenantClosed, a.currentState(), "startup must leave an idle tenant closed")
	require.Equal(t, floatsOf(1, t0-1000, t0), f.read()[`{__name__="x"}`], "a query must open the tenant")
	after := f.push(new(batch).floats(named("x"), 1, t0+1))
	require.NotEqual(t, before.TSDBEpoch, after.TSDBEpoch)

	f.restart()
	require.Equal(t, tenantOpen, f.tenants.byID["a"].currentState(),
		"startup must open a tenant with samples in its WAL")
}

func TestTenantStaysNonIdleWhileWALDirIsCreated(t *testing.T) {
	dir := t.TempDir()
	walDir := filepath.Join(dir, wal.DirName)
	require.NoError(t, os.Mkdir(discardedDir(dir), 0o777))
	require.NoError(t, os.WriteFile(walDir, nil, 0o666)) // A file at this path makes creating the directory fail.
	require.Error(t, createWALDir(dir))
	require.DirExists(t, discardedDir(dir))
	require.NoError(t, os.Remove(walDir))
	require.False(t, isIdle(dir))
	require.NoError(t, createWALDir(dir))
	require.NoDirExists(t, discardedDir(dir))
	require.False(t, isIdle(dir))
}

func TestExpiredBlocksOfIdleTenantAreDeleted(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	f.push(new(batch).floats(named("x"), 1, t0))
	f.clock.advance(time.Hour)
	a := f.tenants.byID["a"]
	closed := func() bool {
		f.housekeep(t.Context())
		return a.currentState() == tenantClosed
	}
	require.Eventually(t, closed, 20*time.Second, 10*time.Millisecond)
	f.clock.advance(10 * time.Hour)
	f.housekeep(t.Context())
	require.Equal(t, tenantClosed, a.currentState(), "no block has expired yet")
	f.clock.advance(2 * time.Hour)
	require.Eventually(t, func() bool {
		f.housekeep(t.Context())
		return a.currentState() == tenantOpen
	}, 20*time.Second, 10*time.Millisecond, "the tenant must be opened when its block expires")
	f.shipAll(t.Context())
	// This triggers the block reload that Prometheus runs every minute.
	require.NoError(t, f.tenants.byID["a"].instance.db.CompactOOOHead(t.Context()))
	require.Zero(t, f.TenantStats()[0].LocalBlocks)
	f.clock.advance(time.Hour)
	require.Eventually(t, closed, 20*time.Second, 10*time.Millisecond)
	n, held := f.count(ingesterapi.PinnedManifest{Version: 1, Cut: t0 + 1}, math.MinInt64, math.MaxInt64)
	require.Zero(t, n)
	held.Stored = nil
	require.Equal(t, ingesterapi.Coverage{Floor: t0 + 1, DeletedVersion: 1, Life: held.Life}, held)
	require.False(t, held.Fits(ingesterapi.PinnedManifest{Version: 0, Cut: t0 + 1}, 0))
}

func TestOutOfOrderWindowChangesAtRunTime(t *testing.T) {
	f := newFixture(t)
	f.limits.change(func(l *tenant.Limits) { l.OutOfOrderTimeWindow = 0 })
	t0 := ms(testStart)
	f.push(new(batch).floats(named("x"), 1, t0))
	old := new(batch).floats(named("x"), 1, t0-1000)
	require.Equal(t, ingesterapi.ReasonOutOfOrder, f.push(old).Rejected[0].Reason)
	f.limits.change(func(l *tenant.Limits) { l.OutOfOrderTimeWindow = time.Minute })
	require.Equal(t, 1, f.push(old).Floats)
	f.restart()
	require.Len(t, f.read()[`{__name__="x"}`], 2)
	f.limits.change(func(l *tenant.Limits) { l.OutOfOrderTimeWindow = 0 })
	require.Equal(t, ingesterapi.ReasonOutOfOrder, f.push(new(batch).floats(named("x"), 1, t0-500)).Rejected[0].Reason)
	require.Equal(t, 1, f.push(old).Floats, "a duplicate must count as stored with any window")
}

func TestUnreadableTenantDoesNotAffectOtherTenants(t *testing.T) {
	f := newFixture(t)
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	f.stop()
	// A directory in place of the file makes the open fail.
	require.NoError(t, os.MkdirAll(filepath.Join(f.dir, "bad", shipper.StateFileName), 0o777))
	f.start()
	require.Len(t, f.read(), 1)
	_, _, err := f.ChunkQuerier(t.Context(), "bad", noManifest, 0, 1)
	require.ErrorContains(t, err, shipper.StateFileName)
	i := slices.IndexFunc(f.TenantStats(), func(s TenantStats) bool { return s.Tenant == "bad" })
	require.Equal(t, "closed", f.TenantStats()[i].State)
	require.NoError(t, f.Check(context.Background()))
}

func TestTenantsHandler(t *testing.T) {
	f := newFixture(t)
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	getStats := func() TenantStats {
		w := httptest.NewRecorder()
		f.TenantsHandler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/ingester/tenants", nil))
		require.Equal(t, http.StatusOK, w.Code)
		var resp struct{ Tenants []TenantStats }
		require.NoError(t, json.Unmarshal(w.Body.Bytes(), &resp))
		require.Len(t, resp.Tenants, 1)
		return resp.Tenants[0]
	}
	s := getStats()
	require.Equal(t, "a", s.Tenant)
	require.Equal(t, "open", s.State)
	require.EqualValues(t, 1, s.Series)
	require.Equal(t, ms(testStart), s.OldestInMemory.UnixMilli())
	require.Zero(t, s.LastFlush)
	_, err := f.Flush(t.Context(), "a", true)
	require.NoError(t, err)
	s = getStats()
	require.Zero(t, s.OldestInMemory, "all samples are in a block")
	require.False(t, s.LastFlush.IsZero())
	require.Equal(t, 1, s.LocalBlocks)
	require.Zero(t, s.UnshippedBlocks)
}
