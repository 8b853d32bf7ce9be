package alertmanager

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/layout"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/internal/errkind"
)

func (w *world) objects() (keys []string) {
	require.NoError(w.t, w.bucket.List(w.t.Context(), objectPrefix, true, func(o bucket.Object) error {
		keys = append(keys, o.Key)
		return nil
	}))
	return keys
}

func (w *world) requireDefinition(i int, want string) {
	w.t.Helper()
	got, err := w.definition(i)
	require.NoError(w.t, err)
	require.Equal(w.t, want, got)
}

func (w *world) setBucketDown(down bool) { w.set(func() { w.bucketDown = down }) }

func TestChangeNeedsOneFurtherCopy(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.setBucketDown(true)
		_, err := w.tryConfigure(0, basicConfig)
		require.Equal(w.t, errkind.Unavailable, errkind.Of(err))
	})
	simulate(t, 1, func(w *world) {
		w.setBucketDown(true)
		warning, err := w.tryConfigure(0, basicConfig)
		require.NoError(w.t, err)
		require.Contains(w.t, warning, "disk")
		require.Error(w.t, w.nodes[0].Check())
		w.restart(0)
		w.requireDefinition(0, basicConfig)

		w.setBucketDown(false)
		time.Sleep(time.Minute)
		require.Len(w.t, w.objects(), 1)
		require.NoError(w.t, w.nodes[0].Check())
	}, withDisks)
}

func TestReplicaSavesTheChangeOfACrashedReplica(t *testing.T) {
	simulate(t, Replicas, func(w *world) {
		w.configure(basicConfig)
		time.Sleep(time.Hour)
		w.setBucketDown(true)
		id := w.silence(0, strings.Repeat("x", 15_000), day) // See grafana/mimir#10959.
		w.crash(0)
		w.setBucketDown(false)
		time.Sleep(2 * verifyDelay)
		w.restart(0)
		require.Equal(w.t, []string{id}, w.activeSilences(0))
	})
}

func TestStartWithoutAnyCopy(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(basicConfig)
		w.setBucketDown(true)
		w.restart(0)
		_, err := w.definition(0)
		require.ErrorIs(w.t, err, errNotLoaded)
		w.post(newAlert("A", "a", 2*time.Minute))
		require.True(w.t, w.receive(20 * time.Minute)[0].Config.Operator)

		w.setBucketDown(false)
		w.expect(10*time.Minute, "[a] []", "[] [a]")
	}, withOperatorFile)
	simulate(t, 1, func(w *world) {
		w.configure(basicConfig)
		w.setBucketDown(true)
		w.restart(0)
		w.post(newAlert("A", "a", 2*time.Minute))
		w.expect(20 * time.Minute)
		w.setBucketDown(false)
		w.expect(10*time.Minute, "[a] []", "[] [a]")
	})
}

// See prometheus/alertmanager#3457.
func TestOldDiskRevivesNothing(t *testing.T) {
	simulate(t, 2, func(w *world) {
		w.configure(basicConfig)
		id := w.silence(0, "x", 100*day)
		w.post(newAlert("A", "a", 10*time.Minute))
		w.expect(time.Minute, "[a] []")
		w.crash(1)
		w.expire(0, id)
		w.expect(6*day, "[] [a]")
		w.configure(basicConfig + inhibition)

		w.start(1)
		w.expect(time.Hour)
		w.each(func(i int) { require.Empty(w.t, w.activeSilences(i)) })
	}, withDisks)
}

// See cortexproject/cortex#7372.
func TestHandoverToNewReplicas(t *testing.T) {
	simulate(t, 2*Replicas, func(w *world) {
		w.configure(basicConfig)
		w.setBucketDown(true)
		id := w.silence(0, "x", day)
		w.post(newAlert("A", "a", 30*time.Minute))
		w.expect(time.Minute, "[a] []")

		w.set(func() { w.replicas = []int{3, 4, 5} })
		w.expect(10 * time.Minute)
		require.Len(w.t, w.nodes[0].all(), 1, "the bucket lacks the state")
		w.setBucketDown(false)
		w.expect(30*time.Minute, "[] [a]")
		for i := range Replicas {
			require.Empty(w.t, w.nodes[i].all())
			files, _ := os.ReadDir(w.disks[i])
			require.Empty(w.t, files)
			require.Equal(w.t, []string{id}, w.activeSilences(Replicas+i))
		}
	}, withDisks)
}

func TestReplicasExchangeOnlyChanges(t *testing.T) {
	simulate(t, Replicas, func(w *world) {
		w.configure(basicConfig)
		w.setBucketDown(true)
		for i := range 30 {
			a := newAlert("A", i, day)
			a.Annotations = model.LabelSet{"text": model.LabelValue(strings.Repeat("x", 100_000))}
			w.post(a)
		}
		require.Len(w.t, w.receive(time.Minute), 1)
		crashOne(w, 1)
		w.expect(2 * time.Minute)
		before := get(w, &w.exchangedBytes)
		w.post(newAlert("B", "b", day))
		w.expect(time.Minute, "[b] []")
		require.Less(w.t, get(w, &w.exchangedBytes)-before, 20_000)

		w.crash(0)
		w.crash(2)
		require.Len(w.t, w.receive(time.Hour)[0].firing, 30)
	})
}

func TestEditWinsDespiteClockSkew(t *testing.T) {
	simulate(t, 2, func(w *world) {
		w.set(func() { w.nodes[0].skew = 10 * time.Minute })
		w.configure(basicConfig + inhibition)
		_, err := w.tryConfigure(1, basicConfig)
		require.NoError(w.t, err)
		w.requireDefinition(0, basicConfig)
	})
}

func TestTenantDeletion(t *testing.T) {
	simulate(t, Replicas, func(w *world) {
		ctx := w.t.Context()
		w.configure(basicConfig)
		w.silence(0, "x", day)
		w.post(newAlert("A", "a", day))
		w.expect(time.Minute, "[a] []")
		w.crash(2)

		mark := tenantdeletion.Mark{DeletionTime: time.Now().Unix()}
		require.NoError(w.t, tenantdeletion.WriteMark(ctx, w.bucket, testTenant, mark))
		_, err := w.trySilence(0, "y", day)
		require.Equal(w.t, errkind.Gone, errkind.Of(err))
		w.expect(3 * time.Hour)
		require.NoError(w.t, tenantdeletion.RemoveMark(ctx, w.bucket, testTenant))
		w.expect(10*time.Minute, "[a] []")

		mark.FinishedTime = time.Now().Unix()
		require.NoError(w.t, layout.PurgeExternal(ctx, w.bucket, testTenant))
		require.NoError(w.t, tenantdeletion.WriteMark(ctx, w.bucket, testTenant, mark))
		w.start(2)
		w.expect(3 * time.Hour)
		require.Empty(w.t, w.objects())
		w.each(func(i int) {
			files, _ := os.ReadDir(w.disks[i])
			require.Empty(w.t, files)
			require.Empty(w.t, w.nodes[i].all())
		})

		w.configure(basicConfig + inhibition)
		w.restart(0)
		w.requireDefinition(2, basicConfig+inhibition)
	}, withDisks)
}

func TestCorruptObjectIsReportedAndKept(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(basicConfig)
		keys := w.objects()
		require.NoError(w.t, w.bucket.Put(w.t.Context(), keys[0], strings.NewReader("x"), 1))
		w.restart(0)
		w.post(newAlert("A", "a", day))
		time.Sleep(10 * time.Minute)
		_, err := w.definition(0)
		require.ErrorIs(w.t, err, errCorrupt)
		require.Error(w.t, w.nodes[0].Check())
		require.Equal(w.t, keys, w.objects())

		w.configure(basicConfig)
		w.requireDefinition(0, basicConfig)
		require.NoError(w.t, w.nodes[0].Check())
	}, withOperatorFile)
}

func TestInvalidConfigurationKeepsThePreviousOne(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(basicConfig)
		_, err := w.tryConfigure(0, "route: {}")
		require.Equal(w.t, errkind.Invalid, errkind.Of(err))
		w.post(newAlert("A", "a", day))
		w.expect(time.Minute, "[a] []")

		newer := &state.Config{Definition: amconfig.Definition{Text: "from_a_newer_release: 1"}, UpdatedAt: time.Now()}
		_, err = w.nodes[0].Exchange(Request{Tenant: testTenant, Changes: state.State{Config: newer}})
		require.NoError(w.t, err)
		w.post(newAlert("B", "b", day))
		w.expect(10*time.Minute, "[b] []")
		require.Error(w.t, w.nodes[0].Check())
		require.Contains(w.t, fmt.Sprint(w.report(0).Problems), "not in force")
	})
}

func TestConcurrentEditsConflict(t *testing.T) {
	simulate(t, Replicas, func(w *world) {
		results := make(chan error)
		for range 2 {
			go func() {
				results <- w.use(0, func(t *Tenant) error {
					_, err := t.SetDefinition(t.m.ctx, &amconfig.Definition{Text: basicConfig}, false, []string{"0"})
					return err
				})
			}()
		}
		require.EqualError(w.t, errors.Join(<-results, <-results), ErrConfigChanged.Error())
	})
}
