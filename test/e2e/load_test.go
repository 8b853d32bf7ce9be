package e2e

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
)

var (
	samples = flag.Int64("e2e.samples", 300_000, "Number of samples that TestLoadAndVerify writes.")
	kills   = flag.Int("e2e.kills", 2, "Number of times that TestLoadAndVerify kills the server.")
)

// Exit codes of duramenctl.
const (
	exitOK          = 0
	exitCheckFailed = 3
)

// ctlProcess is a started duramenctl process.
type ctlProcess struct {
	cmd  *exec.Cmd
	out  bytes.Buffer // Combined stdout and stderr.
	done chan struct{}
}

// startCtl starts duramenctl. The process is killed at the end of the test if it is still running.
func startCtl(t *testing.T, binary string, args ...string) *ctlProcess {
	t.Helper()
	c := &ctlProcess{cmd: exec.CommandContext(t.Context(), binary, args...), done: make(chan struct{})}
	c.cmd.Stdout, c.cmd.Stderr = &c.out, &c.out
	c.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	require.NoError(t, c.cmd.Start())
	go func() {
		defer close(c.done)
		_ = c.cmd.Wait()
	}()
	t.Cleanup(c.kill)
	return c
}

func (c *ctlProcess) kill() {
	_ = c.cmd.Process.Kill()
	<-c.done
}

// wait waits for duramenctl to exit, and returns its exit code and output.
func (c *ctlProcess) wait() (int, string) {
	<-c.done
	return c.cmd.ProcessState.ExitCode(), c.out.String()
}

// loadScenario holds the node that TestLoadAndVerify loads, and the node's resource usage across
// restarts.
type loadScenario struct {
	*node
	t              *testing.T
	binary, dir    string
	cpu            time.Duration
	peak           int64
	kills, flushes int
}

func (s *loadScenario) path(name string) string { return filepath.Join(s.dir, name) }

// recordUsage adds the CPU time and peak memory of the current node process to the totals. It must
// be called before the process is stopped.
func (s *loadScenario) recordUsage() {
	used, err := s.Usage()
	require.NoError(s.t, err)
	s.cpu += used.CPU
	s.peak = max(s.peak, used.Peak)
}

func (s *loadScenario) load(ledger string, args ...string) *ctlProcess {
	return startCtl(s.t, s.binary, append([]string{"load", "-url=" + s.URL, "-ledger=" + s.path(ledger)}, args...)...)
}

// runCtl runs duramenctl against the node and returns its output. It fails the test if the exit
// code is not want.
func (s *loadScenario) runCtl(want int, args ...string) string {
	s.t.Helper()
	code, out := startCtl(s.t, s.binary, append(args, "-url="+s.URL)...).wait()
	require.Equal(s.t, want, code, "%v:\n%s", args, out)
	return out
}

// recordedRequests returns the number of requests whose outcome is recorded in the named ledger
// file.
func (s *loadScenario) recordedRequests(ledger string) int {
	l, err := loadledger.Read(s.path(ledger))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, loadledger.ErrCorrupt) {
		return 0 // The ledger file is still being created.
	}
	require.NoError(s.t, err)
	return l.Recorded()
}

// awaitRecorded waits until the named ledger file records n requests, or until the load process
// exits.
func (s *loadScenario) awaitRecorded(c *ctlProcess, ledger string, n int) {
	for s.recordedRequests(ledger) < n {
		select {
		case <-c.done:
			return
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// killDuringLoadWithoutRetries starts a small load that does not retry, and kills and restarts the
// node while the load runs. Requests in flight during the kill have an unknown outcome. Requests
// sent while the node is down are never stored. It returns the name of the load's ledger file.
func (s *loadScenario) killDuringLoadWithoutRetries(n int) string {
	ledger := fmt.Sprintf("given-up-%d", n)
	l := s.load(ledger, "-tenant=given-up", "-seed="+strconv.Itoa(1000+n), "-samples=40000", "-series=2000",
		"-attempts=1", "-connections=4", "-samples-per-request=500", "-rate=20000")
	s.awaitRecorded(l, ledger, 20)
	s.recordUsage()
	require.NoError(s.t, s.Crash())
	s.kills++
	require.NoError(s.t, s.start())
	code, out := l.wait()
	require.Contains(s.t, []int{exitOK, exitCheckFailed}, code, out)
	return ledger
}

func (s *loadScenario) flush(tenants ...string) {
	for _, tenant := range tenants {
		c := client.Duramen(s.URL, tenant)
		if flush(s.t.Context(), c) {
			s.flushes++
		}
		c.CloseIdle()
	}
}

// TestLoadAndVerify runs the durability check that an operator would run. "duramenctl load" writes
// to a node that is repeatedly flushed and killed with SIGKILL. The load process is also killed
// once and resumed. "duramenctl verify" must then find every acknowledged sample exactly once and
// bit for bit, and no sample that was not sent.
func TestLoadAndVerify(t *testing.T) {
	t.Parallel() // The test mostly waits.
	t.Logf("-e2e.samples=%d -e2e.kills=%d", *samples, *kills)
	rnd := newRand(t)
	binary, err := process.BuildCommand(t.Context(), "duramenctl", false)
	require.NoError(t, err)
	dir := t.TempDir()
	s := &loadScenario{node: startNode(t, filepath.Join(dir, "node")), t: t, binary: binary, dir: dir}
	tenants := []string{"load-0", "load-1", "load-2"}

	// Use about one scrape for every ten series of a tenant. The scrapes span 14 hours, so queries
	// read from both the ingester and the bucket.
	series := 500
	for int64(series)*int64(series)/10*int64(len(tenants)) < *samples {
		series += 500
	}
	scrapes := int(*samples)/series/len(tenants) + 1
	args := []string{
		"-tenants=" + strconv.Itoa(len(tenants)), "-series=" + strconv.Itoa(series),
		"-samples=" + strconv.FormatInt(*samples, 10),
		"-interval=" + (historySpan / time.Duration(scrapes)).Truncate(time.Millisecond).String(), "-churn=0.1",
		"-seed=" + strconv.FormatUint(rnd.Uint64N(1<<30), 10),
	}
	begin := time.Now()
	l := s.load("ledger", args...)
	s.awaitRecorded(l, "ledger", 1)
	ledger, err := loadledger.Read(s.path("ledger"))
	require.NoError(t, err)
	layout, err := loadplan.New(ledger.Config())
	require.NoError(t, err)

	var interruptedLedgers []string
	steps := 2**kills + 1
	for step := 1; step <= steps; step++ {
		s.awaitRecorded(l, "ledger", layout.Requests()*step/(steps+1))
		switch {
		case step == steps/2+1:
			l.kill()
			l = s.load("ledger", "-resume")
		case step%2 == 1:
			interruptedLedgers = append(interruptedLedgers, s.killDuringLoadWithoutRetries(step))
		default:
			s.flush(tenants...)
		}
	}
	code, out := l.wait()
	require.Equal(t, exitOK, code, out)
	s.recordUsage()
	loaded := time.Since(begin)
	require.GreaterOrEqual(t, s.kills, *kills)
	require.Positive(t, s.flushes)

	t.Logf("%d samples of %d series, %d kills of the server, 1 of the load, %d flushes: %s, server CPU %s, "+
		"peak RSS %d MiB", layout.Samples(), layout.Pods()*seriesgen.SeriesPerPod*len(tenants), s.kills, s.flushes,
		loaded.Round(time.Millisecond), s.cpu, s.peak>>20)
	s.verify()

	unknown := 0
	for _, ledger := range interruptedLedgers {
		out := s.runCtl(exitOK, "verify", "-ledger="+s.path(ledger))
		m := regexp.MustCompile(`rejected or unknown +(\d+) +(\d+)`).FindStringSubmatch(out)
		require.NotNil(t, m, out)
		n, err := strconv.Atoi(m[1])
		require.NoError(t, err)
		unknown += n
	}
	require.Positive(t, unknown, "no load was interrupted by a kill")
	t.Logf("%d samples with unknown outcome in %d loads", unknown, len(interruptedLedgers))

	// Verify again after a restart, with all samples in the bucket.
	before := s.flushes
	s.flush(tenants...)
	require.Equal(t, before+len(tenants), s.flushes)
	s.killAndRestart()
	s.runCtl(exitOK, "verify", "-ledger="+s.path("ledger"), "-via=remote-read")

	s.verifyCanFail(ledger.Config())
}

// verify runs "duramenctl verify", requires it to succeed, and logs its resource usage.
func (s *loadScenario) verify() {
	before, err := s.Usage()
	require.NoError(s.t, err)
	begin := time.Now()
	c := startCtl(s.t, s.binary, "verify", "-ledger="+s.path("ledger"), "-url="+s.URL)
	code, out := c.wait()
	require.Equal(s.t, exitOK, code, out)
	took := time.Since(begin)
	after, err := s.Usage()
	require.NoError(s.t, err)
	usage, ok := c.cmd.ProcessState.SysUsage().(*syscall.Rusage)
	require.True(s.t, ok)
	s.t.Logf("verified in %s, server CPU %s, peak RSS %d MiB, duramenctl CPU %s, peak RSS %d MiB:\n%s",
		took.Round(time.Millisecond), after.CPU-before.CPU, after.Peak>>20,
		c.cmd.ProcessState.UserTime()+c.cmd.ProcessState.SystemTime(), usage.Maxrss>>10, out)
}

// verifyCanFail checks that "duramenctl verify" detects errors. It first writes a sample that the
// load never sent, and then verifies a load that never ran.
func (s *loadScenario) verifyCanFail(cfg loadplan.Config) {
	plan, err := loadplan.New(cfg)
	require.NoError(s.t, err)
	series := prompb.TimeSeries{Samples: []prompb.Sample{{Timestamp: client.Now(), Value: 1}}}
	plan.Generator(0).Labels(seriesgen.SeriesPerPod + 11).Range(func(l labels.Label) {
		series.Labels = append(series.Labels, prompb.Label{Name: l.Name, Value: l.Value})
	})
	raw, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{series}}).Marshal()
	require.NoError(s.t, err)
	c := client.Duramen(s.URL, cfg.Tenants[0])
	defer c.CloseIdle()
	a, err := c.Push(s.t.Context(), client.V1, raw)
	require.NoError(s.t, err)
	require.True(s.t, a.OK(), a.Body)
	out := s.runCtl(exitCheckFailed, "verify", "-ledger="+s.path("ledger"))
	require.Contains(s.t, out, "unexpected, never sent, via query")
	require.Contains(s.t, out, "unexpected, never sent, via remote-read")

	out = s.runCtl(exitCheckFailed, "verify", "-seed=424242", "-tenant=load-0", "-series=500", "-samples=5000")
	require.Contains(s.t, out, "missing, acknowledged, via query")
}
