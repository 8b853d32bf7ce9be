package main

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// More panels in a row are too narrow for their legends and titles.
const maxGraphsPerRow, maxStatsPerRow = 4, 6

var (
	// rawCounter matches a counter that has no range.
	rawCounter = regexp.MustCompile(`_(total|bucket|sum|count)(\{[^}]*\})?([\s)]|$)`)
	// healthClaim matches a text that reports the absence of problems.
	healthClaim = regexp.MustCompile(`^(No|All) `)
	// units lists the IDs of the Grafana units in use. Grafana prints an unknown ID as a suffix.
	units = []string{"none", "short", "s", "bytes", "Bps", "percentunit", "ops", "opm", "reqps"}
)

// lint returns the mistakes that Grafana would render without an error.
func (d dashboard) lint() error {
	var errs []error
	for i, r := range d.Rows {
		limit := maxGraphsPerRow
		if r.Stats {
			limit = maxStatsPerRow
		}
		if len(r.Panels) > limit {
			errs = append(errs, fmt.Errorf("row %d has %d panels; the limit is %d", i+1, len(r.Panels), limit))
		}
		for _, p := range r.Panels {
			if err := p.lint(); err != nil {
				errs = append(errs, fmt.Errorf("panel %q: %w", p.Title, err))
			}
		}
	}
	return errors.Join(errs...)
}

func (p panel) lint() error {
	switch {
	case p.Latency == nil && !slices.Contains(units, p.Unit):
		return fmt.Errorf("unknown unit %q", p.Unit)
	case healthClaim.MatchString(p.Empty):
		return errors.New("empty is also shown if metrics are missing; use none to report the absence of problems")
	}
	for _, q := range p.Queries {
		switch {
		case strings.Contains(q.Expr, "vector(0)"):
			return errors.New("vector(0) hides missing metrics; use 0 * count(METRIC)")
		case rawCounter.MatchString(q.Expr):
			return errors.New("a counter needs rate or increase")
		}
	}
	return nil
}
