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
	"github.com/duramendb/duramen/alertmanager"
	"github.com/duramendb/duramen/alertmanager/amapi"
	"github.com/duramendb/duramen/distributor/pushgateway"
	"github.com/duramendb/duramen/distributor/ruleresults"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/ruler"
	"github.com/duramendb/duramen/ruler/crashloop"
	"github.com/duramendb/duramen/ruler/notify"
	"github.com/duramendb/duramen/ruler/rulercluster"
	"github.com/duramendb/duramen/ruler/rulesapi"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant/budget/inflight"
)

// rulerRole evaluates rules and sends notifications. A querier has only the parts that serve their APIs.
type rulerRole struct {
	shared

	write *distributorRole
	read  *querierRole
	self  *selfMonitor

	ruleStore          *rulestore.Store
	rules              *rulestore.Joined
	rulesAPI           *rulesapi.API
	rulerCluster       *rulercluster.Cluster
	notifier           *notify.Notifier
	alertmanagerClient *amapi.Client

	// Only a ruler has these components.
	ruler        *ruler.Ruler
	alertmanager *alertmanager.Manager
	pushgateway  *pushgateway.Gateway
}

// buildRuler builds the ruler. On a single node it evaluates all rule groups, and in a cluster the
// groups that the ring assigns to it.
func (ru *rulerRole) buildRuler() (_ *service.Service, err error) {
	opts := ruler.Options{
		Dir:                  filepath.Join(ru.dataDir.Path(), "ruler"),
		Accounts:             ru.accounts,
		SelfMonitoringTenant: selfmonitoring.Tenant,
		Parser:               ru.read.querier.Parser(),
		ExternalURL:          ru.notifier.ExternalURL,
		Process: crashloop.Process{
			SetCrashOutput: func(f *os.File) error { return debug.SetCrashOutput(f, debug.CrashOptions{}) },
			LowMemory:      ru.memory.Limit.NearKill,
		},
	}
	store := rulerStore{
		Querier:    ru.read.querier,
		Writer:     ruleresults.New(ru.write.distributor),
		recent:     ru.self.recentMetrics,
		ownCommits: selfmonitoring.NewCommitGate(),
	}
	ru.onClose(func() error {
		store.ownCommits.Wait()
		return nil
	})

	ru.ruler, err = ruler.New(ru.cfg.Ruler.Evaluation, opts, ru.rules, ru.rulerCluster, store, ru.notifier, ru.limits,
		ru.now, ru.logger("ruler"), ru.reg)
	if err != nil {
		return nil, err
	}
	rulercluster.HandleRuler(ru.members, ru.ruler, ru.ruleStore.IsLost)

	ru.watch("rule groups", ru.ruler.CheckGroups)
	ru.watch("stopped rules", ru.ruler.CheckStoppedRules)
	ru.watch("stored rules", ru.ruleStore.CheckLost)
	ru.probe("alertmanager", 0, ru.notifier.HealthCheck())
	return ru.ruler.Service(), nil
}

// buildPushgateway builds the Pushgateway API. The ruler serves it, because it can both read and write.
func (ru *rulerRole) buildPushgateway() (*service.Service, error) {
	ru.pushgateway = pushgateway.New(ru.write.distributor, ru.read.querier.Scan, ru.guardedBucket, ru.limits,
		ru.inflight, ru.accounts, ru.rulerCluster.Owns, ru.logger("pushgateway"), ru.reg)
	return service.NewService("pushgateway", service.Phases{Running: ru.pushgateway.Run}), nil
}

// pushgatewayRoutes returns the routes of the Pushgateway API.
func (ru *rulerRole) pushgatewayRoutes() (table []route) {
	for _, path := range []string{"/metrics/job/", "/metrics/job@base64/"} {
		r := newRoute("PUT POST DELETE", path, ru.writeAccess, ru.pushgateway)
		table = append(table, r.WithBodyLimit(inflight.Streamed))
	}
	return table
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
