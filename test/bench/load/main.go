// Command load measures Duramen beside VictoriaMetrics under production load: series churn, a cardinality spike, a
// backlog, thousands of tenants, a million series, and one huge request. Each scenario starts each server on loopback
// with an empty directory. The result is one table, with a row for each figure.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"syscall"
)

// sizes holds the flags that scale the scenarios.
type sizes struct {
	series, largeSeries, spikeSeries, tenants, requestMiB int
	churn                                                 float64
}

// scenario measures one server, which it must start.
type scenario struct {
	name string
	run  func(context.Context, *server, sizes) error
}

var scenarios = []scenario{
	{"churn", measureChurn},
	{"limit", measureChurnAtLimit},
	{"spike", measureSpike},
	{"overlap", measureOverlap},
	{"tenants", measureTenants},
	{"large", measureLargeTenant},
	{"request", measureRequest},
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "load:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	var all []string
	for _, s := range scenarios {
		all = append(all, s.name)
	}
	var size sizes
	f := flag.NewFlagSet("load", flag.ContinueOnError)
	servers := f.String("servers", "duramen,victoria-metrics",
		"Comma-separated servers: duramen, victoria-metrics, or the path of another Duramen binary.")
	selected := f.String("scenarios", strings.Join(all, ","), "Comma-separated scenarios.")
	f.IntVar(&size.series, "series", 100_000, "Active series of the scenarios churn, limit and overlap.")
	f.Float64Var(&size.churn, "churn", 2, "Fraction of the series that is replaced per hour.")
	f.IntVar(&size.spikeSeries, "spike-series", 900_000, "Series of the spike.")
	f.IntVar(&size.tenants, "tenants", 4800, "Number of tenants with 100 series each.")
	f.IntVar(&size.largeSeries, "large-series", 1_050_000, "Series of the large tenant.")
	f.IntVar(&size.requestMiB, "request-mib", 98, "Size of the huge request after decompression.")
	if err := f.Parse(args); err != nil {
		return err
	}

	names := strings.Split(*servers, ",")
	fmt.Printf("%d CPUs, %s\n\n| figure | %s |\n|---%s|\n", runtime.NumCPU(), runtime.Version(),
		strings.Join(names, " | "), strings.Repeat("|---", len(names)))
	for name := range strings.SplitSeq(*selected, ",") {
		n := slices.Index(all, name)
		if n < 0 {
			return fmt.Errorf("unknown scenario %q: must be one of %v", name, all)
		}
		if err := scenarios[n].compare(ctx, names, size); err != nil {
			return err
		}
	}
	return nil
}

// compare runs the scenario for each server in turn, and prints its rows.
func (sc scenario) compare(ctx context.Context, names []string, size sizes) error {
	var figures []string
	values := map[string][]string{}
	for n, name := range names {
		s := &server{name: name, report: func(figure, format string, args ...any) {
			if values[figure] == nil {
				figures, values[figure] = append(figures, figure), make([]string, len(names))
			}
			values[figure][n] = fmt.Sprintf(format, args...)
		}}
		if err := errors.Join(sc.run(ctx, s, size), s.close()); err != nil {
			return fmt.Errorf("scenario %s, server %s: %w", sc.name, name, err)
		}
	}
	for _, figure := range figures {
		fmt.Printf("| %s | %s |\n", figure, strings.Join(values[figure], " | "))
	}
	return nil
}
