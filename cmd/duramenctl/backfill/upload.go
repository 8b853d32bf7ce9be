package backfill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/tsdb/tombstones"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/extent"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/unitfmt"
)

// writer identifies this command as the origin of a block. It is stored in the field duramen.writer
// of each uploaded block's meta.json.
const writer = manifest.UploadWriter + "duramenctl"

// uploader holds the state and the totals of one run of "blocks upload".
type uploader struct {
	*target.Bucket
	*uploadFlags

	progress  *cli.Progress
	writer    string
	converted []extent.Extent // Uploaded blocks must not overlap these blocks.

	listed                  []localBlock // blocks that the manifest lists under their own ULID
	sent, existing, covered int
	bytes                   int64  // bytes uploaded
	version                 uint64 // manifest version that contains all listed blocks
	problems                []error
}

// uploadAll uploads the blocks in order. If a block is rejected, uploadAll records the error and
// continues. It stops if ctx is canceled or the bucket is unavailable.
func (u *uploader) uploadAll(ctx context.Context, blocks []localBlock) error {
	m, err := u.Manifests.Current(ctx, u.server.Tenant)
	if err == nil {
		m, err = m.WithSources(ctx, u, nil)
	}
	if err != nil {
		return err
	}
	if m.Deleting() {
		return fmt.Errorf("tenant %s is being deleted, which would also delete the uploaded blocks", m.Tenant)
	}
	u.version = m.Version
	if !u.allowOverlap && !u.downsampled {
		if err := u.loadConverted(ctx, m); err != nil {
			return err
		}
	}

	total, done := int64(0), int64(0)
	for _, l := range blocks {
		total += 2 * l.bytes // Each block is read twice: for the check and for the upload.
	}
	u.progress = cli.NewProgress(u.Env, "upload", total, "bytes")

	for _, l := range blocks {
		if u.asNew {
			if l, err = l.asNew(m, u.labels); err != nil {
				u.problems = append(u.problems, err)
				continue
			}
		}
		outcome, err := u.uploadBlock(ctx, m, l)
		done += 2 * l.bytes
		u.progress.Set(done)
		u.progress.Clear()
		switch {
		case err == nil:
			_, err = fmt.Fprintf(u.Env.Stdout, "%s: %s to %s, %d series, %d samples, %s: %s\n",
				l.ULID, target.FormatTime(l.MinTime), target.FormatTime(l.MaxTime), l.Stats.NumSeries,
				l.Stats.NumSamples, unitfmt.Bytes(l.bytes), outcome)
			if err != nil {
				return err
			}
		case interrupted(ctx, err):
			return errors.Join(append(u.problems, fmt.Errorf("%w (run the command again to resume)", err))...)
		default:
			u.problems = append(u.problems, err)
		}
	}
	u.progress.Done()
	return nil
}

// interrupted reports whether the cause of err would also fail the remaining blocks.
func interrupted(ctx context.Context, err error) bool {
	return ctx.Err() != nil || errkind.Of(err) == errkind.Unavailable || errkind.Of(err) == errkind.Canceled
}

// uploadBlock checks and uploads one block, unless the tenant already has its samples. It returns a
// description of the outcome for the user.
func (u *uploader) uploadBlock(ctx context.Context, m *manifest.Manifest, l localBlock) (string, error) {
	m, err := u.withNewDeletions(ctx, m)
	if err != nil {
		return "", err
	}
	matching, err := u.matchingDeletions(ctx, m, l)
	if err != nil {
		return "", fmt.Errorf("compare block %s with the series deletions: %w", l.ULID, err)
	}
	_, listed := m.Find(l.ULID)
	_, compacted := m.CompactedIn(l.ULID)
	compacted = compacted && !listed
	if !listed && !compacted && hasDeletedSources(m, l, matching) {
		return "", fmt.Errorf("block %s was not uploaded, because it may contain samples that were deleted after an "+
			"earlier upload; add -as-new, and repeat the deletion if they must stay deleted", l.ULID)
	}

	outcome := "already compacted into another block"
	var warnings []string
	if compacted {
		if err := u.checkCompacted(m, l); err != nil {
			return "", err
		}
		if warnings, err = u.compareCompacted(ctx, l); err != nil {
			return "", fmt.Errorf("block %s: %w", l.ULID, err)
		}
		u.covered++
	} else if outcome, err = u.send(ctx, m, l, listed); err != nil {
		return "", err
	}

	lines := slices.Concat([]string{outcome}, warnings, deletionWarnings(m, l, matching, compacted))
	if after := u.Manifests.Known(m.Tenant); after != nil && after.LastDeletion() > m.LastDeletion() {
		lines = append(lines, "series were deleted during this upload; repeat the deletion if it must cover this block")
	}
	return strings.Join(lines, "\n  warning: "), nil
}

// checkCompacted returns an error if the blocks that have replaced l may not have its samples.
func (u *uploader) checkCompacted(m *manifest.Manifest, l localBlock) error {
	external := l.externalLabels(u.labels)
	otherLabels := func(b manifest.Block) bool {
		return slices.Contains(b.Sources, l.ULID) && !maps.Equal(b.Labels, external)
	}
	var problem string
	switch {
	case len(m.LostIn(l.MinTime, l.MaxTime-1)) > 0 && !u.asNew:
		problem = "samples in its time range were lost"
	case slices.ContainsFunc(m.Blocks, otherLabels):
		problem = "with other external labels"
	default:
		return nil
	}
	return fmt.Errorf("block %s was uploaded before, but %s; add -as-new to upload it again", l.ULID, problem)
}

// send uploads the missing objects of a block, and adds the block to the manifest unless it is listed.
func (u *uploader) send(ctx context.Context, m *manifest.Manifest, l localBlock, listed bool) (string, error) {
	if !listed {
		if i := slices.IndexFunc(m.Removed, func(r manifest.RemovedBlock) bool { return r.ULID == l.ULID }); i >= 0 {
			return "",
				fmt.Errorf("block %s was removed from the tenant on %s and cannot be uploaded again under the same "+
					"ULID; add -as-new to upload its samples as a new block", l.ULID,
					target.FormatTime(m.Removed[i].RemovedAt))
		}
		if err := u.check(ctx, l); err != nil {
			return "", err
		}
	}

	if err := u.claimULID(ctx, l, listed); err != nil {
		return "", fmt.Errorf("block %s: %w", l.ULID, err)
	}

	o := block.Options{
		Writer: u.writer, DeletedThrough: m.LastDeletion(), Labels: l.externalLabels(u.labels),
		OnSent: u.progress.Add,
	}
	if u.asNew {
		o.Rename = l.ULID
	}
	if u.dryRun {
		if err := block.CheckUpload(ctx, u, u.server.Tenant, l.dir, o); err != nil {
			return "", err
		}
	}
	if u.dryRun && !listed {
		u.sent++
		u.bytes += l.bytes
		return "would be uploaded", nil
	}
	if !u.dryRun {
		b, err := block.UploadWithOptions(ctx, u, u.server.Tenant, l.dir, o)
		if errors.Is(err, block.ErrDiffers) {
			err = fmt.Errorf("%w: an existing block with the same ULID is never overwritten", err)
		}
		if err != nil {
			return "", err
		}
		if !listed {
			return u.addToManifest(ctx, l, b)
		}
		u.listed = append(u.listed, l)
	}
	u.existing++
	return "already uploaded", nil
}

// addToManifest adds the uploaded block b to the tenant's manifest. It returns a description of the
// outcome.
func (u *uploader) addToManifest(ctx context.Context, l localBlock, b manifest.Block) (string, error) {
	added, err := u.Manifests.Add(ctx, u.server.Tenant, b)
	if err != nil {
		return "", err
	}
	u.version = max(u.version, added.Version)
	if added.Covered { // Another writer has just added a block that contains these samples.
		u.covered++
		return "already contained in another block", nil
	}
	u.sent++
	u.bytes += b.SizeBytes + b.SeriesIndexBytes
	u.listed = append(u.listed, l)
	return fmt.Sprintf("uploaded, added in manifest version %d", added.Version), nil
}

// check verifies a local block before its upload by reading all of its data. It returns an error if
// the block overlaps converted samples, has tombstones or is corrupt.
func (u *uploader) check(ctx context.Context, l localBlock) error {
	if err := u.checkOverlap(l); err != nil {
		return err
	}
	if err := l.checkTombstones(); err != nil {
		return err
	}

	count := 0
	report := func(f blockcheck.Fault) {
		if count++; count <= u.show {
			u.progress.Clear()
			fmt.Fprintf(u.Env.Stdout, "%s/%s\n", l.ULID, f)
		}
	}
	_, err := blockcheck.Check(ctx, blockcheck.InDirectory(l.dir), cmp.Or(l.original, l.ULID),
		blockcheck.Options{Read: u.progress.Add}, report)
	if err == nil && count > 0 {
		err = fmt.Errorf("block %s has %d integrity errors and was not uploaded: %w", l.ULID, count, errFaults)
	}
	if err != nil {
		return err
	}
	return u.checkDistinct(ctx, l)
}

// checkTombstones returns an error if samples of the block were deleted.
func (l localBlock) checkTombstones() error {
	stones, _, err := tombstones.ReadTombstones(l.dir)
	if err != nil {
		return fmt.Errorf("block %s: read tombstones: %w", l.ULID, err)
	}
	if stones.Total() > 0 || l.Stats.NumTombstones > 0 {
		return fmt.Errorf("block %s: %w", l.ULID, errTombstones)
	}
	return nil
}

// finish prints the summary of the upload. If a server URL is set, it then waits until the blocks
// are queryable.
func (u *uploader) finish(ctx context.Context) error {
	verb := "uploaded"
	if u.dryRun {
		verb = "would be uploaded"
	}
	text := fmt.Sprintf("tenant %s: %d blocks %s, %s; %d already uploaded, %d contained in other blocks, %d failed\n",
		u.server.Tenant, u.sent, verb, unitfmt.Bytes(u.bytes), u.existing, u.covered, len(u.problems))
	if len(u.listed) > 0 && u.server.URL == "" {
		text += fmt.Sprintf("manifest version %d lists all %d blocks; servers that use this bucket load it "+
			"within seconds\n", u.version, len(u.listed))
	}
	if _, err := fmt.Fprint(u.Env.Stdout, text); err != nil {
		return err
	}

	if len(u.listed) > 0 && u.server.URL != "" {
		var w Waiter
		err := w.add(ctx, u.listed, u.labels)
		if err == nil {
			err = w.await(ctx, u.Env, &u.server, u.wait)
		}
		if err != nil && !errors.Is(err, errNotQueryable) {
			return errors.Join(append(u.problems, err)...)
		}
		if err != nil {
			u.problems = append(u.problems, err)
		}
	}
	return cli.CheckFailed(errors.Join(u.problems...))
}
