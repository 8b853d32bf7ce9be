// Package buildinfo reports the version, the revision and the embedded Prometheus release of the
// running binary. Read returns these values as the Go toolchain recorded them. The package uses no
// linker flags, so the result does not depend on how the binary was built.
package buildinfo

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
)

// Info describes the build of a binary.
type Info struct {
	Version, Revision, Date string
	Prometheus              string // embedded Prometheus release, such as 3.15.0
}

const prometheusModule = "github.com/prometheus/prometheus"

// Read returns the build information of the running binary.
func Read() Info {
	b := Info{Version: "(devel)", Revision: "unknown", Date: "unknown", Prometheus: release("")}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return b
	}

	if info.Main.Version != "" {
		b.Version = info.Main.Version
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
