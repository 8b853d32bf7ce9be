package distributor

import (
	"flag"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestConfigValidation(t *testing.T) {
	var c Config
	c.RegisterFlags(flag.NewFlagSet("", flag.ContinueOnError))
	require.NoError(t, c.Validate())
	require.EqualValues(t, 2<<30, c.SeriesCacheLimit(8<<30))
	c.SeriesCacheBytes = 100
	require.EqualValues(t, 100, c.SeriesCacheLimit(8<<30))
	c.SeriesCacheBytes = -1
	require.EqualError(t, c.Validate(), "series_cache_bytes is -1; must not be negative")
}
