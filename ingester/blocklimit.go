package ingester

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

const (
	// backfillAge is the age from which a sample is subject to the limit on local blocks. Newer
	// samples are exempt, so that current data is still accepted while blocks accumulate during a
	// bucket outage. They cover only a few block ranges.
	backfillAge = 12 * time.Hour
	// descriptorsPerAllowedBlock gives one tenant a quarter of the open file limit, because a block
	// holds two file descriptors.
	descriptorsPerAllowedBlock = 8
	// minBlockLimit leaves room for a backfill next to the blocks of current data.
	minBlockLimit = 64
	// maxBlockLimit is enough for a year of samples. A block also holds two memory maps, and Linux
	// allows 65,530 per process by default.
	maxBlockLimit = 5000
	// blockLimitRetry is the interval at which the TSDB deletes expired blocks.
	blockLimitRetry = time.Minute
)

// errBlockLimit means that the old samples of a batch would create too many local blocks.
var errBlockLimit = errors.New("local block limit reached")

// blockLimit returns the number of local blocks that a tenant can reach by writing old samples.
func blockLimit() int {
	_, limit, err := fsutil.Descriptors()
	if err != nil {
		return maxBlockLimit // The operating system does not report descriptors.
	}
	return min(max(limit/descriptorsPerAllowedBlock, minBlockLimit), maxBlockLimit)
}

// backfillRanges tracks the block ranges for which the head has old samples. Each of these ranges
// will become a block. The ranges are not restored by a WAL replay, so a restart can admit up to
// one further limit of blocks.
type backfillRanges struct {
	// pending maps the end of each range to the value of compactions at its last write.
	pending map[int64]uint64
	// compactions is the number of head compactions that have started.
	compactions uint64
}

// admitBackfill returns an error that wraps errBlockLimit if the old samples of b would take the
// tenant over the limit on local blocks. Otherwise it reserves a block for each of their ranges.
// The limit applies before the append, because acknowledged samples must always be able to leave
// the head. The caller must hold appendMu.
func (inst *tsdbInstance) admitBackfill(b *ingesterapi.Batch) error {
	limit := inst.tenant.ing.blockLimit
	ranges := inst.oldRanges(b, limit+1)
	if len(ranges) == 0 {
		return nil
	}
	if len(ranges) > limit {
		return errkind.New(errkind.Invalid, "%w: the samples of the request fall into more than %d two-hour "+
			"blocks; send a shorter time range per request, or upload old data as blocks", errBlockLimit, limit)
	}

	// Check the total even if no range is new, because out-of-order samples create another block for
	// their range in every head compaction.
	total := len(inst.db.Blocks()) + len(inst.backfill.pending)
	for end := range ranges {
		if _, ok := inst.backfill.pending[end]; !ok {
			total++
		}
	}
	if total > limit {
		return unavailable(fmt.Errorf("%w: the old samples of the request would bring the tenant to %d blocks on "+
			"this ingester, and the limit is %d; blocks are released an hour after their upload",
			errBlockLimit, total, limit), blockLimitRetry)
	}

	if inst.backfill.pending == nil {
		inst.backfill.pending = map[int64]uint64{}
	}
	for end := range ranges {
		inst.backfill.pending[end] = inst.backfill.compactions
	}
	return nil
}

// oldRanges returns the ends of up to n block ranges in which b has samples older than backfillAge.
// It ignores samples that are too old for the TSDB, because they create no blocks.
func (inst *tsdbInstance) oldRanges(b *ingesterapi.Batch, n int) (ranges map[int64]struct{}) {
	ing := inst.tenant.ing
	from, to := int64(math.MinInt64), ing.now().Add(-backfillAge).UnixMilli()
	window := max(ing.limits.OutOfOrderTimeWindow(inst.tenant.id), blockRange/2).Milliseconds()
	if newest := inst.db.Head().MaxTime(); newest > math.MinInt64+window {
		from = newest - window
	}
	if from >= to {
		return nil // This is the normal case for a tenant that writes current samples.
	}

	ranges = map[int64]struct{}{}
	var last int64 // No range ends at 0.
	add := func(t int64) {
		if end := rangeEnd(t); end != last && from <= t && t < to && len(ranges) < n {
			ranges[end], last = struct{}{}, end
		}
	}
	for i := range b.Floats {
		add(b.Floats[i].T)
	}
	for i := range b.Histograms {
		add(b.Histograms[i].T)
	}
	return ranges
}

// beginBackfillCompaction must be called before a head compaction up to the timestamp upTo. It
// returns a function to call if the compaction succeeds. That function releases the reservations of
// the compacted ranges, except for ranges that were written again in the meantime.
func (inst *tsdbInstance) beginBackfillCompaction(upTo int64) (succeeded func()) {
	inst.appendMu.Lock()
	defer inst.appendMu.Unlock()
	inst.backfill.compactions++
	started := inst.backfill.compactions

	return func() {
		inst.appendMu.Lock()
		defer inst.appendMu.Unlock()
		maps.DeleteFunc(inst.backfill.pending, func(end int64, written uint64) bool {
			return end <= rangeEnd(upTo) && written < started
		})
	}
}

// logBlockLimit logs a write that the limit on local blocks has rejected, at most once per minute.
func (t *tenantDB) logBlockLimit(err error) {
	t.blockLimitLog.Do(func() {
		t.ing.log.Warn("write of old samples rejected by the local block limit", "tenant", t.id, "err", err)
	})
}
