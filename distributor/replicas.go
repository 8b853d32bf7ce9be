package distributor

import (
	"math"
	"slices"
	"strings"

	"github.com/duramendb/duramen/distributor/hapair"
)

const (
	// firstParsedSource is the lowest value in replicaIndex.sources that is not a number from the cache.
	firstParsedSource = math.MaxUint16 + 1
	// batchBytes estimates the memory of a hapair.Batch and its map entries, excluding the names.
	batchBytes = 1 << 10
)

// replicaIndex assigns the series of a request to the HA replicas that sent them. A request can mix any
// number of replicas with series that have no HA labels.
type replicaIndex struct {
	// sources has one element per series, or none if no series has HA labels. An element is 0 for a
	// series without HA labels, a number from the cache's sourceTable, or firstParsedSource plus an
	// index into batches.
	sources []uint32
	// deferred lists the cached series of HA replicas that have no reference. Most come from a standby,
	// so their labels are built only if their samples are stored.
	deferred []int32

	batches  []hapair.Batch // one per replica
	bySource map[hapair.Source]int
	byNumber map[uint32]int
	// lastNumber and lastBatch cache the most recent result of batchOf.
	lastNumber uint32
	lastBatch  int
}

// reset clears s and keeps its memory.
func (s *replicaIndex) reset() {
	for i := range s.batches {
		s.batches[i].Source = hapair.Source{}
	}
	clear(s.bySource)
	clear(s.byNumber)
	*s = replicaIndex{
		sources: s.sources[:0], deferred: s.deferred[:0], batches: s.batches[:0],
		bySource: s.bySource, byNumber: s.byNumber,
	}
}

// setSource records the source of series i in a request of n series. It is on the hot path.
func (s *replicaIndex) setSource(i, n int, source uint32) {
	if len(s.sources) == 0 {
		s.sources = append(s.sources, make([]uint32, n)...)
	}
	s.sources[i] = source
}

// addBatch returns the index of the batch for a source, and adds the batch if necessary.
func (s *replicaIndex) addBatch(source hapair.Source) int {
	if at, ok := s.bySource[source]; ok {
		return at
	}
	if s.bySource == nil {
		s.bySource, s.byNumber = map[hapair.Source]int{}, map[uint32]int{}
	}
	at := len(s.batches)
	s.batches = slices.Grow(s.batches, 1)[:at+1]
	s.batches[at].Reset(source, math.MaxInt64, math.MinInt64)
	s.bySource[source] = at
	return at
}

// batchOf returns the batch of series i, or nil if the series has no HA labels. The result is valid
// until the next batch is added.
func (r *resolver) batchOf(i int) *hapair.Batch {
	s := &r.replicas
	if len(s.sources) == 0 || s.sources[i] == 0 {
		return nil
	}
	number := s.sources[i]
	if number >= firstParsedSource {
		return &s.batches[number-firstParsedSource]
	}
	if number != s.lastNumber {
		at, ok := s.byNumber[number]
		if !ok {
			at = s.addBatch(r.cache.sources.get(uint16(number)))
			s.byNumber[number] = at
		}
		s.lastNumber, s.lastBatch = number, at
	}
	return &s.batches[s.lastBatch]
}

// noteParsedSource records the source that was found in the labels of series i.
func (r *resolver) noteParsedSource(i int, source hapair.Source) error {
	if r.batchOf(i) != nil {
		return nil // The source is known from the cache.
	}
	at, ok := r.replicas.bySource[source]
	if !ok {
		if err := r.Charge(batchBytes + len(source.Cluster) + len(source.Replica)); err != nil {
			return err
		}
		// The names point into the request body, but caches retain them.
		source.Cluster, source.Replica = strings.Clone(source.Cluster), strings.Clone(source.Replica)
		at = r.replicas.addBatch(source)
	}
	r.replicas.setSource(i, len(r.keys), firstParsedSource+uint32(at))
	return nil
}

// cacheSeries adds series i to c, together with its HA replica. See cache.put for ref and tag.
func (r *resolver) cacheSeries(c *cache, i int, ref uint64, tag uint32) {
	var source uint16
	if b := r.batchOf(i); b != nil {
		// Without its source, a cached series would bypass deduplication.
		if source = c.sources.add(b.Source, c.bytes); source == 0 {
			return
		}
	}
	c.putWithSource(r.keys[i], ref, tag, r.minute, source)
}

// buildDeferred builds the labels of the deferred series that deduplication has not dropped.
func (r *resolver) buildDeferred() error {
	cached := len(r.uncached)
	for _, i := range r.replicas.deferred {
		if r.dispositions[i] != dropped {
			r.uncached = append(r.uncached, i)
		}
	}
	r.d.metrics.hits.Add(float64(len(r.replicas.deferred) - len(r.uncached[cached:])))
	return r.buildSeries(r.uncached[cached:])
}
