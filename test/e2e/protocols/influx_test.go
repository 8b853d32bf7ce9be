package protocols

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/golang/snappy"
	influx2 "github.com/influxdata/influxdb-client-go/v2"
	"github.com/influxdata/influxdb-client-go/v2/api/write"
	"github.com/influxdata/influxdb1-client/models"
	influx1 "github.com/influxdata/influxdb1-client/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/tracecollector"
)

// influxWriter writes one point of the measurement "m" for each ID, with a real client.
type influxWriter func(at time.Time, ids ...string) error

// influxWriters returns the Go clients for InfluxDB 1 and 2. It checks their probes first.
func influxWriters(t *testing.T, url, tenantID string, timeout time.Duration) map[string]influxWriter {
	t.Helper()
	v1, err := influx1.NewHTTPClient(influx1.HTTPConfig{
		Addr: url, Username: "any user", Password: tokenOf(tenantID), Timeout: timeout,
	})
	require.NoError(t, err)
	v2 := influx2.NewClientWithOptions(url, tokenOf(tenantID), influx2.DefaultOptions().SetUseGZip(true).
		SetPrecision(time.Microsecond).SetLogLevel(0).SetHTTPClient(&http.Client{Timeout: timeout}))
	t.Cleanup(func() { v1.Close(); v2.Close() })

	_, version, err := v1.Ping(0)
	require.NoError(t, err)
	require.NotEmpty(t, version)
	created, err := v1.Query(influx1.NewQuery("CREATE DATABASE other", "", ""))
	require.NoError(t, err)
	require.NoError(t, created.Error())
	health, err := v2.Health(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, "pass", health.Status)

	fields := map[string]any{"value": 1.5, "text": "a\n\"b\""}
	return map[string]influxWriter{
		"v1": func(at time.Time, ids ...string) error {
			batch, err := influx1.NewBatchPoints(influx1.BatchPointsConfig{Database: "other", Precision: "ms"})
			require.NoError(t, err)
			for _, id := range ids {
				p, err := influx1.NewPoint("m", map[string]string{"client": "v1", "id": id}, fields, at)
				require.NoError(t, err)
				batch.AddPoint(p)
			}
			return v1.Write(batch)
		},
		"v2": func(at time.Time, ids ...string) error {
			var points []*write.Point
			for _, id := range ids {
				points = append(points, write.NewPoint("m", map[string]string{"client": "v2", "id": id}, fields, at))
			}
			return v2.WriteAPIBlocking("other", "other").WritePoint(t.Context(), points...)
		},
	}
}

// influxStored returns the sorted IDs that an influxWriter has stored at a time.
func influxStored(t *testing.T, url, tenantID, version string, at time.Time) (ids []string) {
	t.Helper()
	series, err := clientOf(url, tenantID).Samples(t.Context(), `m{client="`+version+`"}`, at.UnixMilli(), 1)
	require.NoError(t, err)
	for _, s := range series {
		require.Equal(t, []client.Point{{T: at.UnixMilli(), V: 1.5}}, s.Values)
		ids = append(ids, s.Metric["id"])
	}
	slices.Sort(ids)
	return ids
}

func TestInfluxClientsWriteToThreeZones(t *testing.T) {
	t.Parallel()
	c := startZones(t, credentialsFlag(t, "a", "b"), "-memberlist.encryption-keys="+strings.Repeat("A", 43)+"=")
	writers, ids := influxWriters(t, c.Nodes[0].URL(), "a", time.Minute), []string{"a b", "c,d=ä"}
	for round, at := range []time.Time{time.Now().Add(-time.Second), time.Now()} {
		if round == 1 {
			c.Nodes[2].Process.Kill()
		}
		for version, write := range writers {
			require.NoError(t, write(at, ids...))
			require.Equal(t, ids, influxStored(t, c.Nodes[1].URL(), "a", version, at))
			require.Empty(t, influxStored(t, c.Nodes[1].URL(), "b", version, at))
		}
	}

	c.Nodes[1].Process.Kill()
	for _, write := range writers {
		require.Error(t, write(time.Now(), "no quorum"))
	}
}

func TestInfluxClientsReportWhatTheyLose(t *testing.T) {
	t.Parallel()
	overrides := writeFile(t, "overrides.yaml", "overrides: {limited: {ingestion_rate: 1, ingestion_burst_size: 4}}")
	server := processtest.Duramen(t, duramenBinary, t.TempDir(), credentialsFlag(t, "a", "limited"),
		"-limits.max-label-value-length=10", "-limits.overrides-file="+overrides)
	at := time.Now()

	for version, write := range influxWriters(t, server.URL, "a", time.Minute) {
		err := write(at, "1", "far too long 1", "2", "far too long 2")
		require.ErrorContains(t, err, "2 of 4 samples were discarded")
		require.Equal(t, version == "v1", strings.Contains(err.Error(), "partial write: "))
		require.Equal(t, []string{"1", "2"}, influxStored(t, server.URL, "a", version, at))
	}

	for version, write := range influxWriters(t, server.URL, "limited", time.Minute) {
		var acknowledged []string
		for i := 100; ; i++ {
			require.Less(t, i, 1000, "the rate limit must apply")
			if err := write(at, strconv.Itoa(i)); err != nil {
				require.ErrorContains(t, err, "ingestion_rate")
				break
			}
			acknowledged = append(acknowledged, strconv.Itoa(i))
		}
		require.Equal(t, acknowledged, influxStored(t, server.URL, "limited", version, at))
	}

	// After a timeout, the outcome is unknown. A retry must succeed and store each sample once.
	impatient, at := influxWriters(t, server.URL, "a", time.Second), at.Add(time.Millisecond)
	require.NoError(t, server.Pause())
	for _, write := range impatient {
		require.ErrorContains(t, write(at, "slow"), "Timeout")
	}
	require.NoError(t, server.Resume())
	for version, write := range influxWriters(t, server.URL, "a", time.Minute) {
		require.NoError(t, write(at, "slow"))
		require.Equal(t, []string{"slow"}, influxStored(t, server.URL, "a", version, at))
	}
}

func influxGzip(t testing.TB, data []byte) []byte {
	t.Helper()
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, err := w.Write(data)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return b.Bytes()
}

func TestInfluxResponses(t *testing.T) {
	t.Parallel()
	collector, err := tracecollector.Start(nil)
	require.NoError(t, err)
	defer collector.Stop()
	overrides := writeFile(t, "overrides.yaml",
		"overrides: {limited: {ingestion_rate: 0.001, ingestion_burst_size: 1}, vm: {influx_value_suffix: true}}")
	server := processtest.Duramen(t, duramenBinary, t.TempDir(), credentialsFlag(t, "a", "limited", "vm"),
		"-limits.max-request-bytes=1048576", "-limits.overrides-file="+overrides, "-log.level=debug",
		"-tracing.otlp-endpoint="+collector.Address(), "-tracing.otlp-insecure", "-tracing.sample-ratio=1")
	post := func(path, body string, headers ...string) response {
		return send(t, http.MethodPost, server.URL+path, []byte(body),
			append(headers, "Content-Type", "application/x-www-form-urlencoded")...)
	}
	require.Equal(t, http.StatusNoContent, post("/write?p=token-of-limited", "m a=1,b=1,c=1").status)

	amplifier := "m,a=" + strings.Repeat("x", 4000) + " " + strings.Repeat("f=1,", 5000) + "f=1"
	for _, c := range []struct {
		query, body, encoding string
		v1, v2                int
		code, message         string
	}{
		{"p=token-of-a", fmt.Sprint("m value=1 ", time.Now().Add(-time.Second).UnixNano()), "", 204, 204, "", ""},
		{"p=token-of-a", "", "", 204, 204, "", ""},
		{"p=token-of-a", "m value=1 1700000000", "", 400, 400, "invalid", "the unit of the parameter precision"},
		{"", "m value=1", "", 401, 401, "unauthorized", "missing token"},
		{"p=token-of-nobody", "m value=1", "", 401, 401, "unauthorized", "unknown token"},
		{"p=token-of-a&precision=x", "m value=1", "", 400, 400, "invalid", `precision is "x"`},
		{"p=token-of-a", "m value=1\nbad", "", 400, 400, "invalid", "invalid_line: 1 samples, for example line 2"},
		{"p=token-of-a", "m,__name__=x value=1", "", 400, 400, "invalid", "duplicate_label_name"},
		{"p=token-of-a", "m,a.b=1,a-b=2 value=1", "", 400, 400, "invalid", "duplicate_label_name"},
		{"p=token-of-a", "m value=1", "gzip", 400, 400, "invalid", "decompress"},
		{"p=token-of-a", "m value=1", "br", 415, 415, "unsupported media type", "not supported"},
		{"p=token-of-a", amplifier, "", 413, 413, "request too large", "bytes of memory"},
		{"p=token-of-a", string(influxGzip(t, make([]byte, 8<<20))), "gzip", 413, 413, "request too large", ""},
		{"p=token-of-limited", "m value=1", "", 503, 429, "too many requests", "ingestion_rate"},
	} {
		for _, path := range []string{"/write", "/influx/write", "/api/v1/push/influx/write", "/api/v2/write"} {
			res := post(path+"?"+c.query, c.body, "Content-Encoding", c.encoding)
			status, key := c.v1, "error"
			if path == "/api/v2/write" {
				status, key = c.v2, "message"
			}
			require.Equal(t, status, res.status, "%s %s: %s", path, c.message, res.body)
			require.Equal(t, c.v2 == http.StatusTooManyRequests, res.header.Get("Retry-After") != "")
			if status == http.StatusNoContent {
				continue
			}
			var body map[string]string
			require.Equal(t, "application/json", res.header.Get("Content-Type"))
			require.NoError(t, json.Unmarshal([]byte(res.body), &body))
			require.Contains(t, body[key], c.message)
			require.Equal(t, key == "message", body["code"] == c.code)
		}
	}

	require.Equal(t, http.StatusUnauthorized, post("/query", "q=SHOW+DATABASES").status)
	require.JSONEq(t, `{"results":[{"statement_id":0,"series":[{"name":"databases","columns":["name"],"values":[]}]}]}`,
		post("/influx/query?p=token-of-a", "q=show+databases").body)
	require.Equal(t, http.StatusBadRequest, post("/query?p=token-of-a", "q=SELECT+1").status)
	require.Contains(t, send(t, http.MethodGet, server.URL+"/query?g0.expr=up", nil).header.Get("Content-Type"), "html")
	require.Equal(t, http.StatusUnauthorized, post("/api/v1/import/prometheus?p=token-of-a", "m 1").status)
	require.Equal(t, http.StatusForbidden, post("/write?p=token-of-a", "m value=1", "X-Scope-OrgID", "vm").status)

	const traceID = "0123456789abcdef0123456789abcdef"
	post("/write?p=token-of-vm", `m value=1,text="x"`, "traceparent", "00-"+traceID+"-0123456789abcdef-01")
	vm := clientOf(server.URL, "vm")
	series, err := vm.Samples(t.Context(), "m_value", client.Now(), 60_000)
	require.NoError(t, err)
	require.Len(t, series, 1)
	skipped, err := vm.Metric(t.Context(), "duramen_distributor_influx_skipped_text_fields_total")
	require.NoError(t, err)
	require.InDelta(t, 1, skipped, 0)

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err = collector.Trace(ctx, traceID, func(spans []tracecollector.Span) bool {
		return strings.Contains(fmt.Sprint(spans), "/write")
	})
	require.NoError(t, err)
	require.NotContains(t, fmt.Sprint(collector.Spans()), "token-of")
	require.Contains(t, server.LogTail(1<<30), "/write")
	require.NotContains(t, server.LogTail(1<<30), "token-of")
}

// influxExpected parses a body with the parser of InfluxDB 1, and adds its samples to want.
func influxExpected(t *testing.T, body []byte, want map[string]*client.Series) {
	t.Helper()
	points, err := models.ParsePoints(body)
	require.NoError(t, err)
	invalid := regexp.MustCompile(`[^a-zA-Z0-9_]`)
	for _, p := range points {
		fields, err := p.Fields()
		require.NoError(t, err)
		for key, value := range fields {
			if _, text := value.(string); text {
				continue
			}
			number := strings.NewReplacer("true", "1", "false", "0").Replace(fmt.Sprint(value))
			v, err := strconv.ParseFloat(number, 64)
			require.NoError(t, err)

			metric := p.Tags().Map()
			metric["__name__"] = invalid.ReplaceAllString(strings.TrimSuffix(string(p.Name())+"_"+key, "_value"), "_")
			id := labels.FromMap(metric).String()
			if want[id] == nil {
				want[id] = &client.Series{Metric: metric}
			}
			want[id].Values = append(want[id].Values, client.Point{T: p.Time().UnixMilli(), V: v})
		}
	}
}

// TestInfluxRecordedClients replays the requests of Telegraf and Flink, and compares every sample.
// testdata/README.md describes the recordings.
func TestInfluxRecordedClients(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"telegraf-v1", "telegraf-v2", "flink"} {
		t.Run(name, func(t *testing.T) {
			server := processtest.Duramen(t, duramenBinary, t.TempDir(), credentialsFlag(t, "a"))
			recording, err := os.ReadFile("testdata/influx-" + name + ".http")
			require.NoError(t, err)

			samples := map[string]*client.Series{}
			for requests := bufio.NewReader(bytes.NewReader(recording)); ; {
				req, err := http.ReadRequest(requests)
				if err != nil {
					require.ErrorIs(t, err, io.EOF)
					break
				}
				body, err := io.ReadAll(req.Body)
				require.NoError(t, err)
				var headers []string
				for key := range req.Header {
					headers = append(headers, key, req.Header.Get(key))
				}
				res := send(t, req.Method, server.URL+req.RequestURI, body, headers...)
				require.Less(t, res.status, 300, res.body)

				if req.Header.Get("Content-Encoding") == "gzip" {
					plain, err := gzip.NewReader(bytes.NewReader(body))
					require.NoError(t, err)
					body, err = io.ReadAll(plain)
					require.NoError(t, err)
				}
				if req.URL.Path != "/query" {
					influxExpected(t, body, samples)
					query := req.URL.Query()
					for _, s := range samples {
						s.Metric["db"] = query.Get("db") + query.Get("bucket")
						if query.Has("org") {
							s.Metric["db_org"] = query.Get("org")
						}
					}
				}
			}

			var want []client.Series
			for _, s := range samples {
				want = append(want, *s)
			}
			require.Greater(t, len(want), 50)
			got, err := clientOf(server.URL, "a").Samples(t.Context(), `{__name__!=""}`,
				want[0].Values[0].T+60_000, 120_000)
			require.NoError(t, err)
			client.Sort(want)
			client.Sort(got)
			require.Empty(t, client.Difference(want, got))
		})
	}
}

// BenchmarkInflux sends the same samples to one server in turn as remote write 1.0 and as line
// protocol. It reports the CPU time of the server per sample, and the ratio of both protocols.
func BenchmarkInflux(b *testing.B) {
	const perRequest, requests = 2000, 20
	for _, c := range []struct {
		fields   int
		encoding string
	}{{1, "identity"}, {1, "gzip"}, {10, "identity"}, {10, "gzip"}} {
		b.Run(fmt.Sprintf("fields=%d/%s", c.fields, c.encoding), func(b *testing.B) {
			server := processtest.Duramen(b, duramenBinary, b.TempDir(), "-limits.ingestion-rate=0")
			measure := func(tenantID, path, encoding string, bodies [][]byte) time.Duration {
				before, err := server.Usage()
				require.NoError(b, err)
				for _, body := range bodies {
					req, err := http.NewRequestWithContext(b.Context(), http.MethodPost, server.URL+path,
						bytes.NewReader(body))
					require.NoError(b, err)
					req.Header = http.Header{"Content-Encoding": {encoding}, "X-Scope-Orgid": {tenantID}}
					res, err := http.DefaultClient.Do(req)
					require.NoError(b, err)
					require.NoError(b, res.Body.Close())
					require.Less(b, res.StatusCode, 300)
				}
				after, err := server.Usage()
				require.NoError(b, err)
				return after.CPU - before.CPU
			}

			at := time.Now().Add(-time.Hour).UnixMilli()
			round := func() (remoteWrite, influx time.Duration) {
				at += 1000
				var messages, texts [][]byte
				for i := range requests {
					message, text := influxBenchmarkBodies(b, i*perRequest, perRequest, c.fields, at)
					if c.encoding == "gzip" {
						text = influxGzip(b, text)
					}
					messages, texts = append(messages, message), append(texts, text)
				}
				return measure("r", "/api/v1/push", "snappy", messages), measure("i", "/write", c.encoding, texts)
			}

			round() // Create the series.
			var remoteWrite, influx time.Duration
			for b.Loop() {
				r, i := round()
				remoteWrite, influx = remoteWrite+r, influx+i
			}
			samples := float64(b.N * requests * perRequest)
			b.ReportMetric(float64(remoteWrite)/samples, "remote-write-cpu-ns/sample")
			b.ReportMetric(float64(influx)/samples, "influx-cpu-ns/sample")
			b.ReportMetric(float64(influx)/float64(remoteWrite), "ratio")
		})
	}
}

// influxBenchmarkBodies returns n samples with 6 tags each, in remote write 1.0 and in line protocol.
func influxBenchmarkBodies(b *testing.B, from, n, fields int, at int64) (message, text []byte) {
	b.Helper()
	var w prompb.WriteRequest
	for line := from / fields; line < (from+n)/fields; line++ {
		tags := []prompb.Label{
			{Name: "cluster", Value: "eu-central-1"},
			{Name: "container", Value: fmt.Sprint("worker-", line%10)},
			{Name: "host", Value: fmt.Sprintf("node-%04d.example.com", line/100)},
			{Name: "job", Value: "kubelet"},
			{Name: "namespace", Value: "production"},
			{Name: "pod", Value: fmt.Sprintf("checkout-7d9f8b6c5-%05d", line/10)},
		}
		text = append(text, "container_memory"...)
		for _, tag := range tags {
			text = fmt.Appendf(text, ",%s=%s", tag.Name, tag.Value)
		}
		separator := ' '
		for field := range fields {
			v := float64(int64(line*field)+at%100_000) / 8
			text, separator = fmt.Appendf(text, "%cusage_%d=%v", separator, field, v), ','
			name := prompb.Label{Name: "__name__", Value: fmt.Sprint("container_memory_usage_", field)}
			w.Timeseries = append(w.Timeseries, prompb.TimeSeries{
				Labels: append([]prompb.Label{name}, tags...), Samples: []prompb.Sample{{Timestamp: at, Value: v}},
			})
		}
		text = fmt.Appendf(text, " %d000000\n", at)
	}
	raw, err := w.Marshal()
	require.NoError(b, err)
	return snappy.Encode(nil, raw), text
}
