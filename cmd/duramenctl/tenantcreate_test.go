package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

var createTenant = command("tenant", "create", "-credentials-file=c.yaml", "-overrides-file=o.yaml")

func fileText(t *testing.T, name string) string {
	data, err := os.ReadFile(name)
	require.NoError(t, err)
	return string(data)
}

func TestTenantCreateKeepsComments(t *testing.T) {
	const shop = "  shop:\n    ingestion_rate: 5\n"
	for before, want := range map[string]string{
		"":                              "overrides:\n" + shop,
		"{}":                            "overrides:\n" + shop,
		"# a":                           "# a\noverrides:\n" + shop,
		"overrides: # a\n":              "overrides: # a\n" + shop,
		"# a\noverrides: {} # b\n":      "# a\noverrides: # b\n" + shop,
		"overrides: {x: {}} # a\n":      "overrides: {x: {}, shop: {ingestion_rate: 5}} # a\n",
		"overrides:\n\n  x: {}   # a":   "overrides:\n\n  x: {}   # a\n" + shop,
		"overrides:\n x: {}\n\n# end\n": "overrides:\n x: {}\n shop:\n   ingestion_rate: 5\n\n# end\n",

		"defaults: {}\n": "defaults: {}\noverrides:\n" + shop,
		"x-a: &a {}\noverrides:\n  x: {<<: *a}\n":  "x-a: &a {}\noverrides:\n  x: {<<: *a}\n" + shop,
		"x-a: &a\n  x: {}\noverrides: *a\n":        "x-a: &a\n  x: {}\n" + shop + "overrides: *a\n",
		"overrides: &o\n  x: &a {}\n  z: {<<: *a}": "overrides: &o\n  x: &a {}\n  z: {<<: *a}\n" + shop,
	} {
		t.Chdir(t.TempDir())
		const head, tail = "credentials:\n\n- name: x   # a\n", "\n# b\nissuers: []\n"
		require.NoError(t, os.WriteFile("real.yaml", []byte(head+tail), 0o640))
		require.NoError(t, os.Symlink("real.yaml", "c.yaml"))
		require.NoError(t, os.WriteFile("o.yaml", []byte(before), 0o600))
		code, out, errs := createTenant(t, "shop", "-limit", "ingestion_rate=5")
		require.Zero(t, code, "%q: %s", before, errs)
		require.NotContains(t, out, "dmn_")
		require.Equal(t, want, fileText(t, "o.yaml"))
		require.Regexp(t, "(?s)^"+head+"- name: shop-prometheus.*expect: continuous.*"+regexp.QuoteMeta(tail)+"$",
			fileText(t, "real.yaml"))
		info, err := os.Stat("real.yaml")
		require.NoError(t, err)
		require.Equal(t, os.FileMode(0o640), info.Mode())
	}
}

func TestFailedTenantCreateChangesNoFile(t *testing.T) {
	t.Chdir(t.TempDir())
	createTenant(t, "shop")
	require.NoError(t, os.WriteFile("taken-team.token", nil, 0o600))
	snapshot := func() map[string]string {
		names, _ := filepath.Glob("*")
		files := map[string]string{}
		for _, name := range names {
			files[name] = fileText(t, name)
		}
		return files
	}
	before := snapshot()
	for line, want := range map[string]string{
		"shop":                        "already has the credential",
		"new -login=company:groups=a": "has no issuer",
		"new -login=groups=a":         "must have the form",
		"taken":                       "file exists",
		"s*":                          "must not contain *",
		"duramen":                     "reserved",
		"a -tokendir=x":               "did you mean -token-dir?",
		"a -address=x":                "did you mean -url?",
		"a -limit ingestion_rat=1":    "did you mean ingestion_rate?",
		"a -limit ingestion_rate=-1":  "ingestion_rate",
		"a -overrides-file=no/o.yaml": "no such file",
		"a -credentials-file=o.yaml -overrides-file=c.yaml": "no top-level key",
	} {
		code, _, errs := createTenant(t, strings.Fields(line)...)
		require.NotZero(t, code, line)
		require.Contains(t, errs, want)
		require.Equal(t, before, snapshot(), line)
	}
}

func TestConcurrentTenantCreateKeepsAllTenants(t *testing.T) {
	t.Chdir(t.TempDir())
	var runs sync.WaitGroup
	for i := range 8 {
		runs.Go(func() { createTenant(t, strconv.Itoa(i)) })
	}
	runs.Wait()
	require.Equal(t, 16, strings.Count(fileText(t, "c.yaml"), "token_sha256"))
}

func TestTenantCreateDetectsExistingTenant(t *testing.T) {
	t.Chdir(t.TempDir())
	const file = `credentials:
- {name: agent, tenants: [shop], may: [write]}
- {name: teams, tenants: [team-*], may: [write]}
- {name: pods, tenant_from: namespace, may: [write]}
`
	require.NoError(t, os.WriteFile("c.yaml", []byte(file), 0o600))
	_, _, errs := createTenant(t, "shop")
	require.Contains(t, errs, "agent already lists tenant shop")
	require.Equal(t, file, fileText(t, "c.yaml"))
	code, _, errs := createTenant(t, "shop", "-existing")
	require.Zero(t, code, errs)
	_, _, errs = createTenant(t, "team-a")
	require.Regexp(t, "(?s)credential teams.*credential pods.*Added tenant", errs)
}

func TestTenantCreateWritesLimitsThatTheServerAccepts(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("o.yaml", []byte("defaults: {ha_cluster_label: site}\n"), 0o600))
	for limit, want := range map[string]string{
		"ha_replica_label=site":             "must differ",
		"blocked_queries=[{pattern: slow}]": "add regex: false",
	} {
		_, _, errs := createTenant(t, "a", "-limit", limit)
		require.Contains(t, errs, want)
	}

	code, _, errs := createTenant(t, "a", "-limit=ha_replica_label=cluster", "-limit=ingestion_rate=0")
	require.Zero(t, code, errs)
	require.Contains(t, fileText(t, "o.yaml"), `ingestion_rate: "0"`)
}
