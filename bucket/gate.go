package bucket

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
)

// Gate is a Bucket that verifies that the object store supports conditional puts before it allows
// PutIfAbsent. Until the check (see Probe) has succeeded, each PutIfAbsent call runs it first. The
// check is deferred so that a process can start and work from its local disk while the store is
// unavailable.
//
// In single-writer mode, the gate also accepts a store without conditional puts. It then emulates
// PutIfAbsent with Stat and Put, which is safe only if no other process writes to the bucket.
type Gate struct {
	Bucket

	singleWriter bool
	log          *slog.Logger
	state        atomic.Int32
	putLock      *semaphore.Weighted // serializes the Stat and Put pairs that emulate PutIfAbsent
}

// These constants are the states of a Gate, which record whether the bucket is known to support
// conditional puts (create only if absent). A Gate starts closed. Both open states are final.
const (
	gateClosed int32 = iota
	gateOpen
	gateStatThenPut // open, with PutIfAbsent emulated by Stat and Put
)

// NewGate wraps b in a Gate, which verifies that the bucket supports conditional writes. NewGate
// itself sends no request. singleWriter must be true only if no other process ever writes to b.
func NewGate(b Bucket, singleWriter bool, log *slog.Logger) *Gate {
	return &Gate{Bucket: b, singleWriter: singleWriter, log: log, putLock: semaphore.NewWeighted(1)}
}

// Probe tests whether the underlying bucket supports conditional puts. After one call has
// succeeded, later calls return nil without sending a request.
func (g *Gate) Probe(ctx context.Context) error {
	if g.state.Load() != gateClosed {
		return nil
	}
	err := Probe(ctx, g.Bucket)
	switch {
	case err == nil:
		g.state.Store(gateOpen)
	case g.singleWriter && errors.Is(err, ErrUnconditional):
		if g.state.CompareAndSwap(gateClosed, gateStatThenPut) {
			g.log.Warn(
				"bucket does not support conditional writes (put-if-absent); data will be lost if a second process "+
					"writes to it", "bucket", g.Name())
		}
	default:
		return err
	}
	return nil
}

// PutIfAbsent implements Bucket. It probes the bucket first if necessary. If the probe fails,
// PutIfAbsent does not write to key.
func (g *Gate) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	if err := g.Probe(ctx); err != nil {
		return err
	}
	if g.state.Load() == gateStatThenPut {
		return g.statThenPut(ctx, key, data)
	}
	return g.Bucket.PutIfAbsent(ctx, key, data)
}

// statThenPut emulates PutIfAbsent by checking that the key does not exist and then writing the
// object. The two steps are atomic only with respect to other statThenPut calls on g.
func (g *Gate) statThenPut(ctx context.Context, key string, data []byte) error {
	if err := g.putLock.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("failed to create object %s: %w", key, err)
	}
	defer g.putLock.Release(1)

	switch _, err := g.Stat(ctx, key); {
	case err == nil:
		return fmt.Errorf("cannot create object %s: %w", key, ErrExists)
	case !errors.Is(err, ErrNotFound):
		return fmt.Errorf("failed to check whether object %s exists before uploading it: %w", key, err)
	}
	return g.Put(ctx, key, bytes.NewReader(data), int64(len(data)))
}

// probePrefix is the key prefix of the objects that are written to test that the bucket works
// correctly. It cannot collide with a tenant directory, because tenant IDs cannot contain "~".
const probePrefix = "~duramen/probe/"

// Some servers check the condition first and write later, so that all concurrent puts of a key succeed.
// Probe therefore lets probeWriters race in each of probeRounds. The first round also opens the
// connections, so that the requests of the later rounds arrive together.
const (
	probeWriters = 8
	probeRounds  = 4
)

// Probe checks that the bucket supports atomic conditional writes (PutIfAbsent), which are needed to
// update a tenant's list of blocks safely. It creates a test object twice in sequence, and further
// objects with concurrent writers. It then tries to delete the objects.
//
// If two puts of one key succeed, Probe returns ErrUnconditional, and the caller must not write to
// the bucket. Any other error means that a request failed and the test was inconclusive.
func Probe(ctx context.Context, b Bucket) error {
	keys := []string{probePrefix + rand.Text()}
	// The key is random, so ErrExists can only mean that this put succeeded and its first response
	// was lost.
	if err := b.PutIfAbsent(ctx, keys[0], []byte("first")); err != nil && !errors.Is(err, ErrExists) {
		return fmt.Errorf("probe %s: %w", b.Name(), err)
	}

	err := b.PutIfAbsent(ctx, keys[0], []byte("second"))
	if err == nil {
		err = ErrUnconditional
	} else if errors.Is(err, ErrExists) {
		for range probeRounds {
			keys = append(keys, probePrefix+rand.Text())
		}
		err = raceWriters(ctx, b, keys[1:])
	}

	// A leftover test object is harmless, so a failed delete does not fail the probe.
	_ = b.Delete(ctx, keys...)
	if err != nil {
		return fmt.Errorf("probe %s: %w", b.Name(), err)
	}
	return nil
}

// raceWriters sends concurrent puts of each key, and returns ErrUnconditional if a key has two winners.
// A correct store may reject a loser with any error, such as a conflict or a rate limit. The test is
// therefore inconclusive only if no key has a winner.
func raceWriters(ctx context.Context, b Bucket, keys []string) error {
	var lastErr error
	conclusive := false
	for _, key := range keys {
		errs := make([]error, probeWriters)
		start := make(chan struct{})
		var writers sync.WaitGroup
		for i := range errs {
			writers.Go(func() {
				<-start
				errs[i] = b.PutIfAbsent(ctx, key, fmt.Appendf(nil, "writer %d", i))
			})
		}
		close(start)
		writers.Wait()

		winners := 0
		for _, err := range errs {
			if err == nil {
				winners++
			} else {
				lastErr = err
			}
		}
		if winners > 1 {
			return fmt.Errorf("%d concurrent puts of one key succeeded: %w", winners, ErrUnconditional)
		}
		conclusive = conclusive || winners == 1
	}
	if !conclusive {
		// The error must not match ErrExists, which callers of Gate.PutIfAbsent would apply to their own key.
		return fmt.Errorf("all concurrent puts failed: %s", lastErr.Error())
	}
	return ctx.Err()
}
