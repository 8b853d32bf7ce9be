package convert

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/internal/settings/compat"
	"github.com/duramendb/duramen/tenant"
)

func run(t *testing.T, from, config, runtime string) (code int, stdout, stderr string) {
	dir := t.TempDir()
	write := func(name, text string) string {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
		return filepath.Join(dir, name)
	}
	args := []string{"-from=" + from, write("runtime.yaml", runtime)}
	if config != "" {
		args = append(args, "-config="+write("config.yaml", config))
	}
	var out, errs strings.Builder
	code = cli.Main(t.Context(), Command(), args, cli.Env{Stdout: &out, Stderr: &errs})
	return code, out.String(), errs.String()
}

func TestConvertKeepsMeaning(t *testing.T) {
	data, err := os.ReadFile("testdata/cases.yaml")
	require.NoError(t, err)
	var cases map[string]struct {
		From, Config, Tenant string
		Exit                 int
		Want                 map[string]any
	}
	require.NoError(t, yaml.Unmarshal(data, &cases))
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			code, out, errs := run(t, tc.From, tc.Config, "overrides: {a: {"+tc.Tenant+"}}")
			require.Equal(t, tc.Exit, code, errs)
			require.Equal(t, code == cli.ExitFailed, out == "")
			var file struct{ Overrides map[string]map[string]any }
			require.NoError(t, yaml.Unmarshal([]byte(out), &file))
			for key, want := range tc.Want {
				require.Equal(t, want, file.Overrides["a"][key], "%s in:\n%s", key, out)
			}
		})
	}
}

func TestUnlistedTenantsKeepTheOldDefaults(t *testing.T) {
	code, out, errs := run(t, "mimir", "common: ${SECRET}\nlimits: {ingestion_rate: 5}", "")
	require.Zero(t, code, errs)
	server := tenant.DefaultValues()
	server.RetentionPeriod = tenant.SystemHistory
	got, err := tenant.ParseOverrides([]byte(out), server)
	require.NoError(t, err)
	require.EqualValues(t, 5, got.Defaults.IngestionRate)
	require.Zero(t, got.Defaults.RetentionPeriod)
}

func TestReportHasOneLinePerFinding(t *testing.T) {
	code, _, errs := run(t, "mimir", "", `
multi_kv_config: {primary: consul}
ingester_limits: {max_series: 5}
overrides:
  a: &a {ingestion_rate: 1, max_total_query_length: 1d, request_rat: 1}
  b: *a
  duramen: {}`)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Regexp(t, `^STATUS.*
kept +ingestion_rate +a and 1 more +same meaning
renamed +max_total_query_length .* now max_query_length
unnecessary +multi_kv_config .*
unsupported +ingester_limits .*
unsupported +overrides.duramen .*
unsupported +request_rat .* did you mean request_rate\?

Warning: without -config`, errs)
}

// A key either has the wrong type, or yields a file that the server accepts.
func TestEveryLimitConvertsToAValidFile(t *testing.T) {
	for _, k := range compat.Limits() {
		for _, value := range []string{"null", "0", "-1", "1", "1e30", "true", "1s", "1y"} {
			if k.Name == "otel_translation_strategy" && value != "null" {
				value = "NoTranslation"
			}
			c := newConverter(true)
			limits := &yaml.Node{Kind: yaml.MappingNode, Content: []*yaml.Node{scalar(k.Name), scalar(value)}}
			if err := c.addTenant("a", limits); err != nil {
				require.NotEqual(t, "null", value, err)
				continue
			}
			_, err := c.encode()
			require.NoError(t, err, "%s: %s", k.Name, value)
			require.Len(t, c.report, 1)
		}
	}
}

// restOfPage returns the lines that make a mapping of limits as long as on a served page.
func restOfPage(indent string) string {
	var b strings.Builder
	for _, k := range compat.Limits() {
		if k.Status == compat.Unnecessary {
			b.WriteString(indent + k.Name + ": 0\n")
		}
	}
	return b.String()
}

func TestServedPageKeepsEmptyRegexAndEmptyLists(t *testing.T) {
	const config = `limits:
  blocked_queries: [{pattern: up}]
  metric_relabel_configs: [{action: drop, source_labels: [team], regex: null}]
`
	code, out, errs := run(t, "mimir", config+restOfPage("  "), "overrides:\n  a:\n"+restOfPage("    "))
	require.Equal(t, cli.ExitCheckFailed, code, errs)
	got, err := tenant.ParseOverrides([]byte(out), tenant.DefaultValues())
	require.NoError(t, err)
	require.Contains(t, got.Defaults.MetricRelabelConfigs, `"regex": ""`)
	require.NotEmpty(t, got.Defaults.BlockedQueries)
	require.Empty(t, got.Tenants["a"].MetricRelabelConfigs)
	require.Empty(t, got.Tenants["a"].BlockedQueries)
}

// The rules have the form in which Cortex 1.21 serves an empty replacement and an empty separator.
func TestServedRulesKeepTheirEmptyFields(t *testing.T) {
	const file = `limits:
  metric_relabel_configs:
  - {separator: ;, source_labels: [a], target_label: a, action: replace}
  - {source_labels: [a, b], target_label: c, replacement: $1, action: replace}
`
	code, out, errs := run(t, "cortex", file+restOfPage("  "), "overrides: {a: {drop_labels: [x]}}")
	require.Equal(t, 2, strings.Count(out, `replacement: ""`), out)
	require.Equal(t, 2, strings.Count(out, `separator: ""`), out)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, "rule 2 has no separator")

	code, out, _ = run(t, "cortex", file, "")
	require.Zero(t, code)
	require.NotRegexp(t, `(replacement|separator): ""`, out)
}

func TestReportNamesRemovedDefaultLimits(t *testing.T) {
	_, _, errs := run(t, "cortex", "limits: {max_fetched_series_per_query: 0, max_global_series_per_metric: 0}", "")
	require.Regexp(t, "max_fetched_series_per_query .*0 replaces Duramen's default of", errs)
	require.Equal(t, 1, strings.Count(errs, "0 replaces"))
}
