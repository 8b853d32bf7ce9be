// Package s3 implements bucket.Bucket for Amazon S3 and for compatible servers that support
// conditional puts. New creates a client from a Config. The client returns an error for any
// response that is truncated or is not valid S3. Package bucket documents the contract of each
// method.
//
// The server must list keys in sorted order, or List fails. Google Cloud Storage needs package cloud,
// because its S3 API ignores If-None-Match. The object storage documentation lists the required
// permissions and lifecycle rules.
//
// # Requests
//
//   - Get and GetRange send one request. A range of length zero is handled like Stat.
//   - Stat sends one request, or two if the object is missing. A HEAD response cannot distinguish a
//     missing object from a missing bucket.
//   - Put sends one request for an object of up to part-size-bytes. For a larger object, it sends
//     one request per part plus two.
//   - PutIfAbsent always sends exactly one request.
//   - List sends one request per 1000 entries, and Delete sends one per 1000 keys.
//
// All operations except PutIfAbsent make up to four attempts if an error is retryable. If no region
// is configured, the first operation requests it from the server.
//
// # Memory
//
// Downloads are streamed. Uploads are buffered in parts of part-size-bytes until the server
// acknowledges them. All uploads share upload-buffer-bytes of memory and wait
// if it is exhausted. PutIfAbsent copies its data. A listing holds one page of at most 16 MiB.
package s3

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/encrypt"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/sync/semaphore"

	"github.com/duramendb/duramen/bucket"
)

// Bucket implements bucket.Bucket on an S3 server.
type Bucket struct {
	cfg  Config
	name string
	log  *slog.Logger
	m    *metrics

	client    minio.Core // built-in retries are disabled; see retry
	creds     *credentialCache
	transport *http.Transport
	sse       encrypt.ServerSide // nil if server-side encryption is not requested

	uploads *semaphore.Weighted // limits the bytes buffered by all uploads
	backoff time.Duration       // mean delay before the first retry
}

// New validates cfg, loads its TLS files, and returns a client for the bucket. It sends no request.
// Use bucket.Probe to test the connection.
//
// If onDate is not nil, it receives the server time from the Date header of each response.
func New(cfg Config, onDate func(time.Time), log *slog.Logger, reg prometheus.Registerer) (*Bucket, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("open S3 bucket: %w", err)
	}
	cfg.UploadBufferBytes = cmp.Or(cfg.UploadBufferBytes, max(defaultUploadBufferBytes, cfg.PartSizeBytes))
	transport, err := newTransport(cfg, log)
	if err != nil {
		return nil, fmt.Errorf("open S3 bucket: %w", err)
	}

	b := &Bucket{
		cfg:       cfg,
		log:       log,
		m:         newMetrics(reg),
		transport: transport,
		uploads:   semaphore.NewWeighted(cfg.UploadBufferBytes),
		backoff:   cmp.Or(cfg.FirstBackoff, firstBackoff),
	}
	if b.sse, err = newEncryption(cfg); err != nil {
		return nil, fmt.Errorf("open S3 bucket: %w", err)
	}

	b.creds = &credentialCache{Credentials: newCredentials(cfg, transport), interval: renewInterval}
	client, err := minio.NewCore(cfg.Endpoint, &minio.Options{
		Creds:        b.creds.Credentials,
		Secure:       !cfg.Insecure,
		Transport:    &responseChecker{transport, b.m, onDate},
		Region:       cfg.Region,
		BucketLookup: lookups[cfg.Lookup],
		MaxRetries:   1,
	})
	if err != nil {
		return nil, fmt.Errorf("open S3 bucket: endpoint %q: %w", cfg.Endpoint, err)
	}
	client.SetAppInfo("duramen", "1")

	// By default, minio-go rewrites AWS endpoints to dual-stack hosts, which a firewall may not
	// allow.
	client.SetS3EnableDualstack(strings.Contains(cfg.Endpoint, "dualstack"))
	b.client = *client
	b.name = fmt.Sprintf("S3 bucket %s at %s", cfg.BucketName, client.EndpointURL())
	return b, nil
}

func newEncryption(cfg Config) (encrypt.ServerSide, error) {
	switch cfg.SSE {
	case sseS3:
		return encrypt.NewSSE(), nil
	case sseKMS:
		return encrypt.NewSSEKMS(cfg.SSEKMSKeyID, nil)
	default:
		return nil, nil //nolint:nilnil // minio-go uses nil for no encryption
	}
}

// Name implements bucket.Bucket. The name has the form "S3 bucket metrics at
// https://s3.eu-central-1.amazonaws.com".
func (b *Bucket) Name() string { return b.name }

// Close closes idle connections. It does not interrupt running calls or open bodies.
func (b *Bucket) Close() error {
	b.transport.CloseIdleConnections()
	return nil
}

type metrics struct {
	requests         *prometheus.CounterVec
	retries          prometheus.Counter
	unabortedUploads prometheus.Counter
	buffered         prometheus.Gauge
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	return &metrics{
		requests: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_s3_requests_total",
			Help: `Total number of requests sent to the S3 server, including retries. The "request" label is the S3 ` +
				`API operation. The "status" label is the HTTP status class, or "error" if no response was received.`,
		}, []string{"request", "status"}),
		retries: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_s3_retries_total",
			Help: "Total number of S3 requests retried after a transient failure, such as throttling or a " +
				"network error.",
		}),
		unabortedUploads: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_s3_unaborted_uploads_total",
			Help: "Total number of failed multipart uploads that could not be aborted. Their parts use storage until " +
				"a bucket lifecycle rule removes them.",
		}),
		buffered: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_s3_upload_buffer_bytes",
			Help: "Number of bytes buffered in memory for S3 uploads in progress. Further uploads wait when the " +
				"limit is reached.",
		}),
	}
}

// ErrNoBucket indicates that the configured bucket does not exist on the server. The operator must
// create the bucket or correct its name, endpoint or region.
var ErrNoBucket = errors.New("no such bucket")

// ErrDenied indicates that the server rejected the credentials, or that they lack permission for
// the operation.
var ErrDenied = errors.New("access denied")

// ErrNoCredentials indicates that no credentials source provided an access key. No request was sent
// to the S3 server.
var ErrNoCredentials = errors.New(
	"no credentials found; set access_key_id, AWS_ACCESS_KEY_ID, a shared credentials file or iam")

// ErrNotS3 indicates that a response is not a valid S3 response. It may come from a proxy or from a
// faulty server.
var ErrNotS3 = errors.New("unexpected response")

// mapError converts an error from minio-go to the errors of this package and of package bucket. It
// adds the bucket name to all errors except ErrNotFound, ErrExists and ErrInvalidKey.
func (b *Bucket) mapError(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	for _, plain := range []error{bucket.ErrNotFound, bucket.ErrExists, bucket.ErrInvalidKey} {
		if errors.Is(err, plain) {
			return err
		}
	}

	//nolint:errorlint // wrapped errors already have their own message
	if bare, isBare := err.(minio.ErrorResponse); isBare {
		err = responseError{bare}
	}
	if cause := ctx.Err(); cause != nil && !errors.Is(err, cause) {
		// The context aborted the request, but minio-go does not always report that cause.
		err = fmt.Errorf("%w: %w", cause, err)
	}

	resp, ok := errorResponse(err)
	switch {
	case !ok:
		return fmt.Errorf("%s: %w", b.name, err)
	case resp.Code == minio.NoSuchKey:
		return bucket.ErrNotFound
	case resp.Code == minio.NoSuchBucket:
		return fmt.Errorf("%s: %w: %w", b.name, ErrNoBucket, err)
	case isDenied(resp):
		return fmt.Errorf("%s: %w: %w", b.name, ErrDenied, err)
	default:
		return fmt.Errorf("%s: %w", b.name, err)
	}
}

// unknownUser is the error code that the versitygw S3 server returns, with status 404, for an
// unknown access key.
const unknownUser = "XAdminUserNotFound"

func isDenied(resp minio.ErrorResponse) bool {
	switch resp.Code {
	case minio.AccessDenied, "InvalidAccessKeyId", unknownUser:
		return true
	default:
		return resp.StatusCode == http.StatusForbidden || resp.StatusCode == http.StatusUnauthorized
	}
}

// errorResponse returns the S3 error response that err wraps, if any.
func errorResponse(err error) (minio.ErrorResponse, bool) {
	var resp minio.ErrorResponse
	ok := errors.As(err, &resp)
	return resp, ok
}

// responseError formats an S3 error response with its HTTP status, error code and request ID.
// minio-go prints only the message.
type responseError struct{ minio.ErrorResponse }

func (e responseError) Error() string {
	s := fmt.Sprintf("%s: %s", e.Code, e.ErrorResponse.Error())
	if status := strconv.Itoa(e.StatusCode); e.StatusCode != 0 && !strings.HasPrefix(e.Code, status) {
		s = fmt.Sprintf("%d %s", e.StatusCode, s)
	}
	if e.RequestID != "" {
		s += ", request id " + e.RequestID
	}
	return s
}

func (e responseError) Unwrap() error { return e.ErrorResponse }

const (
	// maxAttempts is the maximum number of attempts for a retryable operation. Four attempts span
	// about one second, which covers brief throttling or a server failover. Callers handle longer
	// outages.
	maxAttempts = 4
	// firstBackoff is the mean delay before the first retry. The delay doubles with each further
	// retry. minio-go adds up to 200 ms, because it sleeps after a failure even with its retries
	// disabled.
	firstBackoff = 100 * time.Millisecond
)

// codeDirectoryConflict is an error code of versitygw, an S3 server that stores objects as files.
// It occurs if an upload races with the removal of its empty parent directory. The upload has no
// effect and can be retried.
//
// The code also occurs if a key equals a directory name, but Duramen never uses such keys.
const codeDirectoryConflict = "ExistingObjectIsDirectory"

// retry calls do until it succeeds, returns a permanent error, or has been called maxAttempts
// times.
//
// The built-in retries of minio-go are disabled. They make up to ten attempts, repeat requests that
// must be sent only once, and rewind a body that the previous request may still be reading.
func retry[T any](ctx context.Context, b *Bucket, do func() (T, error)) (T, error) {
	for attempt := 1; ; attempt++ {
		v, err := do()
		b.creds.expireIfRejected(err)
		if err == nil || attempt == maxAttempts || !retryable(ctx, err) {
			return v, b.mapError(ctx, err)
		}

		b.m.retries.Inc()
		//nolint:gosec // jitter needs no secure randomness
		timer := time.NewTimer(time.Duration((0.5 + rand.Float64()) * float64(b.backoff<<(attempt-1))))
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return v, b.mapError(ctx, err)
		}
	}
}

// retryable reports whether err is transient, so that a retry may succeed.
func retryable(ctx context.Context, err error) bool {
	if ctx.Err() != nil || errors.Is(err, ErrNoCredentials) || errors.Is(err, http.ErrSchemeMismatch) {
		return false
	}
	var certificate *tls.CertificateVerificationError
	var record tls.RecordHeaderError
	if errors.As(err, &certificate) || errors.As(err, &record) {
		return false
	}

	resp, ok := errorResponse(err)
	if !ok {
		return true // This is a network error or an invalid response.
	}
	switch resp.Code {
	case codeDirectoryConflict:
		return true
	case minio.InternalError, "SlowDown", "SlowDownRead", "SlowDownWrite", "RequestTimeout", "ServiceUnavailable",
		"Throttling", "ThrottlingException", "RequestThrottled", "RequestLimitExceeded", "ExpiredToken",
		"ExpiredTokenException":
		return true
	}
	switch resp.StatusCode {
	case http.StatusNotImplemented, http.StatusHTTPVersionNotSupported:
		return false
	case http.StatusRequestTimeout, http.StatusTooManyRequests:
		return true
	default:
		return resp.StatusCode >= http.StatusInternalServerError
	}
}
