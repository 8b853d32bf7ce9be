// Package querier configures and assembles the read path.
//
// Package api serves the Prometheus HTTP API. Package engine admits, evaluates and retries queries.
// Package eval computes PromQL over arrays. The packages in storage read samples from ingesters and
// blocks. New is the entry point. README.md explains the layers.
//
// The package comments of tiered, engine, leaf and split define the terms of the read path, such as
// coverage, lane, leaf and piece. docs/reference/glossary.md also lists them.
//
// A manifest is the versioned list of a tenant's blocks and series deletions in the bucket.
package querier

import (
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	v1 "github.com/prometheus/prometheus/web/api/v1"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/querier/api"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
)

// Config holds the settings that an operator can change. The engine and the API share it.
type Config = engine.Config

// Options hold the budgets and the optional dependencies of a Querier. The zero value is valid.
type Options struct {
	engine.Resources
	api.Options

	// ClockCheck detects a wrong system clock. Queries hide samples beyond the retention period
	// only while it reports the clock as trustworthy.
	ClockCheck wallclock.Check
	// BucketGap is the value of tiered.Options.BucketGap.
	BucketGap func(ctx context.Context, readsBlocks bool) (warning, err error)
	// VerifyBucket is the value of tiered.Options.VerifyBucket.
	VerifyBucket func(context.Context) error
	// LocalFloor is the value of tiered.Options.LocalFloor.
	LocalFloor func(context.Context, *manifest.Manifest) (int64, error)
}

// BuildInfo is the response of /api/v1/status/buildinfo. Clients such as Grafana use Version to
// detect API features, so it must be the Prometheus version whose API is implemented. Duramen's own
// version belongs in Revision or Branch.
type BuildInfo = v1.PrometheusVersion

// Manifests gives the querier access to each tenant's manifest. Requests to delete series are also
// recorded there.
type Manifests interface {
	tiered.Manifests
	api.Deleter
}

// Querier serves the HTTP query API and evaluates the queries of rules. Its methods come from the
// embedded API and Engine. It is safe for concurrent use.
type Querier struct {
	*api.API
	*engine.Engine

	storage *tiered.Storage
}

// New validates cfg and returns a Querier, which consists of the storage, the query engine and the
// HTTP API. It starts no goroutine.
func New(
	cfg Config, opts Options, recent tiered.Recent, extras api.Extras, store tiered.Store, manifests Manifests,
	limits tenant.LimitsSource, now func() time.Time, log *slog.Logger, reg prometheus.Registerer,
) (*Querier, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	storageOpts := tiered.Options{
		LookbackDelta: cfg.LookbackDelta, ClockCheck: opts.ClockCheck,
		BucketGap: opts.BucketGap, VerifyBucket: opts.VerifyBucket, LocalFloor: opts.LocalFloor,
	}
	s := tiered.New(storageOpts, recent, store, manifests, limits, now, log, reg)
	e := engine.New(cfg, opts.Resources, s, limits, now, log, reg)
	a := api.New(cfg, opts.Options, e, s, extras, manifests, limits, now, log, reg)
	return &Querier{API: a, Engine: e, storage: s}, nil
}

// Service returns the background service of the querier. The service polls the bucket for changes to
// each queried tenant's manifest. It also aborts the largest query if the process nears its memory
// limit. If the service is not running, queries reload manifests themselves and are never aborted.
func (q *Querier) Service() *service.Service {
	return service.NewService("querier", service.Phases{Running: func(ctx context.Context) error {
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() error { return q.storage.Run(ctx) })
		group.Go(func() error { return q.Engine.Run(ctx) })
		return group.Wait()
	}})
}
