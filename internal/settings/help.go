package settings

import (
	"flag"
	"fmt"
	"slices"
	"strings"
)

const (
	// helpIndent precedes each line of a flag's description.
	helpIndent = "        "
	// helpWidth is the column at which descriptions are wrapped.
	helpWidth = 100
)

// HelpSection is a top-level section of the configuration, with its heading and its YAML key.
type HelpSection struct{ Title, Key string }

// Help returns the description of all flags. It lists the flags named in common first, then the
// commands, and then the remaining flags of each section. Every flag appears once.
func (l *Layers) Help(common []string, sections []HelpSection) string {
	var b strings.Builder
	writeFlag := func(name string) {
		if f := l.Settings.Lookup(name); f != nil {
			fmt.Fprintf(&b, "  -%s  (default %q)\n%s", name, f.DefValue, wrapUsage(f.Usage))
		} else {
			fmt.Fprintf(&b, "  -%s\n%s", name, wrapUsage(l.Commands.Lookup(name).Usage))
		}
	}
	writeGroup := func(title string, flags *flag.FlagSet, prefix string) {
		fmt.Fprintf(&b, "\n%s:\n", title)
		flags.VisitAll(func(f *flag.Flag) {
			if strings.HasPrefix(f.Name, prefix) && !slices.Contains(common, f.Name) {
				writeFlag(f.Name)
			}
		})
	}

	b.WriteString("\nCommon flags:\n")
	for _, name := range common {
		writeFlag(name)
	}
	writeGroup("Commands", l.Commands, "")
	for _, s := range sections {
		writeGroup(s.Title, l.Settings, strings.ReplaceAll(s.Key, "_", "-")+".")
	}
	return b.String()
}

// wrapUsage indents the description of a flag and breaks it into lines of at most helpWidth columns.
// It does not break a word that is longer than a line.
func wrapUsage(usage string) string {
	var lines []string
	for word := range strings.FieldsSeq(usage) {
		if last := len(lines) - 1; last >= 0 && len(lines[last])+1+len(word) <= helpWidth {
			lines[last] += " " + word
		} else {
			lines = append(lines, helpIndent+word)
		}
	}
	return strings.Join(lines, "\n") + "\n"
}
