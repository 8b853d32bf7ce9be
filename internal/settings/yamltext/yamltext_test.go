package yamltext

import (
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

// groupsWith returns rule groups by namespace, with s in every position that holds a string.
func groupsWith(s string) map[string][]rulefmt.RuleGroup {
	pairs := map[string]string{s: s, s + "x": "after"}
	return map[string][]rulefmt.RuleGroup{s: {{
		Name: s, Interval: model.Duration(time.Minute), QueryOffset: new(model.Duration(0)), Limit: 3, Labels: pairs,
		Rules: []rulefmt.Rule{{Expr: s}, {Record: s, Expr: s}, {Alert: s, Expr: s, Labels: pairs, Annotations: pairs}},
	}}}
}

func FuzzRuleGroupRoundTrip(f *testing.F) {
	for _, s := range []string{
		"", "up", "  a\n/\n  b\n", "\nup == 0\n", "\ta\nb", "\n", "a\n\n", "a \nb ", "a\r\nb", "a\u2028b\n", "\u0085",
		"\ufeffa\n",
		"<<", "null", "~", "1", "0x1", "2026-01-01", "yes", "1:30", "# a\nb", "- a", "a: b", "a\n---\n", "a\n...",
		"\xff", "\x00",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		text, err := Marshal(groupsWith(s))
		require.NoError(t, err)
		var got map[string][]rulefmt.RuleGroup
		require.NoError(t, yaml.Unmarshal(text, &got), "%s", text)
		require.Equal(t, groupsWith(s), got, "%s", text)
	})
}

func TestOrdinaryStringsMatchLibraryEncoding(t *testing.T) {
	for _, s := range []string{"", "up == 0", "a\n  / b\n", "{{ $value }}", "true", "off", "12:30", "5m"} {
		want, err := yaml.Marshal(groupsWith(s))
		require.NoError(t, err)
		got, err := Marshal(groupsWith(s))
		require.NoError(t, err)
		require.Equal(t, string(want), string(got))
	}
}
