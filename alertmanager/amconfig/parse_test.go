package amconfig

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/prometheus/alertmanager/config"
	"github.com/prometheus/alertmanager/dispatch"
	"github.com/prometheus/alertmanager/matcher/parse"
	"github.com/prometheus/alertmanager/pkg/labels"
	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/inputcost/templates"
)

const minimal = "route: {receiver: r}\nreceivers:\n- name: r\n"

// kubernetes has the routes and inhibit rules that kube-prometheus installs.
const kubernetes = `
route:
  receiver: Default
  group_by: [namespace]
  repeat_interval: 12h
  routes:
  - {receiver: Watchdog, matchers: [alertname = Watchdog]}
  - {receiver: "null", matchers: [alertname = InfoInhibitor]}
  - {receiver: Critical, matchers: [severity = critical]}
receivers: [{name: Default}, {name: Watchdog}, {name: Critical}, {name: "null"}]
inhibit_rules:
- {source_matchers: [severity = critical], target_matchers: [severity =~ warning|info], equal: [namespace, alertname]}
- {source_matchers: [severity = warning], target_matchers: [severity = info], equal: [namespace, alertname]}
- {source_matchers: [alertname = InfoInhibitor], target_matchers: [severity = info], equal: [namespace]}
`

func unlimited(int64) error { return nil }

// withReceiver and withRoute put the settings on line 4.
func withReceiver(settings string) string { return minimal + "  " + settings }

func withRoute(settings string) string {
	return "receivers: [{name: r}]\nroute:\n  receiver: r\n  routes: [{" + settings + "}]"
}

func numbered(format string, n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, format, i)
	}
	return b.String()
}

func mustParse(t *testing.T, text string) *Config {
	t.Helper()
	c, err := Parse(Definition{Text: text}, unlimited)
	require.NoError(t, err)
	return c
}

func rejection(t *testing.T, text string) string {
	t.Helper()
	_, err := Parse(Definition{Text: text}, unlimited)
	require.Error(t, err)
	require.Equal(t, errkind.Invalid, errkind.Of(err))
	return err.Error()
}

func TestKnownConfigurationsRouteAsUpstream(t *testing.T) {
	dir, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/prometheus/alertmanager").Output()
	require.NoError(t, err)
	example, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(dir)), "doc/examples/simple.yml"))
	require.NoError(t, err)

	decisions := func(root *dispatch.Route) (all []any) {
		for _, service := range []model.LabelValue{"foo1", "files", "database", "Watchdog", "InfoInhibitor", ""} {
			for _, other := range []model.LabelValue{"critical", "team-X", "team-Y", ""} {
				set := model.LabelSet{"service": service, "alertname": service, "severity": other, "owner": other}
				for _, route := range root.Match(set) {
					all = append(all, route.ID(), route.RouteOpts)
				}
			}
		}
		return all
	}
	require.Contains(t, mustParse(t, string(example)).Warning, "tracing")
	for _, text := range []string{string(example), kubernetes} {
		c := mustParse(t, text)
		for _, source := range []string{text, c.Redacted()} {
			upstream, err := config.Load(source)
			require.NoError(t, err)
			require.Equal(t, decisions(dispatch.NewRoute(upstream.Route, nil)), decisions(c.Root))
			require.Len(t, c.Inhibitions, len(upstream.InhibitRules))
			for i, rule := range upstream.InhibitRules {
				require.EqualValues(t, rule.SourceMatchers, c.Inhibitions[i].SourceMatchers)
				require.EqualValues(t, rule.TargetMatchers, c.Inhibitions[i].TargetMatchers)
			}
		}
	}
	require.Equal(t, Empty().Receivers, mustParse(t, Empty().Redacted()).Receivers)
}

func TestErrorsHaveLineAndReasonButNoSecret(t *testing.T) {
	for want, text := range map[string]string{
		`undefined receiver "x"`:      withRoute("receiver: x"),
		`undefined time interval "x"`: withRoute("mute_time_intervals: [x]"),
		"missing closing":             withRoute(`routes: [{matchers: ['a=~"("']}]`),
		"duplicated label":            withRoute("group_by: [a, a]"),
		"unknown unit":                withRoute("group_wait: 5x"),
		"at least 1s":                 withRoute("group_interval: 5ms"),
		"empty item":                  withRoute("routes: [null]"),
		"unknown field reciever":      withRoute("reciever: r"),
		"not unique":                  minimal + "- name: r",
		"no global SMTP smarthost":    minimal + "- {name: s, email_configs: [{to: a}]}",
		"not a valid weekday":         minimal + "time_intervals: [{name: a, time_intervals: [{weekdays: [x]}]}]",
		"too many colons":             minimal + "global: {smtp_smarthost: 'a:hunter2@b:25'}",
		"unknown field$":              minimal + "global: {smtp_auth_password:hunter2}",
		"missing to address":          withReceiver("email_configs: [{}]"),
		"invalid port":                withReceiver("slack_configs: [{api_url: 'https://a:hunter2/hunter2'}]"),
		"unsupported scheme":          withReceiver("webhook_configs: [{url: 'hunter2:a'}]"),
		"cannot unmarshal":            withReceiver("slack_configs: hunter2"),
		"template is invalid":         withReceiver("webhook_configs: [{url: 'http://a/{{hunter2}}'}]"),
		`"nope" not defined`:          withReceiver("slack_configs: [{text: '{{nope}}'}]"),
		"placeholder":                 withReceiver("slack_configs: [{api_url: <secret>}]"),
	} {
		t.Run(want, func(t *testing.T) {
			got := rejection(t, text)
			require.Regexp(t, "^line 4: .*"+want, got)
			require.NotContains(t, got, "hunter")
		})
	}
	for _, value := range []string{"*hunter2", "!!int hunter2", "!hunter2 [a]", "{{hunter2}}"} {
		require.NotContains(t, rejection(t, minimal+"global:\n  smtp_auth_password: "+value), "hunter")
	}
}

func TestExpensiveConfigurationsAreRejectedEarly(t *testing.T) {
	repeat := strings.Repeat
	bomb := repeat("a{1000}", 1000)
	const hook = "{url: 'http://a'},"
	for i, c := range []struct{ want, text string }{
		{"1048576 bytes", minimal + repeat(" ", MaxBytes)},
		{"aliases", "a: &a [" + repeat("1,", 999) + "]\nb: [" + repeat("*a,", 999) + "]"},
		{"too large", withRoute("match_re: {a: '" + bomb + "'}")},
		{"too large", withRoute("matchers: ['b=c, a!~" + bomb + " ']")},
		{"too large", withRoute(`matchers: ['a=~"` + strings.ReplaceAll(bomb, "{", `\x7b`) + `"']`)},
		{"too large", withRoute("<<: [{match_re: {a: '" + bomb + "'}}], match_re: {}")},
		{"too large", withRoute("receiver: &k match_re, *k : {a: '" + bomb + "'}")},
		{"too large", minimal + "inhibit_rules: [{target_match_re: {a: '" + bomb + "'}}]"},
		{"binary", withRoute("!!binary bWF0Y2hfcmU=: {a: '" + bomb + "'}")},
		{"steps", withRoute("match_re: {a: '" + repeat(".*a", 3000) + "'}")},
		{"limit of 1000", withRoute("routes: [" + repeat("{},", 1000) + "]")},
		{"limit of 200", minimal + "inhibit_rules: [" + repeat("{},", 201) + "]"},
		{"limit of 200", minimal + "time_intervals: [" + numbered("{name: t%d},", 201) + "]"},
		{"16384 bytes", withReceiver("webhook_configs: [{url: 'http://a" + repeat("/a", 9000) + "'}]")},
		{"64 items", withRoute("group_by: [" + numbered("a%d,", 65) + "]")},
		{"32 integrations", withReceiver("webhook_configs: [" + repeat(hook, 33) + "]")},
		{"its parents", withRoute("match: &m {a: " + repeat("a", 9000) + "}, routes: [{match: *m}]")},
		{"its parents", withRoute("labels: &m {a: " + repeat("a", 9000) + "}, routes: [{labels: *m}]")},
		{"inherited", withReceiver("webhook_configs: ["+repeat(hook, 9)+"]") +
			"\nglobal: {http_config: {bearer_token: " + repeat("a", 1e5) + "}}"},
	} {
		t.Run(fmt.Sprint(i, c.want), func(t *testing.T) {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			require.Contains(t, rejection(t, c.text), c.want)
			runtime.ReadMemStats(&after)
			require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(20<<20))
		})
	}
}

func TestMemoryIsReservedAndReported(t *testing.T) {
	files := func(text string) Definition {
		return Definition{Text: minimal + "templates: [a]", Templates: map[string]string{"a": text}}
	}
	for name, d := range map[string]Definition{
		"routes":    {Text: withRoute("routes: [" + numbered(`{matchers: ['a=~"b%d-[a-z]+", c=d']},`, 999) + "]")},
		"classes":   {Text: withRoute("match_re: {" + numbered(`a%d: '\pL{20}',`, 20) + "}")},
		"receivers": {Text: minimal + numbered("- {name: r%d, slack_configs: [{api_url: 'http://a'}]}\n", 999)},
		"actions":   files(strings.Repeat("{{.A}}", 10_000)),
		"operands":  files("{{eq" + strings.Repeat(" .A 1", 10_000) + "}}"),
		"chains":    files(strings.Repeat("{{"+strings.Repeat(".A", 100)+"}}", 300)),
	} {
		t.Run(name, func(t *testing.T) {
			heap := func() int64 {
				var stats runtime.MemStats
				runtime.GC()
				runtime.GC() // The second collection empties the pools.
				runtime.ReadMemStats(&stats)
				return int64(stats.HeapAlloc)
			}
			var reserved int64
			before := heap()
			c, err := Parse(d, func(n int64) error { reserved = n; return nil })
			require.NoError(t, err)
			retained := heap() - before
			t.Logf("retained %d, reported %d, reserved %d", retained, c.Bytes, reserved)
			require.Less(t, retained, min(c.Bytes, reserved))

			denied := errors.New("denied")
			_, err = Parse(d, func(n int64) error {
				if n == reserved {
					return denied
				}
				return nil
			})
			require.Same(t, denied, err)
		})
	}
}

func TestOnlyOperatorReadsTemplateFiles(t *testing.T) {
	dir := t.TempDir()
	text := withReceiver("webhook_configs: [{url_file: /f}]\ntemplates: ['*.tmpl']")
	require.NoError(t, os.WriteFile(dir+"/am.yml", []byte(text), 0o600))
	require.NoError(t, os.WriteFile(dir+"/a.tmpl", []byte(`{{define "__alertmanager"}}disk{{end}}`), 0o600))
	render := func(c *Config, err error) string {
		require.NoError(t, err)
		r := c.Templates.NewRenderer(t.Context(), templates.RenderOptions{Reserve: unlimited})
		out, err := r.Render(`{{template "__alertmanager"}}`, false, nil)
		require.NoError(t, err)
		return out
	}
	require.Equal(t, "disk", render(LoadFile(dir+"/am.yml")))

	d := Definition{Text: minimal + "templates: ['" + dir + "/*.tmpl']"}
	require.Equal(t, "Alertmanager", render(Parse(d, unlimited)))
	d.Templates = map[string]string{"b.tmpl": `{{define "__alertmanager"}}upload{{end}}`}
	require.Equal(t, "upload", render(Parse(d, unlimited)))
}

func TestDecode(t *testing.T) {
	for _, body := range []string{
		"alertmanager_config: a\ntemplate_files: {b: \U0001F525}",
		`{"alertmanager_config": "a", "template_files": {"b": "\ud83d\udd25"}}`,
	} {
		d, err := Decode([]byte(body), unlimited)
		require.NoError(t, err)
		require.Equal(t, Definition{Text: "a", Templates: map[string]string{"b": "\U0001F525"}}, d)
	}
	for _, body := range []string{
		minimal, `{"route": 1}`, "template_files: {../a: b}", "alertmanager_config: !!binary /w==", "hunter2",
		"alertmanager_config: " + strings.Repeat("a", MaxBytes+1),
	} {
		_, err := Decode([]byte(body), unlimited)
		require.Equal(t, errkind.Invalid, errkind.Of(err), "%.50s", body)
		require.NotContains(t, err.Error(), "hunter")
	}
}

func TestParseMatcher(t *testing.T) {
	m, err := ParseMatcher(`"service.näme"=~"a|b"`)
	require.NoError(t, err)
	require.Equal(t, "service.näme", m.Name)
	require.True(t, m.Matches("b"))
	for _, text := range []string{"a", "a=~," + strings.Repeat("a{1000}", 200) + "a", "a=" + strings.Repeat("a", 1e5)} {
		_, err := ParseMatcher(text)
		require.Equal(t, errkind.Invalid, errkind.Of(err))
	}
}

func FuzzPatternsOf(f *testing.F) {
	for _, seed := range []string{`{a=~"b,\"c", d !~ e}`, `"=~"=~"\x61"`, `a=~\d,b=~"\\"`, "a=~\u00a0b\v", `a=~b\,c=~d`} {
		f.Add(seed)
	}
	f.Add("a=~\xff")
	f.Fuzz(func(t *testing.T, text string) {
		classic, _ := labels.ParseMatchers(text)
		modern, _ := parse.Matchers(text)
		for _, m := range append(classic, modern...) {
			if m.Type == labels.MatchRegexp || m.Type == labels.MatchNotRegexp {
				require.Contains(t, patternsOf(text, splitClassic(text)), m.Value)
			}
		}
	})
}

func FuzzDecodeAndParse(f *testing.F) {
	f.Add(kubernetes)
	f.Add(withRoute("match_re: {a: ''}, labels: {b: '{{.Status}}'}"))
	f.Add(withReceiver("webhook_configs: [&a {url: 'http://a', payload: {a: [1, ~], ~: b}}, {<<: *a}]"))
	f.Add(minimal +
		"time_intervals: [{name: a, time_intervals: [{times: [{start_time: '01:00', end_time: '24:00'}]}]}]")
	f.Add(fmt.Sprintf("template_files: {a: '{{.A}}'}\nalertmanager_config: %q", minimal+"templates: [a]"))
	f.Fuzz(func(t *testing.T, text string) {
		d, err := Decode([]byte(text), unlimited)
		if err != nil {
			require.Equal(t, errkind.Invalid, errkind.Of(err))
			d = Definition{Text: text}
		}
		c, err := Parse(d, unlimited)
		if err != nil {
			require.Equal(t, errkind.Invalid, errkind.Of(err))
			return
		}
		_, err = config.Load(c.Redacted())
		require.NoError(t, err)
		for _, in := range c.Integrations[c.Receivers[0]] {
			in.Rewrite(func(_ Field, text string) string { return text })
		}
	})
}
