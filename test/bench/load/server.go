package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"syscall"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadgen"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/procstat"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
)

const (
	mib = 1 << 20
	// defaultMemory is the memory limit of the servers, unless a scenario is about a lower one.
	defaultMemory = 8192 * mib
	// stepTimeout limits a start, a stop and a request.
	stepTimeout = 10 * time.Minute
	tenantID    = "bench"
)

// server is one server process in one scenario.
type server struct {
	name string
	// report records the value of a figure.
	report func(figure, format string, args ...any)

	dir     string
	spec    process.Spec
	process *process.Process
	http    *http.Client
}

func (s *server) isDuramen() bool { return s.name != "victoria-metrics" }

// start starts the server with an empty directory. Only Duramen gets the flags.
func (s *server) start(ctx context.Context, memory int, flags ...string) (err error) {
	if s.dir, err = os.MkdirTemp("", "duramen-bench-"); err != nil {
		return err
	}
	binary := s.name
	switch s.name {
	case "duramen":
		binary, err = process.Build(ctx, false)
	case "victoria-metrics":
		binary, err = process.Tool(s.name)
	}
	if err != nil {
		return err
	}

	if s.isDuramen() {
		s.spec, err = process.Duramen(binary, s.dir, append(flags, fmt.Sprint("-memory.limit-bytes=", memory))...)
	} else {
		// VictoriaMetrics gets the soft limit that Duramen sets itself, and the caches that it takes in a container.
		s.spec, err = process.VictoriaMetrics(binary, s.dir, fmt.Sprint("-memory.allowedBytes=", memory/10*6))
		s.spec.Args = append([]string{fmt.Sprint("GOMEMLIMIT=", memory/10*9), binary}, s.spec.Args...)
		s.spec.Binary = "env"
	}
	if err != nil {
		return err
	}
	s.http = &http.Client{Timeout: stepTimeout, Transport: &http.Transport{MaxIdleConnsPerHost: 64}}
	return s.launch(ctx)
}

func (s *server) launch(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	s.process, _, err = process.StartReady(ctx, s.spec)
	return err
}

// restart stops the server cleanly and starts it again. It returns the CPU time of the stop.
func (s *server) restart(ctx context.Context) (time.Duration, error) {
	s.http.CloseIdleConnections()
	before := endedChildrenCPU() + s.usage().CPU
	if err := s.process.Terminate(stepTimeout); err != nil {
		return 0, err
	}
	return endedChildrenCPU() - before, s.launch(ctx)
}

func endedChildrenCPU() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_CHILDREN, &usage) // It fails only for invalid arguments.
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func (s *server) close() error {
	if s.process != nil {
		s.http.CloseIdleConnections()
		s.process.Kill()
	}
	return os.RemoveAll(s.dir)
}

// usage returns zeros after the process has ended. The next request then reports the error.
func (s *server) usage() procstat.Usage {
	usage, _ := s.process.Usage()
	return usage
}

// client returns a client for a tenant. VictoriaMetrics has no tenants, so their series must differ.
func (s *server) client(tenant string) *client.Client {
	c := client.Prometheus(s.spec.URL)
	if s.isDuramen() {
		c = client.Duramen(s.spec.URL, tenant)
	}
	c.HTTP, c.NoStore = s.http, true
	return c
}

// flush makes Duramen write its head to a block, and makes the samples of VictoriaMetrics visible.
func (s *server) flush(ctx context.Context) error {
	path := "/internal/force_flush"
	if s.isDuramen() {
		path = "/ingester/flush?wait=true"
	}
	r, err := s.client(tenantID).Post(ctx, path)
	if err == nil && !r.OK() {
		err = fmt.Errorf("flush failed with status %d: %s", r.Status, r.Body)
	}
	return err
}

// pods returns the load of one tenant whose last scrape is at the given time.
func pods(series, scrapes int, interval time.Duration, end time.Time) loadplan.Config {
	return loadplan.Config{
		Seed: 1, Tenants: []string{tenantID}, Series: series, Interval: interval, Scrapes: scrapes,
		Start: end.Add(-interval * time.Duration(scrapes)).UnixMilli(), PerRequest: 2000,
		Protocols: []client.Version{client.V1}, Unnamed: true,
	}
}

// after returns the load that continues cfg for some scrapes.
func after(cfg loadplan.Config, scrapes int) loadplan.Config {
	cfg.Start, cfg.Scrapes = cfg.Start+int64(cfg.Scrapes)*cfg.Interval.Milliseconds(), scrapes
	return cfg
}

// send writes a load at the given samples per second, or as fast as possible if rate is 0.
func (s *server) send(ctx context.Context, cfg loadplan.Config, rate float64) (loadgen.Report, error) {
	plan, err := loadplan.New(cfg)
	if err != nil {
		return loadgen.Report{}, err
	}
	var targets []loadgen.Pusher
	for _, tenant := range cfg.Tenants {
		targets = append(targets, s.client(tenant).Writer())
	}
	sender, err := loadgen.New(loadgen.Config{Connections: 4, Rate: rate, Attempts: 20, Spread: cfg.Interval},
		plan, targets, loadgen.Options{})
	if err != nil {
		return loadgen.Report{}, err
	}
	return sender.Run(ctx)
}

// store is like send at full speed, but requires that all samples are acknowledged.
func (s *server) store(ctx context.Context, cfg loadplan.Config) (loadgen.Report, error) {
	r, err := s.send(ctx, cfg, 0)
	if err == nil && r.Rejected+r.Unknown > 0 {
		err = fmt.Errorf("%d samples were not stored: %v %s", r.Rejected+r.Unknown, r.Statuses, r.FirstRejection)
	}
	return r, err
}

// value returns the single value of an instant query, or 0 if the result is empty.
func (s *server) value(ctx context.Context, tenant, query string, at time.Time) (float64, error) {
	var vector []struct{ Value client.Point }
	if err := s.client(tenant).Query(ctx, query, at.UnixMilli(), &vector); err != nil || len(vector) == 0 {
		return 0, err
	}
	return vector[0].Value.V, nil
}

func tenantIDs(n int) (ids []string) {
	for i := range n {
		ids = append(ids, "tenant-"+strconv.Itoa(i))
	}
	return ids
}
