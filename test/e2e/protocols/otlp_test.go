package protocols

import (
	"context"
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlpmetric/otlpmetricgrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlpmetric/otlpmetrichttp"
	"go.opentelemetry.io/otel/metric"
	sdk "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/resource"
	"google.golang.org/grpc/credentials"

	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/otlptest"
	"github.com/duramendb/duramen/test/repo"
	"github.com/duramendb/duramen/test/testseed"
)

var otlpTransports = []string{"http", "grpc"}

// otlpExample returns the first code block in the given language on the OpenTelemetry page.
func otlpExample(t *testing.T, language, serverURL string) string {
	root, err := repo.Root()
	require.NoError(t, err)
	page, err := os.ReadFile(filepath.Join(root, "docs/how-to/opentelemetry.md"))
	require.NoError(t, err)
	block := regexp.MustCompile("(?s)```" + language + "\n(.*?)```").FindSubmatch(page)
	require.NotNil(t, block)
	return strings.ReplaceAll(string(block[1]), "localhost:9009", strings.TrimPrefix(serverURL, "http://"))
}

// otlpExporter returns an exporter of the Go SDK that compresses its requests and retries for a minute.
func otlpExporter(t *testing.T, transport, url, tenantID, token string) sdk.Exporter {
	headers := map[string]string{"X-Scope-OrgID": tenantID, "Authorization": "Bearer " + token}
	retry := otlpmetrichttp.RetryConfig{
		Enabled: true, InitialInterval: 100 * time.Millisecond, MaxInterval: time.Second, MaxElapsedTime: time.Minute,
	}
	var (
		exporter sdk.Exporter
		err      error
	)
	if transport == "grpc" {
		exporter, err = otlpmetricgrpc.New(t.Context(), otlpmetricgrpc.WithEndpointURL(url),
			otlpmetricgrpc.WithHeaders(headers), otlpmetricgrpc.WithCompressor("gzip"),
			otlpmetricgrpc.WithRetry(otlpmetricgrpc.RetryConfig(retry)), otlpmetricgrpc.WithTimeout(time.Minute))
	} else {
		exporter, err = otlpmetrichttp.New(t.Context(), otlpmetrichttp.WithEndpointURL(url+"/v1/metrics"),
			otlpmetrichttp.WithHeaders(headers), otlpmetrichttp.WithCompression(otlpmetrichttp.GzipCompression),
			otlpmetrichttp.WithRetry(retry))
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, exporter.Shutdown(context.Background())) })
	return exporter
}

// otlpGauge returns a gauge with the given number of series.
func otlpGauge(name string, series int) *metricdata.ResourceMetrics {
	var gauge metricdata.Gauge[int64]
	for i := range series {
		gauge.DataPoints = append(gauge.DataPoints, metricdata.DataPoint[int64]{
			Attributes: attribute.NewSet(attribute.Int("i", i)), Time: time.Now(), Value: 1,
		})
	}
	return &metricdata.ResourceMetrics{
		Resource:     resource.Empty(),
		ScopeMetrics: []metricdata.ScopeMetrics{{Metrics: []metricdata.Metrics{{Name: name, Data: gauge}}}},
	}
}

// scalarOf evaluates an expression that returns at most one series. It returns 0 for an empty result.
func scalarOf(t *testing.T, c *client.Client, expr string) float64 {
	t.Helper()
	var result []struct{ Value client.Point }
	require.NoError(t, c.Query(t.Context(), "("+expr+") or on() vector(0)", client.Now(), &result))
	require.Len(t, result, 1, expr)
	return result[0].Value.V
}

// TestOTLPWithDocumentedSDKSettings configures the Go SDK only through the documented variables.
func TestOTLPWithDocumentedSDKSettings(t *testing.T) {
	c := startZones(t, credentialsFlag(t, "team-a"), "-limits.start-timestamps")
	reader := clientOf(c.Nodes[2].URL(), "team-a")

	for i, transport := range otlpTransports {
		for _, temporality := range []string{"cumulative", "delta"} {
			instance := transport + "-" + temporality
			script := "HOSTNAME=" + instance + " METRICS_TOKEN=" + tokenOf("team-a") + "\n" +
				otlpExample(t, "sh", c.Nodes[i].URL()) + "env | grep ^OTEL_"
			variables, err := exec.CommandContext(t.Context(), "sh", "-c", script).Output()
			require.NoError(t, err)
			for line := range strings.Lines(string(variables)) {
				name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
				t.Setenv(name, value)
			}
			t.Setenv("OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE", temporality)

			var exporter sdk.Exporter
			if transport == "grpc" {
				exporter, err = otlpmetricgrpc.New(t.Context())
			} else {
				exporter, err = otlpmetrichttp.New(t.Context())
			}
			require.NoError(t, err)
			provider := sdk.NewMeterProvider(sdk.WithReader(sdk.NewPeriodicReader(exporter)),
				sdk.WithResource(resource.Environment()))
			counter, err := provider.Meter("test").Int64Counter("http.sent", metric.WithUnit("By"))
			require.NoError(t, err)
			histogram, err := provider.Meter("test").Float64Histogram("rpc.duration", metric.WithUnit("s"))
			require.NoError(t, err)
			for _, n := range []int64{5, 5, 7} {
				<-time.After(2 * time.Millisecond) // Samples have a resolution of one millisecond.
				counter.Add(t.Context(), n)
				histogram.Record(t.Context(), 1)
				require.NoError(t, provider.ForceFlush(t.Context()))
			}

			// The start timestamps make increase count the first export too. It extrapolates by less than one export.
			selector := fmt.Sprintf(`{job="shop", instance=%q}`, instance)
			want := map[string]float64{"cumulative": 17, "delta": 7}[temporality]
			require.InDelta(t, want, scalarOf(t, reader, "http_sent_bytes_total"+selector), 0, instance)
			require.GreaterOrEqual(t, scalarOf(t, reader, "increase(http_sent_bytes_total"+selector+"[5m])"), 17.0)
			require.GreaterOrEqual(t, scalarOf(t, reader, "increase(rpc_duration_seconds_count"+selector+"[5m])"), 3.0)
			require.NoError(t, provider.Shutdown(t.Context()))
		}

		requests, err := clientOf(c.Nodes[i].URL(), "team-a").Metric(t.Context(), "duramen_distributor_requests_total",
			`format="otlp_`+transport+`"`, `result="ok"`)
		require.NoError(t, err)
		require.GreaterOrEqual(t, requests, 6.0)
	}
}

// TestOTLPClientsLoseOnlyWhatTheyReport compares the errors of the SDK's exporters with the stored series.
func TestOTLPClientsLoseOnlyWhatTheyReport(t *testing.T) {
	t.Parallel()
	overrides := writeFile(t, "overrides.yaml", `overrides:
  limited-http: {ingestion_rate: 100, ingestion_burst_size: 10}
  limited-grpc: {ingestion_rate: 100, ingestion_burst_size: 10}
  half: {max_series_per_metric: 6}
  small: {max_request_bytes: 1024}`)
	server := processtest.Duramen(t, duramenBinary, t.TempDir(), "-limits.overrides-file="+overrides,
		credentialsFlag(t, "limited-http", "limited-grpc", "half", "small", "slow"))

	for _, transport := range otlpTransports {
		export := func(ctx context.Context, tenantID, name string, series int) error {
			exporter := otlpExporter(t, transport, server.URL, tenantID, tokenOf(tenantID))
			return exporter.Export(ctx, otlpGauge(name+"_"+transport, series))
		}
		stored := func(tenantID, name string) int {
			return int(scalarOf(t, clientOf(server.URL, tenantID), "count("+name+"_"+transport+")"))
		}

		limited := "limited-" + transport
		require.NoError(t, export(t.Context(), limited, "first", 100))
		began := time.Now()
		require.NoError(t, export(t.Context(), limited, "second", 100))
		require.Equal(t, 100, stored(limited, "second"))
		rejected, err := clientOf(server.URL, limited).Metric(t.Context(),
			"duramen_distributor_rate_limited_samples_total", limited)
		require.NoError(t, err)
		if transport == "grpc" {
			require.GreaterOrEqual(t, time.Since(began), time.Second, "the client must receive RetryInfo")
		}
		require.Positive(t, rejected)

		err = export(t.Context(), "half", "m", 10)
		require.ErrorContains(t, err, "per_metric_series_limit")
		reported := regexp.MustCompile(`\((\d+) metric data points rejected\)`).FindStringSubmatch(err.Error())
		require.NotNil(t, reported, err)
		require.Equal(t, strconv.Itoa(10-stored("half", "m")), reported[1])

		require.ErrorContains(t, export(t.Context(), "small", "m", 100), "max_request_bytes")
		require.Zero(t, stored("small", "m"))
		err = otlpExporter(t, transport, server.URL, "half", "wrong").Export(t.Context(), otlpGauge("m", 1))
		require.Regexp(t, "401 Unauthorized|code = Unauthenticated", err)
		err = otlpExporter(t, transport, server.URL, "half", tokenOf("small")).Export(t.Context(), otlpGauge("m", 1))
		require.Regexp(t, "403 Forbidden|code = PermissionDenied", err)

		require.NoError(t, server.Pause())
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		require.Error(t, export(ctx, "slow", "timed_out", 10))
		cancel()
		waiting := make(chan error, 1)
		go func() { waiting <- export(t.Context(), "slow", "patient", 10) }()
		require.NoError(t, server.Resume())
		require.NoError(t, <-waiting)
		require.Equal(t, 10, stored("slow", "patient"))
	}
}

func TestOTLPOverGRPCWithTLS(t *testing.T) {
	t.Parallel()
	authority := certtest.New(t)
	cert, key := authority.Issue(t, "server")
	spec, err := process.Duramen(duramenBinary, t.TempDir(), "-server.web-config-file="+
		writeFile(t, "web.yaml", fmt.Sprintf("tls_server_config: {cert_file: %q, key_file: %q}", cert, key)))
	require.NoError(t, err)
	config := func() *tls.Config { return authority.ClientConfig(t) }
	spec.URL = strings.Replace(spec.URL, "http:", "https:", 1)
	spec.Client = &http.Client{Transport: &http.Transport{TLSClientConfig: config()}}
	server := processtest.Start(t, spec)

	exporter, err := otlpmetricgrpc.New(t.Context(), otlpmetricgrpc.WithEndpointURL(spec.URL),
		otlpmetricgrpc.WithTLSCredentials(credentials.NewTLS(config())))
	require.NoError(t, err)
	defer func() { require.NoError(t, exporter.Shutdown(t.Context())) }()
	require.NoError(t, exporter.Export(t.Context(), otlpGauge("m", 50_000)), "the body exceeds the flow-control window")

	reader := client.Duramen(spec.URL, "")
	reader.HTTP = spec.Client
	require.InDelta(t, 50_000, scalarOf(t, reader, "count(m)"), 0)
	require.NoError(t, server.Terminate(20*time.Second), "an open gRPC connection must not delay the shutdown")
}

// TestOTLPEqualsPrometheus sends random metrics to Duramen and to Prometheus, with equivalent settings.
func TestOTLPEqualsPrometheus(t *testing.T) {
	t.Parallel()
	settings := map[string]string{
		"default": "",
		"utf8": "translation_strategy: NoUTF8EscapingWithSuffixes, convert_histograms_to_nhcb: true, " +
			"promote_resource_attributes: [k8s.pod.name, 2nd-attribute]",
		"all": "promote_all_resource_attributes: true, ignore_resource_attributes: [k8s.pod.name], " +
			"keep_identifying_resource_attributes: true, promote_scope_metadata: true, " +
			"label_name_underscore_sanitization: false, label_name_preserve_multiple_underscores: false",
	}
	if *full {
		settings["unchanged"] = "translation_strategy: NoTranslation"
		settings["short"] = "translation_strategy: UnderscoreEscapingWithoutSuffixes, " +
			"promote_resource_attributes: [k8s.pod.name]"
	}
	overrides := "overrides:\n"
	for name, s := range settings {
		overrides += fmt.Sprintf("  %s: {%s}\n", name, regexp.MustCompile(`\w+:`).ReplaceAllString(s, "otlp_$0"))
	}
	server := processtest.Duramen(t, duramenBinary, t.TempDir(), "-limits.otlp-promote-scope-metadata=false",
		"-limits.otlp-derive-instance=false", "-limits.overrides-file="+writeFile(t, "overrides.yaml", overrides))

	paths := []string{
		"/v1/metrics", "/otlp/v1/metrics", "/opentelemetry/v1/metrics", "/api/v1/otlp/v1/metrics",
		"/prometheus/api/v1/otlp/v1/metrics",
	}
	rng, end := rand.New(rand.NewPCG(testseed.New(t), 0)), time.Now()
	for name, s := range settings {
		prometheus := processtest.Prometheus(t, t.TempDir(), "otlp: {"+s+"}", "--web.enable-otlp-receiver")
		for id := range 20 {
			asJSON, contentType := id%2 == 0, []string{"application/json", "application/x-protobuf"}[id%2]
			body := otlptest.Encode(t, otlptest.Random(rng, id, end), asJSON)
			res := send(t, http.MethodPost, prometheus.URL+"/api/v1/otlp/v1/metrics", body, "Content-Type", contentType)
			require.Equal(t, http.StatusOK, res.status, res.body)
			res = send(t, http.MethodPost, server.URL+paths[id%len(paths)], body,
				"Content-Type", contentType+"; charset=utf-8", "X-Scope-OrgID", name)
			require.Equal(t, http.StatusOK, res.status, res.body)
			require.Equal(t, contentType, res.header.Get("Content-Type"))
			require.NotContains(t, res.body, "discarded")
			require.NotContains(t, res.body, "merged_streams")
		}

		const all, hour = `{__name__=~".+"}`, 3_600_000
		want, err := client.Prometheus(prometheus.URL).Samples(t.Context(), all, end.UnixMilli(), hour)
		require.NoError(t, err)
		got, err := client.Duramen(server.URL, name).Samples(t.Context(), all, end.UnixMilli(), hour)
		require.NoError(t, err)
		require.Greater(t, len(want), 1000)
		require.Empty(t, client.Difference(want, got), name)
	}
}
