package main

import (
	"context"
	"fmt"
	"net/url"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/test/e2e/client"
)

const (
	scrapes          = 120
	scrapeInterval   = 30 * time.Second
	seriesPerRequest = 2000
	// rounds is the number of times that each expression is measured.
	rounds = 12
)

// expressions returns the queries of the dashboard and the rules. They resemble the rules of kube-prometheus.
func expressions() []string {
	return []string{
		`sum by (namespace) (rate(container_cpu_usage_seconds_total[5m]))`,
		`sum by (namespace) (container_memory_working_set_bytes)`,
		`sum by (namespace, resource) (kube_pod_container_resource_limits * on (pod) group_left () ` +
			`max by (pod) (kube_pod_status_phase))`,
		`histogram_quantile(0.99, sum by (le, job) (rate(http_request_duration_seconds_bucket[5m])))`,
		`sum by (job) (rate(http_requests_total{code="500"}[1h])) / sum by (job) (rate(http_requests_total[1h]))`,
		`count by (job) (up) - sum by (job) (up)`,
	}
}

// measureWrites sends an hour of samples. It omits the first scrape, which sends the labels to the ingesters.
func (b *benchmark) measureWrites(ctx context.Context) (err error) {
	b.end = time.Now().Add(-scrapeInterval)
	b.samples, err = seriesgen.New(seriesgen.Config{
		Seed: 1, Series: b.series, Interval: scrapeInterval,
		Start: b.end.Add(-(scrapes - 1) * scrapeInterval).UnixMilli(),
	})
	if err != nil {
		return err
	}
	write := func(from, to int) error {
		for scrape := from; scrape < to; scrape++ {
			for first := 0; first < b.series; first += seriesPerRequest {
				if err := b.write(ctx, scrape, first); err != nil {
					return err
				}
			}
		}
		return nil
	}

	if err := write(0, 1); err != nil {
		return err
	}
	return b.measure(ctx, "sample", func() (float64, error) {
		return float64(b.series * (scrapes - 1)), write(1, scrapes)
	})
}

// write sends one request with samples of a scrape, starting at the series with index first.
func (b *benchmark) write(ctx context.Context, scrape, first int) error {
	body := b.samples.AppendRequest1(nil, scrape, first, min(first+seriesPerRequest, b.series))
	return accepted(b.clients[0].Push(ctx, client.V1, body))
}

// writeExtra sends the next request after the last scrape. It must not be called concurrently.
func (b *benchmark) writeExtra(ctx context.Context) error {
	perScrape := (b.series + seriesPerRequest - 1) / seriesPerRequest
	n := b.extraWrites
	b.extraWrites++
	return b.write(ctx, scrapes+n/perScrape, n%perScrape*seriesPerRequest)
}

// query sends an expression to the member with the given index, and fails if the result is empty.
func (b *benchmark) query(ctx context.Context, member int, path string, form url.Values) error {
	var got struct{ Result []any }
	if err := b.clients[member].GetAPI(ctx, "/api/v1/"+path+"?"+form.Encode(), &got); err != nil {
		return err
	}
	if len(got.Result) == 0 {
		return fmt.Errorf("query %s returned no series", form.Get("query"))
	}
	return nil
}

// measureQueries sends the expressions as the range queries of a dashboard, and as instant queries. It also
// starts a write together with each range query, so that the replicas can differ.
func (b *benchmark) measureQueries(ctx context.Context) error {
	unix := func(ago time.Duration) []string { return []string{strconv.FormatInt(b.end.Add(-ago).Unix(), 10)} }
	lastHour := url.Values{"start": unix(time.Hour), "end": unix(0)}
	for _, q := range []struct {
		name, path string
		form       url.Values
		writes     bool
	}{
		{"dashboard query over 1 hour", "query_range", lastHour, false},
		{"instant query", "query", url.Values{"time": unix(0)}, false},
		{"dashboard query and a concurrent write of 2,000 samples", "query_range", lastHour, true},
	} {
		q.form.Set("step", "30")
		err := b.measure(ctx, q.name, func() (count float64, _ error) {
			for round := range rounds {
				for _, expr := range expressions() {
					q.form.Set("query", expr)
					var g errgroup.Group
					if q.writes {
						g.Go(func() error { return b.writeExtra(ctx) })
					}
					g.Go(func() error { return b.query(ctx, round%len(b.clients), q.path, q.form) })
					if err := g.Wait(); err != nil {
						return 0, err
					}
					count++
				}
			}
			return count, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// measureRules records the expressions, with one rule per group. The bytes include the replication of the results.
func (b *benchmark) measureRules(ctx context.Context) error {
	for i, expr := range expressions() {
		group := fmt.Sprintf("{name: g%d, interval: 2s, rules: [{record: 'bench:r%d', expr: %q}]}", i, i, expr)
		if err := accepted(b.clients[0].Post(ctx, "/prometheus/config/v1/rules/bench", group)); err != nil {
			return err
		}
	}

	perRound := float64(len(expressions()))
	warm, err := b.awaitEvaluations(ctx, 2*perRound)
	if err != nil {
		return err
	}
	return b.measure(ctx, "rule evaluation", func() (float64, error) {
		total, err := b.awaitEvaluations(ctx, warm+rounds*perRound)
		return total - warm, err
	})
}

// awaitEvaluations waits until the rulers have evaluated at least n groups, and returns the actual number.
func (b *benchmark) awaitEvaluations(ctx context.Context, n float64) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	for {
		total, err := b.sum(ctx, "duramen_ruler_evaluations_total")
		if err != nil || total >= n {
			return total, err
		}
		select {
		case <-ctx.Done():
			return 0, fmt.Errorf("wait for %.0f rule evaluations: %w", n, ctx.Err())
		case <-time.After(2 * time.Second):
		}
	}
}

// accepted returns an error unless a request has succeeded.
func accepted(r client.Response, err error) error {
	if err == nil && !r.OK() {
		return fmt.Errorf("request failed with status %d: %s", r.Status, r.Body)
	}
	return err
}
