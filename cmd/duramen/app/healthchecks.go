package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
)

// Names of the checks that other code selects.
const (
	checkIngester       = "ingester"
	checkDiskSpace      = "disk space"
	checkWrites         = "writes"
	checkIngesterWrites = "ingester writes"
	checkPeers          = "peers"
	checkZones          = "zones"
)

const (
	// maxStartupTime is how long a process may take to start before the startup check fails.
	maxStartupTime = 15 * time.Minute
	// highDescriptorFraction is the fraction of the open file limit at which the check warns.
	highDescriptorFraction = 0.8
)

// healthChecks returns the checks of this process: those of the wiring table, and the further checks
// below. docs/operations.md describes each check, and deploy/prometheus/alerts.yml selects them by name.
func (a *App) healthChecks() []health.Check {
	checks := []health.Check{
		{Name: "startup", Run: a.checkStartup},
		{Name: "file descriptors", Run: checkDescriptors},
	}
	for _, p := range a.parts {
		add := func(name string, check func() error) {
			run := func(context.Context) error { return check() }
			checks = append(checks, health.Check{Name: name, Run: p.whileRunning(run)})
		}
		if p.check != nil {
			run := func(ctx context.Context) error { return p.check(a, ctx) }
			check := health.Check{Name: p.name, Run: p.whileRunning(run)}
			if p.name == "bucket" {
				check.Interval = bucket.CheckInterval
			}
			checks = append(checks, check)
		}

		switch p.name {
		case "bucket":
			if a.listsBlocks() {
				run := bucket.NewWriteCheck(a.guardedBucket).Run
				checks = append(checks, health.Check{Name: "bucket writes", Run: p.whileRunning(run)})
			}
		case "peers":
			add(checkZones, a.checkZones)
		case "ingester":
			add(checkDiskSpace, a.ingester.CheckSpace)
			add("local blocks", a.ingester.CheckBlocks)
			if a.ring != nil { // On a single node, the distributor's check covers the ingester.
				add(checkIngesterWrites, a.ingester.CheckWrites)
			}
		case "distributor":
			add(checkWrites, a.distributor.CheckWrites)
			add("tenant limits", a.distributor.CheckLimits)
		case "ruler":
			checks = append(checks, health.Check{Name: "alertmanager", Run: p.whileRunning(a.notifier.HealthCheck())})
		}
	}
	return checks
}

// whileRunning returns a check that is pending unless the part is running.
func (p builtPart) whileRunning(check func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if state := p.service.State(); state != service.Running {
			return cmp.Or(p.service.Err(), health.AsPending(fmt.Errorf("%s is %s", p.name, state)))
		}
		return check(ctx)
	}
}

// checkStartup is pending while the process starts or stops, and fails if the start takes too long.
func (a *App) checkStartup(context.Context) error {
	err := a.notRunning()
	if !a.started.Load() && time.Since(a.began) > maxStartupTime {
		return err
	}
	return health.AsPending(err)
}

// checkDescriptors fails while the ingester cannot open tenants for lack of file descriptors.
func checkDescriptors(context.Context) error {
	if err := fsutil.RequireDescriptors(); err != nil {
		return err
	}
	open, limit, err := fsutil.Descriptors()
	if err == nil && float64(open) >= highDescriptorFraction*float64(limit) {
		return health.AsWarning(fmt.Errorf("%d of %d file descriptors are in use; raise the limit (ulimit -n)",
			open, limit))
	}
	return nil
}

// checkPeers warns of members that this process cannot reach.
func (a *App) checkPeers(context.Context) error {
	var errs []error
	snapshot := a.ring.Ring()
	for _, m := range memberrpc.Recipients(a.ring.Ring()) {
		if reason := a.unreachable(snapshot, m); reason != "" {
			errs = append(errs, fmt.Errorf("%s (%s, %s) %s", m.ID, m.Address, m.State, reason))
		}
	}
	return health.AsWarning(errors.Join(errs...))
}

// checkZones warns of zones that queries cannot use. A query needs all ingesters of a zone, so one
// unreachable ingester makes its zone unavailable.
func (a *App) checkZones() error {
	snapshot := a.ring.Ring()
	var down []string
	known := 0
	for _, z := range snapshot.ReadZones() {
		if len(z.Members) > 0 {
			known++
		}
		if slices.ContainsFunc(z.Members, func(m ring.Member) bool { return a.unreachable(snapshot, m) != "" }) {
			down = append(down, z.Name)
		}
	}

	switch {
	case len(down) > 0:
		return health.AsWarning(fmt.Errorf("ingesters are unreachable in zone %s", strings.Join(down, ", zone ")))
	case known < snapshot.RF(): // A lost zone stays lost after its ingesters were forgotten.
		return health.AsWarning(fmt.Errorf("only %d of %d zones have ingesters", known, snapshot.RF()))
	default:
		return nil
	}
}

// unreachable returns why this process cannot reach a member, or "". A starting member does not
// listen yet, so it counts as unreachable only if its heartbeats stop.
func (a *App) unreachable(snapshot *ring.Ring, m ring.Member) string {
	now := time.Now()
	switch {
	case m.ID == a.instanceID:
		return ""
	case !snapshot.Alive(m, now):
		return fmt.Sprintf("has sent no heartbeat for %s", now.Sub(time.UnixMilli(m.Seen)).Round(time.Second))
	case m.State != ring.Joining && a.peers.Failing(m.Address):
		return "cannot be reached"
	default:
		return ""
	}
}
