package memory

import (
	"errors"
	"flag"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
)

type limitFunc func() (uint64, error)

func fixedLimit(n uint64) limitFunc { return func() (uint64, error) { return n, nil } }

func noLimit() (uint64, error) { return 0, errors.New("none") }

func TestMemoryLimitReturnsSmallestLimit(t *testing.T) {
	for _, c := range []struct {
		goLimit        int64
		cgroup, system limitFunc
		want           int64
		source         string
	}{
		{math.MaxInt64, noLimit, noLimit, defaultMemoryLimit, "no limit found"},
		{math.MaxInt64, noLimit, fixedLimit(2 << 30), 2 << 30, "physical memory"},
		{1 << 20, noLimit, fixedLimit(2 << 30), 1 << 20, "GOMEMLIMIT"},
		{1 << 30, fixedLimit(1_000_000), fixedLimit(2 << 30), 1_000_000, "cgroup"},
		{1 << 30, fixedLimit(4 << 30), fixedLimit(2 << 30), 1 << 30, "GOMEMLIMIT"},
	} {
		limit, source := memoryLimit(c.goLimit, c.cgroup, c.system)
		require.Equal(t, c.want, limit)
		require.Equal(t, c.source, source)
	}
}

func TestSoftLimitRequiresContainerLimit(t *testing.T) {
	limit, ok := softLimit(math.MaxInt64, fixedLimit(1_000_000_000))
	require.True(t, ok)
	require.EqualValues(t, 900_000_000, limit)
	_, ok = softLimit(5<<30, fixedLimit(1_000_000_000))
	require.False(t, ok, "GOMEMLIMIT is set")
	_, ok = softLimit(math.MaxInt64, noLimit)
	require.False(t, ok, "no soft limit must be set without a container limit")
}

func TestMemoryLimitDetectsHostLimit(t *testing.T) {
	limit, source := MemoryLimit()
	require.Greater(t, limit, int64(64<<20))
	require.NotEqual(t, "no limit found", source)
}

func defaultConfig() Config {
	var c Config
	c.RegisterFlags(flag.NewFlagSet("", flag.ContinueOnError))
	return c
}

func TestBudgetsAreFractionsOfLimit(t *testing.T) {
	c := defaultConfig()
	require.NoError(t, c.Validate())
	c.LimitBytes = 1 << 30
	b := c.Budgets()
	require.Equal(t, int64(1<<30), b.Limit)
	require.InDelta(t, 0.05*(1<<30), float64(b.Directories), 1)
	require.InDelta(t, 0.10*(1<<30), float64(b.Pages), 1)
	require.InDelta(t, 0.25*(1<<30), float64(b.Pool.Bytes), 1)
	require.InDelta(t, 0.25*0.25*(1<<30), float64(b.Pool.QueryBytes), 1)

	c.LimitBytes = 1 << 20
	require.Equal(t, int64(minPoolBytes), c.Budgets().Pool.Bytes, "the pool must fit a read window")

	c.LimitBytes = 0
	limit, source := MemoryLimit()
	require.Equal(t, limit, c.Budgets().Limit)
	require.Equal(t, source, c.Budgets().Source)
}

func TestValidate(t *testing.T) {
	for name, change := range map[string]func(*Config){
		"limit_bytes":          func(c *Config) { c.LimitBytes = -1 },
		"directories_fraction": func(c *Config) { c.DirectoriesFraction = -0.1 },
		"pages_fraction":       func(c *Config) { c.PagesFraction = math.NaN() },
		"chunks_fraction":      func(c *Config) { c.ChunksFraction = 0 },
		"query_fraction":       func(c *Config) { c.QueryFraction = 1.5 },
		"together":             func(c *Config) { c.PagesFraction = 0.7 },
		"max_wait":             func(c *Config) { c.MaxWait = -1 },
	} {
		c := defaultConfig()
		change(&c)
		require.ErrorContains(t, c.Validate(), name)
	}
}
