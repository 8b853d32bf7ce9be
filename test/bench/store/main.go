// Command store measures the cost of querying long-term storage: bucket requests, sequential round
// trips, bytes read, latency and CPU time. It generates blocks and runs Duramen's block reader
// in-process, on a bucket that counts operations and adds latency. For comparison, it runs the
// Prometheus block reader on the same blocks on local disk. It prints measurements only for correct
// query results.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/cputime"
)

// errTargetMissed is returned if a machine-independent measurement is worse than its performance
// target.
var errTargetMissed = errors.New("performance targets missed")

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "store:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	var d dataset
	f := flag.NewFlagSet("store", flag.ContinueOnError)
	f.IntVar(&d.days, "days", 30, "Number of daily blocks.")
	f.IntVar(&d.grid.Metrics, "metrics", 21, "Number of metrics. Must be at least 12.")
	f.IntVar(&d.grid.Series, "series", 1000, "Number of series per metric.")
	interval := f.Duration("interval", time.Minute, "Time between two samples of a series.")
	f.Uint64Var(&d.grid.Seed, "seed", 1, "Random seed for the sample values.")
	latency := f.Duration("latency", 40*time.Millisecond, "Latency added to each bucket operation in the cold queries.")
	rounds := f.Int("rounds", 5,
		"Number of runs per warm query and reader. The readers alternate, and the median is reported.")
	dir := f.String("dir", "", "Directory for the blocks. If empty, a temporary directory is used.")
	if err := f.Parse(args); err != nil {
		return err
	}
	if d.grid.Metrics < minMetrics {
		return fmt.Errorf("invalid -metrics value %d: must be at least %d", d.grid.Metrics, minMetrics)
	}
	d.grid.Interval, d.grid.Start = interval.Milliseconds(), start

	if *dir == "" {
		temp, err := os.MkdirTemp("", "duramen-bench-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(temp)
		*dir = temp
	}

	fmt.Printf("%d daily blocks, %d metrics × %d series every %s, %d CPUs, %s\n",
		d.days, d.grid.Metrics, d.grid.Series, *interval, runtime.NumCPU(), runtime.Version())
	bkt, err := d.write(*dir)
	if err != nil {
		return err
	}
	if free, _, err := fsutil.Space(*dir); err != nil || free < d.bytes+spareBytes {
		return errors.Join(err, fmt.Errorf(
			"%s has only %d MiB free: the disk cache would evict entries to keep 5 GiB free", *dir, free>>20))
	}

	fmt.Printf("\n### Cold and repeated queries, with %s of latency per bucket operation\n\n", *latency)
	cold, err := d.runCold(ctx, bkt, filepath.Join(*dir, "cache"), *latency)
	if err != nil {
		return err
	}
	printCosts(cold)

	fmt.Printf("\n### Warm queries, compared with the Prometheus block reader on local disk\n\n")
	warm, err := d.runWarm(ctx, bkt, filepath.Join(*dir, "cache"), filepath.Join(*dir, "bucket", tenantID), *rounds)
	if err != nil {
		return err
	}
	printWarm(warm)

	if missed := missedTargets(cold, d.days); len(missed) > 0 {
		for _, m := range missed {
			fmt.Println("target missed:", m)
		}
		return errTargetMissed
	}
	return nil
}

// spareBytes is the free space that the disk cache's volume needs in addition to the cached data.
// The cache keeps 5 GiB free, and the rest is a margin.
const spareBytes = 6 << 30

// write generates the blocks in a filesystem bucket under dir and returns the bucket.
func (d *dataset) write(dir string) (bucket.Bucket, error) {
	begin, cpu := time.Now(), cputime.Used()
	written, err := d.grid.Write(filepath.Join(dir, "bucket", tenantID), d.days)
	if err != nil {
		return nil, err
	}
	for _, b := range written {
		d.add(b)
	}

	samples := d.days * d.grid.Samples()
	fmt.Printf("generated %d million samples and %d MiB of blocks in %.1f s (%.1f CPU-s): %.1f million samples "+
		"per second\n", samples/1e6, d.bytes>>20, time.Since(begin).Seconds(), (cputime.Used() - cpu).Seconds(),
		float64(samples)/1e6/time.Since(begin).Seconds())
	return bucket.NewFilesystem(filepath.Join(dir, "bucket"))
}

func (d *dataset) add(b *blockgen.Block) {
	d.blocks = append(d.blocks, b.Entry)
	d.bytes += b.Entry.SizeBytes
}
