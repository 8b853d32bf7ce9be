package distributor

import (
	"fmt"
	"time"

	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/internal/ingesterapi"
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
// omitted. Problems does not report it, because no sample is lost and Java clients cause it with every request.
const WarningResourceTooLarge = "resource_too_large"

// Problems reports the selected tenants whose distinct series are merged or deduplicated, or whose
// recent writes were accepted with a warning.
func (d *Distributor) Problems(selected tenant.Selection) (problems []tenant.Problem) {
	for _, t := range d.tenants.All() {
		if !selected.Has(t.id) {
			continue
		}
		add := func(kind tenant.ProblemKind, reason string, n int, example string) {
			problems = append(problems, tenant.Problem{
				Tenant: t.id, Kind: kind, Reason: reason, Value: float64(n), Example: example,
			})
		}
		for key, value := range t.warnings.Range {
			reason, hits := key.(string), value.(*limitHits)
			kind, window := classifyWarning(reason)
			if reason != WarningResourceTooLarge && hits.recent(d.now(), window) {
				example, _ := hits.example.Load().(string)
				add(kind, reason, 1, example)
			}
		}
		if d.opts.HAAuditor != nil {
			for _, l := range d.opts.HAAuditor.Losses(t.id) {
				add(tenant.SeriesConflicts, "ha_pair", l.Missing,
					fmt.Sprintf("only replica %q of %q sends %s", l.Replica, l.Cluster, l.Example))
			}
		}
	}
	return problems
}

// classifyWarning returns the problem that a warning about a write causes, and how long the problem lasts.
func classifyWarning(reason string) (tenant.ProblemKind, time.Duration) {
	switch reason {
	case ingesterapi.WarningMergedStreams:
		return tenant.SeriesConflicts, mergeWindow
	case ingesterapi.WarningUnverifiedRetry:
		return tenant.WriteWarnings, retryWindow
	}
	return tenant.WriteWarnings, warningWindow
}
