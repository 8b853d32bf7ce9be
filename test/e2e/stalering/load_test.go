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
	writeEvery = 200 * time.Millisecond
	askEvery   = 50 * time.Millisecond
	// queryConcurrency is the number of concurrent queries per cluster.
	askers = 4
	// maxAttempts is the number of times that an unacknowledged write is sent. After that, its
	// outcome remains unknown.
	tries = 6
	// requestTimeout is the timeout of the HTTP client.
	patience = 10 * time.Second
	// queryRange is the length of the time range of the load's queries, in milliseconds.
	recent = 20_000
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

	mu      sync.Mutex
	writeTo []*cluster.Node
	askOf   []*cluster.Node
	// Query counts and the last error or warning. They are only used for the test log.
	answered, refused, excused int
	lastRefusal                string
}

func startLoad(ctx context.Context, name string, rnd *rand.Rand) *load {
	l := &load{
		ledger: newLedger(name), begin: client.Now(), firstWrong: make(chan string, 1),
		http: &http.Client{Timeout: patience, Transport: &http.Transport{MaxIdleConnsPerHost: 8, DisableCompression: true}},
	}
	ctx, l.cancel = context.WithCancel(ctx)
	for w := range writers {
		l.group.Go(func() { l.write(ctx, w) })
	}
	for range askers {
		own := rand.New(rand.NewPCG(rnd.Uint64(), rnd.Uint64()))
		l.group.Go(func() { l.ask(ctx, own) })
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
func (l *load) targets(writeTo, askOf []*cluster.Node) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writeTo, l.askOf = slices.Clone(writeTo), slices.Clone(askOf)
}

// pick returns the n-th of the current targets in round-robin order, or nil if there are no
// targets.
func (l *load) pick(of *[]*cluster.Node, n int) *cluster.Node {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(*of) == 0 {
		return nil
	}
	return (*of)[n%len(*of)]
}

func (l *load) client(n *cluster.Node) *client.Client {
	c := client.Duramen(n.URL(), "team")
	c.HTTP = l.http
	return c
}

func (l *load) foundWrong(text string) {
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
	for last := int64(0); wait(ctx, writeEvery); {
		last = max(last+1, client.Now())
		raw := l.request(writer, last)
		l.note(writer, last, false)
		for range tries {
			n := l.pick(&l.writeTo, turn)
			if n == nil {
				break
			}
			a, err := l.client(n).Push(ctx, client.V1, raw)
			if err == nil && a.OK() {
				l.note(writer, last, true)
				break
			}
			if err == nil && !a.Retry() {
				l.foundWrong(fmt.Sprintf("%s rejected samples permanently: %d %s", n.Name, a.Status, a.Body))
				break
			}
			turn++
			if !wait(ctx, writeEvery) {
				break
			}
		}
	}
}

// runQueries queries the members in round-robin order until ctx is done.
func (l *load) ask(ctx context.Context, rnd *rand.Rand) {
	for turn := rnd.IntN(100); wait(ctx, askEvery); turn++ {
		n := l.pick(&l.askOf, turn)
		if n == nil {
			continue
		}
		at := client.Now()
		if rnd.IntN(3) == 0 {
			at = l.begin + rnd.Int64N(at-l.begin+1)
		}
		l.check(ctx, n, l.question(rnd.IntN(writers), at, recent))
	}
}

// check sends one query to a member. It returns "" if the result is complete, and otherwise the
// reason why it is not. An incomplete result without a warning is reported as wrong. Like a load
// balancer, check does not query a member that is not ready.
func (l *load) check(ctx context.Context, n *cluster.Node, q question) string {
	if a, err := l.client(n).Get(ctx, "/ready"); err != nil || a.Status != http.StatusOK {
		return fmt.Sprintf("%s is not ready: %s %v", n.Name, a.Body, err)
	}
	c, said := l.client(n), ""
	c.Warned = func(text string) { said = text }
	answer, err := c.Samples(ctx, q.selector(), q.at, q.back)
	if err != nil {
		l.count(&l.refused, err.Error())
		return fmt.Sprintf("%s: %v", n.Name, err)
	}
	wrong, lacking := l.wrong(q, answer)
	warned := strings.Contains(said, "may be missing")
	if wrong != "" || lacking != "" && !warned {
		l.foundWrong(fmt.Sprintf("%s at %s, query %s in (%d, %d]: %s%s (warnings: %q)", n.Name, n.Host.Address,
			q.selector(), q.at-q.back, q.at, wrong, lacking, said))
		return wrong + lacking
	}
	if warned {
		l.count(&l.excused, said)
		return fmt.Sprintf("%s: %s", n.Name, said)
	}
	l.count(&l.answered, "")
	return ""
}

func (l *load) count(what *int, text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	*what++
	if text != "" {
		l.lastRefusal = text
	}
}

// String summarizes the writes and queries so far.
func (l *load) String() string {
	acknowledged := l.acknowledged()
	l.mu.Lock()
	defer l.mu.Unlock()
	text := fmt.Sprintf("%s: %d samples acknowledged; %d complete results, %d errors, %d results with a warning",
		l.cluster, acknowledged, l.answered, l.refused, l.excused)
	if l.lastRefusal != "" {
		text += ", last problem: " + l.lastRefusal[:min(len(l.lastRefusal), 300)]
	}
	return text
}
