// Package deletions orders a tenant's series deletions and the local samples of one ingester, so that a
// deletion hides only the samples that existed when it was made.
//
// A TSDB does not record when a sample arrived. Each part of the TSDB therefore has a Cursor, which names the
// deletions that are older than its samples. A sealed block keeps its cursor forever. The head and the unsealed
// blocks share one cursor, because a WAL replay can return the samples of these blocks to the head. That cursor
// may pass a deletion only while these parts have no sample that the deletion covers. If they have one, the
// ingester first compacts the head, discards the WAL and seals all blocks.
//
// The cursor advances only when a write needs it, so a deletion of past samples causes no compaction. Tracker
// stores the state of one tenant, and State is a snapshot of it.
package deletions

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/internal/fsutil"
)

// FileName is the file in a tenant's directory that holds the State. It exists after the first deletion.
const FileName = "deletions.json"

// Cursor is a position in the sequence of a tenant's deletions. The zero value precedes all deletions.
type Cursor struct {
	// ID is the newest deletion ID. CreatedAt is the highest creation time of these deletions, in milliseconds.
	// It exposes an ID that was assigned again, which happens after a bucket is restored from a backup.
	ID        uint64 `json:"id"`
	CreatedAt int64  `json:"created_at"`
}

// Precedes reports whether d is newer than c, and therefore applies to the samples with that cursor.
func (c Cursor) Precedes(d *manifest.Deletion) bool {
	return cmp.Or(d.RemainderOf, d.ID) > c.ID || d.CreatedAt > c.CreatedAt
}

// DeletedThrough returns the value of manifest.Block.DeletedThrough for a block with the cursor c.
func (c Cursor) DeletedThrough(m *manifest.Manifest) uint64 {
	through := min(c.ID, m.LastDeletion())
	for i := range m.Deletions {
		if d := &m.Deletions[i]; c.Precedes(d) {
			through = min(through, cmp.Or(d.RemainderOf, d.ID)-1)
		}
	}
	return through
}

// State is the knowledge of an ingester about the deletions of one tenant. It is immutable.
type State struct {
	// Known are the deletions of manifest version Version, and Newest is the cursor that follows them.
	Version uint64              `json:"version"`
	Known   []manifest.Deletion `json:"known"`
	Newest  Cursor              `json:"newest"`
	// Open is the cursor of the head and of all blocks that are not in Sealed.
	Open   Cursor               `json:"open"`
	Sealed map[ulid.ULID]Cursor `json:"sealed,omitempty"`

	known, pending *tombstone.Set
	pendingUntil   int64
}

// CursorOf returns the cursor of a local block, or of the head if block is the zero ULID.
func (s *State) CursorOf(block ulid.ULID) Cursor {
	if c, sealed := s.Sealed[block]; sealed {
		return c
	}
	return s.Open
}

// Pending returns the known deletions that would hide a new sample, and the highest timestamp that they cover.
func (s *State) Pending() (_ *tombstone.Set, until int64) { return s.pending, s.pendingUntil }

// HiddenIn returns the known deletions that apply to a local block.
func (s *State) HiddenIn(block ulid.ULID) *tombstone.Set {
	return s.known.Only(s.CursorOf(block).Precedes)
}

// Tracker stores the State of one tenant. It is safe for concurrent use.
type Tracker struct {
	path  string
	state atomic.Pointer[State]
	// compared is the last manifest that Learn has processed, and parsed is the last result of Parse.
	compared atomic.Pointer[string]
	parsed   atomic.Pointer[parsedSet]

	mu sync.Mutex // serializes changes of state
}

type parsedSet struct {
	text string
	set  *tombstone.Set
}

// Open loads the state from a tenant's directory. If the file is corrupt, Open returns a usable Tracker and an
// error that wraps fsutil.ErrCorrupt. All deletions then apply to all local samples.
func Open(dir string) (*Tracker, error) {
	t := &Tracker{path: filepath.Join(dir, FileName)}
	t.state.Store(&State{pendingUntil: math.MinInt64})

	var stored State
	err := fsutil.ReadJSON(t.path, &stored)
	if err == nil {
		if err = stored.index(); err != nil {
			return t, fmt.Errorf("%w: %s: %w", fsutil.ErrCorrupt, t.path, err)
		}
		t.state.Store(&stored)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return t, nil
	}
	return t, err
}

// State returns the current state.
func (t *Tracker) State() *State { return t.state.Load() }

// Learn durably adopts the deletions of m, which may be nil. It ignores an outdated manifest. A repeated call
// is cheap enough for the write path.
func (t *Tracker) Learn(m *manifest.Manifest) error {
	if m == nil || m.NextDeletion == 0 {
		return nil
	}
	if last := t.compared.Load(); last != nil && m.SwapID != "" && *last == m.SwapID {
		return nil
	}

	err := t.update(func(next *State) bool {
		newest := Cursor{ID: m.LastDeletion(), CreatedAt: next.Newest.CreatedAt}
		for i := range m.Deletions {
			newest.CreatedAt = max(newest.CreatedAt, m.Deletions[i].CreatedAt)
		}
		outdated := m.Version < next.Version && newest.CreatedAt == next.Newest.CreatedAt
		sameID := func(a, b manifest.Deletion) bool { return a.ID == b.ID }
		if outdated || newest == next.Newest && slices.EqualFunc(m.Deletions, next.Known, sameID) {
			return false
		}
		next.Version, next.Known, next.Newest = m.Version, m.Deletions, newest
		return true
	})
	if err == nil {
		t.compared.Store(new(m.SwapID))
	}
	return err
}

// Advance moves the open cursor past the pending deletions of checked, an earlier State. The caller must have
// verified that neither the head nor an unsealed block has a sample that these deletions cover.
func (t *Tracker) Advance(checked *State) error {
	return t.update(func(next *State) bool {
		next.Open = checked.Newest
		return true
	})
}

// Seal fixes the cursors of the given blocks, which must be all local blocks. The WAL must have been discarded.
func (t *Tracker) Seal(blocks []ulid.ULID) error {
	return t.update(func(next *State) bool {
		sealed := make(map[ulid.ULID]Cursor, len(blocks))
		for _, id := range blocks {
			sealed[id] = next.CursorOf(id)
		}
		next.Sealed = sealed
		return true
	})
}

// update saves a changed copy of the state before it publishes that copy. change reports whether it has an effect.
func (t *Tracker) update(change func(next *State) bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	next := *t.state.Load()
	if !change(&next) {
		return nil
	}
	err := next.index()
	if err == nil {
		err = fsutil.WriteJSON(t.path, &next)
	}
	if err != nil {
		return fmt.Errorf("save the series deletions: %w", err)
	}
	t.state.Store(&next)
	return nil
}

func (s *State) index() (err error) {
	s.known, err = tombstone.New(s.Known)
	s.pending, s.pendingUntil = s.known.Only(s.Open.Precedes), math.MinInt64
	for d := range s.pending.Selectors() {
		s.pendingUntil = max(s.pendingUntil, d.MaxTime)
	}
	return err
}

// Parse is tombstone.Decode with a cache, because the queries of a dashboard all send the same deletions.
func (t *Tracker) Parse(text string) (*tombstone.Set, error) {
	if last := t.parsed.Load(); last != nil && last.text == text {
		return last.set, nil
	}
	set, err := tombstone.Decode(text)
	if err == nil {
		t.parsed.Store(&parsedSet{text, set})
	}
	return set, err
}
