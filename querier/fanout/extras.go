package fanout

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/ingesterapi"
)

// extra asks a quorum what belongs to no view and no time: a zone that lost a disk is complete for what is about now. brief is as
// in a request.
func extra[T any](
	ctx context.Context, f *Fanout, tenantID, what string, brief bool, ask func(context.Context, member) (T, error),
) (gathered[T], error) {
	got, err := gatherWithRetry(ctx, f, request[T]{what: what, mint: math.MaxInt64, brief: brief, ask: ask})
	if err != nil {
		return got, fmt.Errorf("%s of tenant %s: %w", what, tenantID, err)
	}
	return got, nil
}

// Exemplars implements api.Extras. Those of replicas that are equal count once.
func (f *Fanout) Exemplars(
	ctx context.Context, tenantID string, mint, maxt int64, matchers ...[]*labels.Matcher,
) ([]exemplar.QueryResult, error) {
	got, err := extra(ctx, f, tenantID, "exemplars", false, func(ctx context.Context, m member) ([]exemplar.QueryResult, error) {
		return m.Exemplars(ctx, tenantID, mint, maxt, matchers...)
	})
	if err != nil {
		return nil, err
	}
	return mergeExemplars(slices.Concat(got.answers...)), nil
}

// mergeExemplars returns the series by labels, each once, with its distinct exemplars in order of time.
func mergeExemplars(all []exemplar.QueryResult) []exemplar.QueryResult {
	slices.SortStableFunc(all, func(a, b exemplar.QueryResult) int { return labels.Compare(a.SeriesLabels, b.SeriesLabels) })
	out := []exemplar.QueryResult{}
	for _, r := range all {
		if n := len(out) - 1; n >= 0 && labels.Equal(out[n].SeriesLabels, r.SeriesLabels) {
			out[n].Exemplars = slices.Concat(out[n].Exemplars, r.Exemplars)
			continue
		}
		out = append(out, r)
	}
	compare := func(a, b exemplar.Exemplar) int {
		return cmp.Or(cmp.Compare(a.Ts, b.Ts), labels.Compare(a.Labels, b.Labels),
			cmp.Compare(math.Float64bits(a.Value), math.Float64bits(b.Value)))
	}
	for i := range out {
		es := slices.SortedStableFunc(slices.Values(out[i].Exemplars), compare)
		out[i].Exemplars = slices.CompactFunc(es, func(a, b exemplar.Exemplar) bool { return compare(a, b) == 0 })
	}
	return out
}

// Metadata implements api.Extras. Ingesters do not say when they were told: what is the latest for one of them comes first.
func (f *Fanout) Metadata(ctx context.Context, tenantID, family string) ([]ingesterapi.Metadata, error) {
	got, err := extra(ctx, f, tenantID, "metadata", true, func(ctx context.Context, m member) ([]ingesterapi.Metadata, error) {
		return m.Metadata(ctx, tenantID, family)
	})
	if err != nil {
		return nil, err
	}
	return mergeMetadata(got.answers), nil
}

// mergeMetadata merges lists that are by family, in each the latest first.
func mergeMetadata(lists [][]ingesterapi.Metadata) (all []ingesterapi.Metadata) {
	rank := map[ingesterapi.Metadata]int{} // the best place in a list of the family, from 0, which is the latest
	for _, list := range lists {
		place := 0
		for i, m := range list {
			if place++; i == 0 || list[i-1].Family != m.Family {
				place = 0
			}
			known, ok := rank[m]
			if !ok {
				all = append(all, m)
			}
			if !ok || place < known {
				rank[m] = place
			}
		}
	}
	slices.SortFunc(all, func(a, b ingesterapi.Metadata) int {
		return cmp.Or(cmp.Compare(a.Family, b.Family), cmp.Compare(rank[a], rank[b]),
			cmp.Compare(a.Type, b.Type), cmp.Compare(a.Help, b.Help), cmp.Compare(a.Unit, b.Unit))
	})
	return all
}

// listSlack is how much longer the lists are that ingesters are asked for: what is among the first of all need not be among
// the first of each.
const listSlack = 3

// share is what a number of all answers is multiplied by, so that a series counts once though its replicas lie in several zones.
func (g gathered[T]) share() float64 {
	return g.ring.ReplicaWeight(len(g.ring.ReadZones()), len(g.zones))
}

// HeadStats implements api.Extras. A series counts once. Numbers of values and of label pairs are those of the ingester that
// has most, since two may have the same: the truth is that or more. Lists are put together from those of the ingesters, so that
// what is large in all and in the list of none is missing.
func (f *Fanout) HeadStats(ctx context.Context, tenantID string, limit int) (out ingesterapi.HeadStats, err error) {
	got, err := extra(ctx, f, tenantID, "statistics", false, func(ctx context.Context, m member) (ingesterapi.HeadStats, error) {
		return m.HeadStats(ctx, tenantID, limit*listSlack)
	})
	if err != nil {
		return out, err
	}
	var series, chunks float64
	var byMetric, byPair, values, bytes [][]ingesterapi.Count
	for _, s := range got.answers {
		series, chunks = series+float64(s.Series), chunks+float64(s.Chunks)
		out.LabelPairs = max(out.LabelPairs, s.LabelPairs)
		if s.Series > 0 {
			if out.MinTime == 0 || s.MinTime < out.MinTime {
				out.MinTime = s.MinTime
			}
			out.MaxTime = max(out.MaxTime, s.MaxTime)
		}
		byMetric, byPair = append(byMetric, s.SeriesByMetric), append(byPair, s.SeriesByPair)
		values, bytes = append(values, s.ValuesByLabel), append(bytes, s.BytesByLabel)
	}
	share := got.share()
	out.Series, out.Chunks = uint64(math.Round(series*share)), int64(math.Round(chunks*share))
	add := func(a, b float64) float64 { return a + b*share }
	most := func(a, b float64) float64 { return max(a, b) }
	out.SeriesByMetric, out.SeriesByPair = largest(limit, byMetric, add), largest(limit, byPair, add)
	out.ValuesByLabel, out.BytesByLabel = largest(limit, values, most), largest(limit, bytes, add)
	return out, nil
}

// largest returns the limit largest counts of lists, in falling order.
func largest(limit int, lists [][]ingesterapi.Count, add func(a, b float64) float64) []ingesterapi.Count {
	byName := map[string]float64{}
	for _, c := range slices.Concat(lists...) {
		byName[c.Name] = add(byName[c.Name], float64(c.Value))
	}
	all := make([]ingesterapi.Count, 0, len(byName))
	for name, n := range byName {
		all = append(all, ingesterapi.Count{Name: name, Value: uint64(math.Round(n))})
	}
	slices.SortFunc(all, func(a, b ingesterapi.Count) int {
		return cmp.Or(cmp.Compare(b.Value, a.Value), cmp.Compare(a.Name, b.Name))
	})
	return all[:min(limit, len(all))]
}

// UserStats says how much a tenant writes to the cluster. Series and samples count once, as in HeadStats.
func (f *Fanout) UserStats(ctx context.Context, tenantID string) (out ingesterapi.UserStats, err error) {
	got, err := extra(ctx, f, tenantID, "statistics", true, func(ctx context.Context, m member) (ingesterapi.UserStats, error) {
		return m.UserStats(ctx, tenantID)
	})
	if err != nil {
		return out, err
	}
	series := 0.0
	for _, s := range got.answers {
		series, out.SamplesPerSecond = series+float64(s.Series), out.SamplesPerSecond+s.SamplesPerSecond*got.share()
		out.ResultsPerSecond += s.ResultsPerSecond * got.share()
	}
	out.Series = uint64(math.Round(series * got.share()))
	return out, nil
}
