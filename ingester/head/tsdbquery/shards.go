package tsdbquery

import (
	"sync/atomic"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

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

// inShard reports whether a series belongs to the shard of the query. After an error, it sets s.err.
func (s *blockSeriesSet) inShard(ref storage.SeriesRef) bool {
	at := uint64(ref - s.hashes.first)
	if at/4 >= uint64(len(s.hashes.words)) {
		return s.fail(blockreader.ErrEnd)
	}
	word, shift := &s.hashes.words[at/4], at%4*8

	hash := word.Load() >> shift
	if hash&cachedShards == 0 {
		files := s.querier.files
		symbols, _, err := files.readSeries(s.symbols[:0], ref)
		if s.symbols = symbols; err != nil {
			return s.fail(err)
		}
		hash = uint32(labels.StableHash(files.buildLabels(symbols, &s.scratch))%cachedShards) | cachedShards
		word.Or(hash << shift)
	}
	return uint64(hash)&(s.shardCount-1) == s.shardIndex
}
