// Package process builds and controls real server processes on loopback, for end-to-end tests and
// benchmarks. Build compiles Duramen, and Duramen, Prometheus and VictoriaMetrics return a Spec for
// the respective server. Start and StartReady run a Spec as a Process, which can be paused, killed
// and measured. To send requests to a process, use package client.
package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/cmd/duramenctl/load/procstat"
	"github.com/duramendb/duramen/test/repo"
)

// Spec describes how to start a process. A Spec can be started repeatedly, to restart a server with
// the same port and directory.
type Spec struct {
	// Name identifies the process in error messages.
	Name   string
	Binary string
	Args   []string
	// Dir is the working directory. The output of every start is appended to the file "log" in this
	// directory.
	Dir string
	// URL is the base URL of the process. Ready is the path that returns status 200 when the
	// process is ready.
	URL, Ready string
	// Client sends the readiness probes. If it is nil, a client without credentials or custom
	// certificate authorities is used.
	Client *http.Client
	// OwnGroup starts the process in its own process group, so that it does not receive terminal
	// signals such as Ctrl-C.
	OwnGroup bool
}

// Process is a started child process. The caller must stop it with Kill or Terminate.
type Process struct {
	Spec
	cmd  *exec.Cmd
	done chan struct{} // closed when cmd.Wait has returned
	err  error         // result of cmd.Wait, valid after done is closed
}

// pollInterval is the time between readiness probes. It is short, so that benchmarks can measure
// startup times of tens of milliseconds.
const pollInterval = 2 * time.Millisecond

// Start starts a process and returns without waiting for it to become ready.
func Start(spec Spec) (*Process, error) {
	if err := os.MkdirAll(spec.Dir, 0o755); err != nil {
		return nil, err
	}
	log, err := os.OpenFile(filepath.Join(spec.Dir, "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return nil, err
	}
	defer log.Close()

	p := &Process{
		Spec: spec,
		cmd:  exec.CommandContext(context.Background(), spec.Binary, spec.Args...),
		done: make(chan struct{}),
	}
	p.cmd.Dir = spec.Dir
	p.cmd.Stdout, p.cmd.Stderr = log, log
	// Pdeathsig kills the child if the test process is killed.
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: spec.OwnGroup}
	if err := p.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", spec.Name, err)
	}

	go func() {
		defer close(p.done)
		p.err = p.cmd.Wait()
	}()
	return p, nil
}

// StartReady starts a process, waits until it is ready, and returns the startup time. If the
// process does not become ready, StartReady kills it and returns an error with the end of its log.
func StartReady(ctx context.Context, spec Spec) (*Process, time.Duration, error) {
	begin := time.Now()
	p, err := Start(spec)
	if err != nil {
		return nil, 0, err
	}
	if err := p.WaitReady(ctx); err != nil {
		p.Kill()
		return nil, 0, fmt.Errorf("%w; last log output:\n%s", err, p.LogTail(4000))
	}
	return p, time.Since(begin), nil
}

// WaitReady polls the Ready path until it returns status 200. It returns an error if the process
// exits or ctx is done first.
func (p *Process) WaitReady(ctx context.Context) error {
	client := p.Client
	if client == nil {
		client = &http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	}

	for {
		if probe(ctx, client, p.URL+p.Ready) {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%s is not ready: %w", p.Name, ctx.Err())
		case <-p.done:
			return fmt.Errorf("%s exited before it was ready: %w", p.Name, p.err)
		case <-time.After(pollInterval):
		}
	}
}

// probe reports whether a GET request for url returns status 200.
func probe(ctx context.Context, client *http.Client, url string) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return false
	}
	resp, err := client.Do(req)
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	_, _ = io.Copy(io.Discard, resp.Body)
	return resp.StatusCode == http.StatusOK
}

// PID returns the process ID.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Done returns a channel that is closed when the process has exited.
func (p *Process) Done() <-chan struct{} { return p.done }

// Kill sends SIGKILL and waits for the process to exit. It is safe to call Kill after the process
// has exited.
func (p *Process) Kill() {
	_ = p.cmd.Process.Kill()
	<-p.done
}

// Crash is like Kill, but returns an error if the process has already exited. Tests use it to inject
// a fault, because the following restart would hide the unexpected exit.
func (p *Process) Crash() error {
	select {
	case <-p.done:
		return fmt.Errorf("%s exited before it was killed: %s", p.Name, p.cmd.ProcessState)
	default:
		p.Kill()
		return nil
	}
}

// Terminate sends SIGTERM and waits for the process to exit. It returns an error if the exit code
// is not 0. If the process does not exit within timeout, Terminate kills it and returns an error.
func (p *Process) Terminate(timeout time.Duration) error {
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	select {
	case <-p.done:
		return p.err
	case <-time.After(timeout):
		p.Kill()
		return fmt.Errorf("%s did not exit within %s of SIGTERM", p.Name, timeout)
	}
}

// LogTail returns the last n bytes of the process's log, or the error text if the log cannot be
// read.
func (p *Process) LogTail(n int) string {
	data, err := os.ReadFile(filepath.Join(p.Dir, "log"))
	if err != nil {
		return err.Error()
	}
	return string(data[max(0, len(data)-n):])
}

// Faults searches the process's log for data races, panics and fatal runtime errors. It returns the
// beginning of the first report of each kind.
func (p *Process) Faults() (found []string) {
	log := p.LogTail(1 << 30)
	for _, fault := range []string{"WARNING: DATA RACE", "panic: ", "fatal error: "} {
		if at := strings.Index(log, fault); at >= 0 {
			found = append(found, log[at:min(at+6000, len(log))])
		}
	}
	return found
}

// Usage returns the CPU time and the memory usage of the process.
func (p *Process) Usage() (procstat.Usage, error) { return procstat.Read(p.PID()) }

// ResetPeakMemory resets the peak memory that Usage reports to the current resident set size.
func (p *Process) ResetPeakMemory() error {
	return os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", p.PID()), []byte("5"), 0)
}

// Pause suspends the process with SIGSTOP. The process keeps its connections and memory, but stops
// responding. Pause waits until all threads have stopped, because they can still serve a request after
// the signal was sent.
func (p *Process) Pause() error {
	if err := p.cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	for {
		// WNOWAIT leaves the exit status to the goroutine that waits for the process.
		err := unix.Waitid(unix.P_PID, p.PID(), nil, unix.WSTOPPED|unix.WEXITED|unix.WNOWAIT, nil)
		if !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// Resume continues a paused process with SIGCONT.
func (p *Process) Resume() error { return p.cmd.Process.Signal(syscall.SIGCONT) }

// SignalKill sends SIGKILL without waiting, so that a test can kill several processes at the same
// moment. The caller must call Kill afterward to wait for the exit.
func (p *Process) SignalKill() { _ = p.cmd.Process.Kill() }

// Build builds cmd/duramen as `make build` does, and returns the path of the binary. If race is true,
// it enables the race detector. An up-to-date binary is not rebuilt.
func Build(ctx context.Context, race bool) (string, error) { return BuildCommand(ctx, "duramen", race) }

// BuildCommand is like Build, but builds the command in cmd/name.
func BuildCommand(ctx context.Context, name string, race bool) (string, error) {
	root, err := repo.Root()
	if err != nil {
		return "", err
	}

	target := filepath.Join("bin", name)
	if race {
		target += "-race"
	}

	cmd := exec.CommandContext(ctx, "make", target)
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build cmd/%s: %w\n%s", name, err, out)
	}
	return filepath.Join(root, target), nil
}

// Tool returns the path of a tool in the repository's bin directory, such as promtool. It returns
// an error if make has not built the tool.
func Tool(name string) (string, error) {
	root, err := repo.Root()
	if err != nil {
		return "", err
	}
	path := filepath.Join(root, "bin", name)
	if _, err := os.Stat(path); err != nil {
		return "", fmt.Errorf("%w: run `make tools`, or `make peers` for Thanos and Cortex, or `make "+
			"victoriametrics` for VictoriaMetrics", err)
	}
	return path, nil
}

// Duramen returns a Spec for a single Duramen node on a free loopback port, with its data under
// dir. Self-monitoring is disabled, so that tests can count tenants, series and samples. The admin
// API is enabled, so that they can flush and delete. The flags in args override the defaults.
func Duramen(binary, dir string, args ...string) (Spec, error) {
	port, err := FreePort()
	if err != nil {
		return Spec{}, err
	}
	address := "127.0.0.1:" + strconv.Itoa(port)
	return Spec{
		Name: "duramen", Binary: binary, Dir: dir, URL: "http://" + address, Ready: "/ready",
		Args: append([]string{
			"-data-dir=" + filepath.Join(dir, "data"), "-server.http-listen-address=" + address,
			"-server.grpc-listen-address=127.0.0.1:0", "-own-metrics.enabled=false", "-server.enable-admin-api=true",
		}, args...),
	}, nil
}

// SelfAddress is a placeholder in a configuration passed to Prometheus. It is replaced with the
// server's own host:port address.
const SelfAddress = "SELF_ADDRESS"

// Prometheus returns a Spec for a Prometheus server on a free loopback port, with its data under
// dir. It writes config to the server's configuration file.
func Prometheus(binary, dir, config string, args ...string) (Spec, error) {
	port, err := FreePort()
	if err != nil {
		return Spec{}, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return Spec{}, err
	}

	address := "127.0.0.1:" + strconv.Itoa(port)
	file := filepath.Join(dir, "prometheus.yml")
	if err := os.WriteFile(file, []byte(strings.ReplaceAll(config, SelfAddress, address)), 0o644); err != nil {
		return Spec{}, err
	}

	return Spec{
		Name: "prometheus", Binary: binary, Dir: dir, URL: "http://" + address, Ready: "/-/ready",
		Args: append([]string{
			"--config.file=" + file, "--storage.tsdb.path=" + filepath.Join(dir, "data"),
			"--web.listen-address=" + address,
		}, args...),
	}, nil
}

// VictoriaMetrics returns a Spec for a single-node VictoriaMetrics on a free loopback port, with
// its data under dir. The query latency offset is disabled, so that queries include the newest
// samples.
func VictoriaMetrics(binary, dir string, args ...string) (Spec, error) {
	port, err := FreePort()
	if err != nil {
		return Spec{}, err
	}
	address := "127.0.0.1:" + strconv.Itoa(port)
	return Spec{
		Name: "victoria-metrics", Binary: binary, Dir: dir, URL: "http://" + address, Ready: "/health",
		Args: append([]string{
			"-storageDataPath=" + filepath.Join(dir, "data"), "-httpListenAddr=" + address, "-search.latencyOffset=0s",
		}, args...),
	}, nil
}
