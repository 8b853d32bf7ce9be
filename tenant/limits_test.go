package tenant

import (
	"context"
	"flag"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/test/faketime"
)

func discard() *slog.Logger { return slog.New(slog.DiscardHandler) }

func newTestLimits(t *testing.T, overrides string) (*LiveLimits, func(string)) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "overrides.yaml")
	write := func(s string) { require.NoError(t, os.WriteFile(file, []byte(s), 0o600)) }
	write(overrides)
	cfg := LimitsConfig{Values: DefaultValues(), OverridesFile: file, ReloadPeriod: 10 * time.Second}
	l, err := NewLiveLimits(cfg, discard(), prometheus.NewRegistry())
	require.NoError(t, err)
	return l, write
}

func TestOverridesChangeOneTenant(t *testing.T) {
	l, _ := newTestLimits(t, "overrides:\n  a: {max_global_series_per_user: 7, out_of_order_time_window: 30m}\n")
	require.Zero(t, l.For("a").MaxGlobalSeriesPerUser, "defaults until loaded")
	require.NoError(t, l.Reload())
	require.Equal(t, 7, l.For("a").MaxGlobalSeriesPerUser)
	require.Equal(t, 30*time.Minute, l.For("a").OutOfOrderTimeWindow)
	require.Equal(t, DefaultValues().MaxLabelNamesPerSeries, l.For("a").MaxLabelNamesPerSeries,
		"omitted settings must have the default value")
	require.Equal(t, DefaultValues(), l.For("b").Values)
}

func TestReloadLogsChangedRetention(t *testing.T) {
	l, write := newTestLimits(t, "overrides: {a: {retention_period: 1y}, b: {ingestion_rate: 5}}")
	var log strings.Builder
	l.log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	require.NoError(t, l.Reload())
	require.Empty(t, log.String())

	write("overrides:\n")
	require.NoError(t, l.Reload())
	require.Contains(t, log.String(), "tenant=a from=1y to=0s")
	require.NotContains(t, log.String(), "tenant=b")
}

func TestSystemTenantIsExemptFromDefaultIngestionLimits(t *testing.T) {
	cfg := LimitsConfig{Values: DefaultValues(), ReloadPeriod: 10 * time.Second}
	cfg.MaxGlobalSeriesPerUser, cfg.MaxSeriesPerMetric, cfg.IngestionRate = 10, 10, 10
	cfg.MaxLabelNamesPerSeries, cfg.MaxLabelNameLength, cfg.MaxLabelValueLength = 3, 10, 10
	cfg.MaxLabelBytesPerSeries = 100
	l, err := NewLiveLimits(cfg, discard(), prometheus.NewRegistry())
	require.NoError(t, err)
	require.Equal(t, 10, l.For("a").MaxSeriesPerMetric)
	require.Zero(t, l.For(System).MaxGlobalSeriesPerUser)
	require.Zero(t, l.For(System).MaxSeriesPerMetric, "each usage metric has a series per tenant")
	require.Zero(t, l.For(System).IngestionRate)

	require.Equal(t, 10, l.For("a").MaxLabelValueLength)
	require.Equal(t, []int{160, 1024, 4096, 32 << 10}, []int{
		l.For(System).MaxLabelNamesPerSeries, l.For(System).MaxLabelNameLength, l.For(System).MaxLabelValueLength,
		l.For(System).MaxLabelBytesPerSeries,
	})
}

func TestEpochChangesWithTheTenantsLimitsOnly(t *testing.T) {
	l, write := newTestLimits(t, "overrides: {a: {max_global_series_per_user: 7}, b: {max_global_series_per_user: 8}}")
	before := l.For("a").Epoch
	require.NoError(t, l.Reload())
	a, b, c := l.For("a").Epoch, l.For("b").Epoch, l.For("c").Epoch
	require.NotEqual(t, before, a)

	write("overrides: {a: {max_global_series_per_user: 7}, b: {max_global_series_per_user: 9}} # a is as it was")
	require.NoError(t, l.Reload())
	require.Equal(t, a, l.For("a").Epoch)
	require.NotEqual(t, b, l.For("b").Epoch)
	require.Equal(t, c, l.For("c").Epoch)

	seen := map[uint64]bool{before: true, a: true}
	for _, file := range []string{
		"{}", "overrides: {a: {max_global_series_per_user: 1}}", "{}",
		"overrides: {a: {max_global_series_per_user: 7}}",
	} {
		write(file)
		require.NoError(t, l.Reload())
		require.False(t, seen[l.For("a").Epoch], "epoch was reused after %q", file)
		seen[l.For("a").Epoch] = true
	}
	require.Equal(t, 7, l.For("a").MaxGlobalSeriesPerUser)
	write("{}")
	require.NoError(t, l.Reload())
	require.Equal(t, DefaultValues(), l.For("a").Values, "a tenant that is removed from the file must get the defaults")
}

func TestInvalidOverridesKeepPreviousLimits(t *testing.T) {
	l, write := newTestLimits(t, "overrides: {a: {max_global_series_per_user: 7}}")
	require.NoError(t, l.Reload())
	epoch := l.For("a").Epoch
	for _, tc := range []struct{ name, file, want string }{
		{
			"unknown limit", "overrides: {a: {max_global_series_per_usr: 1}}",
			`overrides.a.max_global_series_per_usr: unknown setting; did you mean max_global_series_per_user?`,
		},
		{"unknown section", "override: {a: {max_global_series_per_user: 1}}", "line 1: field override not found"},
		{"prefix", "overrides: {team-*: {}}", "prefixes are not supported"},
		{"missing top-level key", "a: {max_global_series_per_user: 1}", `under the top-level key "overrides:"`},
		{
			"wrong type", "overrides: {a: {max_global_series_per_user: many}}",
			`overrides.a.max_global_series_per_user is "many"; must be an integer`,
		},
		{
			"out of range", "overrides: {a: {max_global_series_per_user: -1}}",
			"overrides.a: max_global_series_per_user is -1; must be positive, or 0",
		},
		{
			"future", "overrides: {a: {creation_grace_period: 2h}}",
			"creation_grace_period is 2h; must be between 0s and 30m",
		},
		{
			"exemplars exceed any memory", "overrides: {a: {max_exemplars_per_user: 2147483647}}",
			"max_exemplars_per_user is 2147483647; must be at most 10000000",
		},
		{"not a tenant", "overrides: {../a: {max_global_series_per_user: 1}}", "tenant ID"},
		{
			"one bad among good",
			"overrides: {a: {max_global_series_per_user: 1}, b: {max_global_series_per_user: -1}}", "overrides.b",
		},
		{"blank retention", "overrides: {a: {retention_period: }}", "retention_period has no value"},
		{"blank retention rules", "overrides: {a: {retention_by_selector: }}", "retention_by_selector has no value"},
		{"emptied", "", "file is empty"},
		{"only whitespace", " \n", "file is empty"},
		{"not YAML", "overrides: {", "parse YAML"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			failures := testutil.ToFloat64(l.metrics.reloadFailures)
			write(tc.file)
			require.ErrorContains(t, l.Reload(), tc.want)
			require.Equal(t, 7, l.For("a").MaxGlobalSeriesPerUser)
			require.Equal(t, epoch, l.For("a").Epoch)
			require.InDelta(t, failures+1, testutil.ToFloat64(l.metrics.reloadFailures), 0)
		})
	}
	require.NoError(t, os.Remove(l.cfg.OverridesFile))
	require.ErrorIs(t, l.Reload(), os.ErrNotExist)
	require.ErrorIs(t, l.Check(t.Context()), os.ErrNotExist)
	write("overrides: {a: {max_global_series_per_user: 7}}")
	require.NoError(t, l.Reload())
	require.NoError(t, l.Check(t.Context()))
	require.Equal(t, 7, l.For("a").MaxGlobalSeriesPerUser)
}

func TestRunReloadsOverridesFile(t *testing.T) {
	l, write := newTestLimits(t, "overrides: {a: {max_global_series_per_user: 7}}")
	faketime.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- l.Run(ctx) }()
		time.Sleep(11 * time.Second) // advances the fake clock of synctest
		synctest.Wait()
		require.Equal(t, 7, l.For("a").MaxGlobalSeriesPerUser)
		write("overrides: {a: {max_global_series_per_user: x}}")
		time.Sleep(20 * time.Second)
		synctest.Wait()
		require.Equal(t, 7, l.For("a").MaxGlobalSeriesPerUser)
		require.InDelta(t, 2, testutil.ToFloat64(l.metrics.reloadFailures), 0)
		write("overrides: {a: {max_global_series_per_user: 8}}")
		time.Sleep(10 * time.Second)
		synctest.Wait()
		require.Equal(t, 8, l.For("a").MaxGlobalSeriesPerUser)
		cancel()
		require.ErrorIs(t, <-ended, context.Canceled)
	})
}

func TestServiceFailsToStartWithInvalidFile(t *testing.T) {
	l, _ := newTestLimits(t, "overrides: {a: {max_global_series_per_user: -1}}")
	s := l.Service()
	require.ErrorContains(t, s.Start(t.Context()), "max_global_series_per_user is -1")
	<-s.Done()

	l, _ = newTestLimits(t, "")
	s = l.Service()
	require.NoError(t, s.Start(t.Context()))
	require.NoError(t, s.Stop())
}

func TestConcurrentReadsSeeOldOrNewLiveLimits(t *testing.T) {
	l, write := newTestLimits(t, "overrides: {a: {max_global_series_per_user: 7}}")
	require.NoError(t, l.Reload())
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			for range 1000 {
				if n := l.For("a").MaxGlobalSeriesPerUser; n != 7 && n != 8 {
					t.Errorf("limit %d was never set", n)
				}
			}
		})
	}
	write("overrides: {a: {max_global_series_per_user: 8}}")
	require.NoError(t, l.Reload())
	wg.Wait()
}

func TestValidateChecksEveryField(t *testing.T) {
	defaults := DefaultValues()
	require.NoError(t, defaults.Validate())
	bad := Values{
		IngestionRate:                 -1,
		IngestionBurstSize:            -1,
		MaxGlobalSeriesPerUser:        -1,
		MaxNativeHistogramBuckets:     -1,
		MaxLabelBytesPerSeries:        -1,
		OutOfOrderTimeWindow:          -1,
		CreationGracePeriod:           time.Hour,
		MaxMetadataPerUser:            -1,
		MaxExemplarsPerUser:           -1,
		IngestionTenantShardSize:      -2,
		MaxFetchedSeriesPerQuery:      -1,
		MaxFetchedChunkBytesPerQuery:  -1,
		MaxTenantsPerQuery:            -1,
		UsageLabel:                    "\xff",
		RuleSourceTenants:             "*-prod",
		MaxQueryLength:                -1,
		MaxQueuedQueries:              -1,
		MaxMemoryBytes:                512,
		MaxSeriesPerMetric:            -1,
		DropSeries:                    "[{}]",
		MetricRelabelConfigs:          "[{action: keep, regex: up}]",
		OTLPIgnoreResourceAttributes:  "[{}]",
		OTLPDropResourceAttributes:    "[{}]",
		OTLPPromoteResourceAttributes: "[{}]",
		RetentionBySelector:           "[{}]",
		BlockReplicaLabels:            "[{}]",
		BlockSourceLabels:             "[{}]",
		InfluxDBLabel:                 "__name__",
		InfluxDatabases:               "[a, b]",
		BlockedQueries:                "[{}]",
		RetentionPeriod:               -1,
		RetentionGracePeriod:          -1,
		MaxDeletions:                  -1,
		RollupInterval:                time.Minute,
		PackBlocksAfter:               -1,
		PushgatewayKeep:               -1,
		AlertmanagerURLs:              "alertmanager:9093",
		MaxRuleGroupsPerTenant:        -1,
		MaxRulesPerRuleGroup:          -1,
		MaxAlertsPerRule:              -1,
		AlertmanagerMaxAlerts:         -1,
		AlertmanagerMaxSilences:       -1,
		RuleQueryOffset:               -1,
		ExternalLabels:                "north",
		AlertRelabelConfigs:           "[null]",
	}
	err := bad.Validate()
	var fields map[string]any
	text, e := yaml.Marshal(defaults)
	require.NoError(t, e)
	require.NoError(t, yaml.Unmarshal(text, &fields))
	for field, value := range fields {
		if _, ok := value.(bool); ok {
			continue // Both values are valid.
		}
		require.ErrorContains(t, err, field+" is ", "field is not validated")
	}
	cfg := LimitsConfig{Values: defaults}
	require.ErrorContains(t, cfg.Validate(), "reload_period is 0s")
	_, err = NewLiveLimits(cfg, discard(), nil)
	require.ErrorContains(t, err, "limits: reload_period")
}

func TestContradictoryOTLPLimits(t *testing.T) {
	v := DefaultValues()
	v.OTLPIgnoreResourceAttributes = "a"
	require.ErrorContains(t, v.Validate(), "use otlp_drop_resource_attributes")
	v.OTLPPromoteAllResourceAttributes = true
	require.NoError(t, v.Validate())
	v.OTLPPromoteResourceAttributes = "b"
	require.ErrorContains(t, v.Validate(), "must be empty")
}

func TestIngestionBurst(t *testing.T) {
	v := DefaultValues()
	require.Zero(t, StaticLimits(v).For("a").IngestionBurstSize)
	v.IngestionRate = 0.01
	require.Equal(t, 1, StaticLimits(v).For("a").IngestionBurstSize)
	v.IngestionRate = 100
	require.Equal(t, 1000, StaticLimits(v).For("a").IngestionBurstSize)
	v.IngestionBurstSize = 50
	require.Equal(t, 50, StaticLimits(v).For("a").IngestionBurstSize)
}

func TestFlagsSetTheDefaults(t *testing.T) {
	f := flag.NewFlagSet("test", flag.ContinueOnError)
	f.SetOutput(io.Discard)
	var cfg LimitsConfig
	cfg.RegisterFlags(f)
	require.NoError(t, f.Parse([]string{"-limits.max-global-series-per-user=5", "-limits.creation-grace-period=1m"}))
	require.Equal(t, 5, cfg.MaxGlobalSeriesPerUser)
	require.Equal(t, time.Minute, cfg.CreationGracePeriod)
	require.NoError(t, cfg.Validate())
}

func TestGettersDoNotAllocate(t *testing.T) {
	l, _ := newTestLimits(t, "overrides: {a: {max_global_series_per_user: 7}}")
	require.NoError(t, l.Reload())
	require.Zero(t, testing.AllocsPerRun(100, func() { _, _ = l.For("a"), l.For("b") }))
}

func TestSystemTenantKeepsResourcesOfBuiltInAlerts(t *testing.T) {
	strict := DefaultValues()
	strict.MaxFetchedSeriesPerQuery, strict.MaxFetchedChunkBytesPerQuery, strict.MaxQueuedQueries = 1, 1, 1
	strict.MaxMemoryBytes, strict.MaxNativeHistogramBuckets, strict.RuleQueryOffset = 16<<20, 1, time.Hour
	require.Equal(t, defaultsOf(System, DefaultValues()), defaultsOf(System, strict))

	generous := DefaultValues()
	generous.MaxFetchedSeriesPerQuery, generous.RetentionPeriod = 0, 48*time.Hour
	require.Zero(t, defaultsOf(System, generous).MaxFetchedSeriesPerQuery)
	require.Equal(t, 48*time.Hour, defaultsOf(System, generous).RetentionPeriod)
}

func TestOverrideCannotDelayBuiltInAlerts(t *testing.T) {
	_, err := ParseOverrides([]byte("overrides: {a: {rule_query_offset: 20m}}"), DefaultValues())
	require.NoError(t, err)
	_, err = ParseOverrides([]byte("overrides: {duramen: {rule_query_offset: 20m}}"), DefaultValues())
	require.ErrorContains(t, err, "overrides.duramen: rule_query_offset is 20m")
}

func TestWarningAboutLimitsThatCanStopBuiltInAlerts(t *testing.T) {
	const allowList = "[{action: keep, source_labels: [team], regex: .+}]"
	for _, c := range []struct{ relabeling, overrides, want string }{
		{"", "", ""},
		{"", "{a: {max_series_per_metric: 1}, duramen: {retention_period: 400d, rule_query_offset: 2m}}", ""},
		{"", "{duramen: {max_series_per_metric: 1, max_query_length: 1h}}", "[max_series_per_metric max_query_length]"},
		{"[{action: labeldrop, regex: replica}]", "", ""},
		{allowList, "", "[alert_relabel_configs]"},
		{allowList, "{duramen: {alert_relabel_configs: []}}", ""},
	} {
		cfg := LimitsConfig{Values: DefaultValues(), ReloadPeriod: time.Minute}
		cfg.AlertRelabelConfigs = RelabelConfigs(c.relabeling)
		if c.overrides != "" {
			cfg.OverridesFile = filepath.Join(t.TempDir(), "overrides.yaml")
			require.NoError(t, os.WriteFile(cfg.OverridesFile, []byte("overrides: "+c.overrides), 0o600))
		}
		var log strings.Builder
		handler := slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})
		l, err := NewLiveLimits(cfg, slog.New(handler), nil)
		require.NoError(t, err)
		require.NoError(t, l.Reload())
		require.Equal(t, c.want == "", log.Len() == 0, "%+v: %s", c, &log)
		require.Contains(t, log.String(), c.want)
	}
}

func TestDefaultsKeepWhatClientsSend(t *testing.T) {
	v := DefaultValues()
	require.Zero(t, v.PushgatewayKeep, "an expired group would resolve the alert about its dead job")
	require.GreaterOrEqual(t, v.MaxExemplarsPerUser, 100_000)
}
