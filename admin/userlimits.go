package admin

import (
	"net/http"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// userLimits is the response of GET /api/v1/user_limits. The JSON keys match Mimir's API. Limits
// that Mimir does not return use the names of Duramen's settings. A value of 0 means unlimited.
type userLimits struct {
	RetentionSeconds       int64   `json:"compactor_blocks_retention_period_seconds"`
	IngestionRate          float64 `json:"ingestion_rate"`
	IngestionBurstSize     int     `json:"ingestion_burst_size"`
	MaxSeries              int     `json:"max_global_series_per_user"`
	MaxExemplars           int     `json:"max_global_exemplars_per_user"`
	MaxFetchedSeries       int     `json:"max_fetched_series_per_query"`
	MaxFetchedBytes        int64   `json:"max_fetched_chunk_bytes_per_query"`
	MaxRuleGroupsPerTenant int     `json:"ruler_max_rule_groups_per_tenant"`
	MaxRulesPerRuleGroup   int     `json:"ruler_max_rules_per_rule_group"`

	MaxRequestBytes             int   `json:"max_request_bytes"`
	MaxSeriesPerMetric          int   `json:"max_series_per_metric"`
	MaxLabelNamesPerSeries      int   `json:"max_label_names_per_series"`
	MaxLabelNameLength          int   `json:"max_label_name_length"`
	MaxLabelValueLength         int   `json:"max_label_value_length"`
	MaxLabelBytesPerSeries      int   `json:"max_label_bytes_per_series"`
	MaxNativeHistogramBuckets   int   `json:"max_native_histogram_buckets"`
	MaxMetadata                 int   `json:"max_metadata_per_user"`
	MaxQueuedQueries            int   `json:"max_queued_queries"`
	MaxDeletions                int   `json:"max_deletions"`
	IngestionTenantShardSize    int   `json:"ingestion_tenant_shard_size"`
	OutOfOrderTimeWindowSeconds int64 `json:"out_of_order_time_window_seconds"`
	CreationGracePeriodSeconds  int64 `json:"creation_grace_period_seconds"`
	MaxQueryLengthSeconds       int64 `json:"max_query_length_seconds"`
	RuleQueryOffsetSeconds      int64 `json:"rule_query_offset_seconds"`

	// RetentionRules is the number of rules in retention_by_selector.
	RetentionRules int `json:"retention_by_selector_rules,omitempty"`
	// BlockReplicaLabels includes ha_replica_label.
	BlockReplicaLabels []string `json:"block_replica_labels,omitempty"`
}

// ServeUserLimits serves GET /api/v1/user_limits. It returns the limits of the request's tenant.
func (a *API) ServeUserLimits(w http.ResponseWriter, r *http.Request) {
	id, err := tenant.FromContext(r.Context())
	if err != nil {
		errkind.WriteError(w, err)
		return
	}
	v := a.proc.Limits.For(id)
	errkind.WriteJSON(w, http.StatusOK, userLimits{
		RetentionSeconds:       int64(v.Values.RetentionPeriod.Seconds()),
		IngestionRate:          v.IngestionRate,
		IngestionBurstSize:     v.IngestionBurstSize,
		MaxSeries:              v.MaxGlobalSeriesPerUser,
		MaxExemplars:           v.MaxExemplarsPerUser,
		MaxFetchedSeries:       v.MaxFetchedSeriesPerQuery,
		MaxFetchedBytes:        v.MaxFetchedChunkBytesPerQuery,
		MaxRuleGroupsPerTenant: v.MaxRuleGroupsPerTenant,
		MaxRulesPerRuleGroup:   v.MaxRulesPerRuleGroup,

		MaxRequestBytes:             v.MaxRequestBytes,
		MaxSeriesPerMetric:          v.MaxSeriesPerMetric,
		MaxLabelNamesPerSeries:      v.MaxLabelNamesPerSeries,
		MaxLabelNameLength:          v.MaxLabelNameLength,
		MaxLabelValueLength:         v.MaxLabelValueLength,
		MaxLabelBytesPerSeries:      v.MaxLabelBytesPerSeries,
		MaxNativeHistogramBuckets:   v.MaxNativeHistogramBuckets,
		MaxMetadata:                 v.MaxMetadataPerUser,
		MaxQueuedQueries:            v.MaxQueuedQueries,
		MaxDeletions:                v.MaxDeletions,
		IngestionTenantShardSize:    v.IngestionTenantShardSize,
		OutOfOrderTimeWindowSeconds: int64(v.OutOfOrderTimeWindow.Seconds()),
		CreationGracePeriodSeconds:  int64(v.CreationGracePeriod.Seconds()),
		MaxQueryLengthSeconds:       int64(v.MaxQueryLength.Seconds()),
		RuleQueryOffsetSeconds:      int64(v.RuleQueryOffset.Seconds()),

		RetentionRules:     max(0, len(v.RetentionRules.List())-1),
		BlockReplicaLabels: v.BlockLabels.Replica,
	})
}
