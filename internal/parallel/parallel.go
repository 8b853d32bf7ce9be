// Package parallel runs a number of similar tasks concurrently. Its function Each starts no goroutine
// for a single task. That matters on the query path, where starting a goroutine and growing its stack
// can cost more than the task.
package parallel

import (
	"context"

	"golang.org/x/sync/errgroup"
)

// Each calls task for each i in [0, n), with at most limit calls at a time. limit must be positive.
// If a call fails, Each cancels the context of the other calls and returns the first error. All calls
// have ended when Each returns.
//
// If n or limit is 1, the calls run in the caller's goroutine, and none follows a failure.
func Each(ctx context.Context, n, limit int, task func(ctx context.Context, i int) error) error {
	if min(n, limit) <= 1 {
		for i := range n {
			if err := task(ctx, i); err != nil {
				return err
			}
		}
		return nil
	}

	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(limit)
	for i := range n {
		g.Go(func() error { return task(ctx, i) })
	}
	return g.Wait()
}
