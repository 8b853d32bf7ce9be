// Package api serves the Prometheus HTTP API. Each request applies to one tenant.Scope.
//
// Requests for queries, series and labels are validated, subjected to admission control, and then
// passed to Prometheus' own handlers. Remote read, federation, cardinality, status and series
// deletion are implemented here. API.Handler and API.Federate are the entry points. Package engine
// runs the queries.
package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/grafana/regexp"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/model"
	"github.com/prometheus/common/route"
	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/httputil"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/metricmetadata"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// prometheusRoutes lists the paths under /api/v1/ that are served by Prometheus' own API handlers,
// and the remote read path. A "*" matches one path segment. API.endpoints lists the paths that
// Duramen implements itself. Prometheus paths in neither list, such as snapshots and remote write,
// return 404.
var prometheusRoutes = []string{
	"query", "query_range", "query_exemplars", "series", "labels", "label/*/values", "format_query",
	"parse_query", "read", "status/config", "search/metric_names", "search/label_names", "search/label_values",
}

// notFoundHints are appended to the 404 message for common wrong paths. The key is the first path
// segment.
var notFoundHints = map[string]string{
	"write":  "; remote write is at /api/v1/push on distributors",
	"import": "; distributors import text at /api/v1/import/prometheus",
	"push":   "; remote write is at /api/v1/push on distributors, and the Prometheus API is at /prometheus",
	"otlp":   "; distributors receive OTLP metrics at /otlp/v1/metrics",
}

// noOrigin is a CORS pattern that allows no origin.
var noOrigin = regexp.MustCompile("^$")

// Extras provides the data other than samples that ingesters hold for a tenant: exemplars, metric
// metadata and cardinality statistics. Ingesters keep only a limited amount of recent data of this
// kind. The returned values stay valid indefinitely.
type Extras interface {
	// Exemplars returns the exemplars in [mint, maxt], in milliseconds, grouped by series. A series
	// must satisfy all matchers of at least one set.
	Exemplars(ctx context.Context, tenantID string, mint, maxt int64, matchers ...[]*labels.Matcher) (
		[]exemplar.QueryResult, error)
	// Metadata returns the metadata of one metric family. If family is empty, it returns the
	// metadata of all families, sorted by name. Within a family, the most recently received entry
	// comes first.
	Metadata(ctx context.Context, tenantID, family string) ([]ingesterapi.Metadata, error)
	// HeadStats returns statistics about the active series. Each list has at most limit entries,
	// which are the largest.
	HeadStats(ctx context.Context, tenantID string, limit int) (ingesterapi.HeadStats, error)
	// Cardinality returns statistics for the named labels of the matching active series, or for all
	// labels if names is empty. Each ingester returns at most limit values per label. A limit of 0
	// means no limit.
	Cardinality(ctx context.Context, tenantID string, names []string, limit int, matchers ...*labels.Matcher) (
		ingesterapi.Cardinality, error)
}

// Deleter stores requests to delete series. They are kept in the tenant's manifest, along with its
// list of blocks.
type Deleter interface {
	// Delete records a deletion and returns it with its ID.
	Delete(ctx context.Context, tenant string, d manifest.Deletion) (manifest.Deletion, error)
	// CancelDeletion cancels the deletion with the given ID.
	CancelDeletion(ctx context.Context, tenant string, id uint64) error
	// MarkDeletionsUrgent makes the compactor apply deletions without delay. Without ids, it marks
	// all deletions.
	MarkDeletionsUrgent(ctx context.Context, tenant string, ids ...uint64) error
}

// Options describe the process that serves the API. All fields are optional.
type Options struct {
	// AnnounceDeletions makes the ingesters read the tenant's series deletions. It may be nil.
	AnnounceDeletions func(ctx context.Context, tenantID string) error
	// RemoteReadSampleLimit limits the samples in a non-streamed remote read response. 0 means 50 million, as in
	// Prometheus.
	RemoteReadSampleLimit int
	// RemoteReadMaxBytesInFrame limits the bytes of a series in one streamed frame. 0 means 40 MiB, because the
	// Prometheus client needs each series in one frame (see docs/concepts/cluster-reads.md#transport).
	RemoteReadMaxBytesInFrame int

	// AdminAPI makes /api/v1/features report the admin API as enabled. It does not control access,
	// which is the job of the HTTP server.
	AdminAPI bool
	// AcceptsWrites makes /api/v1/features report the remote-write and OTLP receivers as enabled. It
	// is true if the same HTTP server has the routes of a distributor.
	AcceptsWrites bool
	// CORSOrigin matches the other origins whose web pages may read responses. nil allows none.
	CORSOrigin *regexp.Regexp
	// Rules holds the handlers of the rules, alerts and alertmanagers endpoints, keyed by these
	// names. If it is nil, the endpoints return empty lists and rules cannot be edited.
	Rules map[string]func(r *http.Request, tenantID string) (v1.Response, error)
	// BuildInfo is the response of /api/v1/status/buildinfo.
	BuildInfo v1.PrometheusVersion
	// Metadata provides the metric metadata in the bucket. If it is nil, only ingesters are queried.
	Metadata *metricmetadata.Store
}

// API provides the HTTP handlers of a querier. It is safe for concurrent use.
type API struct {
	cfg     engine.Config
	opts    Options
	engine  *engine.Engine
	storage *tiered.Storage
	parser  parser.Parser
	extras  Extras
	deleter Deleter
	limits  tenant.LimitsSource
	now     func() time.Time
	log     *slog.Logger
	metrics *metrics
	started time.Time

	compressor httpserver.Compressor
}

// New returns the Prometheus-compatible HTTP query API. It registers the features that the API
// supports in e.Features().
func New(
	cfg engine.Config, opts Options, e *engine.Engine, store *tiered.Storage, extras Extras, deleter Deleter,
	limits tenant.LimitsSource, now func() time.Time, log *slog.Logger, reg prometheus.Registerer,
) *API {
	opts.CORSOrigin = cmp.Or(opts.CORSOrigin, noOrigin)
	opts.RemoteReadSampleLimit = cmp.Or(opts.RemoteReadSampleLimit, 50_000_000)
	opts.RemoteReadMaxBytesInFrame = cmp.Or(opts.RemoteReadMaxBytesInFrame, 40<<20)
	registerFeatures(e.Features(), opts)
	return &API{
		cfg: cfg, opts: opts, engine: e, storage: store, parser: cfg.NewParser(), extras: extras, deleter: deleter,
		limits: limits, now: now, log: log, metrics: newMetrics(reg), started: now().UTC(),
	}
}

// Handler returns the handler of the Prometheus HTTP API under prefix + "/api/v1/". The context of
// each request must carry the tenant.
func (a *API) Handler(prefix string) http.Handler {
	base := strings.TrimSuffix(prefix, "/") + "/api/v1"
	// Build the router on the first request. Prometheus renders its OpenAPI documents during
	// construction, which would delay startup.
	router := sync.OnceValue(func() *route.Router {
		r := route.New().WithPrefix(base)
		a.newPrometheusAPI().Register(r)
		return r
	})
	endpoints := a.endpoints()

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Use the escaped path, as the server's router does when it checks access to a route.
		// Otherwise admin%2Ftsdb would bypass the check for admin/tsdb.
		path, under := strings.CutPrefix(r.URL.EscapedPath(), base+"/")
		pattern, name := matchRoute(path)
		methods := endpoints[pattern]
		if !under || methods == nil && !slices.Contains(prometheusRoutes, pattern) {
			first, _, _ := strings.Cut(path, "/")
			writeError(w, http.StatusNotFound, "not_found", "no such endpoint: "+r.URL.Path+notFoundHints[first])
			return
		}

		if span := tracing.Current(r.Context()); span.Recording() {
			span.Rename(r.Method + " " + base + "/" + name)
		}
		var api http.Handler = router() // Build the router before the timeout of the request starts.
		r, done := a.beginRequest(w, r, name)
		defer done()
		w = retryAfterWriter{w, r, time.Now()}

		support := scopeSupport(pattern)
		if err := a.checkScope(r, support); err != nil {
			a.respondError(w, err)
			return
		}
		if name == "read" && r.Method == http.MethodPost {
			a.remoteRead(w, r)
			return
		}
		if err := parseAndCheckForm(w, r, name); err != nil {
			writeError(w, http.StatusBadRequest, "bad_data", err.Error())
			return
		}

		admitted, release, err := a.admit(r, pattern, name)
		if err != nil {
			httputil.SetCORS(w, a.opts.CORSOrigin, r)
			a.respondError(w, err)
			return
		}
		defer release()
		if r = admitted; methods != nil && r.Method != http.MethodOptions {
			a.serveEndpoint(methods, support).ServeHTTP(w, r)
			return
		}

		if err := a.checkBlockedRequest(r, name); err != nil {
			httputil.SetCORS(w, a.opts.CORSOrigin, r) // A browser must be able to show the reason.
			a.respondError(w, err)
			return
		}
		if name != "read" && !strings.HasPrefix(pattern, "search/") { // These responses are streamed.
			api = a.compressor.Handler(withGaps(api))
		}
		api.ServeHTTP(timedWriter{w, readcost.Of(r.Context())}, r)
	})
}

// beginRequest updates the request metrics and applies the query timeout to a request. The caller
// must call done when the request ends.
func (a *API) beginRequest(
	w http.ResponseWriter, r *http.Request, route string,
) (withTimeout *http.Request, done func()) {
	start := time.Now()
	a.metrics.requests.Inc()
	// Allow one timeout to compute the response and one to send it.
	clearDeadline := setWriteDeadline(w, 2*a.cfg.Timeout)

	// PromQL closes its queriers before it writes the response, so the timeout already bounds its reads.
	ctx, endReads := r.Context(), func() {}
	if route != "query" && route != "query_range" {
		ctx, endReads = allowReadCancel(ctx, w)
	}

	// The timeout of the Prometheus engine does not cover the wait for a concurrency slot.
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
	return r.WithContext(ctx), func() {
		cancel()
		endReads()
		clearDeadline()
		a.metrics.requests.Dec()
		a.metrics.seconds.WithLabelValues(route).Observe(time.Since(start).Seconds())
	}
}

// setWriteDeadline limits how long a client may take to read the response. A stalled client would
// otherwise keep its query open, which delays head compaction and the deletion of blocks in
// ingesters. The returned function clears the deadline, so that it does not affect the next request
// on the connection.
func setWriteDeadline(w http.ResponseWriter, after time.Duration) (clearDeadline func()) {
	// Ignore errors, because only test writers lack deadline support.
	controller := http.NewResponseController(w)
	_ = controller.SetWriteDeadline(time.Now().Add(after))
	return func() { _ = controller.SetWriteDeadline(time.Time{}) }
}

// canceledWriteTimeout is the time in which a request that an ingester has canceled can send its error.
const canceledWriteTimeout = 2 * time.Second

// allowReadCancel lets an ingester in this process cancel the request. A cancellation also ends a
// write that waits for the client. The caller must call end before the handler returns.
func allowReadCancel(ctx context.Context, w http.ResponseWriter) (_ context.Context, end func()) {
	ctx, cancel := ingesterapi.WithReadCancel(ctx)
	finished := make(chan struct{})
	// A client that closes only its sending side also cancels ctx, and hides a later cancellation by the
	// ingester. The deadline therefore applies to every cause.
	stop := context.AfterFunc(ctx, func() {
		defer close(finished)
		setWriteDeadline(w, canceledWriteTimeout)
	})
	return ctx, func() {
		if !stop() {
			<-finished // w must not be used after the handler has returned.
		}
		cancel(nil)
	}
}

// matchRoute maps a request path below /api/v1/ to its route pattern and to a short name for use in
// metric labels. For example, "label/job/values" yields "label/*/values" and "label_values".
func matchRoute(path string) (pattern, name string) {
	isSegment := func(segment string, ok bool) bool { return ok && segment != "" && !strings.Contains(segment, "/") }
	if value, ok := strings.CutPrefix(path, "label/"); isSegment(strings.CutSuffix(value, "/values")) && ok {
		return "label/*/values", "label_values"
	}
	if isSegment(strings.CutPrefix(path, deletionPath)) {
		return deletionPath + "*", "deletions"
	}
	return path, path[strings.LastIndexByte(path, '/')+1:]
}

// newPrometheusAPI returns Prometheus' own HTTP API, backed by Duramen's query engine. Only some of
// its routes are served, so the dependencies of the other routes are nil.
func (a *API) newPrometheusAPI() *v1.API {
	queries := adapter{a.engine, &sync.Pool{}}
	api := v1.NewAPI(
		queries, queries,
		nil, nil, // appenders
		exemplarQueryable{a},
		nil, nil, nil, // scrape pools, targets, alertmanagers
		a.assumedConfig,
		nil, // flags
		v1.GlobalURLOptions{},
		func(f http.HandlerFunc) http.HandlerFunc { return f }, // The HTTP server checks readiness.
		nil, "", // TSDB for the admin and status endpoints
		false, true, 0, // admin API, search, search limit (none, as for label/<name>/values)
		a.log,
		nil,     // rules
		0, 1, 0, // remote read
		false, // agent
		a.opts.CORSOrigin,
		nil,      // runtime information
		nil,      // build information
		nil, nil, // notifications
		nil, nil, // gatherer and registerer
		queries.renderStatistics,
		false, nil, // remote write and its messages
		false, false, false, // OTLP
		false, // start timestamps
		a.cfg.LookbackDelta,
		false, false, // type and unit labels, metadata
		overrideStatus(a.metrics, v1.ErrorNone),
		a.engine.Features(),
		// This route is not served, and rendering all paths would take 0.2 s.
		v1.OpenAPIOptions{IncludePaths: []string{"/query"}},
		a.parser,
	)
	api.ClearCodecs()
	api.InstallCodec(codec{})
	return api
}

// overrideStatus returns the hook with which the Prometheus API maps errors to HTTP status codes.
// If package errkind has classified an error, that classification determines the status. Other
// errors keep the status that Prometheus chose. The hook also counts every error.
//
// The unnamed argument exists only for type inference: N is Prometheus' unexported error number
// type, which cannot be written out here.
func overrideStatus[N ~int](m *metrics, _ N) func(N, error) (code int, override bool) {
	return func(num N, err error) (int, bool) {
		err = engine.Cause(err)
		kind, override := errkind.Of(err), true
		switch {
		case errors.As(err, new(*errkind.Error)):
		case int(num) == int(v1.ErrorBadData) && errors.As(err, new(promql.ErrQueryTimeout)):
			// Prometheus reports a timeout in the queue as bad data. Clients must see it as
			// temporary instead.
			kind = errkind.Unavailable
		case int(num) == int(v1.ErrorBadData) && errors.As(err, new(promql.ErrQueryCanceled)):
			kind = errkind.Canceled
		case errors.Is(err, context.DeadlineExceeded):
			// Prometheus has no timeout for labels and series. The timeout of this package
			// indicates a temporary overload.
		default:
			kind, override = prometheusKinds[int(num)], false
		}
		m.errors.WithLabelValues(kind.String()).Inc()
		return kind.HTTPStatus(), override
	}
}

// prometheusKinds maps the error types of the Prometheus HTTP API to Duramen's own error
// categories, which are used as metric label values. Error types that are not listed count as
// errkind.Internal.
var prometheusKinds = map[int]errkind.Kind{
	int(v1.ErrorTimeout):       errkind.Unavailable,
	int(v1.ErrorCanceled):      errkind.Canceled,
	int(v1.ErrorExec):          errkind.Unprocessable,
	int(v1.ErrorBadData):       errkind.Invalid,
	int(v1.ErrorUnavailable):   errkind.Unavailable,
	int(v1.ErrorNotFound):      errkind.NotFound,
	int(v1.ErrorNotAcceptable): errkind.Invalid,
}

// errorTypes maps Duramen's error categories to the errorType field of a Prometheus API response.
// All other categories are reported as "internal".
var errorTypes = map[errkind.Kind]string{
	errkind.Invalid:       "bad_data",
	errkind.Forbidden:     "forbidden",
	errkind.NotFound:      "not_found",
	errkind.Canceled:      "canceled",
	errkind.Unprocessable: "execution",
	errkind.Limited:       "execution",
	errkind.Unavailable:   "unavailable",
}

// respondError records err in the error metrics and writes it as a Prometheus API error response.
func (a *API) respondError(w http.ResponseWriter, err error) {
	kind := a.countError(w.Header(), err)
	writeError(w, kind.HTTPStatus(), cmp.Or(errorTypes[kind], "internal"), err.Error())
}

// countError increments the metric of failed requests and returns the category of err, which
// determines the HTTP status. If err specifies a retry delay, countError sets the Retry-After
// header in h.
func (a *API) countError(h http.Header, err error) errkind.Kind {
	kind := errkind.Of(err)
	a.metrics.errors.WithLabelValues(kind.String()).Inc()
	errkind.SetRetryAfter(h, err)
	return kind
}

// writeError writes an error response in the format of the Prometheus API.
func writeError(w http.ResponseWriter, status int, errorType, text string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v1.Response{ // An error means that the client has disconnected.
		Status: "error", ErrorType: errorType, Error: text,
	})
}

// Default values of the Retry-After header for failed queries, which Prometheus' API handlers do
// not set for storage errors. retryLimited is used if a limit is exceeded. retryUnavailable is used
// if the bucket or too many ingesters are unavailable, and matches the Retry-After value of failed
// writes.
const (
	retryLimited     = 5 * time.Second
	retryUnavailable = 2 * time.Second
)

// retryAfterWriter adds a Retry-After header to responses with status 429 or 503. It omits the
// header if a 503 follows the request's own timeout, because a retry is unlikely to be faster.
type retryAfterWriter struct {
	http.ResponseWriter

	r     *http.Request
	began time.Time
}

func (w retryAfterWriter) WriteHeader(status int) {
	var wait time.Duration
	switch status {
	case errkind.Limited.HTTPStatus():
		wait = retryLimited
	case errkind.Unavailable.HTTPStatus():
		if timeout, ok := timeoutParam(w.r); w.r.Context().Err() == nil && !(ok && timeout <= time.Since(w.began)) {
			wait = retryUnavailable
		}
	}
	if h := w.Header(); wait > 0 && h.Get("Retry-After") == "" {
		h.Set("Retry-After", strconv.Itoa(int(wait/time.Second)))
	}
	w.ResponseWriter.WriteHeader(status)
}

// Flush implements http.Flusher, which the search endpoints require. It ignores errors, because
// they mean that the client has disconnected.
func (w retryAfterWriter) Flush() { _ = http.NewResponseController(w.ResponseWriter).Flush() }

// Unwrap returns the underlying writer for http.ResponseController.
func (w retryAfterWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// timeoutParam returns the "timeout" parameter of a query. ok is false if the parameter is absent
// or invalid.
func timeoutParam(r *http.Request) (timeout time.Duration, ok bool) {
	text := r.Form.Get("timeout")
	if seconds, err := strconv.ParseFloat(text, 64); err == nil {
		if !(seconds > 0) { // This is also true for NaN.
			return 0, true
		}
		return time.Duration(min(seconds, 1e9) * float64(time.Second)), true
	}
	d, err := model.ParseDuration(text)
	return time.Duration(d), err == nil
}
