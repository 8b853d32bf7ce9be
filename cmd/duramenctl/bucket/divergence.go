package bucket

import (
	"fmt"
	"slices"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
)

// describeDivergence returns one notice for each block and series deletion whose effect changes when the manifest
// "from" replaces the diverged manifest "to".
func describeDivergence(from, to *manifest.Manifest) (notices []string) {
	var kept []manifest.Block
	for _, b := range to.Blocks {
		if _, listed := from.Find(b.ULID); listed {
			continue
		}
		outcome := "a server can query it again unless you move it out of the bucket"
		if b.FromCompactor() { // A scan cannot distinguish this block from the output of a failed compaction.
			outcome = `if it has additional samples, queries report a gap until you run "duramenctl manifest rebuild ` +
				`-force -accept-lost-tombstones" or move the block out of the bucket`
		}
		kept = append(kept, b)
		notices = append(notices,
			fmt.Sprintf("only the destination lists block %s; it is kept, and %s", b.ULID, outcome))
	}

	for _, d := range deletionsOnlyIn(to, from) {
		notices = append(notices, fmt.Sprintf("only the destination has %s; the copy discards it, so repeat it if the "+
			"samples must stay deleted", describeDeletion(d)))
	}
	for _, d := range deletionsOnlyIn(from, to) {
		if slices.ContainsFunc(kept, func(b manifest.Block) bool { return b.Overlaps(d.MinTime, d.MaxTime) }) {
			notices = append(notices, fmt.Sprintf("only the source has %s; it may not cover the kept blocks, so "+
				"repeat it after they are listed again", describeDeletion(d)))
		}
	}
	return notices
}

// deletionsOnlyIn returns the deletions of m that the other manifest lacks. Diverged manifests can use one ID for
// different deletions.
func deletionsOnlyIn(m, other *manifest.Manifest) []manifest.Deletion {
	return slices.DeleteFunc(slices.Clone(m.Deletions), func(d manifest.Deletion) bool {
		return slices.ContainsFunc(other.Deletions, func(o manifest.Deletion) bool {
			return o.ID == d.ID && o.CreatedAt == d.CreatedAt && slices.Equal(o.Selectors, d.Selectors)
		})
	})
}

func describeDeletion(d manifest.Deletion) string {
	return fmt.Sprintf("the deletion of %#q from %s to %s",
		d.Selectors, target.FormatTime(max(d.MinTime, 0)), target.FormatTime(d.MaxTime))
}
