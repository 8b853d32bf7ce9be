package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
)

// runClusterReads compares the reads of a cluster with those of a single node.
func (b *bench) runClusterReads(ctx context.Context) error {
	cases := readCases(b.inputs)
	quiet, busy := b.selectReads(cases, inCluster), b.selectReads(cases, duringWrites)
	if len(quiet)+len(busy) == 0 {
		return nil
	}
	servers, err := b.startClusters(ctx)
	if err != nil {
		return err
	}
	all, endMs := b.inputs.floatSeries(), recentEnd()
	if err := loadSeries(ctx, servers, all, endMs); err != nil {
		return err
	}
	if err := b.runReads(ctx, servers, quiet, endMs); err != nil {
		return err
	}

	// Each write advances the time by 1 millisecond, so all new samples are in the range of the queries.
	w := &liveWriter{series: all, lastMs: endMs}
	for _, c := range busy {
		if err := b.runDuringWrites(ctx, servers, c, w, endMs+time.Minute.Milliseconds()); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	return nil
}

// runDuringWrites sends one write at the same time as each read. The figure excludes the CPU time of
// the writes, which it determines from as many writes without reads.
func (b *bench) runDuringWrites(ctx context.Context, servers []*server, c readCase, w *liveWriter, endMs int64) error {
	reads, err := c.planTurn(ctx, servers, endMs)
	if err != nil {
		return err
	}
	measure := func(withReads bool) (cpuTimes, error) {
		return takeTurns(ctx, servers, readTurns, func(int) (func(*server) error, error) {
			writes, err := w.next(len(reads), c.large)
			if !withReads {
				return func(s *server) error { return s.call(ctx, writes...) }, err
			}
			return func(s *server) error { return callInPairs(ctx, s, reads, writes) }, err
		})
	}

	used, err := b.profiled(ctx, c.row, servers[0], func() (cpuTimes, error) { return measure(true) })
	if err != nil {
		return err
	}
	writesAlone, err := measure(false)
	if err != nil {
		return err
	}
	for column := range used {
		if used[column] -= writesAlone[column]; used[column] <= 0 {
			return fmt.Errorf("%s used more CPU time without reads than with reads; repeat the run", column)
		}
	}
	b.record(c.row, used.perUnit(float64(readTurns*len(reads))))
	return nil
}

// callInPairs sends each read concurrently with the write that has the same index.
func callInPairs(ctx context.Context, s *server, reads, writes []request) error {
	for i, read := range reads {
		var writer errgroup.Group
		writer.Go(func() error { return s.call(ctx, writes[i]) })
		if err := errors.Join(s.call(ctx, read), writer.Wait()); err != nil {
			return err
		}
	}
	return nil
}

// liveWriter continues the series that the queries during writes select.
type liveWriter struct {
	series []series
	lastMs int64 // time of the newest sample
}

// next returns n write requests for the large or the small selection, with up to 2,000 samples each.
func (w *liveWriter) next(n int, large bool) ([]request, error) {
	selected := slices.DeleteFunc(slices.Clone(w.series), func(s series) bool {
		return !s.has("__name__", "http_requests_total") || !large && !s.has("job", smallJob)
	})
	parts := slices.Collect(slices.Chunk(selected, 2000))

	requests := make([]request, n)
	for i := range requests {
		w.lastMs++
		r, err := nextSamples(parts[w.lastMs%int64(len(parts))], w.lastMs, 1)
		if err != nil {
			return nil, err
		}
		requests[i] = r
	}
	return requests, nil
}
