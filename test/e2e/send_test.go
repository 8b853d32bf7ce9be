package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/loadtest/seriesgen"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/ledger"
)

// retryInterval is the delay before an unacknowledged request is retried.
const retryInterval = 30 * time.Millisecond

// sendAll sends all scrapes, spread evenly over the given duration, or as fast as possible if it is
// zero. The chunks of one scrape are sent concurrently. A failed request is dropped with
// probability 1/8 and retried otherwise. One in 20 acknowledged requests is queried immediately to
// check that its samples are visible.
func sendAll(ctx context.Context, l *ledger.Ledger, c *client.Client, rnd *rand.Rand, over time.Duration) error {
	begin := time.Now()
	for scrape := range l.Scrapes() {
		if err := service.Wait(ctx,
			time.Until(begin.Add(over*time.Duration(scrape)/time.Duration(l.Scrapes())))); err != nil {
			return err
		}
		var group errgroup.Group
		for chunk := range l.Chunks() {
			seed := rnd.Uint64()
			group.Go(func() error {
				chunkRnd := rand.New(rand.NewPCG(seed, 1))
				return send(ctx, l, c, chunkRnd, scrape, chunk)
			})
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
