// Package pushgateway implements the API of the Prometheus Pushgateway. PromQL ignores a sample
// after 5 minutes, so the package also writes the latest pushed values again every minute. This is
// called repetition.
//
// The samples are the only state of a group. Every pushed series has the label push_group, and a
// series belongs to its group until it gets a stale marker. Any ruler can therefore serve a push or
// take over the repetition. See docs/concepts/write-path.md#pushed-values.
//
// New creates a Gateway. Gateway.ServeHTTP serves pushes, and Gateway.Run repeats the values.
package pushgateway

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/inflight"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// markerPrefix is followed by a tenant ID. The empty object with that key records that the tenant has
// pushed. Only such tenants are queried for pushed values.
const markerPrefix = "~duramen/pushgateway/"

// ScanFunc calls read with the tenant's series that match m in [mint, maxt]. If the read is
// interrupted, it may call read again with all series.
type ScanFunc func(
	ctx context.Context, tenantID string, mint, maxt int64, m *labels.Matcher, read func(storage.SeriesSet) error,
) error

// Gateway serves the Pushgateway API and repeats the pushed values. It is safe for concurrent use.
type Gateway struct {
	distributor *distributor.Distributor
	scan        ScanFunc
	bkt         bucket.Bucket
	limits      tenant.LimitsSource
	inflight    *inflight.Limiter
	accounts    *memaccount.Accounts
	owns        func(key string) bool
	log         *slog.Logger
	failures    prometheus.Counter
	slots       *admission.Semaphore // see maxConcurrent

	// tenants holds the tenants that have a marker in the bucket. The map is never modified.
	tenants atomic.Pointer[map[string]*tenantState]
}

// tenantState holds the progress of a tenant's repetition. Times are in milliseconds since the Unix
// epoch. The state is a cache, and the zero value is always valid.
type tenantState struct {
	// started is the time of the last repetition that is running or needs no retry.
	started atomic.Int64
	// checkpoint is the time of a repetition that was complete. Every series that is in a group has a
	// sample at or after that time.
	checkpoint atomic.Int64
}

// New returns a Gateway. The function owns must report whether the ring assigns a key to this ruler.
func New(
	d *distributor.Distributor, scan ScanFunc, bkt bucket.Bucket, limits tenant.LimitsSource, memory *inflight.Limiter,
	accounts *memaccount.Accounts, owns func(key string) bool, log *slog.Logger, reg prometheus.Registerer,
) *Gateway {
	g := &Gateway{
		distributor: d, scan: scan, bkt: bkt, limits: limits, inflight: memory, accounts: accounts, owns: owns,
		log: log,
	}
	g.failures = promauto.With(reg).NewCounter(prometheus.CounterOpts{
		Name: "duramen_pushgateway_repetition_failures_total",
		Help: "Total number of failed attempts to repeat the pushed values of a tenant.",
	})
	g.slots = admission.New(admission.Config{Capacity: maxConcurrent, TenantCapacity: 1})
	g.tenants.Store(&map[string]*tenantState{})
	return g
}

// state returns the state of a tenant, or a temporary state if the tenant has no known marker.
func (g *Gateway) state(tenantID string) *tenantState {
	return cmp.Or((*g.tenants.Load())[tenantID], &tenantState{})
}

// register writes the tenant's marker unless it is known to exist.
func (g *Gateway) register(ctx context.Context, tenantID string) error {
	if (*g.tenants.Load())[tenantID] != nil {
		return nil
	}
	if err := g.bkt.Put(ctx, markerPrefix+tenantID, strings.NewReader(""), 0); err != nil {
		return errkind.Transient(fmt.Errorf("register the tenant for the repetition of pushed values: %w", err))
	}
	return g.refreshTenants(ctx)
}

// refreshTenants replaces the known tenants with the tenants that have a marker. After an error, the
// known tenants are unchanged. If the listing misses a new marker, the next listing finds it.
func (g *Gateway) refreshTenants(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, interval)
	defer cancel()
	listed := map[string]*tenantState{}
	err := g.bkt.List(ctx, markerPrefix, true, func(o bucket.Object) error {
		if id := strings.TrimPrefix(o.Key, markerPrefix); tenant.ValidateID(id) == nil {
			listed[id] = g.state(id)
		}
		return nil
	})
	if err == nil {
		g.tenants.Store(&listed)
	}
	return errkind.Transient(err)
}
