package manifest

import (
	"fmt"
	"slices"

	"github.com/oklog/ulid/v2"
)

// shareSources replaces each repeated source list of a shard with a reference to its first block.
// It modifies the block entries of m.
func (m *Manifest) shareSources() {
	first := map[uint64]*Block{}
	for i := range m.Blocks {
		b := &m.Blocks[i]
		if b.Shard == "" || len(b.Sources) < 2 {
			continue
		}
		hash := hashSources(b.Sources)
		if other := first[hash]; other != nil && slices.Equal(other.Sources, b.Sources) {
			b.Sources, b.SourcesOf = nil, other.ULID
		} else {
			first[hash] = b
		}
	}
}

// resolveSharedSources reverses shareSources.
func (m *Manifest) resolveSharedSources() error {
	lists := map[ulid.ULID][]ulid.ULID{}
	for i := range m.Blocks {
		switch b := &m.Blocks[i]; {
		case b.SourcesOf != ulid.ULID{}:
			if b.Sources = lists[b.SourcesOf]; b.Sources == nil {
				return fmt.Errorf("block %s refers to the missing sources of block %s", b.ULID, b.SourcesOf)
			}
			b.SourcesOf = ulid.ULID{}
		case b.Shard != "" && len(b.Sources) > 0:
			lists[b.ULID] = b.Sources
		}
	}
	return nil
}
