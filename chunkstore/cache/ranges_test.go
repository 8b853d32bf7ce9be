package cache

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/testseed"
)

// store is an in-memory bucket that records the requested ranges and supports fault injection.
type store struct {
	*bucket.InMemory

	mu     sync.Mutex
	ranges []Span
	before func(ctx context.Context) error                // if set, called before each GetRange
	body   func(off int64, r io.ReadCloser) io.ReadCloser // if set, wraps each response body
}

func newStore() *store { return &store{InMemory: bucket.NewInMemory()} }

// put creates an object of n deterministic bytes.
func (s *store) put(t testing.TB, key string, n int) (Object, []byte) {
	t.Helper()
	obj := Object{key, int64(n)}
	data := content(obj, 0, int64(n))
	require.NoError(t, s.Put(t.Context(), key, bytes.NewReader(data), int64(n)))
	return obj, data
}

func (s *store) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	s.mu.Lock()
	s.ranges = append(s.ranges, Span{off, length})
	s.mu.Unlock()
	if s.before != nil {
		if err := s.before(ctx); err != nil {
			return nil, err
		}
	}
	r, err := s.InMemory.GetRange(ctx, key, off, length)
	if err == nil && s.body != nil {
		r = s.body(off, r)
	}
	return r, err
}

// takeRequests returns the ranges requested since the last call.
func (s *store) takeRequests() []Span {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := s.ranges
	s.ranges = nil
	return out
}

func newRanges(s *store, d *Disk) *Ranges { return NewRanges(s, d, nil) }

// mustRead reads spans and compares them with the object's bytes.
func mustRead(t testing.TB, r *Ranges, obj Object, data []byte, spans ...Span) {
	t.Helper()
	got, err := r.Read(t.Context(), obj, spans)
	require.NoError(t, err)
	require.Len(t, got, len(spans))
	for i, s := range spans {
		if !bytes.Equal(data[s.Offset:s.end()], got[i]) {
			t.Fatalf("span %d, offset %d, length %d: wrong content", i, s.Offset, s.Length)
		}
	}
}

func TestRangesMergeAndSplitRequests(t *testing.T) {
	s := newStore()
	obj, data := s.put(t, "tenant/block/chunks/000001", 20<<20)
	r := newRanges(s, nil)
	for _, c := range []struct {
		name  string
		spans []Span
		want  []Span
	}{
		{"nothing", nil, nil},
		{"empty span", []Span{{5, 0}}, nil},
		{"one", []Span{{5, 10}}, []Span{{5, 10}}},
		{"the end", []Span{{20<<20 - 1, 1}}, []Span{{20<<20 - 1, 1}}},
		{"any order, twice, overlapping", []Span{{100, 10}, {0, 50}, {0, 50}, {40, 20}}, []Span{{0, 110}}},
		{"gap just small enough", []Span{{0, 10}, {10 + maxGap, 10}}, []Span{{0, maxGap + 20}}},
		{"gap too large", []Span{{0, 10}, {11 + maxGap, 10}}, []Span{{0, 10}, {11 + maxGap, 10}}},
		{"long span", []Span{{1, 20<<20 - 1}}, []Span{{1, 8 << 20}, {1 + 8<<20, 8 << 20}, {1 + 16<<20, 4<<20 - 1}}},
		{
			"long row of spans",
			[]Span{{0, 5 << 20}, {5 << 20, 5 << 20}, {10 << 20, 5 << 20}},
			[]Span{{0, 8 << 20}, {8 << 20, 7 << 20}},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			mustRead(t, r, obj, data, c.spans...)
			require.ElementsMatch(t, c.want, s.takeRequests())
		})
	}
}

func TestRangesReadRandomSpans(t *testing.T) {
	s := newStore()
	obj, data := s.put(t, "o", 3<<20)
	r := newRanges(s, nil)
	for seed := range testseed.Each(t, 60) {
		rnd := rand.New(rand.NewPCG(3, seed))
		spans := make([]Span, rnd.IntN(40))
		wanted := int64(0)
		for i := range spans {
			spans[i].Offset = rnd.Int64N(obj.Size)
			spans[i].Length = rnd.Int64N(min(obj.Size-spans[i].Offset, 1<<rnd.IntN(20)) + 1)
			wanted += spans[i].Length
		}
		mustRead(t, r, obj, data, spans...)
		held := int64(0)
		for _, g := range allocRegions(spans) {
			held += int64(len(g.data))
		}
		require.LessOrEqual(t, held, wanted+wanted/gapDivisor, "seed %d: too much memory allocated for gaps", seed)
	}
}

func TestRangesRejectSpanOutsideObject(t *testing.T) {
	s := newStore()
	obj, _ := s.put(t, "o", 100)
	r := newRanges(s, nil)
	for _, span := range []Span{{-1, 2}, {0, -1}, {0, 101}, {101, 0}, {50, 51}, {1 << 62, 1 << 62}, {1, 1<<63 - 1}} {
		_, err := r.Read(t.Context(), obj, []Span{{0, 1}, span})
		require.ErrorIs(t, err, ErrSpan, "%v", span)
	}
	require.Empty(t, s.takeRequests())
}

func TestRangesRejectWrongResponseLength(t *testing.T) {
	s := newStore()
	obj, _ := s.put(t, "some/key", 1000)
	r := newRanges(s, nil)

	obj.Size = 2000 // The object is shorter than the expected size.
	for _, spans := range [][]Span{{{900, 200}}, {{1500, 10}}, {{0, 10}, {1990, 10}}} {
		_, err := r.Read(t.Context(), obj, spans)
		require.ErrorIs(t, err, ErrShort)
		require.ErrorContains(t, err, "read some/key, offset")
	}
	obj.Size = 1000
	s.body = func(_ int64, b io.ReadCloser) io.ReadCloser {
		return struct {
			io.Reader
			io.Closer
		}{io.LimitReader(b, 99), b}
	}
	_, err := r.Read(t.Context(), obj, []Span{{0, 100}})
	require.ErrorIs(t, err, ErrShort)
	s.body = func(_ int64, b io.ReadCloser) io.ReadCloser {
		return struct {
			io.Reader
			io.Closer
		}{io.MultiReader(b, bytes.NewReader([]byte{1})), b}
	}
	_, err = r.Read(t.Context(), obj, []Span{{0, 100}})
	require.ErrorIs(t, err, ErrShort, "an oversized response must be rejected")

	_, err = r.Read(t.Context(), Object{"other/key", 10}, []Span{{0, 1}})
	require.ErrorIs(t, err, bucket.ErrNotFound)
	require.Empty(t, r.flights.loads)
}

func TestRangesPropagateBucketErrors(t *testing.T) {
	s := newStore()
	obj, _ := s.put(t, "o", 9<<20)
	r := newRanges(s, nil)
	down := errors.New("down")
	s.before = func(context.Context) error { return down }
	_, err := r.Read(t.Context(), obj, []Span{{0, 9 << 20}})
	require.ErrorIs(t, err, down)

	ctx, cancel := context.WithCancel(t.Context())
	s.before = func(context.Context) error { cancel(); return nil }
	_, err = r.Read(ctx, obj, []Span{{0, 100}})
	require.ErrorIs(t, err, context.Canceled)
}

func TestRangesShareRequests(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newStore()
		obj, data := s.put(t, "o", 1000)
		r := newRanges(s, nil)
		begin := make(chan struct{})
		s.before = func(ctx context.Context) error {
			select {
			case <-begin:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		// The first reader is canceled while other readers wait for its request. One of them then
		// repeats the request.
		ctx, cancel := context.WithCancel(t.Context())
		first := make(chan error, 1)
		go func() { _, err := r.Read(ctx, obj, []Span{{0, 100}, {110, 50}}); first <- err }()
		synctest.Wait()
		var wg sync.WaitGroup
		for range 20 {
			wg.Go(func() { mustRead(t, r, obj, data, Span{0, 100}, Span{110, 50}) })
		}
		// This reader needs different parts of the same range, so it sends its own request.
		wg.Go(func() { mustRead(t, r, obj, data, Span{0, 1}, Span{150, 10}) })
		synctest.Wait()
		cancel()
		require.ErrorIs(t, <-first, context.Canceled)
		synctest.Wait()
		close(begin)
		wg.Wait()
		require.Len(t, s.takeRequests(), 3)
		require.Equal(t, 19.0, testutil.ToFloat64(r.metrics.coalesced))
		require.Empty(t, r.flights.loads)
	})
}

func TestRangesSendRequestsInParallel(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newStore()
		obj, data := s.put(t, "o", 8<<20)
		r := newRanges(s, nil)
		begin := make(chan struct{})
		s.before = func(context.Context) error { <-begin; return nil }
		var spans []Span
		for i := range int64(8) {
			spans = append(spans, Span{i << 20, 1000})
		}
		var wg sync.WaitGroup
		wg.Go(func() { mustRead(t, r, obj, data, spans...) })
		synctest.Wait()
		require.Len(t, s.takeRequests(), 8, "no request may wait for the response to another")
		close(begin)
		wg.Wait()
	})
}

func TestRangesMetrics(t *testing.T) {
	s := newStore()
	obj, data := s.put(t, "o", 10_000)
	r := newRanges(s, nil)
	mustRead(t, r, obj, data, Span{0, 100}, Span{200, 100})
	_, err := r.Refetch(t.Context(), obj, []Span{{0, 100}})
	require.NoError(t, err)
	for want, c := range map[string]float64{
		"300 requested": testutil.ToFloat64(r.metrics.requested),
		"400 fetched":   testutil.ToFloat64(r.metrics.fetched),
	} {
		var n float64
		_, err := fmt.Sscan(want, &n)
		require.NoError(t, err)
		require.Equal(t, n, c, want)
	}
}
