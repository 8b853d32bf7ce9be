package manifest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/blocks"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/unitfmt"
)

func diffCommand() cli.Command {
	var s target.Flags
	return cli.Command{
		Name:    "diff",
		Args:    "[flags] TENANT [V1 [V2]]",
		Summary: "compare two versions of a manifest, or the latest version with the bucket",
		Long: `Shows the changes from manifest version V1 to V2. V2 defaults to the latest version. Blocks are
marked "+" if added, "-" if removed, and "~" if their metadata changed. For a removed block, the
output names the compacted blocks that now hold its samples, or notes that the samples are gone.

Without a version, compares the latest version with the objects in the bucket.`,
		Example: `duramenctl manifest diff -bucket=./data/bucket team-a
duramenctl manifest diff -bucket=./data/bucket -format=json team-a 7 9`,
		Flags: s.RegisterFlags,
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			if len(args) == 0 || len(args) > 3 {
				return cli.Usagef("expected a tenant ID and at most two manifest versions as arguments")
			}
			tenantID, err := target.ParseTenantArg(args[:1])
			if err != nil {
				return err
			}
			var numbers [2]uint64
			for i, arg := range args[1:] {
				if numbers[i], err = strconv.ParseUint(arg, 10, 64); err != nil || numbers[i] == 0 {
					return cli.Usagef("invalid manifest version %q: must be a positive integer", arg)
				}
			}
			return s.WithBucket(ctx, env, func(b *target.Bucket) error { return diff(ctx, b, tenantID, numbers) })
		},
	}
}

// diff prints the changes between two versions of a tenant's manifest, from numbers[0] to numbers[1].
// If numbers[1] is 0, the latest version is used. If numbers[0] is 0, diff instead compares the latest
// version with the objects in the bucket.
func diff(ctx context.Context, b *target.Bucket, tenantID string, numbers [2]uint64) error {
	if _, err := b.Tenants(ctx, tenantID); err != nil {
		return err
	}
	to, _, err := readVersion(ctx, b, tenantID, numbers[1])
	if err != nil {
		return err
	}
	if numbers[0] == 0 {
		return diffBucket(ctx, b, tenantID)
	}

	from, _, err := readVersion(ctx, b, tenantID, numbers[0])
	if err != nil {
		return err
	}
	// Archived sources are needed only to find the successors of removed blocks.
	removed := compare(from, to).Removed
	touched := func(other *manifest.Block) bool {
		return slices.ContainsFunc(removed, func(r removedBlock) bool { return r.MayShareSources(other) })
	}
	from, fromErr := from.WithSources(ctx, b, touched)
	to, toErr := to.WithSources(ctx, b, touched)
	if err := cmp.Or(fromErr, toErr); err != nil { // The objects of a removed block may be deleted already.
		_, _ = fmt.Fprintf(b.Env.Stderr, "warning: the successors of removed blocks may be incomplete: %v\n", err)
	}

	c := compare(from, to)
	return b.Write(c, func(w cli.Text) {
		w.Linef("tenant %s, from version %d to %d: %d blocks added, %d removed, %d changed", c.Tenant, c.From, c.To,
			len(c.Added), len(c.Removed), len(c.Changed))
		c.write(w)
	})
}

// versionDiff describes the differences between two versions of a tenant's manifest.
type versionDiff struct {
	Tenant string `json:"tenant"`
	From   uint64 `json:"from"`
	To     uint64 `json:"to"`
	// Added holds the blocks that only version To lists. Removed holds the blocks that only version
	// From lists.
	Added   []manifest.Block `json:"added"`
	Removed []removedBlock   `json:"removed"`
	// Changed holds the old and new value of each changed field, by block and JSON field name. A
	// value is null if the field is absent in that version.
	Changed map[ulid.ULID]map[string][2]json.RawMessage `json:"changed"`
	// RemovalsAdded holds the block removal records that only version To has. RemovalsDropped holds
	// the records that only version From has.
	RemovalsAdded   []ulid.ULID `json:"removals_added"`
	RemovalsDropped []ulid.ULID `json:"removals_dropped"`
	// Lost holds the time ranges of lost samples that only version To records.
	Lost []manifest.LostRange `json:"lost"`
}

// removedBlock is a block that the first of two compared manifest versions lists and the second
// does not.
type removedBlock struct {
	manifest.Block
	// CoveredBy lists the blocks that now hold this block's samples. It is empty if the samples are
	// gone.
	CoveredBy []ulid.ULID `json:"covered_by,omitempty"`
}

// compare returns the changes between two versions of a tenant's manifest, going from a to b.
func compare(a, b *manifest.Manifest) versionDiff {
	c := versionDiff{
		Tenant: a.Tenant, From: a.Version, To: b.Version,
		Added: []manifest.Block{}, Removed: []removedBlock{}, Changed: map[ulid.ULID]map[string][2]json.RawMessage{},
		RemovalsAdded: removedOnlyIn(b, a), RemovalsDropped: removedOnlyIn(a, b), Lost: []manifest.LostRange{},
	}
	for _, l := range b.Lost {
		if !slices.Contains(a.Lost, l) {
			c.Lost = append(c.Lost, l)
		}
	}

	// compactedInto maps each source block to the blocks in b that were compacted from it. Sharded
	// compaction produces more than one such block.
	compactedInto := map[ulid.ULID][]ulid.ULID{}
	shards := map[ulid.ULID]manifest.HashShard{}
	for i := range b.Blocks {
		current := &b.Blocks[i]
		shards[current.ULID], _ = manifest.ParseShard(current.Shard)
		for _, source := range current.Sources {
			compactedInto[source] = append(compactedInto[source], current.ULID)
		}
		if previous, ok := a.Find(current.ULID); !ok {
			c.Added = append(c.Added, *current)
		} else if fields := changedFields(previous, current); len(fields) > 0 {
			c.Changed[current.ULID] = fields
		}
	}

	for _, previous := range a.Blocks {
		if _, ok := b.Find(previous.ULID); ok {
			continue
		}
		var by []ulid.ULID
		for _, source := range previous.Sources {
			by = append(by, compactedInto[source]...)
		}
		if slices.ContainsFunc(previous.Sources, func(source ulid.ULID) bool { return compactedInto[source] == nil }) {
			by = nil
		}
		slices.SortFunc(by, ulid.ULID.Compare)
		from, _ := manifest.ParseShard(previous.Shard)
		by = slices.DeleteFunc(slices.Compact(by), func(id ulid.ULID) bool {
			return !from.Contains(shards[id]) && !shards[id].Contains(from)
		})
		c.Removed = append(c.Removed, removedBlock{previous, slices.Clone(by)})
	}
	return c
}

// removedOnlyIn returns the IDs of the blocks that manifest m records as removed, but the second
// manifest does not.
func removedOnlyIn(m, other *manifest.Manifest) []ulid.ULID {
	only := []ulid.ULID{}
	for _, r := range m.Removed {
		if !slices.ContainsFunc(other.Removed, func(o manifest.RemovedBlock) bool { return o.ULID == r.ULID }) {
			only = append(only, r.ULID)
		}
	}
	return only
}

// changedFields returns the fields that differ between two manifest entries of a block, keyed by
// JSON name. It compares the JSON encodings, so that fields added to the format later are included
// automatically.
func changedFields(a, b *manifest.Block) map[string][2]json.RawMessage {
	found := map[string][2]json.RawMessage{}
	for i, block := range []*manifest.Block{a, b} {
		fields := map[string]json.RawMessage{}
		data, err := json.Marshal(block)
		if err = cmp.Or(err, json.Unmarshal(data, &fields)); err != nil {
			panic(fmt.Sprintf("BUG: manifest block entry does not round-trip through JSON: %v", err))
		}
		for name, value := range fields {
			pair := found[name]
			pair[i] = value
			found[name] = pair
		}
	}
	maps.DeleteFunc(found, func(_ string, pair [2]json.RawMessage) bool { return bytes.Equal(pair[0], pair[1]) })
	return found
}

// write prints one line for each change.
func (c *versionDiff) write(w cli.Text) {
	describe := func(b *manifest.Block) string {
		return fmt.Sprintf("%s %s to %s, level %d, %d series, %d samples, %s, %s", b.ULID, target.FormatTime(b.MinTime),
			target.FormatTime(b.MaxTime), b.Level, b.Series, b.Samples, unitfmt.Bytes(b.SizeBytes), writerName(b))
	}

	for i := range c.Added {
		w.Linef("+ %s", describe(&c.Added[i]))
	}
	for i := range c.Removed {
		where := "its samples are gone"
		if c.From > c.To && c.To > 0 { // The dry run of a rebuild has version 0.
			where = fmt.Sprintf("it was added after version %d", c.To)
		} else if by := c.Removed[i].CoveredBy; len(by) > 0 {
			where = "its samples are in " + strings.Trim(strings.ReplaceAll(fmt.Sprint(by), " ", ", "), "[]")
		}
		w.Linef("- %s; %s", describe(&c.Removed[i].Block), where)
	}

	for _, id := range slices.SortedFunc(maps.Keys(c.Changed), ulid.ULID.Compare) {
		var fields []string
		for _, name := range slices.Sorted(maps.Keys(c.Changed[id])) {
			value := func(i int) string { return cmp.Or(string(c.Changed[id][name][i]), "–") }
			fields = append(fields, fmt.Sprintf("%s %s → %s", name, value(0), value(1)))
		}
		w.Linef("~ %s: %s", id, strings.Join(fields, ", "))
	}

	for _, id := range c.RemovalsAdded {
		w.Linef("removal record added: %s", id)
	}
	for _, id := range c.RemovalsDropped {
		w.Linef("removal record dropped: %s", id)
	}
	writeLost(w, c.Lost)
}

// diffBucket prints the differences between the blocks that the tenant's latest manifest lists and
// the objects that are actually in the bucket.
func diffBucket(ctx context.Context, b *target.Bucket, tenantID string) error {
	inv, err := blockcheck.TakeInventory(ctx, b, b.Manifests, tenantID)
	if err != nil {
		return err
	}

	found := slices.DeleteFunc(blocks.Compare(inv), func(f blocks.Status) bool { return f.State == blocks.Listed })
	var problems []error
	for i := range found {
		if f := &found[i]; f.State == blocks.Incomplete {
			problems = append(problems, fmt.Errorf(
				"incomplete block %s is in the manifest (the tenant's block list) but is %s", f.ULID, f.Note))
		}
	}

	return b.Write(map[string]any{"tenant": tenantID, "version": inv.Manifest.Version, "blocks": found},
		func(w cli.Text) {
			w.Linef("tenant %s, version %d: %d blocks in the manifest, %d incomplete, %d in the bucket but not in "+
				"the manifest", tenantID, inv.Manifest.Version, len(inv.Manifest.Blocks), len(problems),
				len(found)-len(problems))
			for i := range found {
				if f := &found[i]; f.State == blocks.Incomplete {
					w.Linef("- %s %s", f.ULID, f.Note)
				} else {
					w.Linef("+ %s %d objects, %s; %s", f.ULID, f.Objects, unitfmt.Bytes(f.ObjectBytes), f.Note)
				}
			}
		}, problems...)
}
