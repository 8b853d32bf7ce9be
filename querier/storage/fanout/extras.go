package fanout

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
)

// gatherCurrent fetches data that has no time range, such as metric metadata, from the ingesters in
// a quorum of zones. op names the operation in errors. Pass lightweight=true for a request that
// should be fast, so that it is also sent to another zone if the response is slow.
func gatherCurrent[T any](
	ctx context.Context, f *Fanout, tenantID, op string, lightweight bool,
	call func(context.Context, member) (T, error),
) (gathered[T], error) {
	// The request reads no samples, so it may use a zone with a gap.
	got, err := gatherWithRetry(ctx, f, request[T]{
		op: op, tenantID: tenantID, shardSize: f.shardSize(tenantID), caller: tiered.Caller{Began: time.Now()},
		degraded: true, lightweight: lightweight, call: call,
	})
	if err != nil {
		return got, fmt.Errorf("get %s of tenant %s from the ingesters: %w", op, tenantID, err)
	}
	return got, nil
}

// Exemplars implements api.Extras by merging the exemplars of a quorum of zones. Identical
// exemplars from different replicas are returned once.
func (f *Fanout) Exemplars(
	ctx context.Context, tenantID string, mint, maxt int64, matchers ...[]*labels.Matcher,
) ([]exemplar.QueryResult, error) {
	got, err := gatherCurrent(ctx, f, tenantID, "exemplars",
		false, func(ctx context.Context, m member) ([]exemplar.QueryResult, error) {
			return m.Exemplars(ctx, tenantID, mint, maxt, matchers...)
		})
	if err != nil {
		return nil, err
	}
	return mergeExemplars(slices.Concat(got.responses...)), nil
}

// mergeExemplars combines the results that belong to the same series. It sorts the series by
// labels, and sorts and deduplicates each series' exemplars by time.
func mergeExemplars(all []exemplar.QueryResult) []exemplar.QueryResult {
	slices.SortStableFunc(all, func(a, b exemplar.QueryResult) int {
		return labels.Compare(a.SeriesLabels, b.SeriesLabels)
	})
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

// Metadata implements api.Extras by merging the metric metadata of a quorum of zones. Ingesters do
// not report when they received an entry, so an entry that is the latest on any ingester comes
// first within its metric family.
func (f *Fanout) Metadata(ctx context.Context, tenantID, family string) ([]ingesterapi.Metadata, error) {
	got, err := gatherCurrent(ctx, f, tenantID, "metadata",
		true, func(ctx context.Context, m member) ([]ingesterapi.Metadata, error) {
			return m.Metadata(ctx, tenantID, family)
		})
	if err != nil {
		return nil, err
	}
	return mergeMetadata(got.responses), nil
}

// mergeMetadata merges and deduplicates metadata lists. Each list must be grouped by metric family,
// with the latest entry of a family first.
func mergeMetadata(lists [][]ingesterapi.Metadata) (all []ingesterapi.Metadata) {
	rank := map[ingesterapi.Metadata]int{} // lowest position within the family in any list; 0 is the latest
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

// topListFactor enlarges the top-N lists that HeadStats requests from each ingester: to return N
// entries, it requests N*topListFactor. The margin is needed because an entry of the overall top N
// may rank lower on an individual ingester.
const topListFactor = 3

// replicaWeight returns the factor that corrects a total, such as a series count, for replication.
// Adding up the ingesters' responses counts a series once per replica. Multiplying that sum by the
// factor counts each series once.
func (g gathered[T]) replicaWeight() float64 {
	return g.ring.ReplicaWeight(len(g.ring.ReadZones()), len(g.zones))
}

// HeadStats implements api.Extras by merging the TSDB head statistics of a quorum of zones. Each
// series is counted once.
//
// The numbers of label values and label pairs are lower bounds. They are the maximum over all
// ingesters, because ingesters may have the same values. The top lists are merged from the
// ingesters' top lists, so they miss an entry that is large overall but is in no ingester's list.
func (f *Fanout) HeadStats(ctx context.Context, tenantID string, limit int) (out ingesterapi.HeadStats, err error) {
	got, err := gatherCurrent(ctx, f, tenantID, "statistics",
		false, func(ctx context.Context, m member) (ingesterapi.HeadStats, error) {
			return m.HeadStats(ctx, tenantID, limit*topListFactor)
		})
	if err != nil {
		return out, err
	}

	var series, chunks float64
	var byMetric, byPair, values, bytes [][]ingesterapi.Count
	for _, s := range got.responses {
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

	weight := got.replicaWeight()
	out.Series, out.Chunks = uint64(math.Round(series*weight)), int64(math.Round(chunks*weight))
	add := func(a, b float64) float64 { return a + b*weight }
	maximum := func(a, b float64) float64 { return max(a, b) }
	out.SeriesByMetric, out.SeriesByPair = largest(limit, byMetric, add), largest(limit, byPair, add)
	out.ValuesByLabel, out.BytesByLabel = largest(limit, values, maximum), largest(limit, bytes, add)
	return out, nil
}

// largest merges several lists of named counts and returns the highest counts in descending order,
// at most limit of them. Counts with the same name are combined by the function add.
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

// UserStats returns a tenant's number of active series and its ingestion rates across the cluster.
// Replicated series and samples are counted once.
func (f *Fanout) UserStats(ctx context.Context, tenantID string) (out ingesterapi.UserStats, err error) {
	got, err := gatherCurrent(ctx, f, tenantID, "statistics",
		true, func(ctx context.Context, m member) (ingesterapi.UserStats, error) {
			return m.UserStats(ctx, tenantID)
		})
	if err != nil {
		return out, err
	}

	series := 0.0
	for _, s := range got.responses {
		series += float64(s.Series)
		out.SamplesPerSecond += s.SamplesPerSecond * got.replicaWeight()
		out.ResultsPerSecond += s.ResultsPerSecond * got.replicaWeight()
	}
	out.Series = uint64(math.Round(series * got.replicaWeight()))
	return out, nil
}
