package tenant

import (
	"fmt"
	"log/slog"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/settings/compat"
)

func TestSharedLimitNamesAreReviewed(t *testing.T) {
	for field := range reflect.TypeFor[Values]().Fields() {
		k, shared := compat.LookupLimit(field.Tag.Get("yaml"))
		require.Equal(t, shared, k.Reviewed,
			"Mimir or Cortex has the limit %s; adopt its meaning and add it to sharedLimits, or rename yours", k.Name)
	}
}

func TestFileDefaultsApplyToUnlistedTenants(t *testing.T) {
	l, write := newTestLimits(t, "overrides: {removed: {max_global_series_per_user: 1}}")
	require.NoError(t, l.Reload())
	epoch := l.For("unlisted").Epoch

	write("overrides: {listed: {ingestion_rate: 5}, blank: }\ndefaults: {max_global_series_per_user: 7}")
	require.NoError(t, l.Reload())
	for _, id := range []string{"listed", "blank", "unlisted", "removed"} {
		require.Equal(t, 7, l.For(id).MaxGlobalSeriesPerUser, id)
	}
	require.Zero(t, l.For(System).MaxGlobalSeriesPerUser)
	require.NotEqual(t, epoch, l.For("unlisted").Epoch)

	write("{}")
	require.NoError(t, l.Reload())
	require.Zero(t, l.For("unlisted").MaxGlobalSeriesPerUser+l.For("listed").MaxGlobalSeriesPerUser)
}

func TestOverridesAcceptMergeKeys(t *testing.T) {
	l, _ := newTestLimits(t, `
x-small: &small {ingestion_rate: 1, max_global_series_per_user: 1e6, external_labels: &labels {a: x, b: x}}
x-large: &large {ingestion_rate: 2, max_global_series_per_user: 2, max_deletions: 2}
overrides:
  <<: {merged: *large}
  a: {ingestion_rate: 3_000, <<: [*small, *large], external_labels: {<<: *labels, b: z}}`)
	require.NoError(t, l.Reload())
	require.Equal(t, []any{3000., 1_000_000, 2, `{a="x", b="z"}`, 2}, []any{
		l.For("a").IngestionRate, l.For("a").MaxGlobalSeriesPerUser, l.For("a").MaxDeletions,
		l.For("a").ExternalLabels.String(), l.For("merged").MaxGlobalSeriesPerUser,
	})
}

func TestValuesWithAnotherMeaningInMimirAreRejected(t *testing.T) {
	l, write := newTestLimits(t, `overrides: {a: {ingestion_rate: "0", blocked_queries: }}`)
	require.NoError(t, l.Reload())
	for limits, want := range map[string]string{
		"ingestion_rate: 0":                      `write "0" in quotes for no limit`,
		"<<: {ingestion_rate: -0.0}":             "rejects writes",
		"ingestion_burst_size: 0x0":              "rejects writes",
		"max_metadata_per_user: 0":               "no limit in Cortex",
		"ingestion_rate: 010":                    "octal",
		"max_fetched_chunk_bytes_per_query: 010": "octal",
		"out_of_order_time_window: 60":           "must be a duration",
		"blocked_queries: null":                  "write []",
		"ha_cluster_label: !!binary YQ==":        "not supported",
		"ha_cluster_label: ${LABEL}":             "is not expanded",
	} {
		write("defaults: {blocked_queries: [{pattern: sum(up)}]}\noverrides: {a: {" + limits + "}}")
		require.ErrorContains(t, l.Reload(), want, limits)
	}
}

func TestRepeatedMistakesAreReportedOnce(t *testing.T) {
	var same, distinct strings.Builder
	for i := range 2000 {
		fmt.Fprintf(&same, "  t.%d: {compactor_blocks_retention_period: 1y}\n  u.%[1]d: {max_deletions: -1}\n", i)
		fmt.Fprintf(&distinct, "  t%d: {max_deletions: x%[1]d}\n", i)
	}
	l, write := newTestLimits(t, "overrides:\n"+same.String())
	require.EqualError(t, l.Reload(), "limits.overrides_file "+l.cfg.OverridesFile+": line 2: overrides.t.0."+
		"compactor_blocks_retention_period: unknown setting; did you mean retention_period? (and 1999 more like "+
		"this)\nline 3: overrides.u.0: max_deletions is -1; must be positive, or 0 for no limit (and 1999 more like "+
		"this)")

	write("overrides:\n  long: {max_deletions: " + strings.Repeat("x", 9999) + "}\n" + distinct.String())
	require.Less(t, len(l.Reload().Error()), 2500)
}

func TestSurprisingOverridesAreLogged(t *testing.T) {
	l, write := newTestLimits(t, "")
	var log strings.Builder
	l.log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	l.cfg.RetentionPeriod = 400 * SystemHistory
	for _, tc := range [][2]string{
		{"defaults: {retention_period: 30d, ingestion_rate: 5}", `replace configured limits.*=\[retention_period\]`},
		{"{}", `^[^\n]*retention of tenant changed.*\(defaults\) from=30d to=400d`},
		{"defaults: {retention_period: 400d}", `^$`},
		{"overrides: {defaults: {ingestion_rate: 5}}", `overrides.defaults is a tenant`},
	} {
		log.Reset()
		write(tc[0])
		require.NoError(t, l.Reload())
		require.Regexp(t, tc[1], log.String())
	}
}

func TestAmbiguousValuesAreRejected(t *testing.T) {
	base := DefaultValues()
	base.IngestionRate = 5
	got, err := ParseOverrides([]byte(`overrides: {a: {ingestion_tenant_shard_size: -1, ingestion_rate: "0", `+
		`blocked_queries: [{pattern: "(?:)slow"}]}}`), base)
	require.NoError(t, err)
	require.Zero(t, got.Tenants["a"].IngestionRate)
	require.True(t, resolve(got.Tenants["a"], 1).BlockedQueries[0].Matches("sum(slow)", "sum(slow)"))

	const shared = "overrides:\n  a: {ingestion_rate: 0, blocked_queries: [{pattern: slow}]}\n"
	for _, rest := range []string{"", "  b: {typo: 1}", "  b: {max_deletions: 1}"} {
		_, err = ParseOverrides([]byte(shared+rest), base)
		require.ErrorContains(t, err, "rejects writes", rest)
		require.ErrorContains(t, err, "add regex: false", rest)
	}
}

func TestSeriesLimitWarningSeesFileDefaults(t *testing.T) {
	l, write := newTestLimits(t, "defaults: {max_global_series_per_user: 7}")
	var log strings.Builder
	l.log = slog.New(slog.NewTextHandler(&log, nil))
	l.ExpectSeriesLimit()
	require.NoError(t, l.Reload())
	require.NotContains(t, log.String(), "no default series limit")

	write("{}")
	require.NoError(t, l.Reload())
	require.Contains(t, log.String(), "no default series limit")
}
