package bucket

import (
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// operation identifies a Bucket method. Its value is the name of the method's trace span.
type operation string

// name returns the value of the "operation" metric label.
func (o operation) name() string { return string(o[len("bucket."):]) }

const (
	opGet         operation = "bucket.get"
	opGetRange    operation = "bucket.get_range"
	opStat        operation = "bucket.stat"
	opPut         operation = "bucket.put"
	opPutIfAbsent operation = "bucket.put_if_absent"
	opList        operation = "bucket.list"
	opDelete      operation = "bucket.delete"
)

type metrics struct {
	seconds *prometheus.HistogramVec
	vecs    counterVecs
	tenants *tenantMetrics
}

func newMetrics(now func() time.Time, reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	return &metrics{
		seconds: f.NewHistogramVec(prometheus.HistogramOpts{
			Name: "duramen_bucket_operation_duration_seconds",
			Help: "Duration of object storage operations. For get and get_range, this is the time until the " +
				"response body starts.",
			Buckets: prometheus.ExponentialBuckets(0.001, 4, 9), // 1 ms to 65 s
		}, []string{"operation"}),
		vecs: newCounterVecs(f, "duramen_bucket_", "", "operation", "kind"),
		tenants: &tenantMetrics{
			vecs: newCounterVecs(f, "duramen_bucket_tenant_", " per tenant", "tenant", "operation"),
			byID: map[string]*tenantUse{}, lastSweep: now(),
		},
	}
}

// count updates the bucket metrics for the finished call c, which counts as n operations. It
// records the operations, the bytes transferred and any failure, both by object kind and by tenant.
func (m *metrics) count(c call, n int, failed bool) {
	m.vecs.add(c, n, failed, c.op.name(), string(c.kind))
	if c.tenant != "" {
		m.tenants.vecs.add(c, n, failed, c.tenant, c.op.name())
	}
}

// counterVecs holds the operation, failure and byte counters, which share the same two label names.
type counterVecs struct{ operations, failures, bytes *prometheus.CounterVec }

// newCounterVecs registers the counters. prefix starts each metric name, and scope is inserted into
// each help text.
func newCounterVecs(f promauto.Factory, prefix, scope string, labels ...string) counterVecs {
	vec := func(name, help string) *prometheus.CounterVec {
		return f.NewCounterVec(prometheus.CounterOpts{Name: prefix + name, Help: help}, labels)
	}
	return counterVecs{
		operations: vec("operations_total", "Total number of object storage operations"+scope+"."),
		failures: vec("operation_failures_total", "Total number of failed object storage operations"+scope+". Missing "+
			"objects, put-if-absent conflicts and canceled requests do not count as failures."),
		bytes: vec("transferred_bytes_total",
			"Total number of object bytes sent to and received from object storage"+scope+"."),
	}
}

func (v counterVecs) add(c call, n int, failed bool, label, other string) {
	v.operations.WithLabelValues(label, other).Add(float64(n))
	v.bytes.WithLabelValues(label, other).Add(float64(c.bytes))
	if failures := v.failures.WithLabelValues(label, other); failed {
		failures.Inc()
	}
}

// deleteMatching deletes all counters whose labels include l.
func (v counterVecs) deleteMatching(l prometheus.Labels) {
	for _, vec := range []*prometheus.CounterVec{v.operations, v.failures, v.bytes} {
		vec.DeletePartialMatch(l)
	}
}

const (
	// tenantIdleTimeout is how long a tenant's counters are kept after its last operation. It is
	// much longer than the two hours between block uploads, so that the series of an active tenant
	// do not disappear between uploads.
	tenantIdleTimeout = 24 * time.Hour
	// sweepInterval is the minimum time between scans for idle tenants. Bucket operations trigger
	// the scans.
	sweepInterval = 10 * time.Minute
)

// tenantMetrics tracks which tenants have their own counters of bucket operations. A tenant gets
// counters only after one of its objects is uploaded or successfully read. Otherwise, clients could
// exhaust memory by sending queries with arbitrary tenant IDs.
type tenantMetrics struct {
	vecs counterVecs

	mu        sync.Mutex
	byID      map[string]*tenantUse
	lastSweep time.Time
}

// tenantUse records the time of a tenant's last bucket operation.
type tenantUse struct {
	id   string
	last time.Time
}

// touch marks the bucket metrics of the tenant with the given ID as recently used. It returns that
// ID if the tenant has metrics, and "" otherwise. At most once per sweepInterval, it also deletes
// the metrics of idle tenants.
func (t *tenantMetrics) touch(id string, now time.Time) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Sub(t.lastSweep) >= sweepInterval {
		t.lastSweep = now
		for id, use := range t.byID {
			if now.Sub(use.last) >= tenantIdleTimeout {
				delete(t.byID, id)
				t.vecs.deleteMatching(prometheus.Labels{"tenant": id})
			}
		}
	}

	use := t.byID[id]
	if use == nil {
		return ""
	}
	use.last = now
	return use.id
}

// ensure starts recording per-tenant metrics for the tenant whose object the bucket operation c
// accesses, and sets c.tenant to that tenant's ID. It is called after a put or a successful get.
func (t *tenantMetrics) ensure(c *call) {
	id, _ := classify(c.key)
	if c.tenant != "" || id == "" {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	use := t.byID[id]
	if use == nil {
		use = &tenantUse{id: strings.Clone(id)}
		t.byID[use.id] = use
	}
	use.last = c.start
	c.tenant = use.id
}

// kind is the type of an object, derived from its key. It is used only as a metric label.
type kind string

const (
	kindMeta        kind = "meta"         // meta.json of a block
	kindIndex       kind = "index"        // index of a block
	kindChunks      kind = "chunks"       // chunk segment file of a block
	kindManifest    kind = "manifest"     // manifest version
	kindSeriesIndex kind = "series_index" // series index (duramen.idx) of a block
	kindMarker      kind = "marker"       // deletion or no-compact marker, written by Duramen, Cortex, Mimir or Thanos
	kindOther       kind = "other"
)

// classify returns the tenant ID and object kind for a key or listing prefix. The tenant ID is a
// substring of key, or empty if the key belongs to no tenant. classify does not allocate.
func classify(key string) (tenantID string, _ kind) {
	tenantID, rest, found := strings.Cut(key, "/")
	switch {
	case !found, strings.HasPrefix(tenantID, "~"): // The key belongs to no tenant.
		return "", kindOther
	case tenantID == "__markers__": // Cortex and Mimir store tenant markers here.
		tenantID, _, _ = strings.Cut(rest, "/")
		return tenantID, kindMarker
	}
	rest = strings.TrimPrefix(rest, "duramen/rollups/") // A rollup has the same kinds of objects as a block.
	folder, name, _ := strings.Cut(rest, "/")
	switch {
	case folder == "markers", strings.HasSuffix(name, "-mark.json"):
		return tenantID, kindMarker
	case folder == "duramen" && strings.HasPrefix(name, "manifest/"):
		return tenantID, kindManifest
	case name == "meta.json":
		return tenantID, kindMeta
	case name == "index":
		return tenantID, kindIndex
	case name == "duramen.idx":
		return tenantID, kindSeriesIndex
	case strings.HasPrefix(name, "chunks/"):
		return tenantID, kindChunks
	default:
		return tenantID, kindOther
	}
}
