package protocols

import (
	"flag"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

var vmRecord = flag.Bool("protocols.record-export", false, "Record the export of VictoriaMetrics in testdata.")

const (
	// vmRecording is the output of /api/v1/export?max_rows_per_line=20 of VictoriaMetrics 1.151.0,
	// after it has received vmSeries. TestImportFromVictoriaMetrics writes the file.
	vmRecording = "testdata/victoriametrics-export.jsonl"
	vmStart     = 1740787200000 // 2025-03-01 in milliseconds
	vmDay       = 86400000
	vmAuth      = "Basic dm06c2VjcmV0" // vm:secret
)

// vmSamples maps the labels of a series to the bits of its values by timestamp.
type vmSamples map[string]map[int64]uint64

// vmSeries returns the series to send to VictoriaMetrics, and the samples that an import of 3 days
// must store.
func vmSeries() (sent []prompb.TimeSeries, want vmSamples) {
	want = vmSamples{}
	add := func(lset labels.Labels, offset int64, v float64, imported bool) {
		sent = append(sent, prompb.TimeSeries{
			Labels: prompb.FromLabels(lset, nil), Samples: []prompb.Sample{{Timestamp: vmStart + offset, Value: v}},
		})
		if imported {
			if want[lset.String()] == nil {
				want[lset.String()] = map[int64]uint64{}
			}
			want[lset.String()][vmStart+offset] = math.Float64bits(v)
		}
	}
	named := func(name string) labels.Labels { return labels.FromStrings("__name__", name, "job", "vm") }

	for i, v := range []float64{math.Inf(1), math.Inf(-1), math.Float64frombits(value.StaleNaN), 0, -1.5} {
		add(named("special"), int64(i), v, true)
	}
	add(named("special"), 10, math.NaN(), false) // VictoriaMetrics does not store NaN.
	add(named("tiny"), 0, 0.00048828125, true)
	add(named("huge"), 0, 1e18, true)
	for _, offset := range []int64{-1, 0, vmDay - 1, vmDay, 3*vmDay - 1, 3 * vmDay} {
		add(named("edges"), offset, float64(offset), offset >= 0 && offset < 3*vmDay)
	}
	for _, v := range []float64{1, 3, 2, 3} {
		add(named("duplicates"), 5, v, v == 3)
	}
	for hour := int64(71); hour >= 0; hour-- {
		add(named("reversed"), hour*3600000, float64(hour)/4, true)
	}
	add(labels.FromStrings("job", "vm", "kind", "unnamed"), 0, 1, true)
	add(labels.FromStrings("__name__", "dotted.name", "job", "vm", "größe", "a\"b\\c\n<\x01€"), 0, 1, true)
	return sent, want
}

// vmImport runs duramenctl import for the bucket of the server in dir.
func vmImport(t *testing.T, dir string, args ...string) (string, *os.ProcessState) {
	t.Helper()
	binary, err := process.BuildCommand(t.Context(), "duramenctl", false)
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), binary, append([]string{
		"import", "-bucket=" + filepath.Join(dir, "data", "bucket"), "-start=2025-03-01", "-end=2025-03-04",
	}, args...)...)
	out, _ := cmd.CombinedOutput() // The caller checks the exit code.
	return string(out), cmd.ProcessState
}

// vmRead returns the samples of a job by remote read, which preserves stale markers.
func vmRead(t *testing.T, baseURL, job string) vmSamples {
	t.Helper()
	raw, err := (&prompb.ReadRequest{Queries: []*prompb.Query{{
		StartTimestampMs: vmStart - vmDay, EndTimestampMs: vmStart + 9*vmDay,
		Matchers: []*prompb.LabelMatcher{{Name: "job", Value: job}},
	}}}).Marshal()
	require.NoError(t, err)
	res := send(t, http.MethodPost, baseURL+"/api/v1/read", snappy.Encode(nil, raw))
	require.Equal(t, http.StatusOK, res.status, res.body)
	raw, err = snappy.Decode(nil, []byte(res.body))
	require.NoError(t, err)
	var decoded prompb.ReadResponse
	require.NoError(t, decoded.Unmarshal(raw))

	got := vmSamples{}
	for _, s := range decoded.Results[0].Timeseries {
		samples := map[int64]uint64{}
		for _, sample := range s.Samples {
			samples[sample.Timestamp] = math.Float64bits(sample.Value)
		}
		got[s.ToLabels(&labels.ScratchBuilder{}, nil).String()] = samples
	}
	return got
}

func vmDirectory(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "data", "bucket"), 0o700))
	return dir
}

// TestImportRecordedExport also checks that a day stays finished after its block was compacted.
func TestImportRecordedExport(t *testing.T) {
	t.Parallel()
	dir := vmDirectory(t)
	for range 2 {
		out, state := vmImport(t, dir, "-from="+vmRecording, "-force")
		require.True(t, state.Success(), out)
	}

	server := processtest.Duramen(t, duramenBinary, dir)
	_, want := vmSeries()
	require.Equal(t, want, vmRead(t, server.URL, "vm"))
	res := send(t, http.MethodPost, server.URL+"/compactor/run?tenant=anonymous", nil)
	require.Less(t, res.status, 300, res.body)
	poll.Until(t, func() bool {
		jobs, err := clientOf(server.URL, "").Metric(t.Context(), "duramen_compactor_jobs_total")
		return err == nil && jobs >= 3
	}, time.Minute, 100*time.Millisecond)

	out, _ := vmImport(t, dir, "-from="+vmRecording)
	require.Equal(t, 3, strings.Count(out, ": already imported\n"), out)
	require.Equal(t, want, vmRead(t, server.URL, "vm"))
}

// vmServer starts VictoriaMetrics with basic authentication, under the URL prefix of a cluster. It
// returns the URL and the flags for the import.
func vmServer(t *testing.T) (string, []string) {
	t.Helper()
	if !*full {
		t.Skip("requires -protocols.full")
	}
	binary, err := process.Tool("victoria-metrics")
	require.NoError(t, err)
	spec, err := process.VictoriaMetrics(binary, t.TempDir(), "-retentionPeriod=100y",
		"-http.pathPrefix=/select/0/prometheus", "-httpAuth.username=vm", "-httpAuth.password=secret")
	require.NoError(t, err)
	spec.URL += "/select/0/prometheus"
	processtest.Start(t, spec)
	return spec.URL, []string{
		"-from=" + spec.URL, "-basic-auth.username=vm", "-basic-auth.password-file=" + writeFile(t, "p", "secret"),
	}
}

func vmRequest(t *testing.T, url string, body []byte) string {
	t.Helper()
	res := send(t, http.MethodPost, url, body, "Authorization", vmAuth)
	require.Less(t, res.status, 300, res.body)
	return res.body
}

func TestImportFromVictoriaMetrics(t *testing.T) {
	source, args := vmServer(t)
	sent, want := vmSeries()
	raw, err := (&prompb.WriteRequest{Timeseries: sent}).Marshal()
	require.NoError(t, err)
	vmRequest(t, source+"/api/v1/write", snappy.Encode(nil, raw))
	vmRequest(t, source+"/internal/force_flush", nil)
	if *vmRecord {
		export := vmRequest(t, source+"/api/v1/export?max_rows_per_line=20&match[]="+url.QueryEscape(`{job="vm"}`), nil)
		require.NoError(t, os.WriteFile(vmRecording, []byte(export), 0o600))
	}

	dir := vmDirectory(t)
	out, state := vmImport(t, dir, args[0])
	require.Equal(t, 1, state.ExitCode())
	require.Contains(t, out, "401 Unauthorized")
	out, _ = vmImport(t, dir, append(args, "-match={")...)
	require.Contains(t, out, "400 Bad Request")

	out, _ = vmImport(t, dir, append(args, "-match=edges")...)
	require.Equal(t, 3, strings.Count(out, "uploaded, added"), out)
	out, _ = vmImport(t, dir, args...)
	require.Equal(t, 3, strings.Count(out, "uploaded, added"), out)
	t.Log(out)
	out, _ = vmImport(t, dir, args...)
	require.Equal(t, 3, strings.Count(out, ": already imported\n"), out)
	require.Equal(t, want, vmRead(t, processtest.Duramen(t, duramenBinary, dir).URL, "vm"))
}

// TestImportLargeDayFromVictoriaMetrics prints the speed and the memory of an import that exceeds
// the command's buffer, and compares every sample.
func TestImportLargeDayFromVictoriaMetrics(t *testing.T) {
	const jobs, seriesPerJob, samples, step = 100, 100, 5760, 15000
	valueOf := func(job, series, n int) float64 { return float64(n*(job+1) + (n*n+series)%97) }
	source, args := vmServer(t)
	for job := range jobs {
		var body []byte
		for series := range seriesPerJob {
			body = fmt.Appendf(body, `{"metric":{"__name__":"large","job":"%d","s":"%d"},"values":[`, job, series)
			for n := range samples {
				body = append(strconv.AppendInt(body, int64(valueOf(job, series, n)), 10), ',')
			}
			body = append(body[:len(body)-1], `],"timestamps":[`...)
			for n := range int64(samples) {
				body = append(strconv.AppendInt(body, vmStart+n*step, 10), ',')
			}
			body = append(body[:len(body)-1], "]}\n"...)
		}
		vmRequest(t, source+"/api/v1/import", body)
	}
	vmRequest(t, source+"/internal/force_flush", nil)

	dir := vmDirectory(t)
	vmImport(t, dir, "-h") // Build the command before the measurement.
	started := time.Now()
	out, state := vmImport(t, dir, args...)
	require.True(t, state.Success(), out)
	const total = jobs * seriesPerJob * samples
	t.Logf("%d samples: %.0f samples/s, %.0f samples per CPU second, peak RSS %d MiB", total,
		total/time.Since(started).Seconds(), total/(state.UserTime()+state.SystemTime()).Seconds(),
		state.SysUsage().(*syscall.Rusage).Maxrss>>10)

	server := processtest.Duramen(t, duramenBinary, dir)
	for job := range jobs {
		got := vmRead(t, server.URL, strconv.Itoa(job))
		require.Len(t, got, seriesPerJob)
		for series := range seriesPerJob {
			stored := got[fmt.Sprintf(`{__name__="large", job="%d", s="%d"}`, job, series)]
			require.Len(t, stored, samples)
			for n := range samples {
				if bits, ok := stored[vmStart+int64(n)*step]; !ok || bits != math.Float64bits(valueOf(job, series, n)) {
					t.Fatalf("sample %d of series %d of job %d differs", n, series, job)
				}
			}
		}
	}
}
