package api

import (
	"context"
	"fmt"

	"github.com/prometheus/prometheus/util/stats"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/internal/readcost"
	"github.com/duramendb/duramen/querier/activity"
)

// What the parameter stats can ask for. Prometheus warns of any other value, and takes it for true.
const (
	statsTrue = "true"
	statsAll  = "all"
	// statsStorage asks for our part alone, which costs the query nothing: that of Prometheus' engine is right only when the engine
	// evaluates all of it.
	statsStorage = "storage"
)

// storageStatistics are what a query has cost, without those of Prometheus.
type storageStatistics struct {
	Storage activity.Use `json:"storage"`
}

// Builtin implements stats.QueryStats.
func (storageStatistics) Builtin() stats.BuiltinStats { return stats.BuiltinStats{} }

// renderStatistics answers as Prometheus does, but where our part is asked for.
func renderStatistics(ctx context.Context, s *stats.Statistics, asked string) stats.QueryStats {
	if asked == statsStorage {
		return storageStatistics{activity.UseOf(readcost.Of(ctx))}
	}
	return v1.DefaultStatsRenderer(ctx, s, asked)
}

// statisticsWarning is Prometheus' about a value of the parameter stats, nil for none. Its API leaves it out where the renderer is not its
// own.
func statisticsWarning(asked string) error {
	switch asked {
	case "", statsTrue, statsAll, statsStorage:
		return nil
	}
	return fmt.Errorf("value %q for parameter \"stats\" is deprecated and will be rejected in the next major release, use %q or %q",
		asked, statsTrue, statsAll)
}
