package s3

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/testseed"
)

// smallParts configures 5 MiB upload parts, of which two are sent concurrently.
func smallParts(c *Config) { c.PartSizeBytes, c.UploadBufferBytes = minPartSize, 2*minPartSize }

func zeros(n int64) io.Reader { return io.LimitReader(zeroReader{}, n) }

type zeroReader struct{}

func (zeroReader) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

// pattern returns n bytes of non-repeating data, so that all upload parts differ.
func pattern(n int) []byte {
	data := make([]byte, 0, n+16)
	for i := 0; len(data) < n; i++ {
		data = fmt.Appendf(data, "%015x\n", i)
	}
	return data[:n]
}

// requireUploads asserts the number of incomplete multipart uploads.
func requireUploads(t *testing.T, b *Bucket, want int) {
	t.Helper()
	r, err := b.client.ListMultipartUploads(t.Context(), b.cfg.BucketName, "", "", "", "", 10)
	require.NoError(t, err)
	require.Len(t, r.Uploads, want)
}

func requireMissing(t *testing.T, b *Bucket, key string) {
	t.Helper()
	_, err := b.Stat(t.Context(), key)
	require.ErrorIs(t, err, bucket.ErrNotFound)
	require.NotContains(t, buckettest.Keys(t, b, "", true), key)
}

func TestMultipartPut(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := startProxy(t, s)
	b := p.open(t, s, smallParts)
	for _, size := range []int{minPartSize, minPartSize + 1, 2 * minPartSize, 3*minPartSize - 1} {
		p.ClearFaults()
		data := pattern(size)
		require.NoError(t, b.Put(t.Context(), "t/object", bytes.NewReader(data), int64(size)))
		got, err := drain(b.Get(t.Context(), "t/object"))
		require.NoError(t, err)
		require.True(t, bytes.Equal(data, []byte(got)), "size %d", size)
		parts := (size + minPartSize - 1) / minPartSize
		if parts == 1 {
			parts = 0 // A small object does not use a multipart upload.
		}
		require.Equal(t, parts, p.Count(faultproxy.UploadPart))
	}
	requireUploads(t, b, 0)
}

func TestMultipartPutRejectsWrongSize(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := startProxy(t, s)
	b := p.open(t, s, smallParts)
	broken := errors.New("disk read error")
	const size = 2*minPartSize + 10
	for name, r := range map[string]io.Reader{
		"short by a byte":  zeros(size - 1),
		"short by a part":  zeros(minPartSize),
		"empty":            zeros(0),
		"long by a byte":   zeros(size + 1),
		"fails at the end": io.MultiReader(zeros(size), failingReader{broken}),
	} {
		p.ClearFaults()
		err := b.Put(t.Context(), "t/object", r, size)
		require.Error(t, err, name)
		if strings.HasPrefix(name, "fails") {
			require.ErrorIs(t, err, broken)
		}
		requireMissing(t, b, "t/object")
		requireUploads(t, b, 0)
		require.Zero(t, p.Count(faultproxy.CompleteUpload), name)
	}
}

type failingReader struct{ err error }

func (r failingReader) Read([]byte) (int, error) { return 0, r.err }

func TestPutsUnderFaults(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := startProxy(t, s)
	b := p.open(t, s, smallParts)
	small, large := pattern(1000), pattern(2*minPartSize+1000)
	cases := []struct {
		name   string
		data   []byte
		kind   faultproxy.Operation
		faults []faultproxy.Fault
		ok     bool
	}{
		{
			"transient 503", small, faultproxy.PutObject,
			faultproxy.Times(maxAttempts-1, faultproxy.Respond(503, "")), true,
		},
		{
			"persistent 503", small, faultproxy.PutObject,
			faultproxy.Times(maxAttempts, faultproxy.Respond(503, "")), false,
		},
		{"transient reset", small, faultproxy.PutObject, faultproxy.Times(maxAttempts-1, faultproxy.Reset()), true},
		{
			"applied but reset", small, faultproxy.PutObject,
			faultproxy.Times(1, faultproxy.Applied(faultproxy.Reset())), true,
		},
		{
			"applied but 500", small, faultproxy.PutObject,
			faultproxy.Times(1, faultproxy.Applied(faultproxy.Respond(500, ""))), true,
		},
		{
			"concurrent delete", small, faultproxy.PutObject,
			faultproxy.Times(maxAttempts-1, faultproxy.S3Error(409, "ExistingObjectIsDirectory")), true,
		},
		{"denied", small, faultproxy.PutObject, faultproxy.Times(1, faultproxy.S3Error(403, "AccessDenied")), false},
		{
			"HTML page", small, faultproxy.PutObject,
			faultproxy.Times(maxAttempts, faultproxy.Respond(200, "<html></html>")), false,
		},
		{
			"create fails permanently", large, faultproxy.CreateUpload,
			faultproxy.Times(maxAttempts, faultproxy.Respond(500, "")), false,
		},
		{
			"create fails transiently", large, faultproxy.CreateUpload,
			faultproxy.Times(maxAttempts-1, faultproxy.Respond(500, "")), true,
		},
		{
			"parts fail transiently", large, faultproxy.UploadPart,
			faultproxy.Times(3, faultproxy.Respond(503, "")), true,
		},
		{"parts reset transiently", large, faultproxy.UploadPart, faultproxy.Times(3, faultproxy.Reset()), true},
		{
			"parts applied but reset", large, faultproxy.UploadPart,
			faultproxy.Times(3, faultproxy.Applied(faultproxy.Reset())), true,
		},
		{
			"a part is rejected", large, faultproxy.UploadPart,
			[]faultproxy.Fault{faultproxy.Pass(), faultproxy.S3Error(403, "AccessDenied")},
			false,
		},
		{
			"parts fail permanently", large, faultproxy.UploadPart,
			faultproxy.Times(100, faultproxy.Respond(500, "")), false,
		},
		{
			"parts get invalid responses", large, faultproxy.UploadPart,
			faultproxy.Times(100, faultproxy.Respond(200, "")), false,
		},
		{
			"complete fails transiently", large, faultproxy.CompleteUpload,
			faultproxy.Times(maxAttempts-1, faultproxy.S3Error(200, "InternalError")), true,
		},
		{
			"complete fails permanently", large, faultproxy.CompleteUpload,
			faultproxy.Times(maxAttempts, faultproxy.S3Error(200, "InternalError")), false,
		},
		{
			"complete gets an HTML page", large, faultproxy.CompleteUpload,
			faultproxy.Times(maxAttempts, faultproxy.Respond(200, "<html></html>")), false,
		},
		{
			"complete gets an empty body", large, faultproxy.CompleteUpload,
			faultproxy.Times(maxAttempts, faultproxy.Respond(200, "")), false,
		},
	}
	for i := range testseed.Every(3, testseed.New(t), len(cases)) {
		c := cases[i]
		t.Run(c.name, func(t *testing.T) {
			p.ClearFaults()
			require.NoError(t, b.Delete(t.Context(), "t/object"))
			p.FailNext(c.kind, c.faults...)
			err := b.Put(t.Context(), "t/object", bytes.NewReader(c.data), int64(len(c.data)))
			p.FailNext(c.kind)
			requireUploads(t, b, 0)
			if !c.ok {
				require.Error(t, err)
				require.ErrorContains(t, err, b.Name())
				requireMissing(t, b, "t/object")
				err = b.Put(t.Context(), "t/object", bytes.NewReader(c.data), int64(len(c.data)))
			}
			require.NoError(t, err)
			got, err := drain(b.Get(t.Context(), "t/object"))
			require.NoError(t, err)
			require.True(t, bytes.Equal(c.data, []byte(got)), "the object must match the uploaded data")
		})
	}
	require.Zero(t, testutil.ToFloat64(b.m.unabortedUploads))
	require.Zero(t, testutil.ToFloat64(b.m.buffered), "all upload buffers must be released")
}

func TestMultipartPutWithLostCompleteResponse(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := startProxy(t, s)
	b := p.open(t, s, smallParts)
	data := pattern(minPartSize + 1)
	p.FailNext(faultproxy.CompleteUpload, faultproxy.Applied(faultproxy.Reset()))
	err := b.Put(t.Context(), "t/object", bytes.NewReader(data), int64(len(data)))
	if err != nil {
		require.NotErrorIs(t, err, bucket.ErrNotFound, "a missing upload must not be reported as a missing object")
	}
	got, err := drain(b.Get(t.Context(), "t/object"))
	require.NoError(t, err)
	require.True(t, bytes.Equal(data, []byte(got)))
	requireUploads(t, b, 0)
}

func TestFailedAbortIsCounted(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := startProxy(t, s)
	b := p.open(t, s, smallParts)
	p.FailNext(faultproxy.AbortUpload, faultproxy.Times(maxAttempts, faultproxy.Respond(500, ""))...)
	require.Error(t, b.Put(t.Context(), "t/object", zeros(minPartSize), minPartSize+1))
	require.EqualValues(t, 1, testutil.ToFloat64(b.m.unabortedUploads))
	requireMissing(t, b, "t/object")
	requireUploads(t, b, 1)
}

func TestCanceledPutAbortsUpload(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := startProxy(t, s)
	b := p.open(t, s, smallParts)
	ctx, cancel := context.WithCancel(t.Context())
	stall := faultproxy.Stall(nil)
	stored := make(chan struct{})
	first := faultproxy.Func("first", func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		defer close(stored)
		forward.ServeHTTP(w, r)
	})
	// A server may still store a part in flight after an abort. To avoid that race, let one part
	// finish and keep all later parts from reaching the server.
	second := faultproxy.Func("cancel", func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		<-stored
		cancel()
		stall.Serve(w, r, forward)
	})
	p.FailNext(faultproxy.UploadPart, append([]faultproxy.Fault{first, second}, faultproxy.Times(4, stall)...)...)
	require.ErrorIs(t, b.Put(ctx, "t/object", zeros(50*minPartSize), 50*minPartSize), context.Canceled)
	require.Less(t, p.Count(faultproxy.UploadPart), 6)
	requireMissing(t, b, "t/object")
	requireUploads(t, b, 0) // The upload is aborted even though the context is canceled.
}

// TestUploadMemory checks that concurrent uploads share an upload buffer that fits two parts.
func TestUploadMemory(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := startProxy(t, s)
	b := p.open(t, s, smallParts)
	var peak float64
	var mu sync.Mutex
	watch := faultproxy.Func("watch", func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		mu.Lock()
		peak = max(peak, testutil.ToFloat64(b.m.buffered))
		mu.Unlock()
		forward.ServeHTTP(w, r)
	})
	p.FailNext(faultproxy.UploadPart, faultproxy.Times(100, watch)...)
	var done sync.WaitGroup
	for i := range 6 {
		done.Go(func() {
			if err := b.Put(t.Context(), fmt.Sprint("t/", i), zeros(3*minPartSize), 3*minPartSize); err != nil {
				t.Error(err)
			}
		})
	}
	done.Wait()
	require.Equal(t, 18, p.Count(faultproxy.UploadPart))
	require.Equal(t, 2, p.PeakInFlight(faultproxy.UploadPart), "concurrent parts")
	require.EqualValues(t, 2*minPartSize, peak)
}

func TestPartLargerThanUploadBufferIsRejected(t *testing.T) {
	cfg := validConfig()
	smallParts(&cfg)
	b := openBucket(t, cfg)
	_, _, err := b.readPart(t.Context(), nil, b.cfg.UploadBufferBytes+1, true)
	require.ErrorContains(t, err, "upload_buffer_bytes", "the part can never fit into the buffer")
}

func TestPutRequestsServerSideEncryption(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := startProxy(t, s)
	const algorithm, key = "X-Amz-Server-Side-Encryption", "X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id"
	for _, c := range []struct {
		sse, keyID, wantAlgorithm string
	}{{sseNone, "", ""}, {sseS3, "", "AES256"}, {sseKMS, "", "aws:kms"}, {sseKMS, "key-1", "aws:kms"}} {
		b := p.open(t, s, smallParts, func(cfg *Config) { cfg.SSE, cfg.SSEKMSKeyID = c.sse, c.keyID })
		p.FailNext(faultproxy.PutObject, faultproxy.Respond(400, ""), faultproxy.Respond(400, ""))
		p.FailNext(faultproxy.CreateUpload, faultproxy.Respond(400, ""))
		for kind, put := range map[faultproxy.Operation]func() error{
			putObject:    func() error { return b.Put(t.Context(), "t/object", zeros(1), 1) },
			createUpload: func() error { return b.Put(t.Context(), "t/object", zeros(minPartSize+1), minPartSize+1) },
			"":           func() error { return b.PutIfAbsent(t.Context(), "t/object", nil) },
		} {
			require.Error(t, put())
			if kind == "" {
				kind = faultproxy.PutObject
			}
			require.Equal(t, c.wantAlgorithm, p.Header(kind).Get(algorithm))
			require.Equal(t, c.keyID, p.Header(kind).Get(key))
		}
	}
}

// TestPutRetriesAfterEarlyResponse makes the server reject requests without reading their bodies.
// The old connection may then still be reading the buffer while the retry sends it.
func TestPutRetriesAfterEarlyResponse(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := startProxy(t, s)
	b := p.open(t, s, smallParts)
	data := pattern(minPartSize)
	for range 3 {
		p.FailNext(faultproxy.PutObject, faultproxy.Times(2, faultproxy.Respond(503, ""))...)
		require.NoError(t, b.Put(t.Context(), "t/object", bytes.NewReader(data), minPartSize))
		got, err := drain(b.Get(t.Context(), "t/object"))
		require.NoError(t, err)
		require.True(t, bytes.Equal(data, []byte(got)))
	}
}

func TestSlowUploadDoesNotTriggerStallTimeout(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := startProxy(t, s)
	const stallTimeout = 1500 * time.Millisecond // longer than scheduling delays on a busy machine
	b := p.open(t, s, func(c *Config) { c.StallTimeout = stallTimeout })
	dial := b.transport.DialContext
	b.transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := dial(ctx, network, address)
		if err == nil {
			// Shrink the kernel's send buffer so that the slow reader actually slows down the
			// client.
			err = c.(*stallConn).Conn.(*net.TCPConn).SetWriteBuffer(32 << 10)
		}
		return c, err
	}
	p.FailNext(faultproxy.PutObject,
		faultproxy.Func("slow", func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
			start := time.Now()
			r.Body = pacedBody{r.Body, 20 * time.Millisecond}
			forward.ServeHTTP(w, r)
			if time.Since(start) < 2*stallTimeout {
				t.Error("the upload must take at least twice the stall timeout")
			}
		}))
	require.NoError(t, b.Put(t.Context(), "t/object", zeros(6<<20), 6<<20))
	require.Equal(t, 1, p.Count(faultproxy.PutObject))
}

// pacedBody simulates a slow network by sleeping before each read.
type pacedBody struct {
	io.ReadCloser

	pause time.Duration
}

func (r pacedBody) Read(p []byte) (int, error) {
	time.Sleep(r.pause)
	return r.ReadCloser.Read(p)
}
