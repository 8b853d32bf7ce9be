package s3

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/duramendb/duramen/internal/settings/tlsfiles"
)

// idleTimeout is how long an idle connection is kept open. It is below the one-minute idle timeout
// of common load balancers, so that no request is sent on a connection that is being closed.
const idleTimeout = 45 * time.Second

const (
	// maxConnections limits the connections to the S3 server. It exceeds the number of parallel
	// reads of all concurrent queries. Requests beyond the limit wait.
	maxConnections = 256
	// maxIdleConnections is the number of idle connections kept for reuse, sized for a busy
	// querier.
	maxIdleConnections = 64
	// dialTimeout limits the TCP connect and, separately, the TLS handshake. It allows for a few
	// lost packets.
	dialTimeout = 10 * time.Second
)

// NewTransport returns an HTTP/1.1 transport for an object store. It closes connections that
// transfer no bytes for stallTimeout. net/http does not retry a PUT or POST once it has started
// sending it. PutIfAbsent relies on this to be sent at most once.
func NewTransport(stallTimeout time.Duration) *http.Transport {
	dialer := net.Dialer{Timeout: dialTimeout, KeepAlive: 15 * time.Second}
	return &http.Transport{
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			c, err := dialer.DialContext(ctx, network, address)
			if err != nil {
				return nil, err
			}
			return &stallConn{c, stallTimeout}, nil
		},
		Proxy:                 http.ProxyFromEnvironment,
		TLSHandshakeTimeout:   dialTimeout,
		MaxConnsPerHost:       maxConnections,
		MaxIdleConns:          maxIdleConnections,
		MaxIdleConnsPerHost:   maxIdleConnections,
		IdleConnTimeout:       min(idleTimeout, stallTimeout/2),
		ExpectContinueTimeout: time.Second,
		DisableCompression:    true, // Response lengths must equal object sizes.
		WriteBufferSize:       64 << 10,
		ReadBufferSize:        64 << 10,
	}
}

func newTransport(cfg Config, log *slog.Logger) (*http.Transport, error) {
	t := NewTransport(cfg.StallTimeout)
	if cfg.Insecure {
		return t, nil
	}
	var err error
	t.TLSClientConfig, err = newTLSConfig(cfg, log)
	return t, err
}

// CheckFiles loads the configured TLS files, as New does, and returns any error.
func (c *Config) CheckFiles() error {
	if c.Insecure {
		return nil
	}
	_, err := newTLSConfig(*c, slog.New(slog.DiscardHandler))
	return err
}

// newTLSConfig returns a configuration that rereads the client certificate for each handshake.
func newTLSConfig(cfg Config, log *slog.Logger) (*tls.Config, error) {
	files, err := tlsfiles.OpenClient(tlsfiles.ClientConfig{CertFile: cfg.TLSCertFile, KeyFile: cfg.TLSKeyFile}, log)
	if err != nil {
		return nil, fmt.Errorf("tls_%w", err) // The error starts with "cert_file".
	}
	roots, err := tlsfiles.SystemCAsWith(cfg.TLSCAFile)
	if err != nil {
		return nil, fmt.Errorf("tls_ca_file: %w", err)
	}
	return &tls.Config{
		MinVersion:           tls.VersionTLS12,
		RootCAs:              roots,
		GetClientCertificate: files.ClientCertificate,
		InsecureSkipVerify:   cfg.TLSInsecureSkipVerify, //nolint:gosec // explicitly enabled by the operator
	}, nil
}

// stallConn is a net.Conn that fails if no bytes are transferred for the duration of the timeout.
// Each Write also extends the read deadline. Otherwise a long upload would time out, because the
// HTTP transport already waits in Read while it writes the request.
type stallConn struct {
	net.Conn

	timeout time.Duration
}

func (c *stallConn) Read(p []byte) (int, error) {
	if err := c.SetReadDeadline(time.Now().Add(c.timeout)); err != nil {
		return 0, err
	}
	return c.Conn.Read(p)
}

func (c *stallConn) Write(p []byte) (int, error) {
	if err := c.SetDeadline(time.Now().Add(c.timeout)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

const (
	// maxPageBytes limits the size of list and delete responses, which are buffered in memory. A
	// page of 1000 keys of 1024 bytes, with every byte escaped as %XX, takes about 4 MB.
	maxPageBytes = 16 << 20
	// maxErrorBytes limits the body size of error responses and other responses without a payload.
	// A real S3 error takes about 1 KB. Without the limit, minio-go would buffer the body and drain
	// it to the end, even if it were endless.
	maxErrorBytes = 64 << 10
)

// responseChecker is an http.RoundTripper that counts S3 requests and rejects responses that are
// not valid S3. minio-go treats any 404 as a missing object and any XML document as an empty
// listing. Without the check, an error page from a proxy could make Duramen conclude that data does
// not exist.
type responseChecker struct {
	base http.RoundTripper
	m    *metrics
	date func(time.Time) // may be nil
}

func (a *responseChecker) RoundTrip(req *http.Request) (*http.Response, error) {
	if !strings.HasPrefix(req.Header.Get("Authorization"), "AWS4-HMAC-SHA256") {
		// Requests without an S3 signature, such as IAM credential lookups, pass through unchecked.
		return a.base.RoundTrip(req)
	}

	kind := requestKind(req)
	resp, err := a.base.RoundTrip(req)
	if err != nil {
		a.m.requests.WithLabelValues(kind, "error").Inc()
		return nil, err
	}
	a.m.requests.WithLabelValues(kind, strconv.Itoa(resp.StatusCode/100)+"xx").Inc()

	if a.date != nil {
		if date, err := http.ParseTime(resp.Header.Get("Date")); err == nil {
			a.date(date)
		}
	}

	if err := checkResponse(kind, resp); err != nil {
		return nil, errors.Join(err, resp.Body.Close())
	}
	if kind == listObjects {
		if pages, ok := req.Context().Value(pagesKey{}).(*int); ok {
			*pages++
		}
	}

	// Limit bodies that carry no payload, so that an endless response cannot block the client.
	hasPayload := kind == getObject || kind == listObjects || kind == deleteObjects
	if resp.StatusCode >= 300 || !hasPayload {
		resp.Body = struct {
			io.Reader
			io.Closer
		}{io.LimitReader(resp.Body, maxErrorBytes), resp.Body}
	}
	return resp, nil
}

// Values of the "request" metric label, one per S3 API operation.
const (
	getObject      = "get_object"
	headObject     = "head_object"
	putObject      = "put_object"
	deleteObject   = "delete_object"
	deleteObjects  = "delete_objects"
	listObjects    = "list_objects"
	bucketLocation = "get_bucket_location"
	createUpload   = "create_multipart_upload"
	uploadPart     = "upload_part"
	completeUpload = "complete_multipart_upload"
	abortUpload    = "abort_multipart_upload"
	otherRequest   = "other"
)

// requestKinds classifies requests by HTTP method and query parameter. The first matching entry
// applies.
var requestKinds = []struct{ method, parameter, kind string }{
	{http.MethodGet, "list-type", listObjects},
	{http.MethodGet, "location", bucketLocation},
	{http.MethodGet, "uploads", otherRequest},
	{http.MethodGet, "", getObject},
	{http.MethodHead, "", headObject},
	{http.MethodPut, "partNumber", uploadPart},
	{http.MethodPut, "", putObject},
	{http.MethodPost, "delete", deleteObjects},
	{http.MethodPost, "uploads", createUpload},
	{http.MethodPost, "uploadId", completeUpload},
	{http.MethodDelete, "uploadId", abortUpload},
	{http.MethodDelete, "", deleteObject},
}

func requestKind(req *http.Request) string {
	query := req.URL.Query()
	for _, k := range requestKinds {
		if k.method == req.Method && (k.parameter == "" || query.Has(k.parameter)) {
			return k.kind
		}
	}
	return otherRequest
}

// checkResponse returns ErrNotS3 if resp is not a valid S3 response to a request of the given kind.
// If it consumes the body, it replaces resp.Body with a buffered copy.
func checkResponse(kind string, resp *http.Response) error {
	switch {
	case resp.StatusCode == http.StatusNotFound && kind != headObject:
		return checkDocument(resp, "Error", maxErrorBytes)
	case resp.StatusCode >= 300:
		return nil // The request fails regardless of the body.
	case kind == getObject && resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusPartialContent,
		kind == headObject && resp.StatusCode != http.StatusOK:
		return fmt.Errorf("%w: status %s", ErrNotS3, resp.Status)
	case kind == getObject:
		// minio-go performs the same check, but on failure it drains the body regardless of its
		// size.
		if _, err := minio.ToObjectInfo("", "", resp.Header); err != nil {
			return fmt.Errorf("%w: status %s with invalid object headers: %w", ErrNotS3, resp.Status, err)
		}
		return nil
	case kind == listObjects:
		return checkDocument(resp, "ListBucketResult", maxPageBytes)
	case kind == deleteObjects:
		return checkDocument(resp, "DeleteResult", maxPageBytes)
	case (kind == putObject || kind == uploadPart) && resp.Header.Get("ETag") == "":
		return fmt.Errorf("%w: upload returned status %s without an ETag header", ErrNotS3, resp.Status)
	default:
		return nil
	}
}

// checkDocument buffers the response body and checks that it is an XML document with the given root
// element and at most limit bytes.
func checkDocument(resp *http.Response, root string, limit int64) error {
	data, err := io.ReadAll(io.LimitReader(resp.Body, limit+1))
	if err != nil {
		return fmt.Errorf("read response: %w", err)
	}
	if int64(len(data)) > limit {
		return fmt.Errorf("%w: the response (status %s) is too large, with a body of more than %d bytes",
			ErrNotS3, resp.Status, limit)
	}

	var document struct{ XMLName xml.Name }
	if err := xml.Unmarshal(data, &document); err != nil {
		// Omit err. If an error message contains "EOF", minio-go reports a closed connection
		// instead.
		return fmt.Errorf("%w: the S3 endpoint returned status %s with a body that is not XML", ErrNotS3, resp.Status)
	}
	if document.XMLName.Local != root {
		return fmt.Errorf("%w: status %s with XML root element <%s>, expected <%s>",
			ErrNotS3, resp.Status, document.XMLName.Local, root)
	}

	if err := resp.Body.Close(); err != nil {
		return fmt.Errorf("read response: %w", err)
	}
	resp.Body = io.NopCloser(bytes.NewReader(data))
	return nil
}

// pagesKey is the context key of an *int that counts the pages received for a listing. The counter
// is incremented on the goroutine that requests the pages.
type pagesKey struct{}
