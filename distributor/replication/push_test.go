package replication

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
)

// holders counts the peers that hold a sample.
func (c *cluster) holders(l labels.Labels, t int64) (n int) {
	for _, p := range c.peers {
		if p.has(l.String(), t) {
			n++
		}
	}
	return n
}

func (c *cluster) requireNoMisroutedSamples() {
	for id, p := range c.peers {
		require.Empty(c.t, p.wrong, id)
	}
}

func TestPushGoesToEachZone(t *testing.T) {
	c := newCluster(t, 3, 3, "a", "b", "c")
	r := newTestReplicator(t, c, testConfig())
	var res ingesterapi.PushResult
	b := batch(0, 200, 1000)
	require.NoError(t, r.Push(t.Context(), "t", b, &res))
	require.Equal(t, 200, res.Floats)
	require.Len(t, res.Refs, 200)
	require.NotZero(t, res.TSDBEpoch)
	for i := range 200 {
		require.NotZero(t, res.Refs[i])
		require.Equal(t, 3, c.holders(series(i), 1000))
	}
	sent := 0
	for _, p := range c.peers {
		require.Positive(t, p.sent.Load())
		sent += int(p.sent.Load())
		require.Zero(t, p.byReference)
	}
	require.Equal(t, 9, sent)

	byRefs(b, &res)
	for i := range b.Floats {
		b.Floats[i].T = 2000
	}
	require.NoError(t, r.Push(t.Context(), "t", b, &res))
	require.Equal(t, 200, res.Floats)
	for i := range 200 {
		require.Equal(t, 3, c.holders(series(i), 2000))
		require.Equal(t, b.Series[i].Ref, res.Refs[i])
	}
	references := 0
	for _, p := range c.peers {
		references += p.byReference
	}
	require.Equal(t, 600, references)
	c.requireNoMisroutedSamples()
	require.NoError(t, r.Close())
	require.Zero(t, r.inflight.Load())
	require.ErrorIs(t, r.Push(t.Context(), "t", b, &res), errClosed)
}

func TestHandlesOfAnotherEpochAreStale(t *testing.T) {
	c := newCluster(t, 3, 1, "a", "b", "c")
	r := newTestReplicator(t, c, testConfig())
	var res ingesterapi.PushResult
	b := batch(0, 4, 1)
	require.NoError(t, r.Push(t.Context(), "t", b, &res))
	byRefs(b, &res)
	b.Series[2].Ref += 1 << 40 // no such slot
	b.Series[3] = ingesterapi.Series{Labels: series(3), FloatsEnd: 4}
	for i := range b.Floats {
		b.Floats[i].T = 2
	}
	require.NoError(t, r.Push(t.Context(), "t", b, &res))
	require.Equal(t, []int{2}, res.Stale)
	require.Equal(t, 3, res.Floats)
	require.Equal(t, uint64(0), res.Refs[2])
	require.Equal(t, 0, c.holders(series(2), 2))

	b.TSDBEpoch++
	require.NoError(t, r.Push(t.Context(), "t", b, &res))
	require.Equal(t, []int{0, 1, 2}, res.Stale)
	require.Equal(t, 1, res.Floats)

	tab := r.caches.Get("t", uint32(time.Now().Unix()/60))
	tab.lastEntryEpoch = ^uint32(0)
	require.NoError(t, r.Push(t.Context(), "t", batch(100, 3, 3), &res))
	require.Equal(t, 3, res.Floats)
	require.NotEqual(t, b.TSDBEpoch-1, tab.epoch)
	c.requireNoMisroutedSamples()
}

// A series whose reference is unknown to a member is reported as stale and resent with labels.
// Later pushes use the new reference.
func TestStaleReferencesOfOneMember(t *testing.T) {
	c := newCluster(t, 3, 1, "a", "b", "c")
	r := newTestReplicator(t, c, testConfig())
	var res ingesterapi.PushResult
	b := batch(0, 50, 1)
	require.NoError(t, r.Push(t.Context(), "t", b, &res))
	byRefs(b, &res)
	for round := int64(2); round < 6; round++ {
		switch round {
		case 2:
			c.peers["ing-b-0"].reopen(4711)
		case 3:
			c.peers["ing-a-0"].dropSeries(2)
		case 4:
			c.peers["ing-b-0"].reopen(4712)
			c.peers["ing-c-0"].reopen(4713)
		}
		for i := range b.Floats {
			b.Floats[i].T = round
		}
		if stale := c.store(r, b, &res); round == 4 || round == 3 {
			require.Positive(t, stale)
		}
		require.Equal(t, 50, res.Floats)
		waitIdle(t, r)
		for i := range 50 {
			require.GreaterOrEqual(t, c.holders(series(i), round), 2,
				"only the last member to respond may miss a sample")
		}
	}
	before := c.peers["ing-b-0"].byReference
	require.NoError(t, r.Push(t.Context(), "t", b, &res))
	require.EqualValues(t, 3+3, res.Restarts, "3 initial epochs and 3 reopens")
	waitIdle(t, r)
	require.Equal(t, before+50, c.peers["ing-b-0"].byReference)
	c.requireNoMisroutedSamples()
}

// waitIdle waits until no subrequest is in flight. It closes the Replicator and then reopens it.
func waitIdle(t *testing.T, r *Replicator) {
	require.NoError(t, r.Close())
	r.closed = false
}

func TestRejectedSamplesAreReported(t *testing.T) {
	c := newCluster(t, 3, 1, "a", "b", "c")
	r := newTestReplicator(t, c, testConfig())
	var res ingesterapi.PushResult
	rejectIn := func(zones ...string) {
		for _, z := range []string{"a", "b", "c"} {
			c.peers["ing-"+z+"-0"].rejects = nil
		}
		for _, z := range zones {
			c.peers["ing-"+z+"-0"].rejects = func(s string, at int64) bool { return s == series(1).String() && at == 1 }
		}
	}
	push := func() {
		b := batch(0, 3, 1)
		b.Histograms = []ingesterapi.Histogram{{T: 1, H: &histogram.Histogram{Sum: valueOf(series(2).String())}}}
		b.Series[2].HistogramsEnd = 1
		require.NoError(t, r.Push(t.Context(), "t", b, &res))
		require.Equal(t, 1, res.Histograms)
	}
	rejectIn("a")
	push()
	require.Equal(t, 3, res.Floats)
	require.Empty(t, res.Rejected)
	rejectIn("a", "c")
	push()
	require.Equal(t, 2, res.Floats)
	require.Len(t, res.Rejected, 1)
	require.Equal(t, ingesterapi.Rejection{
		Series: 1, Reason: ingesterapi.ReasonTooOld, Floats: 1, Timestamp: 1, Samples: []int32{1},
		Detail: "too old by chance; stored_replicas: 1 of 3",
	}, res.Rejected[0])
	rejectIn("a")
	down(c.peers["ing-c-0"]) // One replica rejects and one is down. The two final responses form a quorum.
	push()
	require.Len(t, res.Rejected, 1)
	require.Equal(t, "too old by chance; stored_replicas: 1 of 3", res.Rejected[0].Detail)
	rejectIn("a", "b", "c")
	push()
	require.Equal(t, "too old by chance; stored_replicas: 0 of 3", res.Rejected[0].Detail)
}

// down makes a peer fail all subrequests with a connection error.
func down(p *peer) {
	p.serve = func(_ context.Context, _ *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
		done(nil, errkind.New(errkind.Unavailable, "connection refused"))
	}
}

// hang makes a peer hold each subrequest until its deadline, and then fail it.
func hang(p *peer) {
	p.serve = func(ctx context.Context, _ *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
		go func() {
			at, _ := ctx.Deadline()
			timer := time.NewTimer(time.Until(at))
			defer timer.Stop()
			<-timer.C
			done(nil, errkind.Wrap(errkind.Unavailable, context.DeadlineExceeded))
		}()
	}
}

func TestOneDeadMemberDoesNotDelayPush(t *testing.T) {
	for name, fault := range map[string]func(*peer){"down": down, "hangs": hang} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				c := newCluster(t, 3, 1, "a", "b", "c")
				r := newTestReplicator(t, c, testConfig())
				fault(c.peers["ing-b-0"])
				var res ingesterapi.PushResult
				began := time.Now()
				require.NoError(t, r.Push(t.Context(), "t", batch(0, 10, 1), &res))
				require.Zero(t, time.Since(began))
				require.Equal(t, 10, res.Floats)
				require.EqualValues(t, 1, c.peers["ing-b-0"].sent.Load())
				require.NoError(t, r.Close())
				require.Zero(t, r.inflight.Load())
			})
		})
	}
}

func TestNoQuorumErrorListsFailedMembers(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, "a", "b", "c")
		r := newTestReplicator(t, c, testConfig())
		down(c.peers["ing-b-0"])
		hang(c.peers["ing-c-0"])
		var res ingesterapi.PushResult
		began := time.Now()
		err := r.Push(t.Context(), "t", batch(0, 10, 1), &res)
		require.Equal(t, http.StatusServiceUnavailable, errkind.Of(err).HTTPStatus())
		require.Equal(t, 2*time.Second, time.Since(began))
		require.EqualError(t, err, "no quorum for 10 of 10 samples: 1 of 3 replicas responded, 2 required; "+
			"ing-b-0 in zone b: connection refused; ing-c-0 in zone c: no response within 2s")
		require.Greater(t, c.peers["ing-b-0"].sent.Load(), int64(15), "the failed member must be retried repeatedly")
		require.Len(t, r.StaleRing(), 1, "another ingester may be ACTIVE by now")
		require.NoError(t, r.Close())

		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(errors.New("gone"))
		r.closed = false
		require.ErrorIs(t, r.Push(ctx, "t", batch(0, 10, 1), &res), context.Canceled)
		require.NoError(t, r.Close())
		require.Zero(t, r.inflight.Load())
	})
}

// Two members restart one after the other. A push that lacks a quorum in between waits briefly
// instead of failing.
func TestPushWaitsForRestartingMember(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, "a", "b", "c")
		r := newTestReplicator(t, c, testConfig())
		down(c.peers["ing-a-0"])
		b := c.peers["ing-b-0"]
		back := time.Now().Add(700 * time.Millisecond)
		b.serve = func(_ context.Context, in *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
			if time.Now().Before(back) {
				done(nil, errkind.New(errkind.Unavailable, "stopping"))
				return
			}
			done(b.push(in))
		}
		var res ingesterapi.PushResult
		began := time.Now()
		require.NoError(t, r.Push(t.Context(), "t", batch(0, 10, 1), &res))
		require.InDelta(t, 700, time.Since(began).Milliseconds(), 110)
		require.Equal(t, 10, res.Floats)
		require.NoError(t, r.Close())
	})
}

// A draining member rejects writes. Once the ring shows it as read-only, its successor in the zone
// receives the samples.
func TestNewerRingIsUsed(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 2, "a", "b", "c")
		r := newTestReplicator(t, c, testConfig())
		for _, id := range []string{"ing-a-0", "ing-b-0"} {
			p := c.peers[id]
			p.serve = func(_ context.Context, _ *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
				for i := range c.members {
					if c.members[i].ID == id {
						c.members[i].State = ring.ReadOnly
					}
				}
				c.rebuildRing()
				done(nil, errkind.New(errkind.Unavailable, "read only"))
			}
		}
		var res ingesterapi.PushResult
		b := batch(0, 100, 1)
		require.NoError(t, r.Push(t.Context(), "t", b, &res))
		require.Equal(t, 100, res.Floats)
		require.NoError(t, r.Close())
		for i := range 100 {
			require.GreaterOrEqual(t, c.holders(series(i), 1), 2)
		}
		r.closed = false
		byRefs(b, &res)
		for i := range b.Floats {
			b.Floats[i].T = 2
		}
		require.NoError(t, r.Push(t.Context(), "t", b, &res))
		require.NoError(t, r.Close())
		for i := range 100 {
			require.Equal(t, 3, c.holders(series(i), 2))
		}
		c.requireNoMisroutedSamples()
	})
}

func TestTooFewZones(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, "a")
		r := newTestReplicator(t, c, testConfig())
		var res ingesterapi.PushResult
		began := time.Now()
		err := r.Push(t.Context(), "t", batch(0, 1, 1), &res)
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
		require.ErrorContains(t, err, "found 1 [a]")
		require.Equal(t, 2*time.Second, time.Since(began))
		require.ErrorContains(t, r.Push(t.Context(), "t",
			&ingesterapi.Batch{Metadata: []ingesterapi.Metadata{{Family: "x"}}}, &res), "found 1 [a]")
		require.Zero(t, r.inflight.Load())

		// A second zone joins before the deadline.
		timer := time.AfterFunc(time.Second, func() {
			c.add("b", 0)
			c.rebuildRing()
		})
		defer timer.Stop()
		require.NoError(t, r.Push(t.Context(), "t", batch(0, 10, 2), &res))
		require.Equal(t, 10, res.Floats)
		require.Len(t, res.Refs, 10)

		// Two of three zones form a quorum, so both must respond.
		for i := range 10 {
			require.Equal(t, 2, c.holders(series(i), 2))
		}
		require.NoError(t, r.Close())
	})
}

func TestMoreZonesThanReplicas(t *testing.T) {
	c := newCluster(t, 3, 2, "a", "b", "c", "d", "e")
	r := newTestReplicator(t, c, testConfig())
	var res ingesterapi.PushResult
	b := batch(0, 300, 1)
	require.NoError(t, r.Push(t.Context(), "t", b, &res))
	for i := range 300 {
		zones := map[byte]bool{}
		for id, p := range c.peers {
			if p.has(series(i).String(), 1) {
				zones[id[4]] = true
			}
		}
		require.Len(t, zones, 3)
	}
	// After a ring change, each series is placed again when it is next written.
	c.add("f", 0)
	c.rebuildRing()
	byRefs(b, &res)
	for i := range b.Floats {
		b.Floats[i].T = 2
	}
	stale := c.store(r, b, &res)
	waitIdle(t, r)
	moved := 0
	for i := range 300 {
		require.Equal(t, 3, c.holders(series(i), 2))
		if c.peers["ing-f-0"].has(series(i).String(), 2) {
			moved++
		}
	}
	require.InDelta(t, 150, moved, 60)
	require.Equal(t, moved, stale, "only series with a new replica are resent")
	c.requireNoMisroutedSamples()
}

func TestRepeatedSeriesInOneBatch(t *testing.T) {
	c := newCluster(t, 3, 1, "a", "b", "c")
	r := newTestReplicator(t, c, testConfig())
	v := valueOf(series(7).String())
	b := &ingesterapi.Batch{
		Series: []ingesterapi.Series{
			{Labels: series(7), FloatsEnd: 2},
			{Labels: series(8), FloatsEnd: 3},
			{Labels: series(7), FloatsEnd: 4, ExemplarsEnd: 1},
			{Labels: series(7), FloatsEnd: 4, ExemplarsEnd: 2},
		},
		Floats: []ingesterapi.Float{
			{T: 1, V: v}, {T: 1, V: v}, {T: 1, V: valueOf(series(8).String())}, {T: 1, V: v},
		},
		Exemplars: []ingesterapi.Exemplar{{T: 1, V: 2}, {T: 2, V: 2}},
		Metadata:  []ingesterapi.Metadata{{Family: "x", Type: "gauge"}, {Family: "y", Type: "gauge"}},
	}
	var res ingesterapi.PushResult
	require.NoError(t, r.Push(t.Context(), "t", b, &res))
	require.Equal(t, 4, res.Floats)
	require.Equal(t, 2, res.Exemplars)
	require.NotContains(t, res.Refs, uint64(0))
	waitIdle(t, r)
	for _, p := range c.peers {
		require.Equal(t, 3, p.held[series(7).String()][1])
		require.True(t, p.metadata["x"])
		require.True(t, p.metadata["y"])
	}
}

// A push with only metadata succeeds if at least one replica responds.
func TestMetadataOnlyPush(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, "a", "b", "c")
		r := newTestReplicator(t, c, testConfig())
		b := &ingesterapi.Batch{Metadata: []ingesterapi.Metadata{{Family: "x", Type: "gauge"}}}
		var res ingesterapi.PushResult
		down(c.peers["ing-a-0"])
		down(c.peers["ing-b-0"])
		require.NoError(t, r.Push(t.Context(), "t", b, &res))
		down(c.peers["ing-c-0"])
		require.ErrorContains(t, r.Push(t.Context(), "t", b, &res), "no replica responded")
		require.NoError(t, r.Close())
	})
}

// A push has only exemplars, and all members have lost the references of its series. The stale
// result counts as a response.
func TestExemplarOnlyPushWithStaleReferences(t *testing.T) {
	c := newCluster(t, 3, 1, "a", "b", "c")
	r := newTestReplicator(t, c, testConfig())
	var res ingesterapi.PushResult
	b := batch(0, 2, 1)
	require.NoError(t, r.Push(t.Context(), "t", b, &res))
	waitIdle(t, r)
	for _, p := range c.peers {
		p.reopen(p.incarnation + 100)
	}
	byRefs(b, &res)
	b.Floats = nil
	for i := range b.Series {
		b.Exemplars = append(b.Exemplars, ingesterapi.Exemplar{T: 1, V: 1, Labels: labels.FromStrings("trace", "x")})
		b.Series[i].FloatsEnd, b.Series[i].ExemplarsEnd = 0, i+1
	}
	require.NoError(t, r.Push(t.Context(), "t", b, &res))
	require.Equal(t, []int{0, 1}, res.Stale)
	require.NoError(t, r.Close())
}

// A series with very many samples is split across subrequests, and every sample is still accounted
// for.
func TestLongSeries(t *testing.T) {
	c := newCluster(t, 3, 1, "a", "b", "c")
	r := newTestReplicator(t, c, testConfig())
	b := &ingesterapi.Batch{}
	v := valueOf(series(1).String())
	for i := range 200_000 {
		b.Floats = append(b.Floats, ingesterapi.Float{T: int64(i) << 40, V: v})
	}
	b.Series = []ingesterapi.Series{{Labels: series(1), FloatsEnd: len(b.Floats)}}
	for _, p := range c.peers {
		p.rejects = func(_ string, at int64) bool { return at == 50_001<<40 }
	}
	var res ingesterapi.PushResult
	require.NoError(t, r.Push(t.Context(), "t", b, &res))
	require.Equal(t, 199_999, res.Floats)
	require.Equal(t, []int32{50_001}, res.Rejected[0].Samples)
	require.Greater(t, c.peers["ing-a-0"].sent.Load(), int64(1))
}

// A response that does not account for every sample counts as a failure.
func TestInconsistentResponsesAreFailures(t *testing.T) {
	for name, corrupt := range map[string]func(r *ingesterapi.PushResult){
		"too few":              func(r *ingesterapi.PushResult) { r.Floats-- },
		"too many":             func(r *ingesterapi.PushResult) { r.Floats++ },
		"stale with labels":    func(r *ingesterapi.PushResult) { r.Stale, r.Floats = []int{0}, r.Floats-1 },
		"stale beyond the end": func(r *ingesterapi.PushResult) { r.Stale = []int{99} },
		"rejected sample not listed": func(r *ingesterapi.PushResult) {
			r.Floats, r.Rejected = r.Floats-1, []ingesterapi.Rejection{{Series: 1, Floats: 1}}
		},
		"rejected sample listed twice": func(r *ingesterapi.PushResult) {
			r.Floats, r.Rejected = r.Floats-2, []ingesterapi.Rejection{{Series: 1, Floats: 2, Samples: []int32{1, 1}}}
		},
		"rejected sample listed under another series": func(r *ingesterapi.PushResult) {
			r.Floats, r.Rejected = r.Floats-1, []ingesterapi.Rejection{{Series: 1, Floats: 1, Samples: []int32{2}}}
		},
		"no such series": func(r *ingesterapi.PushResult) {
			r.Floats, r.Rejected = r.Floats-1, []ingesterapi.Rejection{{Series: 9, Floats: 1, Samples: []int32{2}}}
		},
		"floats as histograms": func(r *ingesterapi.PushResult) {
			r.Floats, r.Rejected = r.Floats-1, []ingesterapi.Rejection{{Series: 1, Histograms: 1, Samples: []int32{1}}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				c := newCluster(t, 3, 1, "a", "b", "c")
				r := newTestReplicator(t, c, testConfig())
				for _, id := range []string{"ing-a-0", "ing-b-0"} {
					p := c.peers[id]
					p.serve = func(
						_ context.Context, in *ingesterapi.Batch, done func(*ingesterapi.PushResult, error),
					) {
						res, err := p.push(in)
						corrupt(res)
						done(res, err)
					}
				}
				var res ingesterapi.PushResult
				require.Equal(t, errkind.Unavailable, errkind.Of(r.Push(t.Context(), "t", batch(0, 3, 1), &res)))
				require.NoError(t, r.Close())
				require.Zero(t, r.inflight.Load())
			})
		})
	}
}

// A subrequest that fails with a permanent error is not retried.
func TestPermanentErrorsAreNotRetried(t *testing.T) {
	for _, kind := range []errkind.Kind{errkind.TooLarge, errkind.Gone} {
		faketime.Test(t, func(t *testing.T) {
			c := newCluster(t, 3, 1, "a", "b", "c")
			r := newTestReplicator(t, c, testConfig())
			for _, p := range c.peers {
				p.serve = func(_ context.Context, _ *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
					done(nil, errkind.New(kind, "permanent failure"))
				}
			}
			var res ingesterapi.PushResult
			began := time.Now()
			err := r.Push(t.Context(), "t", batch(0, 10, 1), &res)
			require.Equal(t, kind, errkind.Of(err), err)
			require.Zero(t, time.Since(began))
			require.NoError(t, r.Close())
			require.Zero(t, r.inflight.Load())
		})
	}
}
