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

	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/querier/api"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/tiered"
)

// Config holds the settings of a Querier. RegisterFlags describes the settings that an operator can
// change. The fields tagged `yaml:"-"` are set by the program.
type Config struct {
	Timeout                            time.Duration `yaml:"timeout"`
	MaxSamples                         int           `yaml:"max_samples"`
	LookbackDelta                      time.Duration `yaml:"lookback_delta"`
	MaxConcurrent                      int           `yaml:"max_concurrent"`
	EnablePromQLExperimentalFunctions  bool          `yaml:"enable_promql_experimental_functions"`
	EnablePromQLExtendedRangeSelectors bool          `yaml:"enable_promql_extended_range_selectors"`
	EnablePromQLFillModifiers          bool          `yaml:"enable_promql_fill_modifiers"`
	EnablePromQLDelayedNameRemoval     bool          `yaml:"enable_promql_delayed_name_removal"`
	MemoryShare                        float64       `yaml:"memory_share"`
	Leaves                             bool          `yaml:"leaves"`
	ResultCacheShare                   float64       `yaml:"result_cache_share"`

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
	// MemoryBytes is MemoryShare converted to bytes. 0 means no limit.
	MemoryBytes int64 `yaml:"-"`
	// ResultCacheBytes is ResultCacheShare converted to bytes. 0 disables the result cache.
	ResultCacheBytes int64 `yaml:"-"`
	// ClockCheck must accept the current time before the retention period hides any samples.
	ClockCheck wallclock.Check `yaml:"-"`
	// UseStartTimestamps makes rate, irate, increase, resets and start_timestamp use the start
	// timestamps of samples. It is set if ingesters store start timestamps.
	UseStartTimestamps bool `yaml:"-"`
	// AdminAPI makes /api/v1/features report the admin API as enabled. It does not control access,
	// which is the job of the HTTP server.
	AdminAPI bool `yaml:"-"`
	// CORSOrigin matches the other origins whose web pages may read responses. nil allows none.
	CORSOrigin *regexp.Regexp `yaml:"-"`
	// Rules holds the handlers of the rules, alerts and alertmanagers endpoints, keyed by these
	// names. If it is nil, the endpoints return empty lists and rules cannot be edited.
	Rules map[string]func(r *http.Request, tenantID string) (v1.Response, error) `yaml:"-"`
	// BuildInfo is the response of /api/v1/status/buildinfo.
	BuildInfo BuildInfo `yaml:"-"`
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
		Leaves:                         c.Leaves,
		EnablePromQLDelayedNameRemoval: c.EnablePromQLDelayedNameRemoval,
		UseStartTimestamps:             c.UseStartTimestamps,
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
		UseStartTimestamps:        c.UseStartTimestamps,
		AdminAPI:                  c.AdminAPI,
		CORSOrigin:                c.CORSOrigin,
		Rules:                     c.Rules,
		BuildInfo:                 c.BuildInfo,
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

// RuleParser returns a parser equal to that of Querier.Parser. It allows validating rules without a
// Querier.
func (c *Config) RuleParser() parser.Parser { return engine.BoundedParser(c.newParser()) }

// RegisterFlags registers the settings with f and sets their defaults. Settings that Prometheus
// also has use its defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	duration.Var(f, &c.Timeout, "querier.timeout", 2*time.Minute,
		"Time after which a query is ended, waiting included.")
	f.IntVar(&c.MaxSamples, "querier.max-samples", 50_000_000,
		"Samples that one query may hold in memory at a time; a query over it gets 422.")
	f.Float64Var(&c.MemoryShare, "querier.memory-share", 0.3,
		"Part of the memory limit (see chunkstore.memory.limit_bytes) for series and samples that queries hold. Half of it is "+
			"divided among querier.max_concurrent small queries. One that needs more waits for one of a few large permits, an "+
			"eighth as many, among which the other half is divided; over that it gets 422. Where rules are evaluated they have a "+
			"quarter as much beside. 0 leaves it to querier.max_samples alone.")
	duration.Var(f, &c.LookbackDelta, "querier.lookback-delta", 5*time.Minute,
		"How old a sample may be to stand for its series at an instant.")
	f.IntVar(&c.MaxConcurrent, "querier.max-concurrent", 20,
		"Queries that run at the same time: PromQL, federation, lists of series and labels. Three of four at most are over "+
			"samples in the bucket, and from eight on seven of eight at most are of one tenant. Others wait for their turn "+
			"within their timeout; tenants take turns. Rules have a quarter as many for themselves, four at least.")
	f.BoolVar(&c.EnablePromQLExperimentalFunctions, "querier.enable-promql-experimental-functions", false,
		"Allow PromQL functions that Prometheus calls experimental; they may change or go.")
	f.BoolVar(&c.EnablePromQLExtendedRangeSelectors, "querier.enable-promql-extended-range-selectors", false,
		"Allow the modifiers anchored and smoothed, as Prometheus' feature promql-extended-range-selectors.")
	f.BoolVar(&c.EnablePromQLFillModifiers, "querier.enable-promql-fill-modifiers", false,
		"Allow fill, fill_left and fill_right beside binary operators, as Prometheus' feature promql-binop-fill-modifiers.")
	f.BoolVar(&c.EnablePromQLDelayedNameRemoval, "querier.enable-promql-delayed-name-removal", false,
		"Remove names of metrics at the end of a query and not at each operation, as Prometheus' feature "+
			"promql-delayed-name-removal. Functions over several metrics no longer fail for equal series.")
	f.BoolVar(&c.Leaves, "querier.leaves", true,
		"Evaluate the lower parts of expressions, such as sum by (job) (rate(x[5m])), over arrays and on all cores. The answers are "+
			"the same; false leaves every query to Prometheus' engine alone.")
	f.Float64Var(&c.ResultCacheShare, "querier.result-cache-share", 0.05,
		"Part of the memory limit (see chunkstore.memory.limit_bytes) for results of range queries. One that is asked for again is "+
			"evaluated only where samples have changed, late and deleted ones included. A request with Cache-Control: no-store does "+
			"without; 0 is no cache.")
	c.RemoteReadSampleLimit, c.RemoteReadConcurrentLimit, c.RemoteReadMaxBytesInFrame = 50_000_000, 10, 40<<20
}

// Validate returns an error that names the first invalid setting and its valid range.
func (c *Config) Validate() error {
	switch {
	case c.Timeout <= 0:
		return fmt.Errorf("querier.timeout is %s: set a positive duration such as 2m", duration.Text(c.Timeout))
	case c.MaxSamples <= 0:
		return fmt.Errorf("querier.max_samples is %d: set a positive number such as 50000000", c.MaxSamples)
	case !(c.MemoryShare >= 0 && c.MemoryShare <= 0.6):
		return fmt.Errorf("querier.memory_share is %g: set a part of 1 up to 0.6, such as 0.3, or 0", c.MemoryShare)
	case !(c.ResultCacheShare >= 0 && c.ResultCacheShare <= 0.3):
		return fmt.Errorf("querier.result_cache_share is %g: set a part of 1 up to 0.3, such as 0.05, or 0", c.ResultCacheShare)
	case c.LookbackDelta <= 0:
		return fmt.Errorf("querier.lookback_delta is %s: set a positive duration such as 5m", duration.Text(c.LookbackDelta))
	case c.MaxConcurrent <= 0:
		return fmt.Errorf("querier.max_concurrent is %d: set a positive number such as 20", c.MaxConcurrent)
	default:
		return nil
	}
}
