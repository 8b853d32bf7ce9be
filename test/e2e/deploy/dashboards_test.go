package deploy

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	goleak.VerifyTestMain(m)
}

// repoRoot is the path of the repository root, relative to this package.
const repoRoot = "../../.."

// dashboard holds the fields of a Grafana dashboard that the tests check.
type dashboard struct {
	Panels     []panel
	Templating struct {
		List []struct{ Type, Name, Query, AllValue string }
	}
}

type panel struct {
	Type, Title, Description string
	Datasource               struct{ UID string }
	FieldConfig              struct {
		// NoValue is the text that Grafana shows for an empty result. It states why the result may be empty.
		Defaults struct{ Unit, NoValue string }
	}
	Targets []struct{ RefID, Expr, LegendFormat string }
}

// readDashboards returns the dashboards by the name of their file, without section headers.
func readDashboards(t *testing.T) map[string]dashboard {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(repoRoot, "deploy/grafana/dashboards/*.json"))
	require.NoError(t, err)
	require.NotEmpty(t, files)
	out := map[string]dashboard{}
	for _, file := range files {
		data, err := os.ReadFile(file)
		require.NoError(t, err)
		var d dashboard
		require.NoError(t, json.Unmarshal(data, &d), file)
		d.Panels = slices.DeleteFunc(d.Panels, func(p panel) bool { return p.Type == "row" })
		out[filepath.Base(file)] = d
	}
	return out
}

// expandVariables replaces the dashboard variables in expr with values, as Grafana would.
func expandVariables(expr string, values map[string]string) string {
	expr = strings.ReplaceAll(expr, "$__rate_interval", "5m")
	return os.Expand(expr, func(name string) string { return values[name] })
}

// documentedMetrics returns the label names of each metric in the metrics reference. It includes the
// _bucket, _sum and _count series of histograms, and the series that Prometheus adds.
func documentedMetrics(t *testing.T) map[string][]string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(repoRoot, "docs/reference/metrics.md"))
	require.NoError(t, err)
	out := map[string][]string{"up": nil, "ALERTS": {"alertname", "alertstate"}}
	word := regexp.MustCompile(`\w+`)
	line := regexp.MustCompile("(?m)^\\| `(\\w+)` \\|([^|]*)\\|([^|]*)\\|")
	for _, found := range line.FindAllStringSubmatch(string(data), -1) {
		name, names := found[1], word.FindAllString(found[3], -1)
		switch strings.TrimSpace(found[2]) {
		case "histogram":
			out[name+"_sum"], out[name+"_count"] = names, names
			out[name+"_bucket"] = append(slices.Clone(names), "le")
		case "counter", "gauge", "summary":
			out[name] = names
		default: // The table of the usage series has no column for the type.
			out[name] = append(word.FindAllString(found[2], -1), "tenant")
		}
	}
	require.Greater(t, len(out), 50)
	return out
}

// requireKnownMetrics requires that expr selects only metrics in known, and that it matches and
// groups only by their labels or by target labels. A query with a wrong name is empty, which looks
// healthy in an alert or in a panel of errors.
func requireKnownMetrics(t *testing.T, known map[string][]string, where, expr string) {
	t.Helper()
	available := append([]string{"__name__", "instance"}, clusterLabels...)
	var used []string
	parser.Inspect(parseExpr(t, expr), func(node parser.Node, _ []parser.Node) error {
		switch n := node.(type) {
		case *parser.VectorSelector:
			names, ok := known[n.Name]
			require.True(t, ok, "%s: unknown metric %q", where, n.Name)
			available = append(available, names...)
			for _, m := range n.LabelMatchers {
				used = append(used, m.Name)
			}
		case *parser.AggregateExpr:
			used = append(used, n.Grouping...)
		}
		return nil
	})
	require.Subset(t, available, used, where)
}

func TestDashboardsUseExistingMetrics(t *testing.T) {
	known := documentedMetrics(t)
	for file, d := range readDashboards(t) {
		for _, p := range d.Panels {
			where := fmt.Sprintf("%s, panel %q", file, p.Title)
			require.NotEmpty(t, p.Description, where)
			require.NotEmpty(t, p.FieldConfig.Defaults.Unit, where)
			require.NotEmpty(t, p.Targets, where)
			for _, target := range p.Targets {
				requireKnownMetrics(t, known, where, expandVariables(target.Expr, nil))
			}
		}
	}
}

// TestRemoteWriteExampleSendsSamplesAndMetadata runs a real Prometheus with the example
// configuration, which scrapes Duramen and writes to it.
func TestRemoteWriteExampleSendsSamplesAndMetadata(t *testing.T) {
	t.Parallel() // The test mostly waits.
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	node := processtest.Duramen(t, binary, t.TempDir())

	example, err := os.ReadFile(filepath.Join(repoRoot, "deploy/prometheus/remote-write.yml"))
	require.NoError(t, err)
	config := strings.NewReplacer("scrape_interval: 15s", "scrape_interval: 1s", "localhost:9009",
		strings.TrimPrefix(node.URL, "http://"), "localhost:9090", process.SelfAddress,
		"name: metadata", "name: metadata\n    metadata_config: {send_interval: 1s}").Replace(string(example))
	processtest.Prometheus(t, t.TempDir(), config)

	c := client.Duramen(node.URL, "anonymous")
	defer c.CloseIdle()
	poll.Until(t, func() bool {
		return countSeries(ctx, t, c, `count_over_time(up{job="duramen"}[5m]) > 3`) > 0
	}, time.Minute, 50*time.Millisecond)
	poll.Until(t, func() bool {
		a, err := c.Get(ctx, "/prometheus/api/v1/metadata?metric=duramen_build_info")
		return err == nil && strings.Contains(a.Body, `"type":"gauge"`) && strings.Contains(a.Body, `"help":"`)
	}, time.Minute, 50*time.Millisecond)
}

// countSeries runs an instant query and returns the number of series in the result. It fails the
// test if the query fails.
func countSeries(ctx context.Context, t *testing.T, c *client.Client, expr string) int {
	t.Helper()
	var result []json.RawMessage
	require.NoError(t, c.Query(ctx, expr, client.Now(), &result), expr)
	return len(result)
}
