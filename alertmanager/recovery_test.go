package alertmanager

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/alertmanager/delivery"
	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/poll"
)

// failFor makes the receiver reject the notifications that have an alert with the given instance.
func (w *world) failFor(instance model.LabelValue) {
	w.set(func() {
		w.respond = func(m delivery.Message) (r delivery.Result) {
			if m.Alerts[0].Labels["instance"] == instance {
				r.Err = errors.New("status 404")
			}
			return r
		}
	})
}

func TestUnreadableSettingsAreRejected(t *testing.T) {
	simulate(t, 1, func(w *world) {
		for _, s := range []state.Silence{
			{EndsAt: time.Now().Add(day), Annotations: model.LabelSet{"": "x"}},
			{EndsAt: time.Now().AddDate(10_000, 0, 0)},
		} {
			s.Matchers = []state.Matcher{{Name: "a", Value: "b"}}
			require.Equal(w.t, errkind.Invalid, errkind.Of(w.use(0, func(t *Tenant) error {
				_, _, err := t.PutSilence(t.m.ctx, "", s)
				return err
			})))
		}
	})
}

func TestFailureUnderWrongClockCausesNoFlood(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(basicConfig)
		w.post(newAlert("A", "a", 101*day))
		w.failFor("a")
		w.set(func() { w.nodes[0].skew = 100 * day })
		w.expect(time.Minute)
		w.set(func() { w.nodes[0].skew, w.respond = 0, nil })
		require.Len(w.t, w.receive(6*time.Minute), 1)
	})
}

func TestRestartKeepsAlertsOfSlowRuleGroups(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(strings.Replace(basicConfig, "1h", "1d", 1))
		for range 7 {
			time.Sleep(30 * time.Minute)
			w.post(newAlert("A", "a", 2*time.Hour))
		}
		w.restart(time.Minute)
		w.expect(30*time.Minute, "[a] []")
	})
}

func TestOutdatedBucketRevivesNothing(t *testing.T) {
	simulate(t, Replicas, func(w *world) {
		w.configure(basicConfig)
		w.post(newAlert("A", "a", 10*time.Minute))
		w.expect(time.Minute, "[a] []")
		w.setBucketDown(true)
		w.expect(3*time.Hour, "[] [a]")
		w.setBucketDown(false)
		w.expect(time.Hour)
	})
}

func TestEndedAlertsMakeRoomWhileAReceiverFails(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(basicConfig)
		w.failFor("a")
		w.post(newAlert("A", "a", time.Minute), newAlert("B", "b", time.Minute))
		w.expect(10*time.Minute+40*time.Second, "[b] []", "[] [b]")
		w.failFor("")
		w.post(newAlert("C", "c", day))
		w.expect(6*time.Minute, "[c] []", "[a] []")
	}, func(w *world) { w.maxAlerts = 2 })
}

func TestRepairedReceiverGetsAllEndedAlerts(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(basicConfig)
		w.failFor("a")
		for i := range 250 {
			w.post(newAlert(i, "a", time.Minute))
		}
		w.expect(3 * time.Minute)
		w.failFor("")
		w.configure(basicConfig + inhibition)
		require.Equal(w.t, 250, len(w.receive(time.Minute))) //nolint:testifylint // The messages are too long to print.
	})
}

func TestDeniedMemoryResolvesNothing(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(strings.Replace(basicConfig, "1h", "1d", 1))
		const count = 2000
		for i := range count {
			w.post(newAlert("A", i, day))
		}
		require.Len(w.t, w.receive(time.Minute), 1)
		other := w.accounts.NewCharge(testTenant, memaccount.Rules)
		other.Force(1 << 30)
		w.restart(0)
		time.Sleep(time.Second)

		// Resolve exactly the alerts that the index has.
		require.NoError(w.t, w.use(0, func(t *Tenant) error {
			firing, err := t.Firing(t.m.ctx, &memaccount.Charge{})
			for _, s := range firing {
				if len(s.Groups) > 0 {
					w.post(newAlert("A", s.Alert.Labels["instance"], 0))
				}
			}
			return err
		}))
		m := w.receive(5 * time.Minute)[0]
		require.NotEmpty(w.t, m.firing)
		require.Len(w.t, m.Alerts, count)
	}, func(w *world) {
		w.accounts = memaccount.New(memaccount.Config{StateBytes: 1 << 30, DefaultLimit: 1 << 30}, discard, nil)
	})
}

// Opening a named pipe blocks like a dead disk. That would stop a fake clock, so this test uses the real one.
func TestHungDiskStopsNoNotification(t *testing.T) {
	w := &world{t: t, bucket: bucket.NewInMemory(), nodes: make([]*node, 1), replicas: []int{0}, noEgress: none}
	w.disks = []string{t.TempDir()}
	pipe := filepath.Join(w.disks[0], testTenant+fileSuffix)
	require.NoError(t, syscall.Mkfifo(pipe, 0o600))
	w.start(0)
	defer func() {
		require.NoError(t, os.WriteFile(pipe, nil, 0))
		require.NoError(t, w.nodes[0].svc.Stop())
	}()

	go func() {
		if _, err := w.tryConfigure(0, strings.Replace(basicConfig, "30s", "0s", 1)); err == nil {
			w.tryPost(0, newAlert("A", "a", day))
		}
	}()
	poll.Until(t, func() bool { return len(get(w, &w.messages)) == 1 }, 40*time.Second, 10*time.Millisecond)
}

func TestDrainFinishesDeliveries(t *testing.T) {
	simulate(t, Replicas, func(w *world) {
		w.configure(basicConfig)
		w.post(newAlert("A", "a", day))
		w.expect(31*time.Second, "[a] []")
		w.nodes[0].Drain()
		w.crash(0)
		w.expect(10 * time.Minute)
	}, func(w *world) { w.latency = 4 * time.Second })
}

func TestUnreadFileIsNotReplaced(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.setBucketDown(true)
		w.configure(basicConfig)
		w.expect(time.Minute)
		w.crash(0)
		file := filepath.Join(w.disks[0], testTenant+fileSuffix)
		require.NoError(w.t, errors.Join(os.Rename(file, file+".away"), os.Symlink(file, file)))
		w.setBucketDown(false)
		w.start(0)
		w.expect(time.Second)

		require.NoError(w.t, os.Rename(file+".away", file))
		w.expect(3 * time.Minute)
		w.requireDefinition(0, basicConfig)
		require.Len(w.t, w.objects(), 1)
	}, withDisks)
}

func TestDiskWinsOverOlderBucket(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(basicConfig)
		w.setBucketDown(true)
		w.post(newAlert("A", "a", time.Hour))
		w.expect(time.Minute, "[a] []")
		w.crash(0)
		w.setBucketDown(false)
		w.restart(2 * time.Hour)
		w.expect(time.Hour, "[] [a]")
	}, withDisks)
}
