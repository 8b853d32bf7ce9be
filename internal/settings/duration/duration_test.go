package duration

import (
	"flag"
	"io"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const day = 24 * time.Hour

func TestParseAcceptsPrometheusAndGoSyntax(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"30s": 30 * time.Second, "24h": day, "24d": 24 * day, "2w": 14 * day, "1y": 365 * day, "1d12h": 36 * time.Hour,
		"1.5h": 90 * time.Minute, "1m30s": 90 * time.Second, "36h0m0s": 36 * time.Hour, "250us": 250 * time.Microsecond,
		"0": 0, "0s": 0, "-1d": -day, "-1.5h": -90 * time.Minute,
	} {
		d, err := Parse(text)
		require.NoError(t, err, text)
		require.Equal(t, want, d, text)
	}
	for _, text := range []string{"", "3", "24", "1.5d", "d", "1h2d", "300y", "1 d", "-"} {
		_, err := Parse(text)
		require.ErrorContains(t, err, ": must be a duration such as 30s, 12h or 90d", text)
	}
}

func TestTextRoundTrip(t *testing.T) {
	for d, want := range map[time.Duration]string{
		12 * time.Hour:          "12h",
		3 * day:                 "3d",
		36 * time.Hour:          "1d12h",
		400 * day:               "400d",
		365 * day:               "1y",
		0:                       "0s",
		90 * time.Minute:        "1h30m",
		200 * time.Millisecond:  "200ms",
		1500 * time.Microsecond: "1.5ms",
		-time.Minute:            "-1m",
		math.MaxInt64:           "2562047h47m16.854775807s",
		math.MinInt64:           "-2562047h47m16.854775808s",
	} {
		require.Equal(t, want, Text(d))
		again, err := Parse(want)
		require.NoError(t, err)
		require.Equal(t, d, again)
	}
}

func TestFlag(t *testing.T) {
	var d time.Duration
	f := flag.NewFlagSet("test", flag.ContinueOnError)
	f.SetOutput(io.Discard)
	Var(f, &d, "keep", 7*day, "")
	require.Equal(t, 7*day, d)
	require.Equal(t, "1w", f.Lookup("keep").DefValue)
	require.NoError(t, f.Parse([]string{"-keep=24d"}))
	require.Equal(t, 24*day, d)
	require.ErrorContains(t, f.Parse([]string{"-keep=24"}), `invalid duration "24": must be a duration`)
	require.Equal(t, 24*day, d)
}
