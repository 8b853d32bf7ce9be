package migration

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/offline"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/repo"
)

// guideDashboard and guideRuleGroup are the queries of the team that migrates.
const (
	guideDashboard = `{"title": "API", "templating": {"list": [{"name": "instance", "type": "query", "multi": true,
		"includeAll": true, "current": {"value": "$__all"}, "query": "label_values(requests_total, instance)"}]},
	"panels": [
		{"title": "Requests", "targets": [{"expr": "requests_total{instance=~\"$instance\"}"},
			{"expr": "sum by (job) (irate(requests_total[5m]))"}, {"expr": "changes(requests_total[10m])"}]},
		{"title": "Rooms", "targets": [{"expr": "max_over_time(temperature[30m])"}, {"expr": "avg(temperature)"}]},
		{"title": "Batch", "targets": [{"expr": "count_over_time(shortlived[2h])"},
			{"expr": "increase(shortlived[2h])"}]}]}`
	guideRuleGroup = `{name: api, interval: 1s, rules: [
  {record: "job:requests:sum", expr: "sum by (job) (requests_total)"},
  {alert: Busy, expr: "sum(requests_total) > 0"}, {alert: Silenced, expr: "sum(requests_total) > 1"}]}`
)

// guide runs the code blocks of a migration guide in order, in one working directory.
type guide struct {
	t       *testing.T
	dir     string
	blocks  []string
	duramen *process.Process
	// replacements holds pairs of a documented text and its value in the test.
	replacements []string
	// history and live are the first timestamps of two spans of samples. Only the old system receives the
	// history. Both receive the live samples, which end now.
	history, live int64
}

// newGuide reads the guide for a source up to the end of the way back. The test must run all of these blocks.
func newGuide(t *testing.T, source string) *guide {
	t.Helper()
	root, err := repo.Root()
	require.NoError(t, err)
	page, err := os.ReadFile(filepath.Join(root, "docs", "how-to", "migrate-from-"+source+".md"))
	require.NoError(t, err)
	steps, rest, found := strings.Cut(string(page), "\n## The way back\n")
	require.True(t, found)
	back, _, _ := strings.Cut(rest, "\n## ")

	g := &guide{t: t, dir: t.TempDir(), live: client.Now() - span}
	g.history = time.Now().AddDate(0, 0, -3).Truncate(24*time.Hour).UnixMilli() + 1234
	for _, m := range regexp.MustCompile("(?s)```[a-z]+\n(.*?)```").FindAllStringSubmatch(steps+back, -1) {
		g.blocks = append(g.blocks, m[1])
	}
	t.Cleanup(func() { require.True(t, t.Failed() || len(g.blocks) == 0, "steps not run: %q", g.blocks) })
	g.writeFile("dashboards/api.json", guideDashboard)
	g.writeFile("rules/api.yaml", "groups: ["+guideRuleGroup+"]\n")
	return g
}

func (g *guide) path(name string) string { return filepath.Join(g.dir, name) }

func (g *guide) writeFile(name, text string) string {
	g.t.Helper()
	require.NoError(g.t, os.MkdirAll(filepath.Dir(g.path(name)), 0o755))
	require.NoError(g.t, os.WriteFile(g.path(name), []byte(text), 0o600))
	return g.path(name)
}

// next returns the next block, which must contain the given text.
func (g *guide) next(contains string) (block string) {
	g.t.Helper()
	require.NotEmpty(g.t, g.blocks)
	block, g.blocks = g.blocks[0], g.blocks[1:]
	require.Contains(g.t, block, contains)
	return block
}

// step runs the next block, which must contain the given text and succeed. It returns the block.
func (g *guide) step(contains string) string {
	g.t.Helper()
	block := g.next(contains)
	g.shell(block, 0)
	return block
}

// shell runs a script that must exit with the given code, and returns its output.
func (g *guide) shell(script string, code int) string {
	g.t.Helper()
	env := append(os.Environ(), "PATH="+filepath.Dir(ctlBinary)+":"+os.Getenv("PATH"), "XDG_CONFIG_HOME="+g.dir)
	if g.duramen != nil {
		env = append(env, "DURAMENCTL_URL="+g.duramen.URL)
		script = strings.ReplaceAll(script, "http://localhost:9009", g.duramen.URL)
	}
	script = strings.NewReplacer(g.replacements...).Replace(script)
	offline.RequireLoopback(g.t, script)
	cmd := exec.CommandContext(g.t.Context(), "bash", "-euo", "pipefail", "-c", script)
	cmd.Dir, cmd.Env = g.dir, append(env, offline.Environ()...)
	out, err := cmd.CombinedOutput()
	g.t.Logf("%s\n%s", script, out)
	require.Equal(g.t, code, cmd.ProcessState.ExitCode(), err)
	return string(out)
}

// start starts or restarts Duramen with a configuration file, and returns a client for the tenant.
func (g *guide) start(config, tenant string) *client.Client {
	g.t.Helper()
	if g.duramen != nil {
		require.NoError(g.t, g.duramen.Terminate(time.Minute))
	}
	offline.RequireLoopback(g.t, config)
	g.duramen = processtest.Duramen(g.t, duramenBinary, g.dir, "-ingester.min-free-bytes=1",
		"-config.file="+g.writeFile("duramen.yaml", config), "-manifest.reconcile-interval=1s")
	c := client.Duramen(g.duramen.URL, tenant)
	g.t.Cleanup(c.CloseIdle)
	return c
}

// afterCutover removes the temporary settings from a documented configuration.
func afterCutover(config string) string {
	return regexp.MustCompile(`.*# until the cutover\n`).ReplaceAllString(config, "")
}

// awaitSpans waits until c returns all samples of a counter, for each span that starts at one of the timestamps.
func awaitSpans(t *testing.T, c *client.Client, starts ...int64) {
	t.Helper()
	for _, start := range starts {
		awaitSamples(t, c, `requests_total{instance="api-0:80"}`, start, span/interval)
	}
}

// awaitSamples waits until the selector returns one series with n samples in the span that begins at start.
func awaitSamples(t *testing.T, c *client.Client, selector string, start int64, n int) {
	t.Helper()
	poll.Until(t, func() error {
		got, err := c.Samples(t.Context(), selector, start+span-1, span)
		if err == nil && (len(got) != 1 || len(got[0].Values) != n) {
			err = fmt.Errorf("%s does not have %d samples: %.5v", selector, n, got)
		}
		return err
	}, waitTimeout, pollInterval)
}

// pushExtra writes a series with samples in the last 20 minutes of the live span, and waits until c returns it.
func (g *guide) pushExtra(c *client.Client, room string) {
	g.t.Helper()
	push(g.t, c, g.live, []seriesSource{{
		labels: map[string]string{"__name__": "temperature", "room": room},
		float:  func(n int) (float64, bool) { return 5, n >= span/interval-20 },
	}})
	g.awaitExtra(c, room)
}

func (g *guide) awaitExtra(c *client.Client, room string) {
	g.t.Helper()
	awaitSamples(g.t, c, fmt.Sprintf("temperature{room=%q}", room), g.live, 20)
}

// requireForgottenClient writes a series only to the old system, and requires that the comparison finds it.
func (g *guide) requireForgottenClient(comparison string, old *client.Client) {
	g.t.Helper()
	g.pushExtra(old, "forgotten")
	require.Regexp(g.t, `Rooms.*missing.*stored samples differ`, g.shell(comparison, 3))
}

// withLabel returns the test series with another label.
func withLabel(name, value string) []seriesSource {
	all := sources()
	for _, s := range all {
		s.labels[name] = value
	}
	return all
}
