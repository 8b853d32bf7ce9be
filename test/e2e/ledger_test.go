package e2e

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/loadtest/seriesgen"
	"github.com/duramendb/duramen/test/e2e/client"
)

// outcome is the result of a write request as the client observed it. It determines whether queries
// must, may or must not return the request's samples.
type outcome uint8

const (
	neverSent outcome = iota
	// unknown means that the request got no response or a retryable error. Its samples may or may
	// not be stored.
	unknown
	// acknowledged means that the request succeeded. Its samples must be stored exactly once.
	acknowledged
)

// ledger generates write requests and records the outcome of each, so that query results can be
// verified. A request contains one scrape of one chunk. Here a chunk is a group of simulated pods,
// not a TSDB chunk.
type ledger struct {
	gen       *seriesgen.Generator
	scrapes   int
	chunkPods int // Number of pods per request.

	mu       sync.Mutex
	outcomes [][]outcome // Indexed by scrape, then by chunk.
}

func newLedger(t *testing.T, cfg seriesgen.Config, scrapes, chunkPods int) *ledger {
	t.Helper()
	gen, err := seriesgen.New(cfg)
	require.NoError(t, err)
	l := &ledger{gen: gen, scrapes: scrapes, chunkPods: chunkPods, outcomes: make([][]outcome, scrapes)}
	for i := range l.outcomes {
		l.outcomes[i] = make([]outcome, l.chunks())
	}
	return l
}

func (l *ledger) pods() int { return l.gen.Series() / seriesgen.SeriesPerPod }

func (l *ledger) chunks() int { return (l.pods() + l.chunkPods - 1) / l.chunkPods }

func (l *ledger) set(scrape, chunk int, f outcome) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.outcomes[scrape][chunk] = f
}

// podOutcomes returns the outcomes of all scrapes of a pod, indexed by scrape.
func (l *ledger) podOutcomes(pod int) []outcome {
	l.mu.Lock()
	defer l.mu.Unlock()
	outcomes := make([]outcome, l.scrapes)
	for s := range outcomes {
		outcomes[s] = l.outcomes[s][pod/l.chunkPods]
	}
	return outcomes
}

// count returns the number of requests that have outcome f.
func (l *ledger) count(f outcome) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := 0
	for _, chunks := range l.outcomes {
		for _, got := range chunks {
			if got == f {
				n++
			}
		}
	}
	return n
}

// encodeRequest returns the write request for one scrape of a chunk. It alternates between remote
// write 1.0 and 2.0.
func (l *ledger) encodeRequest(scrape, chunk int) (client.Version, []byte) {
	from := chunk * l.chunkPods * seriesgen.SeriesPerPod
	to := min(from+l.chunkPods*seriesgen.SeriesPerPod, l.gen.Series())
	if (scrape+chunk)%2 == 0 {
		return client.V1, l.gen.AppendRequest1(nil, scrape, from, to)
	}
	return client.V2, l.gen.AppendRequest2(nil, scrape, from, to)
}

// pushOnce sends one write request, records its outcome, and reports whether it was acknowledged. A
// non-retryable rejection is returned as an error, because the ledger only sends valid samples.
func (l *ledger) pushOnce(ctx context.Context, c *client.Client, scrape, chunk int) (bool, error) {
	l.set(scrape, chunk, unknown)
	version, raw := l.encodeRequest(scrape, chunk)
	a, err := c.Push(ctx, version, raw)
	switch {
	case err != nil:
		return false, nil //nolint:nilerr // A transport error is an unknown outcome, not a test failure.
	case a.OK():
		l.set(scrape, chunk, acknowledged)
		return true, nil
	case a.Retryable():
		return false, nil
	default:
		return false, fmt.Errorf("scrape %d, chunk %d: unexpected status %d: %s", scrape, chunk, a.Status, a.Body)
	}
}

// retryInterval is the delay before an unacknowledged request is retried.
const retryInterval = 30 * time.Millisecond

// sendAll sends all scrapes, spread evenly over the given duration, or as fast as possible if it is
// zero. The chunks of one scrape are sent concurrently. A failed request is dropped with
// probability 1/8 and retried otherwise. One in 20 acknowledged requests is queried immediately to
// check that its samples are visible.
func (l *ledger) sendAll(ctx context.Context, c *client.Client, rnd *rand.Rand, over time.Duration) error {
	begin := time.Now()
	for scrape := range l.scrapes {
		if err := service.Wait(ctx,
			time.Until(begin.Add(over*time.Duration(scrape)/time.Duration(l.scrapes)))); err != nil {
			return err
		}
		var group errgroup.Group
		for chunk := range l.chunks() {
			seed := rnd.Uint64()
			group.Go(func() error {
				chunkRnd := rand.New(rand.NewPCG(seed, 1))
				return l.send(ctx, c, chunkRnd, scrape, chunk)
			})
		}
		if err := group.Wait(); err != nil {
			return err
		}
	}
	return nil
}

func (l *ledger) send(ctx context.Context, c *client.Client, rnd *rand.Rand, scrape, chunk int) error {
	for {
		ok, err := l.pushOnce(ctx, c, scrape, chunk)
		if err != nil {
			return err
		}
		if ok {
			break
		}
		if rnd.IntN(8) == 0 {
			return nil
		}
		if err := service.Wait(ctx, retryInterval); err != nil {
			return err
		}
	}
	if rnd.IntN(20) == 0 {
		pod := chunk*l.chunkPods + rnd.IntN(min(l.chunkPods, l.pods()-chunk*l.chunkPods))
		return l.checkVisible(ctx, c, pod, scrape)
	}
	return nil
}

// checkVisible queries the most recent scrapes of a pod, up to a scrape that was just acknowledged.
// It returns an error if the result contradicts the ledger. A failed query is not an error, because
// the node may be down.
func (l *ledger) checkVisible(ctx context.Context, c *client.Client, pod, scrape int) error {
	from := max(0, scrape-20)
	outcomes := l.podOutcomes(pod) // Read before the query, which may miss samples acknowledged later.
	err := l.checkPod(ctx, c, pod, from, scrape, outcomes)
	if _, wrong := err.(*mismatchError); wrong { //nolint:errorlint // checkPod never wraps this error.
		return fmt.Errorf("right after the acknowledgement of scrape %d: %w", scrape, err)
	}
	return nil
}

// mismatchError reports a query result that contradicts the ledger.
type mismatchError struct{ text string }

func (e *mismatchError) Error() string { return e.text }

func mismatchf(format string, args ...any) error { return &mismatchError{fmt.Sprintf(format, args...)} }

// checkPod queries the scrapes [from, to] of a pod and compares the result with the given outcomes.
// It returns a *mismatchError if the result is wrong, and the query's error if the query fails.
func (l *ledger) checkPod(ctx context.Context, c *client.Client, pod, from, to int, outcomes []outcome) error {
	first := pod * seriesgen.SeriesPerPod
	mint, maxt := l.gen.Time(first, from), l.gen.Time(first, to)
	got, err := c.Samples(ctx, fmt.Sprintf(`{pod=%q}`, l.gen.Pod(first)), maxt, maxt-mint+1)
	if err != nil {
		return err
	}
	byLabels := map[string]client.Series{}
	for _, s := range got {
		key := labels.FromMap(s.Metric).String()
		if _, twice := byLabels[key]; twice {
			return mismatchf("result contains series %s twice", key)
		}
		byLabels[key] = s
	}
	for i := range seriesgen.SeriesPerPod {
		key := l.gen.Labels(first + i).String()
		if err := l.checkSeries(first+i, from, to, outcomes, byLabels[key]); err != nil {
			return err
		}
		delete(byLabels, key)
	}
	for key := range byLabels {
		return mismatchf("result contains series %s, which was never sent", key)
	}
	return nil
}

func (l *ledger) checkSeries(series, from, to int, outcomes []outcome, got client.Series) error {
	points := map[int64]client.Point{}
	for _, list := range [][]client.Point{got.Values, got.Histograms} {
		for _, p := range list {
			if _, twice := points[p.T]; twice {
				return mismatchf("%s has two samples at %d", l.gen.Labels(series), p.T)
			}
			points[p.T] = p
		}
	}
	for scrape := from; scrape <= to; scrape++ {
		want := l.gen.Expected(series, scrape)
		p, found := points[want.T]
		delete(points, want.T)
		switch {
		case want.Stale():
			if found {
				return mismatchf("%s returns a stale marker at %d", l.gen.Labels(series), want.T)
			}
		case !found && outcomes[scrape] == acknowledged:
			return mismatchf("%s lacks the acknowledged sample at %d (scrape %d)", l.gen.Labels(series), want.T, scrape)
		case found && outcomes[scrape] == neverSent:
			// The outcomes may predate the query result. A caller that relies on this check must
			// pass final outcomes.
			return mismatchf("%s has a sample at %d (scrape %d) that was never sent",
				l.gen.Labels(series), want.T, scrape)
		case found:
			if err := compareSample(want, p); err != nil {
				return mismatchf("%s at %d (scrape %d): %v", l.gen.Labels(series), want.T, scrape, err)
			}
		}
	}
	for t := range points {
		return mismatchf("%s has a sample at %d, which is not a scrape time", l.gen.Labels(series), t)
	}
	return nil
}

// compareSample returns an error if a point returned by the query API differs from the generated
// sample.
func compareSample(want seriesgen.Sample, got client.Point) error {
	fh := want.FH
	if want.H != nil {
		fh = want.H.ToFloat(nil)
	}
	if fh == nil {
		if got.H != nil || got.V != want.V && !(math.IsNaN(got.V) && math.IsNaN(want.V)) {
			return fmt.Errorf("got %v, want %v", got, want.V)
		}
		return nil
	}
	if got.H == nil || float64(got.H.Count) != fh.Count || float64(got.H.Sum) != fh.Sum {
		return fmt.Errorf("got %+v, want %s", got.H, fh)
	}
	rest := got.H.Buckets
	for it := fh.AllBucketIterator(); it.Next(); {
		b := it.At()
		if b.Count == 0 {
			continue
		}
		if len(rest) == 0 || float64(rest[0].Lower) != b.Lower || float64(rest[0].Upper) != b.Upper ||
			float64(rest[0].Count) != b.Count {
			return fmt.Errorf("got %+v, want bucket %s", got.H, b)
		}
		rest = rest[1:]
	}
	if len(rest) > 0 {
		return fmt.Errorf("unexpected buckets: %+v", rest)
	}
	return nil
}

// verify checks all samples of a subset of pods against the ledger. It checks every pod if every is
// 1, every second pod if every is 2, and so on. No writes may be in flight.
func (l *ledger) verify(t *testing.T, c *client.Client, every int) {
	t.Helper()
	begin := time.Now()
	for pod := 0; pod < l.pods(); pod += every {
		require.NoError(t, l.checkPod(t.Context(), c, pod, 0, l.scrapes-1, l.podOutcomes(pod)), "pod %d", pod)
	}
	t.Logf("%d requests acknowledged, %d unknown, %d never sent; %d samples checked in %s", l.count(acknowledged),
		l.count(unknown), l.count(neverSent), l.gen.Series()/every*l.scrapes, time.Since(begin).Round(time.Millisecond))
}

// flush makes the node upload all of the tenant's samples to the bucket, and waits for the upload.
// It reports whether the flush succeeded.
func flush(ctx context.Context, c *client.Client) bool {
	a, err := c.Post(ctx, "/ingester/flush?wait=true&tenant="+c.Tenant)
	return err == nil && a.Status == http.StatusOK
}
