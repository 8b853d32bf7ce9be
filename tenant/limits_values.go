package tenant

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/duramendb/duramen/internal/settings/bytesize"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/settings/secret"
)

// AutoShardSize is the value of ingestion_tenant_shard_size that derives the size from the tenant's
// series limit.
const AutoShardSize = -1

// MaxFutureTolerance is the highest allowed value of Values.CreationGracePeriod. A sample from the far
// future advances the maximum time of the TSDB head, after which current samples are rejected as
// too old. Other packages rely on this constant to bound the timestamps that an ingester can hold.
const MaxFutureTolerance = 30 * time.Minute

// MaxExemplarCapacity is the highest allowed value of Values.MaxExemplarsPerUser. An ingester allocates the whole
// buffer while it replays the WAL, so a huge value that is meant as "no limit" would crash the process.
const MaxExemplarCapacity = 10_000_000

// RaiseHint ends the message of every rejection by a per-tenant limit. The client cannot change
// limits, so it needs to know who can.
const RaiseHint = "the operator can raise this limit for the tenant"

// Values holds the limits of one tenant, as configured by flags or YAML. The flag help describes
// each field, including whether 0 means no limit.
type Values struct {
	IngestionRate             float64       `yaml:"ingestion_rate"`
	IngestionBurstSize        int           `yaml:"ingestion_burst_size"`
	MaxRequestBytes           int           `yaml:"max_request_bytes"`
	MaxGlobalSeriesPerUser    int           `yaml:"max_global_series_per_user"`
	MaxSeriesPerMetric        int           `yaml:"max_series_per_metric"`
	MaxLabelNamesPerSeries    int           `yaml:"max_label_names_per_series"`
	MaxLabelNameLength        int           `yaml:"max_label_name_length"`
	MaxLabelValueLength       int           `yaml:"max_label_value_length"`
	MaxLabelBytesPerSeries    int           `yaml:"max_label_bytes_per_series"`
	MaxNativeHistogramBuckets int           `yaml:"max_native_histogram_buckets"`
	OutOfOrderTimeWindow      time.Duration `yaml:"out_of_order_time_window"`
	CreationGracePeriod       time.Duration `yaml:"creation_grace_period"`
	MaxMetadataPerUser        int           `yaml:"max_metadata_per_user"`
	MaxExemplarsPerUser       int           `yaml:"max_exemplars_per_user"`
	StartTimestamps           bool          `yaml:"start_timestamps"`
	InfluxValueSuffix         bool          `yaml:"influx_value_suffix"`
	InfluxUTF8Names           bool          `yaml:"influx_utf8_names"`
	InfluxDBLabel             string        `yaml:"influx_db_label"`
	InfluxDatabases           string        `yaml:"influx_databases"`

	IngestionTenantShardSize int `yaml:"ingestion_tenant_shard_size"`

	UsageLabel string `yaml:"usage_label"`

	MetricRelabelConfigs RelabelConfigs `yaml:"metric_relabel_configs"`
	DropSeries           SelectorList   `yaml:"drop_series"`

	OTLPTranslationStrategy                  string   `yaml:"otlp_translation_strategy"`
	OTLPPromoteResourceAttributes            NameList `yaml:"otlp_promote_resource_attributes"`
	OTLPConvertHistogramsToNHCB              bool     `yaml:"otlp_convert_histograms_to_nhcb"`
	OTLPPromoteAllResourceAttributes         bool     `yaml:"otlp_promote_all_resource_attributes"`
	OTLPIgnoreResourceAttributes             NameList `yaml:"otlp_ignore_resource_attributes"`
	OTLPDropResourceAttributes               NameList `yaml:"otlp_drop_resource_attributes"`
	OTLPKeepIdentifyingResourceAttributes    bool     `yaml:"otlp_keep_identifying_resource_attributes"`
	OTLPDeriveInstance                       bool     `yaml:"otlp_derive_instance"`
	OTLPPromoteScopeMetadata                 bool     `yaml:"otlp_promote_scope_metadata"`
	OTLPLabelNameUnderscoreSanitization      bool     `yaml:"otlp_label_name_underscore_sanitization"`
	OTLPLabelNamePreserveMultipleUnderscores bool     `yaml:"otlp_label_name_preserve_multiple_underscores"`

	PushgatewayKeep time.Duration `yaml:"pushgateway_keep"`

	HAClusterLabel    string        `yaml:"ha_cluster_label"`
	HAReplicaLabel    string        `yaml:"ha_replica_label"`
	HAFailoverTimeout time.Duration `yaml:"ha_failover_timeout"`
	MaxHAClusters     int           `yaml:"max_ha_clusters"`

	BlockReplicaLabels NameList `yaml:"block_replica_labels"`
	BlockSourceLabels  NameList `yaml:"block_source_labels"`

	MaxFetchedSeriesPerQuery     int           `yaml:"max_fetched_series_per_query"`
	MaxFetchedChunkBytesPerQuery int64         `yaml:"max_fetched_chunk_bytes_per_query"`
	MaxTenantsPerQuery           int           `yaml:"max_tenants_per_query"`
	MaxQueryLength               time.Duration `yaml:"max_query_length"`
	MaxQueuedQueries             int           `yaml:"max_queued_queries"`
	MaxMemoryBytes               int64         `yaml:"max_memory_bytes"`
	AllowIncompleteReads         bool          `yaml:"allow_incomplete_reads"`

	BlockedQueries BlockedQueries `yaml:"blocked_queries"`

	RetentionPeriod      time.Duration `yaml:"retention_period"`
	RetentionBySelector  RetentionList `yaml:"retention_by_selector"`
	RetentionGracePeriod time.Duration `yaml:"retention_grace_period"`
	MaxDeletions         int           `yaml:"max_deletions"`

	RollupInterval  time.Duration `yaml:"rollup_interval"`
	PackBlocksAfter time.Duration `yaml:"pack_blocks_after"`
	UnpackBlocks    bool          `yaml:"unpack_blocks"`

	MaxRuleGroupsPerTenant  int           `yaml:"max_rule_groups_per_tenant"`
	MaxRulesPerRuleGroup    int           `yaml:"max_rules_per_rule_group"`
	MaxAlertsPerRule        int           `yaml:"max_alerts_per_rule"`
	RulesDisabled           bool          `yaml:"rules_disabled"`
	HealthAlerts            bool          `yaml:"health_alerts"`
	RuleQueryOffset         time.Duration `yaml:"rule_query_offset"`
	RuleSourceTenants       NameList      `yaml:"rule_source_tenants"`
	AlertmanagerURLs        secret.URLs   `yaml:"alertmanager_urls"`
	AlertmanagerMaxAlerts   int           `yaml:"alertmanager_max_alerts"`
	AlertmanagerMaxSilences int           `yaml:"alertmanager_max_silences"`

	ExternalLabels      LabelSet       `yaml:"external_labels"`
	AlertRelabelConfigs RelabelConfigs `yaml:"alert_relabel_configs"`
}

// RegisterFlags registers one flag for each value and sets v to the defaults.
func (v *Values) RegisterFlags(f *flag.FlagSet) {
	f.Float64Var(&v.IngestionRate, "limits.ingestion-rate", 0,
		"Ingestion rate limit per tenant, in samples per second. 0 means no limit. Requests above the limit are "+
			"rejected with Retry-After, and with 503 in remote write and InfluxDB 1 or 429 in other protocols. The "+
			"limit is divided equally among the distributors. Rule results have a separate limit of the same size.")
	f.IntVar(&v.IngestionBurstSize, "limits.ingestion-burst-size", 0,
		"Ingestion burst size per tenant, in samples. 0 means 10 seconds' worth of the ingestion rate limit. If a "+
			"request exceeds the burst, later requests are rejected until the average rate is back within the limit.")
	bytesize.Var(f, &v.MaxRequestBytes, "limits.max-request-bytes", 100<<20,
		"Maximum size in bytes of a write request after decompression. Larger requests are rejected with 413 before "+
			"they are decompressed.")
	f.IntVar(&v.MaxGlobalSeriesPerUser, "limits.max-global-series-per-user", 0,
		"Maximum number of active series per tenant, before replication. 0 means no limit. A series is active until "+
			"a stale marker, or for 20 minutes after its last sample. Samples of additional series are rejected with "+
			"400 and reason series_limit. Series that average more than 3 KiB reach the limit earlier. Active series "+
			"are not affected, unless their native histograms keep growing. In a cluster, the limit is divided among "+
			"the ingesters.")
	f.IntVar(&v.MaxSeriesPerMetric, "limits.max-series-per-metric", 0,
		"Maximum number of active series per metric name and tenant, before replication. 0 means no limit. Samples of "+
			"additional series are rejected with 400 and reason per_metric_series_limit. Existing series are not "+
			"affected. In a cluster, the limit is divided among the ingesters.")
	f.Var(&v.MetricRelabelConfigs, "limits.metric-relabel-configs",
		"Relabeling rules for written series, like Prometheus' metric_relabel_configs. They run before "+
			"limits.drop_series and validation. Rule results are not relabeled. Flag syntax: [{action: labeldrop, "+
			"regex: pod_template_hash}].")
	f.Var(&v.DropSeries, "limits.drop-series",
		"Selectors of series to drop on ingestion. Their samples are acknowledged as written, but are not stored. "+
			"Rule results are not dropped. Flag syntax: [unused_metric, '{job=\"test\"}'].")
	f.IntVar(&v.MaxLabelNamesPerSeries, "limits.max-label-names-per-series", 160,
		"Maximum number of labels per series, including the metric name. Series with more labels are rejected with "+
			"400 and reason too_many_labels.")
	f.IntVar(&v.MaxLabelNameLength, "limits.max-label-name-length", 1024,
		"Maximum length of a label name in bytes. Series with a longer name are rejected with 400 and reason "+
			"label_name_too_long.")
	f.IntVar(&v.MaxLabelValueLength, "limits.max-label-value-length", 4096,
		"Maximum length of a label value in bytes. Series with a longer value are rejected with 400 and reason "+
			"label_value_too_long.")
	bytesize.Var(f, &v.MaxLabelBytesPerSeries, "limits.max-label-bytes-per-series", 32<<10,
		"Maximum total size in bytes of the label names and values of a series. 0 means no limit. Larger series are "+
			"rejected with 400 and reason labels_too_large.")
	f.IntVar(&v.MaxNativeHistogramBuckets, "limits.max-native-histogram-buckets", 0,
		"Maximum number of buckets per native histogram, counting negative, positive and custom buckets. 0 means no "+
			"limit. The resolution of a larger histogram is reduced until it fits. If that is impossible, the sample "+
			"is rejected with 400 and reason histogram_too_many_buckets.")
	duration.Var(f, &v.OutOfOrderTimeWindow, "limits.out-of-order-time-window", 3*time.Hour,
		"Maximum age of an out-of-order sample, relative to the tenant's newest sample. 0 disables out-of-order "+
			"ingestion. Older samples are rejected with 400 and reason too_old.")
	duration.Var(f, &v.CreationGracePeriod, "limits.creation-grace-period", 10*time.Minute,
		"Maximum time that a sample timestamp may be ahead of the server clock. Must be at most 30m. Samples further "+
			"in the future are rejected (reason too_far_in_future).")
	f.IntVar(&v.MaxMetadataPerUser, "limits.max-metadata-per-user", 1_000_000,
		"Maximum number of metric families per tenant whose metadata (type, help, unit) is stored. 0 disables "+
			"metadata storage. The tenant's memory account usually fills first. At either limit, new families replace "+
			"those that were not received for an hour, and are dropped if there are none. Samples are not affected.")
	f.IntVar(&v.MaxExemplarsPerUser, "limits.max-exemplars-per-user", 100_000,
		"Maximum number of exemplars per tenant that each ingester keeps in memory, at about 160 bytes each. 0 "+
			"disables exemplar storage. The buffer grows on demand, within the tenant's memory account. If it is "+
			"full, new exemplars replace the oldest and are not rejected. Must be at most 10,000,000.")
	f.BoolVar(&v.StartTimestamps, "limits.start-timestamps", false,
		"Store the start timestamps of samples and use them in PromQL functions such as rate, like the Prometheus "+
			"features st-storage and use-start-timestamps. OTLP deltas do not need it. The tenant's queries become "+
			"slower. Prometheus before 3.14 and other tools may be unable to read the tenant's WAL and blocks.")
	v.registerOTLPFlags(f)
	f.BoolVar(&v.InfluxValueSuffix, "limits.influx-value-suffix", false,
		"Store the Influx field \"value\" as MEASUREMENT_value, like VictoriaMetrics, instead of as MEASUREMENT.")
	f.BoolVar(&v.InfluxUTF8Names, "limits.influx-utf8-names", false,
		"Store the names of Influx measurements, fields and tags unchanged, instead of replacing special "+
			"characters with underscores.")
	f.StringVar(&v.InfluxDBLabel, "limits.influx-db-label", "db",
		"Name of the label that stores the database or bucket of an Influx write. The organization gets the same "+
			"name with the suffix _org. If empty, no label is added, and equal series of different databases merge.")
	f.StringVar(&v.InfluxDatabases, "limits.influx-databases", "",
		"Comma-separated names that the Influx statement SHOW DATABASES returns. Writes may use any database.")
	f.IntVar(&v.IngestionTenantShardSize, "limits.ingestion-tenant-shard-size", AutoShardSize,
		"Number of ingesters across all zones that store a tenant's series (shuffle sharding). 0 means all "+
			"ingesters. -1 means one ingester per zone for every 500,000 of max_global_series_per_user, or all "+
			"ingesters without that limit. The value is rounded up so that each zone has the same number.")
	f.StringVar(&v.UsageLabel, "limits.usage-label", "",
		"Name of a label, such as team, by which the tenant's active series are counted in the usage series "+
			"duramen_usage_attributed_series. The 100 largest values are recorded. If empty, only totals are recorded.")
	duration.Var(f, &v.PushgatewayKeep, "limits.pushgateway-keep", 0,
		"Time after its last push at which a group of the Pushgateway API expires. Its series then end. 0 means that "+
			"groups never expire.")
	v.registerHAFlags(f)
	v.registerBlockLabelFlags(f)
	v.registerQueryFlags(f)
	v.registerRuleFlags(f)
}

func (v *Values) registerRuleFlags(f *flag.FlagSet) {
	f.IntVar(&v.MaxRuleGroupsPerTenant, "limits.max-rule-groups-per-tenant", 10_000,
		"Maximum number of rule groups that a tenant can store. 0 means no limit. Additional groups are rejected "+
			"with 422. The limit does not apply to rule files.")
	f.IntVar(&v.MaxRulesPerRuleGroup, "limits.max-rules-per-rule-group", 5_000,
		"Maximum number of rules in a stored rule group. 0 means no limit. Larger groups are rejected with 422.")
	f.IntVar(&v.MaxAlertsPerRule, "limits.max-alerts-per-rule", 10_000,
		"Maximum number of active alerts per alerting rule. 0 means no limit. If the expression returns more series, "+
			"the evaluation fails and the rule keeps its previous alerts.")
	f.IntVar(&v.AlertmanagerMaxAlerts, "limits.alertmanager-max-alerts", 20_000,
		"Maximum number of alerts in the built-in Alertmanager. Their total size is limited in proportion, to 32 MiB "+
			"by default. 0 means no limit. Further alerts are rejected, and DuramenNotificationsFailing fires.")
	f.IntVar(&v.AlertmanagerMaxSilences, "limits.alertmanager-max-silences", 1_000,
		"Maximum number of active and pending silences in the built-in Alertmanager. 0 means no limit.")
	f.BoolVar(&v.RulesDisabled, "limits.rules-disabled", false,
		"Stop evaluating the tenant's rules. The rules can still be read, changed and deleted. Setting this also "+
			"clears the record of the tenant's rule groups that are skipped after repeated crashes.")
	f.BoolVar(&v.HealthAlerts, "limits.health-alerts", true,
		"Send the built-in alerts about a tenant's clients, limits and rules to the tenant's own receivers too. The "+
			"operator receives them in either case.")
	duration.Var(f, &v.RuleQueryOffset, "limits.rule-query-offset", time.Minute,
		"Offset into the past at which rules are evaluated, so that delayed samples have arrived. Alerts are delayed "+
			"by the same duration. The query_offset of a rule group overrides this setting.")
	f.Var(&v.RuleSourceTenants, "limits.rule-source-tenants",
		"Other tenants that a tenant's rule groups may list in source_tenants. An entry is a tenant ID, or a prefix "+
			"that is followed by *. Any client that can change and read the tenant's rules can read these tenants, "+
			"so set this limit per tenant. Flag syntax: team-a,shop-*.")
	f.Var(&v.ExternalLabels, "limits.external-labels",
		"Labels to add to alerts sent to Alertmanager, like Prometheus' external_labels. An alert's own labels take "+
			"precedence. The labels are not added to stored series. Flag syntax: region=north,env=prod.")
	f.Var(&v.AlertRelabelConfigs, "limits.alert-relabel-configs",
		"Relabeling rules for alerts sent to Alertmanager, like Prometheus' alert_relabel_configs. They run after "+
			"external labels are added. Flag syntax: [{action: labeldrop, regex: replica}].")
}

func (v *Values) registerQueryFlags(f *flag.FlagSet) {
	f.IntVar(&v.MaxFetchedSeriesPerQuery, "limits.max-fetched-series-per-query", 1_000_000,
		"Maximum number of series that one query can select, across all its selectors. 0 means no limit. Larger "+
			"queries are rejected with 422. If a query is split (querier.split_series), the limit applies to "+
			"each piece.")
	bytesize.Var(f, &v.MaxFetchedChunkBytesPerQuery, "limits.max-fetched-chunk-bytes-per-query", 16<<30,
		"Maximum size in bytes of the chunks that one query can fetch from object storage. 0 means no limit. Larger "+
			"queries are rejected with 422 before the chunks are read.")
	f.IntVar(&v.MaxTenantsPerQuery, "limits.max-tenants-per-query", 100,
		"Maximum number of tenants that one query or rule group can read. The smallest value among these tenants "+
			"applies, so 1 excludes a tenant from queries over several tenants. 0 means no limit. Larger queries "+
			"are rejected with 422.")
	duration.Var(f, &v.MaxQueryLength, "limits.max-query-length", 0,
		"Maximum time range that a selector in a query can cover, not counting querier.lookback_delta. 0 means no "+
			"limit. Longer queries are rejected with 422. The limit does not apply to series and label requests.")
	bytesize.Var(f, &v.MaxMemoryBytes, "limits.max-memory-bytes", 0,
		"Maximum memory in bytes that the tenant's requests, queries, rules, alerts and other state may hold in one "+
			"process. Series have their own limit. If 0, it depends on the memory limit of the process.")
	f.IntVar(&v.MaxQueuedQueries, "limits.max-queued-queries", 2000,
		"Maximum number of queued queries per tenant. Additional queries are rejected with 429 and Retry-After. "+
			"Remote reads have a separate queue of the same size. 0 means no limit.")
	f.BoolVar(&v.AllowIncompleteReads, "limits.allow-incomplete-reads", false,
		"Let remote read and federation return the available samples if others may be missing, for example after "+
			"data loss. These APIs cannot return a warning, so by default they fail with 503.")
	f.Var(&v.BlockedQueries, "limits.blocked-queries",
		"Queries and selectors to reject with 422. Each entry has a pattern and a reason for the user. The pattern is "+
			"a query, or with regex: true a regular expression for the whole query. Rules are not blocked. Flag "+
			"syntax: [{pattern: '.*slow_metric.*', regex: true, reason: Use the recording rule.}].")
	duration.RetentionVar(f, &v.RetentionPeriod, "limits.retention-period", 0,
		"How long to keep samples. 0 means forever. Queries do not return expired samples. The compactor deletes a "+
			"fully expired block after limits.retention_grace_period. Until then, increasing the retention period "+
			"makes the samples visible again.")
	f.Var(&v.RetentionBySelector, "limits.retention-by-selector",
		"Retention periods for the series that match a selector. The first matching rule applies, and other series "+
			"have limits.retention_period. A keep of 0s means forever. The compactor erases expired series after "+
			"limits.retention_grace_period. Flag syntax: [{match: '{env=\"dev\"}', keep: 14d}].")
	duration.RetentionVar(f, &v.RetentionGracePeriod, "limits.retention-grace-period", 72*time.Hour,
		"Time to keep samples in object storage after they exceed their retention period, so that a wrong retention "+
			"period can be corrected without data loss. 0 means no grace period. A filesystem bucket that is nearly "+
			"full does not wait for the grace period, unless the tenant has retention rules.")
	duration.Var(f, &v.RollupInterval, "limits.rollup-interval", time.Hour,
		"Interval that rollups summarize: 1h, 30m, or 0 to disable and delete rollups. Rollups speed up queries over "+
			"long ranges without changing results. 30m doubles their size and also serves dashboards in time zones "+
			"with a half-hour offset.")
	duration.Var(f, &v.PackBlocksAfter, "limits.pack-blocks-after", 0,
		"Age at which the compactor packs blocks, such as 14d. Packed blocks keep every bit of their samples and are "+
			"several times smaller, but only Duramen can read them. 0 packs no further blocks, and packed blocks stay "+
			"packed.")
	f.BoolVar(&v.UnpackBlocks, "limits.unpack-blocks", false,
		"Rewrite packed blocks as plain TSDB blocks, which Prometheus, Thanos, Cortex and Mimir can read. The blocks "+
			"grow to their original size. Overrides limits.pack_blocks_after.")
	f.IntVar(&v.MaxDeletions, "limits.max-deletions", 1000,
		"Maximum number of series deletion requests per tenant that are pending or less than 30 days old. Further "+
			"requests are rejected with HTTP 422. 0 means no limit.")
	f.Var(&v.AlertmanagerURLs, "limits.alertmanager-urls",
		"Alertmanager URLs for a tenant's alerts, in the same format as ruler.alertmanager_urls. If empty, "+
			"ruler.alertmanager_urls is used.")
}

// Validate returns the joined errors for all values that are out of range. Each error names the
// setting, its value and the allowed range.
func (v *Values) Validate() error {
	var errs []error
	rejectIf := func(invalid bool, field string, value any, requirement string) {
		if invalid {
			errs = append(errs, fmt.Errorf("%s is %v; %s", field, value, requirement))
		}
	}
	const nonNegative = "must be positive, or 0 for no limit"
	rejectIf(!(v.IngestionRate >= 0), "ingestion_rate", v.IngestionRate, nonNegative)
	rejectIf(v.IngestionBurstSize < 0, "ingestion_burst_size", v.IngestionBurstSize,
		"must be positive, or 0 for 10 seconds of the ingestion rate")
	rejectIf(v.MaxRequestBytes < 1024, "max_request_bytes", v.MaxRequestBytes,
		"must be at least 1024, such as 104857600")
	rejectIf(v.MaxGlobalSeriesPerUser < 0, "max_global_series_per_user", v.MaxGlobalSeriesPerUser, nonNegative)
	rejectIf(v.MaxSeriesPerMetric < 0, "max_series_per_metric", v.MaxSeriesPerMetric, nonNegative)
	rejectIf(v.MaxLabelNamesPerSeries < 1, "max_label_names_per_series", v.MaxLabelNamesPerSeries, "must be at least 1")
	rejectIf(v.MaxLabelNameLength < 8, "max_label_name_length", v.MaxLabelNameLength,
		"must be at least 8, the length of __name__")
	rejectIf(v.MaxLabelValueLength < 1, "max_label_value_length", v.MaxLabelValueLength, "must be at least 1")
	rejectIf(v.MaxLabelBytesPerSeries < 0, "max_label_bytes_per_series", v.MaxLabelBytesPerSeries, nonNegative)
	rejectIf(v.MaxNativeHistogramBuckets < 0, "max_native_histogram_buckets", v.MaxNativeHistogramBuckets, nonNegative)
	rejectIf(v.OutOfOrderTimeWindow < 0, "out_of_order_time_window", duration.Text(v.OutOfOrderTimeWindow),
		"must be positive, such as 3h, or 0 to disable out-of-order ingestion")
	rejectIf(v.CreationGracePeriod < 0 || v.CreationGracePeriod > MaxFutureTolerance, "creation_grace_period",
		duration.Text(v.CreationGracePeriod),
		"must be between 0s and 30m, because a sample from the far future makes current samples too old")
	rejectIf(v.MaxMetadataPerUser < 0, "max_metadata_per_user", v.MaxMetadataPerUser,
		"must be positive, or 0 to disable metadata storage")
	rejectIf(v.MaxExemplarsPerUser < 0, "max_exemplars_per_user", v.MaxExemplarsPerUser,
		"must be positive, or 0 to disable exemplar storage")
	rejectIf(v.MaxExemplarsPerUser > MaxExemplarCapacity, "max_exemplars_per_user", v.MaxExemplarsPerUser,
		fmt.Sprintf("must be at most %d, because each ingester allocates this memory during a WAL replay",
			MaxExemplarCapacity))
	rejectIf(v.IngestionTenantShardSize < AutoShardSize, "ingestion_tenant_shard_size", v.IngestionTenantShardSize,
		"must be positive, 0 for all ingesters, or -1 for automatic")
	rejectIf(v.MaxFetchedSeriesPerQuery < 0, "max_fetched_series_per_query", v.MaxFetchedSeriesPerQuery,
		nonNegative)
	rejectIf(v.MaxFetchedChunkBytesPerQuery < 0, "max_fetched_chunk_bytes_per_query", v.MaxFetchedChunkBytesPerQuery,
		nonNegative)
	rejectIf(v.MaxTenantsPerQuery < 0, "max_tenants_per_query", v.MaxTenantsPerQuery, nonNegative)
	rejectIf(v.MaxQueryLength < 0, "max_query_length", duration.Text(v.MaxQueryLength), nonNegative)
	rejectIf(v.MaxMemoryBytes != 0 && v.MaxMemoryBytes < 16<<20, "max_memory_bytes", v.MaxMemoryBytes,
		"must be at least 16MiB, or 0 to derive it from the memory limit")
	rejectIf(v.MaxQueuedQueries < 0, "max_queued_queries", v.MaxQueuedQueries, nonNegative)
	rejectIf(v.RetentionPeriod < 0, "retention_period", duration.Text(v.RetentionPeriod),
		"must be positive, such as 400d, or 0 to keep samples forever")
	rejectIf(v.RetentionGracePeriod < 0, "retention_grace_period", duration.Text(v.RetentionGracePeriod),
		"must be positive, such as 72h, or 0 for no grace period")
	rejectIf(v.PushgatewayKeep < 0, "pushgateway_keep", duration.Text(v.PushgatewayKeep), nonNegative)
	rejectIf(v.RollupInterval != 0 && v.RollupInterval != 30*time.Minute && v.RollupInterval != time.Hour,
		"rollup_interval", duration.Text(v.RollupInterval), "must be 1h, 30m, or 0 to disable rollups")
	rejectIf(v.PackBlocksAfter < 0, "pack_blocks_after", duration.Text(v.PackBlocksAfter),
		"must be positive, such as 14d, or 0 to pack no blocks")
	rejectIf(v.MaxDeletions < 0, "max_deletions", v.MaxDeletions, nonNegative)
	rejectIf(v.MaxRuleGroupsPerTenant < 0, "max_rule_groups_per_tenant", v.MaxRuleGroupsPerTenant, nonNegative)
	rejectIf(v.MaxRulesPerRuleGroup < 0, "max_rules_per_rule_group", v.MaxRulesPerRuleGroup, nonNegative)
	rejectIf(v.MaxAlertsPerRule < 0, "max_alerts_per_rule", v.MaxAlertsPerRule, nonNegative)
	rejectIf(v.AlertmanagerMaxAlerts < 0, "alertmanager_max_alerts", v.AlertmanagerMaxAlerts, nonNegative)
	rejectIf(v.AlertmanagerMaxSilences < 0, "alertmanager_max_silences", v.AlertmanagerMaxSilences, nonNegative)
	rejectIf(v.RuleQueryOffset < 0, "rule_query_offset", duration.Text(v.RuleQueryOffset),
		"must be positive, such as 1m, or 0s for no offset")
	rejectIf(!utf8.ValidString(v.UsageLabel), "usage_label", strconv.Quote(v.UsageLabel), "must be valid UTF-8")

	_, blockLabelsErr := v.parseBlockLabels()
	errs = append(errs, v.validateHA(), blockLabelsErr)
	if _, err := v.parseOTLP(); err != nil {
		errs = append(errs, err)
	}
	errs = append(errs, v.validateInflux())
	sources, err := v.RuleSourceTenants.parse()
	if err := cmp.Or(err, Patterns(sources).Validate()); err != nil {
		errs = append(errs, fmt.Errorf("rule_source_tenants is invalid: the list %w", err))
	}
	if _, err := v.AlertmanagerURLs.Parse(); err != nil {
		errs = append(errs, fmt.Errorf("alertmanager_urls is %s, which is invalid: %w", v.AlertmanagerURLs, err))
	}
	if _, err := v.MetricRelabelConfigs.parseForSeries(); err != nil {
		errs = append(errs, fmt.Errorf("metric_relabel_configs is invalid: %w", err))
	}
	if _, err := v.DropSeries.parse(); err != nil {
		errs = append(errs, fmt.Errorf("drop_series is invalid: %w", err))
	}
	if err := v.RetentionBySelector.Validate(); err != nil {
		errs = append(errs, fmt.Errorf("retention_by_selector is invalid: %w", err))
	}
	if _, err := v.BlockedQueries.parse(); err != nil {
		errs = append(errs, fmt.Errorf("blocked_queries is invalid: %w", err))
	}
	if _, err := v.ExternalLabels.parse(); err != nil {
		errs = append(errs, fmt.Errorf("external_labels is %q, which is invalid: %w", v.ExternalLabels, err))
	}
	if _, err := v.AlertRelabelConfigs.parse(); err != nil {
		errs = append(errs, fmt.Errorf("alert_relabel_configs is invalid: %w", err))
	}
	return errors.Join(errs...)
}

// DefaultValues returns the limits that apply if no flag or override changes them.
func DefaultValues() Values {
	var v Values
	v.RegisterFlags(flag.NewFlagSet("defaults", flag.ContinueOnError))
	return v
}
