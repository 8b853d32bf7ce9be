package admin

import (
	"net/http"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// userLimits is the response of GET /api/v1/user_limits. The JSON keys match Mimir's API. Limits
// that Mimir does not return use the names of Duramen's settings. A value of 0 means unlimited.
type userLimits struct {
	RetentionSeconds int64   `json:"compactor_blocks_retention_period_seconds"`
	IngestionRate    float64 `json:"ingestion_rate"`
	IngestionBurst   int     `json:"ingestion_burst_size"`
	MaxSeries        int     `json:"max_global_series_per_user"`
	MaxExemplars     int     `json:"max_global_exemplars_per_user"`
	MaxFetchedSeries int     `json:"max_fetched_series_per_query"`
	MaxFetchedBytes  int64   `json:"max_fetched_chunk_bytes_per_query"`
	MaxRuleGroups    int     `json:"ruler_max_rule_groups_per_tenant"`
	MaxRulesPerGroup int     `json:"ruler_max_rules_per_rule_group"`

	MaxRequestBytes         int   `json:"max_request_bytes"`
	MaxLabelNames           int   `json:"max_label_names"`
	MaxLabelNameLength      int   `json:"max_label_name_length"`
	MaxLabelValueLength     int   `json:"max_label_value_length"`
	MaxHistogramBuckets     int   `json:"max_histogram_buckets"`
	MaxMetadata             int   `json:"max_metadata"`
	MaxQueuedQueries        int   `json:"max_queued_queries"`
	MaxDeletions            int   `json:"max_deletions"`
	OutOfOrderWindowSeconds int64 `json:"out_of_order_window_seconds"`
	FutureToleranceSeconds  int64 `json:"future_tolerance_seconds"`
	MaxQueryLengthSeconds   int64 `json:"max_query_length_seconds"`
	RuleQueryOffsetSeconds  int64 `json:"rule_query_offset_seconds"`
}

// ServeUserLimits serves GET /api/v1/user_limits. It returns the limits of the request's tenant.
func (a *API) ServeUserLimits(w http.ResponseWriter, r *http.Request) {
	id, err := tenant.FromContext(r.Context())
	if err != nil {
		errkind.WriteError(w, err)
		return
	}
	v := a.proc.Limits.Values(id)
	errkind.WriteJSON(w, http.StatusOK, userLimits{
		RetentionSeconds: int64(v.RetentionPeriod.Seconds()), IngestionRate: v.IngestionRate, IngestionBurst: a.proc.Limits.IngestionBurst(id),
		MaxSeries: v.MaxSeries, MaxExemplars: v.MaxExemplars, MaxFetchedSeries: v.MaxFetchedSeriesPerQuery,
		MaxFetchedBytes: v.MaxFetchedChunkBytesPerQuery, MaxRuleGroups: v.MaxRuleGroups, MaxRulesPerGroup: v.MaxRulesPerGroup,

		MaxRequestBytes: v.MaxRequestBytes, MaxLabelNames: v.MaxLabelNames, MaxLabelNameLength: v.MaxLabelNameLength,
		MaxLabelValueLength: v.MaxLabelValueLength, MaxHistogramBuckets: v.MaxHistogramBuckets, MaxMetadata: v.MaxMetadata,
		MaxQueuedQueries: v.MaxQueuedQueries, MaxDeletions: v.MaxDeletions,
		OutOfOrderWindowSeconds: int64(v.OutOfOrderWindow.Seconds()), FutureToleranceSeconds: int64(v.FutureTolerance.Seconds()),
		MaxQueryLengthSeconds: int64(v.MaxQueryLength.Seconds()), RuleQueryOffsetSeconds: int64(v.RuleQueryOffset.Seconds()),
	})
}
