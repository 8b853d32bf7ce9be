package distributor

import (
	"fmt"
	"time"

	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/tenant"
)

// describeClient records the sender and the lag of a decoded request in w, which may be nil. It must
// run before validation, which removes samples. For a current request, it takes constant time.
func (r *request) describeClient(w *clients.Write) {
	floats := r.Batch.Floats
	if w == nil || len(floats)+len(r.Batch.Histograms) == 0 {
		return
	}

	now := r.d.now()
	if len(floats) == 0 || now.Sub(time.UnixMilli(floats[len(floats)-1].T)).Abs() > time.Minute {
		w.Lag = now.Sub(time.UnixMilli(r.newestTimestamp()))
	} else {
		w.Lag = now.Sub(time.UnixMilli(floats[len(floats)-1].T))
	}

	// Some exporters have their own label "cluster". Several series distinguish it from an external label.
	name := r.limits.HAClusterLabel
	for _, i := range [...]int{0, len(r.Labels) / 2, len(r.Labels) - 1} {
		ls, err := r.parseLabels(r.Labels[i])
		if err != nil {
			continue // Validation reports the error.
		}
		cluster := ""
		for _, l := range ls {
			if l.Name == name {
				cluster = l.Value
			}
		}
		w.AddCluster(cluster)
	}
}

// describeResult records the outcome of a request in w, which may be nil.
func describeResult(w *clients.Write, result *WriteResult, err error) {
	if w == nil || err != nil {
		return
	}
	w.Processed = true
	w.Samples = result.Sent.Samples() - result.Deduplicated.Samples() - result.Dropped.Samples()
	w.Dropped = result.Dropped.Samples() == result.Sent.Samples()
	for _, f := range result.Rejected {
		if f.Samples > 0 {
			failure := clients.Failure{Reason: string(f.Reason), Samples: f.Samples, Example: f.Example}
			w.Failures = append(w.Failures, failure)
		}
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
