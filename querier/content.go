package querier

import (
	"context"
	"encoding/binary"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/querier/resultcache"
)

// seen is what the plans of a range query have seen. It is for the goroutine that uses the queriers.
type seen struct {
	content resultcache.Content // of the first plan, nil before it
	changed []resultcache.Times // where a later one saw another
	doubt   bool                // something may be missing, or is not what the plan says
	used    resultcache.Use     // by all evaluations, with those that were begun again
}

// evaluate has a query carried out, and notes what the engine has used.
func (s *seen) evaluate(ctx context.Context, q promql.Query) *promql.Result {
	result := q.Exec(ctx)
	s.used.Samples += q.Stats().Samples.PeakSamples
	return result
}

// KeepsResult is for Recent: a query's result is kept, and holds while those ingesters have nothing new whom its plan has asked.
func KeepsResult(ctx context.Context) bool { return fromContext[seen](ctx) != nil }

// KeepNoResult is for Recent: nobody knows whether an answer has all that its plan has counted. It came from other ingesters, samples
// may be missing, or an ingester does not count what it stores.
func KeepNoResult(ctx context.Context) {
	if s := fromContext[seen](ctx); s != nil {
		s.doubt = true
	}
}

// note notes what a plan has seen.
func (s *seen) note(t *tiered) {
	if s == nil {
		return
	}
	t.seen = s
	content := t.content()
	s.doubt = s.doubt || len(t.tiers.warnings) > 0 || content == nil
	if s.content == nil {
		s.content = content
		return
	}
	s.changed = append(s.changed, s.content.Changed(content, resultcache.Times{Mint: t.mint, Maxt: t.maxt})...)
}

// maxIntervals are about two weeks: more are not worth their time.
const maxIntervals = 4096

// content says what the plan's answer is made of, nil when that is too much. Blocks are known by their names: a merge of some can
// decide otherwise between unequal samples than one of all. What ingesters have is known by how often something was stored. Every
// write is acknowledged by an ingester of each read quorum: while all of one say what they said, there is nothing new. Beyond the
// retention there is nothing.
func (t *tiered) content() resultcache.Content {
	from, parts := max(t.mint, t.tiers.retained), []resultcache.Part(nil)
	add := func(mint, maxt int64, id uint64) {
		parts = append(parts, resultcache.Part{Times: resultcache.Times{Mint: max(mint, from), Maxt: min(maxt, t.maxt)}, ID: id})
	}
	for i := range t.tiers.blocks {
		b := &t.tiers.blocks[i]
		// Deletions are forgotten when blocks have been through them.
		id := hash(binary.BigEndian.Uint64(b.ULID[:]), binary.BigEndian.Uint64(b.ULID[8:]), b.DeletedThrough)
		add(b.MinTime, min(b.MaxTime, t.tiers.storeMaxt), id)
	}
	if m := t.tiers.manifest; m != nil {
		for i := range m.Deletions {
			add(m.Deletions[i].MinTime, m.Deletions[i].MaxTime, hash(m.Deletions[i].ID, uint64(m.Deletions[i].CreatedAt)))
		}
	}
	last := ingesterapi.StoredInterval(t.maxt) // no clock says up to when there are samples: ingesters have others
	stored := map[int64]uint64{}
	for _, s := range t.tiers.stored {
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
