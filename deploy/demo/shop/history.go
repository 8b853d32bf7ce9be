package shop

import (
	"iter"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
)

// The history has longer intervals than the recent samples, so that a year takes seconds to generate.
// The histogram has most of the series.
const historyInterval, histogramHistoryInterval = 2 * time.Minute, 10 * time.Minute

// History returns the Shop tenant's samples in [from, to), sorted by labels. The traffic has a weekly
// cycle and doubles in the year before the time "end". At that time, the values equal the values of
// Requests. The samples are valid until the next iteration.
func (d Scenario) History(from, to, end time.Time) iter.Seq2[labels.Labels, []prompb.Sample] {
	const year, week = 365 * 86400, 7 * 86400 / (2 * math.Pi)
	// Less traffic is simulated by a slower clock. A tick holds that clock's seconds since Begin.
	ticks := func(interval time.Duration) (all []prompb.Sample) {
		for at := from.Add(interval - 1).Truncate(interval); at.Before(to); at = at.Add(interval) {
			age := end.Sub(at).Seconds()
			slowAge := age - age*age/(4*year) + 0.08*week*(math.Cos(age/week)-1)
			all = append(all, prompb.Sample{Timestamp: at.UnixMilli(), Value: end.Sub(d.Begin).Seconds() - slowAge})
		}
		return all
	}

	return func(yield func(labels.Labels, []prompb.Sample) bool) {
		all := d.shopSeries()
		slices.SortFunc(all, func(a, b series) int { return labels.Compare(a.labels, b.labels) })
		frequent, rare := ticks(historyInterval), ticks(histogramHistoryInterval)
		var samples []prompb.Sample
		for _, s := range all {
			clock := frequent
			if strings.HasPrefix(s.labels.Get(labels.MetricName), "http_request_duration_seconds") {
				clock = rare
			}
			samples = append(samples[:0], clock...)
			for i := range samples {
				samples[i].Value = s.value(samples[i].Value)
			}
			if len(samples) > 0 && !yield(s.labels, samples) {
				return
			}
		}
	}
}
