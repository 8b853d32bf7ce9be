package api

import (
	"cmp"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// queryIDHeader carries a query ID that the client chooses, so that it can look up the query's
// progress.
const queryIDHeader = "X-Duramen-Query"

var queryIDPattern = regexp.MustCompile(`^[0-9a-f-]{16,64}$`)

// describeRequest summarizes the HTTP request r for the list of running and recent queries. The
// caller must have called r.ParseForm. Invalid time parameters are ignored here, because the
// endpoint's handler rejects them.
func (a *API) describeRequest(r *http.Request, tenantID, route string) activity.Request {
	out := activity.Request{
		Tenant: tenantID, Kind: route,
		Query: cmp.Or(r.Form.Get("query"), strings.Join(r.Form["match[]"], " or "), r.Form.Get("selector")),
		Source: activity.Source{
			Dashboard: r.Header.Get("X-Dashboard-Uid"), Panel: r.Header.Get("X-Panel-Id"), UserAgent: r.UserAgent(),
			Browsing: r.Header.Get(browsingHeader) == "true",
		},
	}
	if id := r.Header.Get(queryIDHeader); queryIDPattern.MatchString(id) {
		out.ID = id
	}

	now := a.now().UnixMilli()
	if route == "query" {
		out.End = parseMillis(r.Form.Get("time"), now)
		out.Start = out.End
		return out
	}
	out.Start, out.End = parseMillis(r.Form.Get("start"), 0), parseMillis(r.Form.Get("end"), now)
	if step := r.Form.Get("step"); step != "" {
		if seconds, err := strconv.ParseFloat(step, 64); err == nil {
			out.Step = int64(seconds * 1000)
		} else if d, err := model.ParseDuration(step); err == nil {
			out.Step = time.Duration(d).Milliseconds()
		}
	}
	return out
}

// formatSelectors formats the queries of a remote read as PromQL selectors. It does not compile
// their regular expressions, because that can take seconds.
func formatSelectors(queries []*prompb.Query) string {
	all := make([]string, len(queries))
	for i, query := range queries {
		matchers := make([]*labels.Matcher, len(query.Matchers))
		for j, m := range query.Matchers {
			if prompb.LabelMatcher_Type_name[int32(m.Type)] == "" {
				return "" // The request will be rejected.
			}
			// Both enums use the same values.
			matchers[j] = &labels.Matcher{Type: labels.MatchType(m.Type), Name: m.Name, Value: m.Value}
		}
		all[i] = (&parser.VectorSelector{LabelMatchers: matchers}).String()
	}
	return strings.Join(all, " or ")
}

// parseMillis parses Unix seconds or an RFC 3339 time, and returns milliseconds since the Unix
// epoch. It returns fallback if text is empty or invalid.
func parseMillis(text string, fallback int64) int64 {
	if seconds, err := strconv.ParseFloat(text, 64); err == nil {
		return int64(seconds * 1000)
	}
	if t, err := time.Parse(time.RFC3339Nano, text); err == nil {
		return t.UnixMilli()
	}
	return fallback
}

// timedWriter measures the time spent writing a query's response, and adds that time to the query's
// statistics.
type timedWriter struct {
	http.ResponseWriter
	cost *readcost.Cost
}

func (w timedWriter) Write(p []byte) (int, error) {
	defer w.cost.Wait(readcost.Client)()
	return w.ResponseWriter.Write(p)
}

// Flush implements http.Flusher, which the search endpoints require. It ignores errors, because
// they mean that the client has disconnected.
func (w timedWriter) Flush() { _ = http.NewResponseController(w.ResponseWriter).Flush() }

// Unwrap returns the underlying writer for http.ResponseController.
func (w timedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
