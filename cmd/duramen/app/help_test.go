package app

import (
	"flag"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHelpNamesEverySetting(t *testing.T) {
	var help strings.Builder
	require.NoError(t, writeHelp(&help))
	for _, s := range allSettings(t) {
		require.Contains(t, help.String(), "  -"+s.Flag+"  (default ")
	}
}

func TestHelpGroupsFlagsByComponent(t *testing.T) {
	var help strings.Builder
	require.NoError(t, writeHelp(&help))

	var titles []string
	groups := map[string][]string{} // flag names by title
	count := map[string]int{}       // by flag name
	for line := range strings.Lines(help.String()) {
		require.LessOrEqual(t, len(line), 101, line)
		switch {
		case strings.HasPrefix(line, "  -"):
			title, name := titles[len(titles)-1], strings.Fields(line)[0][1:]
			groups[title] = append(groups[title], name)
			count[name]++
		case !strings.HasPrefix(line, " ") && strings.HasSuffix(line, ":\n"):
			titles = append(titles, strings.TrimSuffix(line, ":\n"))
		}
	}

	require.Equal(t, []string{"Common flags", "Commands"}, titles[:2])
	require.Equal(t, []string{"config.file", "target", "data-dir"}, groups["Common flags"][:3])
	require.Subset(t, groups["Common flags"],
		[]string{"server.http-listen-address", "server.grpc-listen-address", "bucket.backend", "log.level"})
	require.Contains(t, groups["Commands"], "config.check")
	require.Contains(t, groups["Ingester"], "ingester.wal-sync")
	require.Contains(t, groups["gRPC client"], "grpc-client.tls.enabled")
	for _, title := range titles {
		require.NotEmpty(t, groups[title], title)
	}

	l := newLayers()
	for _, flags := range []*flag.FlagSet{l.Settings, l.Commands} {
		flags.VisitAll(func(f *flag.Flag) { require.Equal(t, 1, count[f.Name], "-%s must be listed once", f.Name) })
	}
}
