package shipper

import (
	"errors"
	"io/fs"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ingester/recovery"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/wallclock"
)

const (
	// StateFileName is where a tenant's folder keeps what must outlive the blocks that were deleted.
	StateFileName = "duramen.json"

	// listedBeforeDelete is how long the manifest must have listed a block before the local copy may go: queries that
	// pinned an older manifest, and queriers that learn of versions late, are over by then.
	listedBeforeDelete = time.Hour

	// maxReleased is how many released blocks are remembered besides those of the last deletion.
	maxReleased = 64
)

// LocalBlocks knows which of a tenant's local blocks the manifest lists, decides which may be deleted, and remembers
// for ever what was: the floor that its answers to queriers carry. Safe for concurrent use.
type LocalBlocks struct {
	path      string
	now       func() time.Time
	clock     wallclock.Check
	retention time.Duration

	damaged error // why state was not read and is a guess; set once

	mu      sync.Mutex
	state   State
	failure error // of the last attempt to write state; blocks stay until one succeeds
	listed  map[ulid.ULID]listing
	// shipDelay is the pause after a ship that failed, 0 when the last one did not, and nextAttempt when it is over.
	shipDelay   time.Duration
	nextAttempt time.Time
	// quarantined blocks that are listed are to queries like blocks that were deleted here.
	quarantined []recovery.QuarantinedBlock
	// released are the blocks that deletable has recently allowed to be deleted.
	released []ulid.ULID
}

// State describes the local blocks that were deleted. It is the content of the state file.
type State struct {
	// Floor is the highest end of a deleted block, in milliseconds.
	Floor int64 `json:"floor"`
	// DeletedVersion is the highest manifest version that was the first to list a deleted block.
	DeletedVersion uint64 `json:"deleted_version"`
}

// listing is what is known of a block in the manifest.
type listing struct {
	version uint64
	// at is the owner's clock, zero when unknown; seen is our clock when we first saw it in this process.
	at, seen time.Time
}

// OpenLocalBlocks reads <dir>/duramen.json. retention is how old a block's newest sample must be before it may go.
//
// Where the file is missing or damaged the floor is the present, so that queries ask the bucket for all that came before: a
// disk may have been lost, and the bucket has blocks then that this ingester does not know. What the bucket does not have is
// answered from here all the same.
func OpenLocalBlocks(dir string, now func() time.Time, clock wallclock.Check, retention time.Duration) (*LocalBlocks, error) {
	l := &LocalBlocks{
		path: filepath.Join(dir, StateFileName), now: now, clock: clock, retention: retention, listed: map[ulid.ULID]listing{},
	}
	err := fsutil.ReadJSON(l.path, &l.state)
	if err == nil {
		return l, nil
	}
	if errors.Is(err, fsutil.ErrDamaged) {
		l.damaged = err
	} else if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return l, l.write(State{Floor: now().UnixMilli()})
}

// Corruption returns the reason why OpenLocalBlocks could not decode the state file, or nil.
// If it is not nil, the file was replaced and the floor is the time of that call.
func (l *LocalBlocks) Corruption() error { return l.damaged }

// Deletable is a tsdb.BlocksToDeleteFunc: Prometheus deletes the blocks it names. Their traces are on disk before it
// returns; a crash before Prometheus deleted them leaves a floor that is too high, which costs queriers a detour to the
// bucket and nothing else. When the traces cannot be written it names no block, and err says why.
func (l *LocalBlocks) Deletable(blocks []*tsdb.Block) map[ulid.ULID]struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, next := l.now(), l.state
	if !l.clock.Trusts(now) {
		return nil
	}
	out := map[ulid.ULID]struct{}{}
	for _, b := range blocks {
		meta := b.Meta()
		listed, ok := l.listed[meta.ULID]
		if !ok || now.Sub(time.UnixMilli(meta.MaxTime)) < l.retention || !listed.longEnough(now) {
			continue
		}
		out[meta.ULID] = struct{}{}
		next.Floor = max(next.Floor, meta.MaxTime)
		next.DeletedVersion = max(next.DeletedVersion, listed.version)
	}
	if len(out) == 0 {
		return nil
	}
	if next != l.state || l.failure != nil {
		if l.failure = l.write(next); l.failure != nil {
			return nil
		}
	}
	l.released = slices.AppendSeq(l.released[max(0, len(l.released)-maxReleased):], maps.Keys(out))
	return out
}

// WasReleased reports whether deletable has recently allowed the deletion of a block.
func (l *LocalBlocks) WasReleased(id ulid.ULID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Contains(l.released, id)
}

// longEnough asks both clocks. The owner's may be ahead or behind ours; ours began when we first saw the listing.
func (g listing) longEnough(now time.Time) bool {
	return now.Sub(g.seen) >= listedBeforeDelete && (g.at.IsZero() || now.Sub(g.at) >= listedBeforeDelete)
}

// write changes the state, then the file. After an error the file may hold either, and the higher one counts.
func (l *LocalBlocks) write(next State) error {
	l.state = next
	return fsutil.WriteJSON(l.path, next)
}

// RaiseFloor durably raises the floor, for blocks that are missing from this disk.
func (l *LocalBlocks) RaiseFloor(floor int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if floor <= l.state.Floor {
		return nil
	}
	return l.write(State{Floor: floor, DeletedVersion: l.state.DeletedVersion})
}

// err returns why the last attempt to delete blocks could not begin, nil when it could.
func (l *LocalBlocks) err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failure
}

// setListed notes that manifest version lists the block since at, the owner's clock; the zero time is unknown. A block
// known as listed keeps its lower version and its earlier time.
func (l *LocalBlocks) setListed(id ulid.ULID, version uint64, at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if old, ok := l.listed[id]; ok && old.version <= version {
		return
	}
	l.listed[id] = listing{version: version, at: at, seen: l.now()}
}

// relist notes which of the local blocks a manifest lists, by name or as a source of another, and forgets all others. A block in
// quarantine counts as listed once its traces are on disk, like those of a deleted one: its folder may be removed by hand.
func (l *LocalBlocks) relist(m *manifest.Manifest, blocks []*tsdb.Block) {
	known := make(map[ulid.ULID]listing, len(m.Blocks))
	note := func(id ulid.ULID, version uint64, at int64) {
		if old, ok := known[id]; !ok || version < old.version {
			known[id] = listing{version: version, at: time.UnixMilli(at), seen: l.now()}
		}
	}
	for i := range m.Removed {
		note(m.Removed[i].ULID, m.Version, m.Removed[i].RemovedAt)
	}
	for i := range m.Blocks {
		b := &m.Blocks[i]
		note(b.ULID, b.AddedVersion, b.AddedAt)
		for _, source := range b.Sources {
			note(source, b.AddedVersion, b.AddedAt)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	listed := make(map[ulid.ULID]listing, len(blocks))
	for _, b := range blocks {
		id := b.Meta().ULID
		g, ok := known[id]
		if !ok {
			continue
		}
		if old, ok := l.listed[id]; ok && old.version <= g.version {
			g = old
		}
		listed[id] = g
	}
	for _, q := range l.quarantined {
		end := q.MaxTime
		if b, ok := m.Find(q.ULID); ok {
			end = b.MaxTime
		}
		g, ok := l.listed[q.ULID]
		if !ok && m.Knows(q.ULID) && end != math.MaxInt64 {
			g = known[q.ULID]
			l.failure = l.write(State{
				Floor: max(l.state.Floor, end), DeletedVersion: max(l.state.DeletedVersion, g.version),
			})
			ok = l.failure == nil
		}
		if ok {
			listed[q.ULID] = g
		}
	}
	l.listed = listed
}

// SetQuarantined notes which blocks an open found in quarantine. They are lost until relist has raised the floor above them.
func (l *LocalBlocks) SetQuarantined(blocks []recovery.QuarantinedBlock) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.quarantined = blocks
	for _, q := range blocks {
		delete(l.listed, q.ULID)
	}
}

// Lost returns the blocks in quarantine that the bucket is not known to have.
func (l *LocalBlocks) Lost() []recovery.QuarantinedBlock {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.quarantined), func(q recovery.QuarantinedBlock) bool {
		_, listed := l.listed[q.ULID]
		return listed
	})
}

// ListedVersion returns the first manifest version known to list the block or what covers it.
func (l *LocalBlocks) ListedVersion(id ulid.ULID) (uint64, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	g, ok := l.listed[id]
	return g.version, ok
}

// Deleted returns what was deleted here: every sample accepted with t ≥ Floor is still held, and no block is gone that a later
// manifest than DeletedVersion was the first to list. Ask after the querier was opened: both are on disk before the first block
// goes.
func (l *LocalBlocks) Deleted() State {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state
}

// Unshipped returns the blocks that the manifest is not known to list, in the order given.
func (l *LocalBlocks) Unshipped(blocks []*tsdb.Block) []*tsdb.Block {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []*tsdb.Block
	for _, b := range blocks {
		if _, ok := l.listed[b.Meta().ULID]; !ok {
			out = append(out, b)
		}
	}
	return out
}

func (l *LocalBlocks) noteShip(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil {
		l.shipDelay, l.nextAttempt = 0, time.Time{}
		return
	}
	l.shipDelay = min(max(2*l.shipDelay, MinBackoff), MaxBackoff)
	l.nextAttempt = l.now().Add(l.shipDelay)
}

// NextShip returns when a tenant whose last ship failed should be tried again, the zero time for now.
func (l *LocalBlocks) NextShip() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.nextAttempt
}
