package settings

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/settings/secret"
	"github.com/duramendb/duramen/internal/settings/yamltext"
)

// WriteYAML writes cfg as a configuration file. flags must contain the flags of cfg's settings.
// Secrets are masked, because their types marshal to a placeholder.
func WriteYAML(w io.Writer, flags *flag.FlagSet, cfg any) error {
	doc, err := yamltext.Node(cfg)
	if err != nil {
		return fmt.Errorf("encode configuration: %w", err)
	}
	Walk(flags, doc, "", func(path string, f *flag.Flag, value *yaml.Node) {
		if key, isLimit := strings.CutPrefix(path, "limits."); isLimit && NeedsQuotes(key, value) {
			value.SetString(value.Value)
		}
		d, _ := time.ParseDuration(value.Value) // The YAML encoder writes durations in Go's format.
		switch f.Value.(type) {
		case *duration.Value:
			value.SetString(duration.Text(d))
		case *duration.Retention:
			value.SetString(duration.RetentionText(d))
		}
	})
	e := yaml.NewEncoder(w)
	e.SetIndent(2)
	return errors.Join(e.Encode(doc), e.Close())
}

// Walk calls fn with the path, the flag and the value of each setting in a YAML mapping,
// recursively. path is the prefix of the mapping, and is empty for a whole configuration file.
func Walk(flags *flag.FlagSet, section *yaml.Node, path string, fn func(path string, f *flag.Flag, value *yaml.Node)) {
	for i := 0; i < len(section.Content); i += 2 { // keys and values alternate
		at, value := path+section.Content[i].Value, section.Content[i+1]
		if f := flags.Lookup(strings.ReplaceAll(at, "_", "-")); f != nil {
			fn(at, f, value)
		} else {
			Walk(flags, value, at+".", fn)
		}
	}
}

// MaskArgs returns a copy of the command-line arguments in which the values of secret flags are
// masked.
func MaskArgs(flags *flag.FlagSet, args []string) []string {
	args = slices.Clone(args)
	for i, arg := range args {
		name, value, hasValue := strings.Cut(arg, "=")
		f := flags.Lookup(strings.TrimLeft(name, "-"))
		if f == nil || !strings.HasPrefix(name, "-") {
			continue
		}
		mask := func(string) string { return secret.Masked }
		switch f.Value.(type) {
		case *secret.Text:
		case *secret.URLs:
			mask = func(value string) string { return secret.URLs(value).String() }
		default:
			continue
		}
		switch {
		case hasValue:
			args[i] = name + "=" + mask(value)
		case i+1 < len(args):
			args[i+1] = mask(args[i+1])
		}
	}
	return args
}
