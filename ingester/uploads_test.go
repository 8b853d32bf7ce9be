package ingester

import (
	"context"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/faketime"
)

// shipAll runs one round of shipLoop and waits for it.
func (f *fixture) shipAll(ctx context.Context) {
	for _, t := range f.tenants.all() {
		f.maintenance.shipIfDue(ctx, t)
	}
}

func TestManifestBackoffDoesNotDelayOtherTenants(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f, resume := newStoppedFixture(t), make(chan struct{})
		f.catalog.beforeAdd = func(ctx context.Context, tenant string) {
			if tenant != "a" {
				select {
				case <-resume:
				case <-ctx.Done():
				}
			}
		}
		f.start()
		flush := func(tenant string) {
			f.clock.advance(time.Second)
			b := new(batch).floats(named("x"), 1, ms(f.clock.now()))
			require.NoError(t, f.Push(t.Context(), tenant, &b.Batch, &ingesterapi.PushResult{}))
			_, err := f.Flush(t.Context(), tenant, false)
			require.NoError(t, err)
			synctest.Wait()
		}

		for n := range 5 {
			flush(strconv.Itoa(n))
		}
		flush("a")
		require.Contains(t, f.catalog.manifests, "a")

		flush("0")
		close(resume)
		synctest.Wait()
		require.Len(t, f.catalog.manifests["0"].Blocks, 2, "a block from during the backoff must follow at once")
	})
}

func TestOpeningTenantStartsNoRoundForOthers(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newStoppedFixture(t)
		f.start()
		open := func(id string) {
			b := new(batch).floats(named("x"), 1, ms(f.clock.now()))
			require.NoError(t, f.Push(t.Context(), id, &b.Batch, &ingesterapi.PushResult{}))
			synctest.Wait()
		}
		open("first")
		requests := &f.tenants.get("first").shipRequests
		requests.Store(1) // As during an upload, each round now only adds to the count.
		for n := range 3 {
			open(strconv.Itoa(n))
		}
		require.EqualValues(t, 1, requests.Swap(0))
	})
}

func TestFlushIgnoresBlocksCreatedDuringItsUpload(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f, allowAdd := newStoppedFixture(t), make(chan struct{})
		f.catalog.beforeAdd = func(ctx context.Context, _ string) {
			select {
			case <-allowAdd:
			case <-ctx.Done():
			}
		}
		f.start()
		defer close(allowAdd)
		f.push(new(batch).floats(named("x"), 1, ms(f.clock.now())))
		synctest.Wait() // Opening the TSDB wakes shipLoop, which would otherwise race the flush for the first block.
		done := make(chan error, 1)
		go func() {
			_, err := f.Flush(t.Context(), "a", true)
			done <- err
		}()
		synctest.Wait()

		f.clock.advance(time.Second)
		f.push(new(batch).floats(named("x"), 1, ms(f.clock.now())))
		later, err := f.Flush(t.Context(), "a", false)
		require.NoError(t, err)
		require.Len(t, later.Blocks, 1)

		allowAdd <- struct{}{}
		synctest.Wait()
		require.Len(t, done, 1, "the flush must not wait for the later block")
		require.NoError(t, <-done)
	})
}

func TestShutdownCancelsWaitingFlush(t *testing.T) {
	f := newFixture(t)
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	entered := stallUploads(f)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		_, err := f.Flush(ctx, "a", true)
		done <- err
	}()

	<-entered
	f.stop()
	require.ErrorIs(t, <-done, context.Canceled)
}
