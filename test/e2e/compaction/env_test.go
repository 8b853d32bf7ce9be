package compaction

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/s3"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/s3test"
	"github.com/duramendb/duramen/test/testseed"
)

const (
	tenantID = "team-a"
	day      = 12 * blockgen.BlockRange
)

// testEnv is a bucket on an S3 server, together with a process that serves queries from it. The
// compactor reaches the server through a fault-injecting proxy. All other clients connect directly.
type testEnv struct {
	t          *testing.T
	rnd        *rand.Rand
	server     *s3test.Server
	bucketName string // Name of the bucket.
	proxy      *faultproxy.Proxy
	bkt        bucket.Bucket
	owner      *manifest.Owner
	blocks     blockgen.ReplicatedOptions
	shipped    *blockgen.Random
	dir        string // Data directory of the compactor.
	reader     *client.Client

	mu     sync.Mutex         // Guards inputs, which the proxy reads while the test uploads blocks.
	inputs map[ulid.ULID]bool // IDs of the blocks that the test uploaded.
}

func newTestEnv(t *testing.T) *testEnv {
	t.Helper()
	w := &testEnv{
		t: t, rnd: rand.New(rand.NewPCG(testseed.Value(), 1)), server: s3test.Start(t, s3test.Options{}),
		inputs: map[ulid.ULID]bool{}, dir: t.TempDir(),
	}
	w.bucketName = w.server.NewBucket(t)
	w.proxy = faultproxy.Start(t, w.server.Address(), nil)
	var cfg s3.Config
	cfg.RegisterFlags(flag.NewFlagSet("", flag.ContinueOnError))
	cfg.Endpoint, cfg.Insecure, cfg.Region, cfg.BucketName = w.server.Address(), true, s3test.Region, w.bucketName
	cfg.AccessKeyID, cfg.SecretAccessKey = s3test.AccessKey, s3test.SecretKey
	b, err := s3.New(cfg, nil, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, b.Close()) })
	w.bkt = b
	begin := (time.Now().UnixMilli()/day - 3) * day
	// An old upload time, so that the compactor does not wait for more blocks.
	shipped := func() time.Time { return time.UnixMilli(begin + day/2) }
	w.owner = manifest.NewOwner(b, shipped, slog.New(slog.DiscardHandler), nil)
	w.blocks = blockgen.ReplicatedOptions{Start: begin, Count: 3, Replicas: 3, Series: 40, Universe: w.rnd.Uint64()}
	w.ship()

	reader := start(t, t.TempDir(),
		w.args(w.server.Address(), "-compactor.interval=0", "-manifest.reconcile-interval=0")...)
	w.reader = client.Duramen(reader.URL, tenantID)
	t.Cleanup(w.reader.CloseIdle)
	return w
}

func (w *testEnv) args(address string, more ...string) []string {
	return append([]string{
		"-bucket.backend=s3", "-bucket.s3.endpoint=" + address, "-bucket.s3.bucket-name=" + w.bucketName,
		"-bucket.s3.insecure",
		"-bucket.s3.region=" + s3test.Region, "-bucket.s3.lookup=path",
		"-bucket.s3.access-key-id=" + s3test.AccessKey, "-bucket.s3.secret-access-key=" + s3test.SecretKey,
	}, more...)
}

// ship uploads replicated blocks for three block ranges, as ingesters would have done days ago.
func (w *testEnv) ship() {
	w.t.Helper()
	s, err := blockgen.NewReplicated(w.rnd, w.blocks)
	require.NoError(w.t, err)
	require.NotEmpty(w.t, s.Blocks)
	for _, b := range s.Blocks {
		w.upload(b)
	}
	w.shipped = s
}

// shipDuplicate uploads a copy of the initial block i under a new ULID, like a replica that uploads late.
func (w *testEnv) shipDuplicate(i int) {
	w.t.Helper()
	first := w.shipped.Blocks[i].Entry
	b, err := blockgen.Build(blockgen.Options{
		ULID:        blockgen.ULID(time.Now().UnixMilli(), w.rnd.Uint64()),
		MinTime:     first.MinTime,
		MaxTime:     first.MaxTime,
		SeriesIndex: true,
	}, w.shipped.Series[i])
	require.NoError(w.t, err)
	w.upload(b)
}

// upload writes a block to the bucket, adds it to the manifest, and records it as a compaction
// input.
func (w *testEnv) upload(b *blockgen.Block) {
	w.t.Helper()
	require.NoError(w.t, b.Put(w.t.Context(), w.bkt, tenantID))
	_, err := w.owner.Add(w.t.Context(), tenantID, b.Entry)
	require.NoError(w.t, err)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.inputs[b.Entry.ULID] = true
}

// isInput reports whether the block was uploaded by the test, as opposed to the compactor.
func (w *testEnv) isInput(id ulid.ULID) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.inputs[id]
}

// startCompactor starts the compactor process. It reuses the data directory of the previous
// compactor process.
func (w *testEnv) startCompactor() *process.Process {
	w.t.Helper()
	return start(w.t, w.dir, w.args(w.proxy.Address(), "-compactor.interval=1s")...)
}

// queryAll returns all stored series with their samples, as sorted JSON strings.
func (w *testEnv) queryAll(ctx context.Context) ([]string, error) {
	var series []json.RawMessage
	if err := w.reader.Query(ctx, `{i=~".+"}[1d]`, w.blocks.Start+day-1, &series); err != nil {
		return nil, err
	}
	out := make([]string, 0, len(series))
	for _, s := range series {
		out = append(out, string(s))
	}
	slices.Sort(out)
	return out, nil
}

// queryContinuously calls queryAll in a loop until the returned function is called. That function
// returns the number of queries, and an error if a query failed or returned a result other than
// want.
func (w *testEnv) queryContinuously(want []string) (stop func() (int, error)) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var (
		reading sync.WaitGroup
		n       int
		first   error
	)
	reading.Go(func() {
		for ; ctx.Err() == nil && first == nil; n++ {
			got, err := w.queryAll(ctx)
			switch {
			case ctx.Err() != nil:
			case err != nil:
				first = err
			case !slices.Equal(want, got):
				first = fmt.Errorf("result of query %d differs: %s", n, difference(want, got))
			}
		}
	})
	return func() (int, error) {
		cancel()
		reading.Wait()
		return n, first
	}
}

func difference(want, got []string) string {
	for i := range min(len(want), len(got)) {
		if want[i] != got[i] {
			return fmt.Sprintf("series %d\nwant %.2000s\ngot  %.2000s", i, want[i], got[i])
		}
	}
	return fmt.Sprintf("%d series instead of %d", len(got), len(want))
}

// awaitCompacted waits until the tenant has exactly one block, and returns that block.
func (w *testEnv) awaitCompacted() manifest.Block {
	w.t.Helper()
	var m *manifest.Manifest
	poll.Until(w.t, func() bool {
		var err error
		m, err = w.owner.Refresh(w.t.Context(), tenantID)
		require.NoError(w.t, err)
		return len(m.Blocks) == 1
	}, waitTimeout, 50*time.Millisecond, "the compactor must merge all blocks without intervention")
	return m.Blocks[0]
}
