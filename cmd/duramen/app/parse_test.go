package app

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestErrorsSuggestTheEquivalentSetting(t *testing.T) {
	credentials := func(text string) string { return "-auth.credentials-file=" + writeFile(t, text) }
	for _, tc := range [][2]string{
		{"-runtime-config.file=x", "use -limits.overrides-file"},
		{"-distributor.ingestion-rate-limit=1", "did you mean -limits.ingestion-rate?"},
		{"-compactor.blocks-retention-period=1y", "did you mean -limits.retention-period?"},
		{"-blocks-storage.s3.endpoint=x", "did you mean -bucket.s3.endpoint?"},
		{"-querier.max-query-parallelism=1", "remove it"},
		{"-ruler.lookback-delta=1m", "did you mean -querier.lookback-delta?"},
		{"{bucket: {filesystem: {directory: b}}, memberlist: {join: dns+a:7946}}", "remove dns+"},
		{"blocks_storage: {}", "use bucket"},
		{"s3: {}", "did you mean bucket.s3?"},
		{"log.level: info", "nested key"},
		{"compactor: {retention_period: 1y}", "did you mean limits.retention_period?"},
		{"limits: {request_rate: 1}", "not supported"},
		{"limits: {zzz: 1}", "duramen -h"},
		{"limits: {ingestion_rate: 0}", "rejects writes in Mimir"},
		{"limits: {alert_relabel_configs: [{sourceLabels: [a]}]}", "did you mean source_labels?"},
		{"bucket: {s3: {access_key_id: ${KEY}}}", "${KEY} is not expanded; set -config.expand-env"},
		{credentials("credential: []"), "did you mean credentials?"},
		{credentials("credentials:" + strings.Repeat("\n- tenant: a", 100)), "did you mean tenants? (and 99 more"},
		{credentials("x-a: &a {name: shared}\ncredentials: [{<<: *a}]"), `("shared"): may is empty`},
	} {
		arg := tc[0]
		if arg[0] != '-' {
			arg = "-config.file=" + writeFile(t, arg)
		}
		cmd, err := Parse([]string{"-config.check", arg}, nil)
		if err == nil {
			err = Execute(cmd, io.Discard)
		}
		require.ErrorContains(t, err, tc[1], tc[0])
		require.Less(t, len(err.Error()), 400, err)
	}
}

func TestExpandEnv(t *testing.T) {
	parse := func(text string, environ ...string) (*Command, error) {
		return Parse([]string{"-config.expand-env", "-config.file=" + writeFile(t, text)}, environ)
	}
	cmd, err := parse("limits: {max_deletions: ${DURAMEN_N}}", "DURAMEN_N=7")
	require.NoError(t, err)
	require.Equal(t, 7, cmd.Config.Limits.MaxDeletions)

	for text, want := range map[string]string{
		"data_dir: ${UNSET}":                                 "UNSET is not set",
		"data_dir: a$hunter":                                 "write $$",
		"limits: {retention_period: ${EMPTY}}":               "has no value",
		"limits: {max_deletions: ${S}}":                      `is "${S}"`,
		"log: {level: ${S}}":                                 "${S}",
		"target: ${S}":                                       "${S}",
		"limits: {external_labels: {'': ${S}}}":              "${S}",
		"limits: {alert_relabel_configs: [{modulus: ${S}}]}": "${S}",
	} {
		_, err := parse(text, "EMPTY=", `S=hunter"2,hunter3`)
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "hunter")
	}
}

func TestAmbiguousLimitsAreRejectedOnlyInFiles(t *testing.T) {
	const limits = "limits: {ingestion_rate: 0, blocked_queries: [{pattern: slow}]}\n"
	for _, rest := range []string{"", "data_dir: data"} {
		_, err := Parse([]string{"-config.check", "-config.file=" + writeFile(t, limits+rest)}, nil)
		require.ErrorContains(t, err, "rejects writes", rest)
		require.ErrorContains(t, err, "add regex: false", rest)
	}
	_, err := Parse([]string{"-limits.blocked-queries=[{pattern: slow}]"}, nil)
	require.NoError(t, err)
}
