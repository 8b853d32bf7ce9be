package ctl

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/poll"
)

// TestRuleFilesRoundTrip loads rule files into a server and reads them back. The names contain
// characters that are special in URL paths or in YAML.
func TestRuleFilesRoundTrip(t *testing.T) {
	dir := t.TempDir()
	url := "-url=" + startNode(t, dir).URL
	file := func(name, text string) string {
		name = filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
		return name
	}
	var specialNames strings.Builder
	for _, namespace := range []string{"a/b", "a%2Fb", "ä ö?#", "1", "- x: &y", "…/"} {
		fmt.Fprintf(&specialNames, "---\nnamespace: %q\ngroups:\n", namespace)
		for _, group := range []string{"/", "g/h", "%", "null", "a+b;c,d", "'\"", " x "} {
			fmt.Fprintf(&specialNames,
				"- name: %q\n  query_offset: 0s\n  labels: {}\n  rules: [{record: r, expr: \" sum(\\n  up )\", "+
					"labels: {a: ' b'}}]\n", group)
		}
	}
	tools := file("tools.yml", specialNames.String())
	plain := file("plain.rules.yml", `groups:
- name: up
  interval: 60s
  rules:
  - record: job:up:sum
    expr: sum by (job) (up)
  - alert: Down
    expr: up == 0
    for: 5m
    annotations: {summary: '{{ $labels.job }}'}
`)
	rules := func(code int, args ...string) result {
		t.Helper()
		s := ctl(t, nil, append([]string{"rules"}, args...)...)
		require.Equal(t, code, s.code, "%s%s", s.out, s.stderr)
		return s
	}
	rules(1, "get", url)
	s := rules(3, "diff", url, tools, plain)
	require.Contains(t, s.out, `+ group "up" in namespace "plain.rules", 2 rules`)
	require.Equal(t, s.out, rules(3, "load", url, "-dry-run", tools, plain).out)
	require.Contains(t, rules(0, "load", url, tools, plain).out, "43 groups changed, 0 rejected")
	require.Empty(t, rules(0, "diff", url, "-prune-all", tools, plain).out)

	saved := file("saved.yml", rules(0, "get", url).out)
	require.Empty(t, rules(0, "diff", url, "-prune-all", saved).out)
	require.Regexp(t, `plain.rules +up +1m +2`, rules(0, "list", url).out)
	rules(0, "delete", url, "a/b", "g/h")
	require.Equal(t, "+ group \"g/h\" in namespace \"a/b\", 1 rules\n", rules(3, "diff", url, saved).out)
	rules(0, "delete", url, "a/b")
	rules(3, "delete", url, "a/b")
	require.Contains(t, rules(0, "load", url, saved).out, "7 groups changed")

	changed := file("plain.rules.yml",
		"groups: [{name: up, interval: 1m, rules: [{record: 'job:up:sum', expr: sum(up)}]}, {name: new}]")
	s = rules(3, "diff", url, "-prune", changed)
	require.Contains(t, s.out, "  - record: job:up:sum\n  - expr: sum by (job) (up)\n")
	require.Contains(t, s.out, "  + record: job:up:sum\n  + expr: sum(up)\n")
	require.Contains(t, rules(0, "load", url, "-prune-all", changed).out, "44 groups changed")
	require.Len(t, strings.Split(strings.TrimSpace(rules(0, "list", url).out), "\n"), 3)

	invalid := file("wrong.yml", "groups:\n- name: g\n  rules:\n  - record: r\n    expr: up +\n  - record: r\n")
	for _, command := range []string{"check", "load"} {
		s = rules(3, command, invalid)
		require.Contains(t, s.stderr, invalid+":5:11: group \"g\", rule 1, \"r\": could not parse expression")
		require.Contains(t, s.stderr, "rule 2, \"r\": field 'expr' must be set")
	}
	require.Contains(t, rules(3, "check", file("config.yml", "global: {}")).stderr,
		"line 1: field global not found in a rule file")
	duplicate := file("twice.yml",
		"groups:\n- {name: g, rules: [{record: r, expr: up}]}\n- {name: h, rules: [{record: r, expr: down}]}")
	require.Contains(t, rules(3, "check", duplicate).stderr,
		`duplicate rule r{}: defined in group "g" in namespace "twice" and in group "h"`)
	require.Contains(t, rules(3, "check", duplicate, duplicate).stderr, "is defined more than once")
	rules(0, "check", changed)
}

func TestRulesKeepSourceTenants(t *testing.T) {
	dir := t.TempDir()
	n, file := startNode(t, dir, "-limits.rule-source-tenants=a,b"), filepath.Join(dir, "rules.yml")
	run := func(command, content string) result {
		require.NoError(t, os.WriteFile(file, []byte(content), 0o600))
		return ctl(t, nil, "rules", command, "-url="+n.URL, "-tenant=owner", file)
	}
	const groups = "groups: [{name: g, source_tenants: [%s], rules: [{record: r, expr: up}]}]"
	s := run("load", fmt.Sprintf(groups, "b, a"))
	require.Zero(t, s.code, s.stderr)

	stored := ctl(t, nil, "rules", "get", "-url="+n.URL, "-tenant=owner").out
	require.Regexp(t, `source_tenants:\s+- b\s+- a\n`, stored)
	require.Zero(t, run("diff", stored).code)
	require.Contains(t, run("diff", fmt.Sprintf(groups, "a")).out,
		"1 rules\n  - source_tenants: [b, a]\n  + source_tenants: [a]\n")
	require.Contains(t, run("load", fmt.Sprintf(groups, "c")).stderr, "rule_source_tenants")

	s = ctl(t, nil, "query", "-url="+n.URL, "-tenant=a|b", "vector(4711)")
	require.Zero(t, s.code, s.stderr)
	require.Contains(t, s.out, "4711")
}

// TestRulesImport imports rule groups from bucket objects in the format of Cortex and Mimir.
func TestRulesImport(t *testing.T) {
	dir := t.TempDir()
	n, sourceBucket := startNode(t, dir), t.TempDir()
	object := func(tenant, name string, more ...byte) {
		text := func(field byte, s string) string { return string([]byte{field<<3 | 2, byte(len(s))}) + s }
		data := text(1, name) + text(2, "node/a") + text(4, text(1, "sum(up)")+text(2, "up:sum")) + string(more)
		namespaceDir := filepath.Join(sourceBucket, "rules", tenant, "bm9kZS9h")
		require.NoError(t, os.MkdirAll(namespaceDir, 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(namespaceDir, name), []byte(data), 0o600))
	}
	object("team-a", "up")
	object("team-a", "aligned", 12<<3, 1)
	object("team-b", "up")
	args := []string{"rules", "import", "-bucket=" + sourceBucket, "-url=" + n.URL}
	s := ctl(t, nil, append(args, "-dry-run")...)
	require.Equal(t, 3, s.code)
	require.Equal(t, "tenant team-a:\n+ group \"up\" in namespace \"node/a\", 1 rules\ntenant team-b:\n+ group "+
		"\"up\" in namespace \"node/a\", 1 rules\n", s.out)
	s = ctl(t, nil, append(args, "team-b")...)
	require.Zero(t, s.code, s.stderr)
	s = ctl(t, nil, args...)
	require.Equal(t, 3, s.code, "the unsupported group must be skipped")
	require.Contains(t, s.stderr,
		`group "aligned" of namespace "node/a": align_evaluation_time_on_interval is not supported`)
	require.Contains(t, s.out, "tenant team-a:\n1 groups changed, 0 rejected\ntenant team-b:\n0 groups changed")
	s = ctl(t, nil, "rules", "get", "-url="+n.URL, "-tenant=team-a", "node/a", "up")
	require.Contains(t, s.out, "record: up:sum")
	s = ctl(t, nil, append(args, "-prefix=alerts/")...)
	require.Equal(t, 1, s.code, s.stderr)
}

// TestRulesBackfill backfills recording rules and checks that the samples have the timestamps at
// which the server would have evaluated the rules.
func TestRulesBackfill(t *testing.T) {
	dir := t.TempDir()
	n := startNode(t, dir)
	bucket, url := "-bucket="+filepath.Join(dir, "data", "bucket"), "-url="+n.URL
	begin := time.Now().Add(-72 * time.Hour).Truncate(24 * time.Hour).Add(23 * time.Hour) // The data spans midnight.
	var text strings.Builder
	for room := range 2 {
		for i := range 120 / (room + 1) { // The second series ends after one hour.
			fmt.Fprintf(&text, "temperature{room=\"%d\"} %d %d\n",
				room, i*(room+1), begin.Add(time.Duration(i)*time.Minute).Unix())
		}
	}
	fmt.Fprintf(&text, "events{__temporality__=\"delta\"} 1 %d\n", begin.Add(time.Minute).Unix())
	text.WriteString("# EOF\n")
	source, blocks, file := filepath.Join(dir, "source.txt"), filepath.Join(dir,
		"blocks"), filepath.Join(dir, "rooms.yml")
	require.NoError(t, os.WriteFile(source, []byte(text.String()), 0o600))
	promtool, err := process.Tool("promtool")
	require.NoError(t, err)
	out, err := exec.CommandContext(t.Context(), promtool, "tsdb", "create-blocks-from", "openmetrics", source,
		blocks).CombinedOutput()
	require.NoError(t, err, string(out))
	s := ctl(t, nil, "blocks", "upload", bucket, "-tenant=team-a", url, blocks)
	require.Zero(t, s.code, s.out+s.stderr)

	require.NoError(t, os.WriteFile(file, []byte(`groups:
- name: temperature
  interval: 30s
  labels: {site: north}
  rules:
  - {record: 'room:temperature', expr: 'temperature * 2'}
  - {record: 'temperature:max', expr: 'max by (site) (room:temperature)', labels: {kind: max}}
  - {record: 'temperature:count', expr: 'count(last_over_time(room:temperature[1m]))'}
  - {record: 'itself', expr: 'itself + 1 or vector(1)'}
  - {record: 'same', expr: temperature, labels: {room: all}}
  - {record: 'events:sum', expr: 'sum(events)'}
  - {alert: Hot, expr: 'temperature:max > 100'}
`), 0o600))
	s = ctl(t, nil, "rules", "load", "-tenant=team-a", url, file)
	require.Zero(t, s.code, s.stderr)
	backfill := func(args ...string) result {
		return ctl(t, nil, append([]string{
			"rules", "backfill", bucket, "-tenant=team-a", url, "-from=" + begin.Format(time.RFC3339),
			"rooms", "temperature",
		}, args...)...)
	}
	s = backfill()
	require.Equal(t, 1, s.code)
	require.Contains(t, s.stderr,
		"rule itself cannot be backfilled because it reads itself from the previous evaluation")
	s = backfill("events:sum")
	require.Equal(t, 1, s.code)
	require.Contains(t, s.stderr, "a recording rule repeats or skips deltas")
	s = backfill("-to=+1h")
	require.Equal(t, 2, s.code)
	require.Contains(t, s.stderr, "must not be in the future")
	only := []string{
		"-to=" + begin.Add(3*time.Hour).Format(time.RFC3339), "room:temperature", "temperature:max",
		"temperature:count",
	}
	s = backfill(only...)
	require.Zero(t, s.code, s.out+s.stderr)
	t.Log(s.out)

	c := client.Duramen(n.URL, "team-a")
	defer c.CloseIdle()
	end := begin.Add(3 * time.Hour).UnixMilli()
	samples := func(name string) []client.Series {
		t.Helper()
		got, err := c.Samples(t.Context(), name, end, 4*3600_000)
		require.NoError(t, err)
		return got
	}
	rooms, highest := samples("room:temperature"), samples("temperature:max")
	require.Len(t, rooms, 2)
	require.Len(t, highest, 1)
	require.Equal(t, map[string]string{"__name__": "temperature:max", "site": "north", "kind": "max"},
		highest[0].Metric)
	// The rules produce two samples per minute while the input series exists, and during the
	// five-minute lookback after its last sample.
	require.InDelta(t, 2*(120+4), len(rooms[0].Values), 1)
	require.InDelta(t, 2*(60+4), len(rooms[1].Values), 1)
	require.Len(t, highest[0].Values, len(rooms[0].Values))
	var state struct {
		Groups []struct {
			At time.Time `json:"evaluated_up_to"`
		}
	}
	poll.Until(t, func() bool {
		a, err := c.Get(t.Context(), "/api/v1/rule_groups")
		return err == nil && json.Unmarshal([]byte(a.Body), &state) == nil && !state.Groups[0].At.IsZero()
	}, time.Minute, 100*time.Millisecond)
	const interval = 30_000
	for i, v := range highest[0].Values {
		require.Equal(t, (state.Groups[0].At.UnixMilli()-60_000)%interval, v.T%interval,
			"timestamps must be aligned with the server's evaluation times")
		require.Equal(t, rooms[0].Values[i].T, v.T)
	}
	// A recorded series goes stale as soon as it ends, so dependent rules do not see it during the
	// lookback period.
	require.InDelta(t, 2*(60+4), strings.Count(fmt.Sprint(samples("temperature:count")[0].Values), " 2"), 3)

	s = backfill(only...)
	require.Zero(t, s.code, s.out+s.stderr)
	require.Equal(t,
		"room:temperature: 0 new samples\ntemperature:max: 0 new samples\ntemperature:count: 0 new samples\n", s.out)

	s = backfill("-to="+begin.Add(time.Hour).Format(time.RFC3339), "same")
	require.Equal(t, 3, s.code, s.out)
	require.Contains(t, s.stderr, "rule same failed at")
	require.Contains(t, s.stderr, "same labelset")
}
