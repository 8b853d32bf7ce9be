package merge

import (
	"context"
	"errors"
	"fmt"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

var errScanStopped = errors.New("scan stopped")

// Scan calls visit for each series of a block, until visit returns false. It reads only the index.
// progress may be nil. The errors are those of Run.
//
// The labels include the block's external labels. chunkBytes is the distance to the chunks of the next
// series, which is the size of the chunks if they are stored in series order.
func Scan(
	ctx context.Context, cfg Config, bkt bucket.Bucket, tenantID string, b manifest.Block, progress *Progress,
	visit func(lset labels.Labels, chunkBytes int64) bool,
) error {
	ctx, cancel := context.WithCancel(ctx)
	j := &run{ctx: ctx, cfg: cfg, bkt: bkt, tenant: tenantID, job: Job{Inputs: []manifest.Block{b}}, progress: progress}
	defer j.reading.Wait()
	defer cancel()

	if err := j.prepare(); err != nil {
		return err
	}
	if err := j.scan(j.inputs[0], visit); err != nil && !errors.Is(err, errScanStopped) {
		return fmt.Errorf("read the series of block %s: %w", b.ULID, j.confirmCorruption(err))
	}
	return nil
}

func (j *run) scan(in *input, visit func(labels.Labels, int64) bool) error {
	if err := j.openInput(in, maxIndexWindow, minWindow); err != nil {
		return err
	}
	symbols, err := mergeSymbols(j.inputs, j.cfg.MaxSymbolBytes)
	if err != nil {
		return err
	}
	starts := []int64{0} // the position of each chunk segment, followed by their total size
	for i, f := range in.chunks.Files {
		starts = append(starts, starts[i]+f.Size)
	}

	m := &merger{inputs: j.inputs, symbols: symbols, external: in.Labels}
	previous, position := labels.EmptyLabels(), int64(0)
	err = m.walk(j.ctx, func([]*input) error {
		next := position
		if len(in.list) > 0 && in.list[0].Segment < len(starts) {
			next = max(next, starts[in.list[0].Segment-1]+in.list[0].Offset)
		}
		if !previous.IsEmpty() && !visit(previous, next-position) {
			return errScanStopped
		}
		previous, position = withExternal(m.labels(in.refs), m.external), next
		return nil
	})
	if err == nil && !previous.IsEmpty() {
		visit(previous, max(0, starts[len(starts)-1]-position))
	}
	return err
}
