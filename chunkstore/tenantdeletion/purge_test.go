package tenantdeletion

import (
	"context"
	"encoding/json"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/countbucket"
	"github.com/duramendb/duramen/test/faultbucket"
)

func discardLogger() *slog.Logger { return slog.New(slog.DiscardHandler) }

// requirePurged checks that only the last manifest version and the finished mark of tenant "a"
// remain, and that tenant "ab" still has otherKeys.
func requirePurged(w *fixture, otherKeys []string) {
	w.t.Helper()
	m := w.manifest("a")
	require.Empty(w.t, m.Blocks)
	require.NotZero(w.t, m.TenantDeletion.FinishedAt)
	require.Equal(w.t, 2, m.TenantDeletion.Blocks)
	require.EqualValues(w.t, 20, m.TenantDeletion.Bytes)
	require.Equal(w.t, []string{manifest.Key("a", m.Version)}, w.keys("a/"))
	mark, found, err := readMark(w.t.Context(), w.inner, MarkKey("a"))
	require.NoError(w.t, err)
	require.True(w.t, found)
	require.True(w.t, mark.Finished())
	require.Equal(w.t, m.TenantDeletion.FinishedAt, mark.FinishedAt())
	require.Equal(w.t, otherKeys, w.keys("ab/"))
}

func TestPurgeKeepsOnlyDeletionRecord(t *testing.T) {
	w := newFixture(t)
	w.fill("a")
	w.fill("ab")
	otherKeys := w.keys("ab/")
	counted := countbucket.New(w.inner)
	owner := w.newOwner(counted)
	_, err := NewRequests(counted, owner, time.Hour, nil).Delete(t.Context(), "a")
	require.NoError(t, err)
	before := w.keys("")
	w.at = w.at.Add(59 * time.Minute)
	finished, err := Purge(t.Context(), counted, owner, "a", w.at, nil, discardLogger())
	require.NoError(t, err)
	require.False(t, finished)
	require.Equal(t, before, w.keys(""), "nothing may be deleted during the grace period")

	w.at = w.at.Add(time.Minute)
	counted.Reset()
	finished, err = Purge(t.Context(), counted, owner, "a", w.at, nil, discardLogger())
	require.NoError(t, err)
	require.True(t, finished)
	requirePurged(w, otherKeys)
	deletes := 0
	for _, op := range counted.Ops() {
		if op.Method == "Delete" {
			deletes++
			metas := strings.Contains(op.Key, "meta.json")
			require.Equal(t, deletes == 1, metas, "meta.json first: %s", op.Key)
		}
	}
	require.Equal(t, 3, deletes, "expected three batches: meta.json files, other objects, old versions")

	version := w.manifest("a").Version
	finished, err = Purge(t.Context(), counted, owner, "a", w.at, nil, discardLogger())
	require.NoError(t, err)
	require.True(t, finished)
	require.Equal(t, version, w.manifest("a").Version, "a repeated purge must change nothing")
	finished, err = Purge(t.Context(), counted, owner, "ab", w.at, nil, discardLogger())
	require.NoError(t, err)
	require.False(t, finished, "no deletion was requested for this tenant")
	require.Equal(t, otherKeys, w.keys("ab/"))
}

// TestInterruptedPurgeCanBeResumed fails a purge before and after each bucket operation, and then
// completes it with another Owner.
func TestInterruptedPurgeCanBeResumed(t *testing.T) {
	for _, fault := range []faultbucket.Fault{faultbucket.Before, faultbucket.After} {
		for n, done := 1, false; !done; n++ {
			require.Less(t, n, 200)
			w := newFixture(t)
			w.fill("a")
			w.fill("ab")
			otherKeys := w.keys("ab/")
			faulty := faultbucket.New(t, w.inner, nil)
			owner := w.newOwner(faulty)
			_, err := NewRequests(w.inner, owner, time.Minute, nil).Delete(t.Context(), "a")
			require.NoError(t, err)
			w.at = w.at.Add(time.Minute)
			calls := 0
			faulty.AllowUnusedPlans().SetPlan(func(faultbucket.Op) faultbucket.Fault {
				if calls++; calls >= n { // Simulate a crash by failing all later operations.
					if calls == n {
						return fault
					}
					return faultbucket.Before
				}
				return faultbucket.None
			})
			_, err = Purge(t.Context(), faulty, owner, "a", w.at, nil, discardLogger())
			done = calls < n
			if done {
				require.NoError(t, err)
			}
			w.at = w.at.Add(time.Minute)
			finished, err := Purge(t.Context(), w.inner, w.newOwner(w.inner), "a", w.at, nil, discardLogger())
			require.NoError(t, err, "operation %d", n)
			require.True(t, finished, "operation %d", n)
			requirePurged(w, otherKeys)
		}
	}
}

// TestInterruptedRequestCanBeRetried fails Delete and Undelete at each bucket operation and retries
// them.
func TestInterruptedRequestCanBeRetried(t *testing.T) {
	for _, fault := range []faultbucket.Fault{faultbucket.Before, faultbucket.After} {
		for n, done := 1, false; !done; n++ {
			w := newFixture(t)
			w.fill("a")
			require.NoError(t, w.inner.Delete(t.Context(), LegacyMarkKey("a")))
			before := w.keys("a/0")
			faulty := faultbucket.New(t, w.inner, nil)
			r := NewRequests(faulty, w.newOwner(faulty), time.Minute, nil)
			calls := 0
			faulty.AllowUnusedPlans().SetPlan(func(faultbucket.Op) faultbucket.Fault {
				if calls++; calls == n {
					return fault
				}
				return faultbucket.None
			})
			if _, err := r.Delete(t.Context(), "a"); err != nil {
				_, err = r.Delete(t.Context(), "a")
				require.NoError(t, err, n)
			}
			require.True(t, w.manifest("a").Deleting())
			require.Contains(t, w.keys(MarkPrefix), MarkKey("a"))
			if _, err := r.Undelete(t.Context(), "a"); err != nil {
				_, err = r.Undelete(t.Context(), "a")
				require.NoError(t, err, n)
			}
			done = calls < n
			require.Nil(t, w.manifest("a").TenantDeletion)
			require.Empty(t, w.keys(MarkPrefix))
			require.Equal(t, before, w.keys("a/0"))
		}
	}
}

// TestPurgeDeletesConcurrentUploads checks that a block that an ingester uploads during the purge
// is also deleted.
func TestPurgeDeletesConcurrentUploads(t *testing.T) {
	w := newFixture(t)
	w.fill("a")
	_, err := NewRequests(w.inner, w.owner, 0, nil).Delete(t.Context(), "a")
	require.NoError(t, err)
	late := &lateShipper{Bucket: w.inner, w: w}
	finished, err := Purge(t.Context(), late, w.newOwner(w.inner), "a", w.at.Add(time.Second), nil, discardLogger())
	require.NoError(t, err)
	require.True(t, finished)
	require.Len(t, w.keys("a/"), 1)
	require.Equal(t, 3, w.manifest("a").TenantDeletion.Blocks)
}

// lateShipper is a bucket that uploads a block after the first listing.
type lateShipper struct {
	bucket.Bucket
	w    *fixture
	done bool
}

func (b *lateShipper) List(ctx context.Context, prefix string, recursive bool, fn func(bucket.Object) error) error {
	err := b.Bucket.List(ctx, prefix, recursive, fn)
	if !b.done {
		b.done = true
		b.w.ship("a", 9)
	}
	return err
}

func TestStatus(t *testing.T) {
	w := newFixture(t)
	w.fill("a")
	notifications := 0
	r := NewRequests(w.inner, w.owner, time.Hour, func() { notifications++ })
	ctx := t.Context()
	s, err := r.Status(ctx, "a")
	require.NoError(t, err)
	require.Equal(t, Status{TenantID: "a", State: StateNone, Blocks: 2}, s)
	s, err = r.Delete(ctx, "a")
	require.NoError(t, err)
	require.Equal(t, StateGrace, s.State)
	require.Equal(t, w.at.Add(time.Hour).UnixMilli(), s.GraceUntil)
	require.Equal(t, 1, notifications)
	s, err = r.Undelete(ctx, "a")
	require.NoError(t, err)
	require.Equal(t, StateNone, s.State)
	require.Equal(t, 2, notifications)
	_, err = r.Delete(ctx, "a")
	require.NoError(t, err)
	w.at = w.at.Add(time.Hour)
	require.NoError(t, w.owner.DropAllBlocks(ctx, "a"))
	s, err = r.Status(ctx, "a")
	require.NoError(t, err)
	require.Equal(t, StateDeleting, s.State)
	require.False(t, s.BlocksDeleted)
	_, err = r.Undelete(ctx, "a")
	require.Equal(t, errkind.Gone, errkind.Of(err), "the purge has started")
	_, err = Purge(ctx, w.inner, w.owner, "a", w.at, nil, discardLogger())
	require.NoError(t, err)
	s, err = r.Status(ctx, "a")
	require.NoError(t, err)
	require.Equal(t, StateDeleted, s.State)
	require.True(t, s.BlocksDeleted)
	require.Equal(t, 2, s.DeletedBlocks)
	_, err = r.Undelete(ctx, "a")
	require.Equal(t, errkind.Gone, errkind.Of(err))
}

func TestReadForeignMarks(t *testing.T) {
	w := newFixture(t)
	ctx := t.Context()
	w.put("a/x")
	put := func(key, content string) {
		require.NoError(t, w.inner.Put(ctx, key, strings.NewReader(content), int64(len(content))))
	}
	put(MarkKey("a"), `{"deletion_time":1700000000}`)
	put(LegacyMarkKey("b"), `{"deletion_time":1700000001,"finished_time":1700000002,"something":"new"}`)
	put(MarkPrefix+"c/else.json", `{}`)
	put(MarkKey("d"), `no JSON`)
	cache := NewMarkCache(w.inner)
	marks, err := cache.Refresh(ctx)
	require.NoError(t, err)
	require.Len(t, marks, 2)
	require.EqualValues(t, 1700000000, marks["a"].DeletionTime)
	require.Zero(t, marks["d"].DeletionTime)
	b, found, err := readMark(ctx, w.inner, LegacyMarkKey("b"))
	require.NoError(t, err)
	require.True(t, found)
	require.EqualValues(t, 1700000002000, b.FinishedAt())
	_, found, err = readMark(ctx, w.inner, MarkKey("c"))
	require.NoError(t, err)
	require.False(t, found)

	counted := countbucket.New(w.inner)
	cache.bkt = counted
	_, err = cache.Refresh(ctx)
	require.NoError(t, err)
	require.Len(t, counted.Ops(), 1, "unchanged marks must not be read again")
	w.at = w.at.Add(time.Second)
	require.NoError(t, WriteMark(ctx, w.inner, "a",
		NewMark(manifest.TenantDeletion{RequestedAt: 5000, FinishedAt: 6500})))
	marks, err = cache.Refresh(ctx)
	require.NoError(t, err)
	a := marks["a"]
	require.EqualValues(t, 6500, a.FinishedAt())
	require.EqualValues(t, 7, a.FinishedTime, "the finish time must be rounded up to whole seconds")
	require.NoError(t, RemoveMark(ctx, w.inner, "a"))
	marks, err = cache.Refresh(ctx)
	require.NoError(t, err)
	require.NotContains(t, marks, "a")
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte(`{"deletion_time":1,"finished_time":2}`))
	f.Add([]byte(`{"deletion_time":1,"duramen":{"grace_until":5,"blocks":-1}}`))
	f.Add([]byte(`null`))
	f.Add([]byte(`{"deletion_time":-1}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		m := DecodeMark(data)
		if m.DeletionTime < 0 || m.FinishedTime < 0 {
			t.Fatalf("%+v", m)
		}
		again, err := json.Marshal(m)
		require.NoError(t, err)
		require.Equal(t, m, DecodeMark(again))
	})
}

// TestPurgeDeletesExternalObjects checks that purgeExternal runs after the blocks are dropped and before
// the deletion finishes, and that it is retried until it succeeds.
func TestPurgeDeletesExternalObjects(t *testing.T) {
	w := newFixture(t)
	w.fill("a")
	_, err := NewRequests(w.inner, w.owner, time.Hour, nil).Delete(t.Context(), "a")
	require.NoError(t, err)
	calls, failure := 0, errkind.New(errkind.Unavailable, "not now")
	purgeExternal := func(_ context.Context, tenantID string) error {
		calls++
		require.Equal(t, "a", tenantID)
		m := w.manifest("a")
		require.Empty(t, m.Blocks)
		require.Zero(t, m.TenantDeletion.FinishedAt)
		return failure
	}
	_, err = Purge(t.Context(), w.inner, w.owner, "a", w.at, purgeExternal, discardLogger())
	require.NoError(t, err)
	require.Zero(t, calls, "nothing may be deleted during the grace period")
	w.at = w.at.Add(time.Hour)
	_, err = Purge(t.Context(), w.inner, w.owner, "a", w.at, purgeExternal, discardLogger())
	require.ErrorIs(t, err, failure)
	failure = nil
	for range 2 {
		finished, err := Purge(t.Context(), w.inner, w.owner, "a", w.at, purgeExternal, discardLogger())
		require.NoError(t, err)
		require.True(t, finished)
		require.Equal(t, 2, calls, "purgeOthers must not run after the deletion has finished")
	}
}

func TestFaultyReadIsNotADeletionRequest(t *testing.T) {
	bkt := &faultbucket.Distorted{Bucket: bucket.NewInMemory(), Change: faultbucket.FlipInObject(0)}
	require.NoError(t, WriteMark(t.Context(), bkt, "a", Mark{DeletionTime: 1, FinishedTime: 2}))
	_, _, err := ReadMark(t.Context(), bkt, "a")
	require.ErrorIs(t, err, bucket.ErrUnconfirmed)
}
