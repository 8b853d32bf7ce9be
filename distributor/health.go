package distributor

import (
	"fmt"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// CheckWrites is the health check that fails if writes keep failing or make no progress.
func (d *Distributor) CheckWrites() error { return d.writes.Check() }

// CheckEvents is the health check of a condition that the requests of tenants cause.
func (d *Distributor) CheckEvents(condition string) error { return d.events.Check(condition, d.now()) }

// recordRateLimited counts and reports a request that the rate limit has rejected.
func (d *Distributor) recordRateLimited(t *tenantState, samples int, err error) {
	now := d.now()
	t.rejections.limited.Add(1, now)
	d.metrics.rateLimited.WithLabelValues(t.id).Add(float64(samples))
	d.events.Raise(d.log, now, health.Incident{Event: health.RateLimited, Tenant: t.id}, samples, err.Error())
}

// recordDiscarded counts discarded samples by reason. It also reports the samples that exceeded the
// series limit.
func (d *Distributor) recordDiscarded(t *tenantState, discarded []Rejection) {
	now := d.now()
	t.rejections.record(discarded, now)
	for _, f := range discarded {
		d.metrics.discarded.WithLabelValues(t.id, string(f.Reason)).Add(float64(f.Samples))
		if f.Reason == ingesterapi.ReasonSeriesLimit || f.Reason == ingesterapi.ReasonPerMetricSeriesLimit {
			incident := health.Incident{Event: health.SeriesLimited, Tenant: t.id}
			d.events.Raise(d.log, now, incident, f.Samples, shorten(f.Example, maxKeptExample))
		}
	}
}

// recordWarnings counts and reports the warnings of a request, because some clients ignore the response.
func (d *Distributor) recordWarnings(t *tenantState, warnings []remotewrite.Warning) {
	for _, w := range warnings {
		d.metrics.warnings.WithLabelValues(w.Reason).Inc()
		incident := health.Incident{Event: warningEvent(w.Reason), Tenant: t.id, Reason: w.Reason}
		d.events.Raise(d.log, d.now(), incident, 0, shorten(w.Text, maxKeptExample))
	}
}

func warningEvent(reason string) health.Event {
	switch reason {
	case ingesterapi.WarningMergedStreams:
		return health.StreamsMerged
	case ingesterapi.WarningUnverifiedRetry:
		return health.RetryUnverified
	case WarningResourceTooLarge:
		return health.ResourceShortened
	default:
		return health.WriteAltered
	}
}

// WarningResourceTooLarge is the reason of the warning for an OTLP resource whose attributes were shortened or
// omitted.
const WarningResourceTooLarge = "resource_too_large"

// Problems reports the selected tenants whose distinct series are merged or deduplicated, or whose
// recent writes were accepted with a warning.
func (d *Distributor) Problems(selected tenant.Selection) (problems []tenant.Problem) {
	for i, example := range d.events.Current(d.now()) {
		if i.Problem() != "" && selected.Has(i.Tenant) {
			problems = append(problems, tenant.Problem{
				Tenant: i.Tenant, Kind: tenant.ProblemKind(i.Problem()), Reason: i.Reason, Value: 1, Example: example,
			})
		}
	}
	for _, t := range d.tenants.All() {
		if d.opts.HAAuditor == nil || !selected.Has(t.id) {
			continue
		}
		for _, l := range d.opts.HAAuditor.Losses(t.id) {
			problems = append(problems, tenant.Problem{
				Tenant: t.id, Kind: tenant.SeriesConflicts, Reason: "ha_pair", Value: float64(l.Missing),
				Example: fmt.Sprintf("only replica %q of %q sends %s", l.Replica, l.Cluster, l.Example),
			})
		}
	}
	return problems
}
