// Package version reports the version, the revision and the embedded Prometheus release of the
// running binary. Read takes the version from the embedded file VERSION, and the other values from
// the Go toolchain. The package uses no linker flags, so every way of building reports the version.
// FormatLevel and Protocol describe which other releases the binary is compatible with.
package version

import (
	_ "embed"
	"fmt"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
)

//go:embed VERSION
var versionFile string

// Info describes the build of a binary.
type Info struct {
	Version        string // semantic version without a "v", such as 0.1.0
	Revision, Date string // Git commit and its time, or "unknown" if the toolchain did not record them
	Prometheus     string // embedded Prometheus release, such as 3.15.0
	// FormatLevel and Protocol are the constants with the same names. Tests change them to simulate another release.
	FormatLevel, Protocol int
}

const prometheusModule = "github.com/prometheus/prometheus"

// Read returns the build information of the running binary.
func Read() Info {
	b := Info{Version: strings.TrimSpace(versionFile), Revision: "unknown", Date: "unknown", Prometheus: release("")}
	b.FormatLevel, b.Protocol = FormatLevel, Protocol
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return b
	}

	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			b.Revision = s.Value
		case "vcs.time":
			b.Date = s.Value
		}
	}
	for _, m := range info.Deps {
		if m.Path == prometheusModule {
			b.Prometheus = release(m.Version)
		}
	}
	return b
}

// Line returns the one-line version text that the named command prints.
func (b Info) Line(command string) string {
	return fmt.Sprintf("%s %s (revision %s, %s, %s/%s, Prometheus %s)",
		command, b.Version, b.Revision, runtime.Version(), runtime.GOOS, runtime.GOARCH, b.Prometheus)
}

// release converts a version of the Prometheus Go module to the Prometheus release number, for
// example v0.315.0 to 3.15.0. It returns 3.0.0 if it cannot parse the version.
func release(module string) string {
	minor, patch, _ := strings.Cut(strings.TrimPrefix(module, "v0."), ".")
	n, err := strconv.Atoi(minor)
	if err != nil || n < 100 {
		return "3.0.0"
	}
	return fmt.Sprintf("%d.%d.%s", n/100, n%100, patch)
}
