package app

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket/backend"
	"github.com/duramendb/duramen/internal/version"
)

// TestMetricNamesAndHelp lints the name and the help text of every registered metric, including
// metrics that have no series yet.
func TestMetricNamesAndHelp(t *testing.T) {
	all, err := describeMetrics(onS3(), asGateway(), withGateways(), inCluster())
	require.NoError(t, err)
	types := map[string]dto.MetricType{
		"counter": dto.MetricType_COUNTER, "gauge": dto.MetricType_GAUGE, "histogram": dto.MetricType_HISTOGRAM,
		"summary": dto.MetricType_SUMMARY,
	}
	named := regexp.MustCompile(`^duramen_[a-z0-9]+_[a-z0-9_]+$`)
	count := 0
	for _, m := range all {
		if !strings.HasPrefix(m.Name, metricPrefix) {
			continue
		}
		count++
		require.Regexp(t, named, m.Name)
		problems, err := promlint.NewWithMetricFamilies([]*dto.MetricFamily{
			{Name: &m.Name, Help: &m.Help, Type: types[m.Type].Enum()},
		}).Lint()
		require.NoError(t, err)
		require.Empty(t, problems, m.Name)
		require.Regexp(t, `^[A-Z0-9].{15,}\.$`, m.Help, "the help of %s must consist of sentences", m.Name)
	}
	require.Greater(t, count, 50)
}

// TestEveryServedMetricIsDescribed checks that describeMetrics finds every metric that a running
// process exposes.
func TestEveryServedMetricIsDescribed(t *testing.T) {
	all, err := describeMetrics()
	require.NoError(t, err)
	types := map[string]string{}
	for _, m := range all {
		types[m.Name] = m.Type
	}
	n := startNode(t, testConfig(t.TempDir()))
	served := map[string]string{}
	for line := range strings.Lines(n.do("GET", "/metrics", nil).body) {
		if f := strings.Fields(line); len(f) == 4 && f[1] == "TYPE" {
			served[f[2]] = f[3]
		}
	}
	require.Contains(t, served, "duramen_ingester_open_tenants")
	for name, kind := range served {
		require.Equal(t, kind, types[name], name)
	}
}

func TestParseMetricDescriptions(t *testing.T) {
	d := prometheus.NewDesc("x_total",
		`A "quoted" {help}, with all.`, []string{"b", "a"}, prometheus.Labels{"c": `"=,}`})
	m, err := parseDesc(d.String())
	require.NoError(t, err)
	require.Equal(t, metricInfo{Name: "x_total", Labels: []string{"c", "b", "a"}, Help: `A "quoted" {help}, with all.`},
		m)
	_, err = parseDesc("Desc{other}")
	require.Error(t, err)

	reg := &describingRegistry{Registry: prometheus.NewRegistry()}
	reg.MustRegister(prometheus.NewCounterVec(prometheus.CounterOpts{Name: "v_total", Help: "No series."},
		[]string{"l"}))
	got, err := reg.describe()
	require.NoError(t, err)
	require.Equal(t, []metricInfo{{Name: "v_total", Type: "counter", Labels: []string{"l"}, Help: "No series."}}, got)
}

func TestSplitHelp(t *testing.T) {
	for help, want := range map[string][2]string{
		"Bytes. A rise is bad.":             {"Bytes.", "A rise is bad."},
		"Bytes; a rise is bad; very bad.":   {"Bytes.", "A rise is bad; very bad."},
		"Bytes.":                            {"Bytes.", ""},
		"Bytes":                             {"Bytes", ""},
		"Bytes as in meta.json. A rise ...": {"Bytes as in meta.json.", "A rise ..."},
	} {
		summary, details := splitHelp(help)
		require.Equal(t, want, [2]string{summary, details}, help)
	}
}

// metricInfo describes a registered metric, which may not have any series yet.
type metricInfo struct {
	Name string
	// Type is counter, gauge, histogram or summary.
	Type string
	// Labels lists the constant labels first, and then the variable labels in declaration order.
	Labels []string
	// Help is the HELP text.
	Help string
}

// describeMetrics returns the metrics that a process registers with the default configuration or
// with any of configs, sorted by name.
func describeMetrics(configs ...Config) ([]metricInfo, error) {
	byName := map[string]metricInfo{}
	for _, cfg := range append([]Config{DefaultConfig()}, configs...) {
		seen, err := registeredMetrics(cfg)
		if err != nil {
			return nil, err
		}
		for _, m := range seen {
			byName[m.Name] = m
		}
	}
	all := make([]metricInfo, 0, len(byName))
	for _, m := range byName {
		all = append(all, m)
	}
	slices.SortFunc(all, func(a, b metricInfo) int { return cmp.Compare(a.Name, b.Name) })
	return all, nil
}

// onS3 returns a configuration that registers the S3 metrics. No request is sent to the endpoint.
func onS3() Config {
	cfg := DefaultConfig()
	cfg.Bucket.Backend, cfg.Bucket.S3.BucketName, cfg.Bucket.S3.Endpoint = backend.S3, "metrics", "localhost"
	return cfg
}

// asGateway returns a configuration that registers the metrics of the store-gateway server.
func asGateway() Config {
	cfg := DefaultConfig()
	cfg.Target = roleStoreGateway
	return cfg
}

// inCluster returns a configuration that registers the metrics of a cluster member with all roles.
func inCluster() Config {
	cfg := DefaultConfig()
	cfg.Memberlist.Join = []string{"localhost:7946"}
	return cfg
}

// withGateways returns a configuration that registers the metrics of the store-gateway client.
func withGateways() Config {
	cfg := inCluster()
	cfg.Target = roleQuerier
	return cfg
}

// registeredMetrics builds an App in an empty directory, without starting it, and returns the
// metrics that it registered.
func registeredMetrics(cfg Config) (_ []metricInfo, err error) {
	dir, err := os.MkdirTemp("", "duramen-metrics-*")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	cfg.DataDir = dir
	reg := &describingRegistry{Registry: prometheus.NewRegistry()}
	a, err := newApp(cfg, io.Discard, environment{reg: reg, build: version.Read()})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, a.close()) }()
	return reg.describe()
}

// describingRegistry records the registered collectors. A plain registry cannot report the type of
// a metric that has no series.
type describingRegistry struct {
	*prometheus.Registry

	collectors []prometheus.Collector
}

func (r *describingRegistry) Register(c prometheus.Collector) error {
	err := r.Registry.Register(c)
	if err == nil {
		r.collectors = append(r.collectors, c)
	}
	return err
}

func (r *describingRegistry) MustRegister(cs ...prometheus.Collector) {
	r.Registry.MustRegister(cs...)
	r.collectors = append(r.collectors, cs...)
}

func (r *describingRegistry) describe() ([]metricInfo, error) {
	var all []metricInfo
	for _, c := range r.collectors {
		types, err := collectedTypes(c)
		if err != nil {
			return nil, err
		}
		for d := range drain(c.Describe) {
			m, err := parseDesc(d.String())
			if err != nil {
				return nil, err
			}
			if m.Type = cmp.Or(types[d.String()], vecType(c), onlyType(types)); m.Type == "" {
				return nil, fmt.Errorf("metric %s has no type: give it a series, or make it a vector", m.Name)
			}
			all = append(all, m)
		}
	}
	return all, nil
}

// drain runs f in a goroutine and returns the channel that f sends to. The caller must read until
// the channel is closed.
func drain[T any](f func(chan<- T)) chan T {
	out := make(chan T)
	go func() {
		defer close(out)
		f(out)
	}()
	return out
}

// collectedTypes returns the types of the metrics that have series, by description.
func collectedTypes(c prometheus.Collector) (map[string]string, error) {
	types := map[string]string{}
	var errs []error
	for m := range drain(c.Collect) {
		var d dto.Metric
		if err := m.Write(&d); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", m.Desc(), err))
		}
		types[m.Desc().String()] = typeOf(&d)
	}
	return types, errors.Join(errs...)
}

func typeOf(d *dto.Metric) string {
	switch {
	case d.Counter != nil:
		return "counter"
	case d.Gauge != nil:
		return "gauge"
	case d.Histogram != nil:
		return "histogram"
	case d.Summary != nil:
		return "summary"
	default:
		return ""
	}
}

// onlyType returns the type that all collected metrics of a collector share, or "" if they differ.
// A metric of that collector that currently has no value is assumed to have the same type.
func onlyType(types map[string]string) (only string) {
	for _, t := range types {
		if only != "" && t != only {
			return ""
		}
		only = t
	}
	return only
}

func vecType(c prometheus.Collector) string {
	switch c.(type) {
	case *prometheus.CounterVec:
		return "counter"
	case *prometheus.GaugeVec:
		return "gauge"
	case *prometheus.HistogramVec:
		return "histogram"
	case *prometheus.SummaryVec:
		return "summary"
	default:
		return ""
	}
}

var (
	descText = regexp.MustCompile(`^Desc\{fqName: ("(?:[^"\\]|\\.)*"), help: ("(?:[^"\\]|\\.)*"), .*constLabels: ` +
		`\{(.*)\}, variableLabels: \{(.*)\}\}$`)
	constLabel = regexp.MustCompile(`([a-zA-Z_]\w*)="(?:[^"\\]|\\.)*"`)
)

// parseDesc parses the output of prometheus.Desc.String, because Desc has no accessors.
func parseDesc(text string) (metricInfo, error) {
	parts := descText.FindStringSubmatch(text)
	if parts == nil {
		return metricInfo{}, fmt.Errorf("unexpected format of description %s", text)
	}
	name, err := strconv.Unquote(parts[1])
	if err != nil {
		return metricInfo{}, fmt.Errorf("description %s: %w", text, err)
	}
	help, err := strconv.Unquote(parts[2])
	if err != nil {
		return metricInfo{}, fmt.Errorf("description %s: %w", text, err)
	}
	m := metricInfo{Name: name, Help: help}
	for _, l := range constLabel.FindAllStringSubmatch(parts[3], -1) {
		m.Labels = append(m.Labels, l[1])
	}
	if parts[4] != "" {
		m.Labels = append(m.Labels, strings.Split(parts[4], ",")...)
	}
	return m, nil
}

// metricsReference returns the generated metrics reference in Markdown.
func metricsReference(t *testing.T) string {
	all, err := describeMetrics(onS3(), asGateway(), withGateways(), inCluster())
	require.NoError(t, err)
	var b strings.Builder
	b.WriteString(introduction(t, "metrics.md"))
	component := ""
	for _, m := range all {
		rest, ours := strings.CutPrefix(m.Name, metricPrefix)
		if !ours {
			continue
		}
		if next, _, _ := strings.Cut(rest, "_"); next != component {
			component = next
			fmt.Fprintf(&b, "\n## `%s%s_`\n\n| metric | type | labels | description | details |\n"+
				"|---|---|---|---|---|\n", metricPrefix, component)
		}
		summary, details := splitHelp(m.Help)
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s | %s |\n",
			m.Name, m.Type, codes(m.Labels), escapeCell(summary), escapeCell(details))
	}
	b.WriteString("\n## Go runtime and process metrics\n\nThese metrics come from the Prometheus client library. " +
		"They are the same in every Go program on Linux.\n\n| metric | type | labels | description |\n" +
		"|---|---|---|---|\n")
	for _, m := range all {
		if !strings.HasPrefix(m.Name, metricPrefix) {
			fmt.Fprintf(&b, "| `%s` | %s | %s | %s |\n", m.Name, m.Type, codes(m.Labels), escapeCell(m.Help))
		}
	}
	return b.String()
}

const metricPrefix = "duramen_"

// splitHelp splits a help text into its first sentence and the rest.
func splitHelp(help string) (summary, details string) {
	at := strings.IndexAny(help, ".;")
	for at >= 0 && at+1 < len(help) && help[at+1] != ' ' {
		next := strings.IndexAny(help[at+1:], ".;")
		if next < 0 {
			return help, ""
		}
		at += 1 + next
	}
	if at < 0 || at+2 >= len(help) {
		return help, ""
	}
	details = help[at+2:]
	return help[:at] + ".", strings.ToUpper(details[:1]) + details[1:]
}

func codes(names []string) string {
	if len(names) == 0 {
		return ""
	}
	return "`" + strings.Join(names, "`, `") + "`"
}
