package convert

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"math"
	"time"

	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/tenant"
)

const (
	// unlimited replaces "no limit" where Duramen has no such value.
	unlimited = 1_000_000
	// Defaults of Mimir from which other limits are derived.
	mimirIngestionRate = 10_000
	mimirLabelNames    = 30

	blocksWrites = "0 rejects writes, and becomes 1; to block the tenant, revoke its permission write"
)

// translate returns the value of the Duramen limit target, or nil to leave it unset. key is one of the old keys
// that determine it, and f is its flag.
func (s *section) translate(target, key string, f *flag.Flag) any {
	switch target {
	case "retention_period":
		if d := s.duration(key); d > 0 && duration.LooksLikeMonths(s.old[key].Value) {
			s.unsupported(key, "m means minutes, not months; samples are kept forever until you set retention_period")
			return "0s"
		}
		return duration.RetentionText(s.duration(key))
	case "ingestion_rate":
		return s.ingestionRate()
	case "ingestion_burst_size":
		return s.burstSize()
	case "max_global_series_per_user":
		a, b := s.count(target), s.count("max_active_series_per_user")
		return min(cmp.Or(a, b), cmp.Or(b, a))
	case "max_label_names_per_series":
		limit := int64(mimirLabelNames)
		if s.has(target) {
			limit = s.atLeast(target, 1)
		}
		return max(limit, s.count("max_label_names_per_info_series"))
	case "max_label_name_length":
		return s.atLeast(key, int64(len("__name__")))
	case "max_label_value_length":
		return s.atLeast(key, 1)
	case "max_metadata_per_user", "max_ha_clusters":
		return cmp.Or(s.count(key), unlimited)
	case "max_exemplars_per_user":
		if s.number(key) == 0 {
			return s.atMost("blocks_storage.tsdb.max_exemplars", tenant.MaxExemplarCapacity)
		}
		return s.atMost(key, tenant.MaxExemplarCapacity)
	case "creation_grace_period":
		return s.between(key, 0, tenant.MaxFutureTolerance)
	case "ha_failover_timeout":
		if s.duration(key) == 0 { // Mimir prints 0s for the deprecated key.
			return nil
		}
		return s.between(key, tenant.MinHAFailoverTimeout, tenant.MaxHAFailoverTimeout)
	case "ha_cluster_label":
		if s.text(key) == "" {
			s.unsupported(key, "the label must not be empty; to disable deduplication, set ha_replica_label to ''")
			return nil
		}
		return s.text(key)
	case "ha_replica_label":
		return s.replicaLabel()
	case "metric_relabel_configs":
		return s.relabelRules()
	case "otlp_translation_strategy":
		return s.translationStrategy()
	case "otlp_promote_resource_attributes":
		if s.isTrue("distributor.otlp.convert_all_attributes") {
			s.explain(key, "all attributes are promoted already")
			return nil
		}
		return s.names(key)
	case "max_query_length":
		return duration.Text(cmp.Or(s.duration("max_total_query_length"), s.duration(target)))
	case "blocked_queries":
		return append(s.blockedQueries(), s.rejectedQueries()...)
	case "rule_query_offset":
		return duration.Text(max(s.duration("ruler_query_offset"), s.duration("ruler_evaluation_delay_duration")))
	case "rules_disabled":
		return s.rulesDisabled()
	case "external_labels":
		labels := map[string]string{}
		maps.Copy(labels, get[map[string]string](s, "ruler.external_labels", "a mapping"))
		maps.Copy(labels, get[map[string]string](s, "ruler_external_labels", "a mapping"))
		return labels
	default:
		return s.copyValue(key, f)
	}
}

// copyValue reads a key that has the type of f.
func (s *section) copyValue(key string, f *flag.Flag) any {
	if getter, ok := f.Value.(flag.Getter); ok {
		switch getter.Get().(type) {
		case bool:
			return s.isTrue(key)
		case time.Duration:
			return duration.Text(s.duration(key))
		case int, int64:
			if s.count(key) == 0 && f.DefValue != "0" { // A served page has such zeros, which no operator chose.
				s.explain(key, s.findings[key].reason+"; 0 replaces Duramen's default of "+f.DefValue)
			}
			return s.count(key)
		}
	}
	return s.text(key)
}

func (s *section) atLeast(key string, low int64) int64 {
	if s.count(key) < low {
		s.unsupported(key, fmt.Sprintf("the value is raised to the minimum of %d", low))
	}
	return max(s.count(key), low)
}

func (s *section) atMost(key string, high int64) int64 {
	if s.count(key) > high {
		s.unsupported(key, fmt.Sprintf("the value is lowered to the maximum of %d", high))
	}
	return min(s.count(key), high)
}

func (s *section) between(key string, low, high time.Duration) string {
	d := s.duration(key)
	nearest := min(max(d, low), high)
	if nearest != d {
		s.unsupported(key, "the value is out of range, and becomes "+duration.Text(nearest))
	}
	return duration.Text(nearest)
}

func (s *section) ingestionRate() any {
	const key = "ingestion_rate"
	if s.cortex && s.text("ingestion_rate_strategy") != "global" {
		s.unsupported(key, "now global; with Cortex's default strategy, multiply it by the number of distributors")
	}
	switch rate := s.number(key); {
	case rate <= 0:
		s.unsupported(key, blocksWrites)
		return 1
	case rate >= maxCount:
		return "0"
	case rate == math.Trunc(rate):
		return int64(rate)
	default:
		return rate
	}
}

func (s *section) burstSize() any {
	const key = "ingestion_burst_size"
	switch factor := s.number("ingestion_burst_factor"); {
	case factor > 0:
		rate := float64(mimirIngestionRate)
		if s.has("ingestion_rate") {
			rate = s.number("ingestion_rate")
		}
		s.explain(key, "ingestion_burst_factor replaces the value")
		return int64(min(max(math.Ceil(factor*rate), 1), maxCount))
	case !s.has(key):
		return "0"
	case s.count(key) == 0:
		s.unsupported(key, blocksWrites)
	}
	return max(s.count(key), 1)
}

func (s *section) replicaLabel() string {
	const key = "ha_replica_label"
	switch {
	case s.isFalse("accept_ha_samples"):
		s.explain(key, "it becomes empty, because accept_ha_samples is false")
		return ""
	case s.has(key):
		return s.text(key)
	default:
		return "__replica__"
	}
}

func (s *section) translationStrategy() string {
	suffixes := s.isTrue("otel_metric_suffixes_enabled") || s.isTrue("distributor.otlp.add_metric_suffixes")
	utf8 := s.text("name_validation_scheme") == "utf8"
	switch explicit := s.text("otel_translation_strategy"); {
	case explicit != "":
		return explicit
	case utf8 && suffixes:
		return "NoUTF8EscapingWithSuffixes"
	case utf8:
		return "NoTranslation"
	case suffixes:
		return "UnderscoreEscapingWithSuffixes"
	default:
		return "UnderscoreEscapingWithoutSuffixes"
	}
}

func (s *section) rulesDisabled() bool {
	const recording, alerting = "ruler_recording_rules_evaluation_enabled", "ruler_alerting_rules_evaluation_enabled"
	both := s.isFalse(recording) && s.isFalse(alerting)
	for _, key := range []string{recording, alerting} {
		if s.isFalse(key) && !both {
			s.unsupported(key, "rules_disabled cannot disable only one kind, so all rules are evaluated")
		}
	}
	return both
}
