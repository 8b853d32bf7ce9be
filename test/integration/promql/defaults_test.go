package promql

import (
	"flag"
	"testing"

	"github.com/stretchr/testify/require"
)

// setDefaults sets a component's configuration to the default values of its flags.
func setDefaults(t testing.TB, cfg interface{ RegisterFlags(*flag.FlagSet) }) {
	t.Helper()
	fs := flag.NewFlagSet("defaults", flag.ContinueOnError)
	cfg.RegisterFlags(fs)
	require.NoError(t, fs.Parse(nil))
}
