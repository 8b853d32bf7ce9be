package s3

import (
	"flag"
	"log/slog"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/offline"
	"github.com/duramendb/duramen/test/s3test"
)

func TestMain(m *testing.M) {
	minio.DefaultRetryUnit = time.Millisecond // minio-go sleeps for this long after a failed request.
	offline.Isolate()
	goleak.VerifyTestMain(m)
}

// server is a real S3 server.
type server struct{ *s3test.Server }

func startServer(t *testing.T, args ...string) *server {
	t.Helper()
	return &server{s3test.Start(t, s3test.Options{Args: args})}
}

// open creates a bucket and returns a client for it. The change functions modify the client's
// configuration.
func (s *server) open(t *testing.T, change ...func(*Config)) *Bucket {
	t.Helper()
	cfg := s.config()
	cfg.BucketName = s.NewBucket(t)
	return openBucket(t, cfg, change...)
}

func (s *server) config() Config {
	cfg := defaults()
	cfg.Endpoint = s.Address()
	cfg.Region = s3test.Region
	cfg.Insecure = true
	cfg.AccessKeyID, cfg.SecretAccessKey = s3test.AccessKey, s3test.SecretKey
	return cfg
}

func defaults() Config {
	var cfg Config
	cfg.RegisterFlags(flag.NewFlagSet("test", flag.PanicOnError))
	return cfg
}

func openBucket(t *testing.T, cfg Config, change ...func(*Config)) *Bucket {
	t.Helper()
	cfg.FirstBackoff = time.Millisecond
	for _, c := range change {
		c(&cfg)
	}
	b, err := New(cfg, nil, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, b.Close()) })
	return b
}
