package app

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/settings"
)

// The test selects the settings by name, so it also covers future settings.
func TestSettingsThatDeleteDataRejectMinutes(t *testing.T) {
	deletesData := regexp.MustCompile(`retention|keep|deletion|expir|ttl`)
	// These settings remove no queryable sample, and minutes are their natural unit.
	harmless := map[string]bool{"limits.pushgateway-keep": true, "manifest.deletion-delay": true}
	checked := 0
	for _, s := range allSettings(t) {
		name := s.Flag
		if s.Type != "duration" || !deletesData.MatchString(name) || harmless[name] {
			continue
		}
		checked++
		section, key, _ := strings.Cut(s.Path, ".")
		file := filepath.Join(t.TempDir(), "config.yaml")
		require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, "%s: {%s: 6m}", section, key), 0o600))
		for _, arg := range []string{
			"-" + name + "=6m", "-" + name + "=1200m", "-" + name + "=1y6m",
			"-config.file=" + file,
		} {
			_, err := Parse([]string{arg}, nil)
			require.ErrorContains(t, err, "m means minutes", name)
		}
		_, err := Parse(nil, []string{s.Env + "=1.5m"})
		require.ErrorContains(t, err, "m means minutes", name)

		if section == "limits" {
			require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, "overrides: {a: {%s: 6m}}", key), 0o600))
			cfg := testConfig(t.TempDir(), "-limits.overrides-file="+file)
			require.ErrorContains(t, checkConfig(cfg, io.Discard), "m means minutes", name)
		}
	}
	require.GreaterOrEqual(t, checked, 5)
}

func TestShortRetentionIsPrintedInSeconds(t *testing.T) {
	var out strings.Builder
	cfg := testConfig(t.TempDir(), "-limits.retention-period=360s")
	require.NoError(t, settings.WriteYAML(&out, newLayers().Settings, cfg))
	require.Contains(t, out.String(), " retention_period: 360s")
}
