package s3

import (
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/test/faultproxy"
)

// TestPutIfAbsentIsSentOnce checks correctness rule 21. PutIfAbsent must send exactly one request
// under any fault and must not report an unknown outcome as ErrExists. Only the stored object shows
// which writer won.
func TestPutIfAbsentIsSentOnce(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := startProxy(t, s)
	b := p.open(t, s)
	for _, c := range []struct {
		name    string
		fault   faultproxy.Fault
		applied bool
		exists  bool // the error is ErrExists
		is      error
	}{
		{name: "503", fault: faultproxy.Respond(503, "")},
		{name: "SlowDown", fault: faultproxy.S3Error(503, "SlowDown")},
		{name: "500", fault: faultproxy.S3Error(500, "InternalError")},
		{name: "408", fault: faultproxy.S3Error(408, "RequestTimeout")},
		{name: "429", fault: faultproxy.Respond(429, "")},
		{name: "reset", fault: faultproxy.Reset()},
		{name: "HTML page", fault: faultproxy.Respond(200, "<html></html>"), is: ErrNotS3},
		{name: "denied", fault: faultproxy.S3Error(403, "AccessDenied"), is: ErrDenied},
		{name: "not supported", fault: faultproxy.S3Error(501, "NotImplemented"), is: bucket.ErrUnconditional},
		{name: "another conflict", fault: faultproxy.S3Error(409, "InvalidBucketState")},
		{name: "concurrent delete", fault: faultproxy.S3Error(409, "ExistingObjectIsDirectory")},
		{name: "concurrent put", fault: faultproxy.S3Error(409, "ConditionalRequestConflict"), is: bucket.ErrConflict},
		{name: "aborted", fault: faultproxy.S3Error(409, "OperationAborted")},
		{name: "key exists", fault: faultproxy.S3Error(412, "PreconditionFailed"), exists: true},
		{name: "applied but 500", fault: faultproxy.Applied(faultproxy.Respond(500, "")), applied: true},
		{name: "applied but reset", fault: faultproxy.Applied(faultproxy.Reset()), applied: true},
		{
			name:    "applied but invalid response",
			fault:   faultproxy.Applied(faultproxy.Respond(200, "")),
			applied: true,
			is:      ErrNotS3,
		},
		{name: "applied but 404", fault: faultproxy.Applied(faultproxy.Respond(404, "")), applied: true, is: ErrNotS3},
	} {
		for _, data := range []string{"mine", ""} { // net/http may retry a request without a body on its own.
			t.Run(fmt.Sprintf("%s/%d bytes", c.name, len(data)), func(t *testing.T) {
				key := "t/" + t.Name()
				buckettest.Keys(t, b, "t/", true) // Open a connection for the put to reuse.
				p.ClearFaults()
				p.FailNext(faultproxy.PutObject, c.fault)
				err := b.PutIfAbsent(t.Context(), key, []byte(data))
				require.Error(t, err)
				require.Equal(t, 1, p.Total())
				require.Equal(t, "*", p.Header(faultproxy.PutObject).Get("If-None-Match"))
				require.Equal(t, c.exists, errors.Is(err, bucket.ErrExists))
				require.NotErrorIs(t, err, bucket.ErrNotFound)
				if c.is != nil {
					require.ErrorIs(t, err, c.is)
				}
				if !c.applied {
					requireMissing(t, b, key)
					return
				}
				require.Equal(t, data, buckettest.Get(t, b, key))
				require.ErrorIs(t, b.PutIfAbsent(t.Context(), key, []byte("other")), bucket.ErrExists)
				require.Equal(t, data, buckettest.Get(t, b, key))
			})
		}
	}
}

func TestPutIfAbsentRace(t *testing.T) {
	t.Parallel()
	const writers, rounds = 16, 10
	s := startServer(t)
	clients := make([]*Bucket, writers)
	clients[0] = s.open(t)
	for i := range clients[1:] { // Separate clients simulate separate processes.
		clients[i+1] = s.open(t, func(c *Config) { c.BucketName = clients[0].cfg.BucketName })
	}
	for round := range rounds {
		key := fmt.Sprintf("t/%d", round)
		errs := make([]error, writers)
		start, done := make(chan struct{}), sync.WaitGroup{}
		for i, b := range clients {
			done.Go(func() {
				<-start
				errs[i] = b.PutIfAbsent(t.Context(), key, fmt.Appendf(nil, "rival %d", i))
			})
		}
		close(start)
		done.Wait()
		winner := -1
		for i, err := range errs {
			if err == nil {
				require.Equal(t, -1, winner, "two winners")
				winner = i
				continue
			}
			require.ErrorIs(t, err, bucket.ErrExists)
		}
		require.NotEqual(t, -1, winner, "no winner")
		require.Equal(t, fmt.Sprintf("rival %d", winner), buckettest.Get(t, clients[(winner+1)%writers], key))
	}
}

func TestProbeDetectsServerIgnoringConditions(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := startProxy(t, s)
	b := p.open(t, s)
	p.FailNext(faultproxy.PutObject, faultproxy.Times(2, faultproxy.Unconditional())...)
	require.ErrorIs(t, bucket.Probe(t.Context(), b), bucket.ErrUnconditional)
}
