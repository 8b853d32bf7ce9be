package s3

import (
	"bytes"
	"io"
	"net/http"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/test/faultproxy"
)

// TestWriteIsAtomicWhenServerIsKilled sends SIGKILL to the server at each stage of a write. After a
// restart, the key must have either its previous state or the complete new object, and a retry must
// succeed.
func TestWriteIsAtomicWhenServerIsKilled(t *testing.T) {
	t.Parallel()
	large, small := pattern(3*minPartSize+1), pattern(200_000)
	type method int
	const put, putIfAbsent method = 0, 1
	for _, c := range []struct {
		name    string
		data    []byte
		method  method
		kind    faultproxy.Operation
		when    killPoint
		unknown bool // the write may have been applied
	}{
		{"before an upload begins", large, put, faultproxy.CreateUpload, before, false},
		{"after an upload began", large, put, faultproxy.CreateUpload, after, false},
		{"in the middle of the first part", large, put, faultproxy.UploadPart, middle, false},
		{"after the first part", large, put, faultproxy.UploadPart, after, false},
		{"before the upload ends", large, put, faultproxy.CompleteUpload, before, false},
		{"while the upload ends", large, put, faultproxy.CompleteUpload, during, true},
		{"after the upload ended", large, put, faultproxy.CompleteUpload, after, true},
		{"in the middle of a small object", small, put, faultproxy.PutObject, middle, false},
		{"after a small object", small, put, faultproxy.PutObject, after, true},
		{"in the middle of a conditional put", small, putIfAbsent, faultproxy.PutObject, middle, false},
		{"after a conditional put", small, putIfAbsent, faultproxy.PutObject, after, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			p := startProxy(t, s)
			b := p.open(t, s, smallParts)
			write := func(key string) error {
				if c.method == putIfAbsent {
					return b.PutIfAbsent(t.Context(), key, c.data)
				}
				return b.Put(t.Context(), key, bytes.NewReader(c.data), int64(len(c.data)))
			}
			keys := []string{"t/new"}
			if c.method == put { // PutIfAbsent cannot overwrite an object.
				keys = append(keys, "t/old")
			}
			buckettest.Put(t, b, "t/old", "previous content")
			for _, key := range keys {
				p.ClearFaults()
				p.FailNext(c.kind, killAt(s, c.when))
				require.Error(t, write(key))
				require.NoError(t, s.Restart())

				got, err := drain(b.Get(t.Context(), key))
				switch {
				case c.unknown && got == string(c.data):
				case key == "t/old":
					require.NoError(t, err)
					require.Equal(t, "previous content", got)
				default:
					require.ErrorIs(t, err, bucket.ErrNotFound)
					requireMissing(t, b, key)
				}

				err = write(key)
				if got == string(c.data) && err != nil {
					require.ErrorIs(t, err, bucket.ErrExists)
				} else {
					require.NoError(t, err)
				}
				got, err = drain(b.Get(t.Context(), key))
				require.NoError(t, err)
				require.True(t, bytes.Equal(c.data, []byte(got)), "the object must be complete")
			}
			require.Equal(t, []string{"t/new", "t/old"}, buckettest.Keys(t, b, "", true))
		})
	}
}

// killPoint is the stage of a request at which the server is killed.
type killPoint int

const (
	before killPoint = iota // before the request reaches the server
	middle                  // after half of the body was sent
	during                  // after the whole body was sent
	after                   // after the server responded; the response is dropped
)

func killAt(s *server, when killPoint) faultproxy.Fault {
	return faultproxy.Func("kill", func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		switch when {
		case before:
			s.Kill()
		case middle:
			r.Body = &tripwire{ReadCloser: r.Body, left: r.ContentLength / 2, trip: s.Kill}
		case during:
			var done sync.WaitGroup
			defer done.Wait()
			r.Body = &tripwire{ReadCloser: r.Body, left: r.ContentLength, trip: func() { done.Go(s.Kill) }}
		case after:
			faultproxy.Recorded(r, forward)
			s.Kill()
			panic(http.ErrAbortHandler)
		}
		forward.ServeHTTP(w, r)
	})
}

// tripwire is a request body that calls trip once after left bytes have been read.
type tripwire struct {
	io.ReadCloser

	left int64
	trip func()
	once sync.Once
}

func (r *tripwire) Read(p []byte) (int, error) {
	if r.left <= 0 {
		r.once.Do(r.trip)
	}
	if r.left > 0 && int64(len(p)) > r.left {
		p = p[:r.left]
	}
	n, err := r.ReadCloser.Read(p)
	r.left -= int64(n)
	return n, err
}
