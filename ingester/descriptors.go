package ingester

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/ingester/head/activeseries"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/tenant"
)

// An open TSDB holds a file descriptor for each of its logs, head chunk files and block files. Prometheus panics in
// a background goroutine if it cannot create a head chunk file, so the TSDBs must never use all descriptors.
//
// The TSDBs that were opened first are residents, as far as the budget has room for their growth. The others are
// guests, which use the descriptors that the residents do not need yet. A guest is closed if a resident grows, or
// to make room for another guest. It keeps its WAL, and its next request opens it again.

const (
	// logDescriptors covers the WAL, the directory of the head chunks, and the WBL that a push may open.
	logDescriptors = 3
	// cutDescriptors are needed to start a head chunk file. Opening a TSDB needs no more.
	cutDescriptors = 3
	// grownDescriptors is the need of a small tenant with 12 hours of blocks.
	grownDescriptors = 24
	// guestTurn is the time for which a guest keeps its place against other guests.
	guestTurn = time.Minute
)

// errNoDescriptors means that a TSDB must wait for its turn. See descriptorBudget.
var errNoDescriptors = errors.New(
	"the ingester has too few file descriptors, so its tenants take turns; retry later, or raise ulimit -n")

// descriptorBudget divides file descriptors among the open TSDBs. It is safe for concurrent use.
type descriptorBudget struct {
	now func() time.Time

	closing sync.Mutex // is held while a guest is closed, which needs descriptors too

	mu     sync.Mutex // is locked after tenantDB.mu
	limit  int
	used   int
	claims []*descriptorClaim // in the order of opening
}

// descriptorClaim is the part of the budget that one tenant holds while its TSDB is not closed.
type descriptorClaim struct {
	tenant *tenantDB
	count  int // guarded by descriptorBudget.mu, like since
	since  time.Time

	// cuts is set if count includes cutDescriptors, and blocks is the number of blocks that it includes.
	cuts   atomic.Bool
	blocks atomic.Int64
}

// claim reserves descriptors for opening a tenant's TSDB. It may close guests that have had their turn.
func (b *descriptorBudget) claim(c *descriptorClaim) error {
	count, _, _ := countDescriptors(c.tenant.dir)
	for !b.tryClaim(c, count+cutDescriptors) {
		if !b.closeGuest(guestTurn) {
			return errNoDescriptors
		}
	}
	// Connections may still hold descriptors that were not reserved when they were opened.
	return fsutil.RequireDescriptors()
}

func (b *descriptorBudget) tryClaim(c *descriptorClaim, count int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.used+count > b.limit && len(b.claims) > 0 {
		return false
	}
	c.count, c.since = count, b.now()
	b.claims, b.used = append(b.claims, c), b.used+count
	return true
}

// release ends a claim. It does nothing if c is not in the budget.
func (b *descriptorBudget) release(c *descriptorClaim) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if n := slices.Index(b.claims, c); n >= 0 {
		b.claims, b.used = slices.Delete(b.claims, n, n+1), b.used-c.count
	}
}

// recount updates the claim of an open TSDB from its files. If cuts is true, the head has chunks to write.
func (b *descriptorBudget) recount(c *descriptorClaim, cuts bool) {
	count, blocks, chunkFiles := countDescriptors(c.tenant.dir)
	if cuts = cuts || chunkFiles > 0; cuts {
		count += cutDescriptors
	}
	c.cuts.Store(cuts)
	c.blocks.Store(int64(blocks))

	b.mu.Lock()
	defer b.mu.Unlock()
	b.used, c.count = b.used+count-c.count, count
}

// beginTurn must be called when the TSDB has been opened, so that its replay does not count toward its turn.
func (b *descriptorBudget) beginTurn(c *descriptorClaim) {
	b.mu.Lock()
	defer b.mu.Unlock()
	c.since = b.now()
}

// shed closes guests while the budget is exceeded. The caller must hold no lock of any tenant.
func (b *descriptorBudget) shed() {
	for more := true; more; {
		b.mu.Lock()
		exceeded := b.used > b.limit
		b.mu.Unlock()
		more = exceeded && b.closeGuest(0)
	}
}

// closeGuest closes the oldest guest that is unused and has been open for the given time.
func (b *descriptorBudget) closeGuest(age time.Duration) (closed bool) {
	b.closing.Lock()
	defer b.closing.Unlock()
	return slices.ContainsFunc(b.guests(age), (*tenantDB).park)
}

// guests returns the guests that have been open for the given time, oldest first.
func (b *descriptorBudget) guests(age time.Duration) (guests []*tenantDB) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now, room := b.now(), b.limit-b.limit/8 // The guests must always have some room.
	for n, c := range b.claims {
		room -= max(c.count, grownDescriptors)
		if room < 0 && n > 0 && c.tenant.id != tenant.System && now.Sub(c.since).Abs() >= age {
			guests = append(guests, c.tenant)
		}
	}
	return guests
}

// tenants returns the number of TSDBs that are open or opening.
func (b *descriptorBudget) tenants() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.claims)
}

// countDescriptors returns the descriptors that the TSDB in dir holds while it is open. A directory that cannot be
// read counts as empty, because the TSDB cannot open its files either.
func countDescriptors(dir string) (count, blocks, chunkFiles int) {
	files := func(path ...string) int {
		entries, _ := os.ReadDir(filepath.Join(path...))
		return len(entries)
	}
	blockDirs, _ := recovery.BlockDirs(dir)
	for id := range blockDirs {
		count += 1 + files(dir, id.String(), "chunks") // The first one is the index.
	}
	chunkFiles = files(dir, wal.HeadChunksDirName)
	return count + chunkFiles + logDescriptors, len(blockDirs), chunkFiles
}

// trackDescriptors updates the claim of the TSDB if its blocks have changed, or if its head has completed its first
// chunk. Prometheus writes that chunk within a minute. The caller must hold no lock of any tenant.
func (inst *tsdbInstance) trackDescriptors() {
	budget, claim := &inst.tenant.ing.descriptors, &inst.tenant.descriptors
	cuts := claim.cuts.Load() || inst.appender.hasFullChunks()
	if cuts != claim.cuts.Load() || claim.blocks.Load() != int64(len(inst.db.Blocks())) {
		budget.recount(claim, cuts)
		budget.shed()
	}
}

// acquireInTurn is like acquire, but ends the turn of a guest early if the tenant has no room. It is for requests
// that visit all tenants once.
func (t *tenantDB) acquireInTurn(ctx context.Context) (*tsdbInstance, error) {
	inst, err := t.acquire(ctx)
	for errors.Is(err, errNoDescriptors) && t.ing.descriptors.closeGuest(0) {
		t.mu.Lock()
		t.openErr = nil // Retry at once.
		t.mu.Unlock()
		inst, err = t.acquire(ctx)
	}
	return inst, err
}

// parkedState is what a parked tenant reports until its TSDB is open again.
type parkedState struct {
	lastAppend int64 // see appender.lastAppend
	series     activeseries.Counts
	unshipped  []ulid.ULID
}

// parkedSeries returns the series of a tenant whose TSDB is not open.
func (t *tenantDB) parkedSeries() (counts activeseries.Counts) {
	if parked := t.parked.Load(); parked != nil {
		if counts = parked.series; t.ing.now().Sub(time.UnixMilli(parked.lastAppend)) >= activeseries.Window {
			counts.Active = 0
		}
	}
	return counts
}

// park closes the TSDB of a guest, unless it is in use.
func (t *tenantDB) park() (closed bool) {
	t.mu.Lock()
	inst := t.instance
	if t.state != tenantOpen || t.handles > 0 || t.stopped {
		t.mu.Unlock()
		return false
	}
	t.shippedUpTo.Store(inst.oldestUnshipped())
	t.state = tenantClosing
	t.mu.Unlock()

	parked := &parkedState{lastAppend: inst.appender.lastAppend.Load()}
	parked.series, _ = inst.appender.countSeries(context.Background(), activeseries.Request{Now: t.ing.now()})
	for _, b := range inst.blocks.Unshipped(inst.db.Blocks()) {
		parked.unshipped = append(parked.unshipped, b.Meta().ULID)
	}
	t.parked.Store(parked)

	// The housekeeping must open the TSDB to upload its samples, even if no request does.
	reopenAt := parked.lastAppend + t.ing.cfg.IdleTimeout.Milliseconds()
	if len(parked.unshipped) > 0 {
		reopenAt = t.ing.now().Add(guestTurn).UnixMilli()
	}
	t.reopenAt.Store(reopenAt)

	if err := inst.closeClean(); err != nil {
		t.ing.log.Warn("failed to close a tenant's TSDB to free file descriptors", "tenant", t.id, "err", err)
	}
	t.endTransition(tenantClosed, nil, nil)
	return true
}

// ReservedDescriptors returns the number of file descriptors that the open TSDBs hold, or need for their growth.
func (i *Ingester) ReservedDescriptors() int {
	b := &i.descriptors
	b.mu.Lock()
	defer b.mu.Unlock()
	return min(b.limit, b.used+len(b.claims)*(grownDescriptors-logDescriptors))
}
