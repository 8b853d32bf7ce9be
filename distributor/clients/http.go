package clients

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

// maxClusterBytes limits the part of a label value that identifies a client.
const maxClusterBytes = 100

// statusReasons lists the responses that the client has caused.
var statusReasons = map[int]string{
	http.StatusBadRequest:            "bad_request",
	http.StatusRequestTimeout:        "upload_timeout",
	http.StatusGone:                  "tenant_deleted",
	http.StatusRequestEntityTooLarge: "request_too_large",
	http.StatusUnsupportedMediaType:  "unsupported_format",
	http.StatusUnprocessableEntity:   "bad_request",
	http.StatusTooManyRequests:       ReasonRateLimited,
}

// Write describes the contents of a write request. The distributor fills it in.
type Write struct {
	Samples int
	// Lag is the age of the newest sample.
	Lag time.Duration
	// Processed is true if each sample was either stored or is listed in Failures.
	Processed bool
	Failures  []Failure
	// Dropped is true if drop_series or metric_relabel_configs drops all samples.
	Dropped bool

	clusters     [3]string
	clusterCount int
}

// AddCluster records the cluster label of one of the request's series. It keeps up to three distinct values.
func (w *Write) AddCluster(value string) {
	if slices.Contains(w.clusters[:w.clusterCount], value) || w.clusterCount == len(w.clusters) {
		return
	}
	if value = printable(value, maxClusterBytes); !slices.Contains(w.clusters[:w.clusterCount], value) {
		w.clusters[w.clusterCount] = value
		w.clusterCount++
	}
}

// observer records the response to a write request.
type observer struct {
	http.ResponseWriter

	write   Write
	failure Failure
}

func (o *observer) WriteHeader(status int) {
	o.failure.Reason = statusReasons[status]
	o.ResponseWriter.WriteHeader(status)
}

func (o *observer) Write(body []byte) (int, error) {
	if o.failure.Reason != "" && o.failure.Example == "" {
		o.failure.Example = string(body[:min(len(body), maxExampleBytes)])
	}
	return o.ResponseWriter.Write(body)
}

// Unwrap returns the underlying writer for http.ResponseController.
func (o *observer) Unwrap() http.ResponseWriter { return o.ResponseWriter }

type contextKey struct{}

// WriteOf returns the description of a request that has passed Tracker.Observe, or nil.
func WriteOf(ctx context.Context) *Write {
	w, _ := ctx.Value(contextKey{}).(*Write)
	return w
}

// Observe is the middleware that records the authorized requests of a write route. It reads the status of
// the response, so that it covers all protocols, and the checks that precede the distributor.
func (t *Tracker) Observe(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tenantID, err := tenant.FromContext(r.Context())
		if err != nil || r.Method == http.MethodGet { // The handler reports a missing tenant.
			next.ServeHTTP(w, r)
			return
		}

		o := &observer{ResponseWriter: w}
		next.ServeHTTP(o, r.WithContext(context.WithValue(r.Context(), contextKey{}, &o.write)))
		if o.failure.Reason != "" && !o.write.Processed {
			o.write.Failures = append(o.write.Failures, o.failure)
		}
		if o.write.clusterCount > 0 || len(o.write.Failures) > 0 {
			t.Record(tenantID, auth.FromContext(r.Context()).Name, &o.write)
		}
	})
}
