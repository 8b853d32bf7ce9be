package membership

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/bucket/receipt"
	"github.com/duramendb/duramen/bucket/versions"
	"github.com/duramendb/duramen/ingester/membership/recordstore"
	"github.com/duramendb/duramen/ring/record"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultbucket"
)

func newReservation(t *testing.T, level int) *Reservation {
	t.Helper()
	cfg := identity.Config{Create: true, FormatLevel: level}
	r, err := NewReservation(openDir(t), identity.New(cfg, bucket.NewInMemory(), time.Now, discard, nil), discard)
	require.NoError(t, err)
	r.Ingester = flushedIngester{}
	return r
}

// A single node serves queries before Reservation.Run has read the bucket.
func TestFirstQueryOfSingleNodeChecksBucket(t *testing.T) {
	ctx := t.Context()
	for want, damage := range map[string]func(*Reservation) error{
		"outdated copy": func(r *Reservation) error {
			return r.bucket.Delete(ctx, versions.Key(receipt.Prefix+"sequence/"+r.storageID+"/", r.receipts.Number()))
		},
		"has lost samples": func(r *Reservation) error {
			_, err := recordstore.Update(ctx, r.bucket, nil, func(next *record.Record) error {
				err := r.reserve(ctx, next)
				next.LoseBefore(1)
				return err
			})
			return err
		},
		"check of the bucket failed": func(r *Reservation) error {
			return r.bucket.Put(ctx, versions.Key(recordstore.Prefix, 1), strings.NewReader("{"), 1)
		},
	} {
		t.Run(want, func(t *testing.T) {
			r := newReservation(t, recordLevel)
			require.NoError(t, r.receipts.Advance(ctx, r.storageID, nil))
			require.NoError(t, r.receipts.Finish(ctx))
			require.NoError(t, damage(r))

			warning, err := r.Gap(ctx, true)
			require.NoError(t, err)
			require.ErrorContains(t, warning, want)
			require.ErrorContains(t, r.Check(), want, "the operator must learn of each warning")
			warning, err = r.Gap(ctx, false)
			require.NoError(t, err)
			require.Equal(t, want == "has lost samples", warning == nil, "the disk has the recent samples")

			r.conflict.Store(nil)
			r.failure.Store(nil)
			require.Equal(t, want == "has lost samples", r.Verify(ctx) == nil, "a deletion needs a complete check")
		})
	}
}

func TestLostRangeDoesNotHideOutdatedCopy(t *testing.T) {
	ctx, r := t.Context(), newReservation(t, recordLevel)
	require.NoError(t, r.receipts.Advance(ctx, r.storageID, nil))
	require.NoError(t, r.receipts.Finish(ctx))
	_, err := recordstore.Update(ctx, r.bucket, nil, func(next *record.Record) error {
		err := r.reserve(ctx, next)
		next.LoseBefore(1)
		return err
	})
	require.NoError(t, err)
	key := versions.Key(receipt.Prefix+"sequence/"+r.storageID+"/", r.receipts.Number())
	require.NoError(t, r.bucket.Delete(ctx, key))

	require.ErrorIs(t, r.Verify(ctx), errOutdatedBucket)
	require.ErrorIs(t, r.advance(ctx), errOutdatedBucket)
}

func TestSingleNodeReportsMissingUploadsOfCluster(t *testing.T) {
	ctx, r := t.Context(), newReservation(t, recordLevel)
	_, err := recordstore.Update(ctx, r.bucket, nil, func(next *record.Record) error {
		err := r.reserve(ctx, next)
		next.Floor, next.FloorEpoch = 1, next.Epoch
		return err
	})
	require.NoError(t, err)
	require.NoError(t, r.findConflict(ctx))

	names, err := receipt.Missing(ctx, r.bucket, bucket.NewInMemory())
	require.NoError(t, err)
	require.NoError(t, r.bucket.Delete(ctx, receipt.Prefix+names[0]))
	require.ErrorIs(t, r.findConflict(ctx), errOutdatedBucket)
	require.ErrorIs(t, r.advance(ctx), errLostRange)
}

func TestFailedCheckOfBucketIsRepeated(t *testing.T) {
	for _, level := range []int{1, recordLevel} {
		faketime.Test(t, func(t *testing.T) {
			r, key := newReservation(t, level), versions.Key(recordstore.Prefix, 1)
			require.NoError(t, r.bucket.Put(t.Context(), key, strings.NewReader("{"), 1))
			require.Equal(t, level, r.bucket.FormatLevel())
			canceled, cancel := context.WithCancel(t.Context())
			cancel()
			_, err := r.Gap(canceled, true)
			require.ErrorIs(t, err, context.Canceled)
			require.NoError(t, r.Check(), "a client must not be able to fail the health check")

			_, err = r.Gap(t.Context(), true)
			require.NoError(t, err)
			require.Error(t, r.Check())

			require.NoError(t, r.bucket.Delete(t.Context(), key))
			ctx, cancel := context.WithTimeout(t.Context(), reserveInterval)
			defer cancel()
			require.ErrorIs(t, r.Run(ctx), context.DeadlineExceeded)
			require.NoError(t, r.Check())
		})
	}
}

func TestTrialRunDoesNotHideOutdatedCopy(t *testing.T) {
	ctx, original := t.Context(), newReservation(t, recordLevel)
	require.NoError(t, original.advance(ctx))
	copied := bucket.NewInMemory()
	_, _, err := identity.Copy(ctx, original.bucket, copied)
	require.NoError(t, err)
	require.NoError(t, original.receipts.Finish(ctx))

	guard := identity.New(identity.Config{FormatLevel: recordLevel}, copied, time.Now, discard, nil)
	trial, err := NewReservation(openDir(t), guard, discard)
	require.NoError(t, err)
	require.NoError(t, trial.advance(ctx))
	require.NoError(t, trial.receipts.Finish(ctx))

	original.bucket, original.receipts.Bucket = guard, guard
	require.ErrorIs(t, original.findConflict(ctx), errOutdatedBucket)
}

func TestNewDiskDetectsEarlierCopyAfterCrash(t *testing.T) {
	ctx, r, copied := t.Context(), newReservation(t, recordLevel), bucket.NewInMemory()
	require.NoError(t, r.advance(ctx))
	_, _, err := identity.Copy(ctx, r.bucket, copied)
	require.NoError(t, err)

	r.receipts.Bucket = identity.New(identity.Config{FormatLevel: recordLevel}, copied, time.Now, discard, nil)
	require.ErrorIs(t, r.findConflict(ctx), errOutdatedBucket)
}

func TestRecentQueriesWarnUntilBucketIsChecked(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		r, faulty := newFaultyReservation(t)
		faulty.SetPlan(faultbucket.On("List", faultbucket.Stall))
		hurried, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		warning, err := r.Gap(hurried, false)
		require.NoError(t, err)
		require.ErrorContains(t, warning, "has not finished")
		require.NoError(t, r.Check(), "a client must not be able to fail the health check")

		start := time.Now()
		for range 3 {
			warning, err := r.Gap(t.Context(), false)
			require.NoError(t, err)
			require.ErrorContains(t, warning, "check of the bucket failed")
		}
		require.Equal(t, recentCheckTimeout, time.Since(start), "only the first query waits")

		faulty.SetPlan(faultbucket.On("PutIfAbsent", faultbucket.Before))
		ctx, cancel := context.WithTimeout(t.Context(), reserveInterval)
		defer cancel()
		require.ErrorIs(t, r.Run(ctx), context.DeadlineExceeded)
		warning, err = r.Gap(t.Context(), false)
		require.NoError(t, err)
		require.NoError(t, warning, "the check needs no writes")
	})
}

func newFaultyReservation(t *testing.T) (*Reservation, *faultbucket.Bucket) {
	t.Helper()
	cfg := identity.Config{Create: true, FormatLevel: recordLevel}
	faulty := faultbucket.New(t, bucket.NewInMemory(), nil)
	bkt := identity.New(cfg, faulty, time.Now, discard, nil)
	require.NoError(t, bkt.Verify(t.Context()))
	r, err := NewReservation(openDir(t), bkt, discard)
	require.NoError(t, err)
	return r, faulty
}

// flushedIngester is a SingleIngester that has uploaded all samples and stopped.
type flushedIngester struct{}

func (flushedIngester) Unshipped() ([]string, int) { return nil, 0 }
func (flushedIngester) StoppedCleanly() bool       { return true }
func (flushedIngester) UnshippedAtStop() []string  { return nil }

func TestLastReceiptIsWrittenIfMarkCannotBeDeleted(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		r, faulty := newFaultyReservation(t)
		r.Ingester = flushedIngester{}

		ctx, stop := context.WithCancel(t.Context())
		stopped := make(chan error)
		go func() { stopped <- r.Run(ctx) }()
		synctest.Wait()
		running := r.receipts.Number()
		faulty.SetPlan(faultbucket.On("Delete", faultbucket.Before))
		stop()
		require.ErrorIs(t, <-stopped, context.Canceled)
		require.Equal(t, running+1, r.receipts.Number())
	})
}
