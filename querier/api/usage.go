package api

import (
	"cmp"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/metricusage"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

// browsingHeader marks a query that a user interface has generated, such as the preview of a metric.
// If its value is "true", the query does not count as a use of its metrics.
const browsingHeader = "X-Duramen-Browsing"

// Defaults and maximums of the parameters of /api/v1/metric_usage.
const (
	defaultUnusedDays, maxUnusedDays = 30, 3650
	defaultUsageLimit, maxUsageLimit = 100, 10_000
)

// usageSource returns the most specific known origin of a request. It returns the zero Source if the
// request must not be recorded.
func usageSource(r *http.Request) metricusage.Source {
	if r.Header.Get(browsingHeader) == "true" {
		return metricusage.Source{}
	}
	if uid := r.Header.Get("X-Dashboard-Uid"); uid != "" {
		return metricusage.Source{Kind: metricusage.Dashboard, Name: uid}
	}
	if name := auth.FromContext(r.Context()).Name; name != "" {
		return metricusage.Source{Kind: metricusage.Credential, Name: name}
	}
	return metricusage.Source{Kind: metricusage.Client, Name: cmp.Or(r.UserAgent(), "unknown")}
}

// ServeMetricUsage serves GET /api/v1/metric_usage. It requires Config.Usage.
func (a *API) ServeMetricUsage(w http.ResponseWriter, r *http.Request) {
	r, done := a.beginRequest(w, r, "metric_usage")
	defer done()
	w = retryAfterWriter{w, r, time.Now()}
	if err := a.metricUsage(w, r); err != nil {
		a.countError(w.Header(), err)
		errkind.WriteError(w, err)
	}
}

// metricUsage holds a concurrency slot until the response is sent, because matching the recorded
// patterns against all metrics can be as expensive as a query.
func (a *API) metricUsage(w http.ResponseWriter, r *http.Request) error {
	tenantID, err := tenant.FromContext(r.Context())
	if err != nil {
		return err
	}
	req, err := parseUsageRequest(r)
	if err != nil {
		return err
	}

	ctx, end := a.engine.Activity().Begin(r.Context(), a.describeRequest(r, tenantID, "cardinality"))
	defer end()
	query := a.engine.NewQuery(engine.Options{})
	if err := query.AdmitBucketRead(ctx, tenantID); err != nil {
		return err
	}
	defer query.Release()

	found, err := engine.Hold(ctx, query, func() (_ ingesterapi.Cardinality, bytes int64, _ error) {
		c, err := a.extras.Cardinality(ctx, tenantID, []string{model.MetricNameLabel}, maxValuesPerLabel)
		for _, l := range c.Labels {
			bytes += countBytes(l.Values)
		}
		return c, bytes, err
	})
	if err != nil {
		return err
	}
	truncated := false
	for _, l := range found.Labels {
		req.Metrics, truncated = l.Values, l.Approximate || l.ValueCount > uint64(len(l.Values))
	}
	req.Dropped = a.limits.For(tenantID).DropSeries
	report, err := a.engine.Resources().Usage.Report(ctx, tenantID, req)
	if err != nil {
		return engine.MarkStopped(ctx, err)
	}

	if truncated {
		report.Warnings = append(report.Warnings,
			fmt.Sprintf("The tenant has more than %d metrics. Only the largest are included.", maxValuesPerLabel))
	}
	if tenantID == tenant.System {
		report.Warnings = append(report.Warnings,
			"The built-in alerts read their metrics from memory, so these metrics may appear as unused.")
	}
	errkind.WriteJSON(w, http.StatusOK, report)
	return nil
}

func parseUsageRequest(r *http.Request) (req metricusage.Request, err error) {
	if req.UnusedDays, err = intParam(r, "unused_days", defaultUnusedDays); err != nil {
		return req, err
	}
	if req.Limit, err = intParam(r, "limit", defaultUsageLimit); err != nil {
		return req, err
	}
	req.OnlyUnused, err = strconv.ParseBool(cmp.Or(r.FormValue("only_unused"), "false"))
	switch {
	case err != nil:
		return req, errkind.New(errkind.Invalid, "only_unused must be true or false")
	case req.UnusedDays < 1 || req.UnusedDays > maxUnusedDays:
		return req, errkind.New(errkind.Invalid, "unused_days must be between 1 and %d", maxUnusedDays)
	case req.Limit < 0 || req.Limit > maxUsageLimit:
		return req, errkind.New(errkind.Invalid, "limit must be between 0 and %d", maxUsageLimit)
	}
	return req, nil
}
