package app

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/service"
)

const (
	// maxStartupTime is how long a process may take to start before the startup check fails.
	maxStartupTime = 15 * time.Minute
	// highDescriptorFraction is the fraction of the open file limit at which the file descriptor
	// check warns.
	highDescriptorFraction = 0.8
)

// healthChecks returns all health checks of this process: the general checks and those of each component.
func (a *App) healthChecks() []health.Check {
	checks := []health.Check{
		health.NewCheck("startup", a.checkStartup),
		health.NewCheck("file descriptors", a.checkDescriptors),
		health.NewCheck("memory pressure", a.checkMemoryPressure),
		a.certificateCheck(),
	}
	for _, c := range a.components {
		for _, check := range c.checks {
			check.Run = c.whileRunning(check.Run)
			checks = append(checks, check)
		}
	}
	return checks
}

// whileRunning wraps a health check so that it is pending unless the component is running. If the
// component has failed, the check returns its error.
func (c builtComponent) whileRunning(check func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if state := c.service.State(); state != service.Running {
			return cmp.Or(c.service.Err(), health.AsPending(fmt.Errorf("%s is %s", c.name, state)))
		}
		return check(ctx)
	}
}

// checkStartup is a health check that is pending while the process starts or stops. It fails if
// startup takes longer than maxStartupTime.
func (a *App) checkStartup(context.Context) error {
	err := a.notRunning()
	if !a.started.Load() && time.Since(a.startTime) > maxStartupTime {
		return err
	}
	return health.AsPending(err)
}

// checkDescriptors is a health check that fails if the process has nearly run out of file descriptors.
// It warns if usage approaches the limit, or if the tenants have no room to grow.
func (a *App) checkDescriptors(context.Context) error {
	if err := fsutil.RequireDescriptors(); err != nil {
		return err
	}
	open, limit, err := fsutil.Descriptors()
	if err == nil && float64(open) >= highDescriptorFraction*float64(limit) {
		return health.AsWarning(fmt.Errorf("%d of %d file descriptors are in use; raise the limit (ulimit -n)",
			open, limit))
	}
	if a.ingester != nil {
		return a.ingester.CheckDescriptors()
	}
	return nil
}
