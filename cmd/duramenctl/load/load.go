// Package load implements the "duramenctl load" and "duramenctl verify" commands, which Command and
// VerifyCommand return. The load command sends a run, a deterministic set of synthetic samples, by
// remote write. The verify command reads the samples back and compares them with the run. It is
// read-only and does not rely on the server's own metrics. Packages loadgen and loadverify do the
// sending and the comparing.
package load

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadgen"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/procstat"
	"github.com/duramendb/duramen/cmd/duramenctl/load/writeclient"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/unitfmt"
	"github.com/duramendb/duramen/internal/version"
)

// loadFlags holds the flags of "duramenctl load".
type loadFlags struct {
	server   cli.Server
	pushPath string
	run      runFlags
	send     loadgen.Config
	timeout  time.Duration
	ledger   string
	resume   bool
	pid      int
}

func (s *loadFlags) registerFlags(f *flag.FlagSet) {
	s.server.NoDefaultContext = true // Synthetic series must not reach a production server by default.
	s.server.RegisterFlags(f)
	s.run.register(f)
	f.StringVar(&s.pushPath, "push-path", "/api/v1/push",
		"Path of the remote write endpoint. Use /api/v1/write for Prometheus.")
	f.IntVar(&s.send.Connections, "connections", 4,
		"Number of concurrent requests. Each series always uses the same connection, so that its\nsamples "+
			"arrive in order.")
	f.Float64Var(&s.send.Rate, "rate", 0,
		"Target rate in samples per second. 0 means no limit. After a stall, the command sends\nfaster until it "+
			"has caught up.")
	f.IntVar(&s.send.Attempts, "attempts", 0,
		"Maximum number of attempts per request. 0 means no limit. Retries are safe.")
	duration.Var(f, &s.send.Spread, "spread", 10*time.Minute,
		"Maximum difference between the sample timestamps sent by the fastest and the slowest connection.")
	duration.Var(f, &s.timeout, "timeout", time.Minute, "Timeout of a single request.")
	f.StringVar(&s.ledger, "ledger", "",
		"File in which to record the outcome of each request, for \"duramenctl verify\". The file\nmust not exist, "+
			"unless -resume is set.")
	f.BoolVar(&s.resume, "resume", false, "Resume the interrupted load run that is recorded in the -ledger file.")
	f.IntVar(&s.pid, "pid", 0,
		"Process ID of the Duramen server under test. If set, the command reports the server's CPU and memory usage.")
}

// Command returns the "load" command.
func Command() cli.Command {
	var s loadFlags
	return cli.Command{
		Name:    "load",
		Args:    "[flags]",
		Summary: "send synthetic series by remote write and measure throughput and latency",
		Long: `Generates series that resemble those of a Kubernetes cluster. The flags determine every sample, so
"duramenctl verify" can check the stored data later. Requests are retried after a 5xx or 429
response and after a connection error.

Exit code 1 means that the run stopped early or that the server never responded. For example, the
run stops on Ctrl-C, or on a response such as 401 or 404. Use -resume to continue it.
Exit code 3 means that some samples were rejected, or were dropped after -attempts attempts.`,
		Example: `duramenctl load -series=100000 -from=-2h -ledger=run.ledger -pid=$(pidof duramen)
duramenctl load -resume -ledger=run.ledger
duramenctl load -from=now -to=+1h -series=50000            # send samples in real time`,
		Flags:  s.registerFlags,
		NoArgs: true,
		Run: func(ctx context.Context, env cli.Env, _ []string) error {
			return s.execute(ctx, env, time.Now())
		},
	}
}

func (s *loadFlags) execute(ctx context.Context, env cli.Env, now time.Time) error {
	if err := s.server.Validate(); err != nil {
		return err
	}
	if err := s.send.Validate(); err != nil {
		return cli.Usagef("%w", err)
	}

	var before procstat.Usage
	if s.pid != 0 {
		var err error
		if before, err = procstat.Read(s.pid); err != nil {
			return cli.Usagef("-pid: %w", err)
		}
	}

	journal, ledger, cfg, err := s.open(now)
	if err != nil {
		return err
	}
	var report loadgen.Report
	plan, err := loadplan.New(cfg)
	if err == nil {
		fmt.Fprintln(env.Stdout, describe(plan))
		report, err = s.sendPlan(ctx, env, plan, journal, ledger)
	}

	if journal != nil {
		if err == nil {
			journal.Settle()
		}
		err = cmp.Or(err, journal.Close())
	}
	if report.Requests > 0 {
		s.printReport(env, &report, before)
	}

	switch {
	case errors.Is(err, context.Canceled) && s.ledger != "":
		return fmt.Errorf("run interrupted; continue it with -resume -ledger=%s: %w", s.ledger, err)
	case err != nil:
		return err
	case report.Requests > 0 && report.Statuses[0] > 0 && len(report.Statuses) == 1:
		return fmt.Errorf("%s did not respond to any of %d requests; check that the server is running",
			s.server.URL, report.Requests)
	}

	args := "-ledger=" + s.ledger
	if s.ledger == "" {
		args = s.run.args(cfg)
	}
	// A distributor without the querier role cannot serve the verification.
	res, err := s.server.Request(ctx, "/api/v1/status/buildinfo", nil)
	if err == nil && res.Status == http.StatusNotFound {
		args = "-url=QUERIER_URL " + args
	} else if s.server.URL != cli.DefaultURL {
		args = "-url=" + s.server.URL + " " + args
	}
	fmt.Fprintf(env.Stdout, "to verify the stored samples, run:\n  duramenctl verify %s\n", args)
	if report.Rejected+report.Unknown > 0 {
		return cli.CheckFailed(fmt.Errorf("%d samples were rejected and %d were dropped after failed attempts "+
			"to send them", report.Rejected, report.Unknown))
	}
	return nil
}

// open returns the configuration of a load test. If the -ledger flag names a file, open also
// returns a Journal that writes the outcome of each request to that file.
//
// The returned Ledger is nil unless -resume is set. It holds the outcomes that were recorded before
// the test was resumed.
func (s *loadFlags) open(now time.Time) (j *loadledger.Journal, l *loadledger.Ledger, cfg loadplan.Config, err error) {
	if s.resume {
		if s.ledger == "" {
			return nil, nil, cfg, cli.Usagef("-resume requires -ledger")
		}
		if given, _ := s.run.given(); len(given) > 0 {
			return nil, nil, cfg, cli.Usagef("%s cannot be used with -resume, which reuses the settings saved in the "+
				"-ledger file", strings.Join(given, ", "))
		}
		if j, l, err = loadledger.Resume(s.ledger); err == nil {
			cfg = l.Config()
		}
		return j, l, cfg, err
	}

	cfg, err = s.run.config(s.server.Tenant, now)
	if err != nil || s.ledger == "" {
		return nil, nil, cfg, err
	}
	j, err = loadledger.Create(s.ledger, cfg)
	if errors.Is(err, os.ErrExist) {
		err = cli.Usagef("%w: use -resume to continue that run, or choose another file", err)
	}
	return j, nil, cfg, err
}

// errorPrintInterval is the minimum time between two printed errors of failed requests.
const errorPrintInterval = 5 * time.Second

// sendPlan sends the remote-write requests of a load test and prints the progress. If journal is
// not nil, the outcome of each request is written to it. To resume an interrupted test, pass the
// outcomes of the earlier run in the ledger argument.
func (s *loadFlags) sendPlan(
	ctx context.Context, env cli.Env, plan *loadplan.Plan, journal *loadledger.Journal, ledger *loadledger.Ledger,
) (loadgen.Report, error) {
	transport, err := s.server.Transport(&http.Transport{
		MaxIdleConnsPerHost: s.send.Connections, Proxy: http.ProxyFromEnvironment,
	})
	if err != nil {
		return loadgen.Report{}, err
	}
	client := &http.Client{Timeout: s.timeout, Transport: transport}
	defer client.CloseIdleConnections()

	to := make([]loadgen.Pusher, len(plan.Tenants()))
	for i, tenant := range plan.Tenants() {
		to[i] = &writeclient.Client{
			URL:       s.server.URL + s.pushPath,
			Tenant:    tenant,
			UserAgent: "duramenctl/" + version.Read().Version,
			HTTP:      client,
		}
	}

	progress := cli.NewProgress(env, "send", plan.Samples(), "samples")
	defer progress.Done()
	progress.Add(samplesAlreadySent(plan, ledger))
	sometimes := rate.Sometimes{Interval: errorPrintInterval}
	options := loadgen.Options{
		Ledger: ledger, OnSamples: func(n int) { progress.Add(int64(n)) },
		OnError: func(text string) {
			sometimes.Do(func() {
				progress.Clear()
				fmt.Fprintln(env.Stderr, text)
			})
		},
	}
	if journal != nil {
		options.Recorder = journal
	}

	sender, err := loadgen.New(s.send, plan, to, options)
	if err != nil {
		return loadgen.Report{}, err
	}
	return sender.Run(ctx)
}

// samplesAlreadySent returns the number of samples that an interrupted load test has already sent,
// according to its progress file (the ledger). The resumed test skips these samples.
func samplesAlreadySent(plan *loadplan.Plan, ledger *loadledger.Ledger) int64 {
	if ledger == nil {
		return 0
	}
	samples := int64(0)
	for tenant := range plan.Tenants() {
		for chunk := range plan.Chunks() {
			for scrape := range ledger.Next(tenant, chunk) {
				from, to := plan.Span(chunk, scrape)
				samples += int64(to - from)
			}
		}
	}
	return samples
}

// printReport prints the results of the load run. If -pid is set, it also prints the server's
// memory usage and the CPU time that the server used during the run. The "before" argument is the
// server's resource usage at the start of the run.
func (s *loadFlags) printReport(env cli.Env, r *loadgen.Report, before procstat.Usage) {
	out := env.Stdout
	fmt.Fprintf(out, "samples    %d acknowledged, %d rejected, %d unknown\n", r.Acknowledged, r.Rejected, r.Unknown)
	fmt.Fprintf(out, "took       %s, %s samples/s\n",
		r.Took.Round(time.Millisecond), unitfmt.Count(int64(r.PerSecond())))
	fmt.Fprintf(out, "requests   %d, %d retries", r.Requests, r.Retries)
	for _, status := range slices.Sorted(maps.Keys(r.Statuses)) {
		name := fmt.Sprint("status ", status)
		if status == 0 {
			name = "no response"
		}
		fmt.Fprintf(out, "; %d with %s", r.Statuses[status], name)
	}
	ms := func(q float64) float64 { return float64(r.Latency.Quantile(q)) / 1e6 }
	fmt.Fprintf(out, "\nlatency    p50 %.1f ms, p90 %.1f ms, p99 %.1f ms, max %.1f ms\n",
		ms(0.5), ms(0.9), ms(0.99), ms(1))
	if s.pid != 0 {
		if used, err := procstat.Read(s.pid); err != nil {
			fmt.Fprintf(env.Stderr, "failed to read the resource usage of process %d: %v\n", s.pid, err)
		} else {
			cpu := used.CPU - before.CPU
			fmt.Fprintf(out, "process    CPU %s (%.2f µs/sample), RSS %s, peak RSS %s\n", cpu.Round(time.Millisecond),
				float64(cpu)/1e3/float64(max(1, r.Acknowledged)), unitfmt.Bytes(used.RSS), unitfmt.Bytes(used.Peak))
		}
	}
	if r.FirstRejection != "" {
		fmt.Fprintf(out, "rejection  %s\n", r.FirstRejection)
	}
}
