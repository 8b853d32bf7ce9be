package docs

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/offline"
	"github.com/duramendb/duramen/test/repo"
)

// The pages that hold the procedures of operations_test.go.
const (
	backupPage                 = "docs/how-to/backup-and-restore.md"
	objectStoragePage          = "docs/how-to/object-storage.md"
	retentionPage              = "docs/how-to/retention-and-deletion.md"
	upgradePage                = "docs/how-to/upgrade.md"
	runbooksPage               = "docs/operations/runbooks.md"
	storageTroubleshootingPage = "docs/operations/troubleshooting-storage.md"
)

// proceduresOf returns the names that are valid in the <!-- run in: … --> directives of a page.
func proceduresOf(page string) []string {
	switch page {
	case backupPage:
		return []string{"backup"}
	case objectStoragePage:
		return []string{"to S3"}
	case retentionPage:
		return []string{"delete series"}
	case upgradePage:
		return []string{"upgrade"}
	case runbooksPage:
		return []string{"move the bucket", "corrupt manifest"}
	case storageTroubleshootingPage:
		return []string{"corrupt WAL"}
	case migrationPage:
		return []string{"to Prometheus"}
	case cortexPage:
		return []string{"from Cortex"}
	case thanosPage:
		return []string{"from Thanos"}
	case hostingPage:
		return []string{"host teams"}
	case alertingPage:
		return []string{"message"}
	case sharedAlertmanagerPage:
		return []string{"routing"}
	default:
		return nil
	}
}

// procedure runs a documented multi-step procedure against a node whose data directory is ./data.
type procedure struct {
	*environment
	t         *testing.T
	page      string
	work      string
	steps     []block
	sent      int // number of samples written to series m of tenant team-a, one second apart
	begin     int64
	onWarning func(text string) // receives query warnings; if nil, warnings are errors
}

// newProcedure loads the code blocks of a page that are marked with the given procedure name. The
// test fails if it does not consume all of these blocks.
func newProcedure(t *testing.T, page, name string) *procedure {
	t.Helper()
	root, err := repo.Root()
	require.NoError(t, err)
	p, err := readPage(filepath.Join(root, page), page)
	require.NoError(t, err)
	// Aligned, so that the first minute of samples lies in one block.
	begin := (client.Now() - 600_000) / 60_000 * 60_000
	s := &procedure{environment: &environment{dir: t.TempDir()}, t: t, page: page, begin: begin}
	for _, b := range p.blocks {
		if b.procedure == name {
			s.steps = append(s.steps, b)
		}
	}
	require.NotEmpty(t, s.steps)
	s.work = filepath.Join(s.dir, "work")
	require.NoError(t, os.MkdirAll(filepath.Join(s.dir, "bin"), 0o755))
	promtool, err := process.Tool("promtool")
	require.NoError(t, err)
	for name, path := range map[string]string{"duramen": duramenBinary, "duramenctl": ctlBinary, "promtool": promtool} {
		require.NoError(t, os.Symlink(path, filepath.Join(s.dir, "bin", name)))
	}
	t.Cleanup(func() {
		require.Empty(t, s.steps, "the test did not run all steps of the documented procedure")
		if s.duramen != nil {
			processtest.Cleanup(t, s.duramen)
		}
	})
	return s
}

// startNode starts Duramen in the working directory with the given configuration file content.
func (s *procedure) startNode(config string, args ...string) {
	s.t.Helper()
	offline.RequireLoopback(s.t, config)
	file := filepath.Join(s.dir, "duramen.yaml")
	require.NoError(s.t, os.WriteFile(file, []byte(config), 0o644))
	spec, err := process.Duramen(duramenBinary, s.work, "-config.file="+file, "-ingester.min-free-bytes=1")
	require.NoError(s.t, err)
	spec.Args = append(spec.Args[1:], args...) // Drop -data-dir, so that the configuration file decides.
	s.duramen, _, err = process.StartReady(s.t.Context(), spec)
	require.NoError(s.t, err)
}

func (s *procedure) stop() { require.NoError(s.t, s.duramen.Terminate(30*time.Second)) }

// step runs the next shell block of the procedure and returns its output. The arguments are pairs
// of old and new strings to replace in the block.
func (s *procedure) step(replace ...string) string {
	s.t.Helper()
	b := s.next("sh", replace...)
	return s.run(s.t, fmt.Sprintf("%s:%d", s.page, b.line), b.text)
}

// failingStep runs the next shell block of the procedure, which may exit with the given nonzero
// code. It returns the combined standard output and standard error.
func (s *procedure) failingStep(code int) string {
	s.t.Helper()
	b := s.next("sh")
	return s.run(s.t, fmt.Sprintf("%s:%d", s.page, b.line),
		fmt.Sprintf("{ %s; } 2>&1 || test $? = %d", strings.TrimSpace(b.text), code))
}

// config returns the next block of the procedure, which must be YAML. The arguments are replacement
// pairs, as for step.
func (s *procedure) config(replace ...string) string {
	s.t.Helper()
	return s.next("yaml", replace...).text
}

func (s *procedure) next(language string, replace ...string) block {
	s.t.Helper()
	require.NotEmpty(s.t, s.steps, "the test runs more steps than the page documents")
	b := s.steps[0]
	require.Equal(s.t, language, b.language)
	s.steps = s.steps[1:]
	b.text = strings.NewReplacer(replace...).Replace(b.text)
	return b
}

// write sends n samples of series m and requires that each sample is acknowledged.
func (s *procedure) write(n int) {
	s.t.Helper()
	c := client.Duramen(s.duramen.URL, "team-a")
	defer c.CloseIdle()
	for range n {
		s.sent++
		ts := prompb.TimeSeries{
			Labels:  []prompb.Label{{Name: "__name__", Value: "m"}},
			Samples: []prompb.Sample{{Timestamp: s.begin + int64(s.sent)*1000, Value: float64(s.sent)}},
		}
		raw, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{ts}}).Marshal()
		require.NoError(s.t, err)
		a, err := c.Push(s.t.Context(), client.V1, raw)
		require.NoError(s.t, err)
		require.True(s.t, a.OK(), a)
	}
}

// values queries series m and returns all of its values.
func (s *procedure) values() (values []float64) {
	s.t.Helper()
	c := client.Duramen(s.duramen.URL, "team-a")
	c.OnWarning = s.onWarning
	defer c.CloseIdle()
	got, err := c.Samples(s.t.Context(), "m", s.begin+3_600_000, 7_200_000)
	require.NoError(s.t, err)
	for _, series := range got {
		for _, p := range series.Values {
			values = append(values, p.V)
		}
	}
	return values
}

// requireAll requires that series m contains exactly the first n samples written.
func (s *procedure) requireAll(n int) {
	s.t.Helper()
	want := make([]float64, n)
	for i := range want {
		want[i] = float64(i + 1)
	}
	require.Equal(s.t, want, s.values())
}

func (s *procedure) metric(name string) float64 {
	s.t.Helper()
	c := client.Duramen(s.duramen.URL, "")
	defer c.CloseIdle()
	v, err := c.Metric(s.t.Context(), name)
	require.NoError(s.t, err)
	return v
}

func (s *procedure) flush() {
	s.t.Helper()
	c := client.Duramen(s.duramen.URL, "")
	defer c.CloseIdle()
	a, err := c.Post(s.t.Context(), "/ingester/flush?wait=true")
	require.NoError(s.t, err)
	require.True(s.t, a.OK(), a)
}
