package haaudit

import (
	"context"
	"fmt"
	"slices"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

// lossFraction is the fraction of missing series that is reported even if their targets are stored. Healthy
// replicas differ in a few series, such as their own metrics and alerts.
const lossFraction = 0.25

// compare looks for the sample and the witness in the ingesters. It returns the finding, which is nil for a
// healthy pair, and the next witness.
func (a *Auditor) compare(
	ctx context.Context, s *Standby, sample []series, witness series,
) (*hapair.Loss, series, error) {
	missing, err := a.findMissing(ctx, s.tenant, sample, probeOf)
	if err != nil {
		return nil, series{}, err
	}
	loss := &hapair.Loss{
		Cluster: s.source.Cluster, Replica: s.source.Replica, Checked: len(sample), Missing: len(missing),
	}

	witness.first = witness.last
	suspects := slices.DeleteFunc(append([]series{witness}, missing...), func(e series) bool {
		return !e.labels.Has(model.InstanceLabel)
	})
	clusterLabel, _ := a.limits.HALabels(s.tenant)
	targets, err := a.findMissing(ctx, s.tenant, suspects, func(e series) ingesterapi.Probe {
		p := probeOf(e)
		p.Labels, p.Partial = e.labels.MatchLabels(true, clusterLabel, model.JobLabel, model.InstanceLabel), true
		return p
	})
	if err != nil {
		return nil, series{}, err
	}

	var next series
	if len(targets) > 0 {
		next = targets[0]
	}
	switch {
	case next.scrapes >= minScrapes: // A short-lived target can end before the leader scrapes it.
		loss.Example = fmt.Sprintf("%.300s", next.labels)
	case len(missing) > 0 && float64(len(missing)) >= lossFraction*float64(len(sample)):
		loss.Example = fmt.Sprintf("%.300s", missing[0].labels)
	default:
		return nil, next, nil
	}
	if witness.key != 0 && next.key == witness.key {
		loss.Checked++
		loss.Missing++
	}
	return loss, next, nil
}

func probeOf(e series) ingesterapi.Probe {
	margin := tolerance.Milliseconds()
	return ingesterapi.Probe{Labels: e.labels, MinTime: e.first - margin, MaxTime: e.first + margin}
}

// findMissing returns the series whose probes find no sample.
func (a *Auditor) findMissing(
	ctx context.Context, tenantID string, list []series, probe func(series) ingesterapi.Probe,
) (missing []series, _ error) {
	if len(list) == 0 {
		return nil, nil
	}
	probes := make([]ingesterapi.Probe, len(list))
	for i := range list {
		probes[i] = probe(list[i])
	}
	found, err := a.probe(ctx, tenantID, probes)
	if err != nil {
		return nil, err
	}
	for i := range list {
		if !found[i] {
			missing = append(missing, list[i])
		}
	}
	return missing, nil
}
