package app

import (
	"context"
	"os"
	"path/filepath"
	"runtime/debug"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/admin/selfmonitoring"
	"github.com/duramendb/duramen/distributor/pushgateway"
	"github.com/duramendb/duramen/distributor/ruleresults"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/ruler"
	"github.com/duramendb/duramen/ruler/crashloop"
	"github.com/duramendb/duramen/ruler/rulercluster"
)

// buildRuler builds the ruler. On a single node it evaluates all rule groups, and in a cluster the
// groups that the ring assigns to it.
func buildRuler(a *App) (_ *service.Service, err error) {
	opts := ruler.Options{
		Dir:                  filepath.Join(a.dataDir.Path(), "ruler"),
		Accounts:             a.accounts,
		SelfMonitoringTenant: selfmonitoring.Tenant,
		Parser:               a.querier.Parser(),
		ExternalURL:          a.notifier.ExternalURL,
		Process: crashloop.Process{
			SetCrashOutput: func(f *os.File) error { return debug.SetCrashOutput(f, debug.CrashOptions{}) },
			LowMemory:      a.memory.Limit.NearKill,
		},
	}
	store := rulerStore{
		Querier:    a.querier,
		Writer:     ruleresults.New(a.distributor),
		recent:     a.recentMetrics,
		ownCommits: selfmonitoring.NewCommitGate(),
	}
	a.onClose(func() error {
		store.ownCommits.Wait()
		return nil
	})

	a.ruler, err = ruler.New(a.cfg.Ruler.Evaluation, opts, a.rules, a.rulerCluster, store, a.notifier, a.limits,
		a.now, a.logger("ruler"), a.reg)
	if err != nil {
		return nil, err
	}
	rulercluster.HandleRuler(a.members, a.ruler, a.ruleStore.IsLost)

	a.watch("rule groups", a.ruler.CheckGroups)
	a.watch("stopped rules", a.ruler.CheckStoppedRules)
	a.watch("stored rules", a.ruleStore.CheckLost)
	a.probe("alertmanager", 0, a.notifier.HealthCheck())
	return a.ruler.Service(), nil
}

// buildPushgateway builds the Pushgateway API. The ruler serves it, because it can both read and write.
func buildPushgateway(a *App) (*service.Service, error) {
	a.pushgateway = pushgateway.New(a.distributor, a.querier.Scan, a.guardedBucket, a.limits, a.inflight, a.accounts,
		a.rulerCluster.Owns, a.logger("pushgateway"), a.reg)
	return service.NewService("pushgateway", service.Phases{Running: a.pushgateway.Run}), nil
}

// rulerStore implements ruler.Store. Rules read through the querier and write through the
// distributor of this process.
type rulerStore struct {
	*querier.Querier
	*ruleresults.Writer

	recent     alertInputs // nil without self-monitoring
	ownCommits *selfmonitoring.CommitGate
}

// QueryRule implements ruler.Store. It evaluates a rule expression at the given time. The built-in
// self-monitoring alerts are evaluated on an in-memory copy of their input series, so that they
// still work if the disk is full or writes fail.
func (s rulerStore) QueryRule(
	ctx context.Context, tenantID string, sources []string, expr string, at time.Time,
) (promql.Vector, []string, error) {
	if s.recent != nil && tenantID == selfmonitoring.Tenant && len(sources) == 0 && s.recent.Covers(expr, at) {
		result, err := s.recent.Query(ctx, expr, at)
		return result, nil, err
	}
	result, gaps, err := s.Querier.QueryRule(ctx, tenantID, sources, expr, at)
	pushgateway.ExportGroupLabel(result)
	return result, gaps, err
}

// Appendable implements ruler.Store. It returns the storage for a tenant's rule results. For the
// self-monitoring tenant, the storage is wrapped so that a stalled write does not block the
// evaluation of the built-in alerts.
func (s rulerStore) Appendable(tenantID string) storage.Appendable {
	if s.recent != nil && tenantID == selfmonitoring.Tenant {
		return s.ownCommits.Wrap(s.Writer.Appendable(tenantID))
	}
	return s.Writer.Appendable(tenantID)
}

// Queryable implements ruler.Store.
func (s rulerStore) Queryable(tenantID string) storage.Queryable { return s.QueryableOf(tenantID) }
