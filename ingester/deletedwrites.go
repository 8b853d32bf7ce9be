package ingester

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/service"
)

const (
	// inTransitAge is the age up to which a sample was probably on its way when its series was deleted.
	inTransitAge = 30 * time.Second
	// deletedWritesPause separates the rounds of deletedWritesLoop, and deletedWritesTimeout limits the time
	// for one tenant's selectors in a round. Together they bound the CPU time of a tenant.
	deletedWritesPause   = 5 * time.Second
	deletedWritesTimeout = 250 * time.Millisecond
	// deletedWritesFetchTimeout limits the wait for one manifest.
	deletedWritesFetchTimeout = 10 * time.Second
	// deletedWritesWarning is how long the health check warns, which is long enough for its alert to fire.
	deletedWritesWarning = 15 * time.Minute
	// spareLateWrites is the number of late writes that are kept even if the head is empty.
	spareLateWrites = 100
)

// lateWrites holds the writes of one TSDB that have not been compared with the tenant's series deletions.
// A deletion also hides samples that reach an ingester later, and their sender must learn about that.
// The comparison runs in the background, because it needs the bucket and the tenant's regular expressions.
type lateWrites struct {
	mu     sync.Mutex
	series map[uint64]lateWrite // by series reference
	// No deletion in this manifest version covers a timestamp at or after deletedBefore.
	version       uint64
	deletedBefore int64
}

// lateWrite describes the old samples that one series has received. Times are in milliseconds since the
// Unix epoch.
type lateWrite struct {
	labels                 labels.Labels
	mint, maxt, receivedAt int64
}

// noteLateWrites records the series of a stored batch that have samples in the time range of a deletion.
// After a change of the manifest, that range is unknown until the next comparison.
func (inst *tsdbInstance) noteLateWrites(b *ingesterapi.Batch, r *ingesterapi.PushResult) {
	i, w := inst.tenant.ing, &inst.lateWrites
	version := i.catalog.NewestVersion(inst.tenant.id)
	now := i.now()
	before := now.Add(-inTransitAge).UnixMilli()
	w.mu.Lock()
	if version == w.version {
		before = min(before, w.deletedBefore)
	}
	w.mu.Unlock()
	if before <= 0 || b.InOrderOnly { // Rule results are always late, by their query offset.
		return
	}

	index, _ := inst.db.Head().Index() // The index of a head cannot fail to open, and needs no Close.
	var builder labels.ScratchBuilder
	var previous ingesterapi.Series
	for n, s := range b.Series {
		write := lateWrite{mint: math.MaxInt64, maxt: math.MinInt64, receivedAt: now.UnixMilli()}
		for _, f := range b.Floats[previous.FloatsEnd:s.FloatsEnd] {
			write.mint, write.maxt = min(write.mint, f.T), max(write.maxt, f.T)
		}
		for _, h := range b.Histograms[previous.HistogramsEnd:s.HistogramsEnd] {
			write.mint, write.maxt = min(write.mint, h.T), max(write.maxt, h.T)
		}
		previous = s
		// A rejected series is not in the index.
		if write.mint < before && index.Series(storage.SeriesRef(r.Refs[n]), &builder, nil) == nil {
			write.labels = builder.Labels()
			w.add(r.Refs[n], write, inst.db.Head().NumSeries())
			wake(i.lateWritesWake)
		}
	}
}

// add records a write. The number of entries stays proportional to the head, which the series limit bounds.
func (w *lateWrites) add(ref uint64, write lateWrite, headSeries uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.series == nil {
		w.series = map[uint64]lateWrite{}
	}
	if earlier, ok := w.series[ref]; ok {
		write.mint, write.maxt = min(write.mint, earlier.mint), max(write.maxt, earlier.maxt)
		write.receivedAt = max(write.receivedAt, earlier.receivedAt)
	} else if uint64(len(w.series)) > 2*headSeries+spareLateWrites {
		return
	}
	w.series[ref] = write
}

// deletedWritesLoop compares the late writes of all tenants with their deletions until ctx is canceled.
func (i *Ingester) deletedWritesLoop(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-i.lateWritesWake:
		}

		// The comparison does not use the TSDBs, so it must not keep them open.
		var errs []error
		for _, inst := range slices.Collect(i.tenants.openInstances()) {
			if err := inst.compareLateWrites(ctx); err != nil {
				errs = append(errs, err)
			}
		}
		pause := deletedWritesPause
		if len(errs) > 0 && ctx.Err() == nil {
			i.log.Warn("comparing old samples with series deletions failed, will retry",
				"tenants", len(errs), "err", errs[0])
			pause = time.Minute
		}
		if err := service.Wait(ctx, pause); err != nil {
			return err
		}
	}
}

// compareLateWrites reports the late writes that a deletion hides. Unchecked writes stay for the next round.
func (inst *tsdbInstance) compareLateWrites(ctx context.Context) error {
	i, w := inst.tenant.ing, &inst.lateWrites
	w.mu.Lock()
	writes := w.series
	w.series = nil
	w.mu.Unlock()
	if len(writes) == 0 {
		return nil
	}
	defer func() {
		for ref, write := range writes {
			w.add(ref, write, inst.db.Head().NumSeries())
			wake(i.lateWritesWake)
		}
	}()

	ctx, cancel := context.WithTimeout(ctx, deletedWritesFetchTimeout)
	defer cancel()
	m, err := i.catalog.Current(ctx, inst.tenant.id)
	if err == nil && m.Version < i.catalog.NewestVersion(inst.tenant.id) {
		m, err = i.catalog.Refresh(ctx, inst.tenant.id)
	}
	if err != nil {
		return err
	}

	w.mu.Lock()
	w.version, w.deletedBefore = m.Version, 0
	for n := range m.Deletions {
		w.deletedBefore = max(w.deletedBefore, m.Deletions[n].MaxTime+1)
	}
	w.mu.Unlock()
	return i.reportDeletedWrites(m, writes)
}

// reportDeletedWrites counts and logs the writes that an earlier deletion of m hides. It removes the
// checked entries from writes.
func (i *Ingester) reportDeletedWrites(m *manifest.Manifest, writes map[uint64]lateWrite) error {
	set, err := tombstone.New(m.Deletions)
	if err != nil {
		return err
	}
	began, logged := time.Now(), false
	for ref, write := range writes {
		if time.Since(began) > deletedWritesTimeout {
			break
		}
		delete(writes, ref)
		for _, n := range set.Matching(write.labels, nil) {
			d := &m.Deletions[n]
			if d.CreatedAt >= write.receivedAt || write.maxt < d.MinTime || write.mint > d.MaxTime {
				continue
			}
			i.metrics.deletedWrites.Inc()
			if !logged {
				logged = true
				i.lastDeletedWrite.Store(i.now().UnixMilli())
				i.log.Warn("samples were written into a deleted time range, and the deletion hides them",
					"tenant", m.Tenant, "deletion", d.ID, "metric", write.labels.Get(labels.MetricName))
			}
			break
		}
	}
	return nil
}

// CheckDeletedWrites is the health check that warns after a series deletion has hidden newly written samples.
func (i *Ingester) CheckDeletedWrites() error {
	if i.now().Sub(time.UnixMilli(i.lastDeletedWrite.Load())) > deletedWritesWarning {
		return nil
	}
	return health.AsWarning(errors.New("samples were written into a deleted time range, and the deletion hides " +
		"them; see the log for the tenant, and upload corrected samples as blocks"))
}
