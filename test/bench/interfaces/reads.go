package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"
)

const (
	readTurns = 6
	// turnCPU is the CPU time that the slowest server should use in one turn.
	turnCPU    = 100 * time.Millisecond
	maxRepeats = 300
)

// runRecentReads runs the rows that share one set of servers with recent samples: reads from the
// head, rules, and reads from the filesystem bucket.
func (b *bench) runRecentReads(ctx context.Context) error {
	cases := readCases(b.inputs)
	head, bucket, rules := b.selectReads(cases, inHead), b.selectReads(cases, inBucket), b.selectRules()
	if len(head)+len(bucket)+len(rules) == 0 {
		return nil
	}
	var rulePeers []string
	if len(rules) > 0 {
		rulePeers = onlyPrometheus
	}
	servers, err := b.startAll(ctx, peersOf(slices.Concat(head, bucket), rulePeers...)...)
	if err != nil {
		return err
	}
	endMs := recentEnd()
	if err := loadSeries(ctx, servers, b.inputs.floatSeries(), endMs); err != nil {
		return err
	}

	if err := b.runReads(ctx, servers, head, endMs); err != nil {
		return err
	}
	for _, c := range rules {
		if err := b.runRules(ctx, withPeers(servers, prometheus), c, endMs); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	if len(bucket) == 0 {
		return nil
	}

	for i := range b.builds() {
		if err := flushHead(ctx, servers[i]); err != nil {
			return err
		}
		if servers[i], err = b.replace(ctx, servers[i], bucketFlag(servers[i].bucketDir())); err != nil {
			return err
		}
	}
	if err := waitUntilIdle(ctx, servers); err != nil {
		return err
	}
	return b.runReads(ctx, servers, bucket, endMs)
}

// runHistogramReads uses its own servers, so that the other reads do not depend on whether it runs.
func (b *bench) runHistogramReads(ctx context.Context) error {
	cases := b.selectReads(histogramCases(), inHead)
	if len(cases) == 0 {
		return nil
	}
	servers, err := b.startAll(ctx, peersOf(cases)...)
	if err != nil {
		return err
	}
	endMs := recentEnd()
	if err := loadSeries(ctx, servers, b.inputs.histogramSeries(), endMs); err != nil {
		return err
	}
	return b.runReads(ctx, servers, cases, endMs)
}

func (b *bench) runReads(ctx context.Context, servers []*server, cases []readCase, endMs int64) error {
	for _, c := range cases {
		if err := b.runRead(ctx, withPeers(servers, c.peers...), c, endMs); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	return nil
}

func (b *bench) runRead(ctx context.Context, servers []*server, c readCase, endMs int64) error {
	requests, err := c.planTurn(ctx, servers, endMs)
	if err != nil {
		return err
	}
	used, err := b.profiled(ctx, c.row, servers[0], func() (cpuTimes, error) {
		return takeTurns(ctx, servers, readTurns, func(int) (func(*server) error, error) {
			return func(s *server) error { return s.call(ctx, requests...) }, nil
		})
	})
	if err != nil {
		return err
	}
	b.record(c.row, used.perUnit(float64(readTurns*len(requests))))
	return nil
}

// planTurn checks the responses of the servers, and returns the repeated requests of one turn.
func (c readCase) planTurn(ctx context.Context, servers []*server, endMs int64) ([]request, error) {
	r, err := c.build(endMs)
	if err != nil {
		return nil, err
	}
	lengths := map[string]int{}
	for _, s := range servers {
		body, err := s.fetch(ctx, r)
		if err != nil {
			return nil, err
		}
		lengths[s.column] = len(body)
	}
	if !c.plausible(lengths) {
		return nil, fmt.Errorf("a response is empty or incomplete; lengths in bytes: %v", lengths)
	}

	used, err := cpuDuring(servers, func() error { return callEach(ctx, servers, r) })
	if err != nil {
		return nil, err
	}
	slowest := max(slices.Max(slices.Collect(maps.Values(used))), turnCPU/maxRepeats)
	return slices.Repeat([]request{r}, max(int(turnCPU/slowest), 1)), nil
}

// lengthTolerance is the fraction by which the length of a peer's response may differ from Duramen's.
var lengthTolerance = map[string]float64{prometheus: 0.1, victoria: 0.5}

// plausible reports whether the response lengths, by column, fit complete responses.
func (c readCase) plausible(lengths map[string]int) bool {
	const emptyResponse, duramenTolerance = 70, 0.01
	for column, n := range lengths {
		difference := math.Abs(float64(n)/float64(lengths[duramen]) - 1)
		if n < emptyResponse || !c.ownFormat && difference > cmp.Or(lengthTolerance[column], duramenTolerance) {
			return false
		}
	}
	return true
}
