// Package influx receives the Influx line protocol through the write APIs of InfluxDB 1 and 2. Each
// numeric or boolean field of a line becomes one sample. Routes returns the HTTP routes.
package influx

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/inflight"
)

// version is the InfluxDB version that the probes report. InfluxDB 1.8 has both write APIs.
const version = "1.8-duramen"

// Routes returns the routes for writes, and the routes that clients request before they write.
// mayWrite is the access check for the permission to write.
func Routes(
	d *distributor.Distributor, limits tenant.LimitsSource, mayWrite httpserver.Middleware,
	reg prometheus.Registerer,
) (table []httpserver.Route) {
	textFields := promauto.With(reg).NewCounter(prometheus.CounterOpts{
		Name: "duramen_distributor_influx_skipped_text_fields_total",
		Help: "Total number of text fields in Influx line protocol that were skipped, because samples are numbers.",
	})
	v1 := writeHandler{d: d, limits: limits, textFields: textFields}
	v2 := v1
	v1.partialPrefix = "partial write: "

	add := func(methods string, h http.HandlerFunc, writeError httpserver.ErrorWriter, maxBody int64, paths ...string) {
		for _, path := range paths {
			table = append(table, httpserver.Route{
				Path: path, Methods: strings.Fields(methods), Handler: h, MaxBodyBytes: maxBody,
				Access: access(mayWrite), WriteError: writeError,
			})
		}
	}
	add("POST", v1.serve, writeErrorV1, inflight.Streamed, "/write", "/influx/write", "/api/v1/push/influx/write")
	add("POST", v2.serve, writeErrorV2, inflight.Streamed, "/api/v2/write", "/influx/api/v2/write")
	add("GET POST", queryHandler{limits, mayWrite}.serve, writeErrorV1, 0, "/query", "/influx/query")
	add("GET", servePing, writeErrorV1, 0, "/ping", "/influx/ping")
	add("GET", serveHealth, writeErrorV2, 0, "/health", "/influx/health")
	return table
}

// access returns the access check of all routes. GET requests need no token, because their responses
// have no data of a tenant, and because /query is also a link to the web UI.
//
// The parameters u and p become basic authentication, unless the request has an Authorization
// header. They are removed from the URL, so that later handlers cannot log them.
func access(mayWrite httpserver.Middleware) httpserver.Middleware {
	return func(next http.Handler) http.Handler {
		checked := mayWrite(next)
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if query := r.URL.Query(); query.Has("p") {
				r = r.Clone(r.Context())
				if r.Header.Get("Authorization") == "" {
					r.SetBasicAuth(query.Get("u"), query.Get("p"))
				}
				// Encoding the parsed query would drop malformed parameters, which later handlers must reject.
				r.URL.RawQuery = strings.Join(slices.DeleteFunc(strings.Split(r.URL.RawQuery, "&"), isCredential), "&")
				r.RequestURI = r.URL.RequestURI()
			}
			if r.Method == http.MethodGet || r.Method == http.MethodHead {
				next.ServeHTTP(w, r)
			} else {
				checked.ServeHTTP(w, r)
			}
		})
	}
}

func isCredential(parameter string) bool {
	encoded, _, _ := strings.Cut(parameter, "=")
	name, err := url.QueryUnescape(encoded)
	return err == nil && (name == "u" || name == "p")
}

// writeHandler serves the write API of one InfluxDB version.
type writeHandler struct {
	d          *distributor.Distributor
	limits     tenant.LimitsSource
	textFields prometheus.Counter
	// partialPrefix starts the error of a partly stored request. It must be empty for version 2,
	// because the Go client ignores errors that contain "partial write".
	partialPrefix string
}

func (h writeHandler) serve(w http.ResponseWriter, req *http.Request) {
	var c converter
	result, err := h.d.WriteHTTP(w, req, distributor.Upload{
		Format:   "influx",
		TimeUnit: "the unit of the parameter precision, which is nanoseconds by default",
		Convert: func(in distributor.Input, r *remotewrite.Request) error {
			// Request.FormValue would read a body that has the content type of a form.
			query, err := url.ParseQuery(req.URL.RawQuery)
			if err != nil { // The error can quote a part of the password.
				return errkind.New(errkind.Invalid, "the URL parameters have a semicolon or an invalid escape")
			}
			r.MergeAdvice = "rename the source, or set the limit influx_utf8_names"
			l := h.limits.For(in.Tenant)
			c = converter{
				r: r, body: in.Body, now: in.Now, cache: in.Cache,
				suffix: l.InfluxValueSuffix, utf8Names: l.InfluxUTF8Names,
			}
			if c.unit, err = parsePrecision(query.Get("precision")); err != nil {
				return err
			}
			if c.database, err = parseDatabase(query, l.InfluxDBLabel); err != nil {
				return err
			}
			return c.convert()
		},
	})
	if err != nil {
		distributor.RespondError(w, err)
		return
	}

	h.textFields.Add(float64(c.textFields))
	if len(result.Rejected) > 0 {
		message := h.partialPrefix + result.Explain()
		if !c.hasPoints {
			message += distributor.EndpointHint
		}
		http.Error(w, message, errkind.Invalid.HTTPStatus())
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

// parsePrecision returns the unit of timestamps. It accepts the names of both versions.
func parsePrecision(text string) (time.Duration, error) {
	switch text {
	case "", "n":
		return time.Nanosecond, nil
	case "u", "µ":
		return time.Microsecond, nil
	case "ns", "us", "ms", "s", "m", "h":
		return time.ParseDuration("1" + text)
	}
	return 0, errkind.New(errkind.Invalid, "precision is %.20q; must be ns, us, ms, s, m or h", text)
}

func servePing(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("X-Influxdb-Version", version)
	w.WriteHeader(http.StatusNoContent)
}

func serveHealth(w http.ResponseWriter, _ *http.Request) {
	errkind.WriteJSON(w, http.StatusOK, map[string]string{"name": "duramen", "status": "pass", "version": version})
}
