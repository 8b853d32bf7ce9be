package app

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/snappy"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/prompb"
	writev2 "github.com/prometheus/prometheus/prompb/io/prometheus/write/v2"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage/remote"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

// TestExtremeSamplesSurviveAllStages writes extreme floats and histograms. The server may reject any of them. Each
// acknowledged sample must stay unchanged in all stages of the storage, and each query must end without a panic.
func TestExtremeSamplesSurviveAllStages(t *testing.T) {
	for seed := range testseed.Each(t, 2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { testExtremeSamples(t, seed) })
	}
}

func testExtremeSamples(t *testing.T, seed uint64) {
	const day = 24 * time.Hour
	r := rand.New(rand.NewPCG(seed, 0))
	startTimestamps := seed%2 == 0
	dir := t.TempDir()
	flags := []string{
		"-log.level=warn", "-compactor.interval=0", "-limits.pack-blocks-after=1d",
		"-querier.enable-promql-experimental-functions", "-querier.enable-promql-extended-range-selectors",
		fmt.Sprint("-limits.start-timestamps=", startTimestamps),
	}
	e := &extremeTest{start: time.Now().Add(-21 * day).Truncate(day).Add(time.Hour), acknowledged: sampleTexts{}}
	restart := func() {
		if e.node != nil {
			e.stop()
		}
		e.node = startNode(t, testConfig(dir, flags...))
		e.client.Timeout = time.Minute // An endless loop ignores querier.timeout.
	}
	restart()
	// The first sample of a tenant is never too old, so it must be an ordinary one.
	require.Equal(t, http.StatusOK, e.push("/api/v1/push", "", "first", 1, e.start).status)

	series := make([]*extremeSeries, 150)
	for i := range series {
		series[i] = newExtremeSeries(r)
	}
	write := func(minutes ...int) {
		for _, minute := range minutes {
			for i, s := range series {
				e.write(i, s.next(e.start.Add(time.Duration(minute)*time.Minute).UnixMilli()))
			}
		}
	}
	write(10, 15, 20, 25, 30, 35, 40, 45, 60, 70, 75, 80)
	for i := range byte(80) { // A head with short logs gets no snapshot.
		name := make([]byte, 1000)
		_, _ = rand.NewChaCha8([32]byte{i}).Read(name)
		res := e.push("/api/v1/push", "", fmt.Sprintf("filler_%x", name), 1, e.start.Add(80*time.Minute))
		require.Equal(t, http.StatusOK, res.status, res.body)
	}
	restart()
	require.InDelta(t, 1, e.metricSum("duramen_ingester_head_snapshots_total"), 0)
	e.requireSamples("head snapshot")

	write(22, 12, 17, 72) // Out-of-order samples also prevent the next snapshot.
	for i, s := range series {
		e.write(i, s.next(oneOf(r, extremeTimes...)))
	}
	require.Greater(t, len(e.acknowledged), 8*len(series), "too few samples are valid")
	e.requireSamples("out-of-order head")
	e.requireQueries()

	restart()
	e.requireSamples("WAL replay")

	e.post("/ingester/flush?wait=true")
	e.requireSamples("head compaction")

	// A deletion makes the readers and the compactor encode parts of chunks.
	from, to := e.start.Add(29*time.Minute), e.start.Add(31*time.Minute)
	e.post(fmt.Sprintf("/api/v1/admin/tsdb/delete_series?match[]=x&start=%d&end=%d", from.Unix(), to.Unix()))
	e.post("/api/v1/admin/tsdb/clean_tombstones")
	maps.DeleteFunc(e.acknowledged, func(k sampleKey, _ string) bool {
		return from.UnixMilli() <= k.t && k.t <= to.UnixMilli()
	})
	e.requireSamples("deletion")

	var status struct {
		Blocks, Rollups int
		Packing         struct{ Blocks int }
	}
	body := e.post("/compactor/run?tenant=anonymous&wait=true")
	require.NoError(t, json.Unmarshal([]byte(body), &status), body)
	require.Equal(t, []int{1, 1, 1}, []int{status.Blocks, status.Rollups, status.Packing.Blocks}, body)
	e.requireSamples("compaction")

	// The ingester's local blocks could hide a loss in the bucket, and prevent the use of rollups.
	e.stop()
	bucketDir := filepath.Join(dir, "bucket")
	dir = t.TempDir()
	require.NoError(t, os.CopyFS(filepath.Join(dir, "bucket"), os.DirFS(bucketDir)))
	restart()
	e.requireSamples("bucket")
	e.requireQueries()
	if !startTimestamps { // Queries that use start timestamps read no rollups.
		e.requireRollups(len(series))
	}

	// Federation reads only recent samples.
	now := time.Now().UnixMilli()
	for i, s := range series {
		e.write(i, s.next(now))
	}
	const protobuf = "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited"
	for _, format := range []string{"text/plain", "application/openmetrics-text", protobuf} {
		res := e.do(http.MethodGet, "/prometheus/federate?match[]=x", nil, "Accept", format)
		require.Equal(t, http.StatusOK, res.status, res.body)
	}
}

// The first sample of a tenant can have almost any timestamp, because the out-of-order window does not apply yet.
func TestExtremeFirstTimestampSurvivesAllStages(t *testing.T) {
	const oldestAccepted = (math.MinInt64/1000 + 62135596801) * 1000
	for _, first := range []int64{oldestAccepted, -1 << 62, -1, 0} {
		t.Run(fmt.Sprint(first), func(t *testing.T) {
			cfg := testConfig(t.TempDir(), "-log.level=warn", "-compactor.interval=0", "-limits.pack-blocks-after=1d")
			e := &extremeTest{node: startNode(t, cfg), start: time.Now(), acknowledged: sampleTexts{}}
			for _, at := range []int64{first, first + 1, e.start.UnixMilli()} {
				e.write(0, writev2.TimeSeries{Samples: []writev2.Sample{{Value: 1, Timestamp: at}}})
				e.write(1, writev2.TimeSeries{
					Histograms: []writev2.Histogram{writev2.FromIntHistogram(0, at, &histogram.Histogram{})},
				})
			}
			require.Len(t, e.acknowledged, 6)
			e.requireSamples("head")

			e.stop()
			e.node = startNode(t, cfg)
			e.requireSamples("WAL replay")
			e.post("/ingester/flush?wait=true")
			e.requireSamples("head compaction")
			e.post("/compactor/run?tenant=anonymous&wait=true")
			e.requireSamples("compaction")
		})
	}
}

// sampleKey identifies a sample of the metric x by its label i and its timestamp.
type sampleKey struct {
	series string
	t      int64
}

// sampleTexts holds results of describeSample.
type sampleTexts map[sampleKey]string

type extremeTest struct {
	*node
	start        time.Time // The samples of interest are in the following 90 minutes.
	acknowledged sampleTexts
}

func (e *extremeTest) post(path string) string {
	e.t.Helper()
	res := e.do(http.MethodPost, path, nil)
	require.Less(e.t, res.status, 300, "%s: %s", path, res.body)
	return res.body
}

// write sends the only sample of s to series i, and records it if the server acknowledges it.
func (e *extremeTest) write(i int, s writev2.TimeSeries) {
	s.LabelsRefs = []uint32{1, 2, 3, 4, 5, 6}
	symbols := []string{"", "__name__", "x", "i", strconv.Itoa(i), "pair", strconv.Itoa(i / 2)}
	body, err := (&writev2.Request{Symbols: symbols, Timeseries: []writev2.TimeSeries{s}}).Marshal()
	require.NoError(e.t, err)
	encode := func(f float64) []byte { return binary.LittleEndian.AppendUint64(nil, math.Float64bits(f)) }
	body = bytes.ReplaceAll(body, encode(negativeZero), encode(math.Copysign(0, -1)))
	var request writev2.Request
	require.NoError(e.t, request.Unmarshal(body))
	s = request.Timeseries[0]

	res := e.do(http.MethodPost, "/api/v1/push", bytes.NewReader(snappy.Encode(nil, body)),
		"Content-Type", "application/x-protobuf;proto=io.prometheus.write.v2.Request", "Content-Encoding", "snappy")
	if res.status == http.StatusBadRequest {
		return
	}
	require.Less(e.t, res.status, 300, "%v: %s", s, res.body)

	if len(s.Samples) > 0 {
		e.acknowledged[sampleKey{symbols[4], s.Samples[0].Timestamp}] = describeSample(s.Samples[0].Value, nil, nil)
		return
	}
	sent := s.Histograms[0]
	h, fh := sent.ToIntHistogram(), sent.ToFloatHistogram()
	if sent.Schema > histogram.ExponentialSchemaMax {
		require.NoError(e.t, fh.ReduceResolution(histogram.ExponentialSchemaMax))
		if h != nil {
			require.NoError(e.t, h.ReduceResolution(histogram.ExponentialSchemaMax))
		}
	}
	e.acknowledged[sampleKey{symbols[4], sent.Timestamp}] = describeSample(0, h, fh)
}

// requireSamples checks that both forms of remote read return exactly the acknowledged samples. A range that
// begins and ends within chunks makes the server encode new chunks.
func (e *extremeTest) requireSamples(stage string) {
	e.t.Helper()
	partial := [2]int64{e.start.Add(18 * time.Minute).UnixMilli(), e.start.Add(73 * time.Minute).UnixMilli()}
	for _, times := range [][2]int64{{math.MinInt64, math.MaxInt64}, partial} {
		for _, typ := range []prompb.ReadRequest_ResponseType{
			prompb.ReadRequest_SAMPLES, prompb.ReadRequest_STREAMED_XOR_CHUNKS,
		} {
			got := e.read(times[0], times[1], typ)
			var differences []string
			for k, want := range e.acknowledged {
				if typ == prompb.ReadRequest_SAMPLES { // The protobuf encoder omits -0, as in Prometheus.
					want, got[k] = strings.ReplaceAll(want, " -0 ", " 0 "), strings.ReplaceAll(got[k], " -0 ", " 0 ")
				}
				if times[0] <= k.t && k.t <= times[1] && got[k] != want {
					differences = append(differences, fmt.Sprintf("%v:\nwant %s\ngot  %s", k, want, got[k]))
				}
				delete(got, k)
			}
			require.Empty(e.t, strings.Join(differences, "\n"), "%s, %s in %d", stage, typ, times)
			require.Empty(e.t, got, "%s, %s in %d: samples that were not acknowledged", stage, typ, times)
		}
	}
}

func (e *extremeTest) read(mint, maxt int64, typ prompb.ReadRequest_ResponseType) sampleTexts {
	body, err := (&prompb.ReadRequest{
		AcceptedResponseTypes: []prompb.ReadRequest_ResponseType{typ},
		Queries: []*prompb.Query{{
			StartTimestampMs: mint, EndTimestampMs: maxt,
			Matchers: []*prompb.LabelMatcher{{Name: "__name__", Value: "x"}},
		}},
	}).Marshal()
	require.NoError(e.t, err)
	res := e.do(http.MethodPost, "/prometheus/api/v1/read", bytes.NewReader(snappy.Encode(nil, body)))
	require.Equal(e.t, http.StatusOK, res.status, res.body)
	if typ == prompb.ReadRequest_STREAMED_XOR_CHUNKS {
		return decodeStreamedRead(e.t, res.body)
	}

	body, err = snappy.Decode(nil, []byte(res.body))
	require.NoError(e.t, err)
	var decoded prompb.ReadResponse
	require.NoError(e.t, decoded.Unmarshal(body))
	got := sampleTexts{}
	for _, s := range decoded.Results[0].Timeseries {
		for _, f := range s.Samples {
			got[sampleKey{s.Labels[1].Value, f.Timestamp}] = describeSample(f.Value, nil, nil)
		}
		for _, h := range s.Histograms {
			got[sampleKey{s.Labels[1].Value, h.Timestamp}] = describeSample(0, h.ToIntHistogram(), h.ToFloatHistogram())
		}
	}
	return got
}

func decodeStreamedRead(t *testing.T, body string) sampleTexts {
	got := sampleTexts{}
	for frames := remote.NewChunkedReader(strings.NewReader(body), 1<<24, nil); ; {
		var frame prompb.ChunkedReadResponse
		err := frames.NextProto(&frame)
		if errors.Is(err, io.EOF) {
			return got
		}
		require.NoError(t, err, body[max(0, len(body)-200):])
		for _, s := range frame.ChunkedSeries {
			for _, encoded := range s.Chunks {
				c, err := chunkenc.FromData(chunkenc.Encoding(encoded.Type), encoded.Data)
				require.NoError(t, err)
				it := c.Iterator(nil)
				for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
					got[sampleKey{s.Labels[1].Value, it.AtT()}] = describeCurrent(it, typ)
				}
				require.NoError(t, it.Err())
			}
		}
	}
}

func describeCurrent(it chunkenc.Iterator, typ chunkenc.ValueType) string {
	switch typ {
	case chunkenc.ValHistogram:
		_, h := it.AtHistogram(nil)
		return describeSample(0, h, nil)
	case chunkenc.ValFloatHistogram:
		_, fh := it.AtFloatHistogram(nil)
		return describeSample(0, nil, fh)
	default:
		_, f := it.At()
		return describeSample(f, nil, nil)
	}
}

// queryRange evaluates expr from e.start plus offset until the last sample has passed.
func (e *extremeTest) queryRange(expr string, offset, step time.Duration, stats string) response {
	form := url.Values{
		"query": {expr}, "step": {fmt.Sprint(step.Seconds())}, "stats": {stats},
		"start": {fmt.Sprint(e.start.Add(offset).Unix())}, "end": {fmt.Sprint(e.start.Add(2 * time.Hour).Unix())},
	}
	return e.do(http.MethodGet, "/prometheus/api/v1/query_range?"+form.Encode(), nil, "Cache-Control", "no-store")
}

// requireRollups checks that rollups and raw samples give the same results. It queries each series separately,
// because one series without a usable rollup makes its whole selector read raw samples.
func (e *extremeTest) requireRollups(series int) {
	result := func(expr, stats string) (body, result string) {
		res := e.queryRange(expr, -24*time.Hour, time.Hour, stats)
		require.Equal(e.t, http.StatusOK, res.status, "%s: %s", expr, res.body)
		var decoded struct {
			Data struct{ Result json.RawMessage }
		}
		require.NoError(e.t, json.Unmarshal([]byte(res.body), &decoded))
		return res.body, string(decoded.Data.Result)
	}
	fromRollups := 0
	for i := range series {
		for _, function := range []string{"increase", "count_over_time", "last_over_time"} {
			expr := fmt.Sprintf(`%s(x{i="%d"}[1h])`, function, i)
			_, want := result(expr, "true") // These statistics need the raw samples.
			body, got := result(expr, "storage")
			require.Equal(e.t, want, got, expr)
			if strings.Contains(body, `"source":"rollup"`) {
				fromRollups++
			}
		}
	}
	require.Greater(e.t, fromRollups, series/2, "too few queries read rollups")
}

// requireQueries checks that all functions and operators return valid JSON, and do not panic.
func (e *extremeTest) requireQueries() {
	e.t.Helper()
	var failures []string
	for _, expr := range extremeQueries() {
		res := e.queryRange(expr, 20*time.Minute, 20*time.Minute, "")
		if res.status != http.StatusOK || !json.Valid([]byte(res.body)) {
			failures = append(failures, fmt.Sprintf("%s: %d %.300s", expr, res.status, res.body))
		}
	}
	require.Empty(e.t, strings.Join(failures, "\n"))
}

// extremeQueries returns expressions that apply each function and operator to the metric x.
func extremeQueries() []string {
	const other = `label_replace(x{i=~".*[13579]"}, "i", "", "", "")`
	queries := []string{
		"x", "-x", `count_values("v", x)`, "topk(2, x)", "limitk(2, x)", "quantile(0.5, x)", "stddev(x)", "sum(x)",
		"sum by (pair) (x)", "avg by (pair) (x)", "sum by (pair) (rate(x[1h]))", "sum_over_time(x[1h:5m])",
		"rate(x[1h:5m])", "histogram_count(rate(x[1h]))", "histogram_quantile(0.9, rate(x[1h]))",
		"rate(x[1h] anchored)", "rate(x[1h] smoothed)", "x smoothed",
	}
	for _, op := range []string{"+", "-", "*", "/", "==", "!="} {
		queries = append(queries, "x "+op+" x offset 5m", "x "+op+" on (pair) group_left () "+other)
	}
	for _, op := range []string{"*", "/", "</", ">/"} {
		for _, scalar := range []string{"0", "-1.5", "3", "NaN", "Inf", "-Inf"} {
			queries = append(queries, fmt.Sprintf("sum by (pair) (x %s %s)", op, scalar))
		}
	}

	arguments := map[parser.ValueType]string{
		parser.ValueTypeVector: "x", parser.ValueTypeMatrix: "x[1h]", parser.ValueTypeScalar: "0.5",
		parser.ValueTypeString: `"a"`,
	}
	for _, name := range slices.Sorted(maps.Keys(parser.Functions)) {
		var args []string
		for _, typ := range parser.Functions[name].ArgTypes {
			args = append(args, arguments[typ])
		}
		if name == "histogram_quantiles" {
			args = args[:3] // The quantiles must differ.
		}
		// The second argument of info must be a selector without a name.
		if name != "info" && (slices.Contains(args, "x") || slices.Contains(args, "x[1h]")) {
			queries = append(queries, name+"("+strings.Join(args, ", ")+")")
		}
	}
	return queries
}
