package tsdbquery

import (
	"sync/atomic"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/chunkstore/block/blockreader"
)

// cachedShards is the highest shard count that a hashCache supports. It is also the bit that marks a cached hash.
const cachedShards = 128

// hashCache holds the low 7 bits of labels.StableHash for the series of a block that sharded queries have matched.
// Without it, each shard of a query would decode the labels of all matching series.
//
// The cache has one byte for each possible series reference, which is 1/16 of the series section of the index.
// It is safe for concurrent use.
type hashCache struct {
	first storage.SeriesRef
	words []atomic.Uint32
}

// newHashCache returns a cache for the series between two offsets of the index.
func newHashCache(start, end uint64) *hashCache {
	return &hashCache{
		first: storage.SeriesRef(start / blockreader.SeriesAlign),
		words: make([]atomic.Uint32, (max(start, end)-start)/blockreader.SeriesAlign/4+1),
	}
}

// inShard returns the series of p that belong to a shard.
func (s *source) inShard(p index.Postings, shard, count uint64) index.Postings {
	if s.files == nil || cachedShards%count != 0 {
		sharded := s.ShardedPostings(p, shard, count)
		if err := p.Err(); err != nil { // Prometheus ignores it, and the cache would keep the incomplete result.
			return index.ErrPostings(err)
		}
		return sharded
	}
	var refs []storage.SeriesRef
	for hashes := s.files.hashes(); p.Next(); {
		hash, err := hashes.get(s, p.At())
		if err != nil {
			return index.ErrPostings(err)
		}
		if uint64(hash)&(count-1) == shard {
			refs = append(refs, p.At())
		}
	}
	if err := p.Err(); err != nil {
		return index.ErrPostings(err)
	}
	return index.NewListPostings(refs)
}

// get returns a number whose low 7 bits are those of the hash of a series.
func (c *hashCache) get(block *source, ref storage.SeriesRef) (uint32, error) {
	at := uint64(ref - c.first)
	if at/4 >= uint64(len(c.words)) {
		return 0, block.seriesError(ref, blockreader.ErrEnd)
	}
	word, shift := &c.words[at/4], at%4*8

	hash := word.Load() >> shift
	if hash&cachedShards == 0 {
		lset, err := block.labels(ref)
		if err != nil {
			return 0, err
		}
		hash = uint32(labels.StableHash(lset)%cachedShards) | cachedShards
		word.Or(hash << shift)
	}
	return hash, nil
}
