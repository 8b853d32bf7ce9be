package stalering

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/duramendb/duramen/internal/loadtest/loadplan"
	"github.com/duramendb/duramen/internal/loadtest/seriesgen"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/ledger"
)

const (
	// writers is the number of concurrent writers per cluster. Each sends the samples of one pod, one
	// request at a time.
	writers = 4
	// queriedSeries is the number of series per pod that queries select. Selecting all series would
	// overload a small machine.
	queriedSeries = 12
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
	ledger  *ledger.Ledger
	cluster string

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

// startLoad starts the load of a cluster. Each cluster needs a different seed, so that its series differ.
func startLoad(t *testing.T, name string, seed uint64, rnd *rand.Rand) *load {
	l := &load{
		ledger: ledger.New(t, loadplan.Config{
			Seed: seed, Series: writers * seriesgen.SeriesPerPod, PerRequest: seriesgen.SeriesPerPod,
			Start: client.Now(), Interval: writeInterval, Scrapes: int(24 * time.Hour / writeInterval),
		}),
		cluster: name, begin: client.Now(), firstWrong: make(chan string, 1),
		http: &http.Client{
			Timeout: requestTimeout, Transport: &http.Transport{MaxIdleConnsPerHost: 8, DisableCompression: true},
		},
	}
	ctx, cancel := context.WithCancel(t.Context())
	l.cancel = cancel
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
	for scrape := 0; ; scrape++ {
		// Skip the scrapes that passed during retries, so that each new sample has the current time.
		scrape = max(scrape, l.ledger.ScrapeAfter(writer, client.Now()))
		if !wait(ctx, time.Until(time.UnixMilli(l.ledger.Time(writer, scrape)))) {
			return
		}
		for range maxAttempts {
			n := l.pick(&l.writeTo, turn)
			if n == nil {
				break
			}
			acknowledged, err := l.ledger.Push(ctx, l.client(n), scrape, writer)
			if err != nil {
				l.reportWrong(fmt.Sprintf("%s rejected samples permanently: %v", n.Name, err))
			}
			if acknowledged || err != nil {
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

// newQuery returns a query for the samples of one writer in (at-back, at]. It matches only the
// number of the pod, so that samples of another cluster would appear in the result.
func (l *load) newQuery(writer int, at, back int64) ledger.Query {
	names := make([]string, queriedSeries)
	for i := range names {
		names[i] = l.ledger.Generator(0).Labels(i).Get("__name__")
	}
	return ledger.Query{
		Selector: fmt.Sprintf(`{__name__=~%q,pod=~".*-0*%d"}`, strings.Join(names, "|"), writer),
		Pod:      writer, Series: queriedSeries, At: at, Range: back,
	}
}

// check sends one query to a member. It returns "" if the result is complete, and otherwise the
// reason why it is not. An incomplete result without a warning is reported as wrong. Like a load
// balancer, check does not query a member that is not ready.
func (l *load) check(ctx context.Context, n *cluster.Node, q ledger.Query) string {
	if a, err := l.client(n).Get(ctx, "/ready"); err != nil || a.Status != http.StatusOK {
		return fmt.Sprintf("%s is not ready: %s %v", n.Name, a.Body, err)
	}
	c, warning := l.client(n), ""
	c.OnWarning = func(text string) { warning = text }
	err := l.ledger.Check(ctx, c, q)
	var mismatch *ledger.MismatchError
	if err != nil && !errors.As(err, &mismatch) {
		l.count(&l.failedQueries, err.Error())
		return fmt.Sprintf("%s: %v", n.Name, err)
	}
	warned := strings.Contains(warning, "may be missing")
	if mismatch != nil && !(warned && mismatch.OnlyMissing()) {
		l.reportWrong(fmt.Sprintf("%s at %s: %v (warnings: %q)", n.Name, n.Host.Address, mismatch, warning))
		return mismatch.Error()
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
	acknowledged := l.ledger.Acknowledged()
	l.mu.Lock()
	defer l.mu.Unlock()
	text := fmt.Sprintf("%s: %d requests acknowledged; %d complete results, %d errors, %d results with a warning",
		l.cluster, acknowledged, l.completeResults, l.failedQueries, l.warnedResults)
	if l.lastProblem != "" {
		text += ", last problem: " + l.lastProblem[:min(len(l.lastProblem), 300)]
	}
	return text
}
