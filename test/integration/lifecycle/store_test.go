package lifecycle

import (
	"context"
	"flag"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/s3"
	"github.com/duramendb/duramen/test/e2e/bucketcheck"
	"github.com/duramendb/duramen/test/faultbucket"
	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/s3test"
)

// storeState is the simulated health of the bucket.
type storeState int

const (
	healthy storeState = iota
	// down means that every operation fails.
	down
	// faulty means that a fraction of the operations fail, with a mix of all fault types.
	faulty
)

// Fractions of operations that fail while the bucket is faulty.
const (
	readFaults  = 0.2
	writeFaults = 0.5 // Higher because writes are rarer than reads.
)

// String returns the state's name.
func (s storeState) String() string { return [...]string{"healthy", "down", "faulty"}[s] }

// store is the bucket of a testEnv, together with a function that changes its health.
type store struct {
	bucket bucket.Bucket
	set    func(storeState)
}

// newMemoryStore returns an in-memory store, which is much faster than an S3 server.
func newMemoryStore(t testing.TB, seed uint64) store {
	b := faultbucket.New(t, bucket.NewInMemory(), nil).AllowUnusedPlans() // The next step may replace a plan.
	return store{b, func(s storeState) {
		switch s {
		case healthy:
			b.SetPlan(nil)
		case down:
			b.SetPlan(func(faultbucket.Op) faultbucket.Fault { return faultbucket.Before })
		case faulty:
			b.SetPlan(faultbucket.Seeded(seed, readFaults, faultbucket.Before, faultbucket.After, faultbucket.Truncate))
		}
	}}
}

// stallTimeout is how long the S3 client waits for the next byte before it fails a request. Each
// injected stall lasts this long. A healthy server on a busy machine must respond within this time.
const stallTimeout = 500 * time.Millisecond

// newS3Store returns a store on a real S3 server, and the fault-injecting proxy in front of the
// server. Setting the store to down kills the server.
func newS3Store(t testing.TB, seed uint64) (store, *faultproxy.Proxy) {
	t.Helper()
	server := s3test.Start(t, s3test.Options{})
	proxy := faultproxy.Start(t, server.Address(), nil)
	proxy.AllowUnusedPlans() // The next step may replace a plan.
	var cfg s3.Config
	cfg.RegisterFlags(flag.NewFlagSet("", flag.ContinueOnError))
	cfg.Endpoint, cfg.Insecure, cfg.Region = proxy.Address(), true, s3test.Region
	cfg.BucketName, cfg.AccessKeyID, cfg.SecretAccessKey = server.NewBucket(t), s3test.AccessKey, s3test.SecretKey
	cfg.StallTimeout, cfg.FirstBackoff = stallTimeout, time.Millisecond
	b, err := s3.New(cfg, nil, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, b.Close()) })
	return store{b, func(s storeState) {
		switch s {
		case down:
			server.Kill()
			return
		case healthy:
			proxy.SetPlan(nil)
		case faulty:
			proxy.SetPlan(faultproxy.Seeded(seed, readFaults, writeFaults))
		}
		if !server.Running() {
			require.NoError(t, server.Restart())
		}
	}}, proxy
}

// checkStore verifies the consistency of the bucket. All blocks must have been uploaded first.
func (w *testEnv) checkStore() {
	r, err := bucketcheck.Check(context.Background(), w.store.bucket, tenantID)
	require.NoError(w.t, err)
	require.LessOrEqual(w.t, len(r.Unlisted), w.crashes,
		"too many blocks missing from the manifest (each crash may leave one): %v", r.Unlisted)
}
