package lifecycle

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/ledger"
)

const (
	seriesCount = 5
	// ingesterWindow is how far back the querier reads only from ingesters. Queries within this
	// window do not need the bucket.
	ingesterWindow = 11 * time.Hour
)

// testEnv is a node with its clock and bucket, and a ledger of the samples that queries must return.
type testEnv struct {
	t       testing.TB
	rnd     *rand.Rand
	clock   *clock
	store   store
	state   storeState
	hooks   *hooks
	limits  tenant.LimitsSource // A change takes effect when the node restarts.
	written ledger.Ledger[point]
	node    *node
	dir     string
	crashes int
	log     []string // Steps performed so far, printed if the test fails.

	queries, failed int // Queries run by check, and how many failed because of the bucket's state.
}

func newTestEnv(t testing.TB, seed uint64, s store) *testEnv {
	w := &testEnv{
		t: t, rnd: rand.New(rand.NewPCG(seed, 0)), clock: newClock(), hooks: &hooks{},
		store: s, dir: filepath.Join(t.TempDir(), "0"), limits: tenant.StaticLimits(tenant.DefaultValues()),
	}
	w.node = startNode(t, w.dir, w.store.bucket, w.clock, w.hooks, w.limits)
	t.Cleanup(func() {
		w.node.stop(t)
		if t.Failed() {
			for _, step := range w.log {
				t.Log(step)
			}
		}
	})
	return w
}

func (w *testEnv) logStep(format string, args ...any) {
	w.log = append(w.log, fmt.Sprintf("%s  ", w.clock.now().Format("02 15:04:05.000"))+fmt.Sprintf(format, args...))
}

func (w *testEnv) nowMs() int64 { return w.clock.now().UnixMilli() }

func (w *testEnv) setStore(s storeState) {
	w.logStep("bucket is %s", s)
	w.state = s
	w.store.set(s)
}

// isExpectedError reports whether the current state of the bucket explains err.
func (w *testEnv) isExpectedError(err error) bool {
	switch errkind.Of(err) {
	case errkind.Unavailable:
		return w.state != healthy
	case errkind.Corrupt:
		return w.state == faulty // The proxy corrupted both the read and its retry.
	default:
		return false
	}
}

// send pushes a batch. Like a remote-write client, it retries if the ingester rejects the batch
// during a head compaction.
func (w *testEnv) send(b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	for {
		r.Reset()
		err := w.node.ingester.Push(context.Background(), tenantID, b, r)
		text := fmt.Sprint(err)
		if !strings.Contains(text, "head is being truncated") && !strings.Contains(text, "in this phase of") {
			return err
		}
	}
}

// push sends samples. It records every sample that the ingester did not explicitly reject as
// acknowledged.
func (w *testEnv) push(ps []point) {
	var (
		b ingesterapi.Batch
		r ingesterapi.PushResult
	)
	for _, p := range ps {
		w.written.Send(p)
		b.Floats = append(b.Floats, ingesterapi.Float{T: p.t, V: p.value()})
		b.Series = append(b.Series, ingesterapi.Series{Labels: seriesLabels(p.series), FloatsEnd: len(b.Floats)})
	}
	if err := w.send(&b, &r); err != nil {
		if !w.isFutureError(err, ps) {
			w.t.Errorf("push: %v", err)
		}
		return
	}
	rejected := map[int]bool{}
	for _, ref := range r.Rejected {
		rejected[ref.Series] = true
	}
	acked := ps[:0:0]
	for i, p := range ps {
		if !rejected[i] {
			acked = append(acked, p)
		}
	}
	if r.Floats != len(acked) {
		w.t.Errorf("push: ingester stored %d samples, but %d were not rejected", r.Floats, len(acked))
	}
	w.written.Acknowledge(acked...)
}

// isFutureError reports whether err is the retryable rejection of a sample in ps that is far in the future.
// Such a sample is resent after the clock has been set back.
func (w *testEnv) isFutureError(err error, ps []point) bool {
	limit := w.nowMs() + tenant.MaxFutureTolerance.Milliseconds()
	return errkind.Of(err) == errkind.Unavailable && strings.Contains(err.Error(), "is far ahead of") &&
		slices.ContainsFunc(ps, func(p point) bool { return p.t > limit })
}

// pushNew sends up to ten minutes of samples that end at the current time, for a random subset of
// the series.
func (w *testEnv) pushNew() {
	var ps []point
	end, n := w.nowMs(), 1+w.rnd.IntN(40)
	for s := range seriesCount {
		if w.rnd.IntN(4) == 0 {
			continue
		}
		for i := range n {
			ps = append(ps, point{s, end - int64(n-i)*15_000 + w.rnd.Int64N(5)})
		}
	}
	w.logStep("push %d new", len(ps))
	w.push(ps)
}

// pushLate sends samples from the last three hours, most of them out of order.
func (w *testEnv) pushLate() {
	var ps []point
	for range 1 + w.rnd.IntN(30) {
		ps = append(ps, point{w.rnd.IntN(seriesCount), w.nowMs() - w.rnd.Int64N(3*time.Hour.Milliseconds())})
	}
	w.logStep("push %d late", len(ps))
	w.push(ps)
}

// pushAgain resends random acknowledged samples, like a remote-write client that did not receive
// the response.
func (w *testEnv) pushAgain() {
	var ps []point
	for range 1 + w.rnd.IntN(20) {
		if acked := w.written.Required(nil); len(acked) > 0 {
			ps = append(ps, acked[w.rnd.IntN(len(acked))])
		}
	}
	w.logStep("push %d again", len(ps))
	w.push(ps)
}

// flush compacts the entire head into blocks. If ship is true, it also waits for the upload, which
// requires an available bucket.
func (w *testEnv) flush(ship bool) {
	res, err := w.node.ingester.Flush(context.Background(), tenantID, ship)
	w.logStep("flush, ship %v: %d blocks, %v", ship, len(res.Blocks), err)
	if err != nil && errkind.Of(err) != errkind.NotFound && !w.isExpectedError(err) {
		w.t.Errorf("flush while the bucket is %s: %v", w.state, err)
	}
}

func (w *testEnv) advance(d time.Duration) {
	w.logStep("clock %+v", d)
	w.clock.move(d)
}

// deleteLocally makes the ingester delete its uploaded local blocks. That requires three things:
// the blocks exceed the local retention, they have been in the manifest for an hour, and the TSDB
// reloads its blocks. The final flush triggers the reload.
func (w *testEnv) deleteLocally() {
	w.flush(true)
	w.advance(13 * time.Hour)
	w.flush(true)
	w.advance(61 * time.Minute)
	w.push([]point{{0, w.nowMs()}})
	w.flush(false)
}

func (w *testEnv) restart() {
	w.logStep("restart")
	w.node.stop(w.t)
	w.node = startNode(w.t, w.dir, w.store.bucket, w.clock, w.hooks, w.limits)
}

// crash simulates a crash. It restarts the node from a snapshot of the data directory that was
// taken before the graceful shutdown.
func (w *testEnv) crash() {
	w.logStep("crash")
	w.crashes++
	next := filepath.Join(filepath.Dir(w.dir), strconv.Itoa(w.crashes))
	copyTree(w.t, w.dir, next)
	w.node.stop(w.t)
	require.NoError(w.t, os.RemoveAll(w.dir))
	w.dir = next
	w.node = startNode(w.t, w.dir, w.store.bucket, w.clock, w.hooks, w.limits)
}

// loseDisk restarts the node with an empty data directory and the same bucket.
func (w *testEnv) loseDisk() {
	w.logStep("lose disk")
	w.node.stop(w.t)
	require.NoError(w.t, os.RemoveAll(w.dir))
	w.node = startNode(w.t, w.dir, w.store.bucket, w.clock, w.hooks, w.limits)
}

// coverage returns the time range for which the ingester has all samples.
func (w *testEnv) coverage() ingesterapi.Coverage {
	q, coverage, err := w.node.ingester.ChunkQuerier(context.Background(), tenantID,
		ingesterapi.PinnedManifest{Cut: math.MaxInt64}, 0, 0)
	require.NoError(w.t, err)
	require.NoError(w.t, q.Close())
	return coverage
}

// check runs queries and compares their results with the ledger. It queries all time, a random
// range, and the recent range that does not need the bucket. Each range is read both as samples and
// as chunks.
func (w *testEnv) check() {
	now := w.nowMs()
	recent := max(now-ingesterWindow.Milliseconds(), w.coverage().Floor)
	for _, r := range [][2]int64{
		{math.MinInt64, math.MaxInt64},
		{recent, now},
		{now - w.rnd.Int64N(40*time.Hour.Milliseconds()), now - w.rnd.Int64N(10*time.Hour.Milliseconds())},
	} {
		if r[0] > r[1] {
			continue
		}
		for _, chunked := range []bool{false, true} {
			err := w.query(r[0], r[1], chunked)
			w.queries++
			if err != nil && r[0] < recent && w.isExpectedError(err) {
				w.failed++
				continue // The query needs the bucket and failed with the expected error.
			}
			require.NoError(w.t, err, "query [%d, %d], chunks %v, cut %d", r[0], r[1], chunked, recent)
		}
	}
}

// query runs one query and compares the result with the ledger. The result may or may not contain
// samples that are sent concurrently.
func (w *testEnv) query(mint, maxt int64, chunked bool) error {
	must := w.written.Required(func(p point) bool { return mint <= p.t && p.t <= maxt })
	got, err := w.read(mint, maxt, chunked)
	if err != nil {
		return err
	}
	return w.verify(got, must, mint, maxt)
}

func (w *testEnv) read(mint, maxt int64, chunked bool) (got map[point]uint64, err error) {
	ctx := tenant.WithID(context.Background(), tenantID)
	hints := &storage.SelectHints{Start: mint, End: maxt}
	matcher := labels.MustNewMatcher(labels.MatchEqual, labels.MetricName, "life")
	if !chunked {
		q, err := w.node.querier.Queryable().Querier(mint, maxt)
		if err != nil {
			return nil, err
		}
		defer q.Close()
		return readSeries(q.Select(ctx, true, hints, matcher))
	}
	q, err := w.node.querier.Queryable().ChunkQuerier(mint, maxt)
	if err != nil {
		return nil, err
	}
	defer q.Close()
	return readChunks(q.Select(ctx, true, hints, matcher))
}

// sampleCollector collects the samples of a query result. It returns an error for a duplicate
// series or for timestamps that do not increase.
type sampleCollector struct {
	got  map[point]uint64
	seen map[int]bool
	id   int
	last int64
	it   chunkenc.Iterator
}

func newSampleCollector() *sampleCollector {
	return &sampleCollector{got: map[point]uint64{}, seen: map[int]bool{}}
}

func (a *sampleCollector) startSeries(series labels.Labels) (err error) {
	if a.id, err = strconv.Atoi(series.Get(seriesLabel)); err != nil {
		return err
	}
	if a.seen[a.id] {
		return fmt.Errorf("series %d is returned twice", a.id)
	}
	a.seen[a.id], a.last = true, math.MinInt64
	return nil
}

func (a *sampleCollector) readSamples() error {
	for typ := a.it.Next(); typ != chunkenc.ValNone; typ = a.it.Next() {
		if typ != chunkenc.ValFloat {
			return fmt.Errorf("series %d has a sample of type %s", a.id, typ)
		}
		t, v := a.it.At()
		if t <= a.last {
			return fmt.Errorf("series %d has %d after %d", a.id, t, a.last)
		}
		a.last, a.got[point{a.id, t}] = t, math.Float64bits(v)
	}
	return a.it.Err()
}

func readSeries(set storage.SeriesSet) (map[point]uint64, error) {
	a := newSampleCollector()
	for set.Next() {
		if err := a.startSeries(set.At().Labels()); err != nil {
			return nil, err
		}
		a.it = set.At().Iterator(a.it)
		if err := a.readSamples(); err != nil {
			return nil, err
		}
	}
	return a.got, set.Err()
}

func readChunks(set storage.ChunkSeriesSet) (map[point]uint64, error) {
	a := newSampleCollector()
	for set.Next() {
		if err := a.startSeries(set.At().Labels()); err != nil {
			return nil, err
		}
		chunks := set.At().Iterator(nil)
		for chunks.Next() {
			a.it = chunks.At().Chunk.Iterator(a.it)
			if err := a.readSamples(); err != nil {
				return nil, err
			}
		}
		if err := chunks.Err(); err != nil {
			return nil, err
		}
	}
	return a.got, set.Err()
}
