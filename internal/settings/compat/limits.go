package compat

import (
	"slices"
	"strings"
)

// Limits returns the limits of Cortex 1.21 and of Mimir 2 and 3.
func Limits() []Key {
	return slices.Concat(sharedLimits(), renamedLimits(), unnecessaryLimits(), unsupportedLimits())
}

// sharedLimits returns the limits whose names Duramen also uses. Before adding an entry, compare the unit, the
// scope, and the meaning of 0 and of negative values.
func sharedLimits() []Key {
	const rejectsWrites = "rejects writes in Mimir and Cortex"
	const perIngester = "Cortex counts per ingester, and Duramen's limit of this name counts per tenant"
	keys := []Key{
		{Name: "ingestion_rate", Conflict: Conflict{"0", rejectsWrites, "no limit"}},
		{Name: "ingestion_burst_size", Conflict: Conflict{"0", rejectsWrites, "10 seconds of the rate"}},
		{Name: "ingestion_tenant_shard_size", Note: "0 means all ingesters, and Duramen adds -1 for an automatic size"},
		{Name: "max_global_series_per_user"},
		{Name: "max_label_name_length"},
		{Name: "max_label_value_length"},
		{Name: "max_label_names_per_series", Note: "it also applies to info series"},
		{Name: "max_native_histogram_buckets"},
		{Name: "out_of_order_time_window"},
		{Name: "creation_grace_period"},
		{Name: "ha_cluster_label"},
		{Name: "ha_replica_label"},
		{Name: "metric_relabel_configs", Note: "it does not apply to the results of rules"},
		{Name: "max_fetched_series_per_query"},
		{Name: "max_fetched_chunk_bytes_per_query", Note: "it counts the chunks from object storage"},
		{Name: "max_query_length", Note: "the range of a selector counts toward the length"},
		{Name: "blocked_queries", Note: "it also applies to the selectors of series and label requests"},
		{Name: "max_series_per_metric", Status: Unsupported, Note: perIngester, Harmless: []string{"0", "50000"}},
		{
			Name: "max_metadata_per_user", Status: Unsupported, Note: perIngester, Harmless: []string{"8000"},
			Conflict: Conflict{"0", "means no limit in Cortex", "no metadata"},
		},
	}
	for i, k := range keys {
		keys[i].Reviewed = true
		if k.Status == "" {
			keys[i].Status, keys[i].Target = Kept, k.Name
		}
	}
	return keys
}

// renamedLimits returns the limits that determine a limit with another name. An entry has a note if its value
// cannot always be copied.
func renamedLimits() []Key {
	to := func(target, names, note string) []Key {
		return each(names, Key{Status: Renamed, Target: target, Note: note})
	}
	const noLimit = "0 (no limit) becomes 1000000"
	return slices.Concat(
		to("retention_period", "compactor_blocks_retention_period", ""),
		to("ingestion_burst_size", "ingestion_burst_factor", "the factor is multiplied by the rate"),
		to("max_global_series_per_user", "max_active_series_per_user", "the lower series limit applies"),
		to("max_series_per_metric", "max_global_series_per_metric", ""),
		to("max_label_names_per_series", "max_label_names_per_info_series", "the higher limit applies to all series"),
		to("max_label_bytes_per_series", "max_labels_size_bytes", ""),
		to("max_metadata_per_user", "max_global_metadata_per_user", noLimit),
		to("max_exemplars_per_user", "max_global_exemplars_per_user", ""),
		to("max_exemplars_per_user", "max_exemplars blocks_storage.tsdb.max_exemplars",
			"0 falls back to the TSDB setting, and a negative value becomes 0"),
		to("ha_replica_label", "accept_ha_samples", "false becomes an empty label, which disables deduplication"),
		to("max_ha_clusters", "ha_max_clusters", noLimit),
		to("ha_failover_timeout", "ha_tracker_failover_timeout distributor.ha_tracker.ha_tracker_failover_timeout", ""),
		to("metric_relabel_configs", "drop_labels", "it becomes a labeldrop rule after the other rules"),
		to("metric_relabel_configs", "metric_relabeling_enabled", "false removes all rules"),

		to("otlp_translation_strategy", "otel_translation_strategy", ""),
		to("otlp_translation_strategy", "otel_metric_suffixes_enabled distributor.otlp.add_metric_suffixes",
			"it selects a strategy with or without suffixes"),
		to("otlp_translation_strategy", "name_validation_scheme",
			"utf8 selects a strategy without escaping; remote write always accepts UTF-8 names"),
		to("otlp_promote_resource_attributes", "promote_otel_resource_attributes promote_resource_attributes", ""),
		to("otlp_promote_all_resource_attributes", "distributor.otlp.convert_all_attributes", ""),
		to("otlp_keep_identifying_resource_attributes", "otel_keep_identifying_resource_attributes", ""),
		to("otlp_convert_histograms_to_nhcb", "otel_convert_histograms_to_nhcb", ""),
		to("otlp_promote_scope_metadata", "otel_promote_scope_metadata", ""),
		to("otlp_label_name_underscore_sanitization", "otel_label_name_underscore_sanitization", ""),
		to("otlp_label_name_preserve_multiple_underscores", "otel_label_name_preserve_multiple_underscores", ""),

		to("max_query_length", "max_total_query_length", ""),
		to("max_queued_queries", "max_outstanding_requests_per_tenant", ""),
		to("blocked_queries", "query_rejection", "attributes that have only a regex become patterns"),

		to("rule_query_offset", "ruler_evaluation_delay_duration ruler_query_offset", ""),
		to("max_rules_per_rule_group", "ruler_max_rules_per_rule_group", ""),
		to("max_rule_groups_per_tenant", "ruler_max_rule_groups_per_tenant", ""),
		to("rules_disabled", "ruler_recording_rules_evaluation_enabled ruler_alerting_rules_evaluation_enabled",
			"rules are disabled if both kinds are disabled"),
		to("external_labels", "ruler_external_labels ruler.external_labels", ""),
		to("alertmanager_max_alerts", "alertmanager_max_alerts_count", ""),
		to("alertmanager_max_silences", "alertmanager_max_silences_count", ""),
	)
}

func unnecessaryLimits() []Key {
	return slices.Concat(
		unnecessary("HA pairs need no tuning", `accept_mixed_ha_samples ha_tracker_per_sample_dedupe
			ha_tracker_update_timeout ha_tracker_update_timeout_jitter_max ha_tracker_sample_failover_timeout`),
		unnecessary("native histograms are always stored", "enable_native_histograms"),
		unnecessary("max_metadata_per_user bounds metadata", `max_metadata_length enforce_metadata_metric_name
			max_metadata_per_metric max_global_metadata_per_metric`),
		unnecessary("max_exemplars_per_user bounds exemplars",
			"max_exemplars_per_series_per_request ignore_ooo_exemplars"),
		unnecessary("it only tunes a feature that Duramen lacks", `reject_old_samples_max_age request_burst_size
			native_histogram_ingestion_burst_size active_series_limit_response_code cost_attribution_cooldown
			max_cost_attribution_cardinality max_cost_attribution_cardinality_per_user
			max_cost_attribution_labels_per_user max_active_series_additional_custom_trackers
			forwarding_drop_older_than max_estimated_fetched_chunks_per_query_multiplier`),
		unnecessary("it tunes internals of the old write path", `merge_duplicate_timeseries float_chunk_encoding
			enforce_out_of_order_window_on_distributor out_of_order_blocks_external_label_enabled
			early_head_compaction_owned_series_threshold ingestion_artificial_delay
			early_head_compaction_min_estimated_series_reduction_percentage
			ingestion_artificial_delay_condition_for_tenants_with_less_than_max_series
			ingestion_artificial_delay_duration_for_tenants_with_less_than_max_series
			ingestion_artificial_delay_condition_for_tenants_with_id_greater_than
			ingestion_artificial_delay_duration_for_tenants_with_id_greater_than`),
		unnecessary("out_of_order_time_window also covers histograms", "ooo_native_histograms_ingestion_enabled"),
		unnecessary("Duramen does not use Kafka", `ingest_storage_read_consistency delayed_series
			ingestion_partitions_tenant_shard_size ingestion_partitions_tenant_write_shard_size
			ruler_evaluation_consistency_max_delay`),
		unnecessary("queries are planned and split automatically", `max_query_parallelism query_vertical_shard_size
			query_sharding_total_shards query_sharding_max_sharded_queries query_sharding_max_regexp_size_bytes
			cardinality_sharding_max_sharded_queries split_instant_queries_by_interval query_ingesters_within
			max_blocks_per_store_request subquery_spin_off_enabled instant_queries_with_subquery_spin_off
			labels_query_optimizer_enabled query_store_after shuffle_sharding_ingesters_lookback_period`),
		unnecessary("cached results are invalidated automatically", `max_cache_freshness cache_unaligned_requests
			results_cache_ttl results_cache_ttl_for_out_of_order_time_window results_cache_ttl_for_errors
			results_cache_ttl_for_cardinality_query results_cache_ttl_for_labels_query`),
		unnecessary("work is assigned to instances automatically", `max_queriers_per_tenant ruler_tenant_shard_size
			store_gateway_tenant_shard_size store_gateway_tenant_shard_size_per_zone compactor_tenant_shard_size`),
		unnecessary("the cardinality API is always enabled, with built-in limits", `cardinality_analysis_enabled
			label_names_and_values_results_max_size_bytes label_values_max_cardinality_label_names_per_request
			cardinality_analysis_max_results active_series_results_max_size_bytes`),
		unnecessary("rules are scheduled automatically",
			"ruler_sync_rules_on_changes_enabled ruler_max_independent_rule_evaluation_concurrency_per_tenant"),
		unnecessary("compaction is planned automatically", `compactor_split_and_merge_shards compactor_split_groups
			compactor_ooo_split_and_merge_shards compactor_partial_block_deletion_delay compactor_max_lookback
			compactor_max_per_block_upload_concurrency compactor_in_memory_tenant_meta_cache_size
			compactor_partition_index_size_bytes compactor_partition_series_count`),
		unnecessary("duramenctl blocks upload writes to the bucket directly", `compactor_block_upload_enabled
			compactor_block_upload_validation_enabled compactor_block_upload_verify_chunks
			compactor_block_upload_max_block_size_bytes`),
		unnecessary("Duramen does not use Parquet", `parquet_max_fetched_row_count parquet_max_fetched_chunk_bytes
			parquet_max_fetched_data_bytes parquet_converter_enabled parquet_converter_tenant_shard_size
			parquet_converter_sort_columns`),
		unnecessary("it applied to Cortex's former chunks storage",
			"max_series_per_query max_samples_per_query min_chunk_length cardinality_limit"),
		unnecessary("private addresses are blocked unless ruler.receiver_allowed_networks lists them",
			"alertmanager_receivers_firewall_block_private_addresses"),
		unnecessary("built-in limits and max_memory_bytes bound the Alertmanager", `alertmanager_max_config_size_bytes
			alertmanager_max_templates_count alertmanager_max_template_size_bytes alertmanager_max_alerts_size_bytes
			alertmanager_max_dispatcher_aggregation_groups alertmanager_max_silence_size_bytes
			alertmanager_max_silences_size_bytes alertmanager_max_grafana_config_size_bytes
			alertmanager_max_grafana_state_size_bytes`),
	)
}

func unsupportedLimits() []Key {
	return slices.Concat(
		unsupported("limit samples with ingestion_rate", "request_rate"),
		unsupported("ingestion_rate also counts histograms", "native_histogram_ingestion_rate",
			"1.7976931348623157e+308"),
		unsupported("the rate is global, so multiply ingestion_rate by the number of Cortex distributors",
			"ingestion_rate_strategy", "global"),
		unsupported("it counts per ingester; use max_global_series_per_user", "max_series_per_user", "0", "5000000"),
		unsupported("use max_global_series_per_user or max_series_per_metric", `limits_per_label_set
			max_native_histogram_series_per_user max_global_native_histogram_series_per_user`),
		unsupported("use max_native_histogram_buckets", "max_native_histogram_sample_size_bytes"),
		unsupported("the resolution is always reduced", "reduce_native_histogram_over_max_buckets", "true"),
		unsupported("native histograms are always stored", "native_histograms_ingestion_enabled", "true"),
		unsupported("every series needs a metric name", "enforce_metric_name", "true"),
		unsupported("series with longer values are rejected", "label_value_length_over_limit_strategy", "0", "error"),
		unsupported("out_of_order_time_window bounds the age of samples", "reject_old_samples past_grace_period"),
		unsupported("rate limits return a status that the clients of the protocol retry",
			"service_overload_status_code_on_rate_limit_enabled"),
		unsupported("type and unit are stored as metadata",
			"enable_type_and_unit_labels distributor.otlp.enable_type_and_unit_labels"),
		unsupported("add target_info to drop_series", "distributor.otlp.disable_target_info"),
		unsupported("deltas are always stored, and start_timestamps stores start times, with other query results",
			`otel_created_timestamp_zero_ingestion_enabled otel_native_delta_ingestion
			distributor.otlp.allow_delta_temporality`),
		unsupported("add a second remote_write to the client", "forwarding_endpoint forwarding_rules"),
		unsupported("usage_label counts active series by one label", `active_series_custom_trackers
			active_series_custom_trackers_config active_series_additional_custom_trackers separate_metrics_group_label
			cost_attribution_labels cost_attribution_labels_structured cost_attribution_trackers
			additional_cost_attribution_trackers`),

		unsupported("use max_fetched_chunk_bytes_per_query", "max_fetched_chunks_per_query max_chunks_per_query",
			"0", "2000000"),
		unsupported("use max_fetched_chunk_bytes_per_query",
			"max_fetched_data_bytes_per_query max_downloaded_bytes_per_request"),
		unsupported("max_memory_bytes bounds all queries of a tenant together",
			"max_estimated_memory_consumption_per_query max_query_response_size"),
		unsupported("queries can read all retained samples", "max_query_lookback"),
		unsupported("queries can read all retained samples", "max_query_into_future", "0", "10m"),
		unsupported("max_query_length applies to the whole query", "max_partial_query_length"),
		unsupported("clients choose the range and the limit of series and label requests",
			"max_labels_query_length max_series_query_limit max_label_names_limit max_label_values_limit"),
		unsupported("expressions have built-in size and cost limits", `max_query_expression_size_bytes
			max_regex_pattern_length max_label_cardinality_for_unoptimized_regex
			max_total_label_value_length_for_unoptimized_regex`),
		unsupported("use blocked_queries or a reverse proxy", "limited_queries blocked_requests"),
		unsupported("queries are evaluated as in Prometheus 3", "align_queries_with_step prom2_range_compat"),
		unsupported("the settings querier.enable_promql_* apply to all tenants", `enable_delayed_name_removal
			enabled_promql_experimental_functions enabled_promql_extended_range_selectors
			enabled_promql_binop_fill_modifiers`),
		unsupported("reads need a quorum of zones", "query_partial_data rules_partial_data"),
		switchedBy("enabled", unsupported("queries have no priorities", "query_priority")),

		switchedBy("alertmanager_url", unsupported("set alertmanager_urls and ruler.alertmanager_client_file",
			"ruler_alertmanager_client_config")),
		unsupported("limits and permissions apply to all namespaces of a tenant", `ruler_protected_namespaces
			ruler_max_rules_per_rule_group_by_namespace ruler_max_rule_groups_per_tenant_by_namespace`),
		unsupported("each rule group sets its interval", "ruler_min_rule_evaluation_interval"),
		unsupported("use max_alerts_per_rule, or the limit of a rule group", "ruler_max_rule_evaluation_results"),
		unsupported("delete the groups, or set rules_disabled", "disabled_rule_groups"),
		unsupported("bucket.s3.sse applies to all tenants",
			"s3_sse_type s3_sse_kms_key_id s3_sse_kms_encryption_context"),
		unsupported("only private networks can be blocked", "alertmanager_receivers_firewall_block_cidr_networks"),
		unsupported("the rate of notifications is not configurable",
			"alertmanager_notification_rate_limit alertmanager_notification_rate_limit_per_integration"),
		unsupported("notifications have no hooks", `alertmanager_notify_hook_url alertmanager_notify_hook_receivers
			alertmanager_notify_hook_timeout`, "0", "30s"),
	)
}

func runtimeKeys() []Key {
	return slices.Concat(
		unnecessary("the ring always uses gossip", "multi_kv_config"),
		unnecessary("it tunes internals of the old read path", "ingester_stream_chunks_when_using_blocks"),
		unnecessary("tenants cannot change their limits", "hard_overrides api_allowed_limits"),
		unsupported("memory.limit_bytes and ingester.max_tenants protect an ingester", "ingester_limits"),
		unsupported("server.max_inflight_bytes protects a distributor", "distributor_limits"),
	)
}

// each returns a copy of k for each of the names, which are separated by white space.
func each(names string, k Key) (keys []Key) {
	for name := range strings.FieldsSeq(names) {
		k.Name = name
		keys = append(keys, k)
	}
	return keys
}

func unnecessary(reason, names string) []Key {
	return each(names, Key{Status: Unnecessary, Note: reason})
}

// unsupported returns keys without an equivalent. By default, only their zero value is harmless.
func unsupported(advice, names string, harmless ...string) []Key {
	if harmless == nil {
		harmless = []string{"0"}
	}
	return each(names, Key{Status: Unsupported, Note: advice, Harmless: harmless})
}

func switchedBy(nested string, keys []Key) []Key {
	keys[0].Switch = nested
	return keys
}
