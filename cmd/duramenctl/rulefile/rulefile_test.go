package rulefile

import (
	"encoding/json"
	"flag"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

// list has the field order of kubectl.
const list = `apiVersion: v1
items:
- apiVersion: monitoring.coreos.com/v1
  kind: PrometheusRule
  metadata:
    annotations: {monitoring.grafana.com/source_tenants: "x, z"}
    generation: 1
    name: c
    namespace: a-b
  spec:
    groups:
    - name: g
      partial_response_strategy: Warn
      rules:
      - expr: 1
        record: one
  status: {}
- apiVersion: monitoring.coreos.com/v1
  kind: PrometheusRule
  metadata:
    name: b-c
    namespace: a
  spec:
    groups:
    - name: g
      rules:
      - alert: Down
        expr: up < 1
kind: List
metadata:
  resourceVersion: ""
`

const single = "kind: PrometheusRule\nmetadata: {name: a}\nspec: {groups: [{name: g}]}\n"

func read(text string) (Files, error) { return Reader{}.Read(strings.NewReader(text), []string{"-"}) }

func listFormats(t *testing.T) []string {
	var value any
	require.NoError(t, yaml.Unmarshal([]byte(list), &value))
	asJSON, err := json.MarshalIndent(value, "", "\t")
	require.NoError(t, err)
	return []string{list, string(asJSON), strings.Replace(list, "kind: List", "kind: PrometheusRuleList", 1)}
}

func TestReadsLists(t *testing.T) {
	for _, text := range listFormats(t) {
		files, err := read(text)
		require.NoError(t, err)
		require.NoError(t, files.CheckComplete(false))
		require.Equal(t, []string{"kubernetes/a-b/c", "kubernetes/a/b-c"}, files[0].Objects)
		groups := files.Groups()
		require.Equal(t, "1", groups[0].Rules[0].Expr)
		require.Equal(t, []string{"x", "z"}, groups[0].SourceTenants)
		require.Equal(t, "up < 1", groups[1].Rules[0].Expr)
	}
}

func TestTruncatedListIsRejected(t *testing.T) {
	for _, text := range listFormats(t) {
		want, err := read(text)
		require.NoError(t, err)
		for n := range len(text) {
			if got, err := read(text[:n]); err == nil {
				require.Equal(t, want.Groups(), got.Groups(), text[:n])
			}
		}
	}
}

func TestOutputOfOneFailedCommandIsIncomplete(t *testing.T) {
	for _, second := range []string{"", "{}", "{kind: List, items: [{kind: ServiceMonitor}]}"} {
		files, err := read(list + "---\n" + second)
		require.NoError(t, err)
		require.Error(t, files.CheckComplete(false), second)
	}
	files, err := read("---\n" + list + "---\ngroups: []")
	require.NoError(t, err)
	require.NoError(t, files.CheckComplete(false))
}

func TestEmptyFlagDoesNotSelectTheDefault(t *testing.T) {
	var flags flag.FlagSet
	new(Reader).RegisterFlags(&flags)
	flags.VisitAll(func(f *flag.Flag) { require.Error(t, f.Value.Set(""), f.Name) })
}

func TestReadsMixedStream(t *testing.T) {
	file, err := Reader{prefix: "eu", namespace: "shop"}.Parse("dir/plain.yml", []byte(
		"---\n# empty\n---\nkind: Service\nspec: {ports: []}\n---\n"+single+"---\ngroups: [null, {name: g}]"))
	require.NoError(t, err)
	require.Len(t, file.Groups, 2)
	require.Equal(t, "eu/shop/a", file.Groups[0].Namespace)
	require.Equal(t, "plain", file.Groups[1].Namespace)
}

func TestRejectsInvalidInput(t *testing.T) {
	for _, c := range [][2]string{
		{strings.Replace(list, "up < 1", "up <", 1), `stdin:28:15: group "g".*in PrometheusRule a/b-c`},
		{
			strings.Replace(list, "record:", "recrod:", 1),
			`line 16: field recrod not found in a rule \(in PrometheusRule a-b/c\)$`,
		},
		{strings.Replace(list, "rules:", "rulez:", 1), "field rulez not found in a rule group"},
		{strings.Replace(list, "groups:", "group:", 1), "field group not found in the spec"},
		{strings.Replace(list, "spec:", "specs:", 1), "a-b/c has no spec"},
		{strings.Replace(list, "Warn", "maybe", 1), "must be abort or warn"},
		{strings.Replace(list, "name: c", "name: c/d", 1), "must not contain a slash"},
		{strings.Replace(list, "Rule\n", "Rules\n", 1), "did you mean"},
		{list + "  continue: abc", "incomplete"},
		{single + "---\n" + single, "PrometheusRule kubernetes/default/a is defined more than once"},
		{"kind: PrometheusRule\nspec: {}", "needs metadata.name"},
		{"&a {kind: List, items: [*a]}", "contains itself"},
		{`{"kind": "Status", "apiVersion": "v1", "code": 403}`, "error response of the Kubernetes API"},
		{"kind: PrometheusRule\nmetadata: {name: a}\nspec: {}\ngroups: [{name: g}]", "outside its spec"},
		{"error: no access", "stdin:line 1: field error not found in a rule file"},
	} {
		_, err := read(c[0])
		require.Error(t, err, c[0])
		require.Regexp(t, c[1], err.Error())
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(list))
	f.Add([]byte(single))
	f.Fuzz(func(t *testing.T, content []byte) {
		file, _ := Reader{}.Parse("f", content)
		for _, namespace := range file.Objects {
			require.True(t, Reader{}.Owns(namespace))
		}
	})
}

func TestEmptyDurationsOfAnObjectAreUnset(t *testing.T) {
	const fields = `name: g, interval: "", query_offset: "", rules: [{alert: A, expr: up, for: "", labels: {for: ""}}]`
	got, err := read(strings.Replace(single, "name: g", fields, 1))
	require.NoError(t, err)
	want, err := read(strings.Replace(single, "name: g",
		`name: g, rules: [{alert: A, expr: up, labels: {for: ""}}]`, 1))
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func TestDecodingErrorNamesTheObject(t *testing.T) {
	_, err := read(strings.Replace(list, "expr: up < 1", "for: 999y", 1))
	require.ErrorContains(t, err, "(in PrometheusRule a/b-c)")
}
