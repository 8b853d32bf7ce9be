package health

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/internal/service"
)

const (
	// Period is the time between background runs of a health check. It equals the usual scrape
	// interval.
	Period = 15 * time.Second
	// requestTimeout bounds a check that an HTTP request waits for. It is below usual client timeouts.
	requestTimeout = 3 * time.Second
	// backgroundTimeout bounds a background run of a check. It is longer than requestTimeout, so
	// that one slow bucket request does not log an error.
	backgroundTimeout = 12 * time.Second
)

// Monitor runs health checks, both on request and in the background. It exports the status of each
// check as a metric, and logs every change of status. It is safe for concurrent use.
type Monitor struct {
	status   *prometheus.GaugeVec
	log      *slog.Logger
	checkers []*checker

	ctx    context.Context //nolint:containedctx // Runs are shared and outlive the request that starts them.
	cancel context.CancelFunc
	runs   sync.WaitGroup
}

// checker allows one run of a check at a time. A check that hangs, as on a dead disk, is reported as
// failing and is not started again.
type checker struct {
	Check

	mu      sync.Mutex
	current *run   // nil if no run is in progress
	last    Result // the last result other than Pending; zero before the first
}

// run is one execution of a health check. Callers that need the check at the same time share one
// run.
type run struct {
	began time.Time
	done  chan struct{}
	err   error // set before done is closed
}

// NewMonitor returns a Monitor that runs the given health checks. The caller must call Close.
func NewMonitor(checks []Check, log *slog.Logger) *Monitor {
	status := prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "duramen_health_check_status",
		Help: "State of a health check: 0 is ok, 1 is warning, 2 is failing. /healthz and the log report the cause.",
	}, []string{"check"})
	m := &Monitor{status: status, log: log}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	for _, c := range checks {
		m.checkers = append(m.checkers, &checker{Check: c})
	}
	return m
}

// Collector returns the metric that exports the state of each health check. Collecting it runs no
// checks, so a slow check cannot delay a scrape.
func (m *Monitor) Collector() prometheus.Collector { return m.status }

// Run runs the checks in the background until ctx is done.
func (m *Monitor) Run(ctx context.Context) error {
	var loops sync.WaitGroup
	for _, c := range m.checkers {
		loops.Go(func() { m.repeat(ctx, c) })
	}
	loops.Wait()
	return ctx.Err()
}

// repeat runs one check periodically. Each check has its own loop, so a slow check delays no other.
func (m *Monitor) repeat(ctx context.Context, c *checker) {
	var last time.Time
	for now := range service.Ticks(ctx, service.Schedule{Interval: Period}) {
		if c.lastResult().State != OK || now.Sub(last) >= c.Interval {
			last = now
			m.check(ctx, c, backgroundTimeout)
		}
	}
}

// Close cancels the health checks that are running and waits for them to return.
func (m *Monitor) Close() {
	m.cancel()
	m.runs.Wait()
}

// CheckAll runs all health checks concurrently and returns one result per check, always in the same
// order. It takes at most 3 seconds.
func (m *Monitor) CheckAll(ctx context.Context) []Result {
	results := make([]Result, len(m.checkers))
	var checks sync.WaitGroup
	for i, c := range m.checkers {
		checks.Go(func() { results[i] = m.check(ctx, c, requestTimeout) })
	}
	checks.Wait()
	return results
}

// CheckOne runs the health check with the given name and returns its result within 3 seconds. The
// result for an unknown name has the state Failing.
func (m *Monitor) CheckOne(ctx context.Context, name string) Result {
	for _, c := range m.checkers {
		if c.Name == name {
			return m.check(ctx, c, requestTimeout)
		}
	}
	return Result{Name: name, State: Failing, Error: "unknown check"}
}

// check runs the health check c, waits for it up to the timeout, and records the result. Concurrent
// callers share one run.
func (m *Monitor) check(ctx context.Context, c *checker, timeout time.Duration) Result {
	r := m.start(c, timeout)
	timer := time.NewTimer(timeout)
	defer timer.Stop()

	var err error
	select {
	case <-r.done:
		err = r.err
	case <-timer.C:
		err = fmt.Errorf("timed out: the health check has not returned for %s",
			time.Since(r.began).Round(time.Millisecond))
	case <-ctx.Done():
		// A client that disconnects must not change the recorded state.
		return Result{Name: c.Name, State: Pending, Error: context.Cause(ctx).Error()}
	}

	result := Result{Name: c.Name, State: StateOf(err), DurationSeconds: time.Since(r.began).Seconds()}
	if err != nil {
		result.Error = err.Error()
	}
	m.record(c, result)
	return result
}

// start returns the run of c that is in progress, or starts one.
func (m *Monitor) start(c *checker, timeout time.Duration) *run {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.current != nil {
		return c.current
	}

	r := &run{began: time.Now(), done: make(chan struct{})}
	c.current = r
	m.runs.Go(func() {
		// The check's deadline comes first, so that it can return its own, more specific error.
		ctx, cancel := context.WithTimeout(m.ctx, timeout*9/10)
		defer cancel()
		r.err = c.Run(ctx)

		c.mu.Lock()
		c.current = nil
		c.mu.Unlock()
		close(r.done)
	})
	return r
}

// record exports the result of a health check as a metric. It also logs the result if the check's
// state has changed.
func (m *Monitor) record(c *checker, r Result) {
	if r.State == Pending {
		return
	}
	gauge := m.status.WithLabelValues(c.Name)
	c.mu.Lock()
	previous := c.last.State
	c.last = r
	gauge.Set(map[State]float64{OK: 0, Warning: 1, Failing: 2}[r.State])
	c.mu.Unlock()

	switch {
	case r.State == previous:
	case r.State == Failing:
		m.log.Error("health check failed", "check", c.Name, "err", r.Error)
	case r.State == Warning:
		m.log.Warn("health check warning", "check", c.Name, "err", r.Error)
	case previous != "":
		m.log.Info("health check recovered", "check", c.Name)
	}
}

func (c *checker) lastResult() Result {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.last
}
