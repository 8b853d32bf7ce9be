// Package countbucket provides a bucket wrapper that records every operation, for tests and
// benchmarks.
//
// New wraps a bucket, and Bucket.Ops returns the recorded operations with their keys, ranges and
// byte counts. Ops.Waves counts sequential round trips, and Bucket.SetLatency simulates a slow
// object store. The record grows without bound, so the package must not be used in production code.
// To inject failures, use package faultbucket.
package countbucket

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/duramendb/duramen/bucket"
)

// Op is the record of one bucket operation.
type Op struct {
	// Method is the name of the bucket.Bucket method that was called.
	Method string
	// Key is the object key. For List it is the prefix, and for Delete it is the keys joined by
	// spaces.
	Key string
	// Offset and Length are the byte range requested by GetRange.
	Offset, Length int64
	// Bytes is the number of body bytes read so far, or the size of an uploaded object.
	Bytes int64
	// Began and Ended are sequence numbers, starting at 1, that order the starts and ends of all
	// operations. Ended is 0 while the operation is in flight. An operation that returns a body
	// ends when the last requested byte is read, the body is exhausted, or the body is closed,
	// whichever happens first.
	Began, Ended int
	// Failed is true if the operation or a read of its body returned an error.
	Failed bool
}

// Bucket wraps a bucket.Bucket and records all operations on it. It is safe for concurrent use.
type Bucket struct {
	bkt bucket.Bucket

	mu       sync.Mutex
	latency  time.Duration
	events   int
	inFlight int
	peak     int
	ops      []*Op
}

// New returns a Bucket that forwards all operations to b and records them.
func New(b bucket.Bucket) *Bucket { return &Bucket{bkt: b} }

// SetLatency delays the start of each subsequent operation by d. The delay uses package time, so it
// takes no real time inside a testing/synctest bubble. There, the elapsed fake time is the sum of
// the delays of sequential operations.
func (b *Bucket) SetLatency(d time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.latency = d
}

// Reset discards the records of completed operations and resets the peak concurrency.
func (b *Bucket) Reset() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ops = slices.DeleteFunc(b.ops, func(op *Op) bool { return op.Ended > 0 })
	b.peak = b.inFlight
}

// Ops returns the operations recorded since the last Reset, in the order in which they started.
func (b *Bucket) Ops() Ops {
	b.mu.Lock()
	defer b.mu.Unlock()
	out := make(Ops, len(b.ops))
	for i, op := range b.ops {
		out[i] = *op
	}
	return out
}

// PeakInFlight returns the maximum number of concurrent operations since the last Reset.
func (b *Bucket) PeakInFlight() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.peak
}

// begin records the start of an operation and waits for the configured latency. If it returns an
// error, the operation is already marked as ended.
func (b *Bucket) begin(ctx context.Context, op Op) (*Op, error) {
	b.mu.Lock()
	b.events++
	op.Began = b.events
	b.ops = append(b.ops, &op)
	b.inFlight++
	b.peak = max(b.peak, b.inFlight)
	latency := b.latency
	b.mu.Unlock()

	if latency <= 0 {
		return &op, nil
	}
	timer := time.NewTimer(latency)
	defer timer.Stop()
	select {
	case <-timer.C:
		return &op, nil
	case <-ctx.Done():
		b.end(&op, ctx.Err())
		return &op, ctx.Err()
	}
}

// end records the end of an operation. Repeated calls can only mark the operation as failed.
func (b *Bucket) end(op *Op, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	op.Failed = op.Failed || err != nil
	if op.Ended == 0 {
		b.events++
		op.Ended = b.events
		b.inFlight--
	}
}

// Name implements bucket.Bucket.
func (b *Bucket) Name() string { return b.bkt.Name() }

// Get implements bucket.Bucket.
func (b *Bucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	return b.open(ctx, Op{Method: "Get", Key: key, Length: -1},
		func() (io.ReadCloser, error) { return b.bkt.Get(ctx, key) })
}

// GetRange implements bucket.Bucket.
func (b *Bucket) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	return b.open(ctx, Op{Method: "GetRange", Key: key, Offset: off, Length: length},
		func() (io.ReadCloser, error) { return b.bkt.GetRange(ctx, key, off, length) })
}

func (b *Bucket) open(ctx context.Context, request Op, fn func() (io.ReadCloser, error)) (io.ReadCloser, error) {
	op, err := b.begin(ctx, request)
	if err != nil {
		return nil, err
	}
	r, err := fn()
	if err != nil {
		b.end(op, err)
		return nil, err
	}
	return &countingBody{ReadCloser: r, b: b, op: op}, nil
}

// countingBody counts the bytes read from an object body, and ends the operation when the read is
// complete.
type countingBody struct {
	io.ReadCloser

	b  *Bucket
	op *Op
}

func (r *countingBody) Read(p []byte) (int, error) {
	n, err := r.ReadCloser.Read(p)
	r.b.mu.Lock()
	r.op.Bytes += int64(n)
	complete := r.op.Bytes == r.op.Length
	r.b.mu.Unlock()
	switch {
	case err == io.EOF:
		r.b.end(r.op, nil)
	case err != nil, complete:
		r.b.end(r.op, err)
	}
	return n, err
}

func (r *countingBody) Close() error {
	r.b.end(r.op, nil)
	return r.ReadCloser.Close()
}

// Stat implements bucket.Bucket.
func (b *Bucket) Stat(ctx context.Context, key string) (bucket.Object, error) {
	op, err := b.begin(ctx, Op{Method: "Stat", Key: key})
	if err != nil {
		return bucket.Object{}, err
	}
	o, err := b.bkt.Stat(ctx, key)
	b.end(op, err)
	return o, err
}

// Put implements bucket.Bucket.
func (b *Bucket) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	return b.do(ctx, Op{Method: "Put", Key: key, Bytes: size}, func() error { return b.bkt.Put(ctx, key, r, size) })
}

// PutIfAbsent implements bucket.Bucket.
func (b *Bucket) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	return b.do(ctx, Op{Method: "PutIfAbsent", Key: key, Bytes: int64(len(data))},
		func() error { return b.bkt.PutIfAbsent(ctx, key, data) })
}

// List implements bucket.Bucket. It counts as one operation, even if an object store would need
// several pages.
func (b *Bucket) List(ctx context.Context, prefix string, recursive bool, fn func(bucket.Object) error) error {
	return b.do(ctx, Op{Method: "List", Key: prefix}, func() error { return b.bkt.List(ctx, prefix, recursive, fn) })
}

// Delete implements bucket.Bucket.
func (b *Bucket) Delete(ctx context.Context, keys ...string) error {
	return b.do(ctx, Op{Method: "Delete", Key: strings.Join(keys, " ")},
		func() error { return b.bkt.Delete(ctx, keys...) })
}

func (b *Bucket) do(ctx context.Context, request Op, fn func() error) error {
	op, err := b.begin(ctx, request)
	if err != nil {
		return err
	}
	err = fn()
	b.end(op, err)
	return err
}

// Block returns the "tenant/ULID" prefix of the block that contains the object. It returns "" if
// the key has fewer than three path elements.
func (op Op) Block() string {
	if parts := strings.SplitN(op.Key, "/", 3); len(parts) == 3 {
		return parts[0] + "/" + parts[1]
	}
	return ""
}

// Ops is a list of bucket operations in the order in which they started.
type Ops []Op

// Chunks returns the operations on chunk segment files.
func (ops Ops) Chunks() Ops {
	return slices.DeleteFunc(slices.Clone(ops), func(op Op) bool { return !strings.Contains(op.Key, "/chunks/") })
}

// ByBlock groups the operations by the block that they access. The map keys are the results of
// Op.Block.
func (ops Ops) ByBlock() map[string]Ops {
	out := map[string]Ops{}
	for _, op := range ops {
		out[op.Block()] = append(out[op.Block()], op)
	}
	return out
}

// Bytes returns the total number of bytes that the operations transferred.
func (ops Ops) Bytes() (n int64) {
	for _, op := range ops {
		n += op.Bytes
	}
	return n
}

// Waves returns the number of sequential round trips. A wave is a group of operations that run
// concurrently. An operation belongs to wave n+1 if n is the highest wave among the operations that
// ended before it started, because it may have depended on their responses.
//
// The result is an upper bound on the length of the dependency chain. On a busy machine, an
// operation that was meant to run concurrently can start late and add a wave. To avoid this, set a
// latency that is much longer than scheduling delays, or use the fake time of testing/synctest.
func (ops Ops) Waves() int {
	waves := 0
	for _, w := range ops.waves() {
		waves = max(waves, w)
	}
	return waves
}

// waves returns the wave number of each operation, starting at 1. See Waves for the definition.
func (ops Ops) waves() []int {
	type event struct{ at, op int }
	events := make([]event, 0, 2*len(ops))
	for i, op := range ops {
		events = append(events, event{op.Began, i})
		if op.Ended > 0 {
			events = append(events, event{op.Ended, i})
		}
	}
	slices.SortFunc(events, func(a, b event) int { return a.at - b.at })

	out, ended := make([]int, len(ops)), 0
	for _, e := range events {
		if e.at == ops[e.op].Began {
			out[e.op] = ended + 1
		} else {
			ended = max(ended, out[e.op])
		}
	}
	return out
}

// String lists the operations and their wave numbers, one per line, for use in test failure
// messages.
func (ops Ops) String() string {
	var b strings.Builder
	waves := ops.waves()
	for i, op := range ops {
		fmt.Fprintf(&b, "wave %d: %s %s", waves[i], op.Method, op.Key)
		if op.Method == "GetRange" {
			fmt.Fprintf(&b, " [%d, +%d)", op.Offset, op.Length)
		}
		fmt.Fprintf(&b, " %d bytes", op.Bytes)
		if op.Failed {
			b.WriteString(", failed")
		}
		b.WriteByte('\n')
	}
	return b.String()
}
