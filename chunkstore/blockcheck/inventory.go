package blockcheck

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
)

// Inventory holds a tenant's manifest together with a listing of the objects that the tenant actually
// has in the bucket.
type Inventory struct {
	// Manifest includes the archived sources, unless SourcesErr reports that some are unreadable.
	Manifest   *manifest.Manifest
	SourcesErr error
	// Blocks groups the objects by block. It includes blocks that the manifest does not list.
	Blocks map[ulid.ULID]*Objects
	// Rollups also includes rollups that the manifest does not list.
	Rollups RollupObjects
	// OtherObjects holds the objects that belong to no block, rollup or manifest, sorted by key.
	OtherObjects []bucket.Object
}

// Objects summarizes the objects of one block in the bucket.
type Objects struct {
	Files map[string]int64 // sizes by name
	Bytes int64
	// Newest is the latest modification time of the block's objects, according to the object
	// store's clock.
	Newest time.Time
}

// Manifests loads a tenant's current manifest. It is implemented by manifest.Owner.
type Manifests interface {
	Refresh(ctx context.Context, tenantID string) (*manifest.Manifest, error)
}

// TakeInventory lists a tenant's objects in the bucket, and then reads the tenant's manifest. A block
// that is added between the two steps appears to have no objects, so the caller must recheck any block
// that appears lost.
//
// If the manifest is corrupt, TakeInventory returns both an errkind.Corrupt error and an inventory
// with an empty manifest.
func TakeInventory(ctx context.Context, bkt bucket.Bucket, manifests Manifests, tenantID string) (*Inventory, error) {
	inv := &Inventory{Blocks: map[ulid.ULID]*Objects{}, Rollups: RollupObjects{}}
	err := bkt.List(ctx, tenantID+"/", true, func(o bucket.Object) error {
		inv.add(tenantID, o)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list objects of tenant %s: %w", tenantID, err)
	}

	if inv.Manifest, err = manifests.Refresh(ctx, tenantID); errkind.Of(err) == errkind.Corrupt {
		inv.Manifest = &manifest.Manifest{Tenant: tenantID}
		return inv, err
	}
	if err == nil {
		inv.Manifest, err = inv.Manifest.WithSources(ctx, bkt, nil)
	}
	if _, unreadable := errors.AsType[*manifest.SourcesError](err); err != nil && !unreadable {
		return nil, err
	}
	inv.SourcesErr = err
	return inv, nil
}

func (inv *Inventory) add(tenantID string, o bucket.Object) {
	_, id, name, ok := block.ParseKey(o.Key)
	if !ok {
		if !strings.HasPrefix(o.Key, manifest.Prefix(tenantID)) && !inv.Rollups.Add(tenantID, o) {
			inv.OtherObjects = append(inv.OtherObjects, o)
		}
		return
	}
	addObject(inv.Blocks, id, name, o)
}

// RollupObjects groups a tenant's objects by rollup.
type RollupObjects map[ulid.ULID]*Objects

// Add records o if it belongs to a rollup of the tenant, and reports whether it does.
func (r RollupObjects) Add(tenantID string, o bucket.Object) bool {
	rest, ok := strings.CutPrefix(o.Key, tenantID+"/"+block.RollupsFolder)
	if !ok {
		return false
	}
	_, id, name, ok := block.ParseKey(tenantID + "/" + rest)
	if ok {
		addObject(r, id, name, o)
	}
	return ok
}

func addObject(groups map[ulid.ULID]*Objects, id ulid.ULID, name string, o bucket.Object) {
	b := groups[id]
	if b == nil {
		b = &Objects{Files: map[string]int64{}}
		groups[id] = b
	}
	b.Files[name] = o.Size
	b.Bytes += o.Size
	if o.LastModified.After(b.Newest) {
		b.Newest = o.LastModified
	}
}

// Unlisted returns the blocks that have objects in the bucket but are not in the tenant's manifest,
// sorted by ULID. Such blocks are still being uploaded, were removed from the manifest, or were written
// by another program.
func (inv *Inventory) Unlisted() (ids []ulid.ULID) {
	for id := range inv.Blocks {
		if _, listed := inv.Manifest.Find(id); !listed {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, ulid.ULID.Compare)
	return ids
}

// Removed reports whether the tenant's manifest marks the given block as removed.
func (inv *Inventory) Removed(id ulid.ULID) bool {
	return slices.ContainsFunc(inv.Manifest.Removed, func(r manifest.RemovedBlock) bool { return r.ULID == id })
}

// Uncovered describes a block in the bucket that is missing from the tenant's manifest and is not
// redundant. Some of its samples are in none of the listed blocks.
type Uncovered struct {
	Block ulid.ULID `json:"block"`
	// Removed is true if the manifest records the block as removed, although its samples were meant
	// to be kept.
	Removed bool `json:"removed"`
	// Sources lists the block's source blocks that no block in the manifest covers.
	Sources []ulid.ULID `json:"sources"`
	// Newest is the latest modification time of the block's objects, according to the object
	// store's clock. A recently written block may be about to be added to the manifest.
	Newest time.Time `json:"newest"`
	// Fault is set instead of Sources if meta.json is corrupt, in which case the coverage is
	// unknown.
	Fault string `json:"fault,omitempty"`
}

// Uncovered returns the blocks in the bucket whose samples queries cannot see, sorted by ULID.
// Queries read only the blocks listed in the tenant's manifest. An unlisted block is returned
// unless its data was compacted into a listed block or deleted on purpose. Blocks without meta.json
// and downsampled Thanos blocks are ignored.
//
// Uncovered reads the meta.json of unlisted blocks. It fails if a bucket request fails, or with SourcesErr.
func (inv *Inventory) Uncovered(ctx context.Context, bkt bucket.Bucket, tenantID string) ([]Uncovered, error) {
	if inv.SourcesErr != nil {
		return nil, inv.SourcesErr
	}
	covered, dropped := inv.covered()
	var found []Uncovered
	for _, id := range inv.Unlisted() {
		u := Uncovered{Block: id, Removed: inv.Removed(id), Newest: inv.Blocks[id].Newest}
		if _, gone := dropped[id]; gone {
			continue
		}

		m, err := block.FetchMeta(ctx, bkt, tenantID, id)
		switch {
		case errors.Is(err, block.ErrNoMeta):
			continue
		case errkind.Of(err) == errkind.Corrupt:
			u.Fault = err.Error()
			found = append(found, u)
			continue
		case err != nil:
			return nil, fmt.Errorf("read metadata of block %s of tenant %s: %w", id, tenantID, err)
		case m.Thanos != nil && m.Thanos.Downsample.Resolution > 0:
			continue
		}

		b := m.ManifestBlock(0)
		for _, source := range b.Sources {
			if _, gone := dropped[source]; !gone && !covered.HoldsPart(source, b.Shard) {
				u.Sources = append(u.Sources, source)
			}
		}
		if len(u.Sources) > 0 && !covered.HoldsPart(id, b.Shard) {
			found = append(found, u)
		}
	}
	return found, nil
}

// covered returns two sets of blocks that may be absent from the tenant's manifest without any data
// being lost:
//   - covered: blocks whose samples are in a listed block, for example after a compaction.
//   - dropped: blocks that were deleted on purpose.
func (inv *Inventory) covered() (covered manifest.Coverage, dropped map[ulid.ULID]struct{}) {
	covered, dropped = manifest.Coverage{}, map[ulid.ULID]struct{}{}
	for i := range inv.Manifest.Blocks {
		covered.Add(&inv.Manifest.Blocks[i])
	}
	for _, r := range inv.Manifest.Removed {
		if r.Dropped {
			dropped[r.ULID] = struct{}{}
		}
	}
	return covered, dropped
}

// DuplicateSources finds data that is stored more than once. It returns the sorted ULIDs of the
// original (level 1) blocks whose data is contained in several blocks of the same shard in m.
// Duplicates only waste space until they are compacted, because queries deduplicate samples.
func DuplicateSources(m *manifest.Manifest) []ulid.ULID {
	type part struct {
		source ulid.ULID
		shard  string
	}
	times := map[part]int{}
	var found []ulid.ULID
	for i := range m.Blocks {
		for _, source := range m.Blocks[i].Sources {
			p := part{source, m.Blocks[i].Shard}
			if times[p]++; times[p] == 2 {
				found = append(found, source)
			}
		}
	}
	slices.SortFunc(found, ulid.ULID.Compare)
	return slices.Compact(found)
}

// CompareEntry compares a block's meta.json with the block's entry in the tenant's manifest. It returns
// one Fault for each field that differs. metaBytes is the size of meta.json.
func CompareEntry(m *block.Meta, metaBytes int64, entry manifest.Block) (faults []Fault) {
	own := m.ManifestBlock(metaBytes)
	compare := func(field string, meta, listed any) {
		if meta != listed {
			text := fmt.Sprintf("%s is %v in the block but %v in the manifest", field, meta, listed)
			faults = append(faults, Fault{File: block.MetaName, Offset: -1, Text: text})
		}
	}
	compare("ulid", own.ULID, entry.ULID)
	compare("min time", own.MinTime, entry.MinTime)
	compare("max time", own.MaxTime, entry.MaxTime)
	compare("compaction level", own.Level, entry.Level)
	compare("number of series", own.Series, entry.Series)
	compare("number of samples", own.Samples, entry.Samples)
	compare("number of chunks", own.Chunks, entry.Chunks)
	compare("total size", own.SizeBytes, entry.SizeBytes)
	compare("writer", own.Writer, entry.Writer)
	compare("out-of-order flag", own.OutOfOrder, entry.OutOfOrder)
	compare("packed flag", own.Packed, entry.Packed)
	if a := entry.Archived; a.Count > 0 {
		if !a.Matches(own.Sources) && !(a.Lost && slices.Equal(own.Sources, entry.PlaceholderSources())) {
			faults = append(faults,
				Fault{File: block.MetaName, Offset: -1, Text: "list of sources differs from its hash in the manifest"})
		}
	} else if !slices.Equal(own.Sources, entry.Sources) {
		compare("list of sources", fmt.Sprint(own.Sources), fmt.Sprint(entry.Sources))
	}
	return faults
}
