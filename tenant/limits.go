package tenant

import (
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/relabel"
)

// LimitsSource provides the limits of each tenant. They can change at run time, so a caller must not keep a result
// for longer than one request or one round of background work.
type LimitsSource interface {
	For(tenantID string) *Limits
}

// Limits is one version of one tenant's limits. It is shared between goroutines, and must not be modified.
//
// To add a limit, give Values a field, a flag and a check. A limit that needs parsing or has a derived default also
// gets a field here, which hides the configured field of the same name.
type Limits struct {
	Values

	// Epoch grows if and only if one of the tenant's limits changes. Results that depend on the limits, such as
	// the validity of a label set, can be cached while it stays the same.
	Epoch uint64

	// IngestionBurstSize is 0 if the tenant has no rate limit, and at least 1 otherwise.
	IngestionBurstSize int
	// MetricRelabelConfigs applies before DropSeries, which is nil if it has no selectors.
	MetricRelabelConfigs []*relabel.Config
	DropSeries           *DropList
	OTLP                 OTLPSettings

	BlockLabels    BlockLabels
	BlockedQueries []BlockedQuery

	// RetentionPeriod is the longest time for which any series is kept, or 0 for forever. A rule of
	// retention_by_selector can make it longer than the setting retention_period.
	RetentionPeriod time.Duration
	// RetentionRules is nil if retention_by_selector is empty.
	RetentionRules *RetentionRules

	RuleSourceTenants   Patterns
	ExternalLabels      labels.Labels
	AlertRelabelConfigs []*relabel.Config
}

// resolve parses the settings that v holds as text. v must be valid.
func resolve(v Values, epoch uint64) *Limits {
	l := &Limits{Values: v, Epoch: epoch, IngestionBurstSize: v.burstSize(), RetentionPeriod: v.RetentionPeriod}
	l.MetricRelabelConfigs, _ = v.MetricRelabelConfigs.parseForSeries()
	l.DropSeries, _ = v.DropSeries.parse()
	l.OTLP, _ = v.parseOTLP()
	l.BlockLabels, _ = v.parseBlockLabels()
	l.BlockedQueries, _ = v.BlockedQueries.parse()
	l.RuleSourceTenants, _ = v.RuleSourceTenants.parse()
	l.ExternalLabels, _ = v.ExternalLabels.parse()
	l.AlertRelabelConfigs, _ = v.AlertRelabelConfigs.parse()
	if l.RetentionRules, _ = v.RetentionBySelector.Parse(v.RetentionPeriod); l.RetentionRules != nil {
		l.RetentionPeriod = l.RetentionRules.Longest()
	}
	return l
}

// For implements LimitsSource with the same limits for all tenants.
func (l *Limits) For(string) *Limits { return l }

func (v *Values) burstSize() int {
	switch {
	case v.IngestionRate == 0:
		return 0
	case v.IngestionBurstSize > 0:
		return v.IngestionBurstSize
	default:
		return max(1, int(min(10*v.IngestionRate, 1<<53)))
	}
}
