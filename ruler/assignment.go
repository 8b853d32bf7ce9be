package ruler

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/ruler/rulestore"
)

const (
	// pollInterval is how often the rules are read from the Source if no change is signaled. After
	// an error, retryInterval is used instead.
	pollInterval  = time.Minute
	retryInterval = 10 * time.Second
	// minPollInterval is the minimum time between two polls that are triggered by rule changes.
	// Each poll lists the rules of all tenants, so this bounds the load caused by a tenant that
	// changes its rules continuously.
	minPollInterval = 2 * time.Second
	// syncInterval is how often the ruler checks which rule groups it owns and announces their
	// progress.
	syncInterval = 5 * time.Second
)

// Service returns the service that evaluates the rule groups. On shutdown, the service cancels the
// running evaluations. It then records how far rule evaluation has advanced: it sends that
// timestamp to the other rulers and saves it to disk.
func (r *Ruler) Service() *service.Service {
	return service.NewService("ruler", service.Phases{
		Starting: func(context.Context) error {
			err := r.announced.load(r.opts.Dir, r.now(), r.log)
			r.savedProgress = timecmp.Later(r.announced.ownUpTo, r.announced.ingested)
			r.startedAt = r.now()
			r.restarted = r.announced.restarted
			if err == nil {
				r.crashes.Open()
			}
			return err
		},
		Running: func(ctx context.Context) error {
			sets := make(chan pollResult)
			group, ctx := errgroup.WithContext(ctx)
			group.Go(func() error { return r.poll(ctx, sets) })
			group.Go(func() error { return r.watchWrites(ctx) })
			group.Go(func() error { return r.assign(ctx, sets) })
			group.Go(func() error { return r.crashes.Run(ctx) })
			return group.Wait()
		},
		Stopping: func(error) error {
			r.stopGroups()
			r.crashes.Close()
			r.announce()
			r.wg.Wait() // announce may resend alerts.
			return r.announced.save(r.opts.Dir)
		},
	})
}

// pollResult holds the rule groups of each tenant, as loaded by one call to Source.Sets.
type pollResult struct {
	sets     map[string]*rulestore.Set
	complete bool // true if Sets returned no error
}

// poll loads the rule definitions and sends them to the results channel. It does so periodically,
// and whenever the ruler is notified that rules have changed. It runs in its own goroutine because
// loading can be slow.
func (r *Ruler) poll(ctx context.Context, results chan<- pollResult) error {
	var lastChange time.Time // when a change was last signaled
	for {
		sets, err := r.source.Sets(ctx)
		next := pollInterval
		if err != nil && ctx.Err() == nil {
			r.log.Warn("failed to read some rule definitions, retrying", "err", err)
			next = retryInterval
		}

		select {
		case results <- pollResult{sets, err == nil}:
		case <-ctx.Done():
			return ctx.Err()
		}

		timer := time.NewTimer(next)
		select {
		case <-timer.C:
		case <-r.changed:
			_ = service.Wait(ctx, minPollInterval-r.now().Sub(lastChange)) // The next iteration handles a canceled ctx.
			lastChange = r.now()
		case <-ctx.Done():
		}
		timer.Stop()
	}
}

// assign starts, updates and stops rule groups when their definitions change or the ring assigns
// them to another ruler. It runs until ctx is canceled.
func (r *Ruler) assign(ctx context.Context, results <-chan pollResult) error {
	tick := time.NewTicker(syncInterval)
	defer tick.Stop()
	for {
		select {
		case result := <-results:
			r.updateRules(result)
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
		r.forgetCrashesOfDisabledTenants()
		r.syncGroups(ctx)
		r.reportSkippedGroups()
		r.announce()
	}
}

// tenantRules holds the rule groups of one tenant. keys[i] is the groupKey of set.Groups[i].
type tenantRules struct {
	set  *rulestore.Set
	keys []string
	// producers returns an index from metric names to the tenant's rules that write them. It is
	// built on first use, because it is needed only after a write outage.
	producers func() producers
}

func newTenantRules(tenantID string, set *rulestore.Set) *tenantRules {
	keys := make([]string, len(set.Groups))
	for i := range set.Groups {
		keys[i] = groupKey(tenantID, &set.Groups[i])
	}
	return &tenantRules{set, keys, sync.OnceValue(func() producers {
		all := producers{}
		for i := range set.Groups {
			all.add(&set.Groups[i].RuleGroup, keys[i])
		}
		return all
	})}
}

// groupKey returns the key that identifies a rule group in the cluster and determines which ruler
// owns it.
func groupKey(tenantID string, group *rulestore.Group) string {
	return tenantID + "\x00" + group.Namespace + "\x00" + group.Name
}

// updateRules updates the ruler's in-memory rule groups after a poll of the rule store. A tenant
// that is missing from the result is removed, unless the poll was incomplete.
func (r *Ruler) updateRules(result pollResult) {
	for tenantID, set := range result.sets {
		if known := r.rules[tenantID]; known == nil || known.set != set {
			r.rules[tenantID] = newTenantRules(tenantID, set)
		}
	}
	if result.complete {
		r.announced.rulesLoaded = true
		for tenantID := range r.rules {
			if result.sets[tenantID] == nil {
				delete(r.rules, tenantID)
				r.metrics.failures.DeleteLabelValues(tenantID)
			}
		}
	}

	idle := r.announced.rulesLoaded
	for tenantID, known := range r.rules {
		idle = idle && (len(known.keys) == 0 || tenantID == r.opts.SelfMonitoringTenant)
	}
	r.outages.setIdle(idle)
}

// syncGroups makes the running rule groups match the groups that are assigned to this ruler. It
// starts new groups and updates changed groups. It stops groups that were deleted or have moved to
// another ruler.
func (r *Ruler) syncGroups(ctx context.Context) {
	r.outages.assumeConfirmed(r.progressBeforeStart())
	created := r.cluster.CreatedAt()
	if created.After(r.now()) {
		created = time.Time{} // The clock was ahead.
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	peersUpTo := r.cluster.EvaluatedUpTo()
	from := takeover{done: r.announced.takeoverStart(peersUpTo), notBefore: created, alone: peersUpTo.IsZero()}

	seen := make(map[string]bool, len(r.groups))
	for tenantID, known := range r.rules {
		for i, key := range known.keys {
			if !r.cluster.Owns(key) {
				continue
			}
			seen[key] = true
			g := r.groups[key]
			if g != nil && g.set == known.set {
				continue
			}
			if def := newDefinition(known, i, r.now()); g == nil || !g.change(def) {
				g = newGroup(r.deps, tenantID, def, from)
				r.groups[key] = g
				r.wg.Add(1)
				g.start(ctx, r.wg.Done)
			}
			g.set = known.set
		}
	}

	for key, g := range r.groups {
		switch {
		case seen[key]:
		case r.cluster.Owns(key):
			if g.set = nil; !g.change(g.deletedDefinition()) {
				delete(r.groups, key)
			}
		default:
			g.stop()
			r.announced.hold(g.upTo(r.now()), r.now())
			delete(r.groups, key)
		}
	}
}

// stopGroups stops all rule groups and waits for their workers to exit.
func (r *Ruler) stopGroups() {
	r.mu.Lock()
	for _, g := range r.groups {
		g.stop()
	}
	r.mu.Unlock()
	r.wg.Wait()
}
