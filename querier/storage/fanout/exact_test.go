package fanout

import (
	"context"
	"errors"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/util/annotations"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/testseed"
)

var metricMatcher = labels.MustNewMatcher(labels.MatchEqual, labels.MetricName, "m")

// query reads the samples in [mint, maxt]. Like the engine, it retries if the error wraps
// tiered.ErrRetry.
func (w *cluster) query(mint, maxt int64, asChunks bool) (samples, error) {
	ctx, cancel := context.WithTimeout(tenant.WithID(context.Background(), tenantID), time.Minute)
	defer cancel()
	var err error
	for range 4 {
		var got samples
		if got, err = w.queryOnce(ctx, mint, maxt, asChunks); err == nil {
			return got, nil
		}
		if !errors.Is(err, tiered.ErrRetry) {
			break
		}
	}
	return nil, err
}

func (w *cluster) queryOnce(ctx context.Context, mint, maxt int64, asChunks bool) (samples, error) {
	got := samples{}
	add := func(lset labels.Labels, it chunkenc.Iterator) error {
		var i int
		_, err := fmt.Sscan(lset.Get("i"), &i)
		require.NoError(w.t, err)
		last := int64(-1)
		for it.Next() != chunkenc.ValNone {
			t, v := it.At()
			require.Greater(w.t, t, last)
			last, got[key{i, t}] = t, v
		}
		return it.Err()
	}
	if asChunks {
		q, err := w.querier.Queryable().ChunkQuerier(mint, maxt)
		require.NoError(w.t, err)
		defer func() { require.NoError(w.t, q.Close()) }()
		set := q.Select(ctx, true, nil, metricMatcher)
		for set.Next() {
			it := set.At().Iterator(nil)
			for it.Next() {
				require.NoError(w.t, add(set.At().Labels(), it.At().Chunk.Iterator(nil)))
			}
			if it.Err() != nil {
				return nil, it.Err()
			}
		}
		return got, errors.Join(set.Err(), gapError(set.Warnings()))
	}
	q, err := w.querier.Queryable().Querier(mint, maxt)
	require.NoError(w.t, err)
	defer func() { require.NoError(w.t, q.Close()) }()
	set := q.Select(ctx, true, nil, metricMatcher)
	var all []storage.Series
	for set.Next() {
		all = append(all, set.At())
	}
	if set.Err() != nil {
		return nil, set.Err()
	}
	for _, s := range all {
		if err := add(s.Labels(), s.Iterator(nil)); err != nil {
			return nil, err
		}
	}
	return got, gapError(set.Warnings())
}

var errGap = errors.New("the result has a warning")

// gapError returns an error that wraps errGap if the result does not claim to be complete.
func gapError(warnings annotations.Annotations) error {
	for text := range warnings {
		if incomplete.IsWarning(text) {
			return errkind.New(errkind.Unavailable, "%w: %s", errGap, text)
		}
	}
	return nil
}

// check verifies that got contains all acknowledged samples in [mint, maxt], and only samples that
// were sent.
func (w *cluster) check(got samples, mint, maxt int64, desc string) {
	w.t.Helper()
	for k, v := range w.acked.within(mint, maxt) {
		if found, ok := got[k]; !ok || found != v {
			require.Failf(w.t, "acknowledged sample is missing or wrong", "%s: %v is %v, want %v\n%s",
				desc, k, found, v, w.locate(k))
		}
	}
	for k, v := range got {
		if mint > k.t || k.t > maxt {
			require.Failf(w.t, "unexpected sample", "%s: %v is outside the time range", desc, k)
		}
		if !hasKey(w.acked, k) && (!hasKey(w.unacked, k) || w.unacked[k] != v) {
			require.Failf(w.t, "unexpected sample", "%s: %v with %v was never sent", desc, k, v)
		}
	}
}

func hasKey(s samples, k key) bool {
	_, ok := s[k]
	return ok
}

// locate describes which ingesters and blocks hold a sample, for failure messages.
func (w *cluster) locate(k key) (out string) {
	for _, n := range w.nodes {
		seen, _ := w.seen.Get(n.m.ID)
		out += fmt.Sprintf("%s %s (seen %s): holds %t, listed in %d, %+v, disk %+v, fault %d\n",
			n.m.ID, n.m.State, seen.State, hasKey(n.data, k), n.listed[k], n.held, n.disk(), n.fault)
	}
	for _, b := range w.newest.Blocks {
		if hasKey(w.blocks[b.ULID], k) {
			out += fmt.Sprintf("block of version %d; newest %d, known %d\n",
				b.AddedVersion, w.newest.Version, w.known.Version)
		}
	}
	return out
}

// The test injects random faults into the ingesters, and compares each query result with the
// acknowledged samples.
func TestQueriesAreExactOrFail(t *testing.T) {
	const seeds = 28
	var succeeded, failed, injected, empty, proven int
	for seed := range testseed.Each(t, seeds) {
		faketime.Test(t, func(t *testing.T) {
			shapes := [][3]int{{3, 3, 1}, {3, 3, 2}, {3, 3, 3}, {3, 4, 1}, {1, 1, 3}, {1, 3, 1}, {5, 5, 1}}
			shape := shapes[seed%uint64(len(shapes))]
			w := newCluster(t, seed, shape[0], shape[1], shape[2])
			defer w.end()
			defer func() { proven += w.digestReads(digestProven) }()
			for step := range 40 {
				w.reportsSums = step%5 > 0
				w.step()
				if step%2 == 0 {
					continue
				}
				now := time.Now().UnixMilli()
				mint := now - w.r.Int64N(20*time.Hour.Milliseconds())
				maxt := mint + w.r.Int64N(20*time.Hour.Milliseconds())
				desc := fmt.Sprintf("seed %d, step %d", seed, step)
				if step%8 == 5 { // Make it likely that the range ends before the cut and is in the bucket.
					mint, maxt = now-20*time.Hour.Milliseconds(), min(mint, now-13*time.Hour.Milliseconds())
					w.shipBefore(maxt + 1)
				}
				w.unplannedSessions, w.emptySessions = 0, 0
				if step%4 == 3 {
					// Pretend that all ingesters were complete a moment ago. A wrong plan may only cause a retry.
					w.fanout.plans.add(tenantID, w.Ring().Epoch(), w.completePlan())
				}
				got, err := w.query(mint, maxt, w.r.IntN(4) == 0)
				if err != nil {
					failed++
					kind := errkind.Of(err)
					require.Contains(t, []errkind.Kind{errkind.Unavailable, errkind.Corrupt, errkind.Limited}, kind,
						"%s: %s", desc, err)
					require.False(t, w.mustSucceed(mint), "%s: %s", desc, err)
					continue
				}
				succeeded++
				w.check(got, mint, maxt, desc)
				if step%4 == 3 && w.unplannedSessions > 0 {
					injected++
				}
				if w.emptySessions > 0 && len(got) > 0 {
					empty++
				}
			}
		})
	}
	if testing.Short() {
		return // One seed does not reach every case.
	}
	require.Greater(t, succeeded, seeds, "too few queries succeeded for a meaningful test: %d failed", failed)
	require.Greater(t, failed, seeds/10, "too few queries failed to exercise the error paths")
	t.Logf("%d results used an injected plan, and %d needed no Select calls", injected, empty)
	require.Positive(t, proven, "no query read only one zone")
	require.Positive(t, injected, "no query used an injected plan")
	require.Positive(t, empty, "no query returned samples without Select calls")
}

// shipBefore makes most ingesters upload their samples before t. The querier may miss the new blocks.
func (w *cluster) shipBefore(t int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.nodes {
		if w.r.IntN(10) > 0 {
			n.ship(t)
		}
	}
	if w.r.IntN(4) > 0 {
		w.known = w.newest
	}
}

// end waits for abandoned calls to finish and closes the Fanout.
func (w *cluster) end() {
	time.Sleep(time.Minute)
	require.NoError(w.t, w.fanout.Close())
}

// mustSucceed reports whether a query that starts at mint must succeed. That is the case if the
// bucket is available, no samples are lost, the querier's ring is current, and
// a quorum of zones is healthy.
func (w *cluster) mustSucceed(mint int64) bool {
	if w.bucketDown || w.rec.Lost.Overlaps(mint, math.MaxInt64) {
		return false
	}
	bad := map[string]bool{}
	for _, n := range w.nodes {
		seen, ok := w.seen.Get(n.m.ID)
		if !ok || seen.State != n.m.State || seen.Epoch != n.m.Epoch {
			return false
		}
		if n.m.State != ring.Left && n.fault != healthy && n.fault != slow {
			bad[n.m.Zone] = true
		}
	}
	for _, z := range w.seen.ReadZones() {
		if z.Gap != "" {
			bad[z.Name] = true
		}
	}
	return len(bad) <= w.seen.MaxUnavailableZones()
}

// step advances the time, writes random samples, and randomly changes the state of the ingesters
// and the bucket.
func (w *cluster) step() {
	time.Sleep(time.Duration(w.r.Int64N(int64(20 * time.Minute))))
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now().UnixMilli()
	for range w.r.IntN(60) {
		back := int64(0)
		if w.r.IntN(w.late) == 0 {
			back = 18 * time.Hour.Milliseconds()
		}
		k := key{w.r.IntN(6), now - w.r.Int64N(back+5*60_000)}
		if _, ok := w.acked[k]; ok {
			continue
		}
		lossy := w.r.IntN(4) == 0
		w.write(k, float64(k.t*10+int64(k.series)), func(*node) bool { return lossy && w.r.IntN(3) == 0 })
	}
	for _, n := range w.nodes {
		if n.gone {
			continue
		}
		switch w.r.IntN(20) {
		case 0, 1:
			n.fault = fault(w.r.IntN(int(numFaults)))
		case 2, 3, 4:
			n.fault = healthy
		case 5:
			n.ship(now - w.r.Int64N(10*time.Hour.Milliseconds()))
		case 6:
			n.deleteLocal(now - w.r.Int64N(12*time.Hour.Milliseconds()))
		case 7:
			if w.r.IntN(3) == 0 {
				n.loseDisk()
				w.gossip() // an ingester announces a lost disk before it accepts writes
			}
		case 8:
			if w.r.IntN(3) == 0 && !n.disk().Unproven && w.zonesLeft(n) >= w.seen.RF() {
				n.leave()
			}
		}
	}
	if w.rec.Pending() && w.r.IntN(3) == 0 {
		w.settle()
	}
	w.bucketDown = w.r.IntN(8) == 0
	if w.r.IntN(3) > 0 {
		w.gossip()
	}
}

// zonesLeft returns the number of zones that would remain if n left the ring.
func (w *cluster) zonesLeft(n *node) int {
	zones := map[string]bool{}
	for _, other := range w.nodes {
		if other != n && other.m.State != ring.Left {
			zones[other.m.Zone] = true
		}
	}
	return len(zones)
}
