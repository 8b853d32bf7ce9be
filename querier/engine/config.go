package engine

import (
	"flag"
	"fmt"
	"time"

	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// Config holds the settings of the read path. RegisterFlags describes them.
type Config struct {
	Timeout    time.Duration `yaml:"timeout"`
	MaxSamples int           `yaml:"max_samples"`
	// MaxSubqueryReads limits the subquery steps that a range function reads for one series. 0 means the default.
	MaxSubqueryReads                   int             `yaml:"max_subquery_reads"`
	LookbackDelta                      time.Duration   `yaml:"lookback_delta"`
	MaxConcurrent                      int             `yaml:"max_concurrent"`
	EnablePromQLExperimentalFunctions  bool            `yaml:"enable_promql_experimental_functions"`
	EnablePromQLExtendedRangeSelectors bool            `yaml:"enable_promql_extended_range_selectors"`
	EnablePromQLFillModifiers          bool            `yaml:"enable_promql_fill_modifiers"`
	EnablePromQLDelayedNameRemoval     bool            `yaml:"enable_promql_delayed_name_removal"`
	MemoryFraction                     memory.Fraction `yaml:"memory_fraction"`
	EnableArrayEvaluation              bool            `yaml:"enable_array_evaluation"`
	ResultCacheShare                   memory.Fraction `yaml:"result_cache_share"`
	SplitSeries                        int             `yaml:"split_series"`
}

// NewParser returns a PromQL parser with the features that the settings enable.
func (c *Config) NewParser() parser.Parser {
	return parser.NewParser(parser.Options{
		EnableExperimentalFunctions:  c.EnablePromQLExperimentalFunctions,
		EnableExtendedRangeSelectors: c.EnablePromQLExtendedRangeSelectors,
		EnableBinopFillModifiers:     c.EnablePromQLFillModifiers,
		ExperimentalDurationExpr:     true, // Prometheus enables these by default, despite the name.
	})
}

// RuleParser returns a PromQL parser with the same settings as the parser for queries. It allows
// rules to be validated without creating an Engine.
func (c *Config) RuleParser() parser.Parser { return BoundedParser(c.NewParser()) }

// RegisterFlags registers the settings with f and sets their defaults. Settings that Prometheus
// also has use its defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	duration.Var(f, &c.Timeout, "querier.timeout", 2*time.Minute,
		"Maximum duration of a query, including the time in the queue.")
	f.IntVar(&c.MaxSubqueryReads, "querier.max-subquery-reads", defaultSubqueryReads,
		"Maximum number of subquery steps that a range function may read for one series, summed over all its "+
			"windows. A step counts between once (rate) and 128 times (mad_over_time). Also limits range selectors "+
			"with an @ modifier. Applies only to work that cannot be canceled, "+
			"which excludes most subqueries.")
	f.IntVar(&c.MaxSamples, "querier.max-samples", 50_000_000,
		"Maximum number of samples that one query may hold in memory. A query that exceeds it fails with HTTP 422, "+
			"unless it can be evaluated in ranges of steps.")
	memory.FractionVar(f, &c.MemoryFraction, "querier.memory-fraction",
		"Fraction of memory.limit_bytes that API queries may use for series and samples. Rules and the pieces of "+
			"split queries get an additional 56% of that amount. Each query may use only part of this memory, "+
			"and fails with HTTP 422 if it needs more. If 0, only querier.max_samples applies.")
	duration.Var(f, &c.LookbackDelta, "querier.lookback-delta", 5*time.Minute,
		"How far back a query looks for the latest sample of a series, like Prometheus' --query.lookback-delta.")
	f.IntVar(&c.MaxConcurrent, "querier.max-concurrent", 20,
		"Maximum number of concurrent queries, including federation, series and label requests. Further queries wait "+
			"in a queue. Rule queries do not count toward this limit.")
	f.BoolVar(&c.EnablePromQLExperimentalFunctions, "querier.enable-promql-experimental-functions", false,
		"Enable the experimental PromQL functions of Prometheus. They may change or be removed.")
	f.BoolVar(&c.EnablePromQLExtendedRangeSelectors, "querier.enable-promql-extended-range-selectors", false,
		"Enable the range selector modifiers anchored and smoothed, like the Prometheus feature flag "+
			"promql-extended-range-selectors.")
	f.BoolVar(&c.EnablePromQLFillModifiers, "querier.enable-promql-fill-modifiers", false,
		"Enable the binary operator modifiers fill, fill_left and fill_right, like the Prometheus feature flag "+
			"promql-binop-fill-modifiers.")
	f.BoolVar(&c.EnablePromQLDelayedNameRemoval, "querier.enable-promql-delayed-name-removal", false,
		"Remove metric names at the end of a query instead of at each operation, like the Prometheus feature flag "+
			"promql-delayed-name-removal. Functions over several metrics then no longer fail because of duplicate "+
			"label sets.")
	f.BoolVar(&c.EnableArrayEvaluation, "querier.enable-array-evaluation", true,
		"Evaluate most PromQL operators and functions over arrays, which needs less CPU time and uses all cores. "+
			"The results are identical. If false, the Prometheus engine evaluates all expressions.")
	memory.FractionVar(f, &c.ResultCacheShare, "querier.result-cache-share",
		"Fraction of the memory limit (memory.limit_bytes) for cached results of range queries. The "+
			"request header Cache-Control: no-store bypasses the cache. 0 disables the cache.")
	f.IntVar(&c.SplitSeries, "querier.split-series", 50_000,
		"Number of series at which a selector is divided into pieces that several queriers evaluate. A selector "+
			"with 256 MiB of chunks is also divided. 0 disables splitting.")
}

// Validate returns an error that names the first invalid setting and its valid range.
func (c *Config) Validate() error {
	switch {
	case c.Timeout <= 0:
		return fmt.Errorf("querier.timeout is %s, must be positive (for example 2m)", duration.Text(c.Timeout))
	case c.MaxSubqueryReads < 0:
		return fmt.Errorf("querier.max_subquery_reads is %d, must not be negative", c.MaxSubqueryReads)
	case c.MaxSamples <= 0:
		return fmt.Errorf("querier.max_samples is %d, must be positive (for example 50000000)", c.MaxSamples)
	case !c.MemoryFraction.Within(0.6):
		return fmt.Errorf("querier.memory_fraction is %g, must be between 0 and 0.6 (for example 0.3)",
			c.MemoryFraction)
	case !c.ResultCacheShare.Within(0.3):
		return fmt.Errorf("querier.result_cache_share is %g, must be between 0 and 0.3 (for example 0.05)",
			c.ResultCacheShare)
	case c.LookbackDelta <= 0:
		return fmt.Errorf("querier.lookback_delta is %s, must be positive (for example 5m)",
			duration.Text(c.LookbackDelta))
	case c.MaxConcurrent <= 0:
		return fmt.Errorf("querier.max_concurrent is %d, must be positive (for example 20)", c.MaxConcurrent)
	case c.SplitSeries < 0:
		return fmt.Errorf("querier.split_series is %d, must not be negative (for example 50000)", c.SplitSeries)
	default:
		return nil
	}
}
