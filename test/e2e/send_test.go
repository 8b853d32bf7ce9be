package e2e

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/ledger"
)

// retryInterval is the delay before an unacknowledged request is retried.
const retryInterval = 30 * time.Millisecond

// fault is a failure that sendAll injects a fixed number of times.
type fault struct {
	count int
	// inject causes the failure and reverts it.
	inject func(rnd *rand.Rand) error
}

// sendAll sends all scrapes, spread evenly over the given duration, or as fast as possible if it is
// zero. The chunks of one scrape are sent concurrently. A failed request is dropped with
// probability 1/8 and retried otherwise. One in 20 acknowledged requests is queried immediately to
// check that its samples are visible.
//
// Each fault starts at random scrapes, and the writes continue during the fault. They wait only if
// the same fault is due again, so that all faults happen under load on a slow machine too.
func sendAll(
	ctx context.Context, l *ledger.Ledger, c *client.Client, rnd *rand.Rand, over time.Duration, faults ...fault,
) (err error) {
	due := map[int][]int{} // By scrape: indexes into faults.
	for i, f := range faults {
		for n := range f.count {
			scrape := int((float64(n) + 0.2 + 0.7*rnd.Float64()) / float64(f.count) * float64(l.Scrapes()))
			due[scrape] = append(due[scrape], i)
		}
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	running := make([]sync.WaitGroup, len(faults))
	defer func() {
		for i := range running {
			running[i].Wait()
		}
		err = cmp.Or(context.Cause(ctx), err)
	}()

	begin, interval := time.Now(), over/time.Duration(l.Scrapes())
	for scrape := range l.Scrapes() {
		if err := service.Wait(ctx, time.Until(begin.Add(interval*time.Duration(scrape)))); err != nil {
			return err
		}
		for _, i := range due[scrape] {
			running[i].Wait()
			faultRnd := forkRand(rnd)
			running[i].Go(func() {
				time.Sleep(randomDuration(faultRnd, 0, interval+1)) // The fault can hit any stage of a request.
				if err := faults[i].inject(faultRnd); err != nil {
					cancel(err)
				}
			})
		}

		var group errgroup.Group
		for chunk := range l.Chunks() {
			chunkRnd := forkRand(rnd)
			group.Go(func() error { return send(ctx, l, c, chunkRnd, scrape, chunk) })
		}
		if err := group.Wait(); err != nil {
			return err
		}
	}
	return nil
}

func send(ctx context.Context, l *ledger.Ledger, c *client.Client, rnd *rand.Rand, scrape, chunk int) error {
	for {
		ok, err := l.Push(ctx, c, scrape, chunk)
		if err != nil {
			return err
		}
		if ok {
			break
		}
		if rnd.IntN(8) == 0 {
			return nil
		}
		if err := service.Wait(ctx, retryInterval); err != nil {
			return err
		}
	}
	if rnd.IntN(20) != 0 {
		return nil
	}

	// The query may fail, because the node may be down.
	from, to := l.Span(chunk, scrape)
	pod := (from + rnd.IntN(to-from)) / seriesgen.SeriesPerPod
	var wrong *ledger.MismatchError
	if err := l.CheckPod(ctx, c, pod, max(0, scrape-20), scrape); errors.As(err, &wrong) {
		return fmt.Errorf("right after the acknowledgment of scrape %d: %w", scrape, err)
	}
	return nil
}

// flush makes the node upload all of the tenant's samples to the bucket, and waits for the upload.
// It reports whether the flush succeeded.
func flush(ctx context.Context, c *client.Client) bool {
	a, err := c.Post(ctx, "/ingester/flush?wait=true&tenant="+c.Tenant)
	return err == nil && a.Status == http.StatusOK
}

// flushRandomly flushes the node after random pauses of up to limit, until ctx is done. Faults may
// prevent a flush, but the node must not reject the request.
func flushRandomly(ctx context.Context, c *client.Client, rnd *rand.Rand, limit time.Duration, n *requestCounts) error {
	for service.Wait(ctx, randomDuration(rnd, 0, limit)) == nil {
		ok, err := c.TryPost(ctx, "/ingester/flush?wait=true")
		if err != nil {
			return err
		}
		n.attempted++
		if ok {
			n.succeeded++
		}
	}
	return nil
}
