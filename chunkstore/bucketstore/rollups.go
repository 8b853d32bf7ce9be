package bucketstore

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/chunkstore/indexbuild"
)

// Manifests records what queries find out about the objects in the bucket. manifest.Owner implements it.
type Manifests interface {
	indexbuild.Annotator
	DropRollup(ctx context.Context, tenant string, id ulid.ULID) error
}

const (
	// dropInterval is the timeout of an attempt to drop a rollup, and the delay before the next attempt.
	dropInterval = time.Minute
	// maxDrops limits the attempts per dropInterval. A later query reports the other rollups again.
	maxDrops = 256
)

// rollupDropper removes missing and corrupt rollups from their manifests in the background, so that the
// compactor rebuilds them.
type rollupDropper struct {
	manifests Manifests
	now       func() time.Time
	log       *slog.Logger
	found     prometheus.Counter

	ctx    context.Context //nolint:containedctx // Attempts outlive their queries. Canceled by close.
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu      sync.Mutex
	started map[rollupKey]time.Time
}

type rollupKey struct {
	tenant string
	id     ulid.ULID
}

func newRollupDropper(m Manifests, now func() time.Time, log *slog.Logger, reg prometheus.Registerer) *rollupDropper {
	d := &rollupDropper{manifests: m, now: now, log: log, started: map[rollupKey]time.Time{}}
	d.found = promauto.With(reg).NewCounter(prometheus.CounterOpts{
		Name: "duramen_reader_unreadable_rollups_total",
		Help: "Total number of missing or corrupt rollups that queries found. A rollup is counted at most once " +
			"per minute.",
	})
	d.ctx, d.cancel = context.WithCancel(context.Background())
	return d
}

// report implements reader.Config.OnBadRollup. It must not be called after close.
func (d *rollupDropper) report(tenant string, id ulid.ULID, cause error) {
	if !d.mayStart(rollupKey{tenant, id}, d.now()) {
		return
	}
	d.found.Inc()
	d.log.Warn("rollup is missing or corrupt, dropping it so that it is rebuilt", "tenant", tenant, "rollup", id,
		"err", cause)
	if d.manifests == nil {
		return
	}
	d.wg.Go(func() {
		ctx, cancel := context.WithTimeout(d.ctx, dropInterval)
		defer cancel()
		if err := d.manifests.DropRollup(ctx, tenant, id); err != nil {
			d.log.Warn("failed to drop a rollup from the manifest", "tenant", tenant, "rollup", id, "err", err)
		}
	})
}

func (d *rollupDropper) mayStart(key rollupKey, now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.started, func(_ rollupKey, t time.Time) bool { return now.Sub(t) >= dropInterval })
	if _, recent := d.started[key]; recent || len(d.started) >= maxDrops {
		return false
	}
	d.started[key] = now
	return true
}

func (d *rollupDropper) close() error {
	d.cancel()
	d.wg.Wait()
	return nil
}
