package haaudit

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const (
	// lossFraction is the fraction of missing series that is reported at once, even if their targets are stored.
	lossFraction = 0.25
	// lossTime is how long a single series must be missing. Healthy replicas differ briefly, for example
	// while a new configuration reaches one after the other.
	lossTime = 15 * time.Minute
	// maxInterval is the longest scrape interval that an audit allows for.
	maxInterval = time.Hour
)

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

	suspects := missing
	if witness.key != 0 {
		stillMissing, err := a.findMissing(ctx, s.tenant, []series{witness}, newestProbeOf)
		if err != nil {
			return nil, series{}, err
		}
		suspects = slices.Concat(stillMissing, missing)
	}
	next, lost, err := a.selectWitness(ctx, s.tenant, suspects)
	if err != nil {
		return nil, series{}, err
	}

	switch {
	case lost:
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

// selectWitness returns the missing series that is the best evidence of a loss, and whether that evidence is
// sufficient. It prefers the first series. The result is the zero value if all differences are expected.
func (a *Auditor) selectWitness(ctx context.Context, tenantID string, missing []series) (_ series, lost bool, _ error) {
	unexpected := slices.DeleteFunc(slices.Clone(missing), describesReplica)
	if len(unexpected) > 0 {
		if e := unexpected[0]; e.scrapes >= minScrapes && e.seenAt.Sub(e.added) >= lossTime {
			return e, true, nil
		}
	}

	scraped := slices.DeleteFunc(slices.Clone(missing), func(e series) bool {
		return !e.labels.Has(model.InstanceLabel)
	})
	clusterLabel := a.limits.For(tenantID).HAClusterLabel
	targets, err := a.findMissing(ctx, tenantID, scraped, func(e series) ingesterapi.Probe {
		p := newestProbeOf(e)
		p.Labels, p.Partial = e.labels.MatchLabels(true, clusterLabel, model.JobLabel, model.InstanceLabel), true
		return p
	})
	switch {
	case err != nil:
		return series{}, false, err
	case len(targets) > 0 && targets[0].scrapes >= minScrapes: // A brief target can end before the leader scrapes it.
		return targets[0], true, nil
	case len(unexpected) > 0:
		return unexpected[0], false, nil
	case len(targets) > 0:
		return targets[0], false, nil
	}
	return series{}, false, nil
}

// describesReplica reports whether a series is about the sender itself. Healthy replicas differ in such series.
func describesReplica(e series) bool {
	namespace, _, _ := strings.Cut(e.labels.Get(model.MetricNameLabel), "_")
	host := (&url.URL{Host: e.labels.Get(model.InstanceLabel)}).Hostname()
	return namespace == "ALERTS" || namespace == "prometheus" || host == "localhost" || net.ParseIP(host).IsLoopback()
}

// probeOf returns the probe for the first dropped sample of a series. The leader's last scrape can be a
// whole interval older.
func probeOf(e series) ingesterapi.Probe {
	margin, longest := tolerance.Milliseconds(), maxInterval.Milliseconds()
	lookback := min(max(cmp.Or(e.interval, longest), margin), longest)
	return ingesterapi.Probe{Labels: e.labels, MinTime: e.first - lookback, MaxTime: e.first + margin}
}

// newestProbeOf is like probeOf, for the newest dropped sample.
func newestProbeOf(e series) ingesterapi.Probe {
	e.first = e.last
	return probeOf(e)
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
