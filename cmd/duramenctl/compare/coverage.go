package compare

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/duramendb/duramen/cmd/duramenctl/compare/report"
	"github.com/duramendb/duramen/cmd/duramenctl/compare/verdict"
)

// warnf records a reason why the run proves less than the user may assume.
func (c *command) warnf(format string, args ...any) {
	c.report.Warnings = append(c.report.Warnings, fmt.Sprintf(format, args...))
}

// warnAboutBlankDashboards names the dashboards that prove no data. The usual cause is the value of a variable.
func (c *command) warnAboutBlankDashboards(inputs []*input) {
	hasData := map[string]bool{}
	for _, q := range c.report.Queries {
		if !q.Auxiliary && q.Status != verdict.Empty && q.Status != verdict.Skipped {
			hasData[q.Source] = true
		}
	}
	for _, in := range inputs {
		if in.dashboard != nil && !hasData[in.path] {
			c.warnf("%s: no panel returned data; check the tenant and -var", in.path)
		}
	}
}

// checkConclusive returns an error if a finished run supports no statement about the systems, or about one input.
func (c *command) checkConclusive() error {
	relevant := slices.DeleteFunc(slices.Clone(c.report.Queries), func(q report.Query) bool { return q.Auxiliary })
	omitted, unchecked := report.Count(relevant).Skipped, uncheckedSources(relevant)
	switch total, n := report.Count(c.report.Queries), len(c.report.Queries); {
	case total.Failed > 0:
		return fmt.Errorf("the comparison is incomplete: %d of %d queries failed", total.Failed, n)
	case total.Skipped == n:
		return errors.New("no query was compared, because all queries were skipped")
	case total.Different > 0:
	case omitted > len(relevant)/2:
		return fmt.Errorf("the comparison is incomplete: %d of %d PromQL queries were skipped", omitted, len(relevant))
	case len(unchecked) > 0:
		return fmt.Errorf("the comparison is incomplete: all PromQL queries were skipped in %.1000s; fix or omit "+
			"each of these files", strings.Join(unchecked, ", "))
	case !slices.ContainsFunc(relevant, func(q report.Query) bool { return q.ReadData }):
		return errors.New("no query returned stored data; check -old.tenant, -tenant, -end and -var")
	}
	return nil
}

// uncheckedSources returns the files in which all of the given queries were skipped.
func uncheckedSources(queries []report.Query) []string {
	compared := map[string]bool{}
	for _, q := range queries {
		compared[q.Source] = compared[q.Source] || q.Status != verdict.Skipped
	}
	maps.DeleteFunc(compared, func(_ string, ok bool) bool { return ok })
	return slices.Sorted(maps.Keys(compared))
}
