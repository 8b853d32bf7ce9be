package manifest

import (
	"context"
	"errors"
	"fmt"

	"github.com/oklog/ulid/v2"
)

// errSourcesNeeded is returned by an edit that must be repeated with sourceScope.pending loaded.
var errSourcesNeeded = errors.New("archived sources are not loaded")

// sourceScope provides an edit with the sources of the time ranges that it changes.
type sourceScope struct {
	touched []Block                   // the blocks that the edit adds, replaces or drops
	loaded  map[ulid.ULID][]ulid.ULID // archived sources, by block
	pending *Manifest                 // the last result of view that lacked sources
}

func (s *sourceScope) includes(b *Block) bool {
	for i := range s.touched {
		if b.MayShareSources(&s.touched[i]) {
			return true
		}
	}
	return false
}

// view returns a copy of m in which only the blocks in scope have sources. The cost of indexing it
// does not depend on the sources of other days. complete is false if archived sources are missing.
func (s *sourceScope) view(m *Manifest) (view *Manifest, complete bool) {
	view, complete = m.cloneBlocks(), true
	for i := range view.Blocks {
		switch b := &view.Blocks[i]; {
		case !s.includes(b):
			b.Sources = nil
		case b.SourcesUnloaded():
			if b.Sources = s.loaded[b.ULID]; b.Sources == nil {
				s.pending, complete = view, false
			}
		}
	}
	return view, complete
}

// editInScope calls submit until its edit has all sources that it needs. It reads them between the
// attempts, because edits run under the tenant's lock and must not access the bucket.
func (o *Owner) editInScope(ctx context.Context, s *sourceScope, submit func() error) error {
	for {
		if err := submit(); !errors.Is(err, errSourcesNeeded) {
			return err
		}
		m, err := s.pending.WithSources(ctx, o.bkt, s.includes)
		if err != nil {
			return fmt.Errorf("update the manifest of tenant %s: %w", m.Tenant, err)
		}
		s.loaded = map[ulid.ULID][]ulid.ULID{}
		for i := range m.Blocks {
			s.loaded[m.Blocks[i].ULID] = m.Blocks[i].Sources
		}
	}
}
