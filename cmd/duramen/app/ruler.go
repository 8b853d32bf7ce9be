package app

import (
	"context"
	"path/filepath"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/distributor/ownmetrics"
	"github.com/duramendb/duramen/distributor/ruleresults"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ruler"
)

// buildRuler evaluates the rules of all tenants; in a cluster those groups that are this process' own.
func buildRuler(a *App) (_ *service.Service, err error) {
	cfg := a.cfg.Ruler.Evaluation
	cfg.Dir, cfg.Parser = filepath.Join(a.dataDir.Path(), "ruler"), a.querier.Parser()
	cfg.ExternalURL, cfg.SelfMonitoringTenant = a.notifier.ExternalURL, ownmetrics.Tenant
	store := rulerStore{a.querier, ruleresults.New(a.distributor), a.recentMetrics, ownmetrics.NewCommitGate()}
	a.onClose(func() error { store.ownCommits.Wait(); return nil })
	a.ruler, err = ruler.New(cfg, a.rules, &rulerCluster{a: a}, store, a.notifier, a.limits, time.Now,
		a.logger("ruler"), a.reg)
	if err != nil {
		return nil, err
	}
	return a.ruler.Service(), nil
}

// rulerStore is where rules read and write: as a querier and a distributor do.
type rulerStore struct {
	*querier.Querier
	*ruleresults.Results

	recent     *ownmetrics.Recent // nil without self-monitoring
	ownCommits *ownmetrics.CommitGate
}

// QueryRule implements ruler.Store. The built-in alerts read from memory, because their inputs cannot be
// stored while the disk is full or writes fail.
func (s rulerStore) QueryRule(ctx context.Context, tenantID, expr string, at time.Time) (promql.Vector, error) {
	if s.recent != nil && tenantID == ownmetrics.Tenant && s.recent.Covers(expr, at) {
		return s.recent.Query(ctx, expr, at)
	}
	return s.Querier.QueryRule(ctx, tenantID, expr, at)
}

// Appendable implements ruler.Store. A stalled write path must not block the built-in alerts.
func (s rulerStore) Appendable(tenantID string) storage.Appendable {
	if s.recent != nil && tenantID == ownmetrics.Tenant {
		return s.ownCommits.Wrap(s.Results.Appendable(tenantID))
	}
	return s.Results.Appendable(tenantID)
}

// Queryable implements ruler.Store.
func (s rulerStore) Queryable(tenantID string) storage.Queryable { return s.QueryableOf(tenantID) }

// rulerCluster are the other rulers, as each of them has to know them.
type rulerCluster struct {
	a *App
	// unreachableSince is when all live distributors stopped responding to WriteStatus, or zero.
	unreachableSince time.Time
}

// CreatedAt implements ruler.Cluster. It returns the creation time of the oldest ingester disk.
func (c *rulerCluster) CreatedAt() (created time.Time) {
	if c.a.ring == nil {
		if id, err := ulid.Parse(c.a.dataDir.StorageID()); err == nil {
			created = id.Timestamp()
		}
		return created
	}
	for _, m := range c.a.ring.Ring().Ingesters() {
		if t := time.UnixMilli(m.Registered); m.Registered > 0 && (created.IsZero() || t.Before(created)) {
			created = t
		}
	}
	return created
}

// Owns implements ruler.Cluster. A member that has not joined yet has nothing, and a process alone has everything.
func (c *rulerCluster) Owns(key string) bool {
	if c.a.ring == nil {
		return true
	}
	owner, ok := c.a.ring.Ring().Owner(ring.RoleRuler, key)
	return ok && owner.ID == c.a.instanceID
}

// EvaluatedUpTo implements ruler.Cluster.
func (c *rulerCluster) EvaluatedUpTo() time.Time {
	if c.a.ring == nil {
		return time.Time{}
	}
	return c.a.ring.Ring().EvaluatedUpTo(c.a.instanceID)
}

// Announce implements ruler.Cluster.
func (c *rulerCluster) Announce(evaluatedUpTo time.Time) {
	if c.a.ring != nil {
		c.a.ring.Update(func(m *ring.Member) { m.EvaluatedUpTo = evaluatedUpTo.UnixMilli() })
	}
}
