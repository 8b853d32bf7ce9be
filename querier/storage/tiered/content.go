package tiered

import (
	"encoding/binary"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/resultcache"
)

// HasWarnings reports whether the query has warnings about its data sources, for example that
// samples in its time range were lost.
func (q *Querier) HasWarnings() bool { return len(q.tiers.warnings) > 0 }

// Cacheable reports whether the query's result may be cached. A result is cacheable only if a later
// query can detect whether the ingesters' data has changed since (see Querier.Content).
//
// Call Cacheable after the last read, because any read can make the query uncacheable. Calling it
// after Close is allowed.
func (q *Querier) Cacheable() bool {
	return q.cacheable && !q.diverged &&
		!slices.ContainsFunc(q.stable, func(s StableQuerier) bool { return !s.Cacheable() })
}

// maxIntervals is the longest time range of ingester data that a cacheable query may read, as a
// number of fixed intervals (about two weeks in total). The result cache detects outdated results
// by comparing the ingesters' write counts for each interval. For longer ranges, this costs more
// than the cache saves.
const maxIntervals = 4096

// Content returns fingerprints of the data that the query reads, one per time range. If a
// fingerprint has changed since a result was cached, that time range must be evaluated again. Times
// outside the retention period have no fingerprint. Content returns nil if the ingesters' data
// spans too many time ranges (more than maxIntervals).
func (q *Querier) Content() resultcache.Content {
	from, parts := max(q.mint, q.tiers.retentionStart), []resultcache.Part(nil)
	add := func(mint, maxt int64, id uint64) {
		mint, maxt = widen(mint, maxt, q.tiers.margin())
		parts = append(parts,
			resultcache.Part{Times: resultcache.Times{Mint: max(mint, from), Maxt: min(maxt, q.maxt)}, ID: id})
	}

	if len(q.tiers.replicas) > 0 {
		add(from, q.maxt, replicaLabelsID(q.tiers.classes))
	}

	// Blocks are identified by their ULIDs, so a compaction changes the fingerprint. This is
	// necessary because compacting some blocks can resolve conflicting samples differently than
	// merging all of them at query time.
	for i := range q.tiers.blocks {
		b := &q.tiers.blocks[i]
		// Include DeletedThrough, because the manifest drops a deletion after it was applied to all
		// blocks.
		id := hash(binary.BigEndian.Uint64(b.ULID[:]), binary.BigEndian.Uint64(b.ULID[8:]), b.DeletedThrough)
		add(b.MinTime, min(b.MaxTime, q.tiers.storeMaxt), id)
	}

	if m := q.tiers.manifest; m != nil {
		for i := range m.Deletions {
			add(m.Deletions[i].MinTime, m.Deletions[i].MaxTime,
				hash(m.Deletions[i].ID, uint64(m.Deletions[i].CreatedAt)))
		}
	}

	// The ID of a stage does not depend on the time, so a moving border invalidates only the times that
	// it has passed.
	for border, stage := range q.tiers.deletions.Stages() {
		add(from, border-1, stage.ID)
	}

	// Do not stop at the current time, because the clocks of ingesters may be ahead.
	_, maxt := widen(q.mint, q.maxt, q.tiers.margin())
	last := ingesterapi.StoredInterval(maxt)
	// Ingester data is identified by the number of writes per time interval. Every read quorum
	// contains an ingester that acknowledged each write, so there is no new sample if all counts of
	// one quorum are unchanged.
	stored := map[int64]uint64{}
	for _, s := range q.tiers.stored {
		if last-s.From >= maxIntervals {
			return nil
		}
		for n := s.From; n <= last && len(s.Counts) > 0; n++ {
			stored[n] += hash(s.Life, uint64(s.Counts[(n-s.From)%int64(len(s.Counts))]))
		}
	}
	for n, id := range stored {
		add(ingesterapi.StoredFrom(n), ingesterapi.StoredFrom(n+1)-1, id)
	}
	return resultcache.NewContent(parts)
}

func hash(numbers ...uint64) uint64 {
	b := make([]byte, 0, 32)
	for _, n := range numbers {
		b = binary.LittleEndian.AppendUint64(b, n)
	}
	return xxhash.Sum64(b)
}
