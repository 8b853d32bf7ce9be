package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// encoder returns the write request for a batch.
type encoder func(batch) (request, error)

// writeLoad is the number of items per request, and the number of requests.
type writeLoad struct{ size, requests int }

// writeCase describes one write row per load.
type writeCase struct {
	name, unit string
	peers      []string
	encode     encoder
	// items is the nominal number of items that are written repeatedly. If it is 0, each item is new.
	items int
	loads []writeLoad
	// churn replaces 10% of the items in each scrape.
	churn bool
	// pushed is true if each request is a Pushgateway group, whose samples get the time of the server.
	pushed bool
	// cluster compares a cluster with a single node, instead of a single node with the peers.
	cluster bool
}

var (
	bothPeers      = []string{prometheus, victoria}
	onlyPrometheus = []string{prometheus}
	onlyVictoria   = []string{victoria}
)

var writeCases = []writeCase{
	{
		name: "remote write", unit: "sample", peers: bothPeers, encode: remoteWrite(withSample),
		items: 20_000, loads: []writeLoad{{10, 4000}, {100, 2000}, {2000, 250}},
	},
	{
		name: "remote write, new series", unit: "series", peers: bothPeers, encode: remoteWrite(withSample),
		loads: []writeLoad{{100, 500}, {2000, 50}},
	},
	{
		name: "remote write, native histograms", unit: "histogram", peers: bothPeers,
		encode: remoteWrite(withHistogram), items: 4000, loads: []writeLoad{{10, 2000}, {500, 160}},
	},
	{
		name: "remote write, exemplars", unit: "sample", peers: onlyPrometheus, encode: remoteWrite(withExemplar),
		items: 20_000, loads: []writeLoad{{10, 3000}, {2000, 80}},
	},
	{
		name: "OTLP numbers", unit: "point", peers: bothPeers, encode: otlp(asProtobuf, withNumbers),
		items: 20_000, loads: []writeLoad{{10, 3000}, {2000, 100}},
	},
	{
		name: "OTLP numbers, churn", unit: "point", peers: bothPeers, encode: otlp(asProtobuf, withNumbers),
		items: 20_000, loads: []writeLoad{{2000, 100}}, churn: true,
	},
	{
		name: "OTLP histograms", unit: "point", peers: bothPeers, encode: otlp(asProtobuf, withExplicitBuckets),
		items: 2000, loads: []writeLoad{{10, 1200}, {500, 60}},
	},
	{
		name: "OTLP exponential histograms", unit: "point", peers: bothPeers,
		encode: otlp(asProtobuf, withExponentialBuckets), items: 4000, loads: []writeLoad{{10, 2000}, {500, 120}},
	},
	{
		name: "OTLP JSON", unit: "point", peers: onlyPrometheus, encode: otlp(asJSON, withNumbers),
		items: 10_000, loads: []writeLoad{{10, 2000}, {2000, 30}},
	},
	{
		name: "OTLP gRPC (peers over HTTP)", unit: "point", peers: bothPeers, encode: otlp(asGRPC, withNumbers),
		items: 20_000, loads: []writeLoad{{10, 3000}, {2000, 100}},
	},
	{
		name: "Influx", unit: "line", peers: onlyVictoria, encode: influx,
		items: 10_000, loads: []writeLoad{{10, 3000}, {1000, 150}},
	},
	{
		name: "text import", unit: "line", peers: onlyVictoria, encode: textImport,
		items: 20_000, loads: []writeLoad{{10, 4000}, {2000, 150}},
	},
	{
		name: "text import, churn", unit: "line", peers: onlyVictoria, encode: textImport,
		items: 20_000, loads: []writeLoad{{2000, 150}}, churn: true,
	},
	{
		name: "Pushgateway", unit: "line", peers: onlyVictoria, encode: pushgateway,
		items: 5000, loads: []writeLoad{{10, 1000}, {1000, 100}}, pushed: true,
	},
	{
		name: "remote write, cluster", unit: "sample", encode: remoteWrite(withSample),
		items: 20_000, loads: []writeLoad{{100, 2000}, {2000, 250}}, cluster: true,
	},
	{
		name: "OTLP numbers, cluster", unit: "point", encode: otlp(asProtobuf, withNumbers),
		items: 20_000, loads: []writeLoad{{2000, 100}}, cluster: true,
	},
}

func (c writeCase) row(load writeLoad) row {
	return row{name: fmt.Sprintf("%s, %d per request", c.name, load.size), unit: c.unit, large: load.size > 100}
}

// sequence returns the batches of one row. Scrape 0 is at startMs.
func (c writeCase) sequence(in inputs, load writeLoad, startMs int64) *batchSequence {
	q := &batchSequence{inputs: in, startMs: startMs, items: in.scale(c.items, max(load.size, itemsPerPod))}
	if c.churn {
		q.churn = q.items / 10 / itemsPerPod * itemsPerPod
	}
	return q
}

func (b *bench) runWrites(ctx context.Context) error {
	for _, c := range writeCases {
		for _, load := range c.loads {
			name := c.row(load).name
			if !b.only.MatchString(name) {
				continue
			}
			if err := errors.Join(b.runWrite(ctx, c, load), b.stopAll()); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	return nil
}

func (b *bench) runWrite(ctx context.Context, c writeCase, load writeLoad) (err error) {
	const turns = 10

	var servers []*server
	if c.cluster {
		servers, err = b.startClusters(ctx)
	} else {
		servers, err = b.startAll(ctx, slices.Concat([]string{defaultSync}, c.peers)...)
	}
	if err != nil {
		return err
	}

	// All scrapes of a row fit into 50 minutes, so no sample is in the future.
	batches := c.sequence(b.inputs, load, time.Now().Add(-50*time.Minute).UnixMilli())
	if err := c.createSeries(ctx, servers, batches, load); err != nil {
		return err
	}

	var last batch
	prepare := func(turn int) (func(*server) error, error) {
		if turn == turns {
			return func(s *server) error { return flushVictoria(ctx, s) }, nil
		}
		requests := make([]request, load.requests/turns)
		for i := range requests {
			last = batches.next(load.size)
			r, err := c.encode(last)
			if err != nil {
				return nil, err
			}
			requests[i] = r
		}
		return func(s *server) error { return s.call(ctx, requests...) }, nil
	}
	used, err := b.profiled(ctx, c.row(load), servers[0], func() (cpuTimes, error) {
		return takeTurns(ctx, servers, turns+1, prepare)
	})
	if err != nil {
		return err
	}

	if err := c.checkStored(ctx, servers, last); err != nil {
		return err
	}
	b.record(c.row(load), used.perUnit(float64(load.size*load.requests)))
	return nil
}

// createSeries writes 2 scrapes, so that the series exist and the caches of the servers are warm.
func (c writeCase) createSeries(ctx context.Context, servers []*server, batches *batchSequence, load writeLoad) error {
	size := 500
	if c.pushed {
		size = load.size // The groups must be the same as in the measurement.
	}
	var requests []request
	for range 2 {
		for _, part := range batches.next(batches.items).split(size) {
			r, err := c.encode(part)
			if err != nil {
				return err
			}
			requests = append(requests, r)
		}
	}

	if err := callEach(ctx, servers, requests...); err != nil {
		return err
	}
	return flushVictoria(ctx, servers...)
}

// checkStored returns an error unless all servers return as many series for the last written pod as
// Duramen. VictoriaMetrics has other names and labels, so it must only return at least one series.
func (c writeCase) checkStored(ctx context.Context, servers []*server, last batch) error {
	at := last.ms()/1000 + 1
	if c.pushed {
		at = time.Now().Unix() + 1
	}

	counts := map[string]int{}
	for _, s := range servers {
		query := fmt.Sprintf(`{pod=%[1]q} or {instance=%[1]q}`, last.pod(last.end-1))
		if s.column == victoria {
			query = fmt.Sprintf(`{pod=%[1]q or service.instance.id=%[1]q}`, last.pod(last.end-1))
		}
		body, err := s.fetch(ctx, getRequest("/api/v1/query", "query", query, "time", fmt.Sprint(at)))
		if err != nil {
			return err
		}
		counts[s.column] = bytes.Count(body, []byte(`"metric":`))
	}
	for column, n := range counts {
		if n == 0 || column != victoria && n != counts[duramen] {
			return fmt.Errorf("written series are missing; series counts: %v", counts)
		}
	}
	return nil
}
