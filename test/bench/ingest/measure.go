package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadgen"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/procstat"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/cmd/duramenctl/load/writeclient"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
)

const (
	// settleTime is how long CPU time is still counted after the last response, to include deferred
	// work.
	settleTime = 5 * time.Second
	// startTimeout is the maximum startup time of a server, including WAL replay.
	startTimeout = 2 * time.Minute
	// maxAttempts is the maximum number of attempts per write request. Retries are needed because a
	// busy machine can cause 503 responses. The cost of retries is included in the results.
	maxAttempts = 5
)

// errNotInstalled is returned if the binary of a server is not installed.
var errNotInstalled = errors.New("not installed")

// load describes the write workload that is sent to each server.
type load struct {
	series, scrapes         int
	perRequest, connections int
	interval                time.Duration
	seed                    uint64
	flush, profile          bool
}

// result holds the measurements of one server under the load.
type result struct {
	series, samples, remoteReplicas int
	report                          loadgen.Report
	// User and system time of all processes, and of the separate distributor.
	cpu, frontCPU     time.Duration
	peakRSS           int64
	heapLive, heapUse int64 // heap growth in bytes, measured after garbage collection
	sent, received    int64 // bytes sent to and received from the ingesters
	ready, restart    time.Duration
	unsupported       bool // The server does not support this remote-write version.
}

const header = "| server | remote write | CPU-µs per 1,000 samples | × first server | distributor CPU-µs | samples/s " +
	"| p50 ms | p99 ms | peak RSS MiB | heap B/series, live (in use) | empty start to ready ms | after kill -9, " +
	"start to ready ms | request bytes per sample and replica | response bytes |\n" +
	"|---|---|---|---|---|---|---|---|---|---|---|---|---|---|"

// cpuPerThousand converts cpu to microseconds per 1,000 samples.
func (r *result) cpuPerThousand(cpu time.Duration) float64 {
	return float64(cpu.Microseconds()) / float64(r.samples) * 1000
}

// row formats the result as a Markdown table row. The baseline is the CPU cost of the first server.
func (r *result) row(name string, v client.Version, baseline float64) string {
	if r.unsupported {
		return fmt.Sprintf("| %s | %d.0 | not supported |", name, v)
	}
	ms := func(d time.Duration) float64 { return float64(d) / 1e6 }
	wire, front, restart := "| |", "", ""
	if r.remoteReplicas > 0 {
		replicated := float64(r.samples * r.remoteReplicas)
		wire = fmt.Sprintf("| %.2f | %.2f |", float64(r.sent)/replicated, float64(r.received)/replicated)
	}
	if r.frontCPU > 0 {
		front = fmt.Sprintf("%.0f", r.cpuPerThousand(r.frontCPU))
	}
	if r.restart > 0 {
		restart = fmt.Sprintf("%.0f", ms(r.restart))
	}

	return fmt.Sprintf("| %s | %d.0 | %.0f | %.2f | %s | %.0f k | %.1f | %.1f | %d | %d (%d) | %.0f | %s %s",
		name, v, r.cpuPerThousand(r.cpu), r.cpuPerThousand(r.cpu)/baseline, front, r.report.PerSecond()/1000,
		ms(r.report.Latency.Quantile(0.5)), ms(r.report.Latency.Quantile(0.99)), r.peakRSS>>20,
		r.heapLive/int64(r.series), r.heapUse/int64(r.series), ms(r.ready), restart, wire)
}

// measure starts the named server with an empty data directory and measures it under the load. It
// then kills the server, measures the restart, and checks that no samples were lost.
func (l load) measure(ctx context.Context, name string, v client.Version) (*result, error) {
	r := &result{series: l.series, samples: l.series * l.scrapes}
	plan, err := loadplan.New(loadplan.Config{
		Seed: l.seed, Tenants: []string{""}, Series: l.series, Interval: l.interval, Scrapes: l.scrapes,
		Start:      time.Now().Add(-l.interval * time.Duration(l.scrapes)).UnixMilli(),
		PerRequest: l.perRequest, Protocols: []client.Version{v}, Unnamed: true,
	})
	if err != nil {
		return r, err
	}

	dir, err := os.MkdirTemp("", "duramen-bench-")
	if err != nil {
		return r, err
	}
	defer os.RemoveAll(dir)

	s, err := newServer(ctx, name, dir)
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return r, fmt.Errorf("%w: %w", errNotInstalled, err)
	}
	if err != nil {
		return r, err
	}
	r.remoteReplicas = s.remoteReplicas
	for _, c := range s.frontends {
		defer c.CloseIdle() //nolint:revive // The loop has at most three iterations.
	}

	processes, ready, err := s.start(ctx)
	defer func() { kill(processes) }()
	if err != nil {
		return r, err
	}
	r.ready = ready

	if err := l.sendLoad(ctx, &s, processes, plan, r); err != nil || r.unsupported || s.noWAL {
		return r, err
	}

	kill(processes)
	if processes, r.restart, err = s.start(ctx); err != nil {
		return r, err
	}
	return r, l.check(ctx, &s, plan)
}

// start starts all processes and waits until they are ready and accept writes, which means that the
// distributors have discovered the ingesters. The returned duration covers only the time until all
// processes were ready.
func (s *server) start(ctx context.Context) ([]*process.Process, time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()

	begin := time.Now()
	var processes []*process.Process
	for _, spec := range s.specs {
		p, err := process.Start(spec)
		if err != nil {
			return processes, 0, err
		}
		processes = append(processes, p)
	}
	for _, p := range processes {
		if err := p.WaitReady(ctx); err != nil {
			return processes, 0, fmt.Errorf("%w; last log output:\n%s", err, p.LogTail(4000))
		}
	}
	took := time.Since(begin)

	for _, c := range s.frontends {
		if err := retry(ctx, func() error {
			a, err := c.Push(ctx, client.V1, nil)
			if err == nil && !a.OK() {
				err = fmt.Errorf("write request failed with status %d: %s", a.Status, a.Body)
			}
			return err
		}); err != nil {
			return processes, 0, err
		}
	}
	return processes, took, nil
}

func kill(processes []*process.Process) {
	for _, p := range processes {
		p.Kill()
	}
}

// retry calls try every 100 ms until it succeeds or ctx is done.
func retry(ctx context.Context, try func() error) error {
	for {
		err := try()
		if err == nil {
			return nil
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return errors.Join(err, ctx.Err())
		}
	}
}

// roundRobin distributes write requests across several servers, like a load balancer.
type roundRobin struct {
	targets []*client.Client
	n       atomic.Int64
}

// Push implements loadgen.Pusher.
func (t *roundRobin) Push(ctx context.Context, v writeclient.Version, body []byte) (writeclient.Response, error) {
	return t.targets[int(t.n.Add(1))%len(t.targets)].Writer().Push(ctx, v, body)
}

// sendLoad sends the load to the running processes and records their resource usage in r.
func (l load) sendLoad(
	ctx context.Context, s *server, processes []*process.Process, plan *loadplan.Plan, r *result,
) error {
	emptyLive, emptyUse, err := heapSize(ctx, s)
	if err != nil {
		return err
	}
	before, err := processUsage(processes)
	if err != nil {
		return err
	}

	sender, err := loadgen.New(loadgen.Config{Connections: l.connections, Attempts: maxAttempts, Spread: time.Hour},
		plan, []loadgen.Pusher{&roundRobin{targets: s.frontends}}, loadgen.Options{})
	if err != nil {
		return err
	}
	var profiles errgroup.Group
	if l.profile {
		for _, p := range processes {
			profiles.Go(func() error {
				a, err := client.Prometheus(p.URL).Get(ctx, "/debug/pprof/profile?seconds=10")
				return errors.Join(err, os.WriteFile(p.Name+".pprof", []byte(a.Body), 0o644))
			})
		}
	}

	r.report, err = sender.Run(ctx)
	switch {
	case errors.Is(err, loadgen.ErrUnsupportedVersion):
		r.unsupported = true
		return profiles.Wait()
	case err == nil && r.report.Acknowledged != plan.Samples():
		err = fmt.Errorf("only %d of %d samples were stored; responses by status: %v %s",
			r.report.Acknowledged, plan.Samples(), r.report.Statuses, r.report.FirstRejection)
	}
	if err = errors.Join(err, profiles.Wait()); err != nil {
		return err
	}

	select {
	case <-time.After(settleTime):
	case <-ctx.Done():
		return ctx.Err()
	}
	after, err := processUsage(processes)
	if err != nil {
		return err
	}
	for i, p := range processes {
		cpu := after[i].CPU - before[i].CPU
		r.cpu += cpu
		r.peakRSS += after[i].Peak
		if p.Name == "front-0" {
			r.frontCPU = cpu
		}
	}

	if err := r.measureTraffic(ctx, s.replicaAddrs); err != nil {
		return err
	}
	live, use, err := heapSize(ctx, s)
	r.heapLive, r.heapUse = live-emptyLive, use-emptyUse
	if err == nil && l.flush {
		err = flush(ctx, s.frontends[0], processes[0])
	}
	if err != nil {
		return err
	}
	return l.check(ctx, s, plan)
}

func processUsage(processes []*process.Process) (all []procstat.Usage, err error) {
	for _, p := range processes {
		u, err := p.Usage()
		if err != nil {
			return nil, err
		}
		all = append(all, u)
	}
	return all, nil
}

// flush makes the server upload all of its data to the bucket. It prints the peak resident memory
// during the flush and the resident memory before the flush.
func flush(ctx context.Context, c *client.Client, p *process.Process) error {
	before, err := p.Usage()
	if err != nil {
		return err
	}
	if err := p.ResetPeakMemory(); err != nil {
		return err
	}

	begin := time.Now()
	c.HTTP.Timeout = 0 // A flush can take minutes.
	a, err := c.Post(ctx, "/ingester/flush?wait=true")
	if err == nil && a.Status != http.StatusOK {
		err = fmt.Errorf("flush failed with status %d: %s", a.Status, a.Body)
	}
	if err != nil {
		return err
	}

	after, err := p.Usage()
	fmt.Printf("flush: %s, peak RSS %d MiB, %.2f times the %d MiB before\n",
		time.Since(begin).Round(time.Second), after.Peak>>20, float64(after.Peak)/float64(before.RSS), before.RSS>>20)
	return err
}

// check queries the number of samples of the up metric, which has one series per pod. It returns an
// error if samples are missing, because the measurement would then be invalid.
func (l load) check(ctx context.Context, s *server, plan *loadplan.Plan) error {
	want := float64(l.series / seriesgen.SeriesPerPod * l.scrapes)
	query := fmt.Sprintf("sum(count_over_time(up[%dms]))",
		(l.interval*time.Duration(l.scrapes+1) + time.Minute).Milliseconds())
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second) // Some servers make samples queryable only after a delay.
	defer cancel()
	for _, c := range s.frontends {
		if err := retry(ctx, func() error {
			var vector []struct{ Value client.Point }
			err := c.Query(ctx, query, plan.Begin(l.scrapes+1), &vector)
			if err == nil && (len(vector) != 1 || vector[0].Value.V != want) {
				err = fmt.Errorf("%s returned %v, want %v samples of the up metric", c.BaseURL, vector, want)
			}
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}

var (
	heapAlloc     = regexp.MustCompile(`(?m)^# HeapAlloc = (\d+)$`)
	heapInuse     = regexp.MustCompile(`(?m)^# HeapInuse = (\d+)$`)
	bytesSent     = regexp.MustCompile(`\bbytes_sent:(\d+)`)
	bytesReceived = regexp.MustCompile(`\bbytes_received:(\d+)`)
)

// heapSize returns the size of the live heap objects and of the in-use heap spans, in bytes, summed
// over the server's processes. It forces two garbage collections. The first runs finalizers and
// clears pools, and the second frees their objects.
func heapSize(ctx context.Context, s *server) (live, use int64, err error) {
	for _, spec := range s.specs {
		c := client.Prometheus(spec.URL)
		defer c.CloseIdle() //nolint:revive // The loop has at most four iterations.
		var a client.Response
		for range 2 {
			if a, err = c.Get(ctx, "/debug/pprof/heap?gc=1&debug=1"); err != nil {
				return 0, 0, err
			}
		}
		live, use = live+sumMatches(heapAlloc, a.Body), use+sumMatches(heapInuse, a.Body)
	}
	if live == 0 {
		return 0, 0, errors.New("heap profile contains no memory statistics")
	}
	return live, use, nil
}

// measureTraffic records the bytes that were transferred on the open connections to the given gRPC
// servers. It reads the kernel's TCP counters, so the result includes all framing above TCP.
func (r *result) measureTraffic(ctx context.Context, servers []string) error {
	for _, address := range servers {
		out, err := exec.CommandContext(ctx, "ss", "-tinH", "dst", address).CombinedOutput()
		if err != nil {
			return fmt.Errorf("read TCP byte counters with ss: %w %s", err, out)
		}
		r.sent, r.received = r.sent+sumMatches(bytesSent,
			string(out)), r.received+sumMatches(bytesReceived, string(out))
	}
	return nil
}

// sumMatches returns the sum of the integers that the first group of re captures in text.
func sumMatches(re *regexp.Regexp, text string) (total int64) {
	for _, m := range re.FindAllStringSubmatch(text, -1) {
		n, _ := strconv.ParseInt(m[1], 10, 64) // The group matches only digits.
		total += n
	}
	return total
}
