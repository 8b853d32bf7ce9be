package compactor

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
)

const (
	// swapAttempts is the maximum number of attempts of a manifest update whose outcome is unknown.
	// Retrying is far cheaper than producing the output again.
	swapAttempts = 6
	swapBackoff  = time.Second

	// sweptAfter is the age after which a compaction's output block must be checked for existence
	// before it is added to the manifest. The bucket cleanup deletes old blocks that no manifest
	// lists. The value includes a safety margin.
	sweptAfter = 12 * time.Hour
)

// swap applies a change to the tenant's manifest. It retries transient errors a limited number of
// times, and stops if the tenant is reassigned to another compactor. Retries are safe because applying
// a change is idempotent.
func (e *env) swap(ctx context.Context, tenantID string, change manifest.Change) error {
	return e.updateManifest(ctx, tenantID, func() error {
		err := e.checkOutputs(ctx, tenantID, change.Add)
		if err == nil {
			_, err = e.manifests.Swap(ctx, tenantID, change)
		}
		return err
	})
}

// updateManifest calls the idempotent function update with the retries that swap describes.
func (e *env) updateManifest(ctx context.Context, tenantID string, update func() error) error {
	for try := 0; ; try++ {
		if _, here := e.cluster.Owner(tenantID); !here {
			return errNotOwner
		}
		err := update()
		if err == nil || errkind.Of(err) != errkind.Unavailable || try+1 == swapAttempts {
			return err
		}
		if service.Wait(ctx, swapBackoff<<try) != nil {
			return err
		}
	}
}

// checkOutputs verifies that a compaction's output blocks are still in the bucket. It runs before they
// are added to the tenant's manifest.
//
// A periodic cleanup deletes old blocks that are not in the manifest. If the compaction was delayed
// for a long time, for example by a suspended machine, the cleanup may have deleted its outputs.
func (e *env) checkOutputs(ctx context.Context, tenantID string, outputs []manifest.Block) error {
	for i := range outputs {
		id := outputs[i].ULID
		// Recent blocks are safe from the cleanup.
		if e.now().Sub(ulid.Time(id.Time())) < sweptAfter {
			continue
		}
		_, err := e.bkt.Stat(ctx, block.Key(tenantID, id, block.MetaName))
		if errors.Is(err, bucket.ErrNotFound) {
			return fmt.Errorf("%w: the new block %s was deleted as unused before the compaction could finish",
				errStale, id)
		}
		if err != nil {
			return errkind.Wrap(errkind.Unavailable, err)
		}
	}
	return nil
}
