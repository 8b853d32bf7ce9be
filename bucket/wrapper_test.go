package bucket

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
)

// slowBucket is a bucket with an injectable error. Each Get and Delete advances its fake clock by
// one second.
type slowBucket struct {
	Bucket

	clock *clock
	err   error // if set, returned by Delete and at the end of each body
}

type clock struct{ t time.Time }

func (c *clock) now() time.Time { return c.t }

func newSlowBucket() *slowBucket {
	return &slowBucket{NewInMemory(), &clock{time.Unix(1_800_000_000, 0)}, nil}
}

func (s *slowBucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	s.clock.t = s.clock.t.Add(time.Second)
	r, err := s.Bucket.Get(ctx, key)
	if err == nil && s.err != nil {
		r = io.NopCloser(io.MultiReader(r, errReader{s.err}))
	}
	return r, err
}

func (s *slowBucket) Delete(ctx context.Context, keys ...string) error {
	s.clock.t = s.clock.t.Add(time.Second)
	if s.err != nil {
		return s.err
	}
	return s.Bucket.Delete(ctx, keys...)
}

type errReader struct{ err error }

func (f errReader) Read([]byte) (int, error) { return 0, f.err }

func put(t *testing.T, b Bucket, key, data string) {
	t.Helper()
	require.NoError(t, b.Put(t.Context(), key, strings.NewReader(data), int64(len(data))))
}

func read(t *testing.T, b Bucket, key string) ([]byte, error) {
	t.Helper()
	r, err := b.Get(t.Context(), key)
	require.NoError(t, err)
	data, err := io.ReadAll(r)
	require.NoError(t, r.Close())
	require.NoError(t, r.Close(), "a second Close must not be counted")
	return data, err
}

const (
	indexKey    = "t/01KAH2V5X4S3P8Y4QW4Q5B6Z7C/index"
	manifestKey = "t/duramen/manifest/00000000000000000001"
)

func TestObserve(t *testing.T) {
	reg, faulty := prometheus.NewRegistry(), newSlowBucket()
	b := observe(faulty, faulty.clock.now, reg)
	put(t, b, indexKey, "0123456789")
	_, err := read(t, b, indexKey)
	require.NoError(t, err)
	r, err := b.GetRange(t.Context(), indexKey, 2, 3)
	require.NoError(t, err)
	_, err = r.Read(make([]byte, 100))
	require.NoError(t, err)
	require.NoError(t, r.Close())
	require.NoError(t, b.PutIfAbsent(t.Context(), manifestKey, []byte("1234")))
	require.ErrorIs(t, b.PutIfAbsent(t.Context(), manifestKey, nil), ErrExists)
	_, err = b.Stat(t.Context(), "~duramen/health")
	require.ErrorIs(t, err, ErrNotFound)
	errStop := errors.New("enough")
	require.ErrorIs(t, b.List(t.Context(), "t/", true, func(Object) error { return errStop }), errStop)
	faulty.err = errors.New("broken")
	require.ErrorIs(t, b.Delete(t.Context(), indexKey, manifestKey), faulty.err)
	_, err = read(t, b, manifestKey)
	require.ErrorIs(t, err, faulty.err)

	compare := func(names []string, want string) {
		t.Helper()
		require.NoError(t, testutil.GatherAndCompare(reg, strings.NewReader(want), names...))
	}
	compare([]string{"duramen_bucket_operations_total"}, `
# HELP duramen_bucket_operations_total Total number of object storage operations.
# TYPE duramen_bucket_operations_total counter
duramen_bucket_operations_total{kind="index",operation="delete"} 1
duramen_bucket_operations_total{kind="index",operation="get"} 1
duramen_bucket_operations_total{kind="index",operation="get_range"} 1
duramen_bucket_operations_total{kind="index",operation="put"} 1
duramen_bucket_operations_total{kind="manifest",operation="get"} 1
duramen_bucket_operations_total{kind="manifest",operation="put_if_absent"} 2
duramen_bucket_operations_total{kind="other",operation="list"} 1
duramen_bucket_operations_total{kind="other",operation="stat"} 1
`)
	value := func(v counterVecs, labels ...string) []float64 {
		return []float64{
			testutil.ToFloat64(v.operations.WithLabelValues(labels...)),
			testutil.ToFloat64(v.failures.WithLabelValues(labels...)),
			testutil.ToFloat64(v.bytes.WithLabelValues(labels...)),
		}
	}
	byKind, byTenant := b.m.vecs, b.m.tenants.vecs
	require.Equal(t, []float64{1, 0, 10}, value(byKind, "get", "index"))
	require.Equal(t, []float64{1, 1, 4}, value(byKind, "get", "manifest"),
		"a read error in the body must count as a failure")
	require.Equal(t, []float64{1, 1, 0}, value(byKind, "delete", "index"))
	require.Equal(t, []float64{1, 0, 0}, value(byKind, "stat", "other"), "a missing object must not count as a failure")
	require.Equal(t, []float64{2, 0, 4}, value(byKind, "put_if_absent", "manifest"))
	require.Equal(t, []float64{1, 0, 3}, value(byKind, "get_range", "index"))
	require.Equal(t, []float64{2, 1, 14}, value(byTenant, "t", "get"))
	require.Equal(t, []float64{1, 0, 10}, value(byTenant, "t", "put"))
	require.Equal(t, 7, testutil.CollectAndCount(reg, "duramen_bucket_operation_duration_seconds"))
}

// TestUnknownTenantGetsNoMetrics checks that reads for a tenant without objects create no
// per-tenant series.
func TestUnknownTenantGetsNoMetrics(t *testing.T) {
	reg, store := prometheus.NewRegistry(), newSlowBucket()
	b := observe(store, store.clock.now, reg)
	readMissing := func() {
		require.NoError(t, b.List(t.Context(), "t/duramen/manifest/", false, func(Object) error { return nil }))
		_, err := b.Get(t.Context(), manifestKey)
		require.ErrorIs(t, err, ErrNotFound)
	}
	readMissing()
	require.Zero(t, testutil.CollectAndCount(b.m.tenants.vecs.operations))
	require.Empty(t, b.m.tenants.byID)

	// Reading an object written by another process creates the series.
	put(t, store.Bucket, manifestKey, "x")
	_, err := read(t, b, manifestKey)
	require.NoError(t, err)
	require.Equal(t, 1, testutil.CollectAndCount(b.m.tenants.vecs.operations))
}

func TestIdleTenantMetricsAreDeleted(t *testing.T) {
	reg, store := prometheus.NewRegistry(), newSlowBucket()
	b := observe(store, store.clock.now, reg)
	put(t, b, "idle/duramen/manifest/1", "x")
	put(t, b, "busy/duramen/manifest/1", "x")
	for range 3 {
		store.clock.t = store.clock.t.Add(tenantIdleTimeout / 2)
		_, err := b.Stat(t.Context(), "busy/duramen/manifest/1")
		require.NoError(t, err)
	}
	for _, vec := range []*prometheus.CounterVec{
		b.m.tenants.vecs.operations, b.m.tenants.vecs.failures, b.m.tenants.vecs.bytes,
	} {
		require.Equal(t, 2, testutil.CollectAndCount(vec), "only put and stat of the active tenant must remain")
	}
	put(t, b, "idle/duramen/manifest/2", "x")
	require.InDelta(t, 1, testutil.ToFloat64(b.m.tenants.vecs.operations.WithLabelValues("idle", "put")), 0,
		"the counter must restart from zero")
}

func TestInstrumentCountsConcurrently(t *testing.T) {
	reg := prometheus.NewRegistry()
	b := Observe(NewInMemory(), reg).(*wrapper)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 100 {
				if err := b.Put(t.Context(), indexKey, bytes.NewReader([]byte("x")), 1); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	require.InDelta(t, 800, testutil.ToFloat64(b.m.vecs.operations.WithLabelValues("put", "index")), 0)
	require.InDelta(t, 800, testutil.ToFloat64(b.m.tenants.vecs.bytes.WithLabelValues("t", "put")), 0)
}

// alwaysFoundBucket is a bucket whose Stat succeeds for every key.
type alwaysFoundBucket struct{ Bucket }

func (alwaysFoundBucket) Stat(context.Context, string) (Object, error) { return Object{}, nil }

func TestCountingAllocatesNothing(t *testing.T) {
	b := Observe(alwaysFoundBucket{NewInMemory()}, prometheus.NewRegistry())
	put(t, b, indexKey, "x")
	ctx := t.Context()
	require.Zero(t, testing.AllocsPerRun(100, func() { _, _ = b.Stat(ctx, indexKey) }))
}
