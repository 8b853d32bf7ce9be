package app

import (
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/duramendb/duramen/internal/settings"
)

const helpIntro = `Duramen is multi-tenant long-term storage for Prometheus metrics, backed by object storage.

Usage: duramen [flags]

By default, duramen runs all roles in one process, listens on port 9009 and stores data in ./data.

Every setting is available as a flag, as an environment variable and as a key in the YAML file, for
example -log.level, DURAMEN_LOG_LEVEL and log.level. Flags override environment variables, and
environment variables override the file.
`

const (
	// helpIndent precedes each line of a flag's description.
	helpIndent = "        "
	// helpWidth is the column at which descriptions are wrapped.
	helpWidth = 100
)

// commonFlags returns the flags that most installations set, in the order in which -h lists them.
func commonFlags() []string {
	return []string{
		settings.ConfigFileFlag, "target", "data-dir",
		"server.http-listen-address", "server.grpc-listen-address",
		"bucket.backend", "bucket.filesystem.directory", "bucket.s3.endpoint", "bucket.s3.bucket-name",
		"limits.retention-period", "memberlist.join", "ring.instance-zone", "log.level",
	}
}

// writeHelp writes the output of -h. It lists the common flags first, then the commands, and then the
// remaining flags of each configuration section. Every flag appears once.
func writeHelp(w io.Writer) error {
	l, common := newLayers(), commonFlags()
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

	b.WriteString(helpIntro + "\nCommon flags:\n")
	for _, name := range common {
		writeFlag(name)
	}
	writeGroup("Commands", l.Commands, "")
	for _, s := range l.cfg.sections() {
		writeGroup(s.title, l.Settings, strings.ReplaceAll(s.name, "_", "-")+".")
	}

	_, err := io.WriteString(w, b.String())
	return err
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
