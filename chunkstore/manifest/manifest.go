// Package manifest maintains the authoritative list of each tenant's blocks in object storage.
//
// A manifest is a sequence of immutable, numbered snapshots, called versions. A writer creates the
// next version with a conditional put that fails if the number is taken, so any number of processes
// can update a manifest without locks. Besides the blocks, a version records removed blocks, series
// deletions, lost time ranges and the deletion of the tenant. A manifest that cannot be read is
// always an error. It is never treated as empty, because queries would silently return incomplete
// results.
//
// Owner is the main entry point. Current and Refresh read a manifest, Add registers an uploaded
// block, and Swap replaces blocks after a compaction. Package reader reads the blocks that a
// version lists.
//
// Three terms are used throughout. The sources of a block are the level 1 blocks from which it was
// compacted. A foreign block is a block that Duramen did not write, for example a block from
// Cortex, Mimir or Thanos. A summary is a version without its blocks, which suffices for a query that
// reads only ingesters.
package manifest

import (
	"cmp"
	"slices"
	"strings"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/internal/errkind"
)

// These prefixes of Block.Writer identify the Duramen component that wrote a block.
//
// They help to recognize the output of an unfinished compaction. Such a block has the compactor prefix,
// but is not in the tenant's manifest.
const (
	IngesterWriter  = "ingester/"
	CompactorWriter = "compactor/"
	UploadWriter    = "upload/"
)

// Block describes one TSDB block in a tenant's manifest. It has enough metadata to plan queries and
// compactions without reading the block itself.
type Block struct {
	ULID ulid.ULID `json:"ulid"`
	// MinTime and MaxTime are the block's half-open time range [MinTime, MaxTime), in milliseconds
	// since the Unix epoch. The range only determines which queries read the block. All samples in
	// the block's chunks belong to it, including the samples that old Prometheus releases wrote at
	// exactly MaxTime.
	MinTime int64 `json:"min_time"`
	MaxTime int64 `json:"max_time"`
	// Level is the compaction level. Blocks that ingesters upload have level 1.
	Level int `json:"level"`
	// Sources are the level 1 blocks whose samples this block contains. A level 1 block is its own
	// source. If Archived is set, Sources is empty until Manifest.WithSources loads it.
	Sources  []ulid.ULID     `json:"sources"`
	Archived ArchivedSources `json:"archived_sources,omitzero"`
	// SourcesOf is an earlier block with the same Sources. It is set only in the encoded manifest.
	SourcesOf ulid.ULID `json:"sources_of,omitzero"`
	Series    uint64    `json:"series"`
	Samples   uint64    `json:"samples"`
	Chunks    uint64    `json:"chunks"`
	// SizeBytes is the total size of the block's objects, excluding the series index.
	SizeBytes int64 `json:"size_bytes"`
	// SeriesIndexBytes is the size of the block's series index (duramen.idx). DirectoryBytes is the
	// size of the directory at the end of that file. Both are 0 if the block has no known series
	// index.
	SeriesIndexBytes int64 `json:"sidecar_bytes,omitempty"`
	DirectoryBytes   int64 `json:"directory_bytes,omitempty"`
	// IndexBytes is the size of the block's TSDB index file, or 0 if it is unknown.
	IndexBytes int64 `json:"index_bytes,omitempty"`
	// Packed is true if the block may contain packed chunks, which only Duramen can read. UnpackedBytes then
	// estimates the SizeBytes that the block would have with XOR chunks.
	Packed        bool  `json:"packed,omitempty"`
	UnpackedBytes int64 `json:"unpacked_bytes,omitempty"`
	// Writer identifies the component and instance that wrote the block, as in duramen.writer of
	// meta.json. It is empty for blocks that Duramen did not write.
	Writer string `json:"writer,omitempty"`
	// OutOfOrder is true for blocks of out-of-order samples. Such blocks are expected to overlap
	// other blocks.
	OutOfOrder bool `json:"out_of_order,omitempty"`
	// Labels are external labels that must be added to each series of the block. They exclude the
	// internal labels of Cortex, Mimir and Thanos, such as __org_id__.
	Labels map[string]string `json:"labels,omitempty"`
	// Shard is set if a compactor split the sources by series. It is a HashShard of the labels that the
	// block stores, or the shard ID of another product. The shards of one split have the same sources,
	// but no series in common. A HashShard without series is an empty block.
	Shard string `json:"shard,omitempty"`
	// NoCompact is the reason why the block must not be compacted. It is empty if compaction is
	// allowed.
	NoCompact string `json:"no_compact,omitempty"`
	// DeletedThrough is the block's deletion cursor: the ID up to which series deletions do not apply to it.
	// Each of these deletions has been applied to the block's data, or is older than the arrival of that data.
	DeletedThrough uint64 `json:"deleted,omitempty"`
	// ExpiredFor is how long compactors have observed the whole block to be outside the tenant's
	// retention period, in milliseconds. It is 0 while any sample is within retention. The block
	// stays listed until ExpiredFor reaches the tenant's limits.retention_grace_period.
	ExpiredFor int64 `json:"expired_for,omitempty"`
	// SeriesExpiry is the progress of retention by selector.
	SeriesExpiry SeriesExpiry `json:"series_expiry,omitzero"`
	// AddedAt is when the block was added to the manifest, in milliseconds since the Unix epoch. It
	// uses the clock of the process that wrote the manifest version.
	AddedAt int64 `json:"added_at"`
	// AddedVersion is the first manifest version that lists the block.
	AddedVersion uint64 `json:"added_version"`
	// Rollup is true for the result of Rollup.AsBlock. It is never stored in a manifest.
	Rollup bool `json:"rollup,omitempty"`
}

// AsBlock describes r for package reader, which reads a rollup like a block.
func (r *Rollup) AsBlock() Block {
	return Block{
		ULID: r.ULID, MinTime: r.MinTime, MaxTime: r.MaxTime, Series: r.Series, Samples: r.Samples, Chunks: r.Chunks,
		SizeBytes: r.SizeBytes, SeriesIndexBytes: r.SeriesIndexBytes, DirectoryBytes: r.DirectoryBytes, Rollup: true,
		Shard: r.Shard,
	}
}

// Overlaps reports whether the block's time range overlaps the closed interval [mint, maxt].
func (b *Block) Overlaps(mint, maxt int64) bool { return b.MinTime <= maxt && mint < b.MaxTime }

// FromIngester reports whether a Duramen ingester wrote the block.
func (b *Block) FromIngester() bool { return strings.HasPrefix(b.Writer, IngesterWriter) }

// FromCompactor reports whether a Duramen compactor wrote the block.
func (b *Block) FromCompactor() bool { return strings.HasPrefix(b.Writer, CompactorWriter) }

// FromUpload reports whether an operator uploaded the block with duramenctl.
func (b *Block) FromUpload() bool { return strings.HasPrefix(b.Writer, UploadWriter) }

// HasReliableTimes reports whether the block's time range, index and chunks are known to agree. An
// imported block can have chunks outside its time range.
func (b *Block) HasReliableTimes() bool { return b.FromIngester() || b.FromCompactor() }

// CannotContain reports whether chunks in the closed interval [mint, maxt] must belong to another block.
func (b *Block) CannotContain(mint, maxt int64) bool {
	return (maxt < b.MinTime || mint > b.MaxTime) && b.HasReliableTimes()
}

// compareBlocks defines the sort order of Manifest.Blocks.
func compareBlocks(a, b Block) int {
	return cmp.Or(cmp.Compare(a.MinTime, b.MinTime), a.ULID.Compare(b.ULID))
}

// normalized validates b and returns a copy to store in the tenant's list of blocks. The copy does
// not share the Sources slice (the blocks that b was compacted from) with b. If Sources is empty,
// the copy lists the block's own ULID.
func (b Block) normalized() (Block, error) {
	if err := b.validate(); err != nil {
		return Block{}, err
	}
	b.Sources = slices.Clone(b.Sources)
	if b.Archived.Count > 0 {
		b.Sources = nil
	} else if len(b.Sources) == 0 {
		b.Sources = []ulid.ULID{b.ULID}
	}
	if len(b.Labels) == 0 {
		b.Labels = nil
	}
	return b, nil
}

// validate returns an errkind.Invalid error if a field of b is missing or out of range.
func (b *Block) validate() error {
	switch {
	case b.ULID == ulid.ULID{}:
		return errkind.New(errkind.Invalid, "invalid entry in the tenant's manifest (block list): block has no ULID")
	case b.Rollup:
		return errkind.New(errkind.Invalid, "rollup %s is listed as a block", b.ULID)
	case b.MinTime > b.MaxTime:
		return errkind.New(errkind.Invalid, "block %s: min time %d is after max time %d", b.ULID, b.MinTime, b.MaxTime)
	case b.Level < 1:
		return errkind.New(errkind.Invalid, "block %s: compaction level is %d, must be at least 1", b.ULID, b.Level)
	case b.SizeBytes < 0:
		return errkind.New(errkind.Invalid, "block %s: size is %d bytes, must not be negative", b.ULID, b.SizeBytes)
	case b.ExpiredFor < 0 || b.SeriesExpiry.ExpiredFor < 0:
		return errkind.New(errkind.Invalid,
			"block %s has an invalid entry in the tenant's block list: time past retention is %d ms, must not "+
				"be negative", b.ULID, min(b.ExpiredFor, b.SeriesExpiry.ExpiredFor))
	case b.IndexBytes < 0 || b.IndexBytes > b.SizeBytes:
		return errkind.New(errkind.Invalid, "block %s: index size %d must be between 0 and the block size %d",
			b.ULID, b.IndexBytes, b.SizeBytes)
	}
	if _, unnamed := b.Labels[""]; unnamed {
		return errkind.New(errkind.Invalid, "block %s: external label has an empty name", b.ULID)
	}
	return validateSeriesIndex(b.ULID, b.SeriesIndexBytes, b.DirectoryBytes)
}

func validateSeriesIndex(id ulid.ULID, size, directory int64) error {
	if directory < 0 || directory > size || (directory == 0) != (size == 0) {
		return errkind.New(errkind.Invalid,
			"block %s: invalid sizes recorded for its index file (duramen.idx): the table of contents has %d bytes "+
				"and the whole file has %d", id, directory, size)
	}
	return nil
}

// Manifest is one version of a tenant's block list. It is immutable and shared between goroutines.
// Callers must not modify it or the values that its methods return.
type Manifest struct {
	// Tenant is the ID of the tenant that owns the blocks.
	Tenant string `json:"tenant"`
	// Version is the version number, starting at 1. It is 0 for a tenant that has no manifest in
	// the bucket.
	Version uint64 `json:"version"`
	// SwapID is a random value that is unique to each write attempt. After a failed put, the writer
	// compares it to determine whether the stored version is its own or a concurrent writer's.
	SwapID string `json:"swap_id"`
	// SourcesIn is the number of an earlier manifest version that this version refers to in order
	// to save space. For blocks added up to that version, Block.Sources is stored only there.
	// SourcesIn is 0 if this version is stored in full.
	SourcesIn uint64 `json:"sources_in,omitempty"`
	// Blocks are sorted by MinTime, then ULID.
	Blocks []Block `json:"blocks"`
	// Rollups are sorted by MinTime and shard index. The rollups of a week have the same interval and shard count.
	Rollups []Rollup `json:"rollups,omitempty"`
	// Removed lists the blocks that were removed from the manifest, so that a late Owner.Add or a
	// bucket scan does not add them again. An entry stays for at least 48 hours, and until the
	// reconciler has confirmed that the block's objects are gone.
	Removed []RemovedBlock `json:"removed,omitempty"`
	// Lost lists the time ranges in which acknowledged samples were lost, sorted by MinTime,
	// MaxTime and Reason. A query that overlaps such a range must return a warning.
	Lost []LostRange `json:"lost,omitempty"`
	// Deletions lists the series deletions, sorted by ID. An entry stays after its samples have
	// been erased from all listed blocks, because an ingester may still upload a block that
	// contains them.
	Deletions []Deletion `json:"deletions,omitempty"`
	// NextDeletion is the ID of the next series deletion. It is 0 before the first deletion, which
	// gets ID 1.
	NextDeletion uint64 `json:"next_deletion,omitempty"`
	// ImportCursors has the Block.DeletedThrough values of the imported blocks that a lost version has listed.
	ImportCursors map[ulid.ULID]uint64 `json:"import_cursors,omitempty"`
	// ImportedUntil is the highest MaxTime of all blocks that were ever listed without having passed through an
	// ingester. Queries must read the bucket up to this time. It is a field because compaction erases the origin
	// of a block.
	ImportedUntil int64 `json:"imported_until,omitempty"`
	// TenantDeletion is set when the deletion of the tenant is requested. It stays set after the
	// deletion has finished.
	TenantDeletion *TenantDeletion `json:"tenant_deletion,omitempty"`
}

// LostRange records that some acknowledged samples in [MinTime, MaxTime) were lost. Times are in
// milliseconds since the Unix epoch.
type LostRange struct {
	MinTime int64 `json:"min_time"`
	MaxTime int64 `json:"max_time"`
	// Reason is a human-readable description of the cause and location of the loss.
	Reason string `json:"reason"`
}

// RemovedBlock records that a block was removed from a tenant's manifest. The record prevents the block
// from being added again while its files are still in the bucket.
type RemovedBlock struct {
	ULID ulid.ULID `json:"ulid"`
	// RemovedAt is the time of the removal, in milliseconds since the Unix epoch.
	RemovedAt int64 `json:"removed_at"`
	// Dropped is true if the block's samples were removed with it. In that case, blocks compacted
	// from it must not be added either.
	Dropped bool `json:"dropped,omitempty"`
	// KeepUntil is the time until which the block's objects must stay in the bucket for inspection,
	// in milliseconds since the Unix epoch. If it is 0, the objects are deleted after the usual
	// delay.
	KeepUntil int64 `json:"keep_until,omitempty"`
}

// TenantDeletion records the progress of a requested or finished deletion of a tenant. Times are in
// milliseconds since the Unix epoch.
type TenantDeletion struct {
	RequestedAt int64 `json:"requested_at"`
	// GraceUntil is the end of the grace period, during which the request can be cancelled without
	// data loss.
	GraceUntil int64 `json:"grace_until"`
	// FinishedAt is when all of the tenant's data had been deleted, or 0 until then. After that
	// time, the tenant ID can be used again.
	FinishedAt int64 `json:"finished_at,omitempty"`
	// Blocks and Bytes are the number and total size of the deleted blocks.
	Blocks int   `json:"blocks,omitempty"`
	Bytes  int64 `json:"bytes,omitempty"`
}

// Find returns the block with the given ULID, or false if the manifest does not contain it.
func (m *Manifest) Find(id ulid.ULID) (*Block, bool) {
	for i := range m.Blocks {
		if m.Blocks[i].ULID == id {
			return &m.Blocks[i], true
		}
	}
	return nil, false
}

// LostIn returns the time ranges in which the tenant is known to have lost samples, limited to
// those that overlap the closed interval [mint, maxt]. The ranges have the same order as in m.Lost.
func (m *Manifest) LostIn(mint, maxt int64) (found []LostRange) {
	for _, l := range m.Lost {
		if l.MinTime <= maxt && mint < l.MaxTime {
			found = append(found, l)
		}
	}
	return found
}

// Knows reports whether the manifest has any record of the given block. That is true in three cases:
//   - The block is currently listed.
//   - The block was compacted into a listed block, or into hash shards that are all listed.
//   - The block is recorded as removed.
//
// For an old block, the caller must first load the sources in its time range with WithSources.
func (m *Manifest) Knows(id ulid.ULID) bool {
	_, known := m.blockStatus(id)
	return known
}

// blockStatus looks up whether a block was already added to the tenant's list of blocks, so that
// adding it again has no effect. The "known" result is true if the block is listed, was compacted
// into a listed block, or is recorded as removed. In that case, "status" is the result to report to
// the caller that tried to add it.
func (m *Manifest) blockStatus(id ulid.ULID) (status AddResult, known bool) {
	if b, ok := m.Find(id); ok {
		return AddResult{Version: b.AddedVersion}, true
	}
	if version, covered := m.CompactedIn(id); covered {
		return AddResult{Version: version, Covered: true}, true
	}
	removed := slices.ContainsFunc(m.Removed, func(r RemovedBlock) bool { return r.ULID == id })
	return AddResult{Version: m.Version, Covered: removed}, removed
}

// CompactedIn reports whether listed blocks contain all series of the given source block. If so, it returns a
// manifest version that lists these blocks.
func (m *Manifest) CompactedIn(source ulid.ULID) (version uint64, ok bool) {
	var shards []string
	for i := range m.Blocks {
		b := &m.Blocks[i]
		if !slices.Contains(b.Sources, source) {
			continue
		}
		if b.Shard == "" {
			return b.AddedVersion, true
		}
		shards = append(shards, b.Shard)
		version = max(version, b.AddedVersion)
	}
	return version, shardsCover(shards, "")
}

// blockIndex looks up blocks by ULID in a tenant's manifest, without a linear search. Besides the
// current blocks, it covers their compaction sources and the blocks that were removed.
type blockIndex struct {
	positions map[ulid.ULID]int // Index into Manifest.Blocks.
	coverage  Coverage
	removed   map[ulid.ULID]bool // The value is RemovedBlock.Dropped.
}

func (m *Manifest) buildIndex() *blockIndex {
	k := &blockIndex{positions: m.positions(), coverage: Coverage{}, removed: make(map[ulid.ULID]bool, len(m.Removed))}
	for i := range m.Blocks {
		k.coverage.Add(&m.Blocks[i])
	}
	for i := range m.Removed {
		k.removed[m.Removed[i].ULID] = m.Removed[i].Dropped
	}
	return k
}

// positions maps the ULID of each listed block to its index in m.Blocks.
func (m *Manifest) positions() map[ulid.ULID]int {
	positions := make(map[ulid.ULID]int, len(m.Blocks))
	for i := range m.Blocks {
		positions[m.Blocks[i].ULID] = i
	}
	return positions
}

// knows reports whether a block is known to the tenant's manifest. A known block is in the list, was
// compacted into a block in the list, or is marked as removed. It is a faster equivalent of
// Manifest.Knows.
func (k *blockIndex) knows(id ulid.ULID) bool {
	_, listed := k.positions[id]
	_, removed := k.removed[id]
	return listed || removed || k.coverage.Holds(id, "")
}

// Coverage records which original blocks a set of blocks contains. An original block is one that
// was not produced by compaction (level 1).
//
// The map key is the ID of an original block. Compaction can split a block's series into shards, so
// the value lists the shards that are present. The shard "" stands for the whole block.
type Coverage map[ulid.ULID][]string

// Add records in c that block b contains the samples of its source blocks. The source blocks
// (b.Sources) are the original blocks that b was compacted from.
func (c Coverage) Add(b *Block) {
	for _, source := range b.Sources {
		c[source] = append(c[source], b.Shard)
	}
}

// Holds reports whether the blocks recorded in c contain the data of an original, uncompacted
// block, identified by the "source" argument. A non-empty "shard" argument narrows the question to
// that subset of the block's series.
func (c Coverage) Holds(source ulid.ULID, shard string) bool {
	return shardsCover(c[source], shard)
}

// HoldsPart is like Holds, but also accepts any shard of another product for the whole source. These
// products omit empty shards, so it is impossible to check that all are present.
func (c Coverage) HoldsPart(source ulid.ULID, shard string) bool {
	if shard == "" {
		return c.Holds(source, shard) || slices.ContainsFunc(c[source], isForeignShard)
	}
	// If Mimir or Thanos compacts a hash shard, the output keeps only the shard label of meta.json.
	return c.Holds(source, shard) || slices.Contains(c[source], strings.TrimPrefix(shard, HashShardPrefix))
}

// HoldsAll reports whether HoldsPart is true for the shard of b and each of its sources.
func (c Coverage) HoldsAll(b *Block) bool {
	return !slices.ContainsFunc(b.Sources, func(source ulid.ULID) bool { return !c.HoldsPart(source, b.Shard) })
}
