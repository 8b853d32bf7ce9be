package tenant

import (
	"fmt"
	"slices"
	"time"

	"github.com/duramendb/duramen/internal/settings/duration"
)

const (
	// SystemHistory is how far back Duramen reads its own series, to restore the history of clients.
	SystemHistory = 24 * time.Hour
	// maxSystemQueryOffset keeps the built-in alerts within the samples that they have in memory.
	maxSystemQueryOffset = 5 * time.Minute
)

// defaultsOf returns the limits of a tenant before overrides. The defaults are meant for a typical tenant. They
// must not disable the built-in alerts of the system tenant, because no alert could report that.
func defaultsOf(id string, v Values) Values {
	if id != System {
		return v
	}
	builtIn := DefaultValues()

	// The volume grows with the number of tenants.
	v.MaxGlobalSeriesPerUser, v.MaxSeriesPerMetric, v.IngestionRate = 0, 0, 0
	v.MaxAlertsPerRule, v.AlertmanagerMaxAlerts, v.MaxMemoryBytes = 0, 0, 0

	// The operator cannot change the series that Duramen itself writes.
	v.DropSeries, v.MetricRelabelConfigs = "", ""
	v.HAClusterLabel, v.HAReplicaLabel = builtIn.HAClusterLabel, builtIn.HAReplicaLabel
	raise(&v.MaxLabelNamesPerSeries, builtIn.MaxLabelNamesPerSeries)
	raise(&v.MaxLabelBytesPerSeries, builtIn.MaxLabelBytesPerSeries)
	raise(&v.MaxLabelNameLength, builtIn.MaxLabelNameLength)
	raise(&v.MaxLabelValueLength, builtIn.MaxLabelValueLength)
	v.MaxNativeHistogramBuckets = 0
	raise(&v.MaxRequestBytes, builtIn.MaxRequestBytes)

	// The operator cannot change Duramen's queries either.
	raise(&v.MaxFetchedSeriesPerQuery, builtIn.MaxFetchedSeriesPerQuery)
	raise(&v.MaxFetchedChunkBytesPerQuery, builtIn.MaxFetchedChunkBytesPerQuery)
	raise(&v.MaxQueuedQueries, builtIn.MaxQueuedQueries)
	raise(&v.MaxQueryLength, SystemHistory)
	raise(&v.RetentionPeriod, time.Hour)
	v.RuleQueryOffset = min(v.RuleQueryOffset, builtIn.RuleQueryOffset)
	return v
}

// raise increases a limit to at least floor. It keeps the value 0, which means no limit.
func raise[T ~int | ~int64](limit *T, floor T) {
	if *limit != 0 {
		*limit = max(*limit, floor)
	}
}

// checkSystemOverride rejects an offset with which the built-in alerts would find no samples, and report no error.
func checkSystemOverride(id string, v *Values) error {
	if id != System || v.RuleQueryOffset <= maxSystemQueryOffset {
		return nil
	}
	return fmt.Errorf("rule_query_offset is %s; must be at most %s, because it delays the built-in alerts; set "+
		"query_offset in your rule groups instead",
		duration.Text(v.RuleQueryOffset), duration.Text(maxSystemQueryOffset))
}

// warnAboutSystemLimits logs the settings that can stop the built-in alerts. An operator may have chosen them
// deliberately, so they are not rejected.
func (l *LiveLimits) warnAboutSystemLimits() {
	system := l.For(System)
	// checkSystemOverride has limited the offset to a safe value.
	keys := slices.DeleteFunc(differingKeys(system.Values, defaultsOf(System, system.Values)),
		func(key string) bool { return key == "rule_query_offset" })
	if slices.ContainsFunc(system.AlertRelabelConfigs, IsFilter) {
		keys = append(keys, "alert_relabel_configs")
	}
	if len(keys) > 0 {
		l.log.Warn("limits can stop the built-in alerts", "tenant", System, "limits", keys)
	}
}
