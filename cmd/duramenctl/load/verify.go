package load

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/blocks"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadverify"
	"github.com/duramendb/duramen/internal/settings/duration"
)

// verifyFlags holds the flags of "duramenctl verify".
type verifyFlags struct {
	server cli.Server
	prefix string
	run    runFlags
	ledger string
	via    string
	read   loadverify.Config
	show   int
	blocks blocks.CheckOptions
}

func (s *verifyFlags) registerFlags(f *flag.FlagSet) {
	s.server.NoDefaultContext = true // The default must match "duramenctl load".
	s.server.RegisterFlags(f)
	s.run.register(f)
	f.StringVar(&s.prefix, "prefix", "/prometheus",
		"Path prefix of the query API, before /api/v1/. Use an empty prefix for Prometheus.")
	f.StringVar(&s.ledger, "ledger", "",
		"File in which \"duramenctl load\" recorded the outcome of each request. Without it,\npass the same flags as "+
			"for \"duramenctl load\", with absolute times. All generated samples\nare then expected to exist.")
	f.StringVar(&s.via, "via", "both",
		`API used to read the samples back: "query", "remote-read" or "both".`)
	f.IntVar(&s.read.Connections, "connections", 2, "Number of concurrent read requests.")
	f.IntVar(&s.read.PerQuery, "samples-per-query", 200_000,
		"Approximate number of samples per read request. Limits memory use in client and server.")
	duration.Var(f, &s.read.Margin, "margin", time.Hour,
		"Extra time range to search for unexpected samples, before and after the generated samples.")
	f.IntVar(&s.show, "show", 20,
		"Maximum number of sample mismatches to print, or of errors per block if the TENANT\nargument is given.")
	s.blocks.RegisterFlags(f)
	f.BoolVar(&s.blocks.Shallow, "shallow", false,
		"Check only that the tenant's block list, meta.json files and object sizes agree. Do not read\nthe index and "+
			"chunks. Applies only if the TENANT argument is given.")
}

// VerifyCommand returns the "verify" command, which checks either the samples of a load run or the
// blocks of a tenant.
func VerifyCommand() cli.Command {
	var s verifyFlags
	return cli.Command{
		Name:    "verify",
		Args:    "[flags] [TENANT]",
		Summary: "verify the blocks of a tenant, or the samples of a load run",
		Long: `With TENANT and a bucket, checks all blocks of the tenant, like "duramenctl blocks check". Also
checks that blocks missing from the tenant's block list contain only samples that are in a listed
block or were deleted on purpose.

Without TENANT, reads the samples of a "duramenctl load" run back from the server and compares them
with the samples that were sent:
  - An acknowledged sample must be stored exactly once, with exactly the same value.
  - A sample that was rejected, or whose outcome is unknown, may be stored at most once.
  - No other sample may have the run's load_run label.
The check fails if no sample was acknowledged.`,
		Example: `duramenctl verify -bucket=./data/bucket -shallow team-a
duramenctl verify -ledger=run.ledger -via=remote-read -show=100
duramenctl verify -seed=1 -series=10000 -from=2026-07-30T11:50:00Z -to=2026-07-30T12:00:00Z`,
		Flags: s.registerFlags,
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			switch {
			case len(args) > 1:
				return cli.Usagef("expected at most one tenant ID as argument")
			case len(args) == 1 && s.ledger != "":
				return cli.Usagef(
					"-ledger cannot be combined with a tenant argument: verify either the samples of a load test " +
						"(-ledger) or a tenant's blocks")
			case len(args) == 1:
				s.blocks.Show = s.show
				return s.blocks.Verify(ctx, env, args[0], time.Now())
			case s.blocks.HasBucket():
				return cli.Usagef("-bucket and -config require a tenant ID as argument")
			}
			return s.verifyRun(ctx, env, time.Now())
		},
	}
}

func (s *verifyFlags) verifyRun(ctx context.Context, env cli.Env, now time.Time) error {
	if err := s.server.Validate(); err != nil {
		return err
	}
	s.read.Methods = []string{s.via}
	if s.via == "both" {
		s.read.Methods = []string{loadverify.Query, loadverify.RemoteRead}
	}
	if err := s.read.Validate(); err != nil {
		return cli.Usagef("%w", err)
	}

	cfg, outcomes, err := s.open(env, now)
	if err != nil {
		return err
	}
	plan, err := loadplan.New(cfg)
	if err != nil {
		return err
	}
	fmt.Fprintln(env.Stdout, describe(plan))

	server := loadverify.NewServer(s.server.URL + s.prefix)
	if server.HTTP.Transport, err = s.server.Transport(loadverify.Transport()); err != nil {
		return err
	}
	defer server.Close()
	verifier, err := loadverify.New(s.read, plan, outcomes, server)
	if err != nil {
		return err
	}

	progress := cli.NewProgress(env, "verify", plan.Samples()*int64(len(s.read.Methods)), "samples")
	verifier.OnSamples = func(n int) { progress.Add(int64(n)) }
	report, err := verifier.Run(ctx)
	progress.Done()

	if writeErr := s.printReport(env, report); err == nil {
		err = writeErr
	}
	if err != nil {
		return fmt.Errorf("verification incomplete: %w", err)
	}
	if !report.OK() {
		return cli.CheckFailed(verdict(report))
	}
	for _, t := range report.Methods {
		if t.Found[loadledger.Acknowledged] == 0 {
			return cli.CheckFailed(errors.New("nothing was verified, because the server has acknowledged no sample " +
				"of the run; check the output of \"duramenctl load\""))
		}
	}
	fmt.Fprintln(env.Stdout,
		"OK: all acknowledged samples are stored exactly once and unchanged, and no unexpected samples were found")
	return nil
}

// verdict returns the error with which a failed verification ends. The error states whether written
// samples are missing or wrong, whether the server returned unexpected samples, or both.
func verdict(r *loadverify.Report) error {
	lacks, all := int64(0), int64(0)
	for _, t := range r.Methods {
		lacks += t.Differences[loadverify.Missing] + t.Count(loadverify.WrongValue, loadledger.Acknowledged)
		for _, n := range t.Differences {
			all += n
		}
	}
	switch lacks {
	case all:
		return errors.New("acknowledged samples are missing or have wrong values")
	case 0:
		return errors.New("the server returned unexpected samples")
	default:
		return errors.New(
			"acknowledged samples are missing or have wrong values, and the server returned unexpected samples")
	}
}

// open returns the configuration of the load test to verify, and the outcome of each of its write
// requests. Both are read from the file named by the -ledger flag. Without that flag, all write
// requests are assumed to have succeeded.
func (s *verifyFlags) open(env cli.Env, now time.Time) (loadplan.Config, loadverify.Outcomes, error) {
	if s.ledger == "" {
		cfg, err := s.run.config(s.server.Tenant, now)
		return cfg, loadverify.AllAcknowledged{}, err
	}
	if given, _ := s.run.given(); len(given) > 0 {
		return loadplan.Config{}, nil, cli.Usagef("%s cannot be used with -ledger, because that file already defines "+
			"the samples to verify", strings.Join(given, ", "))
	}
	ledger, err := loadledger.Read(s.ledger)
	if err != nil {
		return loadplan.Config{}, nil, err
	}
	if !ledger.Closed() {
		fmt.Fprintln(env.Stderr, "warning: the -ledger file was not closed, so the load command is still running or "+
			"was killed; the outcome of its last write requests is unknown")
	}
	return ledger.Config(), ledger, nil
}

// printReport prints a table of sample counts, followed by the server's warnings and the first
// differences.
func (s *verifyFlags) printReport(env cli.Env, r *loadverify.Report) error {
	table := cli.NewText(env.Stdout)
	table.Row("API", "OUTCOME", "SENT", "FOUND", "MISSING", "WRONG", "DUPLICATE", "UNEXPECTED")
	hidden := int64(0)
	for _, method := range s.read.Methods {
		t := r.Methods[method]
		hidden += t.Hidden
		known := func(outcomes ...loadledger.Outcome) (expected, found int64) {
			for _, f := range outcomes {
				expected, found = expected+t.Expected[f], found+t.Found[f]
			}
			return expected, found
		}
		expected, found := known(loadledger.Acknowledged)
		table.Row(method, "acknowledged", expected, found, t.Count(loadverify.Missing, loadledger.Acknowledged),
			t.Count(loadverify.WrongValue, loadledger.Acknowledged), t.Count(loadverify.Duplicate,
				loadledger.Acknowledged), "")
		expected, found = known(loadledger.Rejected, loadledger.Unknown)
		table.Row("", "rejected or unknown", expected, found, "", t.Count(loadverify.WrongValue, loadledger.Rejected,
			loadledger.Unknown), t.Count(loadverify.Duplicate, loadledger.Rejected, loadledger.Unknown), "")
		table.Row("", "never sent", "", "", "", "", t.Count(loadverify.Duplicate, loadledger.NeverSent),
			t.Count(loadverify.Unexpected, loadledger.NeverSent))
	}
	if err := table.Flush(); err != nil {
		return err
	}

	if hidden > 0 {
		fmt.Fprintf(env.Stdout, "%d acknowledged stale markers are not visible to queries\n", hidden)
	}
	for _, method := range s.read.Methods {
		if n := r.Methods[method].Differences[loadverify.OutOfOrder]; n > 0 {
			fmt.Fprintf(env.Stdout, "%d series were returned out of order by %s\n", n, method)
		}
	}
	for _, w := range r.Warnings {
		fmt.Fprintf(env.Stdout, "server warning: %s\n", w)
	}

	for _, d := range r.First[:min(len(r.First), max(0, s.show))] {
		when := "whole series"
		if d.T != 0 {
			when = fmt.Sprintf("at %s (%d)", time.UnixMilli(d.T).UTC().Format("2006-01-02T15:04:05.000Z07:00"), d.T)
		}
		fmt.Fprintf(env.Stdout, "%s, %s, via %s, tenant %q\n  series   %s\n  %s\n  expected %s\n  found    %s\n",
			d.Kind, d.Outcome, d.Method, d.Tenant, d.Series, when, cmp.Or(d.Expected, "nothing"),
			cmp.Or(d.Found, "nothing"))
	}
	fmt.Fprintf(env.Stdout, "took %s\n", r.Took.Round(time.Millisecond))
	return nil
}
