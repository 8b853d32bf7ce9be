// Package faultbucket provides a bucket wrapper that injects faults, for use in tests only.
//
// New wraps a bucket with a Plan, which selects a Fault for each operation. At, On and Seeded build
// common plans. An operation can fail before or after it takes effect, hang, or return a truncated
// or corrupt body. Bucket.DelayListings simulates eventually consistent listings. Package
// buckettest defines the behavior of a bucket without faults.
package faultbucket

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/faultrule"
)

// ErrInjected is wrapped by every error that an injected fault causes.
var ErrInjected = errors.New("injected fault")

// Fault is a kind of failure that can be injected into one bucket operation.
type Fault uint8

// The faults that a Plan can select.
const (
	// None runs the operation normally.
	None Fault = iota
	// Before returns an error without running the operation.
	Before
	// After runs the operation and then returns an error, as if the response had been lost.
	After
	// Stall blocks until the context is done, without running the operation.
	Stall
	// StallAfter runs the operation and then blocks until the context is done.
	StallAfter
	// Truncate silently drops the second half of a body. Get and GetRange return the first half,
	// and Put stores the first half and reports success. Other operations run normally.
	Truncate
	// BreakOff makes a response body return an error after its first half. Operations without a
	// response body run normally.
	BreakOff
	// Flip silently flips one bit in a response body. Operations without a response body run
	// normally.
	Flip
	// Missing makes Get, GetRange and Stat return bucket.ErrNotFound. Other operations run
	// normally.
	Missing
	// Custom runs the operation normally. A plan returns it after it has caused a fault itself, such
	// as a delay or a concurrent write.
	Custom
)

var faultNames = [...]string{
	"none", "before", "after", "stall", "stall after", "truncate", "break off", "flip", "missing", "custom",
}

// String returns the fault's name.
func (f Fault) String() string { return faultNames[f] }

// affects reports whether f changes the behavior of the named bucket method.
func (f Fault) affects(method string) bool {
	hasBody := method == "Get" || method == "GetRange"
	switch f {
	case Truncate:
		return hasBody || method == "Put"
	case BreakOff, Flip:
		return hasBody
	case Missing:
		return hasBody || method == "Stat"
	default:
		return f != None
	}
}

// Op describes one bucket operation, so that a Plan can select a fault for it.
type Op struct {
	// N is the sequence number of the operation on its bucket, starting at 0. SetPlan does not
	// reset it.
	N int
	// Method is the name of the bucket.Bucket method that was called.
	Method string
	// Key is the object key. For List it is the prefix, and for Delete it is the keys joined by
	// spaces.
	Key string
}

// Plan selects the fault to inject into an operation. It may be called concurrently.
type Plan func(Op) Fault

// Bucket wraps a bucket.Bucket and injects the faults that its Plan selects.
type Bucket struct {
	delay *atomic.Int64 // in nanoseconds; may be nil
	bkt   bucket.Bucket
	rules *faultrule.Set

	mu   sync.Mutex
	plan Plan
	rule *faultrule.Rule // of plan
	ops  []Op
	lag  int            // number of listings that omit a new object
	late map[string]int // remaining number of listings that omit each key
}

// New returns a Bucket that forwards operations to b and injects faults according to plan. A nil
// plan injects no faults. The test fails at its end if any other plan has injected no fault.
func New(t testing.TB, b bucket.Bucket, plan Plan) *Bucket {
	faulty := &Bucket{bkt: b, rules: faultrule.NewSet(t), plan: plan, late: map[string]int{}}
	if plan != nil {
		faulty.rule = faulty.rules.Add()
	}
	return faulty
}

// AllowUnusedPlans lets the test pass even if a plan injects no fault, and returns b. It is for
// random plans, and for tests that try every fault on every operation.
func (b *Bucket) AllowUnusedPlans() *Bucket {
	b.rules.AllowUnused()
	return b
}

// SetPlan replaces the plan. A nil plan injects no faults.
func (b *Bucket) SetPlan(plan Plan) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.plan = plan
	if plan != nil {
		b.rule = b.rules.Add()
	}
}

// DelayListings hides each object that is written after the call from the next n listings that
// would include it.
func (b *Bucket) DelayListings(n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lag = n
}

// Ops returns all operations so far, in the order in which they started.
func (b *Bucket) Ops() []Op {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.ops)
}

// Name implements bucket.Bucket.
func (b *Bucket) Name() string { return "faulty " + b.bkt.Name() }

// Get implements bucket.Bucket.
func (b *Bucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	return b.open(ctx, "Get", key, func() (io.ReadCloser, error) { return b.bkt.Get(ctx, key) })
}

// GetRange implements bucket.Bucket.
func (b *Bucket) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	return b.open(ctx, "GetRange", key, func() (io.ReadCloser, error) { return b.bkt.GetRange(ctx, key, off, length) })
}

// Stat implements bucket.Bucket.
func (b *Bucket) Stat(ctx context.Context, key string) (o bucket.Object, _ error) {
	err := b.do(ctx, "Stat", key, func(Fault) (err error) {
		o, err = b.bkt.Stat(ctx, key)
		return err
	})
	if err != nil {
		return bucket.Object{}, err
	}
	return o, nil
}

// Put implements bucket.Bucket.
func (b *Bucket) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	return b.do(ctx, "Put", key, func(f Fault) error {
		if f == Truncate {
			r, size = io.LimitReader(r, size/2), size/2
		}
		return b.putDelayed(key, func() error { return b.bkt.Put(ctx, key, r, size) })
	})
}

// PutIfAbsent implements bucket.Bucket.
func (b *Bucket) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	return b.do(ctx, "PutIfAbsent", key, func(Fault) error {
		return b.putDelayed(key, func() error { return b.bkt.PutIfAbsent(ctx, key, data) })
	})
}

// List implements bucket.Bucket. It omits objects that DelayListings hides, and common prefixes
// that contain only such objects.
func (b *Bucket) List(ctx context.Context, prefix string, recursive bool, fn func(bucket.Object) error) error {
	return b.do(ctx, "List", prefix, func(Fault) error {
		missing := b.takeHidden(prefix)
		if len(missing) == 0 {
			return b.bkt.List(ctx, prefix, recursive, fn)
		}

		last := ""
		return b.bkt.List(ctx, prefix, true, func(o bucket.Object) error {
			if slices.Contains(missing, o.Key) {
				return nil
			}
			if i := strings.IndexByte(o.Key[len(prefix):], '/'); i >= 0 && !recursive {
				o = bucket.Object{Key: o.Key[:len(prefix)+i+1]}
				if o.Key == last {
					return nil
				}
				last = o.Key
			}
			return fn(o)
		})
	})
}

// Delete implements bucket.Bucket.
func (b *Bucket) Delete(ctx context.Context, keys ...string) error {
	return b.do(ctx, "Delete", strings.Join(keys, " "), func(Fault) error {
		b.mu.Lock()
		for _, key := range keys {
			delete(b.late, key)
		}
		b.mu.Unlock()
		return b.bkt.Delete(ctx, keys...)
	})
}

// putDelayed calls put, and hides key from listings as configured by DelayListings. It marks the
// key before the upload, so that a concurrent listing cannot see the object.
func (b *Bucket) putDelayed(key string, put func() error) error {
	b.mu.Lock()
	if b.lag > 0 {
		b.late[key] = b.lag
	}
	b.mu.Unlock()
	err := put()
	if errors.Is(err, bucket.ErrExists) {
		b.mu.Lock()
		delete(b.late, key)
		b.mu.Unlock()
	}
	return err
}

// takeHidden returns the keys that a listing of prefix must omit, and decrements their counters.
func (b *Bucket) takeHidden(prefix string) []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	var missing []string
	for key := range b.late {
		if !strings.HasPrefix(key, prefix) {
			continue
		}
		missing = append(missing, key)
		if b.late[key]--; b.late[key] == 0 {
			delete(b.late, key)
		}
	}
	return missing
}

// begin records an operation and returns the fault that the plan selects for it.
func (b *Bucket) begin(method, key string) (Op, Fault) {
	b.mu.Lock()
	op := Op{N: len(b.ops), Method: method, Key: key}
	b.ops = append(b.ops, op)
	plan, rule := b.plan, b.rule
	b.mu.Unlock()
	if plan == nil {
		return op, None
	}

	fault := plan(op)
	if fault.affects(method) {
		rule.MarkUsed()
	}
	if fault == Custom {
		return op, None
	}
	return op, fault
}

// do runs an operation that has no response body, and injects the planned fault.
func (b *Bucket) do(ctx context.Context, method, key string, fn func(Fault) error) error {
	if err := b.wait(ctx); err != nil {
		return err
	}
	op, fault := b.begin(method, key)
	switch {
	case fault == Before, fault == Stall, fault == Missing && method == "Stat":
		return op.fail(ctx, fault)
	}
	err := fn(fault)
	if fault == After || fault == StallAfter {
		return op.fail(ctx, fault)
	}
	return err
}

// WithDelay delays each operation by the current value of nanoseconds. It must be called before the first operation.
func (b *Bucket) WithDelay(nanoseconds *atomic.Int64) *Bucket {
	b.delay = nanoseconds
	return b
}

func (b *Bucket) wait(ctx context.Context) error {
	if b.delay == nil || b.delay.Load() == 0 {
		return nil
	}
	return service.Wait(ctx, time.Duration(b.delay.Load()))
}

// open runs an operation that returns a body, and injects the planned fault.
func (b *Bucket) open(
	ctx context.Context, method, key string, fn func() (io.ReadCloser, error),
) (io.ReadCloser, error) {
	if err := b.wait(ctx); err != nil {
		return nil, err
	}
	op, fault := b.begin(method, key)
	switch fault {
	case None, Truncate, BreakOff, Flip:
	default:
		return nil, op.fail(ctx, fault)
	}

	body, err := fn()
	if err != nil || fault == None {
		return body, err
	}
	data, err := io.ReadAll(body)
	if err := errors.Join(err, body.Close()); err != nil {
		return nil, err
	}

	half := bytes.NewReader(data[:len(data)/2])
	switch fault {
	case Truncate:
		return io.NopCloser(half), nil
	case BreakOff:
		return io.NopCloser(io.MultiReader(half, errReader{op.fail(ctx, fault)})), nil
	default:
		if len(data) > 0 {
			// Derive the bit from the key, the read size and the operation number, so that repeated
			// reads corrupt different positions.
			bit := xxhash.Sum64String(fmt.Sprint(key, len(data), op.N)) % uint64(8*len(data))
			data[bit/8] ^= 1 << (bit % 8)
		}
		return io.NopCloser(bytes.NewReader(data)), nil
	}
}

// errReader is an io.Reader that always returns err.
type errReader struct{ err error }

func (r errReader) Read([]byte) (int, error) { return 0, r.err }

// fail returns the error for fault f. For Stall and StallAfter, it first waits until ctx is done.
func (op Op) fail(ctx context.Context, f Fault) error {
	if f == Stall || f == StallAfter {
		<-ctx.Done()
		return fmt.Errorf("%s %s: %w (%s): %w", op.Method, op.Key, ErrInjected, f, ctx.Err())
	}
	if f == Missing {
		return fmt.Errorf("%s %s: %w (%s): %w", op.Method, op.Key, ErrInjected, f, bucket.ErrNotFound)
	}
	return fmt.Errorf("%s %s: %w (%s)", op.Method, op.Key, ErrInjected, f)
}

// At returns a plan that injects f into the operation with sequence number n.
func At(n int, f Fault) Plan {
	return func(op Op) Fault {
		if op.N == n {
			return f
		}
		return None
	}
}

// On returns a plan that injects f into every call of the named bucket method.
func On(method string, f Fault) Plan {
	return func(op Op) Fault {
		if op.Method == method {
			return f
		}
		return None
	}
}

// Seeded returns a plan that injects a randomly chosen element of faults into the fraction p of all
// operations. The fault for the n-th operation depends only on seed and n.
func Seeded(seed uint64, p float64, faults ...Fault) Plan {
	return func(op Op) Fault {
		var b [16]byte
		binary.LittleEndian.PutUint64(b[:8], seed)
		binary.LittleEndian.PutUint64(b[8:], uint64(op.N))
		r := rand.New(rand.NewPCG(seed, xxhash.Sum64(b[:])))
		if r.Float64() >= p {
			return None
		}
		return faults[r.IntN(len(faults))]
	}
}
