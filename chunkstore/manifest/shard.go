package manifest

import (
	"iter"
	"slices"
	"strconv"
	"strings"
)

const (
	// HashShardPrefix distinguishes a HashShard in Block.Shard from the shards of other products. Duramen
	// makes no assumption about the series in their shards.
	HashShardPrefix = "hash_"
	// MaxShards is the highest HashShard.Count.
	MaxShards = 1024
)

// HashShard is the set of series whose labels.StableHash modulo Count equals Index. Count is a power of two,
// so two shards are either disjoint, or one contains the other. A Count of 1 means all series.
type HashShard struct{ Index, Count int }

// ParseShard parses Block.Shard or Rollup.Shard. The empty string means all series. For the shard of another
// product, ParseShard returns all series and false.
func ParseShard(text string) (_ HashShard, ok bool) {
	all := HashShard{Count: 1}
	numbers, hashed := strings.CutPrefix(text, HashShardPrefix)
	if !hashed {
		return all, text == ""
	}

	first, second, _ := strings.Cut(numbers, "_of_")
	number, numberErr := strconv.Atoi(first)
	count, countErr := strconv.Atoi(second)
	validCount := countErr == nil && count > 1 && count <= MaxShards && count&(count-1) == 0
	if numberErr != nil || !validCount || number < 1 || number > count {
		return all, false
	}
	return HashShard{number - 1, count}, true
}

// String returns s in the format of Block.Shard, which counts from 1: "hash_1_of_4".
func (s HashShard) String() string {
	if s.Count <= 1 {
		return ""
	}
	return HashShardPrefix + strconv.Itoa(s.Index+1) + "_of_" + strconv.Itoa(s.Count)
}

// Has reports whether the series with the given labels.StableHash belongs to s.
func (s HashShard) Has(hash uint64) bool { return int(hash%MaxShards)%s.Count == s.Index }

// Contains reports whether all series of other belong to s.
func (s HashShard) Contains(other HashShard) bool {
	return s.Count <= other.Count && other.Index%s.Count == s.Index
}

// Overlapping yields the indexes of the shards out of count that have series in common with s, in ascending
// order. count must be a power of two.
func (s HashShard) Overlapping(count int) iter.Seq[int] {
	return func(yield func(int) bool) {
		for i := s.Index % count; i < count; i += s.Count {
			if !yield(i) {
				return
			}
		}
	}
}

// QueryShard returns a shard that contains all series of b as queries see them. External labels change the hash
// of a series, so a block with external labels can have series of any shard.
func (b *Block) QueryShard() HashShard {
	if len(b.Labels) > 0 {
		return HashShard{Count: 1}
	}
	s, _ := ParseShard(b.Shard)
	return s
}

// IsEmptyShard reports whether b is a HashShard without series. For other blocks, counts of 0 mean unknown.
func (b *Block) IsEmptyShard() bool {
	return strings.HasPrefix(b.Shard, HashShardPrefix) && b.Series+b.Chunks+b.Samples == 0
}

// shardsCover reports whether the given values of Block.Shard together contain all series of wanted.
func shardsCover(shards []string, wanted string) bool {
	if len(shards) == 0 {
		return false
	}
	if slices.Contains(shards, "") || slices.Contains(shards, wanted) {
		return true
	}

	var present [MaxShards]bool
	for _, text := range shards {
		if s, ok := ParseShard(text); ok {
			for i := range s.Overlapping(MaxShards) {
				present[i] = true
			}
		}
	}
	s, _ := ParseShard(wanted)
	for i := range s.Overlapping(MaxShards) {
		if !present[i] {
			return false
		}
	}
	return true
}

// ForeignShardCount returns N for a value of Block.Shard in Mimir's format "I_of_N". Otherwise it returns 0.
func ForeignShardCount(text string) int {
	first, second, _ := strings.Cut(text, "_of_")
	number, numberErr := strconv.Atoi(first)
	count, countErr := strconv.Atoi(second)
	if numberErr != nil || countErr != nil || number < 1 || number > count {
		return 0
	}
	return count
}

// CoversAllSeries reports whether the given values of Block.Shard include an unsharded block or a complete set of
// shards of any product. A result of false does not prove a loss, because other products omit empty shards.
func CoversAllSeries(shards []string) bool {
	present := map[int]int{} // The number of distinct shards, by shard count.
	shards = slices.Compact(slices.Sorted(slices.Values(shards)))
	for i, text := range shards {
		if count := ForeignShardCount(text); count > 0 {
			if present[count]++; present[count] == count {
				return true
			}
			shards[i] = HashShardPrefix + text // Another product may have compacted some of the hash shards.
		}
	}
	return shardsCover(shards, "")
}

func isForeignShard(text string) bool {
	_, ok := ParseShard(text)
	return !ok
}
