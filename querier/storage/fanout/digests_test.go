package fanout

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/testseed"
)

// countByRule evaluates a rule that counts the samples of each series in the last hour.
func (w *cluster) countByRule(at time.Time) (counts map[int]int, gaps []string, _ error) {
	vector, gaps, err := w.querier.QueryRule(w.t.Context(), tenantID, nil, "count_over_time(m[1h])", at)
	counts = map[int]int{}
	for _, s := range vector {
		i, err := strconv.Atoi(s.Metric.Get("i"))
		require.NoError(w.t, err)
		counts[i] = int(s.F)
	}
	return counts, gaps, err
}

func (s samples) countLastHour(at time.Time) map[int]int {
	counts := map[int]int{}
	for k := range s.within(at.Add(-time.Hour).UnixMilli()+1, at.UnixMilli()) {
		counts[k.series]++
	}
	return counts
}

func (w *cluster) requireExactRule() {
	w.t.Helper()
	now := time.Now()
	got, gaps, err := w.countByRule(now)
	require.NoError(w.t, err)
	require.Empty(w.t, gaps)
	require.Equal(w.t, w.acked.countLastHour(now), got)
}

func (w *cluster) digestReads(outcome string) int {
	return int(testutil.ToFloat64(w.fanout.metrics.digests.WithLabelValues(outcome)))
}

// streamsByZone returns the number of Select calls that have requested series.
func (w *cluster) streamsByZone() map[string]int {
	w.mu.Lock()
	defer w.mu.Unlock()
	all := map[string]int{}
	for _, n := range w.nodes {
		if n.streams > 0 {
			all[n.m.Zone] += n.streams
		}
	}
	return all
}

// withReplicas runs a test on three zones of two ingesters, in which all replicas have the same samples.
func withReplicas(t *testing.T, test func(t *testing.T, w *cluster)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		w := newCluster(t, 1, 3, 3, 2)
		defer w.end()
		for range 4 {
			w.writeSeries(4)
		}
		test(t, w)
	})
}

func TestRulesReadSeriesOnlyFromTheirOwnZone(t *testing.T) {
	for _, zone := range []string{"zone-a", "zone-b", "zone-c"} {
		withReplicas(t, func(t *testing.T, w *cluster) {
			w.fanout.zone = zone
			// The zones divide the series differently among their ingesters.
			maps.Copy(w.member("b1").data, w.member("b0").data)
			clear(w.member("b0").data)

			for range 4 { // Some of the rules send Plan calls.
				w.requireExactRule()
				time.Sleep(planLifetime * 2 / 3)
			}
			require.Equal(t, map[string]int{zone: 4 * 2}, w.streamsByZone())
			require.Equal(t, 4, w.digestReads(digestMatch))
		})
	}
}

func TestDashboardReadsOnlyDifferingSeriesFromTheSecondZone(t *testing.T) {
	withReplicas(t, func(t *testing.T, w *cluster) {
		sentByOtherZones := func() (sum int) {
			for _, n := range w.nodes[2:] {
				sum += n.sentSeries
			}
			return sum
		}
		w.writeSeries(256)
		w.requireRecentSamples()
		require.Zero(t, sentByOtherZones())

		// The sample has a quorum, but has not reached the querier's zone.
		w.write(key{7, time.Now().UnixMilli() - 100}, 2, func(n *node) bool { return n.m.Zone == "zone-a" })
		w.requireRecentSamples()
		require.Equal(t, 1, w.digestReads(digestMismatch))
		require.Less(t, sentByOtherZones(), 256/8)
		require.Equal(t, 2*2, w.streamsByZone()["zone-a"], "the own zone is read once per query")
	})
}

func TestSelectorPausesDigestsWhileMostSeriesDiffer(t *testing.T) {
	withReplicas(t, func(t *testing.T, w *cluster) {
		at := time.Now().UnixMilli() - 100
		writeAll := func(skippedZone string) {
			for i := range 4 {
				w.write(key{i, at}, 2, func(n *node) bool { return n.m.Zone == skippedZone })
			}
		}
		evaluate := func(rules, matches, mismatches, skips int) {
			t.Helper()
			for range rules {
				w.requireExactRule()
			}
			require.Equal(t, []int{matches, mismatches, skips},
				[]int{w.digestReads(digestMatch), w.digestReads(digestMismatch), w.digestReads(digestSkipped)})
		}

		writeAll("zone-a")
		evaluate(5, 0, 2, 3)
		time.Sleep(digestPause)
		evaluate(2, 0, 3, 4)

		writeAll("")
		time.Sleep(digestPause)
		evaluate(2, 2, 3, 4)

		at--
		writeAll("zone-a")
		evaluate(1, 2, 4, 4)
		writeAll("")
		evaluate(1, 3, 4, 4) // One write in flight causes no pause.
	})
}

func TestPauseAffectsOnlyItsSelector(t *testing.T) {
	named := func(name string) []*labels.Matcher {
		return []*labels.Matcher{labels.MustNewMatcher(labels.MatchEqual, labels.MetricName, name)}
	}
	const hour = 3_600_000
	var r recentMismatches
	selector := selectorHash("a", 0, hour, named("m"))
	r.record(selector, false, digestPause)
	r.record(selector, false, digestPause)

	require.True(t, r.paused(selectorHash("a", 60_000, hour+60_000, named("m"))), "a refresh moves the range")
	require.False(t, r.paused(selectorHash("b", 0, hour, named("m"))))
	require.False(t, r.paused(selectorHash("a", 0, hour/12, named("m"))))
	require.False(t, r.paused(selectorHash("a", 0, hour, named("other"))))
	require.False(t, r.paused(selector+uint64(len(r.slots))), "the selectors share a slot")
}

// afterDigest is a Members whose ingesters call a function after they have computed a digest.
type afterDigest struct {
	*cluster
	then func(n *node)
}

func (a afterDigest) Member(m ring.Member) Member { return afterDigestNode{a.member(m.ID), a.then} }

type afterDigestNode struct {
	*node
	then func(n *node)
}

func (n afterDigestNode) SelectWithDigest(
	ctx context.Context, id string, view ingesterapi.PinnedManifest, mint, maxt int64,
	digest ingesterapi.DigestRequest, hints *storage.SelectHints, matchers ...*labels.Matcher,
) (ingesterapi.Selection, error) {
	found, err := n.node.SelectWithDigest(ctx, id, view, mint, maxt, digest, hints, matchers...)
	if digest.Only {
		n.then(n.node)
	}
	return found, err
}

func TestSecondRoundNeedsAQuorumToo(t *testing.T) {
	for _, failing := range []int{1, 2} {
		withReplicas(t, func(t *testing.T, w *cluster) {
			w.write(key{1, time.Now().UnixMilli() - 100}, 2, func(n *node) bool { return n.m.Zone == "zone-a" })
			w.fanout.members = afterDigest{w, func(n *node) {
				if failing == 1 {
					w.inject(refuses, n)
				} else {
					w.inject(refuses, w.nodes[2:]...)
				}
			}}

			if failing == 1 {
				w.requireExactRule()
				require.Equal(t, 1, w.digestReads(digestMismatch))
				return
			}
			_, _, err := w.countByRule(time.Now())
			require.ErrorAs(t, err, new(*quorumError))
		})
	}
}

// A streamed remote read cannot restart, so the Select itself must wait for a quorum.
func TestSecondRoundWithoutPlanWaitsForAQuorum(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		w.requireExact(began)
		w.write(key{7, began + 5000}, 1, func(n *node) bool { return n.m.ID == "a0" })
		interrupt := sync.OnceFunc(func() {
			w.setFault("b0", refuses)
			w.setFault("c0", refuses)
			time.AfterFunc(w.fanout.QuorumWait/2, func() { w.setFault("b0", healthy) })
		})
		w.fanout.members = afterDigest{w, func(*node) { interrupt() }}
		w.requireExactWithoutRetry(began)
		require.Equal(t, 1, w.unplannedSessions)
	})
}

func TestRulesOfAProcessWithoutZoneReadAllZonesInTurn(t *testing.T) {
	withReplicas(t, func(t *testing.T, w *cluster) {
		w.fanout.zone = ""
		for range 3 {
			w.requireExactRule()
			time.Sleep(planLifetime)
		}
		require.Equal(t, map[string]int{"zone-a": 2, "zone-b": 2, "zone-c": 2}, w.streamsByZone())
	})
}

func TestRuleNoticesEachMissingSample(t *testing.T) {
	withReplicas(t, func(t *testing.T, w *cluster) {
		rules := 0
		for _, n := range []*node{w.member("a0"), w.member("a1")} {
			for k, v := range maps.Clone(n.data) {
				delete(n.data, k)
				w.requireExactRule()
				n.data[k] = v
				rules++
			}
		}
		require.Equal(t, len(w.acked), rules)
		require.Equal(t, rules, w.digestReads(digestMismatch))
	})
}

func TestRuleNoticesZonesThatLackDifferentSamples(t *testing.T) {
	withReplicas(t, func(t *testing.T, w *cluster) {
		now := time.Now().UnixMilli()
		for i, id := range []string{"a0", "b0", "c0"} {
			delete(w.member(id).data, key{0, now - int64(i)})
		}
		w.requireExactRule()
	})
}

func TestRuleNoticesAZoneWithoutTheTenant(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newCluster(t, 1, 3, 3, 4)
		defer w.end()
		w.fanout.Shards = shardSize(3)
		w.write(key{0, time.Now().UnixMilli()}, 1, func(n *node) bool { return n.m.Zone == "zone-a" })
		w.requireExactRule()
	})
}

func TestRuleReadsOtherZonesIfItsOwnZoneFails(t *testing.T) {
	for _, f := range []fault{refuses, hangs, corrupt, breaks} {
		withReplicas(t, func(t *testing.T, w *cluster) {
			w.requireExactRule() // The next rule sends no Plan calls.
			w.inject(f, w.member("a1"))
			w.requireExactRule()
			switch f {
			case hangs: // The hedged request asks only for a digest.
				require.Equal(t, 1, w.digestReads(digestUnavailable))
			case refuses, corrupt: // The zone that replaces the own zone sends the series.
				require.Equal(t, 2, w.digestReads(digestMatch), f)
			default: // A stream that breaks after its digest makes the query restart.
			}
		})
	}
}

func TestRuleFailsWithoutASecondZone(t *testing.T) {
	withReplicas(t, func(t *testing.T, w *cluster) {
		w.requireExactRule()
		w.inject(refuses, w.member("b0"), w.member("c1"))
		_, _, err := w.countByRule(time.Now())
		require.ErrorAs(t, err, new(*quorumError))
	})
}

func TestSeriesReplaceAMissingDigest(t *testing.T) {
	for _, ids := range [][]string{{"a0"}, {"b0", "c0"}, {"a0", "a1", "b0", "b1", "c0", "c1"}} {
		withReplicas(t, func(t *testing.T, w *cluster) {
			for i := range 4 {
				w.write(key{i, time.Now().UnixMilli() - 100}, 2, func(n *node) bool { return n.m.Zone == "zone-a" })
			}
			for _, id := range ids {
				w.member(id).rolledBack = true
			}
			w.requireExactRule()
			require.Equal(t, 1, w.digestReads(digestUnavailable))
			for _, n := range w.nodes {
				require.LessOrEqual(t, n.streams, 1, "%s must not send its series twice", n.m.ID)
			}
		})
	}
}

func TestReadsThatUseNoDigests(t *testing.T) {
	for name, c := range map[string]struct {
		zones int
		hints *storage.SelectHints
	}{
		"more zones than replicas": {4, nil},
		"series list":              {3, &storage.SelectHints{Func: "series"}},
		"limit":                    {3, &storage.SelectHints{Limit: 1}},
	} {
		faketime.Test(t, func(t *testing.T) {
			w := newCluster(t, 1, 3, c.zones, 1)
			defer w.end()
			w.writeSeries(4)
			now := time.Now().UnixMilli()
			q, _, err := w.fanout.ChunkQuerier(t.Context(), tenantID, ingesterapi.PinnedManifest{}, now, now)
			require.NoError(t, err)
			defer q.Close()
			require.NoError(t, q.Select(t.Context(), true, c.hints).Err())
			require.Zero(t, w.digestReads(digestMatch)+w.digestReads(digestMismatch), name)
		})
	}
}

func TestDigestsOfASessionAreBounded(t *testing.T) {
	withReplicas(t, func(t *testing.T, w *cluster) {
		now := time.Now().UnixMilli()
		q, _, err := w.fanout.ChunkQuerier(t.Context(), tenantID, ingesterapi.PinnedManifest{}, now-60_000, now)
		require.NoError(t, err)
		defer q.Close()
		for range 2 * maxDigestSelects {
			require.True(t, q.Select(t.Context(), true, nil).Next())
		}
		require.Equal(t, maxDigestSelects, w.digestReads(digestMatch))
	})
}

// The test injects random faults, and compares each rule result with the acknowledged samples.
func TestRulesAreExactOrFail(t *testing.T) {
	matches, mismatches := 0, 0
	for seed := range testseed.Each(t, 12) {
		faketime.Test(t, func(t *testing.T) {
			replicas := 3 + 2*int(seed%3/2)
			w := newCluster(t, seed, replicas, replicas, 1+int(seed%2))
			defer w.end()
			for step := range 30 {
				w.reportsSums = step%3 > 0
				w.step()
				if step%2 == 0 {
					w.fanout.plans.add(tenantID, w.Ring().Epoch(), w.completePlan())
				}
				at := time.Now().Add(-time.Duration(w.r.IntN(300)) * time.Minute).Truncate(time.Millisecond)
				got, gaps, err := w.countByRule(at)
				if err != nil || len(gaps) > 0 {
					continue
				}
				acked, unacked := w.acked.countLastHour(at), w.unacked.countLastHour(at)
				for i := range 6 {
					desc := fmt.Sprintf("seed %d, step %d, series %d", seed, step, i)
					require.GreaterOrEqual(t, got[i], acked[i], desc)
					require.LessOrEqual(t, got[i], acked[i]+unacked[i], desc)
				}
			}
			matches += w.digestReads(digestMatch)
			mismatches += w.digestReads(digestMismatch)
		})
	}
	if testing.Short() {
		return // One seed does not reach every case.
	}
	require.Positive(t, matches)
	require.Positive(t, mismatches)
}
