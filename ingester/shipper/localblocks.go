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
	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/wallclock"
)

const (
	// StateFileName is the file in a tenant's directory that records up to which time local blocks
	// have been deleted. See [State].
	StateFileName = "duramen.json"

	// minListedDuration is how long the manifest must have listed a block before the local copy may
	// be deleted. By then, queries that use an older manifest version have finished, and all
	// queriers know the new version.
	minListedDuration = time.Hour

	// maxReleased is how many IDs of blocks deleted by retention are remembered, in addition to the
	// blocks of the most recent deletion. The IDs distinguish these deletions from data loss, and from
	// blocks that the disk has never held.
	maxReleased = 64
)

// LocalBlocks decides which of a tenant's blocks may be deleted from the ingester's disk. To do so, it
// tracks which of them are in the tenant's manifest. It saves a durable record of the deleted blocks
// (see State), so that queriers know which time range they must read from the bucket. LocalBlocks is
// safe for concurrent use.
type LocalBlocks struct {
	path      string
	now       func() time.Time
	clock     wallclock.Check
	retention time.Duration

	corruption error // reason why the state file could not be decoded; set only by OpenLocalBlocks

	mu    sync.Mutex
	state State
	// writeErr is the error of the last attempt to write the state. No block is deleted until a
	// write succeeds.
	writeErr error
	listed   map[ulid.ULID]listing
	// backoff is the delay after the last failed Ship, or 0 if the last Ship succeeded. nextAttempt
	// is the end of that delay.
	backoff     time.Duration
	nextAttempt time.Time
	// quarantined holds the tenant's quarantined blocks. If the manifest lists such a block,
	// queries treat it like a deleted block.
	quarantined []recovery.QuarantinedBlock
	// released holds the blocks that Deletable has recently returned.
	released []ulid.ULID
}

// State records up to which time a tenant's local blocks have been deleted, so that queries read
// older samples from the bucket. It is stored in the file StateFileName.
type State struct {
	// Floor is the highest end time of any deleted block, in milliseconds. Samples before it may
	// exist only in the bucket.
	Floor int64 `json:"floor"`
	// DeletedVersion is a manifest version by which all deleted blocks had been added to the
	// manifest. A query that uses an older version may miss them.
	DeletedVersion uint64 `json:"deleted_version"`
}

// stateFile is the content of the file StateFileName.
type stateFile struct {
	State

	// Released lists recently deleted blocks, which all end at or before Floor.
	Released []ulid.ULID `json:"released,omitempty"`
}

// listing records when an uploaded block was first seen in the tenant's manifest, and in which version
// of the manifest.
type listing struct {
	// version is the first manifest version that is known to list the block.
	version uint64
	// at is the time of that version by the clock of the manifest's writer, or zero if unknown.
	// seen is the local time at which this process first saw the listing.
	at, seen time.Time
}

// OpenLocalBlocks returns the tracker of a tenant's local blocks, and loads its state from a file
// in dir. The retention argument is how old a block's newest sample must be before the block may be
// deleted. No block is deleted while clock skew is detected.
func OpenLocalBlocks(
	dir string, now func() time.Time, clock wallclock.Check, retention time.Duration,
) (*LocalBlocks, error) {
	l := &LocalBlocks{
		path:      filepath.Join(dir, StateFileName),
		now:       now,
		clock:     clock,
		retention: retention,
		listed:    map[ulid.ULID]listing{},
	}

	var stored stateFile
	err := fsutil.ReadJSON(l.path, &stored)
	if err == nil {
		l.state, l.released = stored.State, stored.Released
		return l, nil
	}

	if errors.Is(err, fsutil.ErrCorrupt) {
		l.corruption = err
	} else if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	// The state file is missing or corrupt. The disk may have been replaced, so the bucket may hold
	// blocks that this ingester does not know about. Queries must therefore read all samples before
	// the current time from the bucket. The ingester still returns local samples that are not in
	// the bucket.
	return l, l.write(State{Floor: now().UnixMilli()})
}

// Corruption returns an error if the file that tracks deleted local blocks was corrupt when
// OpenLocalBlocks read it, and nil otherwise. Without that file, it is unknown which blocks are
// missing from the local disk, so queries read all older samples from the bucket.
func (l *LocalBlocks) Corruption() error { return l.corruption }

// Deletable returns the local blocks that Prometheus may delete. Such a block is older than the
// retention, and has been in the tenant's manifest for at least an hour. Deletable is a
// tsdb.BlocksToDeleteFunc.
//
// Before returning, it records on disk that queries must read these blocks' time range from the
// bucket. If that write fails, Deletable returns no blocks, and the next Shipper.Ship call reports
// the error.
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
		if !ok || now.Sub(time.UnixMilli(meta.MaxTime)) < l.retention || !listed.oldEnough(now) {
			continue
		}
		out[meta.ULID] = struct{}{}
		next.Floor = max(next.Floor, meta.MaxTime)
		next.DeletedVersion = max(next.DeletedVersion, listed.version)
	}
	if len(out) == 0 {
		return nil
	}

	// A crash between this write and the actual deletion only causes unnecessary bucket reads.
	earlier := l.released
	l.released = slices.AppendSeq(earlier[max(0, len(earlier)-maxReleased):], maps.Keys(out))
	if l.writeErr = l.write(next); l.writeErr != nil {
		l.released = earlier
		return nil
	}
	return out
}

// WasReleased reports whether the local block was recently approved for deletion by the Deletable
// method. This distinguishes a deliberate deletion from data loss.
func (l *LocalBlocks) WasReleased(id ulid.ULID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Contains(l.released, id)
}

// oldEnough reports whether the local copy of an uploaded block is old enough to be deleted. The block
// must have been in the tenant's manifest for at least minListedDuration.
func (g listing) oldEnough(now time.Time) bool {
	// Check both when this process first saw the block in the manifest and the manifest's own
	// timestamp, because the two times may come from different clocks.
	return now.Sub(g.seen) >= minListedDuration && (g.at.IsZero() || now.Sub(g.at) >= minListedDuration)
}

// write updates the record of which blocks were deleted from the local disk, first in memory and
// then in a file.
//
// If writing the file fails, the new record still takes effect in memory. This is safe, because it
// only makes queries read more data from the bucket instead of from this ingester.
func (l *LocalBlocks) write(next State) error {
	l.state = next
	return fsutil.WriteJSON(l.path, stateFile{next, l.released})
}

// RaiseFloor records on disk that queries must read samples older than the given timestamp from the
// bucket. The ingester calls it if blocks that it has uploaded are missing from its local disk.
// RaiseFloor does nothing if a later timestamp is already recorded.
func (l *LocalBlocks) RaiseFloor(floor int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if floor <= l.state.Floor {
		return nil
	}
	return l.write(State{Floor: floor, DeletedVersion: l.state.DeletedVersion})
}

// err returns the error, if any, from the last attempt to record a block deletion on disk.
func (l *LocalBlocks) err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.writeErr
}

// setListed records that an uploaded local block appears in the given version of the tenant's manifest.
// If the block appears in several versions, only the earliest is remembered. The "at" argument is the
// creation time stored in that version, or zero if unknown.
func (l *LocalBlocks) setListed(id ulid.ULID, version uint64, at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if old, ok := l.listed[id]; ok && old.version <= version {
		return
	}
	l.listed[id] = listing{version: version, at: at, seen: l.now()}
}

// overlapping returns a function that selects the manifest entries whose sources updateListings needs.
func (l *LocalBlocks) overlapping(blocks []*tsdb.Block) func(*manifest.Block) bool {
	var local []*manifest.Block
	for _, b := range blocks {
		local = append(local, &manifest.Block{MinTime: b.MinTime(), MaxTime: b.MaxTime()})
	}
	for _, q := range l.Lost() {
		if q.MaxTime != math.MaxInt64 {
			local = append(local, &manifest.Block{MinTime: q.MinTime, MaxTime: q.MaxTime})
		}
	}
	return func(b *manifest.Block) bool { return slices.ContainsFunc(local, b.MayShareSources) }
}

// updateListings determines which local blocks have been uploaded, according to the tenant's manifest
// m. A block that has since been compacted or removed in the bucket still counts as uploaded.
func (l *LocalBlocks) updateListings(m *manifest.Manifest, blocks []*tsdb.Block) {
	known := make(map[ulid.ULID]listing, len(m.Blocks))
	record := func(id ulid.ULID, version uint64, at int64) {
		if old, ok := known[id]; !ok || version < old.version {
			known[id] = listing{version: version, at: time.UnixMilli(at), seen: l.now()}
		}
	}
	for i := range m.Removed {
		record(m.Removed[i].ULID, m.Version, m.Removed[i].RemovedAt)
	}

	local, coverage := map[ulid.ULID]bool{}, manifest.Coverage{}
	for _, b := range blocks {
		local[b.Meta().ULID] = true
	}
	for i := range m.Blocks {
		b := &m.Blocks[i]
		record(b.ULID, b.AddedVersion, b.AddedAt)
		for _, source := range b.Sources {
			record(source, b.AddedVersion, b.AddedAt)
			if local[source] {
				coverage[source] = append(coverage[source], b.Shard)
			}
		}
	}
	for id := range coverage {
		// After the loss of a shard, the local block may be the last copy of its series.
		if !coverage.HoldsPart(id, "") && !m.Knows(id) {
			delete(known, id)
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

	// An operator may remove the directory of a quarantined block at any time. Such a block
	// therefore counts as uploaded only after it has been recorded on disk like a deleted block.
	for _, q := range l.quarantined {
		end := q.MaxTime
		if b, ok := m.Find(q.ULID); ok {
			end = b.MaxTime
		}
		g, ok := l.listed[q.ULID]
		if !ok && m.Knows(q.ULID) && end != math.MaxInt64 {
			g = known[q.ULID]
			l.writeErr = l.write(State{
				Floor: max(l.state.Floor, end), DeletedVersion: max(l.state.DeletedVersion, g.version),
			})
			ok = l.writeErr == nil
		}
		if ok {
			listed[q.ULID] = g
		}
	}

	l.listed = listed
}

// SetQuarantined records which local blocks of the tenant are corrupt. The samples of these blocks
// initially count as lost. If Shipper.Ship later finds that a block was already uploaded, the block
// no longer counts as lost, and queries read its time range from the bucket.
func (l *LocalBlocks) SetQuarantined(blocks []recovery.QuarantinedBlock) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.quarantined = blocks
	for _, q := range blocks {
		delete(l.listed, q.ULID)
	}
}

// Lost returns the corrupt local blocks that were quarantined and have no known copy in the bucket.
func (l *LocalBlocks) Lost() []recovery.QuarantinedBlock {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.quarantined), func(q recovery.QuarantinedBlock) bool {
		_, listed := l.listed[q.ULID]
		return listed
	})
}

// ListedVersion returns the first version of the tenant's manifest that is known to include the
// data of the given local block, or false if there is none. The manifest is the list of blocks in
// the bucket, and every change increments its version. The data may be listed as part of a
// compacted block.
func (l *LocalBlocks) ListedVersion(id ulid.ULID) (uint64, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	g, ok := l.listed[id]
	return g.version, ok
}

// Deleted describes which uploaded blocks the ingester may have deleted from its local disk, so
// that a query can read them from the bucket instead.
//
// A query must open its TSDB querier before it calls Deleted. Each deletion is recorded before it
// happens, so the result then covers every block that the TSDB querier lacks.
func (l *LocalBlocks) Deleted() State {
	// Samples at or after State.Floor are still on disk. So are blocks that were added to the
	// tenant's manifest after version State.DeletedVersion.
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state
}

// Unshipped returns the given blocks that may still need to be uploaded, in their original order. A
// block counts as uploaded once it is known to be in the tenant's manifest.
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

// updateBackoff sets the delay before the next attempt to upload blocks. The delay is reset if err
// is nil, and doubled otherwise.
func (l *LocalBlocks) updateBackoff(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil {
		l.backoff, l.nextAttempt = 0, time.Time{}
		return
	}
	l.backoff = min(max(2*l.backoff, MinBackoff), MaxBackoff)
	l.nextAttempt = l.now().Add(l.backoff)
}

// NextShip returns the earliest time at which to retry a failed block upload (a call of Ship). It
// returns the zero time if the last call succeeded.
func (l *LocalBlocks) NextShip() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.nextAttempt
}
