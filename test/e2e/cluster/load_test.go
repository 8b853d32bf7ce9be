package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/klauspost/compress/s2"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadverify"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/cmd/duramenctl/load/writeclient"
	"github.com/duramendb/duramen/internal/service"
)

// LoadConfig describes the writes and queries that a Load sends.
type LoadConfig struct {
	Seed   uint64
	Tenant string
	// Pods is the number of simulated pods, each with 50 series. PerRequest is the number of pods
	// per write request. Every series gets Scrapes samples, one per Interval.
	Pods, PerRequest, Scrapes int
	Interval                  time.Duration
	// Start is the time of the first sample. Samples in the past are written as fast as possible.
	Start time.Time
	// DropOneIn makes the load drop one in DropOneIn failed writes instead of retrying them, so
	// that their outcome remains unknown. If it is 0, all failed writes are retried.
	DropOneIn int
	// QueryConcurrency is the number of concurrent queries.
	QueryConcurrency int
	// Warning is the only warning that query responses may contain. If it is empty, no warnings are
	// allowed.
	Warning string
}

// Load writes generated samples in real time and queries them, spreading its requests over several
// nodes. Like a load balancer, it skips nodes that are not ready or do not accept connections. Any
// other error counts as a failed request.
type Load struct {
	// Writes and Queries record the outcome of every attempt.
	Writes, Queries Record

	cfg      LoadConfig
	plan     *loadplan.Plan
	outcomes *loadledger.Memory
	http     *http.Client

	mu         sync.Mutex
	writeTo    []string
	queryFrom  []string
	newest     []int           // By chunk: one past the newest scrape that a writer has started to send.
	unready    map[string]bool // By URL: true if the last readiness probe failed.
	roundRobin atomic.Int64
	// skippedScrapes is added to firstQueriedScrape.
	skippedScrapes atomic.Int64
}

// NewLoad validates cfg and returns a Load that writes to the base URLs in writeTo and queries the
// base URLs in queryFrom. It sends no requests.
func NewLoad(cfg LoadConfig, writeTo, queryFrom []string) (*Load, error) {
	if cfg.Start.IsZero() {
		cfg.Start = time.Now()
	}
	plan, err := loadplan.New(loadplan.Config{
		Seed:       cfg.Seed,
		Tenants:    []string{cfg.Tenant},
		Series:     cfg.Pods * seriesgen.SeriesPerPod,
		Histograms: true,
		Start:      cfg.Start.UnixMilli(),
		Interval:   cfg.Interval,
		Scrapes:    cfg.Scrapes,
		PerRequest: cfg.PerRequest * seriesgen.SeriesPerPod,
		Protocols:  []writeclient.Version{writeclient.V1, writeclient.V2},
	})
	if err != nil {
		return nil, err
	}
	return &Load{
		cfg:       cfg,
		plan:      plan,
		outcomes:  &loadledger.Memory{},
		writeTo:   writeTo,
		queryFrom: queryFrom,
		newest:    make([]int, plan.Chunks()),
		unready:   map[string]bool{},
		http: &http.Client{
			Timeout:   requestTimeout,
			Transport: &http.Transport{MaxIdleConnsPerHost: 64, DisableCompression: true},
		},
	}, nil
}

const (
	// requestTimeout is the client timeout. It equals the default remote-write timeout of
	// Prometheus.
	requestTimeout = 30 * time.Second
	// retryInterval is the delay before an unacknowledged write is retried.
	retryInterval = 50 * time.Millisecond
	// queryInterval is the delay between two queries of one goroutine. It keeps queries from using
	// all CPUs.
	queryInterval = 20 * time.Millisecond
	// probeInterval is the delay between readiness probes.
	probeInterval = 100 * time.Millisecond
	// recentScrapes is the number of newest scrapes that most queries cover.
	recentScrapes = 20
	// firstQueriedScrape is the oldest scrape that is queried while the load runs. Samples older
	// than the tenant's first write to an ingester's disk may exist only in the bucket, so a query
	// for them fails during a bucket outage.
	firstQueriedScrape = 10
)

// targets returns the ready nodes in *urls in the order in which to try them. Successive calls
// rotate the order.
func (l *Load) targets(urls *[]string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	next := int(l.roundRobin.Add(1)) % len(*urls)
	order := make([]string, 0, len(*urls))
	for i := range *urls {
		if target := (*urls)[(next+i)%len(*urls)]; !l.unready[target] {
			order = append(order, target)
		}
	}
	if len(order) == 0 {
		return slices.Clone(*urls) // No node is ready, so try all of them.
	}
	return order
}

// probeReadiness polls the readiness of all nodes until ctx is done.
func (l *Load) probeReadiness(ctx context.Context) {
	for {
		l.mu.Lock()
		targets := append(slices.Clone(l.writeTo), l.queryFrom...)
		l.mu.Unlock()
		slices.Sort(targets)
		for _, target := range slices.Compact(targets) {
			ready := l.ready(ctx, target)
			l.mu.Lock()
			l.unready[target] = !ready
			l.mu.Unlock()
		}
		if service.Wait(ctx, probeInterval) != nil {
			return
		}
	}
}

func (l *Load) ready(ctx context.Context, target string) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, target+"/ready", nil)
	if err != nil {
		return false
	}
	resp, err := l.http.Do(req)
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	_, _ = io.Copy(io.Discard, resp.Body)
	return resp.StatusCode == http.StatusOK
}

// Run sends writes and queries until ctx is done or all scrapes are written. It returns an error if
// a query result is wrong or if a response has an error status other than 503.
func (l *Load) Run(ctx context.Context, rnd *rand.Rand) error {
	group, ctx := errgroup.WithContext(ctx)
	watching, stop := context.WithCancel(ctx)
	var watched sync.WaitGroup
	watched.Go(func() { l.probeReadiness(watching) })
	defer watched.Wait()
	defer stop()
	written := make(chan struct{})
	var writers errgroup.Group
	for chunk := range l.plan.Chunks() {
		workerRnd := forkRand(rnd)
		writers.Go(func() error { return l.write(ctx, workerRnd, chunk) })
	}
	group.Go(func() error {
		defer close(written)
		return writers.Wait()
	})
	for range l.cfg.QueryConcurrency {
		workerRnd := forkRand(rnd)
		group.Go(func() error {
			for service.Wait(ctx, queryInterval) == nil {
				select {
				case <-written:
					return nil
				default:
				}
				if err := l.query(ctx, workerRnd); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return group.Wait()
}

func forkRand(rnd *rand.Rand) *rand.Rand { return rand.New(rand.NewPCG(rnd.Uint64(), rnd.Uint64())) }

// write sends the scrapes of one chunk (a group of pods) in real time. Each chunk has a different
// offset within the scrape interval, so that requests are spread evenly.
func (l *Load) write(ctx context.Context, rnd *rand.Rand, chunk int) error {
	offset := l.cfg.Interval * time.Duration(chunk) / time.Duration(l.plan.Chunks())
	for scrape := range l.cfg.Scrapes {
		due := l.cfg.Start.Add(l.cfg.Interval*time.Duration(scrape) + offset)
		if service.Wait(ctx, time.Until(due)) != nil {
			return nil //nolint:nilerr // The load was stopped.
		}
		l.mu.Lock()
		l.newest[chunk] = scrape + 1
		l.mu.Unlock()
		body := s2.EncodeSnappy(nil, l.plan.AppendRequest(nil, 0, chunk, scrape))
		for {
			done, err := l.push(ctx, chunk, scrape, body)
			if err != nil {
				return err
			}
			if done || l.cfg.DropOneIn > 0 && rnd.IntN(l.cfg.DropOneIn) == 0 {
				break
			}
			if service.Wait(ctx, retryInterval) != nil {
				return nil //nolint:nilerr // The load was stopped.
			}
		}
	}
	return nil
}

// push makes one attempt to send a write request, using the first target that accepts the
// connection and has finished starting. It reports whether the write was acknowledged.
func (l *Load) push(ctx context.Context, chunk, scrape int, body []byte) (done bool, err error) {
	l.outcomes.Record(0, chunk, scrape, loadledger.Unknown)
	var a Attempt
	for _, target := range l.targets(&l.writeTo) {
		c := writeclient.Client{
			URL: target + "/api/v1/push", Tenant: l.cfg.Tenant, UserAgent: "duramen-e2e", HTTP: l.http,
		}
		begin := time.Now()
		resp, err := c.Push(ctx, l.plan.Version(chunk, scrape), body)
		a = Attempt{
			Begin:  begin,
			Took:   time.Since(begin),
			Target: target,
			OK:     err == nil && resp.OK(),
			Status: resp.Status,
			Text:   resp.Body,
		}
		if err != nil {
			a.Text = err.Error()
			if isDialError(err) {
				continue
			}
		}
		if isStarting(a) {
			continue
		}
		break
	}
	if ctx.Err() != nil && !a.OK {
		return false, nil // The load was stopped during the request.
	}
	l.Writes.add(a)
	switch {
	case a.OK:
		l.outcomes.Record(0, chunk, scrape, loadledger.Acknowledged)
		return true, nil
	case a.Status == 0 || a.Status == http.StatusServiceUnavailable:
		return false, nil
	default:
		l.outcomes.Record(0, chunk, scrape, loadledger.Rejected)
		return false, fmt.Errorf("write scrape %d: %s", scrape, a)
	}
}

// isDialError reports whether a request failed while connecting, so that no server can have
// received it.
func isDialError(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}

// isStarting reports whether the server responded that it is still starting. A load balancer would
// not have sent it the request.
func isStarting(a Attempt) bool {
	return a.Status == http.StatusServiceUnavailable && strings.Contains(a.Text, "starting: see /ready")
}

// query queries the samples of a random pod once, and checks the result against the recorded write
// outcomes.
func (l *Load) query(ctx context.Context, rnd *rand.Rand) error {
	pod := rnd.IntN(l.plan.Pods())
	l.mu.Lock()
	to := l.newest[l.plan.Chunk(pod)]
	l.mu.Unlock()
	first := firstQueriedScrape + int(l.skippedScrapes.Load())
	if to <= first {
		return nil
	}
	from := max(first, to-recentScrapes)
	if rnd.IntN(4) == 0 {
		from = first + rnd.IntN(to-first)
	}
	part := loadverify.Part{FirstPod: pod, LastPod: pod + 1, From: from, To: to}
	var a Attempt
	for _, target := range l.targets(&l.queryFrom) {
		begin := time.Now()
		found, warnings, err := loadverify.SpotCheck(ctx, l.plan, l.outcomes,
			&loadverify.Server{URL: target + "/prometheus", HTTP: l.http}, part)
		a = Attempt{Begin: begin, Took: time.Since(begin), Target: target, OK: err == nil, Status: http.StatusOK}
		if err != nil {
			a.Status, a.Text = 0, err.Error()
			var respErr *loadverify.StatusError
			if errors.As(err, &respErr) {
				a.Status = respErr.Status
			}
			if isDialError(err) || isStarting(a) {
				continue
			}
		}
		warnings = slices.DeleteFunc(warnings, func(w string) bool { return w == l.cfg.Warning })
		// Like an error, this warning reports that too few zones are complete. A strict phase allows neither.
		if len(warnings) == 1 && strings.Contains(warnings[0], "too few zones are available") {
			a.OK, a.Status, a.Text = false, 0, warnings[0]
			break
		}
		if len(found) > 0 || len(warnings) > 0 {
			return fmt.Errorf("wrong result from %s for pod %d, scrapes %d to %d: %v %v",
				target, pod, from, to-1, found, warnings)
		}
		break
	}
	if ctx.Err() != nil && !a.OK {
		return nil
	}
	l.Queries.add(a)
	if !a.OK && a.Status != 0 && a.Status != http.StatusServiceUnavailable {
		return fmt.Errorf("query failed: %s", a)
	}
	return nil
}

// Verify reads all samples from the node at url, through both the query API and remote read, and
// compares them with the recorded write outcomes. It must not run concurrently with writes.
func (l *Load) Verify(ctx context.Context, url string) (*loadverify.Report, error) {
	server := &loadverify.Server{URL: url + "/prometheus", HTTP: l.http}
	v, err := loadverify.New(loadverify.Config{
		Methods:     []string{loadverify.Query, loadverify.RemoteRead},
		Connections: 2,
		PerQuery:    100_000,
		Margin:      time.Hour,
	}, l.plan, l.outcomes, server)
	if err != nil {
		return nil, err
	}
	return v.Run(ctx)
}

// Tally returns a one-line summary of the number of write requests per outcome.
func (l *Load) Tally() string {
	return fmt.Sprintf("%d requests acknowledged, %d unknown, %d rejected", l.outcomes.Count(loadledger.Acknowledged),
		l.outcomes.Count(loadledger.Unknown), l.outcomes.Count(loadledger.Rejected))
}

// Close closes idle HTTP connections.
func (l *Load) Close() { l.http.CloseIdleConnections() }
