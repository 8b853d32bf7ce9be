// Package demo tests `make demo`, which is how a new user first runs Duramen. The tests run the
// demo as a terminal would, execute the commands that it prints, and check that it shuts down
// cleanly. The package contains only tests.
package demo

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/repo"
)

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	goleak.VerifyTestMain(m)
}

// timeout is long because the first run builds Duramen.
const timeout = 5 * time.Minute

// terminal runs a command as an interactive shell would. The command gets its own process group,
// and signals are sent to the whole group.
type terminal struct {
	cmd  *exec.Cmd
	done chan struct{} // closed after the command has exited and all output has been read
	err  error

	mu     sync.Mutex
	output bytes.Buffer
}

func startTerminal(t *testing.T, name string, args ...string) *terminal {
	t.Helper()
	root, err := repo.Root()
	require.NoError(t, err)
	term := &terminal{cmd: exec.Command(name, args...), done: make(chan struct{})}
	term.cmd.Dir = root
	term.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	r, w, err := os.Pipe()
	require.NoError(t, err)
	term.cmd.Stdout, term.cmd.Stderr = w, w
	require.NoError(t, term.cmd.Start())
	require.NoError(t, w.Close())
	go func() {
		defer close(term.done)
		defer r.Close()
		for s := bufio.NewReader(r); ; {
			line, err := s.ReadString('\n')
			term.mu.Lock()
			term.output.WriteString(line)
			term.mu.Unlock()
			if err != nil {
				break // All processes have closed the pipe.
			}
		}
		term.err = term.cmd.Wait()
	}()
	t.Cleanup(func() {
		_ = syscall.Kill(-term.cmd.Process.Pid, syscall.SIGKILL)
		<-term.done
		if t.Failed() {
			t.Logf("output of %s:\n%s", name, term.text())
		}
	})
	return term
}

func (term *terminal) text() string {
	term.mu.Lock()
	defer term.mu.Unlock()
	return term.output.String()
}

// await waits until the command has printed want.
func (term *terminal) await(t *testing.T, want string) {
	t.Helper()
	poll.Until(t, func() bool {
		select {
		case <-term.done:
			t.Errorf("command exited before it printed %q", want)
			return true
		default:
			return strings.Contains(term.text(), want)
		}
	}, timeout, 20*time.Millisecond)
}

func (term *terminal) interrupt(t *testing.T) {
	t.Helper()
	require.NoError(t, syscall.Kill(-term.cmd.Process.Pid, syscall.SIGINT))
	select {
	case <-term.done:
	case <-time.After(timeout):
		t.Fatal("command did not exit after Ctrl-C")
	}
}

func freeAddress(t *testing.T) string {
	t.Helper()
	port, err := process.FreePort()
	require.NoError(t, err)
	return fmt.Sprintf("127.0.0.1:%d", port)
}

var buildAll = flag.Bool("demo.build", false, "Also test the build of Prometheus, which is slow.")

// TestMakeDemoBuildsPrometheus checks that `make demo` builds all binaries, including Prometheus,
// into an empty directory.
func TestMakeDemoBuildsPrometheus(t *testing.T) {
	if !*buildAll {
		t.Skip("links a Prometheus server; run `make suites ONLY=demo`")
	}

	bin := t.TempDir()
	term := startTerminal(t, "make", "demo", "BIN="+bin, "ARGS=-h")
	<-term.done
	require.NoError(t, term.err, term.text())
	require.FileExists(t, filepath.Join(bin, "prometheus"))
}

// TestMakeDemo checks that samples from both scrape targets arrive and that the printed URLs and
// commands work. Ctrl-C must leave no processes or data behind.
func TestMakeDemo(t *testing.T) {
	_, err := process.Tool("prometheus")
	require.NoError(t, err)
	duramen, prometheus := freeAddress(t), freeAddress(t)
	term := startTerminal(t, "make", "demo", "ARGS=-duramen="+duramen+" -prometheus="+prometheus)
	term.await(t, "Press Ctrl-C to stop both servers")
	text := term.text()

	curlExample := regexp.MustCompile(`curl -s '(http://[^']+)'\n +(\{.*\})\n`).FindStringSubmatch(text)
	require.NotNil(t, curlExample, text)
	for _, job := range []string{"duramen", "prometheus"} {
		require.Contains(t, curlExample[2], `"job":"`+job+`"`)
		require.Contains(t, get(t, curlExample[1]), `"job":"`+job+`"`)
	}
	source := regexp.MustCompile(`with this URL: (\S+)\n`).FindStringSubmatch(text)
	require.NotNil(t, source)
	require.Contains(t, get(t, source[1]+"/api/v1/status/buildinfo"), `"status":"success"`)
	for _, file := range regexp.MustCompile(`deploy/\S+`).FindAllString(text, -1) {
		_, err := os.Stat(filepath.Join(term.cmd.Dir, file))
		require.NoError(t, err)
	}
	rules := get(t, "http://"+prometheus+"/api/v1/rules")
	require.Contains(t, rules, `"type":"alerting"`)
	require.NotContains(t, rules, `"health":"err"`)
	c := client.Duramen("http://"+duramen, "")
	defer c.CloseIdle()
	requests, err := c.Metric(t.Context(), "duramen_distributor_requests_total", `format="2.0"`, `result="ok"`)
	require.NoError(t, err)
	require.Positive(t, requests)
	for _, line := range regexp.MustCompile(`(?m)^ +bin/duramenctl .*$`).FindAllString(text, -1) {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", line)
		cmd.Dir = term.cmd.Dir
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s: %s", line, out)
		require.NotEmpty(t, out)
	}

	shop := client.Duramen("http://"+duramen, "shop")
	defer shop.CloseIdle()
	poll.Until(t, func() bool {
		resp, err := shop.Get(t.Context(), "/prometheus/api/v1/query?stats=storage&query=increase(orders_total[1y])")
		return err == nil && strings.Contains(resp.Body, `"source":"rollup"`)
	}, time.Minute, 200*time.Millisecond, "the shop must get a history with rollups")
	for path, want := range map[string]string{
		"/alertmanager/api/v2/alerts":   `"alertname":"SlowHandler"`,
		"/alertmanager/api/v2/silences": `"state":"active"`,
		"/api/v1/notifications":         `"receiver":"on-call"`,
	} {
		poll.Until(t, func() bool {
			resp, err := shop.Get(t.Context(), path)
			return err == nil && strings.Contains(resp.Body, want) && !strings.Contains(resp.Body, `"error"`)
		}, 2*time.Minute, 200*time.Millisecond, path+" must return "+want)
	}

	dir := regexp.MustCompile(`(?m)^Data +(\S+),`).FindStringSubmatch(text)
	require.NotNil(t, dir)
	require.FileExists(t, filepath.Join(dir[1], "prometheus", "log"))
	require.Len(t, processesIn(t, dir[1]), 2)
	term.interrupt(t)
	require.Contains(t, term.text(), "Stopping prometheus …\nStopping duramen …\n")
	require.NoDirExists(t, dir[1])
	require.Empty(t, processesIn(t, dir[1]))
	for _, a := range []string{duramen, prometheus} {
		_, err := net.Dial("tcp", a)
		require.ErrorIs(t, err, syscall.ECONNREFUSED)
	}
}

// TestDemoExitsWhenServerIsKilled kills Prometheus. The demo must report that server, stop Duramen,
// and exit with code 1.
func TestDemoExitsWhenServerIsKilled(t *testing.T) {
	dir, demo := filepath.Join(t.TempDir(), "kept"), buildDemo(t)
	term := startTerminal(t, demo, "-bin="+serverBinDir(t), "-dir="+dir, "-duramen="+freeAddress(t),
		"-prometheus="+freeAddress(t))
	term.await(t, "Press Ctrl-C to stop both servers")
	require.Contains(t, term.text(), dir+", kept;")
	for _, pid := range processesIn(t, dir) {
		name, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
		require.NoError(t, err)
		if filepath.Base(name) == "prometheus" {
			require.NoError(t, syscall.Kill(pid, syscall.SIGKILL))
		}
	}
	<-term.done
	exit := (*exec.ExitError)(nil)
	require.ErrorAs(t, term.err, &exit)
	require.Equal(t, 1, exit.ExitCode())
	require.Contains(t, term.text(), "prometheus exited unexpectedly; last log output:")
	require.Empty(t, processesIn(t, dir))
	require.FileExists(t, filepath.Join(dir, "duramen", "log"))
}

// TestDemoReportsStartupErrors checks the errors for an explicitly requested port that is in use
// and for a missing binary.
func TestDemoReportsStartupErrors(t *testing.T) {
	demo := buildDemo(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	for wantErr, args := range map[string][]string{
		"Duramen cannot listen: listen tcp " + l.Addr().String() +
			": bind: address already in use": {"-duramen=" + l.Addr().String()},
		"run `make demo` to build it": {
			"-bin=" + t.TempDir(), "-duramen=" + freeAddress(t), "-prometheus=" + freeAddress(t),
		},
	} {
		term := startTerminal(t, demo, args...)
		<-term.done
		require.Error(t, term.err)
		require.Contains(t, term.text(), wantErr)
	}
}

// buildDemo builds the demo command and returns the path of the binary.
func buildDemo(t *testing.T) string {
	t.Helper()
	root, err := repo.Root()
	require.NoError(t, err)
	binary := filepath.Join(root, "bin", "e2e", "demo")
	cmd := exec.CommandContext(t.Context(), "go", "build", "-o", binary, "./deploy/demo")
	cmd.Dir = root
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, string(out))
	return binary
}

// serverBinDir returns a directory that contains the duramen and prometheus binaries.
func serverBinDir(t *testing.T) string {
	t.Helper()
	duramen, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	prometheus, err := process.Tool("prometheus")
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, os.Symlink(duramen, filepath.Join(dir, "duramen")))
	require.NoError(t, os.Symlink(prometheus, filepath.Join(dir, "prometheus")))
	return dir
}

// processesIn returns the IDs of the processes that have a flag value under dir on their command
// line.
func processesIn(t *testing.T, dir string) (pids []int) {
	t.Helper()
	files, err := filepath.Glob("/proc/[0-9]*/cmdline")
	require.NoError(t, err)
	for _, file := range files {
		line, err := os.ReadFile(file)
		if err != nil || !bytes.Contains(line, []byte("="+dir+"/")) {
			continue
		}
		var pid int
		_, err = fmt.Sscanf(file, "/proc/%d/cmdline", &pid)
		require.NoError(t, err)
		pids = append(pids, pid)
	}
	return pids
}

func get(t *testing.T, url string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	require.NoError(t, err)
	hc := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := hc.Do(req)
	require.NoError(t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(t, errors.Join(err, resp.Body.Close()))
	require.Equal(t, http.StatusOK, resp.StatusCode, string(body))
	return string(body)
}
