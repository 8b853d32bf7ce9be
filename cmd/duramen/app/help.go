package app

import (
	"io"

	"github.com/duramendb/duramen/internal/settings"
)

const helpIntro = `Duramen is multi-tenant long-term storage for Prometheus metrics, backed by object storage.

Usage: duramen [flags]

By default, duramen runs all roles in one process, listens on port 9009 and stores data in ./data.

Every setting is available as a flag, as an environment variable and as a key in the YAML file, for
example -log.level, DURAMEN_LOG_LEVEL and log.level. Flags override environment variables, and
environment variables override the file.
`

// commonFlags returns the flags that most installations set, in the order in which -h lists them.
func commonFlags() []string {
	return []string{
		settings.ConfigFileFlag, "target", "data-dir",
		"server.http-listen-address", "server.grpc-listen-address",
		"bucket.backend", "bucket.filesystem.directory", "bucket.s3.endpoint", "bucket.s3.bucket-name",
		"limits.retention-period", "memberlist.join", "ring.instance-zone", "log.level",
	}
}

// writeHelp writes the output of -h.
func writeHelp(w io.Writer) error {
	l := newLayers()
	var sections []settings.HelpSection
	for _, s := range l.cfg.sections() {
		sections = append(sections, settings.HelpSection{Title: s.title, Key: s.name})
	}
	_, err := io.WriteString(w, helpIntro+l.Help(commonFlags(), sections))
	return err
}
