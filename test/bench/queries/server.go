package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadgen"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/procstat"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/process"
)

const (
	// tenantID is the tenant that holds the samples in Duramen.
	tenantID = "bench"
	// startTimeout is the maximum startup time of a server, including WAL replay.
	startTimeout = 2 * time.Minute
	// spread is the maximum difference between the sample timestamps that concurrent connections
	// are sending. It keeps samples from arriving too late for a head compaction.
	spread = time.Minute
	// settleTime is how long CPU time is still counted after a response, to include garbage
	// collection.
	settleTime = 30 * time.Millisecond
	// idlePeriod is how long the servers must be nearly idle after the load before measuring
	// starts. idleTimeout is the maximum wait for that. The servers compact blocks after the load.
	idlePeriod, idleTimeout = 5 * time.Second, 3 * time.Minute
)

// server is a system under test, which consists of one or more processes.
type server struct {
	kind      string // a value of the -servers flag, without binary and arguments
	name, dir string
	processes []*process.Process
	writer    *client.Client
	frontends []*client.Client // processes that serve queries
	version   client.Version   // cheapest remote-write version that the server supports
	exact     bool             // Results must equal the results of Prometheus.
}

// clusters maps a server kind to its members and flags. The first member receives the writes.
var clusters = map[string]cluster.Config{
	"three-queriers": {Args: []string{"-ring.replication-factor=1"}, Members: []cluster.Member{
		{Name: "ingester-0", Target: "distributor,ingester,compactor"},
		{Name: "querier-0", Target: "querier,store-gateway"},
		{Name: "querier-1", Target: "querier,store-gateway"},
		{Name: "querier-2", Target: "querier,store-gateway"},
	}},
	"three-zones": {Args: []string{"-own-metrics.enabled=false"}, Members: []cluster.Member{
		{Name: "node-a-0", Target: "all", Zone: "a"},
		{Name: "node-b-0", Target: "all", Zone: "b"},
		{Name: "node-c-0", Target: "all", Zone: "c"},
	}},
}

// noCacheFlags maps a server kind to the flag that disables its result cache.
var noCacheFlags = map[string]string{
	"duramen": "-querier.result-cache-share=0", "three-zones": "-querier.result-cache-share=0",
	"victoria-metrics": "-search.disableCache",
}

// start starts a server of the given kind with its data in dir, and names the server after the last
// element of dir. If binary is empty, it uses the binary built from this repository. If cached is
// false, it disables the result cache.
func start(ctx context.Context, kind, binary, dir string, cached bool, args ...string) (*server, error) {
	var err error
	if cacheFlag := noCacheFlags[kind]; cacheFlag != "" && !cached {
		args = append([]string{cacheFlag}, args...)
	}
	switch {
	case binary != "":
	case kind == "duramen" || clusters[kind].Members != nil:
		binary, err = process.Build(ctx, false)
	case kind == "prometheus" || kind == "victoria-metrics":
		binary, err = process.Tool(kind)
	}
	s := &server{kind: kind, name: filepath.Base(dir), dir: dir, version: client.V2, exact: true}
	if err != nil {
		return nil, err
	}

	specs := make([]process.Spec, 1)
	switch kind {
	case "duramen":
		specs[0], err = process.Duramen(binary, dir, append([]string{"-log.level=warn"}, args...)...)
		s.writer = client.Duramen(specs[0].URL, tenantID)
	case "three-queriers", "three-zones":
		var c *cluster.Cluster
		if c, err = cluster.New(cluster.Config{
			Binary: binary, Dir: dir, Members: clusters[kind].Members,
			Args: slices.Concat([]string{"-log.level=warn"}, clusters[kind].Args, args),
		}); err != nil {
			break
		}
		specs = specs[:0]
		for _, n := range c.Nodes {
			specs = append(specs, c.Spec(n))
		}
		s.writer = client.Duramen(specs[0].URL, tenantID)
		for _, n := range c.With("querier") {
			s.frontends = append(s.frontends, client.Duramen(n.URL(), tenantID))
		}
	case "prometheus":
		specs[0], err = process.Prometheus(binary, dir, "global: {}\n",
			append([]string{"--web.enable-remote-write-receiver", "--log.level=warn"}, args...)...)
		s.writer = client.Prometheus(specs[0].URL)
	case "victoria-metrics":
		specs[0], err = process.VictoriaMetrics(binary, dir, args...)
		s.writer, s.version, s.exact = client.Prometheus(specs[0].URL), client.V1, false
	default:
		err = fmt.Errorf("unknown server %q: see the help of -servers", kind)
	}
	if err != nil {
		return nil, err
	}
	if s.frontends == nil {
		s.frontends, specs[0].Name = []*client.Client{s.writer}, s.name
	}

	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for _, spec := range specs {
		p, err := process.Start(spec)
		if err != nil {
			s.stop()
			return nil, err
		}
		s.processes = append(s.processes, p)
	}
	for _, p := range s.processes {
		if err := p.WaitReady(ctx); err != nil {
			s.stop()
			return nil, fmt.Errorf("%w; last log output:\n%s", err, p.LogTail(4000))
		}
	}
	return s, nil
}

// stop kills the server's processes and closes idle client connections.
func (s *server) stop() {
	for _, p := range s.processes {
		p.Kill()
	}
	for _, c := range append(s.frontends, s.writer) {
		if c != nil {
			c.CloseIdle()
		}
	}
}

func stopAll(servers []*server) {
	for _, s := range servers {
		s.stop()
	}
}

// progressFile is the name of a file in a server's directory that holds the number of scrapes sent
// to the server. An empty file means that all scrapes were sent.
const progressFile = "loaded"

// load sends the samples of the load plan to the server. It skips the scrapes that an earlier run
// has already sent.
func (s *server) load(ctx context.Context, cfg loadplan.Config) error {
	cfg.Protocols = []client.Version{s.version}
	plan, err := loadplan.New(cfg)
	if err != nil {
		return err
	}
	if sent, err := os.ReadFile(filepath.Join(s.dir, progressFile)); err == nil {
		from, err := strconv.Atoi(cmp.Or(string(sent), strconv.Itoa(cfg.Scrapes)))
		return errors.Join(err, s.send(ctx, plan, from, cfg.Scrapes))
	}

	sender, err := loadgen.New(loadgen.Config{Connections: 4, Spread: spread}, plan,
		[]loadgen.Pusher{s.writer.Writer()}, loadgen.Options{})
	if err != nil {
		return err
	}
	report, err := sender.Run(ctx)
	if err == nil && report.Acknowledged != plan.Samples() {
		err = fmt.Errorf("only %d of %d samples were stored: %s",
			report.Acknowledged, plan.Samples(), report.FirstRejection)
	}
	if err != nil {
		return err
	}
	return s.send(ctx, plan, cfg.Scrapes, cfg.Scrapes)
}

// send writes the scrapes with numbers in [from, to) to the server, and updates progressFile.
func (s *server) send(ctx context.Context, plan *loadplan.Plan, from, to int) error {
	for scrape := from; scrape < to; scrape++ {
		for chunk := range plan.Chunks() {
			err := s.push(ctx, plan.Version(chunk, scrape), plan.AppendRequest(nil, 0, chunk, scrape))
			if err != nil {
				return err
			}
		}
	}
	return os.WriteFile(filepath.Join(s.dir, progressFile), []byte(strconv.Itoa(to)), 0o644)
}

// push sends an encoded write request.
func (s *server) push(ctx context.Context, version client.Version, body []byte) error {
	a, err := s.writer.Push(ctx, version, body)
	if err == nil && !a.OK() {
		err = fmt.Errorf("write request failed with status %d: %s", a.Status, a.Body)
	}
	return err
}

// query sends a request to the query frontend with the given number, modulo the number of
// frontends. It returns the response body. If uncached is true, the request bypasses the result
// cache.
func (s *server) query(ctx context.Context, frontend int, url string, uncached bool) (string, error) {
	c := *s.frontends[frontend%len(s.frontends)]
	if c.NoStore = uncached; uncached {
		url += "&nocache=1" // VictoriaMetrics
	}
	a, err := c.Get(ctx, strings.TrimPrefix(c.QueryURL, c.BaseURL)+url)
	if err == nil && a.Status != http.StatusOK {
		err = fmt.Errorf("query failed with status %d: %s", a.Status, a.Body)
	}
	return a.Body, err
}

// runQuery is like query, but also returns the cost of the request.
func (s *server) runQuery(ctx context.Context, frontend int, url string, uncached bool) (string, cost, error) {
	before, err := s.usage()
	if err != nil {
		return "", cost{}, err
	}
	begin := time.Now()
	body, err := s.query(ctx, frontend, url, uncached)
	took := cost{latency: time.Since(begin)}
	if err != nil {
		return "", cost{}, err
	}

	time.Sleep(settleTime)
	after, err := s.usage()
	took.cpu = after.CPU - before.CPU
	return body, took, err
}

// usage returns the CPU time and the peak memory, each summed over the server's processes.
func (s *server) usage() (sum procstat.Usage, err error) {
	for _, p := range s.processes {
		u, err := p.Usage()
		if err != nil {
			return sum, err
		}
		sum.CPU, sum.Peak = sum.CPU+u.CPU, sum.Peak+u.Peak
	}
	return sum, nil
}

// waitForCompaction waits until the server has stored the loaded samples as it would after running
// for hours. Prometheus and Duramen compact a head that covers more than 3 hours, but they check for
// this only once per minute. VictoriaMetrics merges its parts on request.
func (s *server) waitForCompaction(ctx context.Context) error {
	if !s.exact {
		_, flushErr := s.query(ctx, 0, "/internal/force_flush", false)
		_, mergeErr := s.query(ctx, 0, "/internal/force_merge", false)
		return errors.Join(flushErr, mergeErr)
	}

	ctx, cancel := context.WithTimeout(ctx, idleTimeout)
	defer cancel()
	for {
		var status struct {
			HeadStats struct{ MinTime, MaxTime int64 }
		}
		if err := s.frontends[0].GetAPI(ctx, "/api/v1/status/tsdb", &status); err != nil {
			return fmt.Errorf("wait for head compaction: %w", err)
		}
		if head := status.HeadStats; head.MaxTime-head.MinTime <= (3 * time.Hour).Milliseconds() {
			return nil
		}
		time.Sleep(time.Second)
	}
}

// waitForIdle waits until the servers use little CPU, which indicates that they have finished
// compacting. It returns without an error after idleTimeout.
func waitForIdle(ctx context.Context, servers []*server) error {
	before := -idleTimeout
	for begin := time.Now(); time.Since(begin) < idleTimeout; {
		var used time.Duration
		for _, s := range servers {
			u, err := s.usage()
			if err != nil {
				return err
			}
			used += u.CPU
		}
		if used-before < idlePeriod/10 {
			break
		}
		before = used
		select {
		case <-time.After(idlePeriod):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
