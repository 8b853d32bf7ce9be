package repair

import (
	"context"
	"slices"
	"strings"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
)

// The reason of a lost range identifies the repaired block, and records whether an operator has accepted the
// loss. These parts are stored in manifests, so they must never change.
const (
	reasonPrefix     = "block "
	unreviewedSuffix = " was corrupt and only partially repaired; its replicas may have the missing samples"
	acceptedSuffix   = unreviewedSuffix + " (loss accepted)"
)

// Unreviewed returns the blocks whose repair lost samples, unless an operator has restored the block or accepted
// the loss. The result is sorted.
func Unreviewed(m *manifest.Manifest) []ulid.ULID { return repairedBlocks(m, unreviewedSuffix) }

// NeedsDeletions reports whether m must keep its finished series deletions, because a restored block could
// contain the deleted samples.
func NeedsDeletions(m *manifest.Manifest) bool { return len(restorable(m)) > 0 }

// restorable returns the quarantined blocks for which m keeps its series deletions.
func restorable(m *manifest.Manifest) []ulid.ULID {
	ids, accepted := Unreviewed(m), repairedBlocks(m, acceptedSuffix)
	for _, r := range m.Removed {
		if slices.Contains(accepted, r.ULID) {
			ids = append(ids, r.ULID)
		}
	}
	return ids
}

// Accept records that an operator has reviewed the lossy repair of a block. Queries over the lost ranges still
// return a warning. Accept is idempotent.
func Accept(ctx context.Context, manifests Manifests, m *manifest.Manifest, id ulid.ULID) error {
	change := manifest.Change{RemoveLost: LostRangesOf(m, id)}
	if len(change.RemoveLost) == 0 {
		return errkind.New(errkind.NotFound, "tenant %s has no lossy repair of block %s", m.Tenant, id)
	}
	for _, l := range change.RemoveLost {
		l.Reason = reasonPrefix + id.String() + acceptedSuffix
		change.AddLost = append(change.AddLost, l)
	}
	_, err := manifests.Swap(ctx, m.Tenant, change)
	return err
}

func repairedBlocks(m *manifest.Manifest, suffix string) (ids []ulid.ULID) {
	for _, l := range m.Lost {
		text, found := strings.CutSuffix(strings.TrimPrefix(l.Reason, reasonPrefix), suffix)
		if id, err := ulid.ParseStrict(text); found && err == nil {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, ulid.ULID.Compare)
	return slices.Compact(ids)
}

// LostRangesOf returns the accepted and the unreviewed ranges that the repair of a block has lost.
func LostRangesOf(m *manifest.Manifest, id ulid.ULID) []manifest.LostRange {
	return slices.DeleteFunc(slices.Clone(m.Lost), func(l manifest.LostRange) bool {
		return !strings.HasPrefix(l.Reason, reasonPrefix+id.String()+unreviewedSuffix)
	})
}
