package cluster

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/writeclient"
)

// maxMemoryGrowth is the additional memory, in bytes, that a distributor may use while ingesters
// hang and clients keep retrying.
const maxMemoryGrowth = 384 << 20

// TestDistributorMemoryWithHungIngesters pauses first one ingester and then two, while many clients
// write as fast as possible. The clients retry every request that takes longer than a second. The
// distributor's memory must stay bounded, and the distributor must work again once the ingesters
// resume.
func TestDistributorMemoryWithHungIngesters(t *testing.T) {
	s := newScenario(t, nil, append(append(ingesters(1), Member{
		Name: "distributor-0", Target: "distributor", Zone: "a",
	}), Member{Name: "querier-0", Target: "querier", Zone: "a"})...)
	d := s.Node("distributor-0")
	writesOnly := defaultLoad
	writesOnly.QueryConcurrency = 0
	s.startLoad(writesOnly)
	s.lenientPhase("warm-up", nil, 40, 0)

	var peak int64
	writers := startWriterPool(t, d)
	await := func(name string, requests int64) {
		t.Helper()
		want := writers.completed.Load() + requests
		s.waitFor(name, func() bool {
			used, err := d.Usage()
			require.NoError(t, err)
			peak = max(peak, used.RSS)
			return writers.completed.Load() >= want
		})
		t.Logf("%s: peak RSS %d MiB, %d requests stored, %d rejected, %d without a response", name, peak>>20,
			writers.stored.Load(), writers.rejected.Load(), writers.noResponse.Load())
	}
	await("baseline", 400)
	baselinePeak := peak
	require.NoError(t, s.Node("ingester-b-0").Pause())
	await("one ingester hangs", 400)
	require.NoError(t, s.Node("ingester-c-0").Pause())
	await("two ingesters hang", 64)
	require.LessOrEqual(t, peak, baselinePeak+maxMemoryGrowth, "peak RSS in bytes")
	require.NoError(t, s.Node("ingester-b-0").Resume())
	require.NoError(t, s.Node("ingester-c-0").Resume())
	writers.stop()
	s.lenientPhase("the ingesters are resumed", nil, 40, 0)
	s.strictPhase("recovered", nil, 40, 0)
	s.stopAndVerify()
}

// writerPool is a group of clients that send large write requests back to back, with a timeout of
// one second.
type writerPool struct {
	completed, stored, rejected, noResponse atomic.Int64

	cancel context.CancelFunc
	group  sync.WaitGroup
}

const (
	poolSize           = 16
	poolRequestTimeout = time.Second
)

func startWriterPool(t *testing.T, d *Node) *writerPool {
	t.Helper()
	plan, err := loadplan.New(loadplan.Config{
		Seed:       1,
		Tenants:    []string{"crowd"},
		Series:     poolSize * 2000,
		Interval:   time.Second,
		Scrapes:    3600,
		Start:      time.Now().Add(-time.Hour).UnixMilli(),
		PerRequest: 2000,
		Protocols:  []writeclient.Version{writeclient.V1},
	})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	c := &writerPool{cancel: cancel}
	t.Cleanup(c.stop)
	for chunk := range plan.Chunks() {
		client := &writeclient.Client{
			URL:    d.URL() + "/api/v1/push",
			Tenant: "crowd",
			HTTP:   &http.Client{Timeout: poolRequestTimeout, Transport: &http.Transport{}},
		}
		c.group.Go(func() {
			defer client.HTTP.CloseIdleConnections()
			for scrape := 0; ctx.Err() == nil; {
				body := s2.EncodeSnappy(nil, plan.AppendRequest(nil, 0, chunk, scrape))
				resp, err := client.Push(ctx, writeclient.V1, body)
				switch {
				case err != nil:
					c.noResponse.Add(1)
				case resp.OK():
					c.stored.Add(1)
					scrape = min(scrape+1, 3599) // Repeat the last scrape rather than write into the future.
				default:
					c.rejected.Add(1)
				}
				c.completed.Add(1)
			}
		})
	}
	return c
}

func (c *writerPool) stop() {
	c.cancel()
	c.group.Wait()
}
