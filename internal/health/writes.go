package health

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/grafana/regexp"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// stallTime is how long a write may run before it counts as stalled. It equals the default
	// timeout of Prometheus' remote write.
	stallTime = 30 * time.Second
	// abandonTime separates client timeouts from harmless disconnects. If a client cancels a write
	// after waiting at least this long, the write counts as failed. If it cancels earlier, the
	// write is ignored.
	abandonTime = 5 * time.Second

	// The write health check fails after a series of at least minFailures failed writes that spans
	// at least minStreakTime. Shorter series are normal during restarts, and clients retry these
	// writes.
	minFailures   = 3
	minStreakTime = 20 * time.Second
	// maxFailureGap is the time without failures after which a failure streak ends. It is longer
	// than the backoff of common clients.
	maxFailureGap = time.Minute
	// recoveryTime is how long no write must have failed before the write health check can recover.
	// Recovery also requires a successful write from the tenant whose write failed last.
	recoveryTime = 10 * time.Second
)

// WriteTracker detects a write path that fails persistently or makes no progress, regardless of the
// cause. The zero value is ready to use, and it is safe for concurrent use.
//
// Successful writes of other tenants do not hide a fault: one tenant that cannot write fails the
// check. While no write fails, tracking takes no lock and does not allocate.
type WriteTracker struct {
	// Writes in flight are counted in two generations. New writes join the current one. Check switches
	// generations once the other one is empty, so a generation that does not empty holds a stalled write.
	inFlight   [2]atomic.Int64
	generation atomic.Uint32

	inStreak atomic.Bool // false if streak is empty

	mu       sync.Mutex
	switched time.Time // every write of the other generation began before this time
	streak   streak
}

// streak describes a series of write failures that occurred close together in time.
type streak struct {
	failures    int
	first, last time.Time
	lastTenant  string
	lastErr     error
}

// Write represents one remote write request that a WriteTracker has recorded as in progress.
type Write struct {
	tracker    *WriteTracker
	generation uint32
	began      time.Time
}

// Begin records the start of a write. The caller must call either End or Pause on the result.
func (t *WriteTracker) Begin() Write {
	generation := t.generation.Load()
	t.inFlight[generation].Add(1)
	return Write{t, generation, time.Now()}
}

// Pause stops tracking a write request without recording a success or failure. Call it before a
// wait that is not the server's fault, such as waiting for the client. Otherwise the health check
// could report the write as stalled.
func (w Write) Pause() { w.tracker.inFlight[w.generation].Add(-1) }

// End records whether a write request succeeded, for use by the write health check. Errors that the
// client caused do not count as failures.
func (w Write) End(tenant string, err error) {
	t := w.tracker
	w.Pause()
	if err == nil {
		if t.inStreak.Load() {
			t.recordSuccess(tenant)
		}
		return
	}

	kind := errkind.Of(err)
	timedOut := kind == errkind.Canceled && time.Since(w.began) >= abandonTime
	if timedOut || kind.HTTPStatus() >= 500 {
		t.RecordFailure(tenant, err)
	}
}

// RecordFailure records a write that failed with a server-side error. Use it for writes that fail
// before Begin is called.
func (t *WriteTracker) RecordFailure(tenant string, err error) {
	now := time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	s := &t.streak
	if now.Sub(s.last) > maxFailureGap {
		*s = streak{first: now}
	}
	s.failures++
	s.last = now
	s.lastTenant, s.lastErr = tenant, err
	t.inStreak.Store(true)
}

func (t *WriteTracker) recordSuccess(tenant string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	gap := time.Since(t.streak.last)
	if gap > maxFailureGap || gap >= recoveryTime && tenant == t.streak.lastTenant {
		t.streak = streak{}
		t.inStreak.Store(false)
	}
}

// Check is the health check of the write path. It returns an error if a write has been running for
// 30 seconds or if writes keep failing.
//
// Check must be called periodically, because it detects a stalled write by comparing with earlier
// calls. A stall may therefore be reported up to two calls late.
func (t *WriteTracker) Check() error {
	now := time.Now()
	t.mu.Lock()
	other := 1 - t.generation.Load()
	stalled := t.inFlight[other].Load()
	if stalled == 0 {
		t.generation.Store(other)
		t.switched = now
	}
	age := now.Sub(t.switched)
	s := t.streak
	t.mu.Unlock()

	if age >= stallTime {
		return fmt.Errorf("the write path is stalled: %d writes have not finished for at least %s",
			stalled, age.Round(time.Second))
	}
	lasting := s.failures >= minFailures && s.last.Sub(s.first) >= minStreakTime
	if lasting && now.Sub(s.last) <= maxFailureGap {
		return fmt.Errorf("%d writes failed in the last %s, most recently with: %s",
			s.failures, now.Sub(s.first).Round(time.Second), redactTenant(s.lastErr.Error(), s.lastTenant))
	}
	return nil
}

// redactTenant removes a tenant ID from the paths and phrases of an error message. Every tenant can
// read the results of health checks.
func redactTenant(message, tenant string) string {
	mention := regexp.MustCompile(`(/|tenant |tenant ")` + regexp.QuoteMeta(tenant) + `($|[/:;," ])`)
	return mention.ReplaceAllString(message, "${1}<tenant>${2}")
}
