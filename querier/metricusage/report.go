package metricusage

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// patternTimeout limits the time that a report spends on patterns. The tenant controls both the
// patterns and the names, and matching all of them can take hours.
const patternTimeout = 2 * time.Second

// Request holds the inputs of a Report.
type Request struct {
	// Metrics holds the number of active series of each metric.
	Metrics []ingesterapi.Count
	Dropped *tenant.DropList
	// UnusedDays is the number of days before today on which an unused metric had no query.
	UnusedDays int
	// OnlyUnused and Limit restrict Report.Metrics. They do not affect the totals.
	OnlyUnused bool
	Limit      int
}

// Report is the response of GET /api/v1/metric_usage. Its lists are never nil.
type Report struct {
	// ObservedSince is the time at which recording began, in milliseconds since the Unix epoch.
	ObservedSince int64  `json:"observed_since"`
	UnusedDays    int    `json:"unused_days"`
	Series        uint64 `json:"series"`
	UnusedSeries  uint64 `json:"unused_series"`
	UnusedMetrics int    `json:"unused_metrics"`
	// Metrics is sorted by series, in descending order.
	Metrics []Metric `json:"metrics"`
	// Unnamed lists the recent selectors that may read any metric, newest first.
	Unnamed []Selector `json:"unnamed"`
	// Warnings lists the reasons why the report may be inaccurate.
	Warnings   []string `json:"warnings"`
	DropSeries []string `json:"drop_series"`
}

// LastQuery describes the last day with a query. It is the zero value if there was no query.
type LastQuery struct {
	Day string `json:"last_queried,omitempty"`
	By  Source `json:"queried_by,omitzero"`
}

// Metric describes the size and the use of one metric.
type Metric struct {
	Name   string `json:"name"`
	Series uint64 `json:"series"`
	Unused bool   `json:"unused"`
	// Dropped is true if drop_series matches all series of the metric.
	Dropped bool `json:"dropped"`
	LastQuery
}

// Selector describes the use of a selector without a metric name.
type Selector struct {
	Selector string `json:"selector"`
	LastQuery
}

func (u use) lastQuery() LastQuery {
	if u.day == 0 {
		return LastQuery{}
	}
	return LastQuery{u.day.String(), u.source}
}

// Report combines the active metrics of a tenant with their uses. It includes the uses that this
// process has not saved yet. It fails if the bucket cannot be read.
func (r *Recorder) Report(ctx context.Context, tenantID string, req Request) (*Report, error) {
	h, err := r.load(ctx, tenantID)
	if err != nil {
		return nil, fmt.Errorf("read metric usage of tenant %s: %w", tenantID, err)
	}
	uses, unchecked, err := lastUses(ctx, h, req.Metrics)
	if err != nil {
		return nil, err
	}

	firstDay := dayOf(r.now()) - day(req.UnusedDays)
	report := &Report{
		ObservedSince: h.since, UnusedDays: req.UnusedDays, Metrics: []Metric{},
		Unnamed: unnamedSince(h, firstDay), Warnings: warningsSince(h, firstDay),
		DropSeries: append([]string{}, req.Dropped.Selectors()...),
	}
	if unchecked != 0 {
		report.Warnings = append(report.Warnings, fmt.Sprintf("Some name patterns queried up to %s were not checked, "+
			"because matching took too long. No metric counts as unused in a period that includes that day.",
			unchecked))
	}
	for _, m := range req.Metrics {
		unused := max(uses[m.Name].day, unchecked) < firstDay // An unchecked pattern may match any metric.
		report.Series += m.Value
		if unused {
			report.UnusedSeries += m.Value
			report.UnusedMetrics++
		}
		if unused || !req.OnlyUnused {
			report.Metrics = append(report.Metrics, Metric{Name: m.Name, Series: m.Value, Unused: unused})
		}
	}

	slices.SortFunc(report.Metrics, func(a, b Metric) int {
		return cmp.Or(cmp.Compare(b.Series, a.Series), cmp.Compare(a.Name, b.Name))
	})
	report.Metrics = report.Metrics[:min(req.Limit, len(report.Metrics))]
	for i := range report.Metrics {
		m := &report.Metrics[i]
		m.Dropped, m.LastQuery = req.Dropped.DropsMetric(m.Name), uses[m.Name].lastQuery()
	}
	return report, nil
}

// load returns the whole history of a tenant.
func (r *Recorder) load(ctx context.Context, tenantID string) (*history, error) {
	// Copy the pending uses first. Otherwise a concurrent flush could hide them from both reads.
	pending, pendingOfAll := r.copyPending(tenantID), r.copyPending(allTenants)
	s, err := r.read(ctx, tenantID, r.objects.ReadComplete)
	if err != nil {
		return nil, err
	}
	all, err := r.read(ctx, allTenants, r.objects.ReadComplete)
	if err != nil {
		return nil, err
	}
	s.merge(pending)
	s.overflow = max(s.overflow, all.overflow, all.corrupt, pendingOfAll.overflow)

	// A save starts the observation of a tenant that has never been queried, and replaces corrupt objects.
	now := r.now()
	if s.since == 0 || s.HasCorrupt {
		r.mu.Lock()
		if r.tenants[tenantID] != nil || len(r.tenants) < maxTenants {
			r.stateToSave(tenantID, now)
		}
		r.mu.Unlock()
	}
	s.since = cmp.Or(s.since, now.UnixMilli())
	return s.history, nil
}

// lastUses returns the last use of each metric, by its name, by a pattern or through its family.
// If patternTimeout expires, unchecked is the day of the most recently used pattern that was not
// matched against all metrics. Otherwise it is 0.
func lastUses(
	ctx context.Context, h *history, metrics []ingesterapi.Count,
) (uses map[string]use, unchecked day, _ error) {
	uses = make(map[string]use, len(metrics))
	for _, m := range metrics {
		uses[m.Name] = h.uses[target{byName, m.Name}]
	}
	if len(metrics) == 0 {
		return uses, 0, nil // The loop would compile all patterns without checking the timeout.
	}

	matching, cancel := context.WithTimeout(ctx, patternTimeout)
	defer cancel()
	for _, t := range sortedTargets(h, byPattern) {
		pattern, err := labels.NewFastRegexMatcher(t.text)
		if err != nil {
			return nil, 0, fmt.Errorf("compile recorded pattern: %w", err)
		}
		u := h.uses[t]
		for _, m := range metrics {
			if matching.Err() != nil {
				shareWithinFamilies(uses)
				return uses, u.day, ctx.Err()
			}
			if uses[m.Name].day < u.day && pattern.MatchString(m.Name) {
				uses[m.Name] = u
			}
		}
	}

	shareWithinFamilies(uses)
	return uses, 0, nil
}

// shareWithinFamilies makes the _sum and _count of a classic histogram or summary count as used if any
// member of the family is used. They are small, and the family is incomplete without them. Buckets and
// quantiles count only if they are queried, because they have most of the series.
func shareWithinFamilies(uses map[string]use) {
	for sum := range uses {
		family, isSum := strings.CutSuffix(sum, "_sum")
		if !isSum {
			continue
		}
		count := family + "_count"
		if _, hasCount := uses[count]; !hasCount {
			continue
		}
		for _, member := range []string{family, family + "_bucket", sum, count} {
			for _, name := range []string{sum, count} {
				if uses[member].day > uses[name].day {
					uses[name] = uses[member]
				}
			}
		}
	}
}

// sortedTargets returns the targets of one kind, most recently used first.
func sortedTargets(h *history, kind targetKind) []target {
	return slices.DeleteFunc(h.newestFirst(), func(t target) bool { return t.kind != kind })
}

func unnamedSince(h *history, firstDay day) []Selector {
	selectors := []Selector{}
	for _, t := range sortedTargets(h, unnamed) {
		if u := h.uses[t]; u.day >= firstDay {
			selectors = append(selectors, Selector{t.text, u.lastQuery()})
		}
	}
	return selectors
}

func warningsSince(h *history, firstDay day) []string {
	warnings := []string{}
	if h.overflow >= firstDay {
		warnings = append(warnings, fmt.Sprintf("Some queries up to %s were not recorded, because there were too "+
			"many different selectors. Their metrics may appear as unused.", h.overflow))
	}
	if h.corrupt >= firstDay {
		warnings = append(warnings, fmt.Sprintf("The stored record of queries was corrupt on %s. Metrics that were "+
			"queried up to that day may appear as unused.", h.corrupt))
	}
	return warnings
}
