package app

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/chunkstore/backup"
	"github.com/duramendb/duramen/chunkstore/bucket"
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

// healthChecks returns all health checks of this process: the general checks and the check of each
// component. The bundled alerting rules select checks by name, so the names must not change.
func (a *App) healthChecks() []health.Check {
	checks := []health.Check{
		{Name: "startup", Run: a.checkStartup},
		{Name: "file descriptors", Run: a.checkDescriptors},
		{Name: "memory pressure", Run: a.checkMemoryPressure},
		a.certificateCheck(),
	}
	for _, c := range a.components {
		add := func(name string, check func() error) {
			run := func(context.Context) error { return check() }
			checks = append(checks, health.Check{Name: name, Run: c.whileRunning(run)})
		}
		if c.check != nil {
			run := func(ctx context.Context) error { return c.check(a, ctx) }
			check := health.Check{Name: c.name, Run: c.whileRunning(run)}
			if c.name == "bucket" {
				check.Interval = bucket.CheckInterval
			}
			checks = append(checks, check)
		}

		switch c.name {
		case "bucket":
			checks = append(checks, health.Check{Name: "bucket latency", Run: c.whileRunning(a.checkBucketLatency)})
			if a.writesManifests() {
				run := bucket.NewWriteCheck(a.guardedBucket).Run
				checks = append(checks, health.Check{Name: "bucket writes", Run: c.whileRunning(run)})
			}
		case "credentials":
			if a.cfg.Auth.Enabled() {
				add("issuer keys", a.guard.CheckKeys)
				add("logins", a.guard.CheckLogins)
			}
		case "compactor":
			add("block repairs", a.compactor.CheckRepairs)
			run := c.whileRunning(a.backups.Check)
			checks = append(checks, health.Check{Name: "backup", Interval: backup.CheckInterval, Run: run})
		case "peers":
			add(admin.CheckZones, a.peerSync.CheckZones)
		case "ingester":
			add(admin.CheckDiskSpace, a.ingester.CheckSpace)
			add("local blocks", a.ingester.CheckBlocks)
			add("metric metadata", a.ingester.CheckMetadata)
			add("series writers", a.ingester.CheckWriters)
			add("stream files", a.ingester.CheckStreamFiles)
			if a.ring != nil { // On a single node, the distributor's check covers the ingester.
				add(admin.CheckIngesterWrites, a.ingester.CheckWrites)
			}
		case "distributor":
			add(admin.CheckWrites, a.distributor.CheckWrites)
			add("write parameters", a.parameters.Check)
			add("merged streams", a.distributor.CheckStreams)
			add("unverified retries", a.distributor.CheckRetries)
			add("tenant limits", a.distributor.CheckLimits)
		case "ruler":
			add("rule groups", a.ruler.CheckGroups)
			add("stopped rules", a.ruler.CheckStoppedRules)
			add("stored rules", a.ruleStore.CheckLost)
			checks = append(checks, health.Check{Name: "alertmanager", Run: c.whileRunning(a.notifier.HealthCheck())})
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

func (a *App) checkClock(context.Context) error { return a.clock.Check(a.now()) }

func (a *App) checkCredentials(ctx context.Context) error { return a.guard.Check(ctx) }

func (a *App) checkManifests(context.Context) error { return a.manifests.Check() }

func (a *App) checkHAPairs(context.Context) error { return a.haAuditor.Check() }

func (a *App) checkPeers(context.Context) error { return a.peerSync.CheckPeers() }

func (a *App) checkLimits(ctx context.Context) error { return a.limits.Check(ctx) }

func (a *App) checkIngester(ctx context.Context) error { return a.ingester.Check(ctx) }

func (a *App) checkMetricUsage(context.Context) error { return a.usage.Check() }

func (a *App) checkBucketLatency(ctx context.Context) error {
	return health.AsWarning(a.bucketLatency.Run(ctx, a.bucket))
}
