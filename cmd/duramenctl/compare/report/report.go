// Package report summarizes the verdicts of a comparison as text, JSON or HTML.
//
// The caller adds queries to a Report and calls Conclude. WriteText and HTML escape all labels and messages, because
// tenants and other servers control these texts.
package report

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/compare/verdict"
)

// Report is the result of a run. Conclude sets Result, Error, Total and Sources.
type Report struct {
	Result      string    `json:"result"` // "match", "different" or "error"
	Error       string    `json:"error,omitempty"`
	Warnings    []string  `json:"warnings,omitempty"`
	Old         Server    `json:"old"`
	New         Server    `json:"new"`
	Start       time.Time `json:"start"`
	End         time.Time `json:"end"`
	StepSeconds float64   `json:"step_seconds"`
	Tolerance   float64   `json:"tolerance"`
	Ignored     []string  `json:"ignored_labels,omitempty"`
	Total       Counts    `json:"total"`
	Sources     []Counts  `json:"sources"`
	Queries     []Query   `json:"queries"` // The queries of one source are adjacent.
}

// Server identifies a compared system.
type Server struct {
	URL    string `json:"url"`
	Tenant string `json:"tenant,omitempty"`
	Type   string `json:"type,omitempty"`
}

// Query is a query with its origin and its verdict.
type Query struct {
	Source  string `json:"source"`
	Name    string `json:"name"`
	Expr    string `json:"expr"`
	Instant bool   `json:"instant"`
	// Auxiliary excludes a query from the checks of coverage. It marks the query of a variable, and an entry that
	// belongs to another data source or tenant.
	Auxiliary bool `json:"-"`

	verdict.Verdict
}

// Counts holds the number of queries by status, and the 95th percentile of their latency.
type Counts struct {
	Source    string  `json:"source,omitempty"`
	Equal     int     `json:"equal"`
	Empty     int     `json:"empty"`
	Expected  int     `json:"expected"`
	Different int     `json:"different"`
	Skipped   int     `json:"skipped"`
	Failed    int     `json:"failed"`
	OldP95    Seconds `json:"old_p95_seconds"`
	NewP95    Seconds `json:"new_p95_seconds"`
}

// Seconds is a latency, or 0 if no query succeeded.
type Seconds float64

func (s Seconds) String() string {
	if s == 0 {
		return "-"
	}
	return max(time.Duration(s*Seconds(time.Second)), time.Millisecond).Round(time.Millisecond).String()
}

// Count summarizes queries.
func Count(queries []Query) Counts {
	n := map[verdict.Status]int{}
	var before, after []time.Duration
	for _, q := range queries {
		n[q.Status]++
		if q.OldLatency > 0 {
			before, after = append(before, q.OldLatency), append(after, q.NewLatency)
		}
	}
	return Counts{
		Equal: n[verdict.Equal], Empty: n[verdict.Empty], Expected: n[verdict.Expected],
		Different: n[verdict.Different], Skipped: n[verdict.Skipped], Failed: n[verdict.Failed],
		OldP95: p95(before), NewP95: p95(after),
	}
}

// Conclude computes the summary. err is the reason why the run is inconclusive, or nil.
func (r *Report) Conclude(err error) {
	r.Total, r.Sources = Count(r.Queries), nil
	first := 0
	for i, q := range r.Queries {
		if i+1 == len(r.Queries) || r.Queries[i+1].Source != q.Source {
			counts := Count(r.Queries[first : i+1])
			counts.Source = q.Source
			r.Sources = append(r.Sources, counts)
			first = i + 1
		}
	}

	switch {
	case err != nil:
		r.Result, r.Error = "error", err.Error()
	case r.Total.Different > 0:
		r.Result, r.Error = "different", ""
	default:
		r.Result, r.Error = "match", ""
	}
}

// Rows returns the rows of the summary table.
func (r *Report) Rows() []Counts {
	if len(r.Sources) < 2 {
		return r.Sources
	}
	total := r.Total
	total.Source = "total"
	return append(slices.Clone(r.Sources), total)
}

// With returns the queries that have a status.
func (r *Report) With(status verdict.Status) []Query {
	return slices.DeleteFunc(slices.Clone(r.Queries), func(q Query) bool { return q.Status != status })
}

// WriteText writes the summary table and all differences. It groups other verdicts by their reason.
func (r *Report) WriteText(w cli.Text) {
	w.Row("SOURCE", "EQUAL", "EMPTY", "EXPECTED", "DIFFERENT", "SKIPPED", "FAILED", "OLD_P95", "NEW_P95")
	for _, c := range r.Rows() {
		w.Row(cli.Printable(c.Source), c.Equal, c.Empty, c.Expected, c.Different, c.Skipped, c.Failed,
			c.OldP95, c.NewP95)
	}
	writeGrouped(w, "Skipped:", r.With(verdict.Skipped))
	writeGrouped(w, "Expected differences:", r.With(verdict.Expected))
	writeGrouped(w, "Failed:", r.With(verdict.Failed))

	for _, q := range r.With(verdict.Different) {
		w.Linef("")
		writeLine(w, "%s, %q: %s", q.Source, q.Name, q.Description())
		writeLine(w, "  query:   %.1000s", strings.Join(strings.Fields(q.Expr), " "))
		if q.Result != nil {
			writeLine(w, "  result:  %s", q.Result.Examples[0])
		}
		if q.Samples != nil {
			writeLine(w, "  samples: %.1000s: %s", q.Samples.Selector, q.Samples.Diff)
			writeLine(w, "           %s", q.Samples.Examples[0])
		}
	}
	if len(r.Warnings) > 0 {
		w.Linef("\nWarnings:")
	}
	for _, warning := range r.Warnings {
		writeLine(w, "  %s", warning)
	}
	if r.Result == "match" {
		w.Linef("\nNo unexpected differences between %s and %s.",
			r.Start.Format(time.RFC3339), r.End.Format(time.RFC3339))
		if r.Total.Skipped+r.Total.Empty > 0 {
			w.Linef("Of %d queries, %d were skipped and %d were empty.", len(r.Queries), r.Total.Skipped, r.Total.Empty)
		}
	}
}

// Description returns the difference and its reason.
func (q Query) Description() string {
	if q.Result == nil {
		return q.Message
	}
	return q.Result.String() + " " + q.Message
}

func writeGrouped(w cli.Text, heading string, queries []Query) {
	if len(queries) > 0 {
		w.Linef("\n%s", heading)
	}
	counts := map[string]int{}
	for _, q := range queries {
		counts[q.Message]++
	}
	for _, q := range queries {
		if n := counts[q.Message]; n == 1 {
			writeLine(w, "  %s, %q: %s", q.Source, q.Name, q.Message)
		} else if n > 1 {
			writeLine(w, "  %s, %q and %d more: %s", q.Source, q.Name, n-1, q.Message)
		}
		delete(counts, q.Message)
	}
}

func writeLine(w cli.Text, format string, args ...any) {
	w.Linef("%s", cli.Printable(fmt.Sprintf(format, args...)))
}

func p95(latencies []time.Duration) Seconds {
	if len(latencies) == 0 {
		return 0
	}
	slices.Sort(latencies)
	return Seconds(latencies[(len(latencies)*95-1)/100].Seconds())
}
