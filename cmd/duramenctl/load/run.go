package load

import (
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/cmd/duramenctl/load/writeclient"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/unitfmt"
	"github.com/duramendb/duramen/tenant"
)

// runFlags holds the flags that define a load run, a deterministic set of synthetic samples. The
// load and verify commands share these flags.
type runFlags struct {
	set      *flag.FlagSet
	cfg      loadplan.Config // only the fields that map directly to a flag
	tenants  int
	from, to string
	samples  int64
	protocol string
}

// runFlagNames lists the flags that define the synthetic samples of a load test. These flags must
// not be set if the definition comes from the ledger, a file that records an earlier test.
var runFlagNames = []string{
	"tenant", "tenants", "seed", "series", "from", "to", "interval", "samples", "histograms", "churn",
	"samples-per-request", "protocol",
}

func (r *runFlags) register(f *flag.FlagSet) {
	r.set = f
	f.Uint64Var(&r.cfg.Seed, "seed", 1, "Seed for the generated label values and sample values.")
	f.IntVar(&r.tenants, "tenants", 1, "Number of tenants to simulate. If more than 1, the tenant IDs are NAME-0, "+
		"NAME-1 and so on,\nwhere NAME is the value of -tenant, or \"load\" by default.")
	f.IntVar(&r.cfg.Series, "series", 10_000, "Number of active series per tenant. Must be a multiple of "+
		strconv.Itoa(seriesgen.SeriesPerPod)+", the number of series per pod.")
	f.StringVar(&r.from, "from", "-10m",
		"Start time of the run, such as -1h, now, 2026-07-30T12:00:00Z or a Unix timestamp in seconds.")
	f.StringVar(&r.to, "to", "now",
		"End time of the run (exclusive), in the same format as -from. Samples in the future, such\nas with -to=+1h, "+
			"are sent in real time.")
	duration.Var(f, &r.cfg.Interval, "interval", 15*time.Second,
		"Scrape interval: the time between two samples of a series.")
	f.Int64Var(&r.samples, "samples", 0,
		"Minimum total number of samples to send, across all tenants. It determines the start time,\nso it cannot be "+
			"combined with -from.")
	f.BoolVar(&r.cfg.Histograms, "histograms", true, "Generate 4 of the "+strconv.Itoa(seriesgen.SeriesPerPod)+
		" series of each pod as native histograms: with integer and float\ncounts, and with exponential and "+
		"custom buckets.")
	f.Float64Var(&r.cfg.Churn, "churn", 0,
		"Fraction of the simulated pods that are replaced by new ones (with new series) in each simulated hour, "+
			"such as 0.3.")
	f.IntVar(&r.cfg.PerRequest, "samples-per-request", 2000, "Number of samples per request.")
	f.StringVar(&r.protocol, "protocol", "both", "Remote write version: 1, 2, or both to alternate between them.")
}

// given returns the load generation flags that the user set on the command line. The first result
// lists them in the form "-name", and the second in the form "-name=value".
func (r *runFlags) given() (names, args []string) {
	r.set.Visit(func(f *flag.Flag) {
		if slices.Contains(runFlagNames, f.Name) {
			names, args = append(names, "-"+f.Name), append(args, "-"+f.Name+"="+f.Value.String())
		}
	})
	return names, args
}

// config returns the validated configuration of the load run that the flags describe. tenantID is
// the value of the -tenant flag.
func (r *runFlags) config(tenantID string, now time.Time) (loadplan.Config, error) {
	cfg := r.cfg
	cfg.Tenants = []string{tenantID}
	if r.tenants != 1 {
		cfg.Tenants = nil
		if tenantID == "" {
			tenantID = "load"
		}
		for i := range r.tenants {
			cfg.Tenants = append(cfg.Tenants, fmt.Sprintf("%s-%d", tenantID, i))
		}
	}

	cfg.Protocols = map[string][]writeclient.Version{
		"1": {writeclient.V1}, "2": {writeclient.V2}, "both": {writeclient.V1, writeclient.V2},
	}[r.protocol]
	if cfg.Protocols == nil {
		return cfg, cli.Usagef("-protocol must be 1, 2 or both, got %q", r.protocol)
	}

	if err := r.setTimes(&cfg, now); err != nil {
		return cfg, err
	}
	if err := cfg.Validate(); err != nil {
		return cfg, cli.Usagef("%w", err)
	}
	for _, id := range cfg.Tenants {
		if err := tenant.ValidateID(id); err != nil && id != "" {
			return cfg, cli.Usagef("-tenant: %w", err)
		}
	}
	return cfg, nil
}

// setTimes sets the start time and the number of scrapes in cfg. It computes them from the -to flag
// and either the -from flag or the -samples flag.
func (r *runFlags) setTimes(cfg *loadplan.Config, now time.Time) error {
	to, err := cli.ParseTime(r.to, now)
	if err != nil {
		return cli.Usagef("-to: %w", err)
	}
	if cfg.Interval <= 0 {
		return cli.Usagef("-interval must be positive")
	}

	if r.samples != 0 {
		perScrape := int64(cfg.Series) * int64(len(cfg.Tenants))
		if names, _ := r.given(); slices.Contains(names, "-from") {
			return cli.Usagef("-from and -samples are mutually exclusive")
		}
		if r.samples < 0 || perScrape <= 0 || (r.samples-1)/perScrape >= int64(1<<62)/int64(cfg.Interval) {
			return cli.Usagef("-samples: %d is out of range for %d series: both numbers must be positive, and the "+
				"samples must span less than about 146 years", r.samples, perScrape)
		}
		cfg.Scrapes = int((r.samples-1)/perScrape + 1)
		cfg.Start = to.Add(-time.Duration(cfg.Scrapes) * cfg.Interval).UnixMilli()
		return nil
	}

	from, err := cli.ParseTime(r.from, now)
	if err != nil {
		return cli.Usagef("-from: %w", err)
	}
	cfg.Start = from.UnixMilli()
	cfg.Scrapes = int((to.UnixMilli() - cfg.Start) / max(1, cfg.Interval.Milliseconds()))
	if cfg.Scrapes < 1 {
		return cli.Usagef("the range from -from=%s to -to=%s must be at least one -interval (%s) long",
			r.from, r.to, cfg.Interval)
	}
	return nil
}

// args returns command-line flags that describe the same run as cfg. They use absolute times, so
// they stay valid later.
func (r *runFlags) args(cfg loadplan.Config) string {
	_, args := r.given()
	args = slices.DeleteFunc(args, func(arg string) bool {
		return strings.HasPrefix(arg, "-from=") || strings.HasPrefix(arg, "-to=") || strings.HasPrefix(arg, "-samples=")
	})
	return strings.Join(append(args, "-from="+formatTime(cfg.Start), "-to="+formatTime(endTime(cfg))), " ")
}

// endTime returns the time at which the load test ends (exclusive), in milliseconds since the Unix
// epoch.
func endTime(cfg loadplan.Config) int64 {
	return cfg.Start + int64(cfg.Scrapes)*cfg.Interval.Milliseconds()
}

// formatTime formats a millisecond timestamp so that it can be passed to the -from and -to flags
// without loss of precision.
func formatTime(ms int64) string {
	return model.Time(ms).Time().UTC().Format("2006-01-02T15:04:05.999Z07:00")
}

// describe returns a one-line summary of a load test: its numbers of tenants, series and samples,
// and its time range.
func describe(plan *loadplan.Plan) string {
	cfg := plan.Config()
	return fmt.Sprintf("run %s: %d tenants × %d series × %d scrapes = %s samples, %s to %s every %s",
		cfg.Run(), len(cfg.Tenants), cfg.Series, cfg.Scrapes, unitfmt.Count(plan.Samples()), formatTime(cfg.Start),
		formatTime(endTime(cfg)), cfg.Interval)
}
