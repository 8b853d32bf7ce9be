package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/prometheus/prometheus/prompb"

	"github.com/duramendb/duramen/test/e2e/client"
)

const (
	// scrapesPerRequest is the number of samples per series in a write request. It must cover less
	// than the hour by which a TSDB accepts samples that are older than its newest sample.
	scrapesPerRequest = 60
	// queriesPerTurn is the number of queries that one server receives before it is the next server's
	// turn. Short turns expose all servers to the same load from other processes.
	queriesPerTurn = 20
	// maxRepeats limits how often a query is repeated to find out whether its result varies.
	maxRepeats = 50
)

// classBenchmark measures the dashboards workload. Most of its queries take about a millisecond, so
// it measures the CPU time of whole classes, which includes their garbage collection.
type classBenchmark struct {
	// End is the end of the samples in milliseconds. Native is true if the histograms are native. These
	// fields are saved with the data.
	End    int64 `json:"end"`
	Native bool  `json:"native"`
}

// newClassBenchmark returns a benchmark whose samples end now, or the benchmark whose data an earlier
// run has left in dir.
func newClassBenchmark(dir string, native bool) (*classBenchmark, error) {
	b := &classBenchmark{End: time.Now().Truncate(time.Minute).UnixMilli(), Native: native}
	file := filepath.Join(dir, "dashboards.json")
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		data, err = json.Marshal(b)
		return b, errors.Join(err, os.MkdirAll(dir, 0o755), os.WriteFile(file, data, 0o644))
	}
	if err == nil {
		err = json.Unmarshal(data, b)
	}
	if err == nil && b.Native != native {
		err = fmt.Errorf("%s was loaded with -native-histograms=%t; use another directory", dir, b.Native)
	}
	return b, err
}

func (b *classBenchmark) scrapers() []*scraper {
	return newScrapers(b.End-int64(simulatedScrapes)*scrapeInterval.Milliseconds(), b.Native)
}

func (b *classBenchmark) describe() string {
	active, total := 0, 0
	for _, s := range b.scrapers() {
		n := len(s.scrape(s.first, s.first+1))
		if total += n; s.end >= simulatedScrapes {
			active += n
		}
	}
	return fmt.Sprintf("%d active series (%d in total) × %d samples every %s",
		active, total, simulatedScrapes, scrapeInterval)
}

// load sends all samples to a server, unless an earlier run has sent them.
func (b *classBenchmark) load(ctx context.Context, s *server) error {
	marker := filepath.Join(s.dir, progressFile)
	if _, err := os.Stat(marker); !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	scrapers := b.scrapers()
	for from := 0; from < simulatedScrapes; from += scrapesPerRequest {
		for _, scraper := range scrapers {
			request := prompb.WriteRequest{
				Timeseries: scraper.scrape(from, min(from+scrapesPerRequest, simulatedScrapes)),
			}
			if len(request.Timeseries) == 0 {
				continue
			}
			body, err := request.Marshal()
			if err == nil {
				err = s.push(ctx, client.V1, body)
			}
			if err != nil {
				return err
			}
		}
	}
	return os.WriteFile(marker, nil, 0o644)
}

// classes returns the queries in the form that the server needs.
func (b *classBenchmark) classes(s *server) []class {
	switch {
	case !b.Native:
		return dashboardClasses(classicHistograms)
	case s.exact:
		return dashboardClasses(nativeHistograms)
	default:
		return dashboardClasses(rangeHistograms)
	}
}

// warmUp waits for compactions and sends every query once. It returns an error if a result is
// unexpectedly empty, or if two Prometheus-compatible servers return different results.
func (b *classBenchmark) warmUp(ctx context.Context, servers []*server) error {
	for _, s := range servers {
		if err := s.waitForCompaction(ctx); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	if err := waitForIdle(ctx, servers); err != nil {
		return err
	}

	var reference *server
	var want []string
	for _, s := range servers {
		var queries []query
		for _, c := range b.classes(s) {
			queries = append(queries, c.queries...)
		}
		results, varying := make([]string, len(queries)), 0
		for i := range queries {
			q := &queries[i]
			var err error
			if results[i], err = b.result(ctx, s, q); err == nil && s.exact && want != nil && results[i] != want[i] {
				varying++
				err = b.checkRounding(ctx, reference, q, want[i], results[i])
			}
			if err != nil {
				return fmt.Errorf("%s, %s: %w", s.name, q.name(), err)
			}
		}

		if s.exact && reference != nil {
			fmt.Printf("%s: %d results equal those of %s; %d differ in the last digits, which vary in %[3]s too\n\n",
				s.name, len(queries)-varying, reference.name, varying)
		} else if s.exact {
			reference, want = s, results
		}
	}
	return nil
}

// result returns the normalized result of a query.
func (b *classBenchmark) result(ctx context.Context, s *server, q *query) (string, error) {
	response, err := s.query(ctx, 0, q.url(b.End, ""), true)
	if err != nil {
		return "", err
	}
	result, err := normalizeResponse(response)
	if q.mayBeEmpty && errors.Is(err, errEmptyResult) {
		return "", nil
	}
	return result, err
}

// checkRounding accepts a result that differs from the reference only in rounding, and only if the
// reference itself varies between requests. Prometheus adds the results of a join in random order.
func (b *classBenchmark) checkRounding(ctx context.Context, reference *server, q *query, want, got string) error {
	if equalExceptRounding(want, got) {
		for range maxRepeats {
			if again, err := b.result(ctx, reference, q); err != nil || again != want {
				return err
			}
		}
	}
	return difference(want, got)
}

// measure prints the mean cost of a round for each class. CPU times are relative to the last server.
// It prints nothing and returns an error if a single node has read from the bucket.
func (b *classBenchmark) measure(ctx context.Context, servers []*server, rounds int) error {
	columns := make([]*column, len(servers))
	for i, s := range slices.Backward(servers) {
		columns[i] = &column{server: s, title: s.name}
		columns[i].baseline = columns[len(columns)-1]
	}

	var names []string
	for i, c := range b.classes(servers[0]) {
		names = append(names, fmt.Sprintf("%s, %d queries", c.name, len(c.queries)))
		costs, err := b.measureClass(ctx, servers, i, rounds)
		if err != nil {
			return err
		}
		for j, c := range columns {
			c.costs = append(c.costs, costs[j:j+1])
		}
	}

	for _, s := range servers {
		if err := s.checkNoBucketReads(ctx); err != nil {
			return err
		}
	}
	report(names, columns)
	return nil
}

// measureClass returns the mean cost of a round of the class with the given index, for each server.
func (b *classBenchmark) measureClass(ctx context.Context, servers []*server, index, rounds int) ([]cost, error) {
	costs, queries := make([]cost, len(servers)), make([][]query, len(servers))
	for i, s := range servers {
		before, err := s.usage()
		if err != nil {
			return nil, err
		}
		costs[i].cpu, queries[i] = -before.CPU, b.classes(s)[index].queries
	}

	for round := range rounds {
		for from := 0; from < len(queries[0]); from += queriesPerTurn {
			for i, s := range servers {
				begin := time.Now()
				for _, q := range queries[i][from:min(from+queriesPerTurn, len(queries[i]))] {
					if _, err := s.query(ctx, round, q.url(b.End, ""), true); err != nil {
						return nil, fmt.Errorf("%s, %s: %w", s.name, q.name(), err)
					}
				}
				costs[i].latency += time.Since(begin)
			}
		}
	}

	time.Sleep(settleTime)
	for i, s := range servers {
		after, err := s.usage()
		if err != nil {
			return nil, err
		}
		costs[i] = cost{(costs[i].cpu + after.CPU) / time.Duration(rounds), costs[i].latency / time.Duration(rounds)}
	}
	return costs, nil
}
