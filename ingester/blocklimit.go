package ingester

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/protocol/ingesterapi"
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

// oldBlockPool divides twice the block limit of one tenant among all tenants. It counts the blocks and
// ranges of old samples, so that the ordinary blocks of many tenants do not prevent a backfill. The zero
// value is ready to use, and is safe for concurrent use.
type oldBlockPool struct {
	mu    sync.Mutex
	held  map[*tsdbInstance]oldBlocks // has no zero values
	total int
}

// oldBlocks is the part of an oldBlockPool that one TSDB holds.
type oldBlocks struct{ blocks, ranges int }

// reserve sets the part of inst to want, if that is at most its share. A tenant's share is half of the
// room that the others leave, so some room remains for the next tenant.
func (p *oldBlockPool) reserve(inst *tsdbInstance, want oldBlocks) (share int, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	others := p.total - p.held[inst].blocks - p.held[inst].ranges
	share = max(0, (2*inst.tenant.ing.blockLimit-others)/2)
	if ok = want.blocks+want.ranges <= share; ok {
		p.setLocked(inst, want)
	}
	return share, ok
}

// set sets the part of inst regardless of its share.
func (p *oldBlockPool) set(inst *tsdbInstance, n oldBlocks) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.setLocked(inst, n)
}

// recount updates the blocks of inst, and keeps its ranges. The TSDB deletes blocks without notice.
func (p *oldBlockPool) recount(inst *tsdbInstance) {
	blocks := inst.countOldBlocks()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.setLocked(inst, oldBlocks{blocks, p.held[inst].ranges})
}

func (p *oldBlockPool) setLocked(inst *tsdbInstance, n oldBlocks) {
	p.total += n.blocks + n.ranges - p.held[inst].blocks - p.held[inst].ranges
	if p.held == nil {
		p.held = map[*tsdbInstance]oldBlocks{}
	}
	if p.held[inst] = n; n == (oldBlocks{}) {
		delete(p.held, inst)
	}
}

// countOldBlocks returns the number of local blocks that a tenant with only current samples would not keep.
func (inst *tsdbInstance) countOldBlocks() (n int) {
	ing := inst.tenant.ing
	now := ing.now()
	for _, b := range inst.db.Blocks() {
		// The blocks of all tenants expire at the same time, and their deletion takes a few minutes.
		age := ing.cfg.LocalRetentionPeriod + blockRange/2
		if m := b.Meta(); m.Compaction.FromOutOfOrder() {
			age = backfillAge + blockRange/2
		}
		if b.MaxTime() < now.Add(-age).UnixMilli() {
			n++
		}
	}
	return n
}

// admitBackfill returns an error that wraps errBlockLimit if the old samples of b would take the
// tenant over the limit on local blocks. Otherwise it reserves a block for each of their ranges.
// The limit applies before the append, because acknowledged samples must always be able to leave
// the head. The caller must hold appender.mu.
func (a *appender) admitBackfill(b *ingesterapi.Batch) error {
	limit := a.tenant.ing.blockLimit
	ranges := a.oldRanges(b, limit+1)
	if len(ranges) == 0 {
		return nil
	}
	if len(ranges) > limit {
		return errkind.New(errkind.Invalid, "%w: the samples of the request fall into more than %d two-hour "+
			"blocks; send a shorter time range per request, or upload old data as blocks", errBlockLimit, limit)
	}

	// Check the total even if no range is new, because out-of-order samples create another block for
	// their range in every head compaction.
	pending := len(a.backfill.pending)
	for end := range ranges {
		if _, ok := a.backfill.pending[end]; !ok {
			pending++
		}
	}
	if total := len(a.db.Blocks()) + pending; total > limit {
		return unavailable(fmt.Errorf("%w: the old samples of the request would bring the tenant to %d blocks on "+
			"this ingester, and the limit is %d; blocks are released an hour after their upload",
			errBlockLimit, total, limit), blockLimitRetry)
	}
	if share, ok := a.tenant.ing.oldBlocks.reserve(a.inst, oldBlocks{a.inst.countOldBlocks(), pending}); !ok {
		return unavailable(fmt.Errorf("%w: the old samples of other tenants leave this tenant %d blocks on this "+
			"ingester; blocks are released an hour after their upload", errBlockLimit, share), blockLimitRetry)
	}

	if a.backfill.pending == nil {
		a.backfill.pending = map[int64]uint64{}
	}
	for end := range ranges {
		a.backfill.pending[end] = a.backfill.compactions
	}
	return nil
}

// oldRanges returns the ends of up to n block ranges in which b has samples older than backfillAge.
// It ignores samples that are too old for the TSDB, because they create no blocks.
func (a *appender) oldRanges(b *ingesterapi.Batch, n int) (ranges map[int64]struct{}) {
	ing := a.tenant.ing
	from, to := int64(math.MinInt64), ing.now().Add(-backfillAge).UnixMilli()
	window := max(ing.limits.For(a.tenant.id).OutOfOrderTimeWindow, blockRange/2).Milliseconds()
	if newest := a.db.Head().MaxTime(); newest > math.MinInt64+window {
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
func (a *appender) beginBackfillCompaction(upTo int64) (succeeded func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.backfill.compactions++
	started := a.backfill.compactions

	return func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		maps.DeleteFunc(a.backfill.pending, func(end int64, written uint64) bool {
			return end <= rangeEnd(upTo) && written < started
		})
		a.tenant.ing.oldBlocks.set(a.inst, oldBlocks{a.inst.countOldBlocks(), len(a.backfill.pending)})
	}
}
