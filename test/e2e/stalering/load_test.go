package stalering

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
)

const (
	writeInterval = 200 * time.Millisecond
	queryInterval = 50 * time.Millisecond
	// queryConcurrency is the number of concurrent queries per cluster.
	queryConcurrency = 4
	// maxAttempts is the number of times that an unacknowledged write is sent. After that, its
	// outcome remains unknown.
	maxAttempts = 6
	// requestTimeout is the timeout of the HTTP client.
	requestTimeout = 10 * time.Second
	// queryRange is the length of the time range of the load's queries, in milliseconds.
	queryRange = 20_000
)

// load writes to and queries the members of a cluster, and checks every query result against the
// ledger.
type load struct {
	*ledger

	begin int64
	http  *http.Client
	// firstWrong receives the description of the first wrong response.
	firstWrong chan string
	group      sync.WaitGroup
	cancel     context.CancelFunc

	mu        sync.Mutex
	writeTo   []*cluster.Node
	queryFrom []*cluster.Node
	// Query counts and the last error or warning. They are only used for the test log.
	completeResults, failedQueries, warnedResults int
	lastProblem                                   string
}

func startLoad(ctx context.Context, name string, rnd *rand.Rand) *load {
	l := &load{
		ledger: newLedger(name), begin: client.Now(), firstWrong: make(chan string, 1),
		http: &http.Client{
			Timeout: requestTimeout, Transport: &http.Transport{MaxIdleConnsPerHost: 8, DisableCompression: true},
		},
	}
	ctx, l.cancel = context.WithCancel(ctx)
	for w := range writers {
		l.group.Go(func() { l.write(ctx, w) })
	}
	for range queryConcurrency {
		workerRnd := rand.New(rand.NewPCG(rnd.Uint64(), rnd.Uint64()))
		l.group.Go(func() { l.runQueries(ctx, workerRnd) })
	}
	return l
}

// stop stops the load and waits for its goroutines.
func (l *load) stop() {
	l.cancel()
	l.group.Wait()
	l.http.CloseIdleConnections()
}

// setTargets sets the members that receive writes and the members that receive queries.
func (l *load) setTargets(writeTo, queryFrom []*cluster.Node) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writeTo, l.queryFrom = slices.Clone(writeTo), slices.Clone(queryFrom)
}

// pick returns the n-th of the current targets in round-robin order, or nil if there are no
// targets.
func (l *load) pick(targets *[]*cluster.Node, n int) *cluster.Node {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(*targets) == 0 {
		return nil
	}
	return (*targets)[n%len(*targets)]
}

func (l *load) client(n *cluster.Node) *client.Client {
	c := client.Duramen(n.URL(), "team")
	c.HTTP = l.http
	return c
}

func (l *load) reportWrong(text string) {
	select {
	case l.firstWrong <- text:
	default:
	}
}

// wait sleeps for d. It returns false if ctx is done first.
func wait(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return true
	}
}

// write sends write requests until ctx is done. Like Prometheus, it keeps using one member as long
// as that member acknowledges writes. It retries a failed write on the next member.
func (l *load) write(ctx context.Context, writer int) {
	turn := writer
	for last := int64(0); wait(ctx, writeInterval); {
		last = max(last+1, client.Now())
		raw := l.request(writer, last)
		l.record(writer, last, false)
		for range maxAttempts {
			n := l.pick(&l.writeTo, turn)
			if n == nil {
				break
			}
			a, err := l.client(n).Push(ctx, client.V1, raw)
			if err == nil && a.OK() {
				l.record(writer, last, true)
				break
			}
			if err == nil && !a.Retryable() {
				l.reportWrong(fmt.Sprintf("%s rejected samples permanently: %d %s", n.Name, a.Status, a.Body))
				break
			}
			turn++
			if !wait(ctx, writeInterval) {
				break
			}
		}
	}
}

// runQueries queries the members in round-robin order until ctx is done.
func (l *load) runQueries(ctx context.Context, rnd *rand.Rand) {
	for turn := rnd.IntN(100); wait(ctx, queryInterval); turn++ {
		n := l.pick(&l.queryFrom, turn)
		if n == nil {
			continue
		}
		at := client.Now()
		if rnd.IntN(3) == 0 {
			at = l.begin + rnd.Int64N(at-l.begin+1)
		}
		l.check(ctx, n, l.newQuery(rnd.IntN(writers), at, queryRange))
	}
}

// check sends one query to a member. It returns "" if the result is complete, and otherwise the
// reason why it is not. An incomplete result without a warning is reported as wrong. Like a load
// balancer, check does not query a member that is not ready.
func (l *load) check(ctx context.Context, n *cluster.Node, q query) string {
	if a, err := l.client(n).Get(ctx, "/ready"); err != nil || a.Status != http.StatusOK {
		return fmt.Sprintf("%s is not ready: %s %v", n.Name, a.Body, err)
	}
	c, warning := l.client(n), ""
	c.OnWarning = func(text string) { warning = text }
	result, err := c.Samples(ctx, q.selector(), q.at, q.back)
	if err != nil {
		l.count(&l.failedQueries, err.Error())
		return fmt.Sprintf("%s: %v", n.Name, err)
	}
	wrong, missing := l.compare(q, result)
	warned := strings.Contains(warning, "may be missing")
	if wrong != "" || missing != "" && !warned {
		l.reportWrong(fmt.Sprintf("%s at %s, query %s in (%d, %d]: %s%s (warnings: %q)", n.Name, n.Host.Address,
			q.selector(), q.at-q.back, q.at, wrong, missing, warning))
		return wrong + missing
	}
	if warned {
		l.count(&l.warnedResults, warning)
		return fmt.Sprintf("%s: %s", n.Name, warning)
	}
	l.count(&l.completeResults, "")
	return ""
}

func (l *load) count(counter *int, text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	*counter++
	if text != "" {
		l.lastProblem = text
	}
}

// String summarizes the writes and queries so far.
func (l *load) String() string {
	acknowledged := l.acknowledged()
	l.mu.Lock()
	defer l.mu.Unlock()
	text := fmt.Sprintf("%s: %d samples acknowledged; %d complete results, %d errors, %d results with a warning",
		l.cluster, acknowledged, l.completeResults, l.failedQueries, l.warnedResults)
	if l.lastProblem != "" {
		text += ", last problem: " + l.lastProblem[:min(len(l.lastProblem), 300)]
	}
	return text
}
