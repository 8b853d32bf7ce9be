package tenant

import (
	"errors"
	"flag"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/internal/bytesize"
	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/internal/secret"
)

// MaxFutureTolerance is the highest allowed value of Values.FutureTolerance. A sample from the far
// future advances the maximum time of the TSDB head, after which current samples are rejected as
// too old. Other packages rely on this constant to bound the timestamps that an ingester can hold.
const MaxFutureTolerance = 30 * time.Minute

// Values holds the limits of one tenant, as configured by flags or YAML. The flag help describes
// each field, including whether 0 means no limit.
type Values struct {
	IngestionRate       float64       `yaml:"ingestion_rate"`
	IngestionBurst      int           `yaml:"ingestion_burst"`
	MaxRequestBytes     int           `yaml:"max_request_bytes"`
	MaxSeries           int           `yaml:"max_series"`
	MaxLabelNames       int           `yaml:"max_label_names"`
	MaxLabelNameLength  int           `yaml:"max_label_name_length"`
	MaxLabelValueLength int           `yaml:"max_label_value_length"`
	MaxHistogramBuckets int           `yaml:"max_histogram_buckets"`
	OutOfOrderWindow    time.Duration `yaml:"out_of_order_window"`
	FutureTolerance     time.Duration `yaml:"future_tolerance"`
	MaxMetadata         int           `yaml:"max_metadata"`
	MaxExemplars        int           `yaml:"max_exemplars"`

	IngestionTenantShardSize int `yaml:"ingestion_tenant_shard_size"`

	MaxFetchedSeriesPerQuery     int           `yaml:"max_fetched_series_per_query"`
	MaxFetchedChunkBytesPerQuery int64         `yaml:"max_fetched_chunk_bytes_per_query"`
	MaxQueryLength               time.Duration `yaml:"max_query_length"`
	MaxQueuedQueries             int           `yaml:"max_queued_queries"`

	RetentionPeriod time.Duration `yaml:"retention_period"`
	ExpiryGrace     time.Duration `yaml:"expiry_grace"`
	MaxDeletions    int           `yaml:"max_deletions"`

	MaxRuleGroups    int           `yaml:"max_rule_groups"`
	MaxRulesPerGroup int           `yaml:"max_rules_per_group"`
	MaxAlertsPerRule int           `yaml:"max_alerts_per_rule"`
	RuleQueryOffset  time.Duration `yaml:"rule_query_offset"`
	AlertmanagerURLs secret.URLs   `yaml:"alertmanager_urls"`

	ExternalLabels      LabelSet       `yaml:"external_labels"`
	AlertRelabelConfigs RelabelConfigs `yaml:"alert_relabel_configs"`
}

// RegisterFlags registers one flag for each value and sets v to the defaults.
func (v *Values) RegisterFlags(f *flag.FlagSet) {
	f.Float64Var(&v.IngestionRate, "limits.ingestion-rate", 0,
		"Samples per second that a tenant may send; 0 means no limit. More is answered with 429 and Retry-After. In a cluster "+
			"each distributor allows its part of it: spread the senders over them. Results of rules are counted by themselves: they may "+
			"be as many again, and are written later when they are more.")
	f.IntVar(&v.IngestionBurst, "limits.ingestion-burst", 0,
		"Samples that a tenant may send at once after a pause; 0 means ten seconds' worth of the rate. No request is too "+
			"large by itself: one that takes more than is left passes, and those after it wait.")
	bytesize.Var(f, &v.MaxRequestBytes, "limits.max-request-bytes", 100<<20,
		"Bytes of a write request after decompression. A larger one is answered with 413 before memory is spent on it.")
	f.IntVar(&v.MaxSeries, "limits.max-series", 0,
		"Series that a tenant may have in memory, copies not counted; 0 means no limit. Samples of further series are "+
			"refused with 400, reason series_limit; series that exist go on. In a cluster each ingester allows its part of it.")
	f.IntVar(&v.MaxLabelNames, "limits.max-label-names", 100,
		"Labels of a series, the metric name included. A series with more is refused with 400, reason too_many_labels.")
	f.IntVar(&v.MaxLabelNameLength, "limits.max-label-name-length", 1024,
		"Bytes of a label name. A series with a longer one is refused with 400, reason label_name_too_long.")
	f.IntVar(&v.MaxLabelValueLength, "limits.max-label-value-length", 4096,
		"Bytes of a label value. A series with a longer one is refused with 400, reason label_value_too_long.")
	f.IntVar(&v.MaxHistogramBuckets, "limits.max-histogram-buckets", 1000,
		"Buckets of a native histogram, negative, positive and custom ones together; 0 means no limit. A larger "+
			"histogram is refused with 400, reason histogram_too_many_buckets.")
	duration.Var(f, &v.OutOfOrderWindow, "limits.out-of-order-window", 3*time.Hour,
		"How much older than a tenant's newest sample another sample may be; 0 accepts samples in order only. An older "+
			"one is refused with 400, reason too_old.")
	duration.Var(f, &v.FutureTolerance, "limits.future-tolerance", 10*time.Minute,
		"How far ahead of the server's clock a sample may be, 30m at most. A sample further ahead is refused with 400, "+
			"reason too_far_in_future, or with 503 while the server's clock is in doubt.")
	f.IntVar(&v.MaxMetadata, "limits.max-metadata", 10_000,
		"Metric families of a tenant whose metadata (type, help, unit) is kept in memory; 0 keeps none. Beyond it the "+
			"metadata of new families is dropped and counted; samples are not affected.")
	f.IntVar(&v.MaxExemplars, "limits.max-exemplars", 500,
		"Exemplars of a tenant kept in memory, about 100 bytes each; 0 keeps none. Beyond it the oldest is forgotten; "+
			"nothing is refused.")
	f.IntVar(&v.IngestionTenantShardSize, "limits.ingestion-tenant-shard-size", 0,
		"Ingesters of a cluster that share a tenant's series, over all zones; 0 means all of them. A small tenant is cheaper on "+
			"few, and one that overloads its ingesters leaves the others alone. Rounded up to as many in each zone.")
	v.registerQueryFlags(f)
	v.registerRuleFlags(f)
}

func (v *Values) registerRuleFlags(f *flag.FlagSet) {
	f.IntVar(&v.MaxRuleGroups, "limits.max-rule-groups", 10_000,
		"Groups of recording and alerting rules that a tenant may store; 0 means no limit. A further one is refused with 422. Rule "+
			"files are not subject to it.")
	f.IntVar(&v.MaxRulesPerGroup, "limits.max-rules-per-group", 5_000,
		"Rules of one group that a tenant may store; 0 means no limit. They are evaluated one after the other within the group's "+
			"interval. A larger group is refused with 422.")
	f.IntVar(&v.MaxAlertsPerRule, "limits.max-alerts-per-rule", 10_000,
		"Alerts that one rule may have at a time; 0 means no limit. A rule whose expression gives more fails, and keeps those that it had.")
	duration.Var(f, &v.RuleQueryOffset, "limits.rule-query-offset", time.Minute,
		"How far in the past rules are evaluated, so that samples that arrive late are there: alerts come later by as much. A group's "+
			"query_offset comes first.")
	f.Var(&v.ExternalLabels, "limits.external-labels",
		"Labels that are added to alerts that lack them when they are sent to Alertmanager, like Prometheus' "+
			"external_labels. Templates read them as $externalLabels. They are not added to stored series. "+
			"As a flag: region=north,env=prod.")
	f.Var(&v.AlertRelabelConfigs, "limits.alert-relabel-configs",
		"Relabeling rules that are applied to alerts before they are sent to Alertmanager, after the "+
			"external labels are added, like Prometheus' alert_relabel_configs. "+
			"As a flag: [{action: labeldrop, regex: replica}].")
}

func (v *Values) registerQueryFlags(f *flag.FlagSet) {
	f.IntVar(&v.MaxFetchedSeriesPerQuery, "limits.max-fetched-series-per-query", 1_000_000,
		"Series that one query may select, all its selectors together; 0 means no limit. A query over it is refused with "+
			"422, over blocks in the bucket before their samples are read.")
	bytesize.Var(f, &v.MaxFetchedChunkBytesPerQuery, "limits.max-fetched-chunk-bytes-per-query", 16<<30,
		"Bytes of chunks in the bucket that one query may need; 0 means no limit. A query over it is refused with 422 "+
			"before they are read.")
	duration.Var(f, &v.MaxQueryLength, "limits.max-query-length", 0,
		"The longest time that a selector of a query may reach over, from the oldest to the newest sample that it asks for; "+
			"0 means no limit. querier.lookback_delta comes on top. A query over it is refused with 422. Lists of series "+
			"and labels are not subject to it.")
	f.IntVar(&v.MaxQueuedQueries, "limits.max-queued-queries", 200,
		"Queries of a tenant that may wait for their turn, and as many remote reads; 0 means no limit. A further one is "+
			"refused with 429 and Retry-After. Tenants have their turns in a fair order, however many wait of each.")
	duration.Var(f, &v.RetentionPeriod, "limits.retention-period", 0,
		"How old a sample may be that queries show, to the millisecond; 0 means that all are kept for ever. Blocks of which all "+
			"samples are older are deleted from the bucket by the compactor, after limits.expiry-grace. A longer period shows again "+
			"what has not been deleted yet.")
	duration.Var(f, &v.ExpiryGrace, "limits.expiry-grace", 72*time.Hour,
		"How long blocks beyond limits.retention-period stay in the bucket, so that a wrong period or a wrong clock can be set "+
			"right without a loss; 0 means not at all. Only time in which a compactor runs counts. It ends early when a bucket on the "+
			"local filesystem is nearly full.")
	f.IntVar(&v.MaxDeletions, "limits.max-deletions", 1000,
		"Deletions of series that a tenant may have: those not carried out in all blocks yet, and those of the last 30 days; "+
			"0 means no limit. Each costs every query a comparison of series. A further one is refused with 422.")
	f.Var(&v.AlertmanagerURLs, "limits.alertmanager-urls",
		"Alertmanagers that get the alerts of a tenant, in place of those of ruler.alertmanager-urls and written as these. Empty: those.")
}

// Validate returns the joined errors for all values that are out of range. Each error names the
// setting, its value and the allowed range.
func (v *Values) Validate() error {
	var errs []error
	refuse := func(bad bool, field string, value any, right string) {
		if bad {
			errs = append(errs, fmt.Errorf("%s is %v; %s", field, value, right))
		}
	}
	const none = ", or 0 for no limit"
	refuse(!(v.IngestionRate >= 0), "ingestion_rate", v.IngestionRate, "use samples per second"+none)
	refuse(v.IngestionBurst < 0, "ingestion_burst", v.IngestionBurst,
		"use a number of samples, or 0 for ten seconds' worth of the rate")
	refuse(v.MaxRequestBytes < 1024, "max_request_bytes", v.MaxRequestBytes, "use 1024 bytes or more, such as 104857600")
	refuse(v.MaxSeries < 0, "max_series", v.MaxSeries, "use a number of series"+none)
	refuse(v.MaxLabelNames < 1, "max_label_names", v.MaxLabelNames, "use 1 or more")
	refuse(v.MaxLabelNameLength < 8, "max_label_name_length", v.MaxLabelNameLength,
		"use 8 bytes or more, for __name__ must fit")
	refuse(v.MaxLabelValueLength < 1, "max_label_value_length", v.MaxLabelValueLength, "use 1 byte or more")
	refuse(v.MaxHistogramBuckets < 0, "max_histogram_buckets", v.MaxHistogramBuckets, "use a number of buckets"+none)
	refuse(v.OutOfOrderWindow < 0, "out_of_order_window", duration.Text(v.OutOfOrderWindow),
		"use a duration such as 3h, or 0 for samples in order only")
	refuse(v.FutureTolerance < 0 || v.FutureTolerance > MaxFutureTolerance, "future_tolerance",
		duration.Text(v.FutureTolerance), "use 0s to 30m, for one sample from far ahead would make all real ones too old")
	refuse(v.MaxMetadata < 0, "max_metadata", v.MaxMetadata, "use a number of metric families, or 0 to keep none")
	refuse(v.MaxExemplars < 0, "max_exemplars", v.MaxExemplars, "use a number of exemplars, or 0 to keep none")
	refuse(v.IngestionTenantShardSize < 0, "ingestion_tenant_shard_size", v.IngestionTenantShardSize,
		"use a number of ingesters, or 0 for all")
	refuse(v.MaxFetchedSeriesPerQuery < 0, "max_fetched_series_per_query", v.MaxFetchedSeriesPerQuery,
		"use a number of series"+none)
	refuse(v.MaxFetchedChunkBytesPerQuery < 0, "max_fetched_chunk_bytes_per_query", v.MaxFetchedChunkBytesPerQuery,
		"use a number of bytes"+none)
	refuse(v.MaxQueryLength < 0, "max_query_length", duration.Text(v.MaxQueryLength), "use a duration such as 400d"+none)
	refuse(v.MaxQueuedQueries < 0, "max_queued_queries", v.MaxQueuedQueries, "use a number of queries"+none)
	refuse(v.RetentionPeriod < 0, "retention_period", duration.Text(v.RetentionPeriod), "use a duration such as 400d, or 0 for ever")
	refuse(v.ExpiryGrace < 0, "expiry_grace", duration.Text(v.ExpiryGrace), "use a duration such as 72h, or 0 for none")
	refuse(v.MaxDeletions < 0, "max_deletions", v.MaxDeletions, "use a number of deletions"+none)
	refuse(v.MaxRuleGroups < 0, "max_rule_groups", v.MaxRuleGroups, "use a number of groups"+none)
	refuse(v.MaxRulesPerGroup < 0, "max_rules_per_group", v.MaxRulesPerGroup, "use a number of rules"+none)
	refuse(v.MaxAlertsPerRule < 0, "max_alerts_per_rule", v.MaxAlertsPerRule, "use a number of alerts"+none)
	refuse(v.RuleQueryOffset < 0, "rule_query_offset", duration.Text(v.RuleQueryOffset), "use a duration such as 1m, or 0s for none")

	if _, err := v.AlertmanagerURLs.Parse(); err != nil {
		errs = append(errs, fmt.Errorf("alertmanager_urls is %s; %w", v.AlertmanagerURLs, err))
	}
	if _, err := v.ExternalLabels.parse(); err != nil {
		errs = append(errs, fmt.Errorf("external_labels is %q; %w", v.ExternalLabels, err))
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

// limitsByTenant implements the per-tenant getters of Limits. Each getter is named after its field
// in Values, and the flag help describes the meaning. Limits can change at runtime, so callers must
// read a limit when they need it and not keep a copy. Reads do not take a lock.
type limitsByTenant struct{ state atomic.Pointer[limitsState] }

func (l *limitsByTenant) of(tenant string) *tenantLimits { return l.state.Load().of(tenant) }

// Epoch returns a number that changes if and only if one of the tenant's limits changes. Results
// that depend on the limits, such as the validity of a label set, can be cached while the epoch
// stays the same.
func (l *limitsByTenant) Epoch(tenant string) uint64 { return l.of(tenant).epoch }

// Values returns a copy of all of the tenant's limits, for display. To enforce a limit, use its
// getter instead.
func (l *limitsByTenant) Values(tenant string) Values { return l.of(tenant).Values }

// IngestionBurst returns the tenant's burst size in samples. The result is 0 if the tenant has no
// rate limit, and at least 1 otherwise.
func (l *limitsByTenant) IngestionBurst(tenant string) int {
	v := l.of(tenant)
	switch {
	case v.IngestionRate == 0:
		return 0
	case v.IngestionBurst > 0:
		return v.IngestionBurst
	default:
		return max(1, int(min(10*v.IngestionRate, 1<<53)))
	}
}

func (l *limitsByTenant) IngestionRate(id string) float64  { return l.of(id).IngestionRate }
func (l *limitsByTenant) MaxRequestBytes(id string) int    { return l.of(id).MaxRequestBytes }
func (l *limitsByTenant) MaxSeries(id string) int          { return l.of(id).MaxSeries }
func (l *limitsByTenant) MaxLabelNames(id string) int      { return l.of(id).MaxLabelNames }
func (l *limitsByTenant) MaxLabelNameLength(id string) int { return l.of(id).MaxLabelNameLength }

func (l *limitsByTenant) MaxLabelValueLength(id string) int { return l.of(id).MaxLabelValueLength }

func (l *limitsByTenant) MaxHistogramBuckets(id string) int { return l.of(id).MaxHistogramBuckets }

func (l *limitsByTenant) OutOfOrderWindow(id string) time.Duration { return l.of(id).OutOfOrderWindow }

func (l *limitsByTenant) FutureTolerance(id string) time.Duration { return l.of(id).FutureTolerance }
func (l *limitsByTenant) MaxMetadata(id string) int               { return l.of(id).MaxMetadata }
func (l *limitsByTenant) MaxExemplars(id string) int              { return l.of(id).MaxExemplars }
func (l *limitsByTenant) IngestionTenantShardSize(id string) int {
	return l.of(id).IngestionTenantShardSize
}

func (l *limitsByTenant) MaxFetchedSeriesPerQuery(id string) int {
	return l.of(id).MaxFetchedSeriesPerQuery
}

func (l *limitsByTenant) MaxFetchedChunkBytesPerQuery(id string) int64 {
	return l.of(id).MaxFetchedChunkBytesPerQuery
}
func (l *limitsByTenant) MaxQueryLength(id string) time.Duration { return l.of(id).MaxQueryLength }
func (l *limitsByTenant) MaxQueuedQueries(id string) int         { return l.of(id).MaxQueuedQueries }

func (l *limitsByTenant) RetentionPeriod(id string) time.Duration { return l.of(id).RetentionPeriod }
func (l *limitsByTenant) ExpiryGrace(id string) time.Duration     { return l.of(id).ExpiryGrace }
func (l *limitsByTenant) MaxDeletions(id string) int              { return l.of(id).MaxDeletions }

func (l *limitsByTenant) MaxRuleGroups(id string) int    { return l.of(id).MaxRuleGroups }
func (l *limitsByTenant) MaxRulesPerGroup(id string) int { return l.of(id).MaxRulesPerGroup }

func (l *limitsByTenant) MaxAlertsPerRule(id string) int { return l.of(id).MaxAlertsPerRule }

func (l *limitsByTenant) RuleQueryOffset(id string) time.Duration { return l.of(id).RuleQueryOffset }

// AlertmanagerURLs returns the tenant's own Alertmanager URLs. The result is empty if the tenant
// uses the ruler's default Alertmanagers.
func (l *limitsByTenant) AlertmanagerURLs(id string) secret.URLs { return l.of(id).AlertmanagerURLs }
