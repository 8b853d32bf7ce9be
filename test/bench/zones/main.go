// Command zones measures the bytes that cross zones per sample, per dashboard query and per rule evaluation. It runs
// three members with all roles in three zones on loopback, reads their traffic metrics, and prints a Markdown table.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/process"
)

const tenantID = "bench"

type benchmark struct {
	binary string
	series int

	clients     []*client.Client // one per member
	end         time.Time        // time of the last scrape
	samples     *seriesgen.Generator
	extraWrites int // number of requests that followed the last scrape
}

func main() {
	var b benchmark
	flag.IntVar(&b.series, "series", 20_000, "Number of series.")
	flag.StringVar(&b.binary, "binary", "", "Duramen binary. By default, the working tree is built.")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := b.run(ctx)
	if stop(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func (b *benchmark) run(ctx context.Context) (err error) {
	if b.binary == "" {
		if b.binary, err = process.Build(ctx, false); err != nil {
			return err
		}
	}
	dir, err := os.MkdirTemp("", "duramen-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	var members []cluster.Member
	for _, zone := range []string{"a", "b", "c"} {
		members = append(members, cluster.Member{Name: "node-" + zone + "-0", Target: "all", Zone: zone})
	}
	c, err := cluster.New(cluster.Config{Binary: b.binary, Dir: dir, Members: members, Args: []string{
		"-querier.result-cache-share=0", "-own-metrics.enabled=false",
	}})
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.Start(ctx, c.Nodes...); err != nil {
		return err
	}
	if err := c.AwaitConnected(ctx); err != nil {
		return err
	}
	for _, n := range c.Nodes {
		b.clients = append(b.clients, client.Duramen(n.URL(), tenantID))
	}

	fmt.Printf("%d series with %d samples each.\n\n", b.series, scrapes)
	fmt.Println("| operation | count | bytes between zones, each |\n|---|---|---|")
	for _, measure := range []func(context.Context) error{b.measureWrites, b.measureQueries, b.measureRules} {
		if err := measure(ctx); err != nil {
			return err
		}
	}
	return nil
}

// measure runs work, which returns its number of operations, and prints a row of the table.
func (b *benchmark) measure(ctx context.Context, name string, work func() (count float64, _ error)) error {
	before, err := b.crossedBytes(ctx)
	if err != nil {
		return err
	}
	count, err := work()
	if err != nil {
		return fmt.Errorf("measure %s: %w", name, err)
	}
	after, err := b.crossedBytes(ctx)
	if err != nil {
		return err
	}
	fmt.Printf("| %s | %.0f | %.1f |\n", name, count, (after-before)/count)
	return nil
}

// crossedBytes returns the bytes that have crossed zones so far.
func (b *benchmark) crossedBytes(ctx context.Context) (bytes float64, _ error) {
	for _, name := range []string{"duramen_grpcpool_sent_bytes_total", "duramen_grpcpool_received_bytes_total"} {
		n, err := b.sum(ctx, name, `peer_zone="other"`)
		if err != nil {
			return 0, err
		}
		bytes += n
	}
	return bytes, nil
}

// sum returns the sum of a metric over all members.
func (b *benchmark) sum(ctx context.Context, name string, fragments ...string) (total float64, _ error) {
	for _, c := range b.clients {
		v, err := c.Metric(ctx, name, fragments...)
		if err != nil {
			return 0, err
		}
		total += v
	}
	return total, nil
}
