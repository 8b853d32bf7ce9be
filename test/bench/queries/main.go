// Command queries measures the CPU time, latency and memory that dashboard queries cost in real
// server processes. It loads the same samples into Duramen, Prometheus and VictoriaMetrics, and
// sends each query to every server. Result caches are disabled, except in the refresh workload. The
// command fails if Duramen and Prometheus return different results.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/test/e2e/client"
)

// benchmark provides the data and the measurements of a workload.
type benchmark interface {
	// describe returns the size of the data.
	describe() string
	// load sends the samples that the server does not have yet.
	load(ctx context.Context, s *server) error
	// warmUp prepares the loaded servers for the measurement.
	warmUp(ctx context.Context, servers []*server) error
	// measure runs the queries and prints a table of their costs.
	measure(ctx context.Context, servers []*server, rounds int) error
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "queries:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	f := flag.NewFlagSet("queries", flag.ContinueOnError)
	workloadName := f.String("workload", "dashboards",
		"Workload to run. dashboards: queries over six hours. refresh: repeated refreshes of a dashboard over one "+
			"day. everything: counts and listings of one million series. years: queries over one year.")
	serverList := f.String("servers", "",
		"Comma-separated servers to query, in order. Valid values: duramen, three-queriers, three-zones, "+
			"prometheus, victoria-metrics. An entry may specify a binary and arguments, as in "+
			"'duramen=/path/to/binary -some.flag=1'. The years workload accepts only the names duramen, raw "+
			"(Duramen without rollups), prometheus and victoria-metrics.")
	rounds := f.Int("rounds", 3, "Number of times that each query is measured.")
	native := f.Bool("native-histograms", false, "Use native histograms in the dashboards workload.")
	series := f.Int("series", 0, "Number of active series. If 0, the default of the workload is used. "+
		"It does not apply to the dashboards workload.")
	dir := f.String("dir", "",
		"Data directory. It is kept, so that the next run can skip loading. If empty, a temporary directory is used.")
	profile := f.Bool("profile", false,
		"Write a CPU profile of the first 30 seconds of each server to the working directory.")
	var long years
	long.registerFlags(f)
	if err := f.Parse(args); err != nil {
		return err
	}

	selected, ok := workloads[*workloadName]
	if !ok {
		return fmt.Errorf("invalid -workload value %q: must be dashboards, refresh, everything or years", *workloadName)
	}
	if *rounds < 1 {
		return fmt.Errorf("invalid -rounds value %d: must be at least 1", *rounds)
	}
	byClass := *workloadName == "dashboards"
	if byClass && *series != 0 {
		return errors.New("-series does not apply to the dashboards workload")
	}
	if !byClass && *native {
		return errors.New("-native-histograms applies only to the dashboards workload")
	}
	if *workloadName == "years" && (*series != 0 || *profile) {
		return errors.New("-series and -profile do not apply to the years workload")
	}
	selected.series = cmp.Or(*series, selected.series)
	selected.servers = cmp.Or(*serverList, selected.servers)

	if *dir == "" {
		temp, err := os.MkdirTemp("", "duramen-bench-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(temp)
		*dir = temp
	}
	top, err := filepath.Abs(*dir) // Each server runs in its own working directory.
	if err != nil {
		return err
	}

	if *workloadName == "years" {
		long.dir, long.servers, long.rounds = top, strings.Split(selected.servers, ","), *rounds
		return long.run(ctx)
	}

	var b benchmark
	if byClass {
		b, err = newClassBenchmark(top, *native)
	} else {
		m := &measurement{workload: selected, file: filepath.Join(top, "load.json")}
		b, err = m, m.prepare()
	}
	if err != nil {
		return err
	}
	fmt.Printf("%s, %d CPUs, %s\n\n", b.describe(), runtime.NumCPU(), runtime.Version())

	var servers []*server
	defer func() { stopAll(servers) }()
	kindCount := map[string]int{} // number of servers of each kind
	for text := range strings.SplitSeq(selected.servers, ",") {
		command, flags, _ := strings.Cut(text, " ")
		kind, binary, _ := strings.Cut(command, "=")
		name := kind
		if kindCount[kind]++; kindCount[kind] > 1 {
			name += fmt.Sprintf("-%d", kindCount[kind])
		}
		if byClass && kind == "duramen" {
			if err := backdateNode(filepath.Join(top, name)); err != nil {
				return err
			}
		}
		s, err := start(ctx, kind, binary, filepath.Join(top, name), selected.refreshed, strings.Fields(flags)...)
		if kind == "victoria-metrics" && errors.Is(err, fs.ErrNotExist) {
			fmt.Printf("skipping %s: %v\n\n", text, err)
			continue
		}
		if err != nil {
			return fmt.Errorf("%s: %w", text, err)
		}
		servers = append(servers, s)
		if err := b.load(ctx, s); err != nil {
			return fmt.Errorf("load %s: %w", text, err)
		}
	}
	if len(servers) == 0 {
		return errors.New("no servers to query")
	}

	if err := b.warmUp(ctx, servers); err != nil {
		return err
	}

	var profiles errgroup.Group
	for _, s := range servers {
		for _, p := range s.processes {
			if err := p.ResetPeakMemory(); err != nil {
				return err
			}
			if *profile {
				profiles.Go(func() error {
					a, err := client.Prometheus(p.URL).Get(ctx, "/debug/pprof/profile?seconds=30")
					return errors.Join(err, os.WriteFile(p.Name+".pprof", []byte(a.Body), 0o644))
				})
			}
		}
	}

	if err := errors.Join(b.measure(ctx, servers, *rounds), profiles.Wait()); err != nil {
		return err
	}
	return reportMemory(servers)
}
