package app

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/poll"
)

const ruleGroup = "{name: g, interval: 1s, query_offset: 0s, rules: [{record: seven, expr: vector(7)}]}"

// TestDedicatedRuler checks that a ruler does not expose its internal querier and distributor, and
// that it is notified as soon as a rule group is stored.
func TestDedicatedRuler(t *testing.T) {
	c := newCluster(t)
	for _, role := range []string{roleIngester, roleDistributor, roleQuerier, roleRuler} {
		c.start(role+"-0", "", role, "-ring.replication-factor=1")
	}
	c.waitActive()
	ruler, querier := c.nodes["ruler-0"], c.nodes["querier-0"]
	request := func(n *node, method, path, body string) response {
		return n.do(method, path, strings.NewReader(body), tenant.HeaderName, "team-a")
	}
	for path, method := range map[string]string{
		"/api/v1/push":             "POST",
		"/prometheus/api/v1/query": "GET",
		"/federate":                "GET",
		"/api/v1/tenants":          "GET",
		"/graph":                   "GET",
	} {
		require.Equal(t, http.StatusNotFound, request(ruler, method, path, "").status, path)
	}
	require.Contains(t, request(ruler, "GET", "/", "").body, "roles: ruler\n")
	distributor := c.nodes["distributor-0"]
	require.Equal(t, http.StatusNotFound, request(distributor, "GET", "/api/v1/rules", "").status)

	stored := request(querier, "POST", "/prometheus/config/v1/rules/ns", ruleGroup)
	require.Equal(t, http.StatusAccepted, stored.status, stored.body)
	poll.Until(t, func() bool { // The timeout is shorter than the ruler's polling interval.
		return querier.query("team-a", "seven", time.Now()) == "7"
	}, 30*time.Second, 10*time.Millisecond)
	poll.Until(t, func() bool { // The ruler sets the health after the write has returned.
		return !strings.Contains(request(ruler, "GET", "/prometheus/api/v1/rules", "").body, `"health":"unknown"`)
	}, 30*time.Second, 10*time.Millisecond)
	for _, n := range []*node{querier, ruler} {
		require.Contains(t, request(n, "GET", "/api/v1/rules", "").body, "record: seven", n.instanceID)
		state := request(n, "GET", "/prometheus/api/v1/rules", "")
		require.Contains(t, state.body, `"health":"ok"`, n.instanceID)
		require.NotContains(t, state.body, "warnings")
		require.Contains(t, request(n, "GET", "/api/v1/rule_groups", "").body, `"ruler":"ruler-0"`, n.instanceID)
	}
	require.Contains(t, request(querier, "GET", "/api/v1/queries/heavy", "").body, "vector(7)",
		"rule queries appear among the top queries")
}

func TestDefaultExternalURLOfClusterMemberIsItsHTTPAddress(t *testing.T) {
	c := newCluster(t)
	c.start("ruler-0", "", roleRuler)
	n := c.nodes["ruler-0"]
	require.Equal(t, "http://"+n.http.Address(), n.notifier.ExternalURL())
}

func TestRulesAndTheirResponsesAreChargedAndReleased(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir()))
	require.Equal(t, http.StatusAccepted, n.do("POST", "/api/v1/rules/ns", strings.NewReader(ruleGroup)).status)
	usage := func() map[string]int64 { return n.accounts.Usage(tenant.Anonymous) }
	require.Positive(t, usage()["rules"])
	poll.Until(t, func() bool { return usage()["alerts"] > 0 }, 30*time.Second, 10*time.Millisecond)
	for _, path := range []string{"/prometheus/api/v1/rules", "/api/v1/rules", "/api/v1/rule_groups"} {
		require.Equal(t, http.StatusOK, n.do("GET", path, nil).status)
	}
	require.Equal(t, http.StatusAccepted, n.do("DELETE", "/api/v1/rules/ns", nil).status)
	poll.Until(t, func() bool { return len(usage()) == 0 }, 30*time.Second, 10*time.Millisecond)
}

// TestSingleNodeLoadsRuleFilesAndBuiltInAlerts also checks that a cluster rejects rule files.
func TestSingleNodeLoadsRuleFilesAndBuiltInAlerts(t *testing.T) {
	file := writeFile(t, "groups: ["+ruleGroup+"]")
	n := startNode(t, testConfig(t.TempDir(), "-ruler.rule-files="+file, "-own-metrics.enabled"))
	poll.Until(t, func() bool { return n.query("", "seven", time.Now()) == "7" }, 30*time.Second,
		10*time.Millisecond)
	require.Contains(t, n.do("GET", "/prometheus/api/v1/rules", nil).body, file)
	own := n.do("GET", "/prometheus/api/v1/rules", nil, tenant.HeaderName, "duramen")
	require.Contains(t, own.body, "DuramenRuleEvaluationLagging")
	require.Contains(t, own.body, `/docs/operations/runbooks.md#duramenruleevaluationlagging"`)

	_, err := Parse(
		[]string{"-ruler.rule-files=" + file, "-memberlist.join=localhost", "-bucket.filesystem.directory=b"},
		nil)
	require.ErrorContains(t, err, "ruler.rule_files")
}

func TestConfigCheckReadsRulerFiles(t *testing.T) {
	check := func(args ...string) error {
		cmd, err := Parse(append([]string{"-config.check"}, args...), nil)
		require.NoError(t, err)
		return Execute(cmd, io.Discard)
	}
	ruleFile := func(expr string) string {
		return "-ruler.rule-files=" + writeFile(t, "groups: [{name: g, rules: [{alert: A, expr: '"+expr+"'}]}]")
	}
	require.NoError(t, check(ruleFile("up == 0")))
	require.ErrorContains(t, check(ruleFile("latency >")), "could not parse expression")
	require.ErrorContains(t, check("-ruler.rule-files=missing.yml"), "missing.yml")
	require.ErrorContains(t, check("-ruler.alertmanager-client-file=missing.yml"), "ruler.alertmanager_client_file")

	experimental := ruleFile("limitk(1, up)")
	require.Error(t, check(experimental))
	require.NoError(t, check(experimental, "-querier.enable-promql-experimental-functions"))
}

func TestConfigCheckPrintsRuleFileWarnings(t *testing.T) {
	name := writeFile(t, "groups: [{name: one, rules: []}]\n---\ngroups: [{name: two, rules: []}]\n")
	cmd, err := Parse([]string{"-config.check", "-ruler.rule-files=" + name}, nil)
	require.NoError(t, err)

	var stdout strings.Builder
	require.NoError(t, Execute(cmd, &stdout))
	require.Contains(t, stdout.String(), "only the first document")
	require.Contains(t, stdout.String(), name)
}

func TestRuleAPIReturnsLeadingWhiteSpaceUnchanged(t *testing.T) {
	const path = "/prometheus/config/v1/rules/ns"
	n := startNode(t, testConfig(t.TempDir()))
	post := func(group string) int { return n.do("POST", path, strings.NewReader(group)).status }
	for _, expr := range []string{"  up\n/\n  up\n", "\nup == 0\n"} {
		require.Equal(t, http.StatusAccepted, post(fmt.Sprintf("{name: g, rules: [{alert: A, expr: %q}]}", expr)))
		var got rulefmt.RuleGroup
		require.NoError(t, yaml.Unmarshal([]byte(n.do("GET", path+"/g", nil).body), &got))
		require.Equal(t, expr, got.Rules[0].Expr)
	}
	require.Equal(t, http.StatusBadRequest, post("{name: !!binary /w==, rules: []}"), "invalid UTF-8 cannot be stored")
}

func TestSubqueryStepDefaultsToEvaluationInterval(t *testing.T) {
	file := writeFile(t, `groups: [{name: g, interval: 1s, query_offset: 0s, rules: [
		{record: steps, expr: 'count_over_time(vector(1)[10m:])'}]}]`)
	n := startNode(t, testConfig(t.TempDir(), "-ruler.evaluation-interval=15s", "-ruler.rule-files="+file))
	poll.Until(t, func() bool {
		return n.query("", "steps", time.Now()) == "40"
	}, time.Minute, 10*time.Millisecond)
	require.Equal(t, "40", n.query("", "count_over_time(sum(last_over_time(steps[1h]))[10m:])",
		time.Now().Add(20*time.Minute)))
	require.Contains(t, n.do("GET", "/prometheus/api/v1/status/config", nil).body, "evaluation_interval: 15s")
}

func TestTooOldResultsMakeTheRuleUnhealthy(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir()))
	require.Equal(t, http.StatusOK, n.push("/api/v1/push", "", "up", 1, time.Now()).status)
	group := "{name: g, interval: 1s, query_offset: 6h, rules: [{record: cost, expr: vector(1)}]}"
	require.Equal(t, http.StatusAccepted, n.do("POST", "/api/v1/rules/ns", strings.NewReader(group)).status)
	poll.Until(t, func() bool {
		body := n.do("GET", "/prometheus/api/v1/rules", nil).body
		return strings.Contains(body, `"health":"err"`) && strings.Contains(body, "too_old")
	}, time.Minute, 10*time.Millisecond)
}

func TestAlertLabelSettingsSurviveConfigPrint(t *testing.T) {
	parse := func(args ...string) Config {
		cmd, err := Parse(args, nil)
		require.NoError(t, err)
		return cmd.Config
	}
	var printed strings.Builder
	cfg := parse("-limits.external-labels=region=north,n=01",
		"-limits.alert-relabel-configs=[{action: labeldrop, regex: replica}]")
	require.NoError(t, writeConfig(&printed, cfg))

	limits := tenant.StaticLimits(parse("-config.file=" + writeFile(t, printed.String())).Limits.Values)
	require.Equal(t, `{n="01", region="north"}`, limits.For("a").ExternalLabels.String())
	require.Equal(t, "replica", limits.For("a").AlertRelabelConfigs[0].Regex.String())
}
