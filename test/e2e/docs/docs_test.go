package docs

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/offline"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/repo"
)

// The server addresses that the documentation uses. The tests replace them with the real addresses.
const (
	documentedDuramenAddr    = "localhost:9009"
	documentedPrometheusAddr = "localhost:9090"
)

var duramenBinary, ctlBinary string

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests(TestREADME)
	var errs [2]error
	duramenBinary, errs[0] = process.Build(context.Background(), false)
	ctlBinary, errs[1] = process.BuildCommand(context.Background(), "duramenctl", false)
	if err := errors.Join(errs[:]...); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	goleak.VerifyTestMain(m)
}

// TestREADME runs the examples of the README. With -short, it does not use promtool.
func TestREADME(t *testing.T) {
	root, err := repo.Root()
	require.NoError(t, err)
	p, err := readPage(filepath.Join(root, "README.md"), "README.md")
	require.NoError(t, err)
	runPage(t, p)
}

// TestPages runs the examples of every other documentation page. Each page gets its own server.
func TestPages(t *testing.T) {
	root, err := repo.Root()
	require.NoError(t, err)
	names, err := filepath.Glob(filepath.Join(root, "docs", "*", "*.md"))
	require.NoError(t, err)
	names = append(names, filepath.Join(root, "docs", "README.md"))
	for _, path := range append(names, filepath.Join(root, "CONTRIBUTING.md")) {
		name, err := filepath.Rel(root, path)
		require.NoError(t, err)
		t.Run(strings.ReplaceAll(name, "/", "_"), func(t *testing.T) {
			p, err := readPage(path, name)
			require.NoError(t, err)
			runPage(t, p)
		})
	}
}

// runPage checks the code blocks of a page in order. It starts a server only if the page has a
// shell block to run.
func runPage(t *testing.T, p *page) {
	w := &environment{dir: t.TempDir()}
	for _, b := range p.blocks {
		require.Contains(t, append(proceduresOf(p.name), ""), b.procedure, "%s:%d", p.name, b.line)
	}
	output := "" // output of the last shell block that ran
	ran := false
	for i, b := range p.blocks {
		at := fmt.Sprintf("%s:%d", p.name, b.line)
		switch b.language {
		case "sh":
			if ran = b.notRun == "" && b.procedure == ""; !ran {
				checkShellSyntax(t, at, b.text)
				continue
			}
			w.start(t, p)
			output = w.run(t, at, b.text)
			continue
		case "json", "text":
			if ran && b.follows && b.notCompared == "" {
				match := matchText
				if b.language == "json" {
					match = matchJSON
				}
				require.Empty(t, match(b.text, output), at)
			} else if b.language == "json" {
				require.True(t, json.Valid([]byte(b.text)), at)
			}
		case "yaml":
			checkYAML(t, at, b)
		case "mermaid", "alloy", "promql", "":
		default:
			t.Errorf("%s: no check is defined for code blocks in language %q", at, b.language)
		}
		ran = ran && i+1 < len(p.blocks) && p.blocks[i+1].follows
	}
}

// environment is the setup in which the examples of a page run. It has a Duramen server in place of
// localhost:9009, an optional Prometheus in place of localhost:9090, the tools on PATH, and an
// empty working directory.
type environment struct {
	dir                 string
	duramen, prometheus *process.Process
}

// start starts the servers that the page needs and writes its seed samples. It does nothing if
// Duramen is already running.
func (w *environment) start(t *testing.T, p *page) {
	t.Helper()
	if w.duramen != nil {
		return
	}
	// The API reference states that its examples need the admin API. All other pages must work without it.
	w.duramen = processtest.Duramen(t, duramenBinary, filepath.Join(w.dir, "duramen"), "-ingester.min-free-bytes=1",
		fmt.Sprint("-server.enable-admin-api=", p.name == "docs/reference/http-api.md"))
	if slices.ContainsFunc(p.blocks, func(b block) bool { return strings.Contains(b.text, "tenant health") }) {
		// Data health is unknown until the distributor has observed its readiness, which takes up to a second.
		poll.Until(t, func() error {
			return exec.CommandContext(t.Context(), ctlBinary, "tenant", "health", "-url="+w.duramen.URL, "a").Run()
		}, 30*time.Second, 100*time.Millisecond)
	}
	if slices.ContainsFunc(p.blocks, func(b block) bool {
		return b.language == "sh" && strings.Contains(b.text, documentedPrometheusAddr)
	}) {
		w.prometheus = processtest.Prometheus(t, filepath.Join(w.dir, "prometheus"), "scrape_configs: []\n")
	}
	require.NoError(t, os.MkdirAll(filepath.Join(w.dir, "bin"), 0o755))
	programs := map[string]string{"duramen": duramenBinary, "duramenctl": ctlBinary}
	if !testing.Short() {
		promtool, err := process.Tool("promtool")
		require.NoError(t, err)
		programs["promtool"] = promtool
	}
	for name, path := range programs {
		require.NoError(t, os.Symlink(path, filepath.Join(w.dir, "bin", name)))
	}
	for _, s := range p.seeds {
		w.writeSeed(t, s)
	}
}

// writeSeed writes the sample s to Duramen with the current timestamp.
func (w *environment) writeSeed(t *testing.T, s seed) {
	t.Helper()
	lset, err := parser.NewParser(parser.Options{}).ParseMetric(s.series)
	require.NoError(t, err)
	value, err := strconv.ParseFloat(s.value, 64)
	require.NoError(t, err)
	ts := prompb.TimeSeries{
		Labels: prompb.FromLabels(lset, nil), Samples: []prompb.Sample{{Timestamp: client.Now(), Value: value}},
	}
	raw, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{ts}}).Marshal()
	require.NoError(t, err)
	c := client.Duramen(w.duramen.URL, s.tenant)
	defer c.CloseIdle()
	a, err := c.Push(t.Context(), client.V1, raw)
	require.NoError(t, err)
	require.True(t, a.OK(), a)
}

// run executes a shell block with bash and returns its standard output. The test fails on the first
// failing command.
func (w *environment) run(t *testing.T, at, text string) string {
	t.Helper()
	if w.duramen != nil {
		text = strings.ReplaceAll(text, documentedDuramenAddr, strings.TrimPrefix(w.duramen.URL, "http://"))
		// duramenctl has the documented address as its default.
		text = "export DURAMENCTL_URL=" + w.duramen.URL + "\n" + text
	}
	if w.prometheus != nil {
		text = strings.ReplaceAll(text, documentedPrometheusAddr, strings.TrimPrefix(w.prometheus.URL, "http://"))
	}
	for _, tool := range []string{"duramen", "duramenctl"} {
		text = strings.ReplaceAll(text, "go run ./cmd/"+tool+" ", tool+" ")
		text = strings.ReplaceAll(text, "bin/"+tool+" ", tool+" ")
	}
	text = strings.ReplaceAll(text, "https://chat.example.net", "https://127.0.0.1:1")
	offline.RequireLoopback(t, text)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", text)
	work := filepath.Join(w.dir, "work")
	require.NoError(t, os.MkdirAll(work, 0o755))
	cmd.Dir = work
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "DURAMENCTL_") })
	cmd.Env = append(cmd.Env, "PATH="+filepath.Join(w.dir, "bin")+":"+os.Getenv("PATH"), "HOME="+work,
		"XDG_CONFIG_HOME=")
	cmd.Env = append(cmd.Env, offline.Environ()...)
	var out, errs strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &errs
	require.NoError(t, cmd.Run(), "%s\n%s\n%s%s", at, text, out.String(), errs.String())
	return out.String()
}

// checkShellSyntax parses a shell block without executing it.
func checkShellSyntax(t *testing.T, at, text string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", "-n")
	cmd.Stdin = strings.NewReader(text)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s: %s", at, out)
}

// withTLSFiles replaces /etc/duramen/ in a configuration with a temporary directory that contains
// real certificates, because the configuration check reads these files.
func withTLSFiles(t *testing.T, text string) string {
	const etc = "/etc/duramen/"
	if !strings.Contains(text, etc) {
		return text
	}
	authority := certtest.New(t)
	cert, key := authority.Issue(t, "duramen")
	dir := t.TempDir()
	for name, from := range map[string]string{"ca.pem": authority.File, "cert.pem": cert, "key.pem": key} {
		data, err := os.ReadFile(from)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), data, 0o600))
	}
	return strings.ReplaceAll(text, etc, dir+"/")
}

// checkYAML validates a YAML block with Duramen or promtool, depending on its top-level keys. If
// the block starts with a comment, it is treated as the configuration of another program, and only
// its YAML syntax is checked.
func checkYAML(t *testing.T, at string, b block) {
	t.Helper()
	var top map[string]any
	require.NoError(t, yaml.Unmarshal([]byte(b.text), &top), at)
	if strings.HasPrefix(b.text, "#") || b.notRun != "" || b.procedure != "" {
		return
	}
	if testing.Short() {
		return // `make test` does not build promtool.
	}
	file := filepath.Join(t.TempDir(), "block.yml")
	require.NoError(t, os.WriteFile(file, []byte(withTLSFiles(t, b.text)), 0o644))
	promtool, err := process.Tool("promtool")
	require.NoError(t, err)
	has := func(names ...string) bool {
		return slices.ContainsFunc(names, func(n string) bool { _, ok := top[n]; return ok })
	}
	cmd := []string{duramenBinary, "-config.check", "-config.file=" + file}
	switch {
	case has("remote_write", "remote_read", "scrape_configs", "global"):
		cmd = []string{promtool, "check", "config", "--syntax-only", file}
	case has("groups"):
		cmd = []string{promtool, "check", "rules", file}
	case has("basic_auth_users", "tls_server_config"):
		cmd = []string{duramenBinary, "-config.check", "-server.web-config-file=" + file}
	case has("credentials"):
		cmd = []string{duramenBinary, "-config.check", "-auth.credentials-file=" + file}
	case has("overrides"):
		cmd = []string{duramenBinary, "-config.check", "-limits.overrides-file=" + file}
	}
	check := exec.CommandContext(t.Context(), cmd[0], cmd[1:]...)
	if strings.Contains(b.text, "access_key_id:") && !strings.Contains(b.text, "secret_access_key:") {
		// The pages pass the secret through the environment.
		check.Env = append(os.Environ(), "DURAMEN_BUCKET_S3_SECRET_ACCESS_KEY=x")
	}
	if has("memberlist") && !strings.Contains(b.text, "encryption_keys") {
		check.Env = append(check.Environ(), "DURAMEN_MEMBERLIST_ENCRYPTION_KEYS="+strings.Repeat("A", 32))
	}
	out, err := check.CombinedOutput()
	require.NoError(t, err, "%s: %s", at, out)
}
