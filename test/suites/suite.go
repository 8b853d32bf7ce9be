package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// suite is one row of the table.
type suite struct {
	name string
	// programs must be on the PATH. A missing program fails the suite.
	programs []string
	// targets are the make targets that build the other prerequisites. Their time does not count
	// toward the timeout, because it depends on the build cache.
	targets []string
	// commands run in sequence, with bash, in the repository root. All of them run even if one fails.
	commands []string
	// timeout limits the total time of the commands.
	timeout time.Duration
	// mostlyIdle is true if the suite waits for real time to pass. Adjacent suites of this kind run
	// concurrently. All other suites run alone.
	mostlyIdle bool
}

// selectSuites returns the suites with the given comma-separated names, in the order of the table. It
// returns all suites if only is empty.
func selectSuites(all []suite, only string) ([]suite, error) {
	if only == "" {
		return all, nil
	}

	var known []string
	for _, s := range all {
		known = append(known, s.name)
	}
	names := strings.Split(only, ",")
	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("unknown suite %q: the suites are %s", name, strings.Join(known, ", "))
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(s suite) bool { return !slices.Contains(names, s.name) }), nil
}
