package api

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/config"
	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/metadata"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/tombstones"
	"github.com/prometheus/prometheus/util/features"
	"github.com/prometheus/prometheus/util/httputil"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// answer computes what stands under "data" for the request of a tenant; nil is answered by 204.
type answer func(r *http.Request, tenantID string) (data any, err error)

// unwrapped is data that stands alone, as in answers of Mimir that Prometheus has not.
type unwrapped struct{ data any }

// targets answers as a Prometheus without any does.
func targets(r *http.Request, _ string) (any, error) {
	counts := "{}"
	if r.FormValue("state") == "active" {
		counts = "null"
	}
	return json.RawMessage(`{"activeTargets":[],"droppedTargets":[],"droppedTargetCounts":` + counts + `}`), nil
}

// answers are what Prometheus' API cannot answer for a tenant, by route and method: it asks about its one TSDB, its own targets
// and rules, without a tenant. Who may use the administration API is the server's business.
func (a *API) answers() map[string]map[string]answer {
	get := func(f answer) map[string]answer { return map[string]answer{http.MethodGet: f} }
	fixed := func(data string) map[string]answer {
		return get(func(*http.Request, string) (any, error) { return json.RawMessage(data), nil })
	}
	answers := map[string]map[string]answer{
		"metadata":                    get(a.metricMetadata),
		"status/tsdb":                 get(a.tsdbStatus),
		"cardinality/label_names":     {http.MethodGet: a.labelNamesCardinality, http.MethodPost: a.labelNamesCardinality},
		"cardinality/label_values":    {http.MethodGet: a.labelValuesCardinality, http.MethodPost: a.labelValuesCardinality},
		"status/flags":                get(a.flags),
		"status/runtimeinfo":          get(a.runtimeInfo),
		"status/walreplay":            fixed(`{"min":0,"max":0,"current":0}`), // requests are let through when it is over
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
	for path, ask := range a.cfg.Rules {
		answers[path] = get(func(r *http.Request, tenantID string) (any, error) {
			response, err := ask(r, tenantID)
			return unwrapped{response}, err
		})
	}
	return answers
}

// buildInfo is Prometheus' answer. Where rules can be changed it says so as Mimir does, which makes Grafana offer it.
func (a *API) buildInfo(*http.Request, string) (any, error) {
	info := struct {
		v1.PrometheusVersion
		Features map[string]string `json:"features,omitempty"`
	}{PrometheusVersion: a.cfg.BuildInfo}
	if a.cfg.Rules != nil {
		info.Features = map[string]string{"ruler_config_api": "true"}
	}
	return info, nil
}

// respond serves an answer as Prometheus' API serves its own: for web pages of the same origins, compressed, in its JSON.
func (a *API) respond(methods map[string]answer) http.Handler {
	return httputil.CompressionHandler{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		httputil.SetCORS(w, a.cfg.CORSOrigin, r)
		get := methods[r.Method]
		if get == nil {
			w.Header().Set("Allow", strings.Join(slices.Sorted(maps.Keys(methods)), ", "))
			http.Error(w, http.StatusText(http.StatusMethodNotAllowed), http.StatusMethodNotAllowed)
			return
		}
		id, err := tenant.FromContext(r.Context())
		var data any
		if err == nil {
			data, err = get(r, id)
		}
		if err == nil && data == nil {
			w.WriteHeader(http.StatusNoContent)
			return
		}
		var body []byte
		if err == nil {
			if u, ok := data.(unwrapped); ok {
				data = u.data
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
		_, _ = w.Write(body) // the client is gone if this fails
	})}
}

// number reads a parameter that is absent or a whole number.
func number(r *http.Request, name string, absent int) (int, error) {
	text := r.FormValue(name)
	if text == "" {
		return absent, nil
	}
	n, err := strconv.Atoi(text)
	if err != nil {
		return 0, errkind.New(errkind.Invalid, "%s must be a number", name)
	}
	return n, nil
}

// metricMetadata answers as Prometheus does over its targets. Where limits leave something out it is what comes later in
// the alphabet, and of one metric what was told earlier; Prometheus leaves out at random.
func (a *API) metricMetadata(r *http.Request, tenantID string) (any, error) {
	limit, err := number(r, "limit", -1)
	if err != nil {
		return nil, err
	}
	perMetric, err := number(r, "limit_per_metric", -1)
	if err != nil {
		return nil, err
	}
	told, err := a.extras.Metadata(r.Context(), tenantID, r.FormValue("metric"))
	if err != nil {
		return nil, err
	}
	found := map[string][]metadata.Metadata{}
	for _, m := range told {
		known, ok := found[m.Family]
		if !ok && limit >= 0 && len(found) >= limit || perMetric > 0 && len(known) >= perMetric {
			continue
		}
		found[m.Family] = append(known, metadata.Metadata{Type: model.MetricType(m.Type), Help: m.Help, Unit: m.Unit})
	}
	return found, nil
}

// defaultTSDBLimit and maxTSDBLimit are Prometheus': how long the lists of status/tsdb are, and may be.
const defaultTSDBLimit, maxTSDBLimit = 10, 10_000

// tsdbStatus says what the tenant's series in memory consist of.
func (a *API) tsdbStatus(r *http.Request, tenantID string) (any, error) {
	limit, err := number(r, "limit", defaultTSDBLimit)
	switch {
	case err != nil || limit < 1:
		return nil, errkind.New(errkind.Invalid, "limit must be a positive number")
	case limit > maxTSDBLimit:
		return nil, errkind.New(errkind.Invalid, "limit must not exceed %d", maxTSDBLimit)
	}
	s, err := a.extras.HeadStats(r.Context(), tenantID, limit)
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
			NumSeries: s.Series, NumLabelPairs: s.LabelPairs, ChunkCount: s.Chunks, MinTime: s.MinTime, MaxTime: s.MaxTime,
		},
		SeriesCountByMetricName: stats(s.SeriesByMetric), LabelValueCountByLabelName: stats(s.ValuesByLabel),
		MemoryInBytesByLabelName: stats(s.BytesByLabel), SeriesCountByLabelValuePair: stats(s.SeriesByPair),
	}, nil
}

// forEver stands for a retention without an end: clients take a missing one for 15 days, and cannot read 0.
const forEver = 100 * 365 * 24 * time.Hour

func (a *API) retention(tenantID string) string {
	return duration.Text(cmp.Or(a.limits.RetentionPeriod(tenantID), forEver))
}

// flags names the one flag of Prometheus that is true for a tenant. Linters of rules compare ranges with it.
func (a *API) flags(_ *http.Request, tenantID string) (any, error) {
	return map[string]string{"storage.tsdb.retention.time": a.retention(tenantID)}, nil
}

// runtimeInfo says when the process started, what its clock says, and how long samples are kept. The rest is the operator's
// business and no tenant's: it is zero.
func (a *API) runtimeInfo(_ *http.Request, tenantID string) (any, error) {
	return v1.RuntimeInfo{
		StartTime: a.started, ServerTime: a.now().UTC(), ReloadConfigSuccess: true, LastConfigTime: a.started,
		StorageRetention: a.retention(tenantID),
	}, nil
}

// assumedConfig returns the response to status/config. The scrape interval of clients is unknown, so
// it is Prometheus' default.
func (a *API) assumedConfig() config.Config {
	return config.Config{GlobalConfig: config.GlobalConfig{
		ScrapeInterval:     config.DefaultGlobalConfig.ScrapeInterval,
		EvaluationInterval: model.Duration(a.cfg.EvaluationInterval),
	}}
}

// registerFeatures adds the features of this API to r, under the names that Prometheus uses.
func registerFeatures(r features.Collector, startTimestamps, admin bool) {
	for _, name := range []string{
		"label_values_match", "query_stats", "query_warnings", "time_range_labels", "time_range_series", "exclude_alerts", "search",
		"search_fuzz_alg_subsequence", "search_fuzz_alg_jarowinkler",
	} {
		r.Enable(features.API, name)
	}
	r.Enable(features.TSDB, "exemplar_storage")
	r.Enable(features.TSDB, "native_histograms")
	r.Set(features.TSDB, "st_storage", startTimestamps)
	r.Set(features.TSDB, "histograms_st_encoding", startTimestamps)
	r.Set(features.API, "admin", admin)
	for _, name := range []string{"lifecycle", "otlp_write_receiver", "remote_write_receiver"} {
		r.Disable(features.API, name)
	}
}

// exemplarQueryable answers Prometheus' API, whose Select has no context: the tenant comes from the one before it.
type exemplarQueryable struct{ api *API }

func (e exemplarQueryable) ExemplarQuerier(ctx context.Context) (storage.ExemplarQuerier, error) {
	id, err := tenant.FromContext(ctx)
	return exemplarQuerier{ctx: ctx, api: e.api, tenantID: id}, err
}

type exemplarQuerier struct {
	ctx      context.Context //nolint:containedctx // of the request, which the interface does not pass on
	api      *API
	tenantID string
}

// Select returns exemplars as Extras does, without those of deleted times of their series and those beyond the tenant's
// retention.
func (e exemplarQuerier) Select(mint, maxt int64, matchers ...[]*labels.Matcher) ([]exemplar.QueryResult, error) {
	if mint = max(mint, e.api.storage.RetentionStart(e.tenantID)); mint > maxt {
		return []exemplar.QueryResult{}, nil
	}
	hidden, err := e.api.storage.Deletions(e.ctx, e.tenantID, mint, maxt)
	if err != nil {
		return nil, err
	}
	found, err := e.api.extras.Exemplars(e.ctx, e.tenantID, mint, maxt, matchers...)
	if err != nil || hidden.Empty() {
		return found, err
	}
	shown := make([]exemplar.QueryResult, 0, len(found))
	for _, series := range found {
		gaps := hidden.Intervals(series.SeriesLabels)
		series.Exemplars = slices.DeleteFunc(slices.Clone(series.Exemplars), func(x exemplar.Exemplar) bool {
			return tombstones.Interval{Mint: x.Ts, Maxt: x.Ts}.IsSubrange(gaps)
		})
		if len(series.Exemplars) > 0 {
			shown = append(shown, series)
		}
	}
	return shown, nil
}
