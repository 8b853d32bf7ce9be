package compactor

import (
	"context"
	"errors"
	"slices"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

// discardRejected deletes the output of a job that erased samples, if swapErr proves that the change was
// not applied. The deletion or retention rule may have been withdrawn, so the output must never replace
// its inputs. The bucket cleanup deletes all other unused outputs after a day.
func (r *runner) discardRejected(ctx context.Context, tenantID string, change manifest.Change, swapErr error) {
	rejected := errors.Is(swapErr, errStale) || errors.Is(swapErr, manifest.ErrConflict)
	if !rejected || change.NothingErased || len(change.Add) == 0 {
		return
	}

	m, err := r.manifests.Refresh(ctx, tenantID)
	unlisted := func(id ulid.ULID) bool {
		_, listed := m.Find(id)
		return !listed
	}
	for i := 0; i < len(change.Add) && err == nil; i++ {
		// The manifest may have been rebuilt during the job, and the output may now be the only copy.
		if output := change.Add[i].ULID; unlisted(output) && !slices.ContainsFunc(change.Replace, unlisted) {
			err = block.Delete(ctx, r.bkt, tenantID, output)
		}
	}
	if err != nil {
		r.log.Warn("deleting a rejected compaction output failed", "tenant", tenantID, "block", change.Add[0].ULID,
			"err", err)
	}
}
