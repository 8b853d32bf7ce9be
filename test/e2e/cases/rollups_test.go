package cases

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/poll"
)

// TestRollupsNeverChangeResults follows two weeks through late data, a deletion, a rewrite and damage.
// Each result must equal that of the Prometheus engine, which never reads rollups.
func TestRollupsNeverChangeResults(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"direct", "store-gateway"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			n := startRollupNode(t, mode == "store-gateway")
			const rate = `sum by (team) (rate(requests_total[61m]))`
			require.Equal(t, "no rollup", n.compare(rate))
			lists := n.lists()

			n.compact()
			for query, want := range map[string]string{
				rate: "rollup",
				"histogram_quantile(0.9, rate(latency[1h]))":        "rollup",
				"max_over_time(load[1d]) / load":                    "rollup",
				"rate(requests_total[90m]) / requests_total":        "range,rollup",
				"quantile_over_time(0.5, load[1h])":                 "function",
				"requests_total / avg_over_time(load[1h])":          "rollup,values",
				"max_over_time(rate(requests_total[1h])[1d:1h])":    "rollup",
				"avg_over_time(load[1h])":                           "values",
				"increase(requests_total[9d] @ end() offset 1d10m)": "range,rollup,step",
			} {
				require.Equal(t, want, n.compare(query), query)
			}
			require.Equal(t, lists, n.lists())
			require.Equal(t, "rollup", n.as("full", "a|b").compare(rate))
			estimate := n.do("GET", "/api/v1/estimate?step=1h&query=load&"+n.times(), "")
			require.Regexp(t, `"blocks": ?2,`, string(estimate))
			restricted := n.as("part", "a")
			require.Empty(t, restricted.compare(rate))
			require.Less(t, restricted.query(rate, "storage").Stats.Storage.Samples, 14*24*60/5)
			require.NotContains(t, restricted.lists(), "hr")

			n.damage("a", "chunks/000001", func(path string) error { return os.Truncate(path, 20) })
			n.damage("a", "duramen.idx", os.Remove)
			n.damage("b", "chunks/000001", func(path string) error {
				data, err := os.ReadFile(path)
				require.NoError(t, err)
				slices.Reverse(data)
				return os.WriteFile(path, data, 0o600)
			})

			n.do("POST", fmt.Sprintf("/api/v1/admin/tsdb/delete_series?match[]=%s&start=%d&end=%d",
				url.QueryEscape(`{team="hr"}`), n.begin/1000+100_000, n.begin/1000+400_000), "")
			require.Equal(t, "deletion,rollup", n.compare(rate))
			n.do("POST", "/api/v1/admin/tsdb/clean_tombstones", "")
			n.compact()
			n.compare(rate)

			// This sample is a counter reset in a hole.
			late, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
				Labels:  []prompb.Label{{Name: "__name__", Value: "requests_total"}, {Name: "team", Value: "shop"}},
				Samples: []prompb.Sample{{Timestamp: n.begin + 9*rollup.Day + 1_234_567}},
			}}}).Marshal()
			require.NoError(t, err)
			n.do("POST", "/api/v1/push", string(snappy.Encode(nil, late)))
			require.Equal(t, "values", n.compare(rate))
			n.do("POST", "/ingester/flush?wait=true", "")
			require.Contains(t, n.compare(rate), "late data")
		})
	}
}

// TestShardsNeverChangeResults splits some days of the first week, so that the week gets sharded rollups.
func TestShardsNeverChangeResults(t *testing.T) {
	t.Parallel()
	n := startRollupNode(t, true, "-compactor.shard-series=2")
	replicas := t.TempDir()
	for _, from := range []int64{n.begin, n.begin + rollup.Day} {
		writeMinutes(t, replicas, from, from+rollup.Day)
	}
	uploadBlocks(t, n.bucket, "a", replicas)

	before, lists := map[string]string{}, n.lists()
	for _, query := range []string{
		"sum(rate(requests_total[61m]))", "histogram_quantile(0.9, rate(latency[1h]))", "max_over_time(load[1d])",
	} {
		before[query] = string(n.query(query, "storage").Result)
	}
	n.compact()
	require.Regexp(t, `"rollups": ?[59],`, string(n.do("GET", "/compactor?tenant=a", "")))
	for query, want := range before {
		require.Equal(t, "rollup", n.compare(query), query)
		require.Equal(t, want, string(n.query(query, "storage").Result), query)
	}
	require.Equal(t, lists, n.lists())
}

// Old Prometheus releases wrote a sample at the MaxTime of a block. If the block ends with a week, that
// sample lies in the next week, whose rollup was built without the block.
func TestRollupAfterSampleAtMaxTime(t *testing.T) {
	t.Parallel()
	n := startRollupNode(t, false)
	border := n.begin + rollup.Week
	for tenant, next := range map[string]int64{"duplicate": border, "unique": border + time.Minute.Milliseconds()} {
		blocks := t.TempDir()
		writeMinutes(t, blocks, border-rollup.Day, border+1)
		dirs, err := filepath.Glob(filepath.Join(blocks, "*"))
		require.NoError(t, err)
		meta, err := block.ReadMeta(dirs[0])
		require.NoError(t, err)
		meta.MaxTime = border
		data, err := meta.Marshal()
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dirs[0], block.MetaName), data, 0o600))
		writeMinutes(t, blocks, next, border+rollup.Day)
		uploadBlocks(t, n.bucket, tenant, blocks)

		n := n.as("full", tenant)
		n.do("POST", "/compactor/run?wait=true&tenant="+tenant, "")
		want := map[string]string{"duplicate": "no rollup,values", "unique": "no rollup,rollup"}[tenant]
		for _, query := range []string{
			"load", "count_over_time(load[2h])", "rate(requests_total[61m])", "histogram_sum(rate(latency[2h]))",
		} {
			require.Equal(t, want, n.compare(query), "%s: %s", tenant, query)
		}
	}
}

// rollupNode is a client of a server whose tenants a and b have two weeks of samples.
type rollupNode struct {
	t                          *testing.T
	url, bucket, token, tenant string
	begin                      int64
}

func startRollupNode(t *testing.T, gateway bool, flags ...string) rollupNode {
	dir := t.TempDir()
	n := rollupNode{t: t, bucket: filepath.Join(dir, "bucket"), token: "full", tenant: "a"}
	n.begin = (time.Now().UnixMilli()/rollup.Week - 3) * rollup.Week
	credentials := filepath.Join(dir, "credentials.yaml")
	require.NoError(t, os.WriteFile(credentials, fmt.Appendf(nil, `credentials:
- {name: full, tenants: ['*'], may: [read, write, admin, operate], secrets: [{token_sha256: %s}]}
- {name: part, tenants: [a], may: [read], only: '{team="shop"}', secrets: [{token_sha256: %s}]}`,
		auth.HashToken("full"), auth.HashToken("part")), 0o600))

	// Tenant b has blocks that do not end at midnight.
	for tenant, length := range map[string]int64{"a": rollup.Day, "b": 7 * rollup.Day / 3} {
		blocks := filepath.Join(dir, tenant)
		for from := n.begin; from < n.begin+2*rollup.Week; from += length {
			writeMinutes(t, blocks, from, from+length)
		}
		uploadBlocks(t, n.bucket, tenant, blocks)
	}

	args := append([]string{"-bucket.filesystem.directory=" + n.bucket}, flags...)
	nodeFlags, gatewayFlags, err := process.GatewayRing()
	require.NoError(t, err)
	if gateway {
		args = append(args, nodeFlags...)
	}
	n.url = start(t, dir, append(args, "-compactor.interval=0", "-auth.credentials-file="+credentials,
		"-querier.result-cache-share=0", "-limits.out-of-order-time-window=30d")...).URL
	if gateway {
		start(t, t.TempDir(), append(gatewayFlags, args[0], "-ring.instance-id=gateway-a")...)
		require.Eventually(t, func() bool {
			return strings.Contains(string(n.do("GET", "/store-gateway/status", "")), "gateway-a")
		}, time.Minute, 50*time.Millisecond)
	}
	return n
}

func uploadBlocks(t *testing.T, bucket, tenant, blocks string) {
	ctl, err := process.BuildCommand(t.Context(), "duramenctl", false)
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(bucket, 0o755))
	upload := exec.CommandContext(t.Context(), ctl, "blocks", "upload", "-bucket="+bucket, "-tenant="+tenant, blocks)
	out, err := upload.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// writeMinutes writes a block with one sample per series and minute.
func writeMinutes(t *testing.T, dir string, from, to int64) {
	writer, err := tsdb.NewBlockWriter(slog.New(slog.DiscardHandler), dir, 1<<40)
	require.NoError(t, err)
	app := writer.AppenderV2(t.Context())
	for at := from; at < to; at += time.Minute.Milliseconds() {
		n := at / time.Minute.Milliseconds() % 1001
		for _, team := range []string{"shop", "hr"} {
			for name, f := range map[string]float64{"requests_total": float64(n * n), "load": float64(n%17) / 3} {
				lset := labels.FromStrings(labels.MetricName, name, "team", team)
				_, err := app.Append(0, lset, 0, at, f, nil, nil, storage.AOptions{})
				require.NoError(t, err)
			}
		}
		lset := labels.FromStrings(labels.MetricName, "latency", "day", fmt.Sprint(at/rollup.Day/3))
		_, err := app.Append(0, lset, 0, at, 0, tsdbutil.GenerateTestHistogram(n), nil, storage.AOptions{})
		require.NoError(t, err)
	}
	require.NoError(t, app.Commit())
	_, err = writer.Flush(t.Context())
	require.NoError(t, err)
	require.NoError(t, writer.Close())
}

func (n rollupNode) as(token, tenant string) rollupNode {
	n.token, n.tenant = token, tenant
	return n
}

// do sends a request that must succeed, and returns the body of the response.
func (n rollupNode) do(method, path, body string) []byte {
	req, err := http.NewRequestWithContext(n.t.Context(), method, n.url+path, strings.NewReader(body))
	require.NoError(n.t, err)
	req.Close = true
	req.Header.Set("Authorization", "Bearer "+n.token)
	req.Header.Set("X-Scope-OrgID", n.tenant)
	response, err := http.DefaultClient.Do(req)
	require.NoError(n.t, err)
	defer response.Body.Close()
	data, err := io.ReadAll(response.Body)
	require.NoError(n.t, err)
	require.Less(n.t, response.StatusCode, 300, "%s: %s", path, data)
	return data
}

func (n rollupNode) compact() {
	n.do("POST", "/compactor/run?wait=true&tenant=a", "")
	n.do("POST", "/compactor/run?wait=true&tenant=b", "")
}

func (n rollupNode) times() string {
	return fmt.Sprintf("start=%d&end=%d", n.begin/1000, (n.begin+2*rollup.Week)/1000-3600)
}

type rollupResponse struct {
	Result json.RawMessage
	Stats  struct {
		Days    []engine.DaysRead
		Storage struct{ Samples int }
	}
}

func (n rollupNode) query(query, stats string) rollupResponse {
	var response struct{ Data rollupResponse }
	path := "/api/v1/query_range?step=1h&" + n.times() + "&stats=" + stats + "&query=" + url.QueryEscape(query)
	require.NoError(n.t, json.Unmarshal(n.do("GET", path, ""), &response))
	return response.Data
}

// compare checks the result of a query. It returns the sorted reasons for raw reads, and "rollup" if
// the query read rollups.
func (n rollupNode) compare(query string) string {
	got, want := n.query(query, "storage"), n.query(query, "true") // Engine statistics disable arrays.
	require.Contains(n.t, string(want.Result), "values", query)
	require.Equal(n.t, string(want.Result), string(got.Result), query)
	var reasons []string
	for _, d := range got.Stats.Days {
		reasons = append(reasons, cmp.Or(d.Reason, d.Source))
	}
	slices.Sort(reasons)
	return strings.Join(slices.Compact(reasons), ",")
}

func (n rollupNode) lists() (all string) {
	for _, path := range []string{"series", "labels", "label/team/values", "label/day/values"} {
		all += string(n.do("GET", "/api/v1/"+path+"?match[]=latency&match[]=load&"+n.times(), ""))
	}
	return all
}

// damage damages an object of each rollup of tenant a, or of one of b. Queries must succeed, and cause the
// rollups to be rebuilt.
func (n rollupNode) damage(tenant, name string, damage func(path string) error) {
	n.tenant = tenant
	paths, err := filepath.Glob(filepath.Join(n.bucket, tenant, "duramen", "rollups", "*", name))
	require.NoError(n.t, err)
	if tenant == "b" {
		paths = paths[:1]
	}
	for _, path := range paths {
		require.NoError(n.t, damage(path))
	}
	query := map[bool]string{false: "requests_total", true: "load"}[name == "duramen.idx"] // Its pages are not cached.

	// The server drops a damaged rollup from the manifest in the background. If the drop finishes before the last
	// attempt of the query, that attempt correctly reports that the week has no rollup.
	want := map[string][]string{
		"a": {"unreadable", "no rollup,unreadable", "no rollup"},
		"b": {"rollup,unreadable", "no rollup,rollup"},
	}
	require.Contains(n.t, want[tenant], n.compare(query))
	poll.Until(n.t, func() error {
		if got := n.compare(query); got != "rollup" {
			n.compact()
			return fmt.Errorf("the rollups were not rebuilt: %s", got)
		}
		return nil
	}, time.Minute, 0)
}
