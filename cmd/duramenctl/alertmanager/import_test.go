package alertmanager

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

func TestPlanRecognizesCopies(t *testing.T) {
	now := time.Unix(1e9, 0)
	at := func(state string, start, end, updated time.Duration) (s silence) {
		s.Matchers, s.Status.State = []matcher{{Name: "a", Value: "b"}}, state
		s.StartsAt, s.EndsAt = now.Add(start*time.Hour), now.Add(end*time.Hour)
		s.UpdatedAt = now.Add(updated * time.Hour)
		return s
	}
	active := at("active", -9, 5, -3)
	negated, explicit := active, active
	negated.Matchers = []matcher{{Name: "a", Value: "b", IsEqual: new(false)}}
	explicit.Matchers = []matcher{{Name: "a", Value: "b", IsEqual: new(true)}}
	present, missing, revoked := [3]int{1, 0, 0}, [3]int{0, 1, 0}, [3]int{0, 0, 1}
	for name, c := range map[string]struct {
		original, existing silence
		want               [3]int
	}{
		"moved start":            {active, at("active", -1, 5, -1), present},
		"default of isEqual":     {active, explicit, present},
		"other operator":         {active, negated, missing},
		"not yet active":         {active, at("pending", 1, 5, -1), missing},
		"extended":               {active, at("active", -5, 2, -5), missing},
		"copy has ended":         {active, at("expired", -2, -1, -2), missing},
		"revoked":                {active, at("expired", -2, -1, -1), revoked},
		"edited after a revoke":  {active, at("expired", -5, -4, -4), missing},
		"pending":                {at("pending", 1, 2, -3), at("pending", 1, 2, -1), present},
		"ended during an import": {at("active", -9, 0, -9), active, [3]int{}},
	} {
		p := planSilences([]silence{c.original}, []silence{c.existing}, now)
		require.Equal(t, c.want, [3]int{p.present, len(p.missing), len(p.revoked)}, name)
	}
}

func readConfig(t *testing.T, text string) (*document, error) {
	t.Helper()
	dir := t.TempDir()
	for name, content := range map[string]string{
		"am.yml": text, "top.tmpl": "top", "a/z.tmpl": "z", "b/y.tmpl": "y", "c/y.tmpl": "other", "binary": "\xff",
	} {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
	}
	return (&importer{configFile: filepath.Join(dir, "am.yml")}).readSourceConfig(t.Context())
}

func TestTemplatePathsBecomeNames(t *testing.T) {
	const rest = "# Never paste <secret> here.\nroute: &r {receiver: a}\nb: {<<: *r}\n" +
		"folded: >-\n  a\n    b\n  c\nliteral: |\n\n  a\n"
	d, err := readConfig(t, rest+"templates: ['*.tmpl']")
	require.NoError(t, err)
	require.Equal(t, &document{map[string]string{"top.tmpl": "top"}, rest + "templates: ['*.tmpl']"}, d)

	d, err = readConfig(t, rest+"templates: [a/*.tmpl, b/*.tmpl]")
	require.NoError(t, err)
	require.Equal(t, map[string]string{"z.tmpl": "z", "y.tmpl": "y"}, d.Templates)
	require.Contains(t, d.Config, "# Never paste")
	var want, got any
	require.NoError(t, yaml.Unmarshal([]byte(rest+"templates: [z.tmpl, y.tmpl]"), &want))
	require.NoError(t, yaml.Unmarshal([]byte(d.Config), &got))
	require.Equal(t, want, got)
}

func TestIncompleteFilesAreRejected(t *testing.T) {
	for text, want := range map[string]string{
		"":                                       "no route",
		"route: {}\nglobal: {a: [<secret>]}":     "line 2 has the placeholder",
		"route: {}\na: \"\\u003csecret\\u003e\"": "line 2 has the placeholder",
		"route: {}\ntemplates: [d/*]":            "no template file matches",
		"route: {}\ntemplates: [b/*, c/*]":       "different template files have the name y.tmpl",
		"route: {}\ntemplates: [binary]":         "not valid UTF-8",
	} {
		_, err := readConfig(t, text)
		require.ErrorContains(t, err, want)
	}
}
