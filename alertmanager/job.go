package alertmanager

import (
	"context"
	"time"
)

// job is background work of a tenant. Requests for a run are combined, and runs do not overlap. A job has a
// goroutine only while it runs. It is guarded by replica.mu.
type job struct {
	replica *replica
	run     func(context.Context)
	timer   *time.Timer
	at      time.Time // when the next run is due, or zero
	running bool
}

// schedule makes a job start within the given delay, or after its current run. The caller must hold replica.mu.
func (j *job) schedule(delay time.Duration) {
	if at := time.Now().Add(delay); j.at.IsZero() || at.Before(j.at) {
		j.at = at
		j.arm()
	}
}

func (j *job) arm() {
	if j.running || j.at.IsZero() || j.timer != nil && !j.timer.Stop() { // A timer that has fired starts a run.
		return
	}
	r := j.replica
	j.timer = time.AfterFunc(time.Until(j.at), func() {
		r.owner.start(func(ctx context.Context) {
			r.mu.Lock()
			j.timer, j.at, j.running = nil, time.Time{}, true
			r.mu.Unlock()

			if r.awaitLoad(ctx) == nil {
				j.run(ctx)
			}

			r.mu.Lock()
			defer r.mu.Unlock()
			j.running = false
			j.arm()
		})
	})
}

// stop stops the timer. The caller must hold replica.mu.
func (j *job) stop() {
	if j.timer != nil {
		j.timer.Stop()
	}
}
