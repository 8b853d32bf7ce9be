package querier

import (
	"flag"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/budget/memory"
)

func TestConfig(t *testing.T) {
	var cfg Config
	cfg.RegisterFlags(flag.NewFlagSet("", flag.PanicOnError))
	require.NoError(t, cfg.Validate())
	require.Equal(t, Config{
		Timeout: 2 * time.Minute, MaxSamples: 50_000_000,
		MaxSubqueryReads: 100_000_000, LookbackDelta: 5 * time.Minute, MaxConcurrent: 20,
		MemoryFraction: memory.Auto, EnableArrayEvaluation: true, ResultCacheShare: memory.Auto,
		SplitSeries: 50_000,
	}, cfg)
	for field, invalidate := range map[string]func(*Config){
		"querier.timeout":            func(c *Config) { c.Timeout = 0 },
		"querier.max_samples":        func(c *Config) { c.MaxSamples = -1 },
		"querier.lookback_delta":     func(c *Config) { c.LookbackDelta = 0 },
		"querier.max_concurrent":     func(c *Config) { c.MaxConcurrent = 0 },
		"querier.memory_fraction":    func(c *Config) { c.MemoryFraction = 0.7 },
		"querier.result_cache_share": func(c *Config) { c.ResultCacheShare = -0.1 },
	} {
		bad := cfg
		invalidate(&bad)
		_, err := New(bad, Options{}, nil, nil, nil, nil, nil, nil, nopLog, nil)
		require.ErrorContains(t, err, field)
	}
}
