// Command interfaces measures the CPU time of each interface that users call, on small and large
// inputs. It compares Duramen with the cheaper of Prometheus and VictoriaMetrics, and prints a
// Markdown table with the worst ratio first. It needs Linux.
//
// # Method
//
// The servers get the same requests on one connection, in short alternating turns, so that other
// load on the machine affects all servers alike. A figure is the CPU time of the whole process.
// Ratios still vary by up to 30% between runs. A peer is left out if it lacks the interface. The
// flag -seed determines label values and sample values, and varies series counts by about 5%.
//
// Result caches and self-monitoring are off, and Prometheus stores exemplars. No peer syncs each
// write, so Duramen runs with ingester.wal_sync: interval. Write rows have another column for the
// default, which syncs each write. All other settings are the defaults.
//
// A run fails if a request fails, if written series are missing, or if a response has an
// implausible length. The benchmark does not compare values.
//
// # Rows
//
//   - Writes go to new servers. The series exist before the measurement, except in the rows for new
//     series. Rows with churn replace 10% of the series in each scrape. OTLP and Influx use gzip. No
//     peer has OTLP over gRPC, so the peers get the same points over HTTP. The figure of
//     VictoriaMetrics includes a flush, but not its later merges.
//   - Reads cover 2 hours of about 17,300 series. A small row selects 5 pods, and a large row all of
//     about 500 pods. The same request is repeated, so caches are warm. Native histogram queries use
//     separate servers with about 2,000 series.
//   - The rows "bucket", "S3" and "packed" flush Duramen, and restart it with an empty data
//     directory. The peers read their local storage. "S3" and "packed" use samples that are 2 days
//     old. The CPU time of the S3 server is not counted. With "no disk cache", each query fetches
//     its chunks from S3.
//   - Rules run in Duramen and Prometheus at the same time. The figure includes writing the results.
//   - The rows "cluster" compare the sum of 3 nodes in 3 zones with a single Duramen node. They are
//     not part of the geometric mean. "during writes" sends a write to the selected series together
//     with each query, and subtracts the CPU time of as many writes without queries.
//   - The rows "duramenctl" measure the whole command. The peer of "import" is promtool, which
//     creates blocks from the same samples in OpenMetrics format. The other commands have no peer.
//
// To add a row, extend writeCases, readCases or commandCases.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"syscall"

	"github.com/duramendb/duramen/test/e2e/process"
)

// bench holds the options and the state of one run.
type bench struct {
	only   *regexp.Regexp
	inputs inputs
	// prebuilt, before and profiles are the absolute paths from the flags, or empty.
	prebuilt, before, profiles string
	// binary is the Duramen binary. Without prebuilt, it is empty until a row needs it.
	binary string
	// dir is the parent of all temporary directories.
	dir string

	// servers and s3 are the running servers, which stopAll stops.
	servers []*server
	s3      *process.Process
	results []result
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "interfaces:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	b, err := parseFlags(args)
	if err != nil {
		return err
	}
	if b.dir, err = os.MkdirTemp("", "duramen-bench-"); err != nil {
		return err
	}
	defer os.RemoveAll(b.dir)

	// After an error, the table still shows the finished rows.
	err = b.runRows(ctx)
	if len(b.results) > 0 {
		fmt.Printf("%d CPUs, %s, seed %d\n\n%s\n%s", runtime.NumCPU(), runtime.Version(), b.inputs.seed,
			formatTable(b.results), formatSummary(b.results))
	} else if err == nil {
		err = fmt.Errorf("no row matches -only=%q", b.only)
	}
	return err
}

func parseFlags(args []string) (*bench, error) {
	b := &bench{}
	f := flag.NewFlagSet("interfaces", flag.ContinueOnError)
	only := f.String("only", "", "Regular expression for the names of the rows to run. The default is all rows.")
	seed := f.Uint64("seed", 1, "Seed of the label values, the sample values and the series counts.")
	pathFlag := func(path *string, name, usage string) {
		f.Func(name, usage, func(value string) (err error) {
			if value != "" {
				*path, err = filepath.Abs(value)
			}
			return err
		})
	}
	pathFlag(&b.prebuilt, "duramen",
		"`Path` of a Duramen binary to use instead of building one. A duramenctl beside it is also used.")
	pathFlag(&b.before, "before",
		"`Path` of another Duramen binary, for an extra column. A duramenctl beside it is also measured.")
	pathFlag(&b.profiles, "profiles",
		"`Directory` for CPU profiles of the Duramen server in each row. Profiling inflates Duramen's figures.")
	if err := f.Parse(args); err != nil {
		return nil, err
	}
	if f.NArg() > 0 {
		return nil, fmt.Errorf("unexpected argument %q", f.Arg(0))
	}

	var err error
	if b.only, err = regexp.Compile(*only); err != nil {
		return nil, fmt.Errorf("parse -only: %w", err)
	}
	b.inputs = newInputs(*seed)
	b.binary = b.prebuilt
	return b, nil
}

// runRows runs the selected rows. Each group starts its servers only if it has a selected row.
func (b *bench) runRows(ctx context.Context) error {
	for _, group := range []func(context.Context) error{
		b.runWrites, b.runRecentReads, b.runHistogramReads, b.runS3Reads, b.runUncachedS3Reads, b.runPackedReads,
		b.runClusterReads, b.runCommands,
	} {
		if err := errors.Join(group(ctx), b.stopAll()); err != nil {
			return err
		}
	}
	return nil
}

func (b *bench) tempDir() (string, error) { return os.MkdirTemp(b.dir, "") }
