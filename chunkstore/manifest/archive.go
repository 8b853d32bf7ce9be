package manifest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// archiveAfter is the time after a block's end at which its sources leave the manifest. Late
	// blocks, which must be compared with the sources, are rare by then.
	archiveAfter = 4 * 24 * time.Hour
	// archiveListedFor is the minimum time since the block was added. The inputs of its compaction,
	// which a repair finds through the sources, are usually deleted by then.
	archiveListedFor = 24 * time.Hour
	// minSourcesToArchive keeps the manifests of small clusters self-contained. 17 ingesters upload
	// this many blocks per day.
	minSourcesToArchive = 200
	// maxMetaBytes equals block.MaxMetaBytes. That package imports this one.
	maxMetaBytes = 64 << 20
)

// ArchivedSources describes a list of sources that is stored only in the block's meta.json.
type ArchivedSources struct {
	Count int `json:"count"`
	// Oldest determines whether a series deletion affects a foreign block.
	Oldest ulid.ULID `json:"oldest"`
	// Hash detects a corrupt meta.json, which has no checksum of its own.
	Hash uint64 `json:"hash,string"`
	// Lost is true if a repair found no intact copy of the list. Unless a copy reappears, the
	// block has its PlaceholderSources.
	Lost bool `json:"lost,omitempty"`
}

// Matches reports whether a describes the given list.
func (a ArchivedSources) Matches(sources []ulid.ULID) bool {
	return len(sources) == a.Count && hashSources(sources) == a.Hash
}

func hashSources(sources []ulid.ULID) uint64 {
	hash := xxhash.New()
	for i := range sources {
		_, _ = hash.Write(sources[i][:]) // It never fails.
	}
	return hash.Sum64()
}

// SourceCount returns the number of the block's sources, even if they are archived.
func (b *Block) SourceCount() int { return max(len(b.Sources), b.Archived.Count) }

// SourcesUnloaded reports whether b.Sources is empty because the list is archived.
func (b *Block) SourcesUnloaded() bool { return b.Archived.Count > 0 && len(b.Sources) == 0 }

// PlaceholderSources replaces a lost list. The block's own ID keeps other blocks from covering it.
func (b *Block) PlaceholderSources() []ulid.ULID { return []ulid.ULID{b.Archived.Oldest, b.ULID} }

// MayShareSources reports whether the time ranges of two blocks allow a common source.
func (b *Block) MayShareSources(other *Block) bool {
	return b.MinTime == other.MinTime || b.MinTime < other.MaxTime && other.MinTime < b.MaxTime
}

// UnloadedSourcesFor returns a listed block whose unloaded sources may include a source of b, or nil.
func (m *Manifest) UnloadedSourcesFor(b *Block) *Block {
	for i := range m.Blocks {
		if other := &m.Blocks[i]; other.SourcesUnloaded() && other.MayShareSources(b) {
			return other
		}
	}
	return nil
}

// SourcesError reports that archived sources are unreadable because meta.json is missing or corrupt.
type SourcesError struct{ Block ulid.ULID }

func (e *SourcesError) Error() string {
	return fmt.Sprintf("cannot read the sources of block %s: its meta.json is missing or corrupt; restore the file "+
		"or run duramenctl repair", e.Block)
}

// Unwrap returns an error of kind Unavailable. Callers treat the kind Corrupt as a corrupt manifest.
func (e *SourcesError) Unwrap() error { return errkind.New(errkind.Unavailable, "unreadable sources") }

// WithSources returns m with the archived sources of the wanted blocks loaded. It does not modify m.
// If wanted is nil, it selects all blocks. It reads one meta.json per distinct list.
//
// If a list has no intact copy, WithSources loads the other lists and returns a *SourcesError. It
// stops at a bucket error. The returned manifest is valid in both cases, but the caller must not
// conclude from it that a source is unknown.
func (m *Manifest) WithSources(ctx context.Context, bkt bucket.Bucket, wanted func(*Block) bool) (*Manifest, error) {
	var unreadable error
	loaded, lists := m, map[uint64][]ulid.ULID{}
	for i := range m.Blocks {
		b := &m.Blocks[i]
		if !b.SourcesUnloaded() || wanted != nil && !wanted(b) {
			continue
		}
		sources, tried := lists[b.Archived.Hash]
		if !tried {
			var err error
			if sources, err = m.fetchArchived(ctx, bkt, b.Archived); err != nil {
				return loaded, err
			}
			lists[b.Archived.Hash] = sources
		}

		if sources == nil && b.Archived.Lost {
			sources = b.PlaceholderSources()
		} else if sources == nil {
			unreadable = &SourcesError{b.ULID}
		}
		if loaded == m {
			loaded = m.cloneBlocks()
		}
		loaded.Blocks[i].Sources = sources
	}
	return loaded, unreadable
}

// cloneBlocks returns a copy of m whose block entries may be modified.
func (m *Manifest) cloneBlocks() *Manifest {
	clone := *m
	clone.Blocks = slices.Clone(m.Blocks)
	return &clone
}

// fetchArchived reads a list from any block that has it. It returns nil if no copy is intact.
func (m *Manifest) fetchArchived(ctx context.Context, bkt bucket.Bucket, a ArchivedSources) ([]ulid.ULID, error) {
	for i := range m.Blocks {
		if sources := m.Blocks[i].Sources; a.Matches(sources) { // Another shard was rewritten recently.
			return sources, nil
		}
	}
	for range 2 { // The second round rules out corruption in transit.
		for i := range m.Blocks {
			if b := &m.Blocks[i]; b.Archived.Hash == a.Hash {
				if sources, err := fetchSources(ctx, bkt, m.Tenant, b.ULID); err != nil || a.Matches(sources) {
					return sources, err
				}
			}
		}
	}
	return nil, nil
}

// fetchSources returns the sources in a block's meta.json, or nil if the file is missing or invalid.
func fetchSources(ctx context.Context, bkt bucket.Bucket, tenantID string, id ulid.ULID) ([]ulid.ULID, error) {
	data, err := bucket.ReadConfirmed(ctx, bkt, tenantID+"/"+id.String()+"/meta.json", maxMetaBytes)
	if err != nil && !errors.Is(err, bucket.ErrNotFound) {
		return nil, errkind.Transient(fmt.Errorf("read the sources of block %s: %w", id, err))
	}

	var meta struct{ Compaction struct{ Sources []ulid.ULID } }
	if valid := json.Unmarshal(data, &meta) == nil; !valid {
		return nil, nil
	}
	return meta.Compaction.Sources, nil
}

// ArchiveSources removes the long source lists of the old blocks of m from the tenant's manifest.
// It first compares each list with the block's meta.json. It returns the blocks that keep their
// list because the file differs.
func (o *Owner) ArchiveSources(ctx context.Context, m *Manifest) (mismatched []ulid.ULID, _ error) {
	ended, added := o.now().Add(-archiveAfter).UnixMilli(), o.now().Add(-archiveListedFor).UnixMilli()
	var annotations []Annotation
	for i := range m.Blocks {
		b := &m.Blocks[i]
		if len(b.Sources) < minSourcesToArchive || b.MaxTime > ended || b.AddedAt > added {
			continue
		}
		stored, err := fetchSources(ctx, o.bkt, m.Tenant, b.ULID)
		if err != nil { // Keep the progress, because the first run may need thousands of requests.
			return mismatched, errors.Join(err, o.Annotate(ctx, m.Tenant, annotations...))
		}
		if !slices.Equal(stored, b.Sources) {
			mismatched = append(mismatched, b.ULID)
			continue
		}
		annotations = append(annotations, Annotation{ULID: b.ULID, archived: ArchivedSources{
			Count: len(stored), Oldest: slices.MinFunc(stored, ulid.ULID.Compare), Hash: hashSources(stored),
		}})
	}
	return mismatched, o.Annotate(ctx, m.Tenant, annotations...)
}

// SourcesForRepair returns the entry b of m with its sources loaded. It marks the unreadable lists in
// the time range of b as lost, so that b can be replaced. With dryRun, it does not store these marks.
func (o *Owner) SourcesForRepair(ctx context.Context, m *Manifest, b Block, dryRun bool) (Block, error) {
	for {
		loaded, err := m.WithSources(ctx, o.bkt, b.MayShareSources)
		unreadable, ok := errors.AsType[*SourcesError](err)
		if !ok {
			if entry, listed := loaded.Find(b.ULID); listed {
				b = *entry
			}
			return b, err
		}

		m = loaded // This is a private copy.
		lost, _ := m.Find(unreadable.Block)
		lost.Archived.Lost = true
		if dryRun {
			continue
		}
		o.log.Warn("source list of a block is lost; a repeated upload of its sources would be added again",
			"tenant", m.Tenant, "block", lost.ULID)
		if err := o.Annotate(ctx, m.Tenant, Annotation{ULID: lost.ULID, archived: lost.Archived}); err != nil {
			return b, err
		}
	}
}
