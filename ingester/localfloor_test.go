package ingester

import (
	"math"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

func (f *fixture) localFloor(tenantID string, blocks ...manifest.Block) int64 {
	f.t.Helper()
	floor, err := f.LocalFloor(f.t.Context(), &manifest.Manifest{Tenant: tenantID, Version: 1, Blocks: blocks})
	require.NoError(f.t, err)
	return floor
}

// uploadSample advances the clock, and uploads a block with one sample.
func (f *fixture) uploadSample(after time.Duration) ulid.ULID {
	f.clock.advance(after)
	f.push(new(batch).floats(named("m"), 1, ms(f.clock.now())))
	return f.flush(true).Blocks[0]
}

func TestLocalFloorCoversBlocksOfOtherDisks(t *testing.T) {
	f := newFixture(t)
	own, foreign, created := f.uploadSample(0), ulid.Make(), ms(testStart)
	block := func(end int64, sources ...ulid.ULID) manifest.Block {
		return manifest.Block{ULID: ulid.Make(), MaxTime: created + end, Sources: sources}
	}

	require.Equal(t, created, f.localFloor("a", block(-1, foreign), block(9, own)))
	require.Equal(t, created+5, f.localFloor("a", block(5, foreign), block(3, foreign), block(9, own)))
	require.Equal(t, created+9, f.localFloor("a", block(9, own, foreign)), "a compaction hides no source")
	require.Equal(t, created+9, f.localFloor("a", block(9)), "the sources are archived")
	require.Equal(t, created+9, f.localFloor("unknown", block(9, foreign)))
	require.EqualValues(t, math.MinInt64, f.localFloor("unknown"))
}

// After its clock was set back, an ingester flushes samples that are hours later than the time in the block's ID.
func TestLocalFloorCoversSamplesAfterCreationOfBlock(t *testing.T) {
	f := newFixture(t)
	f.uploadSample(0)
	id := ulid.MustNewDefault(testStart)
	flushed := manifest.Block{ULID: id, MaxTime: ms(testStart.Add(3 * time.Hour)), Sources: []ulid.ULID{id}}
	require.Equal(t, flushed.MaxTime, f.localFloor("a", flushed))
}

// A compacted block can have sources that the ingester has deleted. Queries of its recent samples must still
// work without the bucket.
func TestLocalFloorIgnoresDeletedLocalBlocks(t *testing.T) {
	f := newFixture(t)
	old, recent := f.uploadSample(0), f.uploadSample(10*time.Hour)
	compacted := manifest.Block{ULID: ulid.Make(), MaxTime: ms(f.clock.now()) + 1, Sources: []ulid.ULID{old, recent}}
	f.uploadSample(3 * time.Hour) // The head compaction also deletes expired blocks.

	for range 2 {
		require.Equal(t, ms(testStart)+1, f.localFloor("a", compacted))
		require.Len(t, f.openInstance().db.Blocks(), 2)
		f.restart()
	}
}
