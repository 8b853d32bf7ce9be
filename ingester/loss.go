package ingester

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ingester/wal"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/tenant"
)

// headSpan is how far behind the clock samples are that go into a log, beside those that are out of order: a head spans
// three hours until it is cut.
const headSpan = 3 * time.Hour

// lossRecorded is a file beside the report: the manifest knows of the loss.
const lossRecorded = "recorded"

// recordLossTimeout bounds how long the start waits for the bucket to record one tenant's loss.
const recordLossTimeout = 5 * time.Second

// reportLoss handles the losses that the open has found, before the tenant serves queries. In a
// cluster, the ingester then counts as one that has lost its disk.
func (l *tsdbInstance) reportLoss() error {
	cfg := &l.tenant.ing.cfg
	var before int64
	for i := range l.report.LostWAL {
		d := &l.report.LostWAL[i]
		lost, err := lostRange(d, 0, 1, 0)
		if err != nil {
			return err
		}
		before = max(before, lost.MaxTime)
		if !cfg.Replicated && !fsutil.Exists(filepath.Join(d.Backup, lossRecorded)) {
			l.lossUnrecorded.Store(true)
		}
	}

	if before == 0 || cfg.ReportLoss == nil {
		return nil
	}
	if err := cfg.ReportLoss(before); err != nil {
		return fmt.Errorf("report lost samples to the ring: %w", err)
	}
	return nil
}

// recordLossAtStart records a tenant's loss in the manifest before the ingester serves queries. After
// a failure, each attempt to ship retries it.
func (i *Ingester) recordLossAtStart(ctx context.Context, l *tsdbInstance) {
	if !l.lossUnrecorded.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, recordLossTimeout)
	defer cancel()
	err := i.mayShip(ctx, l.tenant)
	if err == nil {
		err = i.recordLossOf(ctx, l)
	}
	if err != nil {
		i.log.Error("lost samples not recorded in the manifest, retrying", "tenant", l.tenant.id, "err", err)
	}
}

// recordLossOf records the tenant's losses in the manifest, unless other replicas have the samples.
func (i *Ingester) recordLossOf(ctx context.Context, l *tsdbInstance) error {
	if !l.lossUnrecorded.Load() {
		return nil
	}
	id, head := l.tenant.id, l.db.Head()
	err := recordLoss(ctx, i.catalog, id, l.report.LostWAL, i.limits.OutOfOrderWindow(id), head.MinTime(), head.MaxTime())
	l.lossUnrecorded.Store(err != nil)
	return err
}

// checkUnrecordedLoss rejects a query over lost samples until the manifest can supply the warning.
func (l *tsdbInstance) checkUnrecordedLoss(mint, maxt int64) error {
	if !l.lossUnrecorded.Load() {
		return nil
	}
	head, window := l.db.Head(), l.tenant.ing.limits.OutOfOrderWindow(l.tenant.id)
	for i := range l.report.LostWAL {
		lost, err := lostRange(&l.report.LostWAL[i], window, head.MinTime(), head.MaxTime())
		if err == nil && mint < lost.MaxTime && maxt >= lost.MinTime {
			return errkind.New(errkind.Unavailable, "samples of tenant %s were lost, and the loss is not recorded in the "+
				"bucket yet: %s", l.tenant.id, lost.Reason)
		}
	}
	return nil
}

// recordLoss has the manifest say which times the damaged stretches of a tenant's logs can have held, once for each folder
// that was set aside. mint and maxt, both inclusive, are what the head holds now; above one another when that is nothing.
func recordLoss(
	ctx context.Context, to Catalog, tenantID string, damages []wal.Damage, window time.Duration, mint, maxt int64,
) error {
	var errs []error
	backups := map[string]error{}
	for i := range damages {
		d := &damages[i]
		if _, err := os.Stat(filepath.Join(d.Backup, lossRecorded)); err == nil {
			continue
		}
		l, err := lostRange(d, window, mint, maxt)
		if err == nil {
			err = to.RecordLostRange(ctx, tenantID, l)
		}
		backups[d.Backup] = errors.Join(backups[d.Backup], err)
	}
	for backup, err := range backups {
		if err == nil {
			err = fsutil.WriteFile(filepath.Join(backup, lossRecorded), []byte("The manifest says which times are concerned.\n"))
		}
		errs = append(errs, err)
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("record what was lost: %w", err)
	}
	return nil
}

// lostRange bounds the samples that the stretch can have held: those that were in order or within window behind the clock
// while the segment was written, and those around what else the log held. When it was written, the
// times of the files that were set aside tell.
func lostRange(d *wal.Damage, window time.Duration, mint, maxt int64) (manifest.LostRange, error) {
	if d.MaxTime != 0 {
		return manifest.LostRange{MinTime: d.MinTime, MaxTime: d.MaxTime, Reason: d.Reason}, nil
	}
	begin, end, err := d.WritePeriod()
	if err != nil {
		return manifest.LostRange{}, fmt.Errorf("damage of %s segment %d: %w", d.Log, d.Segment, err)
	}
	l := manifest.LostRange{
		MinTime: begin.Add(-headSpan - window).UnixMilli(),
		MaxTime: end.Add(tenant.MaxFutureTolerance).UnixMilli() + 1,
		Reason: fmt.Sprintf("%d bytes of the write log %s could not be read, segment %d, kept in %s",
			d.Bytes, d.Log, d.Segment, filepath.Base(d.Backup)),
	}
	if mint <= maxt {
		l.MinTime, l.MaxTime = min(l.MinTime, mint-window.Milliseconds()), max(l.MaxTime, maxt+1)
	}
	return l, nil
}
