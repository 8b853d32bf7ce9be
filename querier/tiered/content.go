package tiered

import (
	"encoding/binary"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/querier/resultcache"
)

// HasWarnings reports whether the latest plan has warnings, for example about lost samples.
func (q *Querier) HasWarnings() bool { return len(q.tiers.warnings) > 0 }

// Cacheable reports whether Content accounts for all series that ingesters have returned so far.
// Any read can make it false, so call it after the last read. It may be called after Close.
func (q *Querier) Cacheable() bool {
	return q.cacheable && !slices.ContainsFunc(q.stable, func(s StableQuerier) bool { return !s.Cacheable() })
}

// maxIntervals are about two weeks: more are not worth their time.
const maxIntervals = 4096

// Content says what the plan's answer is made of, nil when that is too much. Blocks are known by their names: a merge of some can
// decide otherwise between unequal samples than one of all. What ingesters have is known by how often something was stored. Every
// write is acknowledged by an ingester of each read quorum: while all of one say what they said, there is nothing new. Beyond the
// retention there is nothing.
func (q *Querier) Content() resultcache.Content {
	from, parts := max(q.mint, q.tiers.retained), []resultcache.Part(nil)
	add := func(mint, maxt int64, id uint64) {
		parts = append(parts, resultcache.Part{Times: resultcache.Times{Mint: max(mint, from), Maxt: min(maxt, q.maxt)}, ID: id})
	}
	for i := range q.tiers.blocks {
		b := &q.tiers.blocks[i]
		// Deletions are forgotten when blocks have been through them.
		id := hash(binary.BigEndian.Uint64(b.ULID[:]), binary.BigEndian.Uint64(b.ULID[8:]), b.DeletedThrough)
		add(b.MinTime, min(b.MaxTime, q.tiers.storeMaxt), id)
	}
	if m := q.tiers.manifest; m != nil {
		for i := range m.Deletions {
			add(m.Deletions[i].MinTime, m.Deletions[i].MaxTime, hash(m.Deletions[i].ID, uint64(m.Deletions[i].CreatedAt)))
		}
	}
	last := ingesterapi.StoredInterval(q.maxt) // no clock says up to when there are samples: ingesters have others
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
