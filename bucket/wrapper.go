package bucket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// Admit is a function that checks whether the bucket is safe to use. It returns an error if, for
// example, the bucket was emptied or replaced. It may return a cached result that is at most maxAge
// old.
type Admit func(ctx context.Context, maxAge time.Duration) error

const (
	// MaxAdmissionAge is how recently the bucket must have been verified as the correct bucket (see
	// Admit) before a PutIfAbsent. The limit is short because manifests are written with
	// PutIfAbsent, and local copies of a block are eventually deleted once a manifest lists the
	// block.
	MaxAdmissionAge = 10 * time.Second
	// MaxAdmissionAgeMissing is how recently the bucket must have been verified as the correct
	// bucket (see Admit) before an object is reported as not found. A missing object may indicate
	// that the bucket was emptied or replaced.
	MaxAdmissionAgeMissing = time.Minute
)

// wrapper is a Bucket that intercepts every operation on another Bucket. The Guard function uses it
// to reject operations, and the Observe function uses it to record metrics and traces.
type wrapper struct {
	Bucket

	admit Admit    // if nil, all operations are allowed
	m     *metrics // if nil, metrics and tracing are disabled
	now   func() time.Time
}

// Observe returns a Bucket that traces the operations on b and records their count, duration and
// transferred bytes in reg. Counters are broken down by object kind and by tenant.
func Observe(b Bucket, reg prometheus.Registerer) Bucket { return observe(b, time.Now, reg) }

func observe(b Bucket, now func() time.Time, reg prometheus.Registerer) *wrapper {
	return &wrapper{Bucket: b, m: newMetrics(now, reg), now: now}
}

// Guard returns a Bucket that runs a safety check, the admit function, before each operation on b.
// It repeats the check before reporting a missing object or an empty listing, because these results
// could also mean that the bucket was emptied or replaced.
func Guard(b Bucket, admit Admit) Bucket { return &wrapper{Bucket: b, admit: admit} }

func (b *wrapper) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	ctx, c, err := b.begin(ctx, opGet, key)
	if err != nil {
		return nil, err
	}
	r, err := b.Bucket.Get(ctx, key)
	return b.finishGet(ctx, c, r, err)
}

func (b *wrapper) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	ctx, c, err := b.begin(ctx, opGetRange, key)
	if err != nil {
		return nil, err
	}
	c.span.Int("offset", off)
	r, err := b.Bucket.GetRange(ctx, key, off, length)
	return b.finishGet(ctx, c, r, err)
}

func (b *wrapper) Stat(ctx context.Context, key string) (Object, error) {
	ctx, c, err := b.begin(ctx, opStat, key)
	if err != nil {
		return Object{}, err
	}
	o, err := b.Bucket.Stat(ctx, key)
	return o, b.end(ctx, c, err)
}

func (b *wrapper) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	ctx, c, err := b.begin(ctx, opPut, key)
	if err != nil {
		return err
	}
	if err = b.Bucket.Put(ctx, key, r, size); err == nil {
		c.bytes = size
	}
	return b.end(ctx, c, err)
}

func (b *wrapper) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	ctx, c, err := b.begin(ctx, opPutIfAbsent, key)
	if err != nil {
		return err
	}
	c.bytes = int64(len(data))
	return b.end(ctx, c, b.Bucket.PutIfAbsent(ctx, key, data))
}

func (b *wrapper) List(ctx context.Context, prefix string, recursive bool, fn func(Object) error) error {
	ctx, c, err := b.begin(ctx, opList, prefix)
	if err != nil {
		return err
	}

	objects := int64(0)
	var callbackErr error // An error from the callback is not a failure of the object store.
	err = b.Bucket.List(ctx, prefix, recursive, func(o Object) error {
		objects++
		callbackErr = fn(o)
		return callbackErr
	})
	c.span.Int("objects", objects)
	if callbackErr != nil {
		_ = b.end(ctx, c, nil)
		return err
	}

	if err = b.end(ctx, c, err); err == nil && objects == 0 && b.admit != nil {
		if err = b.admit(ctx, -1); err != nil {
			err = fmt.Errorf("list %q: no objects found, and the check for a swapped or emptied bucket failed: %w",
				prefix, err)
		}
	}
	return err
}

func (b *wrapper) Delete(ctx context.Context, keys ...string) error {
	ctx, c, err := b.begin(ctx, opDelete, keys...)
	if err != nil {
		return err
	}
	c.span.Int("objects", int64(len(keys)))
	return b.end(ctx, c, b.Bucket.Delete(ctx, keys...))
}

// call holds the state of one bucket operation in progress.
type call struct {
	op     operation
	kind   kind
	key    string // first key, if the operation has several
	tenant string // empty if the tenant has no per-tenant counters
	start  time.Time
	bytes  int64
	span   tracing.Span
	cost   *readcost.Cost // cost counters of the query that issued the operation
}

// begin is called before each bucket operation. It returns an error if access to the bucket is
// currently not allowed. Otherwise, it starts the operation's trace span and timer.
func (b *wrapper) begin(ctx context.Context, op operation, keys ...string) (context.Context, call, error) {
	c := call{op: op}
	if len(keys) > 0 {
		c.key = keys[0]
	}
	if b.admit != nil {
		maxAge := time.Duration(math.MaxInt64)
		if op == opPutIfAbsent {
			maxAge = MaxAdmissionAge
		}
		if err := b.admit(ctx, maxAge); err != nil {
			return ctx, c, fmt.Errorf("%s %q: %w", op.name(), c.key, err)
		}
	}
	if b.m == nil {
		return ctx, c, nil
	}

	tenantID, k := classify(c.key)
	c.kind, c.start, c.cost = k, b.now(), readcost.Of(ctx)
	c.cost.Add(readcost.BucketRequests, 1)
	c.tenant = b.m.tenants.touch(tenantID, c.start)
	ctx, c.span = tracing.Start(ctx, string(op))
	c.span.String("key", c.key)
	return ctx, c, nil
}

// end records the metrics of a bucket operation, ends its trace span, and returns err.
//
// ErrNotFound could mean that the whole bucket was emptied or replaced, so end first tries to rule
// that out. If it cannot, it returns an error about the bucket instead and records nothing.
func (b *wrapper) end(ctx context.Context, c call, err error) error {
	if b.admit != nil && errors.Is(err, ErrNotFound) {
		if admitErr := b.admit(ctx, MaxAdmissionAgeMissing); admitErr != nil {
			return fmt.Errorf("%s %q: object not found, and the bucket may have been emptied or replaced: %w",
				c.op.name(), c.key, admitErr)
		}
	}
	if b.m != nil {
		if c.op == opPut || c.op == opPutIfAbsent {
			b.m.tenants.ensure(&c)
		}
		b.count(c, err)
		c.endSpan(err)
	}
	return err
}

func (b *wrapper) count(c call, err error) {
	b.m.seconds.WithLabelValues(c.op.name()).Observe(b.now().Sub(c.start).Seconds())
	b.m.count(c, 1, isFailure(err))
}

// endSpan ends the operation's trace span. ErrNotFound and ErrExists are normal results and do not
// mark the span as failed.
func (c *call) endSpan(err error) {
	if c.bytes > 0 {
		c.span.Int("bytes", c.bytes)
	}
	switch {
	case errors.Is(err, ErrNotFound):
		c.span.String("result", "not found")
	case errors.Is(err, ErrExists):
		c.span.String("result", "exists")
	default:
		c.span.Fail(err)
	}
	c.span.End()
}

// finishGet records the result of a Get or GetRange. If metrics are enabled, it wraps r in a reader
// that counts the bytes read and ends the span on Close.
func (b *wrapper) finishGet(ctx context.Context, c call, r io.ReadCloser, err error) (io.ReadCloser, error) {
	if err != nil {
		return nil, b.end(ctx, c, err)
	}
	if b.m == nil {
		return r, nil
	}
	b.m.tenants.ensure(&c)
	b.count(c, nil)
	return &observedBody{ReadCloser: r, m: b.m, call: c}, nil
}

// isFailure reports whether err counts as an object store failure in metrics.
func isFailure(err error) bool {
	return err != nil && !errors.Is(err, ErrNotFound) && !errors.Is(err, ErrExists) && !errors.Is(err, ErrInvalidKey) &&
		!errors.Is(err, context.Canceled)
}

// observedBody wraps an object body. On Close, it records the number of bytes read and any read
// error.
type observedBody struct {
	io.ReadCloser

	m      *metrics
	call   call
	err    error
	closed bool
}

func (r *observedBody) Read(p []byte) (int, error) {
	n, err := r.ReadCloser.Read(p)
	r.call.bytes += int64(n)
	r.call.cost.Add(readcost.BucketBytes, int64(n))
	if err != nil && !errors.Is(err, io.EOF) {
		r.err = err
	}
	return n, err
}

func (r *observedBody) Close() error {
	if !r.closed {
		r.closed = true
		r.m.count(r.call, 0, isFailure(r.err))
		r.call.endSpan(r.err)
	}
	return r.ReadCloser.Close()
}
