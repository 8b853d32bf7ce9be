package compactor

import (
	"context"
	"errors"
	"slices"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
)

// archiveSources removes the long source lists of old blocks from the manifest. It returns the latest
// known manifest, even on error.
func (s *scanner) archiveSources(ctx context.Context, m *manifest.Manifest) (*manifest.Manifest, error) {
	if m.Deleting() {
		return m, nil
	}
	mismatched, err := s.manifests.ArchiveSources(ctx, m)
	if len(mismatched) > 0 {
		s.log.Warn("meta.json of old blocks is missing or differs from the manifest; run duramenctl repair",
			"tenant", m.Tenant, "blocks", len(mismatched), "first", mismatched[0])
	}
	return s.known(m), err
}

// loadSources fills in the archived sources of a job's inputs, which the output must inherit. It also
// reads the other lists that the swap needs, so that a corrupt meta.json is repaired before the merge.
func (r *runner) loadSources(ctx context.Context, m *manifest.Manifest, job *plan.Job) error {
	loaded, err := m.WithSources(ctx, r.bkt, func(b *manifest.Block) bool {
		return slices.ContainsFunc(job.Inputs, func(in manifest.Block) bool { return b.MayShareSources(&in) })
	})
	if unreadable, ok := errors.AsType[*manifest.SourcesError](err); ok {
		return &merge.CorruptInput{ULID: unreadable.Block, File: block.MetaName, Offset: -1, Err: err}
	}
	for i := range job.Inputs {
		if b, listed := loaded.Find(job.Inputs[i].ULID); listed {
			job.Inputs[i].Sources = b.Sources
		}
	}
	return err
}
