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
	c.SeriesCacheBytes = -1
	require.EqualError(t, c.Validate(), "series_cache_bytes is -1; must not be negative")
}
