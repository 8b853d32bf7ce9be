package api

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/config"
	"github.com/prometheus/prometheus/model/metadata"
	"github.com/prometheus/prometheus/util/features"
	"github.com/prometheus/prometheus/util/httputil"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant"
)

// endpointFunc returns the "data" field of the response to a tenant's request. If data is nil, the
// response is 204 No Content.
//
// If scopeSupport lists the endpoint, tenantID is empty, and the endpoint must take the scope from
// the context.
type endpointFunc func(r *http.Request, tenantID string) (data any, err error)

// unwrapped marks response data that is sent without the {"status", "data"} envelope of the
// Prometheus API. Mimir-specific endpoints use this format.
type unwrapped struct{ data any }

// release releases the memory that a handler of Options.Rules has charged for its response.
func (u unwrapped) release() {
	response, _ := u.data.(v1.Response)
	if charged, ok := response.Data.(interface{ Release() }); ok {
		charged.Release()
	}
}

// targets returns the response of a Prometheus server that has no scrape targets.
func targets(r *http.Request, _ string) (any, error) {
	counts := "{}"
	if r.FormValue("state") == "active" {
		counts = "null"
	}
	return json.RawMessage(`{"activeTargets":[],"droppedTargets":[],"droppedTargetCounts":` + counts + `}`), nil
}

// endpoints returns the HTTP handlers that this package implements itself, by route and HTTP
// method. Prometheus' own handlers cannot serve these routes, because they assume a single tenant.
// The admin routes are included; the HTTP server restricts access to them.
func (a *API) endpoints() map[string]map[string]endpointFunc {
	get := func(f endpointFunc) map[string]endpointFunc { return map[string]endpointFunc{http.MethodGet: f} }
	fixed := func(data string) map[string]endpointFunc {
		return get(func(*http.Request, string) (any, error) { return json.RawMessage(data), nil })
	}
	endpoints := map[string]map[string]endpointFunc{
		"metadata":                get(a.metricMetadata),
		"features":                get(a.features),
		"status/tsdb":             get(a.tsdbStatus),
		"cardinality/label_names": {http.MethodGet: a.labelNamesCardinality, http.MethodPost: a.labelNamesCardinality},
		"cardinality/label_values": {
			http.MethodGet: a.labelValuesCardinality, http.MethodPost: a.labelValuesCardinality,
		},
		"status/flags":       get(a.flags),
		"status/runtimeinfo": get(a.runtimeInfo),
		// The server accepts requests only after WAL replay.
		"status/walreplay":            fixed(`{"min":0,"max":0,"current":0}`),
		"rules":                       fixed(`{"groups":[]}`),
		"alerts":                      fixed(`{"alerts":[]}`),
		"alertmanagers":               fixed(`{"activeAlertmanagers":[],"droppedAlertmanagers":[]}`),
		"targets":                     get(targets),
		"targets/metadata":            fixed(`[]`),
		"scrape_pools":                fixed(`{"scrapePools":[]}`),
		"notifications":               fixed(`[]`),
		"notifications/live":          get(func(*http.Request, string) (any, error) { return nil, nil }),
		"admin/tsdb/delete_series":    {http.MethodPost: a.deleteSeries, http.MethodPut: a.deleteSeries},
		"admin/tsdb/clean_tombstones": {http.MethodPost: a.cleanTombstones, http.MethodPut: a.cleanTombstones},
		"admin/tsdb/deletions":        get(a.listDeletions),
		deletionPath + "*":            {http.MethodDelete: a.cancelDeletion, http.MethodPost: a.cancelDeletion},
		"status/buildinfo":            get(a.buildInfo),
	}
	for path, handle := range a.opts.Rules {
		endpoints[path] = get(func(r *http.Request, tenantID string) (any, error) {
			response, err := handle(r, tenantID)
			return unwrapped{response}, err
		})
	}
	return endpoints
}

// buildInfo handles status/buildinfo. If rules can be edited, it adds the feature flag that Mimir
// reports, so that Grafana offers its rule editor.
func (a *API) buildInfo(*http.Request, string) (any, error) {
	info := struct {
		v1.PrometheusVersion
		Features map[string]string `json:"features,omitempty"`
	}{PrometheusVersion: a.opts.BuildInfo}
	if a.opts.Rules != nil {
		info.Features = map[string]string{"ruler_config_api": "true"}
	}
	return info, nil
}

// serveEndpoint returns the handler for one route. Like the Prometheus handlers, it sets CORS
// headers, compresses the response and uses the standard JSON envelope.
func (a *API) serveEndpoint(methods map[string]endpointFunc, support tenant.Support) http.Handler {
	return a.compressor.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		httputil.SetCORS(w, a.opts.CORSOrigin, r)
		endpoint := methods[r.Method]
		if endpoint == nil {
			w.Header().Set("Allow", strings.Join(slices.Sorted(maps.Keys(methods)), ", "))
			http.Error(w, http.StatusText(http.StatusMethodNotAllowed), http.StatusMethodNotAllowed)
			return
		}

		var (
			id   string
			data any
			err  error
		)
		if support == (tenant.Support{}) {
			id, err = tenant.FromContext(r.Context())
		}
		if err == nil {
			data, err = endpoint(r, id)
		}
		if err == nil && data == nil {
			w.WriteHeader(http.StatusNoContent)
			return
		}

		if response, ok := data.(metadataResponse); ok && err == nil {
			w.Header().Set("Content-Type", "application/json")
			response.writeTo(w)
			return
		}

		var body []byte
		if err == nil {
			if u, ok := data.(unwrapped); ok {
				data = u.data
				defer u.release()
			} else {
				data = v1.Response{Status: "success", Data: data}
			}
			body, err = json.Marshal(data)
		}
		if err != nil {
			a.respondError(w, err)
			return
		}

		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(body) // An error means that the client has disconnected.
	}))
}

// intParam returns the integer parameter name, or fallback if the parameter is absent.
func intParam(r *http.Request, name string, fallback int) (int, error) {
	text := r.FormValue(name)
	if text == "" {
		return fallback, nil
	}
	n, err := strconv.Atoi(text)
	if err != nil {
		return 0, errkind.New(errkind.Invalid, "%s must be a number", name)
	}
	return n, nil
}

// metadataResponse holds the metadata of each metric family.
type metadataResponse map[string][]metadata.Metadata

// writeTo sends the response one family at a time. JSON can be six times as large as the help texts, and a
// client that reads slowly must not hold that much memory. It stops if the client has disconnected.
func (m metadataResponse) writeTo(w io.Writer) {
	out, separator := bufio.NewWriterSize(w, 64<<10), ""
	_, _ = out.WriteString(`{"status":"success","data":{`)
	for _, family := range slices.Sorted(maps.Keys(m)) {
		object, _ := json.Marshal(metadataResponse{family: m[family]}) // Encoding strings cannot fail.
		if _, err := fmt.Fprintf(out, "%s%s", separator, object[1:len(object)-1]); err != nil {
			return
		}
		separator = ","
	}
	_, _ = out.WriteString("}}")
	_ = out.Flush()
}

// metricMetadata handles the metadata endpoint. If the limits truncate the result, it keeps the
// metrics that sort first, and the most recently received metadata of each metric. Prometheus
// truncates at random.
func (a *API) metricMetadata(r *http.Request, _ string) (any, error) {
	limit, err := intParam(r, "limit", -1)
	if err != nil {
		return nil, err
	}
	perMetric, err := intParam(r, "limit_per_metric", -1)
	if err != nil {
		return nil, err
	}

	scope, err := tenant.ScopeFromContext(r.Context())
	if err != nil {
		return nil, err
	}
	ctx := r.Context()
	all, err := engine.Hold(ctx, a.query(ctx), func() ([]ingesterapi.Metadata, int64, error) {
		return a.scopeMetadata(ctx, scope, r.FormValue("metric"))
	})
	if scope.Restricted() && errkind.Of(err) == errkind.Unprocessable { // Its figures include hidden series.
		return nil, errkind.New(errkind.Unprocessable, "the metadata or the metric names of the tenant exceed the "+
			"limits of a query; repeat the request with an unrestricted token to see the limit")
	}
	if err != nil {
		return nil, err
	}

	found := metadataResponse{}
	for _, m := range all {
		known, ok := found[m.Family]
		tooManyMetrics := !ok && limit >= 0 && len(found) >= limit
		if tooManyMetrics || perMetric > 0 && len(known) >= perMetric {
			continue
		}
		entry := metadata.Metadata{Type: model.MetricType(m.Type), Help: m.Help, Unit: m.Unit}
		if !slices.Contains(known, entry) { // Several tenants may have the same entry.
			found[m.Family] = append(known, entry)
		}
	}
	return found, nil
}

// scopeMetadata returns the metadata of all tenants of a scope, sorted by family, and its memory.
func (a *API) scopeMetadata(
	ctx context.Context, scope tenant.Scope, family string,
) (all []ingesterapi.Metadata, bytes int64, _ error) {
	for _, id := range scope.Tenants {
		found, err := a.tenantMetadata(ctx, id, family)
		for _, m := range found {
			bytes += itemBytes + int64(len(m.Family)+len(m.Help)+len(m.Unit))
		}
		if err := cmp.Or(err, a.query(ctx).CheckMemory(bytes)); err != nil {
			return nil, 0, err
		}
		if scope.Restricted() { // Skipping this for an empty list would reveal whether a hidden family exists.
			if found, err = a.restrictMetadata(ctx, id, scope.Only, found); err != nil {
				return nil, 0, err
			}
		}
		all = append(all, found...)
	}
	slices.SortStableFunc(all, func(a, b ingesterapi.Metadata) int { return cmp.Compare(a.Family, b.Family) })
	return all, bytes, nil
}

// tenantMetadata returns the metadata from the ingesters, followed by the stored metadata of the other
// families. It reads the ingesters first, because they drop an entry only after it is in the bucket.
// They also reject a tenant that is being deleted.
func (a *API) tenantMetadata(ctx context.Context, tenantID, family string) ([]ingesterapi.Metadata, error) {
	found, err := a.extras.Metadata(ctx, tenantID, family)
	if err != nil || a.opts.Metadata == nil || family != "" && len(found) > 0 {
		return found, err
	}

	recent := make(map[string]bool, len(found))
	for _, m := range found {
		recent[m.Family] = true
	}
	stored, err := a.opts.Metadata.Load(ctx, tenantID)
	for _, e := range stored {
		if !recent[e.Family] && (family == "" || e.Family == family) {
			found = append(found, e.Metadata)
		}
	}
	return found, err
}

// defaultTSDBLimit and maxTSDBLimit are the default and maximum length of the lists in status/tsdb,
// as in Prometheus.
const defaultTSDBLimit, maxTSDBLimit = 10, 10_000

// tsdbStatus handles status/tsdb. It returns cardinality statistics of the tenant's active series.
func (a *API) tsdbStatus(r *http.Request, tenantID string) (any, error) {
	limit, err := intParam(r, "limit", defaultTSDBLimit)
	switch {
	case err != nil || limit < 1:
		return nil, errkind.New(errkind.Invalid, "limit must be a positive number")
	case limit > maxTSDBLimit:
		return nil, errkind.New(errkind.Invalid, "limit must not exceed %d", maxTSDBLimit)
	}

	ctx := r.Context()
	s, err := engine.Hold(ctx, a.query(ctx), func() (ingesterapi.HeadStats, int64, error) {
		s, err := a.extras.HeadStats(ctx, tenantID, limit)
		return s, countBytes(s.SeriesByMetric, s.ValuesByLabel, s.BytesByLabel, s.SeriesByPair), err
	})
	if err != nil {
		return nil, err
	}

	stats := func(counts []ingesterapi.Count) []v1.TSDBStat {
		out := make([]v1.TSDBStat, len(counts))
		for n, c := range counts {
			out[n] = v1.TSDBStat{Name: c.Name, Value: c.Value}
		}
		return out
	}
	return v1.TSDBStatus{
		HeadStats: v1.HeadStats{
			NumSeries:     s.Series,
			NumLabelPairs: s.LabelPairs,
			ChunkCount:    s.Chunks,
			MinTime:       s.MinTime,
			MaxTime:       s.MaxTime,
		},
		SeriesCountByMetricName: stats(s.SeriesByMetric), LabelValueCountByLabelName: stats(s.ValuesByLabel),
		MemoryInBytesByLabelName: stats(s.BytesByLabel), SeriesCountByLabelValuePair: stats(s.SeriesByPair),
	}, nil
}

// unlimitedRetention is reported if a tenant has no retention period. Clients assume 15 days if the
// value is missing, and cannot parse 0.
const unlimitedRetention = 100 * 365 * 24 * time.Hour

func (a *API) retention(tenantID string) string {
	return duration.Text(cmp.Or(a.limits.For(tenantID).RetentionPeriod, unlimitedRetention))
}

// flags handles status/flags. It reports only the retention period, which is the only Prometheus
// flag that applies to a tenant. Rule linters compare query ranges with it.
func (a *API) flags(_ *http.Request, tenantID string) (any, error) {
	return map[string]string{"storage.tsdb.retention.time": a.retention(tenantID)}, nil
}

// runtimeInfo handles status/runtimeinfo. It reports the start time, the current time and the
// tenant's retention period. All other fields are zero, because they concern the operator and not
// the tenant.
func (a *API) runtimeInfo(_ *http.Request, tenantID string) (any, error) {
	return v1.RuntimeInfo{
		StartTime: a.started, ServerTime: a.now().UTC(), ReloadConfigSuccess: true, LastConfigTime: a.started,
		StorageRetention: a.retention(tenantID),
	}, nil
}

// assumedConfig returns the Prometheus configuration that the status/config endpoint reports.
// Duramen does not know how often its clients scrape, so it reports Prometheus' default scrape
// interval.
func (a *API) assumedConfig() config.Config {
	return config.Config{GlobalConfig: config.GlobalConfig{
		ScrapeInterval:     config.DefaultGlobalConfig.ScrapeInterval,
		EvaluationInterval: model.Duration(a.engine.Resources().SubqueryStep),
	}}
}

// features handles the features endpoint. Unlike in Prometheus, start timestamps depend on the tenant.
func (a *API) features(r *http.Request, _ string) (any, error) {
	all, enabled := a.engine.Features().Get(), a.engine.UsesStartTimestamps(r.Context())
	all[features.TSDB]["st_storage"], all[features.TSDB]["histograms_st_encoding"] = enabled, enabled
	all[features.OTLPReceiver] = map[string]bool{"delta_conversion": false, "native_delta_ingestion": true}
	return all, nil
}

// registerFeatures records in r which optional Prometheus features, such as native histograms, this
// API supports. It uses Prometheus' names for the features.
func registerFeatures(r features.Collector, opts Options) {
	for _, name := range []string{
		"label_values_match", "query_stats", "query_warnings", "time_range_labels", "time_range_series",
		"exclude_alerts", "search",
		"search_fuzz_alg_subsequence", "search_fuzz_alg_jarowinkler",
	} {
		r.Enable(features.API, name)
	}
	r.Enable(features.TSDB, "exemplar_storage")
	r.Enable(features.TSDB, "native_histograms")
	r.Set(features.API, "admin", opts.AdminAPI)
	r.Set(features.API, "otlp_write_receiver", opts.AcceptsWrites)
	r.Set(features.API, "remote_write_receiver", opts.AcceptsWrites)
	r.Disable(features.API, "lifecycle")
}
