// Command scale measures how the CPU time of writes and queries changes with the number of ingesters and queriers.
// It runs real processes on loopback, and prints the total and the share of the busiest process as Markdown
// tables. The processes share the cores of one machine, so it does not measure latency or throughput.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"time"

	"github.com/duramendb/duramen/test/e2e/process"
)

const (
	// maxBusiest and maxTotal are the targets for four queriers, relative to a query that is not split.
	maxBusiest, maxTotal = 0.35, 1.25
	query                = "sum by (le) (rate(x_bucket[5m]))"
)

type benchmark struct {
	binary                         string
	series, scrapes, rounds, large int
}

func main() {
	var b benchmark
	flag.IntVar(&b.series, "series", 200_000, "Number of series.")
	flag.IntVar(&b.scrapes, "scrapes", 60, "Number of samples per series, 15 seconds apart.")
	flag.IntVar(&b.rounds, "rounds", 6, "Number of times that each query is measured.")
	flag.IntVar(&b.large, "large", 1_500_000, "Number of series in the sum that exceeds the series limit.")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := b.run(ctx)
	if stop(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func (b benchmark) run(ctx context.Context) (err error) {
	if b.binary, err = process.Build(ctx, false); err != nil {
		return err
	}
	fmt.Printf("%d series with %d samples each. The query is %s, at each scrape. "+
		"One ingester stores one replica, and more ingesters store three.\n\n", b.series, b.scrapes, query)

	for _, measure := range []func(context.Context) error{b.measureIngesters, b.measureQueriers, b.measureLargeSum} {
		err = errors.Join(err, measure(ctx))
		fmt.Println()
	}
	return err
}

func (b benchmark) measureIngesters(ctx context.Context) error {
	fmt.Println("| ingesters | CPU-ns per sample | distributor | busiest ingester | CPU-ms per query | querier " +
		"| busiest ingester |\n|---|---|---|---|---|---|---|")
	for _, ingesters := range []int{1, 3, 6, 9} {
		err := b.withCluster(ctx, ingesters, func(c *testCluster) error {
			writes, err := c.load(ctx, b.series, b.scrapes)
			if err != nil {
				return err
			}
			reads, err := c.measureQueries(ctx, b.rounds, 0)
			if err != nil {
				return err
			}
			samples, r := time.Duration(b.series*(b.scrapes-1)), reads[0]
			fmt.Printf("| %d | %d | %d | %d | %d | %d | %d |\n", ingesters,
				writes.total()/samples, writes.busiest("distributor")/samples, writes.busiest("ingester")/samples,
				r.total().Milliseconds(), r.busiest("querier").Milliseconds(), r.busiest("ingester").Milliseconds())
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (b benchmark) measureQueriers(ctx context.Context) error {
	fmt.Println("| queriers | CPU-ms per query | × unsplit | busiest querier | × unsplit | busiest ingester |\n" +
		"|---|---|---|---|---|---|")
	return b.withCluster(ctx, 3, func(c *testCluster) error {
		if _, err := c.load(ctx, b.series, b.scrapes); err != nil {
			return err
		}
		var total, busiest float64
		for _, queriers := range []int{1, 2, 4} {
			if err := c.addQueriers(ctx, queriers); err != nil {
				return err
			}
			reads, err := c.measureQueries(ctx, b.rounds, slices.Compact([]int{0, queriers - 1})...)
			if err != nil {
				return err
			}
			unsplit, r := reads[0], reads[len(reads)-1]
			total = r.total().Seconds() / unsplit.total().Seconds()
			busiest = r.busiest("querier").Seconds() / unsplit.busiest("querier").Seconds()
			fmt.Printf("| %d | %d | %.2f | %d | %.2f | %d |\n", queriers, r.total().Milliseconds(), total,
				r.busiest("querier").Milliseconds(), busiest, r.busiest("ingester").Milliseconds())
		}
		if total > maxTotal || busiest > maxBusiest {
			return fmt.Errorf("four queriers missed a target: %.2f in total and %.2f for the busiest",
				maxTotal, maxBusiest)
		}
		return nil
	})
}

// measureLargeSum checks that default limits allow a sum over more series than max_fetched_series_per_query.
func (b benchmark) measureLargeSum(ctx context.Context) error {
	return b.withCluster(ctx, 1, func(c *testCluster) error {
		_, err := c.load(ctx, b.large, 2)
		if err = errors.Join(err, c.addQueriers(ctx, 4)); err != nil {
			return err
		}
		reads, err := c.measureQueries(ctx, 1, 1)
		if err == nil {
			fmt.Printf("%d series on 4 queriers with default limits: %d CPU-ms, %d on the busiest querier\n",
				b.large, reads[0].total().Milliseconds(), reads[0].busiest("querier").Milliseconds())
		}
		return err
	})
}
