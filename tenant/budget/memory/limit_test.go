package memory

import (
	"errors"
	"math"
	"runtime/debug"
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
		{math.MaxInt64, noLimit, noLimit, assumedLimit, "no limit found"},
		{math.MaxInt64, noLimit, fixedLimit(2 << 30), 2 << 30, "physical memory"},
		{1 << 20, noLimit, fixedLimit(2 << 30), 1 << 20, "GOMEMLIMIT"},
		{1 << 30, fixedLimit(1_000_000), fixedLimit(2 << 30), 1_000_000, "cgroup"},
		{1 << 30, fixedLimit(4 << 30), fixedLimit(2 << 30), 1 << 30, "GOMEMLIMIT"},
	} {
		limit := chooseLimit(0, c.goLimit, c.cgroup, c.system)
		require.Equal(t, c.want, limit.Bytes)
		require.Equal(t, c.source, limit.Source)
	}
}

func TestConfiguredLimitOverridesDetectedLimit(t *testing.T) {
	require.Equal(t, Limit{Bytes: 8 << 30, Source: "memory.limit_bytes", Available: 2 << 30, goLimit: 1 << 30},
		chooseLimit(8<<30, 1<<30, fixedLimit(2<<30), noLimit))
	require.ErrorContains(t, (&Config{LimitBytes: -1}).Validate(), "limit_bytes is -1")
}

func TestSetGoLimitRespectsEnvironment(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(5 << 30))
	p := NewPlan(limitOf(1e9), singleNode, noOverrides)

	t.Setenv("GOMEMLIMIT", "5GiB")
	p.SetGoLimit()
	require.EqualValues(t, 5<<30, CurrentGoLimit())

	t.Setenv("GOMEMLIMIT", "")
	p.SetGoLimit()
	require.EqualValues(t, 9e8, CurrentGoLimit())
}

func TestDetectLimitFindsHostLimit(t *testing.T) {
	limit := DetectLimit(Config{})
	require.Greater(t, limit.Bytes, int64(64<<20))
	require.NotEqual(t, sourceAssumed, limit.Source)
}

func TestCheckReportsGoLimitThatContradictsPlan(t *testing.T) {
	check := func(configured, goLimit int64) error {
		return NewPlan(chooseLimit(configured, goLimit, fixedLimit(4<<30), noLimit), singleNode, noOverrides).Check()
	}
	require.ErrorContains(t, check(0, 8<<30), "GOMEMLIMIT is 8.00 GiB, which exceeds")
	require.ErrorContains(t, check(1<<30, 2<<30), "GOMEMLIMIT is 2.00 GiB, which exceeds")
	require.ErrorContains(t, check(2<<30, 1<<30), "GOMEMLIMIT is 1.00 GiB, which is less")

	require.NoError(t, check(0, 1<<30))
	require.NoError(t, check(0, 4<<30))
	require.NoError(t, check(2e9, 18e8))
	require.NoError(t, check(2e9, math.MaxInt64))
}
