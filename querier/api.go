package querier

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/grafana/regexp"
	"github.com/prometheus/common/model"
	"github.com/prometheus/common/route"
	"github.com/prometheus/prometheus/promql"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/readcost"
	"github.com/duramendb/duramen/internal/tracing"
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

// Handler answers the Prometheus HTTP API under prefix + "/api/v1/". The tenant must be in the request's context.
func (q *Querier) Handler(prefix string) http.Handler {
	base := strings.TrimSuffix(prefix, "/") + "/api/v1"
	// Built by the first request: Prometheus renders its OpenAPI documents meanwhile, which is no part of our start.
	router := sync.OnceValue(func() *route.Router {
		r := route.New().WithPrefix(base)
		q.api().Register(r)
		return r
	})
	answers := q.answers()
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
		r, done := q.accept(w, r, name)
		defer done()
		w = retryAfterWriter{w, r, time.Now()}
		if name == "read" && r.Method == http.MethodPost {
			q.remoteRead(w, r)
			return
		}
		if err := bounded(w, r, name); err != nil {
			writeError(w, http.StatusBadRequest, "bad_data", err.Error())
			return
		}
		if methods != nil && r.Method != http.MethodOptions {
			q.respond(methods).ServeHTTP(w, r)
			return
		}
		api := router() // before the query begins, whose time it would be
		r, release, err := q.admit(r, name)
		if err != nil {
			q.respondError(w, err)
			return
		}
		defer release()
		api.ServeHTTP(timedWriter{w, readcost.Of(r.Context())}, r)
	})
}

// accept counts and times a request to a route, and bounds its time. The caller calls done at the end.
func (q *Querier) accept(w http.ResponseWriter, r *http.Request, route string) (bounded *http.Request, done func()) {
	start := time.Now()
	q.metrics.requests.Inc()
	lift := boundConnection(w, r, 2*q.cfg.Timeout) // the time of the answer itself, and as much to take it
	// The engine bounds a query, too, but not how long it waits for a permit.
	ctx, cancel := context.WithTimeout(r.Context(), q.cfg.Timeout)
	return r.WithContext(ctx), func() {
		cancel()
		lift()
		q.metrics.requests.Dec()
		q.metrics.seconds.WithLabelValues(route).Observe(time.Since(start).Seconds())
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
func (q *Querier) api() *v1.API {
	api := v1.NewAPI(
		q.Engine(), q.Queryable(),
		nil, nil, // appenders
		exemplarQueryable{q},
		nil, nil, nil, // scrape pools, targets, alertmanagers
		q.assumedConfig,
		nil, // flags
		v1.GlobalURLOptions{},
		func(f http.HandlerFunc) http.HandlerFunc { return f }, // readiness is the server's
		nil, "", // the TSDB behind administration and status
		false, true, 0, // administration, search, its limit: there is none for label/<name>/values either
		q.log,
		nil,     // rules
		0, 1, 0, // remote read
		false, // agent
		q.cfg.CORSOrigin,
		nil,      // runtime information
		nil,      // build information
		nil, nil, // notifications
		nil, nil, // gatherer and registerer
		renderStatistics,
		false, nil, // remote write and its messages
		false, false, false, // OTLP
		false, // start timestamps
		q.cfg.LookbackDelta,
		false, false, // type and unit labels, metadata
		overrideStatus(q.metrics, v1.ErrorNone),
		q.features,
		v1.OpenAPIOptions{IncludePaths: []string{"/query"}}, // all paths would take 0.2 s; it is not routed
		q.parser,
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
		err = cause(err)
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

// cause looks into the engine's wrapper of storage errors, which does not unwrap by itself.
func cause(err error) error {
	if storage := (promql.ErrStorage{}); errors.As(err, &storage) {
		return storage.Err
	}
	return err
}

// respondError answers with an error in the form of Prometheus' API, and counts it.
func (q *Querier) respondError(w http.ResponseWriter, err error) {
	kind := q.countError(w.Header(), err)
	writeError(w, kind.HTTPStatus(), cmp.Or(errorTypes[kind], "internal"), err.Error())
}

// countError counts an error that is the answer to a request, and says in the header when to send it again, if the error does.
func (q *Querier) countError(h http.Header, err error) errkind.Kind {
	kind := errkind.Of(err)
	q.metrics.errors.WithLabelValues(kind.String()).Inc()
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
