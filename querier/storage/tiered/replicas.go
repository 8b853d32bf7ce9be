package tiered

import (
	"context"
	"maps"
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/querier/storage/gapfill"
	"github.com/duramendb/duramen/tenant"
)

// An imported block belongs to an HA replica if it has a replica label among its external labels. Queries remove
// that label, and use the replica only to fill the gaps of all other samples. They deduplicate at query time
// because the blocks must stay unchanged while Thanos uses them, and so that a wrong setting destroys no data.

// widen returns [mint, maxt], extended by margin at both ends.
func widen(mint, maxt, margin int64) (wideMint, wideMaxt int64) {
	return max(mint, math.MinInt64+margin) - margin, min(maxt, math.MaxInt64-margin) + margin
}

// replicaOf returns the replica labels of b.
func replicaOf(b *manifest.Block, classes tenant.BlockLabels) labels.Labels {
	if len(b.Labels) == 0 {
		return labels.EmptyLabels()
	}
	return labels.FromMap(b.Labels).MatchLabels(true, classes.Replica...).WithoutEmpty()
}

// includeReplicas extends p to [mint, maxt], removes the replica labels from p.blocks, and sets p.replicas.
// p.deletions must cover that range.
func (p *plan) includeReplicas(mint, maxt int64) {
	wide := makePlan(p.manifest, p.view.Cut, mint, maxt)
	p.blocks, p.storeMaxt = wide.blocks, wide.storeMaxt

	byReplica := map[string][]reader.Part{}
	for i := range p.blocks {
		b := &p.blocks[i]
		replica := replicaOf(b, p.classes)
		b.Labels = maps.Clone(b.Labels)
		replica.Range(func(l labels.Label) { delete(b.Labels, l.Name) })
		// The compactor erases series by their stored labels, so queries must hide the same series.
		part := reader.Part{Block: *b, Deletions: p.deletions.ForBlock(b).WithStoredLabels(replica)}
		if replica.IsEmpty() {
			p.unreplicated = append(p.unreplicated, part)
		} else {
			byReplica[replica.String()] = append(byReplica[replica.String()], part)
		}
	}

	for _, replica := range slices.Sorted(maps.Keys(byReplica)) {
		p.replicas = append(p.replicas, byReplica[replica])
	}
}

// hasReplicas reports whether a block of a replica can affect the samples in [mint, maxt].
func (p *plan) hasReplicas(mint, maxt int64) bool {
	if mint >= p.view.Cut {
		return false
	}
	mint, maxt = widen(mint, maxt, gapfill.Reach)
	for i := range p.manifest.Blocks {
		b := &p.manifest.Blocks[i]
		if b.Overlaps(mint, min(maxt, p.view.Cut-1)) && !replicaOf(b, p.classes).IsEmpty() {
			return true
		}
	}
	return false
}

// margin returns how far p reads beyond the time range of the query.
func (p *plan) margin() int64 {
	if len(p.replicas) == 0 {
		return 0
	}
	return gapfill.Reach
}

// replicaLabelsID identifies the setting that determines how replicas are deduplicated.
func replicaLabelsID(classes tenant.BlockLabels) (id uint64) {
	for _, name := range classes.Replica {
		id = hash(id, xxhash.Sum64String(name))
	}
	return id
}

// selectReplicas is like selectTiers for a plan with replicas. Samples without a replica label are preferred,
// because they include corrections and the samples that were deduplicated on ingestion.
func (q *Querier) selectReplicas(
	ctx context.Context, from tiers, wanted storage.SelectHints, matchers []*labels.Matcher,
) storage.ChunkSeriesSet {
	store, ok := from.store.(reader.PartReader)
	if !ok {
		return storage.ErrChunkSeriesSet(errkind.New(errkind.Internal, "the block store cannot read single replicas"))
	}
	mint, maxt := max(wanted.Start, q.mint), min(wanted.End, q.maxt)
	wanted.Start, wanted.End = widen(mint, maxt, from.margin())

	from.store = storage.NoopChunkedQuerier()
	if len(from.unreplicated) > 0 {
		from.store = store.WithParts(from.unreplicated)
	}
	sets := []storage.ChunkSeriesSet{q.selectTiers(ctx, from, true, wanted, matchers)}
	storeCtx := q.storeContext(ctx)
	for _, parts := range from.replicas {
		hints := wanted
		set := store.WithParts(parts).Select(storeCtx, true, &hints, slices.Clone(matchers)...)
		sets = append(sets, &trimmedSet{set, math.MinInt64, from.storeMaxt})
	}
	return gapfill.Sets(sets, mint, maxt, wanted.Limit)
}

// checkUndeclaredReplicas returns an error if a selector reads two blocks that may be replicas of each other. Such
// blocks overlap in time, have the same source labels, and contradict each other in another external label.
func (p *plan) checkUndeclaredReplicas(tenantID string, mint, maxt int64, matchers []*labels.Matcher) error {
	var bySource map[string][]*manifest.Block // the earlier blocks that can overlap the next block
	for i := range p.blocks {
		b := &p.blocks[i]
		excludes := func(m *labels.Matcher) bool { return b.Labels[m.Name] != "" && !m.Matches(b.Labels[m.Name]) }
		if len(b.Labels) == 0 || !b.Overlaps(mint, maxt) || slices.ContainsFunc(matchers, excludes) {
			continue
		}

		external := labels.FromMap(b.Labels).WithoutEmpty()
		source := external.MatchLabels(true, p.classes.Source...).String()
		ended := func(other *manifest.Block) bool { return other.MaxTime <= b.MinTime }
		overlapping := slices.DeleteFunc(bySource[source], ended)
		for _, other := range overlapping {
			if name := contradiction(external, other); name != "" {
				return errkind.New(errkind.Unprocessable,
					"tenant %s: the query could count samples twice, because blocks %s and %s overlap and differ in "+
						"the external label %q; if it identifies HA replicas, set limits.ha_replica_label to it or "+
						"add it to limits.block_replica_labels; otherwise, add it to limits.block_source_labels",
					tenantID, other.ULID, b.ULID, name)
			}
		}
		if bySource == nil {
			bySource = map[string][]*manifest.Block{}
		}
		bySource[source] = append(overlapping, b)
	}
	return nil
}

// contradiction returns the name of a label in external for which b has another value, or "" if there is none.
func contradiction(external labels.Labels, b *manifest.Block) (name string) {
	external.Range(func(l labels.Label) {
		if value := b.Labels[l.Name]; name == "" && value != "" && value != l.Value {
			name = l.Name
		}
	})
	return name
}
