package querier

import (
	"cmp"
	"flag"
	"fmt"
	"net/http"
	"time"

	"github.com/grafana/regexp"
	"github.com/prometheus/prometheus/promql/parser"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/chunkstore/metricmetadata"
	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/internal/memory"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/querier/api"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/metricusage"
	"github.com/duramendb/duramen/querier/split"
	"github.com/duramendb/duramen/querier/tiered"
)

// Config holds the settings of a Querier. RegisterFlags describes the settings that an operator can
// change. The fields tagged `yaml:"-"` are set by the program.
type Config struct {
	Timeout                            time.Duration   `yaml:"timeout"`
	MaxSamples                         int             `yaml:"max_samples"`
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

	// RemoteReadSampleLimit limits the samples in a non-streamed remote read response.
	// RemoteReadConcurrentLimit limits concurrent remote reads, and 0 means no limit.
	// RemoteReadMaxBytesInFrame limits the bytes of a series in one streamed frame.
	//
	// The first two default to the values of Prometheus. The frame size is larger, because the
	// Prometheus client needs each series in one frame (decision 0007). Only tests change them.
	RemoteReadSampleLimit     int `yaml:"-"`
	RemoteReadConcurrentLimit int `yaml:"-"`
	RemoteReadMaxBytesInFrame int `yaml:"-"`

	// EvaluationInterval is the step of subqueries that do not specify one, as in Prometheus. It is
	// a copy of the ruler's setting. 0 means one minute.
	EvaluationInterval time.Duration `yaml:"-"`
	// MemoryBytes is MemoryFraction converted to bytes. 0 means no limit.
	MemoryBytes int64 `yaml:"-"`
	// ResultCacheBytes is ResultCacheShare converted to bytes. 0 disables the result cache.
	ResultCacheBytes int64 `yaml:"-"`
	// ClockCheck detects a wrong system clock. Queries hide samples beyond the retention period
	// only while it reports the clock as trustworthy.
	ClockCheck wallclock.Check `yaml:"-"`
	// AdminAPI makes /api/v1/features report the admin API as enabled. It does not control access,
	// which is the job of the HTTP server.
	AdminAPI bool `yaml:"-"`
	// AcceptsWrites makes /api/v1/features report the remote-write and OTLP receivers as enabled. It
	// is true if the same HTTP server has the routes of a distributor.
	AcceptsWrites bool `yaml:"-"`
	// CORSOrigin matches the other origins whose web pages may read responses. nil allows none.
	CORSOrigin *regexp.Regexp `yaml:"-"`
	// Rules holds the handlers of the rules, alerts and alertmanagers endpoints, keyed by these
	// names. If it is nil, the endpoints return empty lists and rules cannot be edited.
	Rules map[string]func(r *http.Request, tenantID string) (v1.Response, error) `yaml:"-"`
	// BuildInfo is the response of /api/v1/status/buildinfo.
	BuildInfo BuildInfo `yaml:"-"`
	// Usage records the metrics that queries read. If it is nil, nothing is recorded.
	Usage *metricusage.Recorder `yaml:"-"`
	// Metadata provides the metric metadata in the bucket. If it is nil, only ingesters are queried.
	Metadata *metricmetadata.Store `yaml:"-"`
	// Peers are the other queriers, which evaluate pieces of large queries. It is nil on a single node.
	Peers *split.Peers `yaml:"-"`
}

// BuildInfo is the response of /api/v1/status/buildinfo. Clients such as Grafana use Version to
// detect API features, so it must be the Prometheus version whose API is implemented. Duramen's own
// version belongs in Revision or Branch.
type BuildInfo = v1.PrometheusVersion

func (c *Config) subqueryStep() time.Duration { return cmp.Or(c.EvaluationInterval, time.Minute) }

func (c *Config) tieredConfig() tiered.Config {
	return tiered.Config{
		LookbackDelta: c.LookbackDelta,
		ClockCheck:    c.ClockCheck,
	}
}

func (c *Config) engineConfig() engine.Config {
	return engine.Config{
		Timeout:                        c.Timeout,
		LookbackDelta:                  c.LookbackDelta,
		SubqueryStep:                   c.subqueryStep(),
		MaxSamples:                     c.MaxSamples,
		MaxConcurrent:                  c.MaxConcurrent,
		RemoteReadConcurrentLimit:      c.RemoteReadConcurrentLimit,
		MemoryBytes:                    c.MemoryBytes,
		ResultCacheBytes:               c.ResultCacheBytes,
		Arrays:                         c.EnableArrayEvaluation,
		EnablePromQLDelayedNameRemoval: c.EnablePromQLDelayedNameRemoval,
		SplitSeries:                    c.SplitSeries,
		Peers:                          c.Peers,
		Usage:                          c.Usage,
	}
}

func (c *Config) apiConfig() api.Config {
	return api.Config{
		Timeout:                   c.Timeout,
		LookbackDelta:             c.LookbackDelta,
		EvaluationInterval:        c.subqueryStep(),
		MaxSamples:                c.MaxSamples,
		RemoteReadSampleLimit:     c.RemoteReadSampleLimit,
		RemoteReadMaxBytesInFrame: c.RemoteReadMaxBytesInFrame,
		AdminAPI:                  c.AdminAPI,
		AcceptsWrites:             c.AcceptsWrites,
		CORSOrigin:                c.CORSOrigin,
		Rules:                     c.Rules,
		BuildInfo:                 c.BuildInfo,
		Metadata:                  c.Metadata,
		Usage:                     c.Usage,
	}
}

// newParser returns a PromQL parser with the features that the settings enable.
func (c *Config) newParser() parser.Parser {
	return parser.NewParser(parser.Options{
		EnableExperimentalFunctions:  c.EnablePromQLExperimentalFunctions,
		EnableExtendedRangeSelectors: c.EnablePromQLExtendedRangeSelectors,
		EnableBinopFillModifiers:     c.EnablePromQLFillModifiers,
		ExperimentalDurationExpr:     true, // Prometheus enables these by default, despite the name.
	})
}

// RuleParser returns a PromQL parser with the same settings as the parser for queries. It allows
// rules to be validated without creating a Querier.
func (c *Config) RuleParser() parser.Parser { return engine.BoundedParser(c.newParser()) }

// RegisterFlags registers the settings with f and sets their defaults. Settings that Prometheus
// also has use its defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	duration.Var(f, &c.Timeout, "querier.timeout", 2*time.Minute,
		"Maximum duration of a query, including the time in the queue.")
	f.IntVar(&c.MaxSamples, "querier.max-samples", 50_000_000,
		"Maximum number of samples that one query may hold in memory. A query that exceeds it fails with HTTP 422.")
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
	c.RemoteReadSampleLimit, c.RemoteReadConcurrentLimit, c.RemoteReadMaxBytesInFrame = 50_000_000, 10, 40<<20
}

// Validate returns an error that names the first invalid setting and its valid range.
func (c *Config) Validate() error {
	switch {
	case c.Timeout <= 0:
		return fmt.Errorf("querier.timeout is %s, must be positive (for example 2m)", duration.Text(c.Timeout))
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
