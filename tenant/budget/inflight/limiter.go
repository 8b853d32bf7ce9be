// Package inflight limits the number and the memory of the HTTP requests that a process serves at
// the same time, so that one client cannot exclude the others. Limiter.Handler applies the limits
// to a route. A handler that reads its body itself, or that expands it, uses an Account.
//
// A request that does not fit is rejected with 503 and never waits. A partly read body holds
// memory, so waiting requests could use up the budget and then wait for each other.
package inflight

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// Streamed is the body limit of a route whose handler reads the body with Account.ReadBody.
const Streamed = -1

const (
	// parsedBodyCost is the memory that is charged for each byte of a body that Handler reads.
	// Parsing a form makes up to three more copies of the body.
	parsedBodyCost = 4
	// entryBytes is added to the size of each header line and parameter, for its map entry and slice.
	entryBytes = 64
	// freeHeaderBytes is the size up to which headers are not charged, so that scrapes succeed while
	// the memory budget is exhausted. The limit on the number of requests bounds this memory.
	freeHeaderBytes = 8 << 10
	// logInterval is the minimum time between log lines about rejected requests.
	logInterval = 10 * time.Second
)

// Values of the reason label.
const (
	reasonMemory      = "memory"
	reasonRequests    = "requests"
	reasonBodyTimeout = "body_timeout"
)

// Config holds the limits of a Limiter. One client may use half of each limit, and one tenant five eighths.
type Config struct {
	// MaxBytes limits the memory of all requests. It must be at least 2.
	MaxBytes int64
	// MaxRequests limits the number of requests. It must be at least 2.
	MaxRequests int
	// TenantKey returns the tenant that a request is charged to, in addition to its client. If it is nil,
	// each client counts as a tenant.
	TenantKey func(*http.Request) string
	// Accounts is charged for the memory of each request. It may be nil.
	Accounts *memaccount.Accounts
}

// Limiter tracks the requests in flight by client. It is safe for concurrent use.
type Limiter struct {
	cfg       Config
	clientKey func(*http.Request) string
	log       *slog.Logger

	memory, requests budget
	buffers          [pooledSizes]sync.Pool // of *[]byte; see newBuffer

	rejected *prometheus.CounterVec
	logLimit rate.Sometimes
}

// New returns a Limiter. Requests for which clientKey returns the same key belong to one client.
// Keys appear in the log, so they must not contain secrets. reg may be nil.
func New(cfg Config, clientKey func(*http.Request) string, log *slog.Logger, reg prometheus.Registerer) *Limiter {
	f := promauto.With(reg)
	held := f.NewGauge(prometheus.GaugeOpts{
		Name: "duramen_http_inflight_bytes",
		Help: "Memory in bytes that is charged to requests in flight. Requests are rejected with 503 near " +
			"server.max_inflight_bytes, or if one client reaches half of that limit.",
	})
	rejected := f.NewCounterVec(prometheus.CounterOpts{
		Name: "duramen_http_rejected_requests_total",
		Help: "Total number of requests that were rejected with 503 to protect other clients, by reason. The reasons " +
			"are memory (server.max_inflight_bytes), requests (server.max_connections) and body_timeout.",
	}, []string{"reason"})
	for _, reason := range []string{reasonMemory, reasonRequests, reasonBodyTimeout} {
		rejected.WithLabelValues(reason)
	}

	return &Limiter{
		cfg: cfg, clientKey: clientKey, log: log, rejected: rejected,
		logLimit: rate.Sometimes{Interval: logInterval},
		memory:   newBudget(cfg.MaxBytes, held),
		requests: newBudget(int64(cfg.MaxRequests), nil),
	}
}

func (l *Limiter) senderOf(r *http.Request) sender {
	client := l.clientKey(r)
	if l.cfg.TenantKey == nil {
		return sender{client, client}
	}
	return sender{client, l.cfg.TenantKey(r)}
}

// ClientKey returns the key of the client that sent r.
func (l *Limiter) ClientKey(r *http.Request) string { return l.clientKey(r) }

// HeldBytes returns the memory that is charged to all requests.
func (l *Limiter) HeldBytes() int64 { return l.memory.usage(sender{}).total }

// HTTP2Bytes is charged for each HTTP/2 request. A running request protects its connection from
// eviction, so it pays for the connection's buffers and for the headers of the other streams.
const HTTP2Bytes = 512 << 10

// Handler returns a handler that counts each request against the limits of its client until next
// returns.
//
// Unless maxBodyBytes is Streamed, the handler reads the whole body before it calls next. This
// keeps a slow client from holding resources of next. It also keeps next from acting on a truncated
// form, because http.Request.FormValue ignores read errors.
func (l *Limiter) Handler(maxBodyBytes int64, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		from := l.senderOf(r)
		slot, account := admission.NewLease(memaccount.Charge{}, l.requests.shares(from)), l.newAccount(from)
		defer slot.Release()
		defer account.Close()

		var err error
		if slot.Try(1) != nil {
			err = l.reject(reasonRequests, from, fmt.Errorf("too many requests in flight: %s; the limit is %d; %s; "+
				"the operator can raise server.max_connections and the open file limit",
				l.requests.usage(from), l.cfg.MaxRequests, sharesText))
		} else if r.ProtoMajor == 2 {
			err = account.Charge(max(HTTP2Bytes, headerBytes(r)*parsedBodyCost))
		} else if n := headerBytes(r); n > freeHeaderBytes {
			err = account.Charge(n * parsedBodyCost)
		}
		if err == nil && maxBodyBytes != Streamed && r.ContentLength != 0 {
			r, err = bufferBody(w, r, &account, maxBodyBytes)
		}

		if err != nil {
			errkind.SetRetryAfter(w.Header(), err)
			http.Error(w, err.Error(), errkind.Of(err).HTTPStatus())
			return
		}
		next.ServeHTTP(w, r)
	})
}

// maxReads is the number of requests of one tenant that QueueReads serves at a time.
const maxReads = 4

// QueueReads returns a handler that serves only a few GET and HEAD requests of each tenant at a time. It
// bounds the memory of responses that are not charged, which stay in memory until the client reads them.
func (l *Limiter) QueueReads(next http.Handler) http.Handler {
	slots := admission.New(admission.Config{Capacity: math.MaxInt32, TenantCapacity: maxReads})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet || r.Method == http.MethodHead {
			release, err := slots.Acquire(r.Context(), admission.Request{Tenant: l.senderOf(r).tenant})
			if err != nil {
				http.Error(w, err.Error(), errkind.Of(err).HTTPStatus())
				return
			}
			defer release()
		}
		next.ServeHTTP(w, r)
	})
}

// bufferBody returns a copy of r whose body is in memory. The body is valid until the account is
// closed.
func bufferBody(w http.ResponseWriter, r *http.Request, account *Account, limit int64) (*http.Request, error) {
	body, err := account.readBody(w, r, limit, parsedBodyCost)
	if err == nil {
		err = account.Charge(int64(formEntries(r, body)) * entryBytes * parsedBodyCost)
	}
	if err != nil {
		return nil, err
	}
	buffered := *r
	buffered.Body = bufferedBody{io.NopCloser(bytes.NewReader(body)), body}
	return &buffered, nil
}

type bufferedBody struct {
	io.ReadCloser

	content []byte
}

// BufferedBody returns the body that Limiter.Handler has read, without consuming it. It returns nil
// for a streamed body. The result is read-only, and is valid until the handler returns.
func BufferedBody(r *http.Request) []byte {
	body, _ := r.Body.(bufferedBody)
	return body.content
}

// formEntries estimates the number of map entries that parsing the body of r as a form creates.
func formEntries(r *http.Request, body []byte) int {
	mediaType, _, _ := strings.Cut(r.Header.Get("Content-Type"), ";")
	switch strings.TrimSpace(strings.ToLower(mediaType)) {
	case "multipart/form-data":
		return bytes.Count(body, []byte("\n"))
	case "application/x-www-form-urlencoded":
		return bytes.Count(body, []byte("&"))
	}
	return 0
}

// headerBytes estimates the memory of the URL and the headers of r.
func headerBytes(r *http.Request) int64 {
	n := len(r.RequestURI) + entryBytes*strings.Count(r.URL.RawQuery, "&")
	for name, values := range r.Header {
		for _, value := range values {
			n += entryBytes + len(name) + len(value)
		}
	}
	return int64(n)
}

// reject counts and logs a rejected request. It returns cause as an error that makes the client
// retry. The error must not contain the client's key, because health checks show it to all tenants.
func (l *Limiter) reject(reason string, from sender, cause error) error {
	l.rejected.WithLabelValues(reason).Inc()
	l.logLimit.Do(func() {
		l.log.Warn("request rejected to protect other clients", "client", from.client, "tenant", from.tenant,
			"reason", reason, "err", cause)
	})
	return &errkind.Error{Kind: errkind.Unavailable, RetryAfter: time.Second, Err: cause}
}
