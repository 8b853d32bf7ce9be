package ingester

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/metricmetadata"
	"github.com/duramendb/duramen/ingester/shipper"
	"github.com/duramendb/duramen/internal/service"
)

// maintenance schedules the background work of all tenants: head compactions, uploads, saving metadata, and
// closing idle TSDBs. It decides when work runs and how much runs at once. Each TSDB's headCompactor and
// uploader do the work.
type maintenance struct {
	ing *Ingester

	compactionSlots chan struct{}
	compactions     sync.WaitGroup // started by housekeepingLoop
	shipper         *shipper.Shipper
	uploadSlots     chan struct{}
	storedMetadata  *metricmetadata.Store
	metadataFailing atomic.Bool // true if the last attempt to save metadata failed
	gc              gcLimiter
	history         seriesHistory

	// These fields wake the loops before their next tick.
	compactionWake chan struct{}
	shipQueue      shipQueue
}

func newMaintenance(i *Ingester, bkt bucket.Bucket, reg prometheus.Registerer) *maintenance {
	m := &maintenance{
		ing:             i,
		compactionSlots: make(chan struct{}, compactionConcurrency()),
		shipper:         shipper.New(bkt, i.catalog, i.opts.Writer, i.opts.Tracing, i.now, i.log, reg),
		uploadSlots:     make(chan struct{}, uploadConcurrency),
		storedMetadata:  metricmetadata.New(bkt, i.limits, i.now, i.log),
		compactionWake:  make(chan struct{}, 1),
		shipQueue:       shipQueue{wake: make(chan struct{}, 1)},
	}
	m.storedMetadata.Accounts, m.shipper.Upload = i.opts.Accounts, m.upload
	return m
}

// run runs all loops until ctx is canceled.
func (m *maintenance) run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return m.housekeepingLoop(ctx) })
	g.Go(func() error { return m.shipLoop(ctx) })
	g.Go(func() error {
		for range service.Ticks(ctx, service.Schedule{Interval: metadataSaveInterval}) {
			m.saveMetadata(ctx)
		}
		return ctx.Err()
	})
	return g.Wait()
}

// finish waits for the running head compactions, and saves the metadata. All tenants must be stopped.
func (m *maintenance) finish() {
	m.compactions.Wait()

	// An unavailable bucket must not delay the shutdown for long.
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	m.saveMetadata(ctx)
}

// wake signals a background loop without blocking.
func wake(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
