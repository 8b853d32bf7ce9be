package compactor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/countbucket"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultbucket"
)

// midnight returns the start of the previous UTC day.
func midnight() time.Time { return time.Now().UTC().Truncate(24 * time.Hour).Add(-24 * time.Hour) }

// TestReplicasAreCompactedIntoRangesAndDays simulates three ingesters for two days.
func TestReplicasAreCompactedIntoRangesAndDays(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		w.start()
		begin := midnight().Add(24 * time.Hour)
		for slot := begin; slot.Before(begin.Add(48 * time.Hour)); slot = slot.Add(2 * time.Hour) {
			time.Sleep(time.Until(slot.Add(2*time.Hour + time.Minute)))
			w.addAtOnce("acme", 3, slot, slot.Add(2*time.Hour))
			time.Sleep(time.Minute)
			for _, b := range w.manifest("acme").Blocks {
				require.Greater(t, b.Level, 1, "a manifest change by this process triggers a scan immediately")
			}
		}
		time.Sleep(12 * time.Hour)
		m := w.manifest("acme")
		day := begin.UnixMilli() / slotMillis
		require.Equal(t, [][2]int64{{day, day + 12}, {day + 12, day + 24}}, spans(m))
		require.Len(t, m.Blocks[0].Sources, 36)
		s := w.status("acme")
		require.Zero(t, s.OldestUncompactedRangeAge)
		require.Zero(t, s.UncompactedRanges)
		require.Empty(t, s.LastError)
		require.Len(t, w.merger.done(), 24+2, "each sample is written twice")
	})
}

// TestFailingRangeDoesNotBlockOtherRanges checks that the other ranges are compacted in the same
// cycle, however the job for one range fails.
func TestFailingRangeDoesNotBlockOtherRanges(t *testing.T) {
	for name, tc := range map[string]struct {
		fault   func(job merge.Job) error
		outcome outcome
		tries   int // maximum number of attempts within after
		after   time.Duration
		skip    string
	}{
		"the bucket fails": {
			func(merge.Job) error {
				return errkind.New(errkind.Unavailable, "no route to host")
			}, outcomeUnavailable, 30, time.Hour, "",
		},
		"too large": {
			func(merge.Job) error {
				return &merge.TooLarge{Subject: "symbols", Bytes: 2, Max: 1}
			}, outcomeTooLarge, 1, time.Hour, "failed",
		},
		"samples are lost": {
			func(merge.Job) error {
				return &merge.OutputMismatch{Reasons: []string{"one sample"}}
			}, outcomeFault, 3, 130 * time.Minute, "failed",
		},
		"a panic": {
			func(merge.Job) error { panic("index out of range") }, outcomeFault, 3, 130 * time.Minute, "failed",
		},
		"an unknown error": {
			func(merge.Job) error { return errors.New("unexpected") }, outcomeFault, 3, 130 * time.Minute, "failed",
		},
		"a corrupt input": {
			func(job merge.Job) error {
				return &merge.CorruptInput{ULID: job.Inputs[0].ULID, File: "index", Err: errors.New("checksum")}
			}, outcomeCorrupt, 1, 30 * time.Minute, "excluded",
		},
		"unconfirmed corruption": {
			func(job merge.Job) error {
				return &merge.CorruptInput{
					ULID: job.Inputs[0].ULID, File: "index", Err: errors.New("checksum"), Unconfirmed: true,
				}
			}, outcomeUnavailable, maxUnconfirmed, 30 * time.Minute, "excluded",
		},
		"a missing input": {
			func(job merge.Job) error {
				return &merge.CorruptInput{ULID: job.Inputs[0].ULID, Err: errors.New("gone")}
			}, outcomeCorrupt, 1, 30 * time.Minute, "excluded",
		},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				w := newFixture(t, bucket.NewInMemory())
				bad := midnight().Add(6 * time.Hour).UnixMilli()
				tries := 0
				w.merger.setFault(func(_ context.Context, _ string, job merge.Job) error {
					if job.Inputs[0].MinTime != bad || len(job.Inputs) != 3 {
						return nil
					}
					tries++
					return tc.fault(job)
				})
				w.add("acme", 3, midnight(), midnight().Add(24*time.Hour))
				w.start()
				time.Sleep(time.Minute)
				whole := 0
				for _, b := range w.manifest("acme").Blocks {
					if b.Level > 1 {
						whole++
					}
				}
				require.GreaterOrEqual(t, whole, 11)
				require.Positive(t, testutil.ToFloat64(w.metrics.jobs.WithLabelValues("range", string(tc.outcome))))
				time.Sleep(tc.after)
				s := w.status("acme")
				if tc.skip != "" {
					require.NotEmpty(t, s.Skips)
					require.Equal(t, tc.skip, string(s.Skips[0].Reason))
					require.True(t, s.Skips[0].Blocking)
				}
				require.Positive(t, w.lag(), "the alert fires")
				require.LessOrEqual(t, tries, tc.tries)
				require.Positive(t, tries)
			})
		})
	}
}

// TestTransientFailuresAreRetried checks that a range is compacted within about ten minutes after a
// bucket outage ends.
func TestTransientFailuresAreRetried(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		w.merger.setFault(func(context.Context, string, merge.Job) error {
			return errkind.New(errkind.Unavailable, "unavailable")
		})
		w.add("acme", 3, midnight(), midnight().Add(2*time.Hour))
		w.start()
		time.Sleep(2 * time.Hour)
		n := len(w.merger.done())
		require.Greater(t, n, 12, "every ten minutes at least")
		require.Less(t, n, 30)
		require.InDelta(t, 2*time.Hour, w.lag(), float64(time.Minute))
		w.merger.setFault(nil)
		time.Sleep(11 * time.Minute)
		require.Len(t, w.manifest("acme").Blocks, 1)
		require.Zero(t, w.lag())
		require.Empty(t, w.status("acme").LastError)
	})
}

// TestStalledJobIsCanceled checks that a job without progress is canceled, so that other tenants
// get the pool's only worker.
func TestStalledJobIsCanceled(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		w.merger.setFault(func(ctx context.Context, tenantID string, _ merge.Job) error {
			if tenantID == "poisoned" {
				<-ctx.Done()
				return ctx.Err()
			}
			return nil
		})
		w.add("poisoned", 3, midnight(), midnight().Add(24*time.Hour))
		w.add("acme", 3, midnight(), midnight().Add(8*time.Hour))
		w.start()
		time.Sleep(4*stallTime + 30*time.Minute)
		require.Len(t, w.manifest("acme").Blocks, 4)
		require.Contains(t, w.status("poisoned").LastError, "no progress")
		require.Len(t, w.manifest("poisoned").Blocks, 36)
	})
}

// TestFormerOwnerDoesNotUpdateManifest checks that a process that loses a tenant during a job does
// not commit the output.
func TestFormerOwnerDoesNotUpdateManifest(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		w.merger.setFault(func(context.Context, string, merge.Job) error {
			w.fakeCluster.move("acme", true)
			return nil
		})
		w.add("acme", 3, midnight(), midnight().Add(2*time.Hour))
		w.start()
		time.Sleep(time.Hour)
		require.Len(t, w.merger.done(), 1)
		require.Len(t, w.manifest("acme").Blocks, 3, "the output is left to the orphan cleanup")
		_, known := w.TenantStatus("acme")
		require.False(t, known)
		w.merger.setFault(nil)
		w.fakeCluster.move("acme", false)
		time.Sleep(20 * time.Minute)
		require.Len(t, w.manifest("acme").Blocks, 1, "the tenant is compacted once it is owned again")
	})
}

// TestTwoOwnersAtOnce checks that exactly one output per range enters the manifest if two
// compactors merge the same ranges.
func TestTwoOwnersAtOnce(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bkt := bucket.NewInMemory()
		a, b := newFixture(t, bkt), newFixture(t, bkt)
		var arrived atomicBarrier
		for _, w := range []*fixture{a, b} {
			w.merger.setFault(func(context.Context, string, merge.Job) error { arrived.wait(time.Minute); return nil })
		}
		a.add("acme", 3, midnight(), midnight().Add(22*time.Hour))
		a.start()
		b.start()
		time.Sleep(2 * time.Hour)
		m := a.manifest("acme")
		require.Len(t, m.Blocks, 11)
		sources := map[string]bool{}
		for _, blk := range m.Blocks {
			for _, s := range blk.Sources {
				require.False(t, sources[s.String()], "in two blocks")
				sources[s.String()] = true
			}
		}
		require.Len(t, sources, 33)
		conflicts := testutil.ToFloat64(a.metrics.jobs.WithLabelValues("range", string(outcomeConflict))) +
			testutil.ToFloat64(b.metrics.jobs.WithLabelValues("range", string(outcomeConflict)))
		require.Positive(t, conflicts, "the compactors must have conflicted")
	})
}

// TestOneConflictIsNoError checks that the removal of an input during a job is not reported as an
// error.
func TestOneConflictIsNoError(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		w.add("acme", 2, midnight(), midnight().Add(2*time.Hour))
		w.merger.setFault(func(ctx context.Context, _ string, job merge.Job) error {
			_, err := w.owner.Swap(ctx, "acme", manifest.Change{Drop: []ulid.ULID{job.Inputs[0].ULID}})
			return err
		})
		w.start()
		time.Sleep(time.Hour)
		require.EqualValues(t, 1, testutil.ToFloat64(w.metrics.jobs.WithLabelValues("range", string(outcomeConflict))))
		require.Len(t, w.manifest("acme").Blocks, 1)
		require.Empty(t, w.status("acme").LastError)
	})
}

// atomicBarrier delays callers, so that concurrent jobs overlap.
type atomicBarrier struct{}

func (atomicBarrier) wait(d time.Duration) { time.Sleep(d) }

// TestFailedManifestWriteIsRetried checks that the output enters the manifest if the write fails
// before or after it takes effect.
func TestFailedManifestWriteIsRetried(t *testing.T) {
	for _, fault := range []faultbucket.Fault{faultbucket.After, faultbucket.Before} {
		t.Run(fault.String(), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
				w := newFixture(t, bkt)
				w.add("acme", 3, midnight(), midnight().Add(2*time.Hour))
				failures := 3
				bkt.SetPlan(func(op faultbucket.Op) faultbucket.Fault {
					if op.Method == "PutIfAbsent" && failures > 0 {
						failures--
						return fault
					}
					return faultbucket.None
				})
				w.start()
				time.Sleep(2 * time.Minute)
				require.Len(t, w.manifest("acme").Blocks, 1)
				require.Len(t, w.merger.done(), 1)
				require.EqualValues(t, 1,
					testutil.ToFloat64(w.metrics.jobs.WithLabelValues("range", string(outcomeDone))))
			})
		})
	}
}

// TestIdleTenantsCostNothing counts the bucket requests for ten idle tenants over one day.
func TestIdleTenantsCostNothing(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bkt := countbucket.New(bucket.NewInMemory())
		w := newFixture(t, bkt)
		const tenants = 10
		for i := range tenants {
			w.add("tenant-"+string(rune('a'+i)), 1, midnight(), midnight().Add(2*time.Hour))
		}
		w.start()
		time.Sleep(26 * time.Hour)
		bkt.Reset()
		time.Sleep(24 * time.Hour)
		ops := len(bkt.Ops())
		t.Logf("%d operations a day for %d tenants", ops, tenants)
		require.Less(t, ops, tenants*20+180)
	})
}

// An alert about the compaction of a new tenant must be sent within 15 minutes, which leaves no time for jitter.
func TestTenantOfAnotherProcessIsDiscoveredInTime(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bkt := bucket.NewInMemory()
		w, other := newFixture(t, bkt), newFixture(t, bkt)
		w.start()
		for i := range 30 {
			synctest.Wait() // The compactor has just listed the bucket.
			id := fmt.Sprint("tenant-", i)
			other.add(id, 1, midnight(), midnight().Add(2*time.Hour))
			time.Sleep(10 * time.Minute)
			synctest.Wait()
			w.status(id)
		}
	})
}

func TestRunDuringScanSkipsDelays(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		w.add("acme", 3, midnight(), midnight().Add(24*time.Hour))
		dontWait := make(chan bool)
		w.scanner.plan = func(_ *manifest.Manifest, _ time.Time, l plan.Limits) *plan.Plan {
			dontWait <- l.DontWait
			return &plan.Plan{}
		}
		go w.scanner.scan(t.Context(), w.tenants.track("acme"))
		synctest.Wait()
		done := make(chan error, 1)
		go func() {
			_, err := w.Run(t.Context(), "acme", true)
			done <- err
		}()
		synctest.Wait()

		require.False(t, <-dontWait)
		require.True(t, <-dontWait, "the earlier scan must not end the request")
		require.NoError(t, <-done)

		go w.scanner.scan(t.Context(), w.tenants.track("acme"))
		require.False(t, <-dontWait, "the request ends when no jobs remain")
	})
}

func TestRunEndpoint(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		w.cfg.Interval = 0 // Compact only on request.
		w.start()
		post := func(query string) (int, string) {
			rec := httptest.NewRecorder()
			w.ServeRun(rec, httptest.NewRequest(http.MethodPost, "/compactor/run?"+query, nil))
			body, _ := io.ReadAll(rec.Body)
			return rec.Code, string(body)
		}
		w.add("acme", 3, midnight(), midnight().Add(24*time.Hour))
		time.Sleep(time.Hour)
		require.Empty(t, w.merger.done(), "no run was requested")

		code, body := post("tenant=nobody")
		require.Equal(t, http.StatusNotFound, code, body)
		code, body = post("")
		require.Equal(t, http.StatusBadRequest, code, body)
		w.fakeCluster.move("acme", true)
		code, body = post("tenant=acme")
		require.Equal(t, http.StatusMisdirectedRequest, code, body)
		require.Contains(t, body, "compactor-2 at 10.0.0.2:9009")
		w.fakeCluster.move("acme", false)

		w.merger.setFault(func(context.Context, string, merge.Job) error { return &merge.TooLarge{Subject: "index"} })
		code, body = post("tenant=acme&wait=true")
		require.Equal(t, http.StatusOK, code, body)
		require.Contains(t, body, "output is too large")
		tried := len(w.merger.done())
		w.merger.setFault(nil)
		code, body = post("tenant=acme&wait=true")
		require.Equal(t, http.StatusOK, code, body)
		require.Contains(t, body, `"blocks":12,`)
		require.Len(t, w.merger.done(), tried+12, "a requested run retries excluded jobs")

		rec := httptest.NewRecorder()
		w.ServeStatus(rec, httptest.NewRequest(http.MethodGet, "/compactor?tenant=acme", nil))
		require.Contains(t, rec.Body.String(), `{"tenants":[{"tenant":"acme","version":`)
	})
}

// TestLateDataDelaysCompaction checks that the compactor waits until late data stops arriving or an
// operator requests a run.
func TestLateDataDelaysCompaction(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		w.start()
		old := midnight().Add(-10 * 24 * time.Hour)
		for slot := range 12 {
			at := old.Add(time.Duration(slot) * 2 * time.Hour)
			w.addAtOnce("acme", 3, at, at.Add(2*time.Hour))
			w.addAtOnce("hasty", 3, at, at.Add(2*time.Hour))
			time.Sleep(10 * time.Minute)
		}
		require.Len(t, w.merger.done(), 2, "only the first blocks of each tenant are compacted")
		require.Zero(t, w.lag())
		_, err := w.Run(t.Context(), "hasty", true)
		require.NoError(t, err)
		require.Len(t, w.manifest("hasty").Blocks, 1)
		require.Len(t, w.manifest("acme").Blocks, 1+33)
		w.addAtOnce("hasty", 3, old, old.Add(2*time.Hour))
		time.Sleep(30 * time.Minute)
		require.Len(t, w.manifest("hasty").Blocks, 4, "a requested run does not disable waiting permanently")
		time.Sleep(100 * time.Minute)
		require.Len(t, w.manifest("acme").Blocks, 1)
		require.Len(t, w.manifest("hasty").Blocks, 1)
		require.Len(t, w.merger.done(), 2+3)
	})
}

// TestUnreadableManifestAffectsOneTenant checks that the tenant reports an error and a lag while
// other tenants are compacted.
func TestUnreadableManifestAffectsOneTenant(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bkt := bucket.NewInMemory()
		w := newFixture(t, bkt)
		w.add("acme", 3, midnight(), midnight().Add(2*time.Hour))
		require.NoError(t, bkt.Put(t.Context(), manifest.Key("broken", 1), strings.NewReader("junk"), 4))
		w.start()
		time.Sleep(time.Hour)
		require.Len(t, w.manifest("acme").Blocks, 1)
		require.NotEmpty(t, w.status("broken").LastError)
		require.InDelta(t, time.Hour.Seconds(), w.lag().Seconds(), 60)
	})
}

// TestStallTimeout checks that the index phase, which reports no progress, has the longer timeout.
func TestStallTimeout(t *testing.T) {
	require.Equal(t, stallTime, stallTimeout(merge.Snapshot{Phase: "verify"}))
	require.Equal(t, indexStallTime, stallTimeout(merge.Snapshot{Phase: merge.PhaseIndex}))
}

// TestScanPanicAffectsOneTenant checks that a panic in the planner stops neither the process nor
// other tenants.
func TestScanPanicAffectsOneTenant(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		planned := w.scanner.plan
		w.scanner.plan = func(m *manifest.Manifest, now time.Time, l plan.Limits) *plan.Plan {
			if m.Tenant == "bad" {
				panic("index out of range")
			}
			return planned(m, now, l)
		}
		w.add("bad", 3, midnight(), midnight().Add(2*time.Hour))
		w.add("good", 3, midnight(), midnight().Add(2*time.Hour))
		w.start()
		time.Sleep(time.Hour)
		require.Len(t, w.manifest("good").Blocks, 1)
		require.Contains(t, w.status("bad").LastError, "panic")
		require.Greater(t, w.lag(), 30*time.Minute, "the alert fires")
	})
}

// TestDeletedOutputIsNotCommitted simulates a machine that is suspended between the merge and the
// manifest update, for so long that the output is deleted as an orphan.
func TestDeletedOutputIsNotCommitted(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		w.add("acme", 2, midnight(), midnight().Add(2*time.Hour))
		m := w.manifest("acme")
		b := m.Blocks[0]
		b.ULID, b.Level, b.Writer = newULID(time.Now().UnixMilli()), 2, w.opts.Writer
		b.Sources = append(slices.Clone(m.Blocks[0].Sources), m.Blocks[1].Sources...)
		change := manifest.Change{Add: []manifest.Block{b}, Replace: []ulid.ULID{m.Blocks[0].ULID, m.Blocks[1].ULID}}
		time.Sleep(25 * time.Hour)
		require.ErrorIs(t, w.swap(t.Context(), "acme", change), errStale)
		require.Len(t, w.manifest("acme").Blocks, 2, "the inputs stay in the manifest")

		key := block.Key("acme", b.ULID, block.MetaName)
		require.NoError(t, w.bkt.Put(t.Context(), key, strings.NewReader("{}"), 2))
		require.NoError(t, w.swap(t.Context(), "acme", change))
		require.Len(t, w.manifest("acme").Blocks, 1)
	})
}

// TestNothingExpiresDuringClockSkew checks that retention is suspended while the clock check fails.
func TestNothingExpiresDuringClockSkew(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		end := time.Now().Add(time.Hour)
		w.opts.ClockCheck = func(now time.Time) error {
			if now.Before(end) {
				return errors.New("the clock is ahead")
			}
			return nil
		}
		w.add("acme", 1, midnight(), midnight().Add(4*time.Hour))
		w.limits.setRetention("acme", time.Minute)
		w.start()
		time.Sleep(time.Hour - time.Second)
		require.Zero(t, testutil.ToFloat64(w.metrics.expired))
		require.NotEmpty(t, w.manifest("acme").Blocks)
		time.Sleep(24 * time.Hour)
		require.Empty(t, w.manifest("acme").Blocks)
	})
}
