package distributor

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
)

// More than 1,000 tenants are active at a time, so their counters do not fit into the channel of a
// scrape. A write that took the locks in the wrong order would hang.
func TestTenantsComeAndExpireDuringScrapes(t *testing.T) {
	const tenants, perMinute = 5000, 50
	d, reg := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
	var written atomic.Int64
	start := time.Now()
	d.now = func() time.Time { return start.Add(time.Duration(written.Load()/perMinute) * time.Minute) }

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var running sync.WaitGroup
	scraped := make(chan struct{})
	for range 2 {
		running.Go(func() {
			for ctx.Err() == nil {
				if _, err := reg.Gather(); err != nil {
					t.Error(err)
				}
				select {
				case scraped <- struct{}{}:
				default:
				}
			}
		})
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := range tenants {
			_, err := d.Write(ctx, "team-"+strconv.Itoa(i), "test", func(*remotewrite.Request) error { return nil })
			if err != nil {
				t.Error(err)
			}
			if written.Add(1)%perMinute == 0 {
				<-scraped // Spread the writes over many scrapes.
			}
		}
		stop()
		running.Wait()
	}()
	select {
	case <-done:
	case <-time.After(2 * time.Minute):
		t.Fatalf("the first write of tenant %d hangs", written.Load())
	}
	active, _ := d.tenants.Count()
	require.Greater(t, active, 1000)
	require.Less(t, active, 2000, "idle tenants expire")
}
