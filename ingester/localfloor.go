package ingester

import (
	"context"
	"math"
	"slices"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

// LocalFloor returns the time, in Unix milliseconds, from which this ingester holds all samples of the blocks in m.
// Queries must read older samples from the bucket. It returns the same errors as ChunkQuerier.
//
// A single node needs this in addition to the floor in ingesterapi.Coverage, which covers only the history of the
// current disk. If the node returns to an earlier disk or a restored backup, only the manifest shows the uploads of
// the meantime. The result is of no use in a cluster, where other ingesters upload blocks too.
func (rd *reader) LocalFloor(ctx context.Context, m *manifest.Manifest) (int64, error) {
	if len(m.Blocks) == 0 {
		return math.MinInt64, nil
	}
	if err := rd.tenants.checkServing(); err != nil {
		return 0, err
	}
	inst, err := rd.tenants.acquireForRead(ctx, m.Tenant)
	if err != nil {
		return 0, err
	}
	if inst == nil {
		return raiseFloor(math.MinInt64, m.Blocks, func(ulid.ULID) bool { return true }), nil
	}
	defer inst.release()

	// A block is released before it is deleted, so a concurrent deletion cannot hide it from both checks.
	local := map[ulid.ULID]bool{}
	for _, b := range inst.db.Blocks() {
		local[b.Meta().ULID] = true
	}
	isForeign := func(source ulid.ULID) bool { return !local[source] && !inst.blocks.WasReleased(source) }
	return raiseFloor(inst.blocks.Deleted().Floor, m.Blocks, isForeign), nil
}

// raiseFloor raises floor to the end of each block that has a foreign source. Archived sources count as foreign,
// because a floor that is too high cannot make a result incomplete.
func raiseFloor(floor int64, blocks []manifest.Block, isForeign func(source ulid.ULID) bool) int64 {
	for n := range blocks {
		b := &blocks[n]
		if b.MaxTime > floor && (len(b.Sources) == 0 || slices.ContainsFunc(b.Sources, isForeign)) {
			floor = b.MaxTime
		}
	}
	return floor
}
