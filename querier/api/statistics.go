package api

import (
	"context"
	"fmt"

	"github.com/prometheus/prometheus/util/stats"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// These are the valid values of the "stats" parameter. Prometheus treats any other value as "true"
// and adds a warning.
const (
	statsTrue = "true"
	statsAll  = "all"
	// statsStorage requests only Duramen's own statistics, which do not slow the query down. In
	// contrast, the statistics of the Prometheus engine disable the evaluation over arrays (package
	// node) and the result cache.
	statsStorage = "storage"
)

// storageStatistics holds the statistics that are returned for a query with the parameter
// stats=storage. They describe the query's reads from storage and its evaluation, and omit the usual
// statistics of the Prometheus engine.
type storageStatistics struct {
	Storage    activity.Use      `json:"storage"`
	Evaluation engine.Evaluation `json:"evaluation"`
	Days       []engine.DaysRead `json:"days,omitempty"`
}

// Builtin implements stats.QueryStats.
func (storageStatistics) Builtin() stats.BuiltinStats { return stats.BuiltinStats{} }

// renderStatistics returns the query statistics that the client requested with the "stats" HTTP
// parameter. For stats=storage, it returns the query's resource usage. For any other value, it
// returns the same statistics as Prometheus.
func (a adapter) renderStatistics(ctx context.Context, s *stats.Statistics, param string) stats.QueryStats {
	if param != statsStorage {
		return v1.DefaultStatsRenderer(ctx, s, param)
	}
	use, days := activity.UseOf(readcost.Of(ctx)), a.query(ctx).DaysRead()
	if scope, _ := tenant.ScopeFromContext(ctx); scope.Restricted() {
		// The bytes and pages that a selector reads from an index depend on the hidden series. A client
		// could use them to test whether a hidden label value exists.
		use = activity.Use{Seconds: use.Seconds, Series: use.Series, Samples: use.Samples}
		days = nil // They would reveal the restriction, and deletions of hidden series.
	}
	return storageStatistics{use, a.query(ctx).Evaluation(), days}
}

// statisticsWarning returns the warning that Prometheus gives for an invalid "stats" query
// parameter, or nil if the value is valid. It is needed because Prometheus' API code omits the
// warning when a custom statistics renderer is installed.
func statisticsWarning(param string) error {
	switch param {
	case "", statsTrue, statsAll, statsStorage:
		return nil
	}
	return fmt.Errorf("value %q for parameter \"stats\" is deprecated and will be rejected in the next major "+
		"release, use %q or %q", param, statsTrue, statsAll)
}
