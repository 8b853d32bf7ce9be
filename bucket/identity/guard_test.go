package identity

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultbucket"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// process simulates a process whose stored identity survives restarts.
type process struct {
	Config

	storedID string
	log      bytes.Buffer
}

func newProcess() *process {
	p := &process{Config: Config{Create: true, FormatLevel: 1, Setting: "bucket.filesystem.directory"}}
	p.Remember = func(id string) error { p.storedID = id; return nil }
	return p
}

// guard simulates a start of the process and returns its Guard.
func (p *process) guard(b bucket.Bucket, now func() time.Time) *Guard {
	p.Known = p.storedID
	return New(p.Config, b, now, slog.New(slog.NewTextHandler(&p.log, nil)), nil)
}

func requireMismatch(t *testing.T, err error, texts ...string) {
	t.Helper()
	require.ErrorIs(t, err, ErrMismatch)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.NotErrorIs(t, err, bucket.ErrNotFound)
	for _, text := range texts {
		require.ErrorContains(t, err, text)
	}
}

// tryAllOperations calls every bucket operation and returns the errors.
func tryAllOperations(ctx context.Context, b bucket.Bucket) (errs []error) {
	_, err := b.Get(ctx, "t/a")
	errs = append(errs, err)
	_, err = b.GetRange(ctx, "t/a", 0, 1)
	errs = append(errs, err)
	_, err = b.Stat(ctx, "t/a")
	errs = append(errs, err, b.Put(ctx, "t/b", bytes.NewReader(nil), 0), b.PutIfAbsent(ctx, "t/c", nil),
		b.Delete(ctx, "t/a"))
	return append(errs, b.List(ctx, "t/", true, func(bucket.Object) error { return nil }))
}

func TestAcceptance(t *testing.T) {
	buckettest.RunAcceptance(t, func(t *testing.T) bucket.Bucket {
		inner := bucket.NewInMemory()
		return identityHidingBucket{newProcess().guard(inner, time.Now)}
	})
}

// identityHidingBucket omits the identity object from listings, because the acceptance suite does
// not expect it.
type identityHidingBucket struct{ bucket.Bucket }

func (h identityHidingBucket) List(
	ctx context.Context, prefix string, recursive bool, fn func(bucket.Object) error,
) error {
	return h.Bucket.List(ctx, prefix, recursive, func(o bucket.Object) error {
		if o.Key == Key || o.Key == "~duramen/" {
			return nil
		}
		return fn(o)
	})
}

// TestGuardRejectsDifferentBucket covers a bucket without an identity and a bucket with a different
// identity. The Guard must read only the identity object.
func TestGuardRejectsDifferentBucket(t *testing.T) {
	first, empty, other := bucket.NewInMemory(), bucket.NewInMemory(), bucket.NewInMemory()
	buckettest.Put(t, first, "t/a", "x")
	otherID, err := Create(t.Context(), other, 1, time.Now())
	require.NoError(t, err)
	p := newProcess()
	require.NoError(t, p.guard(first, time.Now).Verify(t.Context()))
	id := p.storedID
	require.NotEmpty(t, id)

	for b, text := range map[bucket.Bucket]string{empty: "found no identity", other: "found identity " + otherID} {
		ops := faultbucket.New(t, b, nil)
		g := p.guard(ops, time.Now)
		for _, err := range tryAllOperations(t.Context(), g) {
			requireMismatch(t, err, text, "bucket.filesystem.directory", "bucket.accept_new_identity="+id)
		}
		for _, op := range ops.Ops() {
			require.Equal(t, "Get "+Key, op.Method+" "+op.Key)
		}
		require.InDelta(t, 1, testutil.ToFloat64(g.mismatch), 0)
		require.Equal(t, id, p.storedID)
	}
	require.Equal(t, "x", buckettest.Get(t, p.guard(first, time.Now), "t/a"))
}

// TestFormerAcceptsOneNewBucket checks that Config.Former accepts exactly one different bucket,
// with or without an identity.
func TestFormerAcceptsOneNewBucket(t *testing.T) {
	p := newProcess()
	require.NoError(t, p.guard(bucket.NewInMemory(), time.Now).Verify(t.Context()))
	p.Former = p.storedID
	empty := bucket.NewInMemory()
	require.NoError(t, p.guard(empty, time.Now).Verify(t.Context()))
	id, err := Find(t.Context(), empty)
	require.NoError(t, err)
	require.Equal(t, id, p.storedID)
	require.NotEqual(t, p.Former, id)
	require.NoError(t, p.guard(empty, time.Now).Verify(t.Context()))
	requireMismatch(t, p.guard(bucket.NewInMemory(), time.Now).Verify(t.Context()), "bucket.accept_new_identity="+id)

	other := bucket.NewInMemory()
	otherID, err := Create(t.Context(), other, 1, time.Now())
	require.NoError(t, err)
	p.Former = id
	require.NoError(t, p.guard(other, time.Now).Verify(t.Context()))
	require.Equal(t, otherID, p.storedID)
}

// TestUnreachableBucketIsCheckedOnRecovery checks that the identity is verified before any other
// operation once the bucket is reachable.
func TestUnreachableBucketIsCheckedOnRecovery(t *testing.T) {
	p := newProcess()
	require.NoError(t, p.guard(bucket.NewInMemory(), time.Now).Verify(t.Context()))
	unreachable := faultbucket.New(t, bucket.NewInMemory(), faultbucket.On("Get", faultbucket.Before))
	g := p.guard(unreachable, time.Now)
	require.ErrorIs(t, g.Verify(t.Context()), faultbucket.ErrInjected)
	for _, err := range tryAllOperations(t.Context(), g) {
		require.ErrorIs(t, err, faultbucket.ErrInjected)
	}
	unreachable.SetPlan(nil)
	for _, err := range tryAllOperations(t.Context(), g) {
		requireMismatch(t, err)
	}
}

// TestGuardDetectsEmptiedBucket checks that empty listings and conditional puts fail after the
// bucket is emptied, so that no new manifest is started.
func TestGuardDetectsEmptiedBucket(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		p, inner := newProcess(), bucket.NewInMemory()
		g := p.guard(inner, time.Now)
		require.NoError(t, g.PutIfAbsent(t.Context(), "t/a", nil))
		identity := buckettest.Get(t, inner, Key)
		list := func() error { return g.List(t.Context(), "t/", false, func(bucket.Object) error { return nil }) }
		require.NoError(t, list())

		require.NoError(t, inner.Delete(t.Context(), Key, "t/a"))
		time.Sleep(bucket.MaxAdmissionAge + 1)
		requireMismatch(t, g.PutIfAbsent(t.Context(), "t/b", nil))
		require.Empty(t, buckettest.Keys(t, inner, "", true))

		buckettest.Put(t, inner, Key, identity)
		require.NoError(t, g.Verify(t.Context()))
		require.NoError(t, g.List(t.Context(), "t/", false, nil), "an empty listing of the correct bucket must succeed")
		require.NoError(t, inner.Delete(t.Context(), Key))
		requireMismatch(t, list())
	})
}

// TestMissingObjectInEmptiedBucketIsMismatch checks that reads return a mismatch instead of
// ErrNotFound, so that blocks are not treated as lost.
func TestMissingObjectInEmptiedBucketIsMismatch(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		p, inner := newProcess(), bucket.NewInMemory()
		g := p.guard(inner, time.Now)
		buckettest.Put(t, g, "t/a", "x")
		_, err := g.Stat(t.Context(), "t/none")
		require.ErrorIs(t, err, bucket.ErrNotFound)
		require.NoError(t, inner.Delete(t.Context(), Key, "t/a"))
		time.Sleep(bucket.MaxAdmissionAgeMissing + 1)
		for _, read := range []func() error{
			func() error { _, err := g.Get(t.Context(), "t/a"); return err },
			func() error { _, err := g.GetRange(t.Context(), "t/a", 0, 1); return err },
			func() error { _, err := g.Stat(t.Context(), "t/a"); return err },
		} {
			requireMismatch(t, read())
		}
	})
}

// TestFullBucketIsUsedWithoutIdentity covers an existing bucket that has no identity and rejects
// the write of one.
func TestFullBucketIsUsedWithoutIdentity(t *testing.T) {
	p, inner := newProcess(), bucket.NewInMemory()
	buckettest.Put(t, inner, "t/a", "x")
	full := faultbucket.New(t, inner, faultbucket.On("PutIfAbsent", faultbucket.Before))
	g := p.guard(full, time.Now)
	require.Equal(t, "x", buckettest.Get(t, g, "t/a"))
	require.NoError(t, g.Verify(t.Context()))
	require.Empty(t, p.storedID)
	require.Equal(t, 1, strings.Count(p.log.String(), "failed to store a unique ID in the bucket"),
		"the warning must be logged once")
	full.SetPlan(nil)
	require.False(t, g.checkDue(retryInterval))
	require.True(t, g.checkDue(checkInterval))
	require.NoError(t, g.Verify(t.Context()))
	require.NotEmpty(t, p.storedID)
}

// TestUsedProcessWritesNoIdentityToEmptyBucket covers an upgrade from a release without identities
// while the bucket's volume may be unmounted. The process can use the empty bucket, but writes an
// identity only if it finds data there after a restart.
func TestUsedProcessWritesNoIdentityToEmptyBucket(t *testing.T) {
	p, inner := newProcess(), bucket.NewInMemory()
	p.Used = true
	buckettest.Put(t, inner, "~duramen/probe/a", "")
	g := p.guard(inner, time.Now)
	require.NoError(t, g.Verify(t.Context()))
	require.NoError(t, g.List(t.Context(), "t/", true, nil))
	require.Empty(t, p.storedID)
	require.Equal(t, []string{"~duramen/probe/a"}, buckettest.Keys(t, inner, "", true))
	require.Contains(t, p.log.String(), "bucket is empty although")

	require.NoError(t, g.Put(t.Context(), "t/a", strings.NewReader("x"), 1))
	require.NoError(t, g.Verify(t.Context()))
	require.Empty(t, p.storedID, "objects that the process wrote itself must not count")
	require.NoError(t, p.guard(inner, time.Now).Verify(t.Context()))
	require.NotEmpty(t, p.storedID)
	p.Former = p.storedID // An empty bucket that the operator accepted gets an identity.
	require.NoError(t, p.guard(bucket.NewInMemory(), time.Now).Verify(t.Context()))
	require.NotEqual(t, p.Former, p.storedID)

	p = newProcess()
	p.Used = true
	unlisted := faultbucket.New(t, bucket.NewInMemory(), faultbucket.On("List", faultbucket.Before))
	require.NoError(t, p.guard(unlisted, time.Now).Verify(t.Context()))
	require.Empty(t, p.storedID, "no identity may be written if the listing fails")
}

// TestFailureToStoreIdentityIsRetried checks that the bucket stays usable and that the next check
// stores the identity.
func TestFailureToStoreIdentityIsRetried(t *testing.T) {
	p := newProcess()
	keep := p.Remember
	p.Remember = func(string) error { return errors.New("disk full") }
	g := p.guard(bucket.NewInMemory(), time.Now)
	require.NoError(t, g.Verify(t.Context()))
	require.Contains(t, p.log.String(), "failed to store the bucket ID on the local disk")
	g.cfg.Remember = keep
	require.NoError(t, g.Verify(t.Context()))
	require.NotEmpty(t, p.storedID)
}

// TestCorruptReadIsNotMismatch corrupts one read of the identity, both for a new process and for a
// process with a stored identity.
func TestCorruptReadIsNotMismatch(t *testing.T) {
	inner := bucket.NewInMemory()
	id, err := Create(t.Context(), inner, 1, time.Now())
	require.NoError(t, err)
	p := newProcess()
	for range 2 {
		g := p.guard(&corruptingBucket{Bucket: inner, from: id, to: id[:25] + "-"}, time.Now)
		err := g.Verify(t.Context())
		require.ErrorContains(t, err, "changed between two consecutive reads")
		require.NotErrorIs(t, err, ErrMismatch)
		require.NoError(t, g.Verify(t.Context()))
		require.Equal(t, id, p.storedID)
	}
}

// corruptingBucket replaces from with to in the response to the first Get.
type corruptingBucket struct {
	bucket.Bucket

	from, to string
}

func (f *corruptingBucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	body, err := f.Bucket.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(body)
	data = bytes.Replace(data, []byte(f.from), []byte(f.to), 1)
	f.to = f.from
	return io.NopCloser(bytes.NewReader(data)), errors.Join(err, body.Close())
}

// TestConcurrentVerifyCallsShareChecks checks that all calls that arrive during a check share at
// most one further check.
func TestConcurrentVerifyCallsShareChecks(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		slow := &slowBucket{Bucket: bucket.NewInMemory()}
		_, err := Create(t.Context(), slow.Bucket, 1, time.Now())
		require.NoError(t, err)
		for _, fails := range []bool{true, false} {
			g := newProcess().guard(slow, time.Now)
			slow.gets, slow.fails = 0, fails
			var wg sync.WaitGroup
			for range 20 {
				wg.Go(func() {
					if err := g.Verify(t.Context()); (err != nil) != fails {
						t.Error(err)
					}
				})
			}
			wg.Wait()
			require.LessOrEqual(t, slow.gets, 3, "expected at most two checks, plus a second read of the new identity")
		}
	})
}

// slowBucket delays each Get by one second.
type slowBucket struct {
	bucket.Bucket

	gets  int
	fails bool
}

func (b *slowBucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	time.Sleep(time.Second)
	b.gets++
	if b.fails {
		return nil, errors.New("unreachable")
	}
	return b.Bucket.Get(ctx, key)
}
