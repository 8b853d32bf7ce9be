package bucket

import (
	"cmp"
	"context"
	"errors"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
)

// clearDeletionMarks deletes the destination's deletion marks of each listed block that has none in the source.
// Otherwise, a server would remove a restored block again.
func (c *copier) clearDeletionMarks(ctx context.Context, tenantID string, jobs []job) error {
	marks := map[string]bool{}
	err := c.dst.List(ctx, tenantID+"/"+block.MarksFolder, true, func(o bucket.Object) error {
		marks[o.Key] = true
		return nil
	})
	if err != nil {
		return fromDestination(err)
	}
	for _, j := range jobs {
		first := block.Key(tenantID, j.id, block.DeletionMarkName)
		second := block.MarkKey(tenantID, j.id, block.DeletionMarkName)
		if _, hasFirst := j.dst[block.DeletionMarkName]; j.quarantined || !hasFirst && !marks[second] {
			continue
		}
		err := cmp.Or(bucket.ConfirmAbsent(ctx, c.src, first), bucket.ConfirmAbsent(ctx, c.src, second))
		if errors.Is(err, bucket.ErrUnconfirmed) {
			continue // The source also has a mark.
		}
		if err != nil {
			return err
		}
		if err := c.dst.Delete(ctx, first, second); err != nil {
			return fromDestination(err)
		}
	}
	return nil
}
