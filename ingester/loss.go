package ingester

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"time"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/tenant"
)

// headSpan is the time range that a TSDB head covers before it is compacted. An in-order sample is
// therefore at most this old at the moment it is written to the WAL.
const headSpan = 3 * time.Hour

// lossRecordedFile is the name of a marker file in the backup of a corrupt WAL. The marker shows that
// the data loss has been reported, in the tenant's manifest or through Options.ReportLoss.
const lossRecordedFile = "recorded"

// recordLossTimeout is the timeout, at startup, for writing the time range of a tenant's lost samples
// to its manifest.
const recordLossTimeout = 5 * time.Second

// reportLoss handles samples that a tenant lost through WAL corruption or missing files. It runs
// when the TSDB is opened, before the tenant's data can be queried.
//
// In a cluster, it calls Options.ReportLoss, so that queries read the affected time range from other
// zones. Without replication, no other copy exists, so it arranges for queries over that range to
// return a warning.
func (u *uploader) reportLoss() error {
	opts := &u.tenant.ing.opts
	for i := range u.inst.report.LostWAL {
		recorded := filepath.Join(u.inst.report.LostWAL[i].Backup, lossRecordedFile)
		if fsutil.Exists(recorded) {
			continue
		}
		if opts.ReportLoss == nil || !opts.Replicated() {
			u.lossUnrecorded.Store(true)
			continue
		}

		err := opts.ReportLoss("files of tenant " + u.tenant.id + " are corrupt or missing")
		if err == nil {
			err = fsutil.WriteFile(recorded, []byte("The loss was reported to the cluster.\n"))
		}
		if err != nil {
			return fmt.Errorf("failed to notify other ring members that this ingester lost samples: %w", err)
		}
	}
	return nil
}

// reportQuarantine reports the corrupt blocks that may not be in the bucket as a loss, once per process. The
// other zones then upload their replicas. Without replicas, it returns an error for such a block.
func (u *uploader) reportQuarantine() error {
	t, opts := u.tenant, &u.tenant.ing.opts
	if opts.ReportLoss == nil || !opts.Replicated() {
		return u.inst.checkQuarantine(math.MinInt64, math.MaxInt64)
	}
	for _, q := range u.inst.blocks.Lost() {
		if _, reported := t.ing.reportedBlocks.Load(q.ULID); reported {
			continue
		}
		if err := opts.ReportLoss(fmt.Sprintf("block %s of tenant %s is corrupt", q.ULID, t.id)); err != nil {
			return err
		}
		t.ing.reportedBlocks.Store(q.ULID, true)
	}
	return nil
}

// recordLossAtStart writes the time range of a tenant's lost samples to its manifest, so that queries
// over that range return a warning. It runs before the ingester serves queries. A failed write is
// retried with each block upload.
func (u *uploader) recordLossAtStart(ctx context.Context) {
	if !u.lossUnrecorded.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, recordLossTimeout)
	defer cancel()

	err := u.tenant.ing.tenantDeletions.checkUploadAllowed(ctx, u.tenant)
	if err == nil {
		err = u.recordPendingLoss(ctx)
	}
	if err != nil {
		u.tenant.ing.log.Error(
			"failed to record a data loss in the tenant's block manifest, will retry; until then, queries of "+
				"that time range fail",
			"tenant", u.tenant.id, "err", err)
	}
}

// recordPendingLoss records the time ranges in which this ingester lost samples of the tenant, so
// that queries over these ranges return a warning. The ranges are stored in the tenant's manifest,
// next to its list of blocks. It does nothing if they are already recorded, or if other replicas
// have the samples.
func (u *uploader) recordPendingLoss(ctx context.Context) error {
	if !u.lossUnrecorded.Load() {
		return nil
	}
	ing, id, head := u.tenant.ing, u.tenant.id, u.db.Head()
	err := recordLoss(ctx, ing.catalog, id, u.inst.report.LostWAL, ing.limits.For(id).OutOfOrderTimeWindow,
		head.MinTime(), head.MaxTime())
	u.lossUnrecorded.Store(err != nil)
	return err
}

// checkUnrecordedLoss returns an error if the ingester has lost samples in [mint, maxt] and has not
// yet recorded the loss in the bucket. Queriers need that record to warn that a result is
// incomplete, so queries must fail until it exists.
func (u *uploader) checkUnrecordedLoss(mint, maxt int64) error {
	if !u.lossUnrecorded.Load() {
		return nil
	}
	head, window := u.db.Head(), u.tenant.ing.limits.For(u.tenant.id).OutOfOrderTimeWindow
	for i := range u.inst.report.LostWAL {
		lost, err := lostRange(&u.inst.report.LostWAL[i], window, head.MinTime(), head.MaxTime())
		if err == nil && mint < lost.MaxTime && maxt >= lost.MinTime {
			return errkind.New(errkind.Unavailable,
				"samples of tenant %s in the queried time range were lost (%s); such queries fail until the ingester "+
					"has recorded the loss in the bucket", u.tenant.id, lost.Reason)
		}
	}
	return nil
}

// recordLoss records which time ranges may have lost samples through WAL corruption, so that queries
// over them return a warning. The ranges are stored in the bucket, in the tenant's manifest. Each
// corruption is recorded only once.
//
// The "window" argument is the out-of-order window. mint and maxt are the inclusive bounds of the
// head. For an empty head, mint is greater than maxt.
func recordLoss(
	ctx context.Context, catalog Catalog, tenantID string, corruptions []wal.Corruption,
	window time.Duration, mint, maxt int64,
) error {
	var errs []error
	backups := map[string]error{}
	for i := range corruptions {
		d := &corruptions[i]
		if _, err := os.Stat(filepath.Join(d.Backup, lossRecordedFile)); err == nil {
			continue
		}
		l, err := lostRange(d, window, mint, maxt)
		if err == nil {
			err = catalog.RecordLostRange(ctx, tenantID, l)
		}
		backups[d.Backup] = errors.Join(backups[d.Backup], err)
	}

	// A marker file in the backup of the corrupt WAL keeps the range from being recorded again.
	for backup, err := range backups {
		if err == nil {
			err = fsutil.WriteFile(filepath.Join(backup, lossRecordedFile),
				[]byte("The lost time range is recorded in the manifest.\n"))
		}
		errs = append(errs, err)
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("failed to record the time range of lost samples in the tenant's block manifest: %w", err)
	}
	return nil
}

// lostRange estimates the time range of the samples that were lost because a WAL segment is
// corrupt. The range covers every timestamp that the ingester would have accepted while it was
// writing that segment. The "window" argument is the out-of-order window, and [mint, maxt] is the
// time range of the TSDB head.
func lostRange(d *wal.Corruption, window time.Duration, mint, maxt int64) (manifest.LostRange, error) {
	if d.MaxTime != 0 {
		return manifest.LostRange{MinTime: d.MinTime, MaxTime: d.MaxTime, Reason: d.Reason}, nil
	}

	begin, end, err := d.WritePeriod()
	if err != nil {
		return manifest.LostRange{}, fmt.Errorf(
			"failed to find the time range of samples lost in corrupt %s segment %d: %w", d.Log, d.Segment, err)
	}

	l := manifest.LostRange{
		MinTime: begin.Add(-headSpan - window).UnixMilli(),
		MaxTime: end.Add(tenant.MaxFutureTolerance).UnixMilli() + 1,
		Reason: fmt.Sprintf("%d bytes of WAL directory %s are unreadable in segment %d, backup in %s",
			d.Bytes, d.Log, d.Segment, filepath.Base(d.Backup)),
	}
	// Also cover the head's time range, because a client may have been sending old samples.
	if mint <= maxt {
		l.MinTime, l.MaxTime = min(l.MinTime, mint-window.Milliseconds()), max(l.MaxTime, maxt+1)
	}
	return l, nil
}
