package admin

import (
	"context"
	"net/http"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// StatsSource knows how much a tenant writes: the ingester, or all of a cluster.
type StatsSource interface {
	UserStats(ctx context.Context, tenantID string) (ingesterapi.UserStats, error)
}

// userStats is what Cortex and its descendants tell a tenant about itself, with their names.
type userStats struct {
	IngestionRate     float64 `json:"ingestionRate"`
	NumSeries         uint64  `json:"numSeries"`
	APIIngestionRate  float64 `json:"APIIngestionRate"`
	RuleIngestionRate float64 `json:"RuleIngestionRate"`
}

// UserStatsHandler tells the tenant in the request's context its series in memory and its samples per second.
func UserStatsHandler(source StatsSource) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, err := tenant.FromContext(r.Context())
		var s ingesterapi.UserStats
		if err == nil {
			s, err = source.UserStats(r.Context(), id)
		}
		if err != nil {
			errkind.WriteError(w, err)
			return
		}
		errkind.WriteJSON(w, http.StatusOK, userStats{
			IngestionRate: s.SamplesPerSecond + s.ResultsPerSecond, NumSeries: s.Series,
			APIIngestionRate: s.SamplesPerSecond, RuleIngestionRate: s.ResultsPerSecond,
		})
	})
}
