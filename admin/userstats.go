package admin

import (
	"context"
	"net/http"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// StatsSource returns the ingestion statistics of a tenant. It is the local ingester on a single
// node, and the fan-out to all ingesters in a cluster.
type StatsSource interface {
	UserStats(ctx context.Context, tenantID string) (ingesterapi.UserStats, error)
}

// userStats is the response of GET /api/v1/user_stats. The JSON keys match Cortex and Mimir.
type userStats struct {
	IngestionRate     float64 `json:"ingestionRate"`
	NumSeries         uint64  `json:"numSeries"`
	APIIngestionRate  float64 `json:"APIIngestionRate"`
	RuleIngestionRate float64 `json:"RuleIngestionRate"`
}

// UserStatsHandler returns the handler of GET /api/v1/user_stats. It reports the active series and
// the ingestion rate of the request's tenant.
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
