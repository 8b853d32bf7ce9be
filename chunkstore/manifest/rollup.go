package manifest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/internal/errkind"
)

// Rollup describes a summary of one week of a tenant's samples. Package rollup defines its contents.
// A rollup is derived data: it can always be rebuilt from the blocks.
type Rollup struct {
	ULID ulid.ULID `json:"ulid"`
	// MinTime and MaxTime are the half-open time range of the week, in milliseconds since the Unix epoch.
	MinTime int64 `json:"min_time"`
	MaxTime int64 `json:"max_time"`
	// Interval is the length of the intervals that the rollup summarizes, in milliseconds.
	Interval int64 `json:"interval"`
	// Shard is the HashShard of the series in the rollup, with their external labels. It is empty if the
	// rollup has all series.
	Shard string `json:"shard,omitempty"`
	// Packed is true if the chunks share their timestamps, as in a packed block.
	Packed bool `json:"packed,omitempty"`
	// Blocks are the blocks from which the rollup was built, or their copies in another format. The
	// manifest lists all of them. A query may read a day from the rollup only if no other block overlaps
	// that day and shard.
	Blocks []ulid.ULID `json:"blocks"`
	Series uint64      `json:"series"`
	// Samples is the number of samples that the rollup summarizes.
	Samples uint64 `json:"samples"`
	Chunks  uint64 `json:"chunks"`
	// SizeBytes is the total size of the chunk files.
	SizeBytes int64 `json:"size_bytes"`
	// SeriesIndexBytes and DirectoryBytes have the same meaning as in Block, but are never 0.
	SeriesIndexBytes int64 `json:"sidecar_bytes"`
	DirectoryBytes   int64 `json:"directory_bytes"`
	// AddedAt is when the rollup was added to the manifest, in milliseconds since the Unix epoch.
	AddedAt int64 `json:"added_at"`
}

// Bytes returns the total size of the rollup's objects.
func (r *Rollup) Bytes() int64 { return r.SizeBytes + r.SeriesIndexBytes }

// HashShard returns the parsed r.Shard.
func (r *Rollup) HashShard() HashShard {
	s, _ := ParseShard(r.Shard)
	return s
}

// replaces reports whether r and other cannot be listed together.
func (r *Rollup) replaces(other Rollup) bool {
	a, b := r.HashShard(), other.HashShard()
	return r.MinTime == other.MinTime && (a == b || a.Count != b.Count || r.Interval != other.Interval)
}

func compareRollups(a, b Rollup) int {
	return cmp.Or(cmp.Compare(a.MinTime, b.MinTime), cmp.Compare(a.HashShard().Index, b.HashShard().Index))
}

// weekMillis is the length of a rollup. Weeks are counted from the Unix epoch.
const weekMillis = 7 * 24 * 60 * 60 * 1000

// AddRollup lists a fully uploaded rollup and sets its AddedAt field. It replaces the rollups of the
// same week that have the same shard, another shard count or another interval.
//
// AddRollup is idempotent. It returns ErrConflict if a block in r.Blocks is no longer listed. See
// Add for the other errors.
func (o *Owner) AddRollup(ctx context.Context, tenantID string, r Rollup) error {
	if err := r.validate(); err != nil {
		return err
	}
	r.Blocks = slices.Clone(r.Blocks)

	return o.edit(ctx, tenantID, "add rollup "+r.ULID.String(), func(d *draft) error {
		if d.next.HasRollup(r.ULID) {
			return nil
		}
		if !r.blocksListed(d.next.positions()) {
			return conflict("a source block of the rollup is no longer listed")
		}

		d.dropRollups(r.replaces)
		r.AddedAt = d.at
		d.next.Rollups = slices.Concat(d.next.Rollups, []Rollup{r})
		slices.SortFunc(d.next.Rollups, compareRollups)
		d.changed = true
		return nil
	})
}

// DropRollup removes a rollup from the manifest. It does nothing if the rollup is not listed. The
// reconciler deletes the objects later. Errors are as for Add.
func (o *Owner) DropRollup(ctx context.Context, tenantID string, id ulid.ULID) error {
	err := o.edit(ctx, tenantID, "drop rollup "+id.String(), func(d *draft) error {
		if !d.next.HasRollup(id) {
			return errUnlisted
		}
		d.dropRollups(func(r Rollup) bool { return r.ULID == id })
		return nil
	})
	if errors.Is(err, errUnlisted) {
		return nil
	}
	return err
}

// HasRollup reports whether the manifest lists the rollup.
func (m *Manifest) HasRollup(id ulid.ULID) bool {
	return slices.ContainsFunc(m.Rollups, func(r Rollup) bool { return r.ULID == id })
}

// RollupBytes returns the total size of the listed rollups.
func (m *Manifest) RollupBytes() (sum int64) {
	for i := range m.Rollups {
		sum += m.Rollups[i].Bytes()
	}
	return sum
}

// dropRollups removes the matching rollups without modifying the slice of the base version.
func (d *draft) dropRollups(matches func(Rollup) bool) {
	if !slices.ContainsFunc(d.next.Rollups, matches) {
		return
	}
	d.next.Rollups = slices.DeleteFunc(slices.Clone(d.next.Rollups), matches)
	if len(d.next.Rollups) == 0 {
		d.next.Rollups = nil
	}
	d.changed = true
}

// moveRollups makes the rollups of one block refer to another block with the same samples.
func (d *draft) moveRollups(from, to ulid.ULID) {
	d.next.Rollups = slices.Clone(d.next.Rollups)
	for i := range d.next.Rollups {
		r := &d.next.Rollups[i]
		if at := slices.Index(r.Blocks, from); at >= 0 {
			r.Blocks = slices.Clone(r.Blocks)
			r.Blocks[at] = to
		}
	}
}

// dropRollupsOfRemovedBlocks ensures that samples leave the rollups in the same version in which
// they leave the blocks. Comparing IDs is sufficient, because no edit changes the samples, the time
// range or the labels of a listed block.
func (d *draft) dropRollupsOfRemovedBlocks() {
	if len(d.next.Rollups) > 0 {
		positions := d.next.positions()
		d.dropRollups(func(r Rollup) bool { return !r.blocksListed(positions) })
	}
}

func (r *Rollup) blocksListed(positions map[ulid.ULID]int) bool {
	for _, id := range r.Blocks {
		if _, listed := positions[id]; !listed {
			return false
		}
	}
	return true
}

// validate returns an errkind.Invalid error if a field of r is missing or out of range.
func (r *Rollup) validate() error {
	var problem string
	switch {
	case r.ULID == ulid.ULID{}:
		problem = "the ULID is missing"
	case r.MinTime%weekMillis != 0 || r.MaxTime-r.MinTime != weekMillis:
		problem = "the time range is not an aligned week"
	case r.Interval <= 0:
		problem = "the interval is not positive"
	case isForeignShard(r.Shard):
		problem = "the shard is not a hash shard"
	case len(r.Blocks) == 0:
		problem = "the source blocks are missing"
	case r.SizeBytes < 0 || r.DirectoryBytes <= 0 || r.DirectoryBytes > r.SeriesIndexBytes:
		problem = "a size is out of range"
	default:
		return nil
	}
	return errkind.New(errkind.Invalid, "invalid rollup %s: %s", r.ULID, problem)
}

func (m *Manifest) validateRollups() error {
	if len(m.Rollups) == 0 {
		return nil
	}
	positions := m.positions()
	for i := range m.Rollups {
		r := &m.Rollups[i]
		if err := r.validate(); err != nil {
			return err
		}
		if i > 0 && (compareRollups(m.Rollups[i-1], *r) > 0 || r.replaces(m.Rollups[i-1])) {
			return fmt.Errorf("invalid manifest: rollup %s is out of order", r.ULID)
		}
		if !r.blocksListed(positions) {
			return fmt.Errorf("invalid manifest: a source block of rollup %s is not listed", r.ULID)
		}
	}
	return nil
}
