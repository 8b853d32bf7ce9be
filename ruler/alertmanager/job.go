package alertmanager

import (
	"context"
	"time"
)

// job is background work of a tenant. Requests for a run are combined, and runs do not overlap. A job has a
// goroutine only while it runs. It is guarded by Tenant.mu.
type job struct {
	run     func(*Tenant, context.Context)
	timer   *time.Timer
	at      time.Time // when the next run is due, or zero
	running bool
}

// schedule makes a job start within the given delay, or after its current run. The caller must hold t.mu.
func (t *Tenant) schedule(j *job, delay time.Duration) {
	if at := time.Now().Add(delay); j.at.IsZero() || at.Before(j.at) {
		j.at = at
		t.arm(j)
	}
}

func (t *Tenant) arm(j *job) {
	if j.running || j.at.IsZero() || j.timer != nil && !j.timer.Stop() { // A timer that has fired starts a run.
		return
	}
	j.timer = time.AfterFunc(time.Until(j.at), func() {
		t.m.start(t, func(ctx context.Context) {
			t.mu.Lock()
			j.timer, j.at, j.running = nil, time.Time{}, true
			t.mu.Unlock()

			if t.awaitLoad(ctx) == nil {
				j.run(t, ctx)
			}

			t.mu.Lock()
			defer t.mu.Unlock()
			j.running = false
			t.arm(j)
		})
	})
}

// stopJobs stops the timers. The caller must hold t.mu.
func (t *Tenant) stopJobs() {
	for _, j := range []*job{&t.flushJob, &t.pushJob, &t.saveJob} {
		if j.timer != nil {
			j.timer.Stop()
		}
	}
}
