package fanout

import (
	"context"
	"maps"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// Cardinality implements api.Extras by merging the label cardinalities of a quorum of zones. Each
// series and each label value is counted once, even if several ingesters have it.
func (f *Fanout) Cardinality(
	ctx context.Context, tenantID string, names []string, limit int, matchers ...*labels.Matcher,
) (
	out ingesterapi.Cardinality, err error,
) {
	got, err := gatherCurrent(ctx, f, tenantID, "cardinality",
		false, func(ctx context.Context, m member) (ingesterapi.Cardinality, error) {
			return m.Cardinality(ctx, tenantID, names, limit, matchers...)
		})
	if err != nil {
		return out, err
	}

	series := 0.0
	byName := map[string][]ingesterapi.LabelCardinality{}
	for _, response := range got.responses {
		series += float64(response.Series)
		for _, l := range response.Labels {
			byName[l.Name] = append(byName[l.Name], l)
		}
	}
	weight := got.replicaWeight()
	out.Series = uint64(math.Round(series * weight))
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		out.Labels = append(out.Labels, mergeLabel(byName[name], weight))
	}
	return out, nil
}

// mergeLabel merges the ingesters' counts for one label name. Series counts are multiplied by
// weight to correct for replication.
func mergeLabel(parts []ingesterapi.LabelCardinality, weight float64) ingesterapi.LabelCardinality {
	merged := ingesterapi.LabelCardinality{Name: parts[0].Name}
	merged.ValueCount, merged.Approximate = countDistinct(parts)

	series, byValue := 0.0, map[string]float64{}
	for _, part := range parts {
		series += float64(part.Series)
		for _, v := range part.Values {
			byValue[v.Name] += float64(v.Value)
		}
	}

	listed := uint64(0)
	for value, n := range byValue {
		count := uint64(max(1, math.Round(n*weight)))
		merged.Values = append(merged.Values, ingesterapi.Count{Name: value, Value: count})
		listed += count
	}
	if merged.Series = listed; merged.Approximate {
		merged.Series = uint64(math.Round(series * weight))
	}
	return merged
}

// countDistinct returns the number of distinct values of one label across all ingesters, based on
// the value hashes that they returned.
//
// If an ingester returned only its k smallest hashes, the result is an estimate with a standard
// error of 1/sqrt(k). Hashes are uniformly distributed, so the function counts them in the part of
// the hash range that all lists cover, and scales the count to the whole range.
func countDistinct(parts []ingesterapi.LabelCardinality) (count uint64, approximate bool) {
	var hashes []uint64
	cutoff, atLeast := uint64(math.MaxUint64), uint64(0)
	for _, part := range parts {
		hashes = append(hashes, part.Hashes...)
		atLeast = max(atLeast, part.ValueCount)
		if n := uint64(len(part.Hashes)); n > 0 && n < part.ValueCount {
			cutoff, approximate = min(cutoff, slices.Max(part.Hashes)), true
		}
	}

	hashes = slices.DeleteFunc(hashes, func(hash uint64) bool { return hash > cutoff })
	slices.Sort(hashes)
	count = uint64(len(slices.Compact(hashes)))
	if approximate {
		count = max(atLeast, uint64(float64(count)*math.MaxUint64/float64(cutoff)))
	}
	return count, approximate
}
