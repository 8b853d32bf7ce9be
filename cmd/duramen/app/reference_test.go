package app

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/internal/settings/secret"
)

// update makes TestReferencesAreFresh rewrite the generated references. go generate sets it.
var update = flag.Bool("update", false, "regenerate the pages in docs/reference")

func TestReferencesAreFresh(t *testing.T) {
	for file, want := range map[string]string{
		"configuration.md": configurationReference(t), "metrics.md": metricsReference(t),
		"health-checks.md": healthReference(),
	} {
		file = "../../../docs/reference/" + file
		if *update {
			require.NoError(t, os.WriteFile(file, []byte(want), 0o644))
		}
		have, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, want, string(have), "%s is stale: run go generate ./cmd/duramen/app", file)
	}
}

// setting describes one setting with its YAML path, flag name and environment variable.
type setting struct {
	Path, Flag, Env     string
	Type, Default, Help string
}

// allSettings returns every setting, in the order of the configuration file.
func allSettings(t *testing.T) (all []setting) {
	t.Helper()
	var doc yaml.Node
	require.NoError(t, doc.Encode(DefaultConfig()))
	settings.Walk(newLayers().Settings, &doc, "", func(path string, f *flag.Flag, value *yaml.Node) {
		kind := settings.Expected(f)
		if _, ok := f.Value.(*secret.Text); ok {
			kind = "a secret string"
		}
		kind, _, _ = strings.Cut(strings.TrimPrefix(strings.TrimPrefix(kind, "a "), "an "), " such as ")
		all = append(all,
			setting{path, f.Name, settings.EnvName(f.Name), kind, cmp.Or(f.DefValue, value.Value), f.Usage})
	})
	return all
}

func configurationReference(t *testing.T) string {
	var b strings.Builder
	b.WriteString(introduction(t, "configuration.md"))
	newLayers().Commands.VisitAll(func(f *flag.Flag) {
		if f.Name != string(Help) { // -help duplicates -h.
			fmt.Fprintf(&b, "| `-%s` | %s |\n", f.Name, f.Usage)
		}
	})
	section := "\x00"
	for _, s := range allSettings(t) {
		next, _, nested := strings.Cut(s.Path, ".")
		if !nested {
			next = ""
		}
		if next != section {
			section = next
			title := "Top level"
			if nested {
				title = "`" + section + "`"
			}
			fmt.Fprintf(&b, "\n## %s\n\n| setting | type | default | description |\n|---|---|---|---|\n", title)
		}
		fmt.Fprintf(&b, "| `%s` | %s | `%s` | %s |\n", s.Path, s.Type, cmp.Or(s.Default, `""`), escapeCell(s.Help))
	}
	return b.String()
}

// introduction returns the handwritten text that precedes the generated part of a reference.
func introduction(t *testing.T, file string) string {
	text, err := os.ReadFile("testdata/" + file)
	require.NoError(t, err)
	return string(text)
}

func escapeCell(s string) string {
	return strings.NewReplacer("|", `\|`, "<", "&lt;", ">", "&gt;").Replace(s)
}
