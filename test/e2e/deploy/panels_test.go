package deploy

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/clustertest"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

var waitForUsage = flag.Bool("dashboards.usage", false,
	"Also require results in the panels of the usage series. Duramen records them only once per minute.")

const (
	loadTenant = "team-a"
	loadSeries = 8000

	loadRules = `
name: load
interval: 1s
query_offset: 0s
rules:
  - {record: load:count, expr: count(load)}
  - {alert: Always, expr: vector(1)}
`
)

var (
	labelValuesPattern = regexp.MustCompile(`^label_values\((.+), (\w+)\)$`)
	legendLabelPattern = regexp.MustCompile(`{{(\w+)}}`)
)

// deployment is a Duramen installation with the target labels that Prometheus gives to it.
type deployment struct {
	job, namespace string
	members        []cluster.Member

	*cluster.Cluster
}

// newDeployments returns a single node, a cluster of identical nodes and a cluster with separate
// roles. The clusters share their job and some instance names. The single node has no namespace.
func newDeployments() []*deployment {
	zones := func(target string) (members []cluster.Member) {
		for _, zone := range []string{"a", "b", "c"} {
			members = append(members, cluster.Member{Name: zone + "-0", Target: target, Zone: zone})
		}
		return members
	}
	roles := zones("ingester")
	for _, role := range []string{"distributor", "querier", "store-gateway", "compactor", "ruler"} {
		roles = append(roles, cluster.Member{Name: role, Target: role})
	}
	return []*deployment{
		{job: "single", members: []cluster.Member{{Name: "node-0", Target: "all"}}},
		{job: "duramen", namespace: "all", members: zones("all")},
		{job: "duramen", namespace: "roles", members: roles},
	}
}

// TestDashboardsShowAHealthyDeployment runs the query of every variable and panel against a real
// Prometheus that scrapes three loaded deployments. A result must have a number, unless the panel
// states why it may be empty.
func TestDashboardsShowAHealthyDeployment(t *testing.T) {
	t.Parallel()
	alertmanager := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(alertmanager.Close)

	deployments := newDeployments()
	config := "global: {scrape_interval: 1s}\nscrape_configs:\n- job_name: duramen\n  static_configs:\n"
	processes := 0
	for _, d := range deployments {
		d.create(t, alertmanager.URL)
		for _, n := range d.Nodes {
			config += fmt.Sprintf("  - {targets: [%q], labels: {job: %q, namespace: %q, instance: %q}}\n",
				strings.TrimPrefix(n.URL(), "http://"), d.job, d.namespace, n.Name)
			processes++
		}
	}
	server := processtest.Prometheus(t, t.TempDir(), config)
	prometheus := client.Prometheus(server.URL)
	defer prometheus.CloseIdle()
	ctx, cancel := context.WithTimeout(t.Context(), processtest.StartTimeout)
	defer cancel()
	for _, d := range deployments {
		require.NoError(t, d.Start(ctx, d.Nodes...))
	}

	// A rate includes only the events after the first scrape.
	poll.Until(t, func() error {
		if scraped := countSeries(t.Context(), t, prometheus, "up == 1"); scraped < processes {
			return fmt.Errorf("Prometheus has scraped %d of %d processes", scraped, processes)
		}
		return nil
	}, time.Minute, 500*time.Millisecond)
	for _, d := range deployments {
		d.storeHistory(t)
	}

	dashboards := readDashboards(t)
	requireEmptyWithoutMetrics(t, prometheus, dashboards)
	poll.Until(t, func() error {
		var problems []string
		for _, d := range deployments {
			d.sendLoad(t)
		}
		for _, d := range deployments {
			for file, board := range dashboards {
				for _, problem := range d.check(t, prometheus, board) {
					problems = append(problems, fmt.Sprintf("%s/%s: %s: %s", d.job, d.namespace, file, problem))
				}
			}
		}
		problems = append(problems, checkTotals(t, prometheus, deployments, dashboards["duramen-overview.json"])...)
		if len(problems) > 0 {
			return errors.New(strings.Join(problems, "\n"))
		}
		return nil
	}, 3*time.Minute, 500*time.Millisecond)
}

// create assigns the addresses of the deployment's processes, without starting them.
func (d *deployment) create(t *testing.T, alertmanagerURL string) {
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	d.Cluster = clustertest.New(t, cluster.Config{
		Binary: binary, Dir: t.TempDir(), Members: d.members,
		Args: []string{
			"-own-metrics.enabled", "-ruler.alertmanager-urls=" + alertmanagerURL, "-limits.usage-label=team",
			"-limits.max-global-series-per-user=1000000", "-limits.ingestion-rate=1000000",
		},
	})
}

// post sends a request of loadTenant to a node until the response has a status of the given class.
// A cluster that has just started can return 503.
func post(t *testing.T, n *cluster.Node, statusClass int, path, body string) {
	t.Helper()
	c := client.Duramen(n.URL(), loadTenant)
	defer c.CloseIdle()
	poll.Until(t, func() error {
		response, err := c.Post(t.Context(), path, body)
		require.NoError(t, err)
		if response.Status/100 != statusClass {
			return fmt.Errorf("%s: %s: %d %s", n.Name, path, response.Status, response.Body)
		}
		return nil
	}, time.Minute, 500*time.Millisecond)
}

// write writes one sample to each of the first n series of the load.
func (d *deployment) write(t *testing.T, n int, at time.Time) {
	var text strings.Builder
	for i := range n {
		fmt.Fprintf(&text, "load{team=\"t%d\",i=\"%d\"} 1 %d\n", i%2, i, at.UnixMilli())
	}
	post(t, d.With("distributor")[0], 2, "/api/v1/import/prometheus", text.String())
}

// storeHistory uploads and compacts two blocks that are too old to be read from ingesters. It then
// stores the rules.
func (d *deployment) storeHistory(t *testing.T) {
	day := time.Now().Truncate(24 * time.Hour).Add(-72 * time.Hour)
	d.write(t, 100, day.Add(time.Hour))
	d.write(t, 100, day.Add(3*time.Hour))
	for _, n := range d.With("ingester") {
		post(t, n, 2, "/ingester/flush?wait=true", "")
	}
	post(t, d.With("compactor")[0], 2, "/compactor/run?wait=true&tenant="+loadTenant, "")
	post(t, d.With("querier")[0], 2, "/prometheus/config/v1/rules/load", loadRules)
}

// sendLoad sends one round of writes and queries. It includes the mistakes of clients that a healthy
// deployment also sees.
func (d *deployment) sendLoad(t *testing.T) {
	now := time.Now()
	d.write(t, loadSeries, now)
	post(t, d.With("distributor")[0], 4, "/api/v1/import/prometheus",
		fmt.Sprintf("future 1 %d\n", now.Add(time.Hour).UnixMilli()))

	querier := d.With("querier")[0]
	post(t, querier, 2, fmt.Sprintf("/prometheus/api/v1/query_range?query=sum(load)&step=3600&start=%d&end=%d",
		now.Truncate(time.Hour).Add(-100*time.Hour).Unix(), now.Truncate(time.Hour).Unix()), "")
	post(t, querier, 4, "/prometheus/api/v1/query?query=sum(", "")
}

// selectVariables runs the queries of a dashboard's variables in order, and selects the deployment.
func (d *deployment) selectVariables(
	t *testing.T, prometheus *client.Client, board dashboard,
) (values map[string]string, problems []string) {
	wanted := map[string]string{
		"job": d.job, "namespace": d.namespace, "tenant": loadTenant, "instance": d.Nodes[0].Name,
	}
	values = map[string]string{}
	for _, v := range board.Templating.List {
		if v.Type != "query" {
			continue
		}
		found := labelValuesPattern.FindStringSubmatch(expandVariables(v.Query, values))
		require.NotNil(t, found, v.Query)
		var options []string
		require.NoError(t, prometheus.GetAPI(t.Context(),
			"/api/v1/label/"+found[2]+"/values?match[]="+url.QueryEscape(found[1]), &options))

		if len(options) == 0 {
			options = []string{""} // Grafana gives a variable without options the empty value.
		}
		if !slices.Contains(options, wanted[v.Name]) {
			problems = append(problems, fmt.Sprintf("variable %s has the options %q", v.Name, options))
		}
		values[v.Name] = wanted[v.Name]
		if v.AllValue != "" {
			values[v.Name] = v.AllValue
		}
	}
	return values, problems
}

// check runs all queries of a dashboard for the deployment, and returns the unexplained results.
func (d *deployment) check(t *testing.T, prometheus *client.Client, board dashboard) []string {
	usage := client.Duramen(d.With("querier")[0].URL(), "duramen")
	defer usage.CloseIdle()

	values, problems := d.selectVariables(t, prometheus, board)
	for _, p := range board.Panels {
		reason, last := strings.TrimPrefix(p.FieldConfig.Defaults.NoValue, "No data. "), p.Targets[len(p.Targets)-1]
		if last.RefID == "none" {
			reason = cmp.Or(reason, last.LegendFormat)
		}
		source, mayBeEmpty := prometheus, d.explainsEmptyResult(reason)
		if p.Datasource.UID == "${usage}" {
			source, mayBeEmpty = usage, mayBeEmpty || !*waitForUsage
		}

		lines := 0
		for _, target := range p.Targets {
			result := queryNumbers(t, source, expandVariables(target.Expr, values))
			lines += len(result)
			required := !mayBeEmpty
			if target.RefID == "none" { // This line must appear if the panel has no other line.
				required = lines == 0 && (!mayBeEmpty || reason == last.LegendFormat && source == prometheus)
			} else if last.RefID == "none" {
				required = !d.explainsEmptyResult(last.LegendFormat)
			}
			if len(result) == 0 && required {
				problems = append(problems, fmt.Sprintf("panel %q has no result for %q", p.Title, target.LegendFormat))
			}
			legends := map[string]bool{}
			for _, sample := range result {
				legends[legendLabelPattern.ReplaceAllStringFunc(target.LegendFormat, func(placeholder string) string {
					name := model.LabelName(strings.Trim(placeholder, "{}"))
					if name != "client_cluster" && name != "credential" { // The load has no HA pair and no token.
						require.Contains(t, sample.Metric, name, "legend of panel %q", p.Title)
					}
					return string(sample.Metric[name])
				})] = true
			}
			require.Len(t, legends, len(result), "each series of panel %q needs its own legend", p.Title)
		}
	}
	return problems
}

// requireEmptyWithoutMetrics requires that no panel shows a value for a job that does not exist.
func requireEmptyWithoutMetrics(t *testing.T, prometheus *client.Client, dashboards map[string]dashboard) {
	for _, board := range dashboards {
		for _, p := range board.Panels {
			for _, target := range p.Targets {
				expr := expandVariables(target.Expr, map[string]string{"job": "absent"})
				require.Empty(t, queryNumbers(t, prometheus, expr), "panel %q", p.Title)
			}
		}
	}
}

// explainsEmptyResult reports whether the reason that a panel states applies to the deployment.
func (d *deployment) explainsEmptyResult(reason string) bool {
	switch reason {
	case "":
		return false
	case "Clusters only":
		return len(d.Nodes) == 1
	case "Store-gateways only":
		return !slices.ContainsFunc(d.members, func(m cluster.Member) bool { return m.Target == "store-gateway" })
	case "No errors", "No discarded samples": // The load causes both.
		return false
	default:
		return true
	}
}

// selfMonitoringRate is the part of the panel "Samples per second" that is not load. Only a single node
// stores its own metrics. On a slow machine, they can outweigh the load.
const selfMonitoringRate = `(sum(rate(duramen_distributor_received_samples_total` +
	`{job="$job", namespace="$namespace", tenant="duramen"}[$__rate_interval])) or vector(0))`

// checkTotals checks that the totals of the overview count neither replicas nor another deployment.
// All deployments get the same load. The tolerance allows for self-monitoring series and rule
// results, but not for a factor of 2.
func checkTotals(
	t *testing.T, prometheus *client.Client, deployments []*deployment, overview dashboard,
) (problems []string) {
	const tolerance = 1.5
	total := func(d *deployment, title string) float64 {
		values, _ := d.selectVariables(t, prometheus, overview)
		i := slices.IndexFunc(overview.Panels, func(p panel) bool { return p.Title == title })
		require.GreaterOrEqual(t, i, 0, title)
		expr := overview.Panels[i].Targets[0].Expr
		if title == "Samples per second" {
			expr += " - " + selfMonitoringRate
		}
		result := queryNumbers(t, prometheus, expandVariables(expr, values))
		if len(result) != 1 {
			return math.NaN()
		}
		return float64(result[0].Value)
	}

	for title, want := range map[string]float64{
		"Series in memory":   loadSeries,
		"Samples per second": total(deployments[0], "Samples per second"),
	} {
		for _, d := range deployments {
			got := total(d, title)
			if near := got > want/tolerance && got < want*tolerance; !near {
				problems = append(problems,
					fmt.Sprintf("%s/%s: %q is %g, want %g", d.job, d.namespace, title, got, want))
			}
		}
	}
	return problems
}

// queryNumbers runs an instant query, and returns the samples that are neither NaN nor infinite.
func queryNumbers(t *testing.T, c *client.Client, expr string) model.Vector {
	t.Helper()
	var result model.Vector
	require.NoError(t, c.Query(t.Context(), expr, client.Now(), &result), expr)
	return slices.DeleteFunc(result, func(s *model.Sample) bool {
		return math.IsNaN(float64(s.Value)) || math.IsInf(float64(s.Value), 0)
	})
}
