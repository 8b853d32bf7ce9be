package distributor

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"mime"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// Headers of remote write 2.0, https://prometheus.io/docs/specs/prw/remote_write_spec_2_0/.
const (
	headerSamples    = "X-Prometheus-Remote-Write-Samples-Written"
	headerHistograms = "X-Prometheus-Remote-Write-Histograms-Written"
	headerExemplars  = "X-Prometheus-Remote-Write-Exemplars-Written"
	headerRetryAfter = "Retry-After"
)

const (
	mediaType     = "application/x-protobuf"
	acceptedTypes = mediaType + ";proto=" + remotewrite.Message2 + ", " + mediaType + ";proto=" + remotewrite.Message1
)

// retryAfter is the minimum delay in a Retry-After header. Jitter extends the delay to up to twice its
// length, so that clients do not all retry at the same time.
const retryAfter = time.Second

// Handler returns the HTTP handler for remote-write requests. The request context must carry the
// tenant ID (see tenant.WithID).
func (d *Distributor) Handler() http.Handler { return http.HandlerFunc(d.serve) }

func (d *Distributor) serve(w http.ResponseWriter, req *http.Request) {
	if req.Method != http.MethodPost {
		w.Header().Set("Allow", http.MethodPost)
		http.Error(w, "method not allowed: remote write requires POST", http.StatusMethodNotAllowed)
		return
	}

	f, err := negotiate(req.Header, w.Header())
	if err != nil {
		d.metrics.requests.WithLabelValues("unknown", errkind.Of(err).String()).Inc()
		d.logError(req.Context(), "unknown", err)
		RespondError(w, withEndpointHint(err))
		return
	}

	result, err := d.writeBody(w, req, f, Upload{Format: f.String()}, func(r *request) error {
		err := r.decode()
		if err == nil {
			d.observeClientClock(r, req)
		}
		return err
	})
	d.logError(req.Context(), f.String(), err)
	if errkind.Of(err) == errkind.Limited {
		err = retryableByPrometheus(req.Context(), err)
	}
	respond(w, f, &result, err)
}

// retryableByPrometheus turns the error of a rate limit into an error with status 503. Prometheus drops a
// request after status 429, unless retry_on_http_429 is set.
func retryableByPrometheus(ctx context.Context, err error) error {
	if client := clients.WriteOf(ctx); client != nil { // The new status does not reveal the cause.
		failure := clients.Failure{Reason: clients.ReasonRateLimited, Example: err.Error()}
		client.Failures = append(client.Failures, failure)
	}
	return &errkind.Error{Kind: errkind.Unavailable, RetryAfter: errkind.RetryAfter(err), Err: err}
}

// writeBody reads the body of req into r.compressed, calls decode to fill the request in the layout
// f, and stores the samples. It uses only the fields Format and Memory of u.
func (d *Distributor) writeBody(
	w http.ResponseWriter, req *http.Request, f format, u Upload, decode func(*request) error,
) (result WriteResult, err error) {
	begin, client := d.now(), clients.WriteOf(req.Context())
	// The request gets its pooled buffers only after the upload, because a slow client could
	// otherwise hold buffers that are not charged to it.
	r := &request{payload: payload{d: d, format: f, memory: d.inflight.AccountFor(req)}}
	r.connect()
	defer r.release()
	if u.Memory != nil {
		r.memory.Pair(u.Memory)
	}
	if err = r.receive(w, req, begin); err == nil {
		r.takeBuffers()
		result, err = r.write(req.Context(), func() error {
			err := decode(r)
			if len(r.Labels) == 0 { // A decoded series shows that the protocol is right.
				return withEndpointHint(err)
			}
			if err == nil {
				r.labeler.describeClient(client)
			}
			return err
		})
		r.rate.chargeBody(r.labeler.relabeling.readBytes, err)
		if errkind.Of(err) == errkind.Limited {
			r.tenant.flood.add(len(r.compressed), result.Sent.Samples(), begin)
		}
	} else {
		result.Sent = r.tally.sent
	}

	r.recordResult(u.Format, &result, err)
	r.recordWriteStatus(begin, err)
	describeResult(client, &result, err)
	return result, err
}

// receive determines the request's tenant and reads the compressed body. If the tenant keeps
// exceeding its rate limit, receive may reject the request without reading the body (see
// floodGuard).
func (r *request) receive(w http.ResponseWriter, req *http.Request, now time.Time) error {
	id, err := tenant.FromContext(req.Context())
	if err != nil {
		return err
	}
	r.begin(id, now)
	if samples, exceeded := r.tenant.flood.estimate(req.ContentLength, now); exceeded {
		if err := r.rate.take(now, 0); err != nil {
			r.tally.sent.Floats = samples
			r.tenant.received.Add(float64(samples))
			return err
		}
	}
	return r.read(w, req)
}

// negotiate determines the remote-write version from the Content-Type and Content-Encoding headers.
// As in Prometheus' receiver, a missing content type means version 1.0 and a missing encoding means
// snappy. With an error, it lists the supported values in the response headers (RFC 7694).
func negotiate(h, response http.Header) (format, error) {
	if enc := h.Get("Content-Encoding"); enc != "" && enc != "snappy" {
		response.Set("Accept-Encoding", "snappy")
		return 0, errkind.New(errkind.UnsupportedMedia,
			"Content-Encoding %q is not supported; use snappy (block format)", enc)
	}
	contentType := h.Get("Content-Type")
	if contentType == "" {
		return format1, nil
	}
	media, params, err := mime.ParseMediaType(contentType)
	if err != nil || media != mediaType {
		response.Set("Accept", acceptedTypes)
		return 0, errkind.New(errkind.UnsupportedMedia, "Content-Type %q is not supported; use %s",
			contentType, mediaType)
	}

	switch message := params["proto"]; message {
	case "", remotewrite.Message1:
		return format1, nil
	case remotewrite.Message2:
		return format2, nil
	default:
		response.Set("Accept", acceptedTypes)
		return 0, errkind.New(errkind.UnsupportedMedia,
			"protobuf message %q in Content-Type is not supported; use %s or %s",
			message, remotewrite.Message1, remotewrite.Message2)
	}
}

// respond writes the HTTP response to a remote-write request. Every 2.0 response, including an
// error, has headers with the number of samples written. Only samples that are known to be stored,
// were deduplicated or were dropped on purpose count as written.
func respond(w http.ResponseWriter, f format, result *WriteResult, err error) {
	if f == format2 {
		// Prometheus treats a successful response without written samples as a failure.
		h, written := w.Header(), result.Stored.plus(result.Deduplicated).plus(result.Dropped)
		h.Set(headerSamples, strconv.Itoa(written.Floats))
		h.Set(headerHistograms, strconv.Itoa(written.Histograms))
		h.Set(headerExemplars, strconv.Itoa(written.Exemplars))
	}

	switch {
	case err != nil:
		RespondError(w, err)
	case len(result.Rejected) > 0:
		http.Error(w, result.Explain(), errkind.Invalid.HTTPStatus())
	case result.BadReference != "":
		http.Error(w, result.BadReference+"; all samples were stored", errkind.Invalid.HTTPStatus())
	case f == format2 && result.DroppedExemplars: // Remote write 2.0 forbids a 2xx if data was not written.
		http.Error(w, "some exemplars were not stored: their series has no recent sample, or they are out of order; "+
			"all samples were stored", errkind.Invalid.HTTPStatus())
	case result.Stored == (Counts{}) && result.Deduplicated != (Counts{}):
		w.WriteHeader(http.StatusAccepted)
	case f == format2:
		w.WriteHeader(http.StatusNoContent)
	default:
		w.WriteHeader(http.StatusOK)
	}
}

// RespondError sends the error of a write as plain text. Statuses 429 and 503 get a Retry-After header.
func RespondError(w http.ResponseWriter, err error) {
	kind := errkind.Of(err)
	if kind == errkind.Limited || kind == errkind.Unavailable {
		w.Header().Set(headerRetryAfter, strconv.Itoa(retryAfterSeconds(errkind.RetryAfter(err))))
	}
	http.Error(w, err.Error(), kind.HTTPStatus())
}

// logError logs the error of a write request, unless it is nil.
func (d *Distributor) logError(ctx context.Context, format string, err error) {
	switch kind := errkind.Of(err); {
	case err == nil:
	case kind == errkind.Internal || kind == errkind.Corrupt:
		d.log.ErrorContext(ctx, "write request failed", "format", format, "err", err)
	default:
		d.log.DebugContext(ctx, "write request rejected", "format", format, "kind", kind.String(), "err", err)
	}
}

// Clock detects whether the local clock is wrong. It is implemented by wallclock.Clock.
type Clock interface {
	Check(now time.Time) error
	Ahead(now time.Time) bool
	Confirmed(now time.Time) bool
	Observe(name string, remote, now time.Time, sample bool)
}

// observeClientClock helps to detect that the local clock is wrong. It passes the timestamp of the
// request's last float sample to the clock skew detector d.opts.Clock, at most once per second. It
// ignores clients on the same host, because they share the local clock.
func (d *Distributor) observeClientClock(r *request, req *http.Request) {
	local, _ := req.Context().Value(http.LocalAddrContextKey).(net.Addr)
	if d.opts.Clock == nil || len(r.Batch.Floats) == 0 || local == nil {
		return
	}
	now := d.now()
	if d.clockObservedAt.Swap(now.Unix()) == now.Unix() {
		return
	}

	localHost, _, _ := net.SplitHostPort(local.String())
	if remoteHost, _, err := net.SplitHostPort(req.RemoteAddr); err == nil && remoteHost != localHost {
		d.opts.Clock.Observe("a client", time.UnixMilli(r.Batch.Floats[len(r.Batch.Floats)-1].T), now, true)
	}
}

// checkFuture returns a retryable error if a request has samples with future timestamps and the
// server's clock may be behind. Such samples may be valid, so the client should resend them instead
// of dropping them. The retry also repeats samples that were already stored, which is harmless.
func (r *request) checkFuture(now time.Time) error {
	if !r.tally.hasFutureSamples || r.d.opts.Clock == nil {
		return nil
	}
	if err := r.d.opts.Clock.Check(now); err != nil && !r.d.opts.Clock.Ahead(now) {
		return errkind.Wrap(errkind.Unavailable,
			fmt.Errorf("sample timestamps are ahead of the server clock, which may be wrong: %w", err))
	}
	if r.d.opts.Clustered && !r.d.opts.Clock.Confirmed(now) {
		return errkind.New(errkind.Unavailable,
			"sample timestamps are in the future, but the distributor's clock may be wrong; retry after it has "+
				"checked its clock against other instances")
	}
	return nil
}

// overloaded returns an errkind.Unavailable error, which makes the remote-write client retry after
// a short delay.
func overloaded(format string, args ...any) error {
	return &errkind.Error{Kind: errkind.Unavailable, RetryAfter: retryAfter, Err: fmt.Errorf(format, args...)}
}

// retryAfterSeconds converts a delay to the value of a Retry-After header, in whole seconds and at
// least 1. Random jitter may double the delay, but never adds more than 30 seconds.
func retryAfterSeconds(wait time.Duration) int {
	s := max(wait, retryAfter).Seconds()
	return int(math.Ceil(s + rand.Float64()*min(s, 30)))
}
