// Package api serves the Prometheus HTTP API for one tenant per request.
//
// Prometheus' own handlers serve queries, series and labels. This package checks and admits those
// requests, and implements remote read, federation, cardinality, status and series deletion.
// Package engine runs the queries. See docs/api.md for the routes.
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
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/readcost"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/tiered"
)

// prometheusRoutes are the paths behind /api/v1/ that Prometheus' own handlers answer, and read; "*" is one segment. Those of
// answers are ours. What Prometheus has besides (snapshots, remote write, its own configuration and state) is 404 here.
var prometheusRoutes = []string{
	"query", "query_range", "query_exemplars", "series", "labels", "label/*/values", "format_query", "parse_query", "features",
	"read", "status/config", "search/metric_names", "search/label_names", "search/label_values",
}

// hints say where something is that is often looked for here, by the first segment of its path.
var hints = map[string]string{
	"write": "; remote write is at /api/v1/push",
	"push":  "; remote write is at /api/v1/push, the Prometheus API at /prometheus",
	"otlp":  "; OTLP is not taken yet, remote write is at /api/v1/push",
}

// noOrigin matches none.
var noOrigin = regexp.MustCompile("^$")

// Extras answers what ingesters keep of a tenant besides samples, all of it recent and in bounded memory. What it
// returns stays valid.
type Extras interface {
	// Exemplars returns those with mint ≤ t ≤ maxt, in milliseconds, of the series that match all matchers of one of the
	// sets, by series.
	Exemplars(ctx context.Context, tenantID string, mint, maxt int64, matchers ...[]*labels.Matcher) (
		[]exemplar.QueryResult, error)
	// Metadata returns that of one metric family or, when it is empty, of all of them by name; of each family the one that
	// was told last comes first.
	Metadata(ctx context.Context, tenantID, family string) ([]ingesterapi.Metadata, error)
	// HeadStats says what the series in memory consist of, with the limit largest of each list.
	HeadStats(ctx context.Context, tenantID string, limit int) (ingesterapi.HeadStats, error)
	// Cardinality describes the named labels of the active series that match, or all labels if none is named. Each
	// ingester lists at most limit values of a label; 0 is no limit.
	Cardinality(ctx context.Context, tenantID string, names []string, limit int, matchers ...*labels.Matcher) (
		ingesterapi.Cardinality, error)
}

// Deleter records series deletions in a tenant's manifest.
type Deleter interface {
	Delete(ctx context.Context, tenant string, d manifest.Deletion) (manifest.Deletion, error)
	CancelDeletion(ctx context.Context, tenant string, id uint64) error
	MarkDeletionsUrgent(ctx context.Context, tenant string, ids ...uint64) error
}

// Limits provides per-tenant limits. Zero means no limit. Limits may change at run time.
type Limits interface {
	// RetentionPeriod is the maximum age of the samples that queries return.
	RetentionPeriod(tenantID string) time.Duration
	// MaxDeletions limits the series deletions that a manifest holds at a time.
	MaxDeletions(tenantID string) int
}

// Config holds the settings of an API. See querier.Config for the fields of the same name.
type Config struct {
	Timeout, LookbackDelta, EvaluationInterval time.Duration

	MaxSamples, RemoteReadSampleLimit, RemoteReadMaxBytesInFrame int

	UseStartTimestamps, AdminAPI bool

	CORSOrigin *regexp.Regexp
	Rules      map[string]func(r *http.Request, tenantID string) (v1.Response, error)
	BuildInfo  v1.PrometheusVersion
}

// API provides the HTTP handlers of a querier. It is safe for concurrent use.
type API struct {
	cfg     Config
	engine  *engine.Engine
	storage *tiered.Storage
	parser  parser.Parser
	extras  Extras
	deleter Deleter
	limits  Limits
	now     func() time.Time
	log     *slog.Logger
	metrics *metrics
	started time.Time
}

// New returns an API. It adds its own features to the feature registry of e.
func New(
	cfg Config, e *engine.Engine, store *tiered.Storage, promQL parser.Parser, extras Extras, deleter Deleter, limits Limits,
	now func() time.Time, log *slog.Logger, reg prometheus.Registerer,
) *API {
	cfg.CORSOrigin = cmp.Or(cfg.CORSOrigin, noOrigin)
	registerFeatures(e.Features(), cfg.UseStartTimestamps, cfg.AdminAPI)
	return &API{
		cfg: cfg, engine: e, storage: store, parser: promQL, extras: extras, deleter: deleter, limits: limits,
		now: now, log: log, metrics: newMetrics(reg), started: now().UTC(),
	}
}

// Handler answers the Prometheus HTTP API under prefix + "/api/v1/". The tenant must be in the request's context.
func (a *API) Handler(prefix string) http.Handler {
	base := strings.TrimSuffix(prefix, "/") + "/api/v1"
	// Built by the first request: Prometheus renders its OpenAPI documents meanwhile, which is no part of our start.
	router := sync.OnceValue(func() *route.Router {
		r := route.New().WithPrefix(base)
		a.api().Register(r)
		return r
	})
	answers := a.answers()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Escaped, as the server's router reads it, which has checked the request by its route: admin%2Ftsdb is not admin/tsdb.
		path, under := strings.CutPrefix(r.URL.EscapedPath(), base+"/")
		pattern, name := routeOf(path)
		methods := answers[pattern]
		if !under || methods == nil && !slices.Contains(prometheusRoutes, pattern) {
			first, _, _ := strings.Cut(path, "/")
			writeError(w, http.StatusNotFound, "not_found", "no such endpoint: "+r.URL.Path+hints[first])
			return
		}
		if span := tracing.Current(r.Context()); span.Recording() {
			span.Rename(r.Method + " " + base + "/" + name)
		}
		r, done := a.accept(w, r, name)
		defer done()
		w = retryAfterWriter{w, r, time.Now()}
		if name == "read" && r.Method == http.MethodPost {
			a.remoteRead(w, r)
			return
		}
		if err := bounded(w, r, name); err != nil {
			writeError(w, http.StatusBadRequest, "bad_data", err.Error())
			return
		}
		if methods != nil && r.Method != http.MethodOptions {
			a.respond(methods).ServeHTTP(w, r)
			return
		}
		api := router() // before the query begins, whose time it would be
		r, release, err := a.admit(r, name)
		if err != nil {
			a.respondError(w, err)
			return
		}
		defer release()
		api.ServeHTTP(timedWriter{w, readcost.Of(r.Context())}, r)
	})
}

// accept counts and times a request to a route, and bounds its time. The caller calls done at the end.
func (a *API) accept(w http.ResponseWriter, r *http.Request, route string) (bounded *http.Request, done func()) {
	start := time.Now()
	a.metrics.requests.Inc()
	lift := boundConnection(w, r, 2*a.cfg.Timeout) // the time of the answer itself, and as much to take it
	// The engine bounds a query, too, but not how long it waits for a permit.
	ctx, cancel := context.WithTimeout(r.Context(), a.cfg.Timeout)
	return r.WithContext(ctx), func() {
		cancel()
		lift()
		a.metrics.requests.Dec()
		a.metrics.seconds.WithLabelValues(route).Observe(time.Since(start).Seconds())
	}
}

// boundConnection ends a request that does not arrive, and an answer that is not taken: while one lasts it may hold back
// cuts and deletions of recent data. The returned function lifts the bound for the connection's next request.
func boundConnection(w http.ResponseWriter, r *http.Request, after time.Duration) (lift func()) {
	controller, end := http.NewResponseController(w), time.Now().Add(after)
	// Only a test's writer does not support deadlines. The server itself lifts the one for reading when a body has been read.
	// Without a body it would end in the wait for the next request, and cancel all that follow on the connection.
	if r.Body != http.NoBody {
		_ = controller.SetReadDeadline(end)
	}
	_ = controller.SetWriteDeadline(end)
	return func() { _ = controller.SetWriteDeadline(time.Time{}) }
}

// routeOf returns the path behind /api/v1/ as it stands among the routes, and its name in the metric: the last segment that is
// fixed.
func routeOf(path string) (pattern, name string) {
	one := func(segment string, ok bool) bool { return ok && segment != "" && !strings.Contains(segment, "/") }
	if value, ok := strings.CutPrefix(path, "label/"); one(strings.CutSuffix(value, "/values")) && ok {
		return "label/*/values", "label_values"
	}
	if one(strings.CutPrefix(path, deletionPath)) {
		return deletionPath + "*", "deletions"
	}
	return path, path[strings.LastIndexByte(path, '/')+1:]
}

// api builds Prometheus' own API over our Queryable. What is nil stands behind routes that are not routed to it.
func (a *API) api() *v1.API {
	api := v1.NewAPI(
		adapter{a.engine}, adapter{a.engine},
		nil, nil, // appenders
		exemplarQueryable{a},
		nil, nil, nil, // scrape pools, targets, alertmanagers
		a.assumedConfig,
		nil, // flags
		v1.GlobalURLOptions{},
		func(f http.HandlerFunc) http.HandlerFunc { return f }, // readiness is the server's
		nil, "", // the TSDB behind administration and status
		false, true, 0, // administration, search, its limit: there is none for label/<name>/values either
		a.log,
		nil,     // rules
		0, 1, 0, // remote read
		false, // agent
		a.cfg.CORSOrigin,
		nil,      // runtime information
		nil,      // build information
		nil, nil, // notifications
		nil, nil, // gatherer and registerer
		renderStatistics,
		false, nil, // remote write and its messages
		false, false, false, // OTLP
		false, // start timestamps
		a.cfg.LookbackDelta,
		false, false, // type and unit labels, metadata
		overrideStatus(a.metrics, v1.ErrorNone),
		a.engine.Features(),
		v1.OpenAPIOptions{IncludePaths: []string{"/query"}}, // all paths would take 0.2 s; it is not routed
		a.parser,
	)
	api.ClearCodecs()
	api.InstallCodec(codec{})
	return api
}

// overrideStatus returns the API's hook for status codes: errors that carry a kind of ours get that kind's status, all
// others keep Prometheus'. It counts each. The type of the API's error numbers has no name outside of it; any of them
// stands for it.
func overrideStatus[N ~int](m *metrics, _ N) func(N, error) (code int, override bool) {
	return func(num N, err error) (int, bool) {
		err = engine.Cause(err)
		kind, ours := errkind.Of(err), true
		switch {
		case errors.As(err, new(*errkind.Error)):
		case int(num) == int(v1.ErrorBadData) && errors.As(err, new(promql.ErrQueryTimeout)):
			// The API blames the query when it did not get a permit in time. A sender must not take that for final.
			kind = errkind.Unavailable
		case int(num) == int(v1.ErrorBadData) && errors.As(err, new(promql.ErrQueryCanceled)):
			kind = errkind.Canceled
		case errors.Is(err, context.DeadlineExceeded):
			// Prometheus sets no deadline for labels and series; ours ends an overload that may pass.
		default:
			kind, ours = prometheusKinds[int(num)], false
		}
		m.errors.WithLabelValues(kind.String()).Inc()
		return kind.HTTPStatus(), ours
	}
}

// prometheusKinds names Prometheus' own errors in the metric. What is missing is Internal.
var prometheusKinds = map[int]errkind.Kind{
	int(v1.ErrorTimeout):       errkind.Unavailable,
	int(v1.ErrorCanceled):      errkind.Canceled,
	int(v1.ErrorExec):          errkind.Unprocessable,
	int(v1.ErrorBadData):       errkind.Invalid,
	int(v1.ErrorUnavailable):   errkind.Unavailable,
	int(v1.ErrorNotFound):      errkind.NotFound,
	int(v1.ErrorNotAcceptable): errkind.Invalid,
}

// errorTypes are Prometheus' names for kinds of errors. What is missing is "internal".
var errorTypes = map[errkind.Kind]string{
	errkind.Invalid:       "bad_data",
	errkind.NotFound:      "not_found",
	errkind.Canceled:      "canceled",
	errkind.Unprocessable: "execution",
	errkind.Limited:       "execution",
	errkind.Unavailable:   "unavailable",
}

// respondError answers with an error in the form of Prometheus' API, and counts it.
func (a *API) respondError(w http.ResponseWriter, err error) {
	kind := a.countError(w.Header(), err)
	writeError(w, kind.HTTPStatus(), cmp.Or(errorTypes[kind], "internal"), err.Error())
}

// countError counts an error that is the answer to a request, and says in the header when to send it again, if the error does.
func (a *API) countError(h http.Header, err error) errkind.Kind {
	kind := errkind.Of(err)
	a.metrics.errors.WithLabelValues(kind.String()).Inc()
	errkind.SetRetryAfter(h, err)
	return kind
}

// writeError answers in the form of Prometheus' errors.
func writeError(w http.ResponseWriter, status int, errorType, text string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v1.Response{ // the client is gone if this fails
		Status: "error", ErrorType: errorType, Error: text,
	})
}

// What a client is told to wait that is told so by Prometheus' API, which passes no header on: over a limit, and, as writes
// are told, without a quorum or the bucket.
const (
	retryLimited     = 5 * time.Second
	retryUnavailable = 2 * time.Second
)

// retryAfterWriter adds to an answer with status 429 or 503 when to send again. Nothing says that a request whose own time is up
// would be faster then.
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
		if timeout, ok := timeoutOf(w.r); w.r.Context().Err() == nil && !(ok && timeout <= time.Since(w.began)) {
			wait = retryUnavailable
		}
	}
	if h := w.Header(); wait > 0 && h.Get("Retry-After") == "" {
		h.Set("Retry-After", strconv.Itoa(int(wait/time.Second)))
	}
	w.ResponseWriter.WriteHeader(status)
}

// Flush sends what has been written. Searches ask for it.
func (w retryAfterWriter) Flush() { _ = http.NewResponseController(w.ResponseWriter).Flush() } // the client is gone if this fails

// Unwrap lets http.ResponseController reach the server's writer.
func (w retryAfterWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// timeoutOf returns the parameter timeout, which bounds a query. It is not ok when there is none, or one that the API refuses.
func timeoutOf(r *http.Request) (timeout time.Duration, ok bool) {
	text := r.Form.Get("timeout")
	if seconds, err := strconv.ParseFloat(text, 64); err == nil {
		if !(seconds > 0) { // also NaN
			return 0, true
		}
		return time.Duration(min(seconds, 1e9) * float64(time.Second)), true
	}
	d, err := model.ParseDuration(text)
	return time.Duration(d), err == nil
}
