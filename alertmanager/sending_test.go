package alertmanager

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/alertmanager/delivery"
	"github.com/duramendb/duramen/internal/errkind"
)

const (
	day        = 24 * time.Hour
	inhibition = "inhibit_rules: [{source_matchers: [alertname=Source], target_matchers: [alertname=Target]}]"
)

func TestUndeliveredNotificationStaysDue(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(basicConfig)
		w.set(func() { w.receiverDown = true })
		w.post(newAlert("A", "a", 2*time.Minute))
		w.expect(40 * time.Minute)
		require.Equal(w.t, 1, w.nodes[0].countFaults(faultDelivery))
		require.Equal(w.t, "timeout", w.report(0).Deliveries[0].Error)

		w.configure(strings.Replace(basicConfig, "http://r", "http://repaired", 1))
		w.set(func() { w.receiverDown = false })
		w.expect(time.Hour, "[a] []", "[] [a]")
		require.Zero(w.t, w.nodes[0].countFaults(faultDelivery))
		require.Len(w.t, w.report(0).Deliveries, 2)
		require.Greater(w.t, w.report(0).Deliveries[1].Attempts, 30)
	})
}

func TestNewReceiverGetsNoEndedOrSilencedAlerts(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.post(newAlert("A", "ended", 7*time.Minute), newAlert("B", "silenced", day), newAlert("C", "c", day))
		time.Sleep(7*time.Minute + time.Second)
		w.silence(0, "silenced", day)
		w.configure(basicConfig)
		w.expect(30*time.Minute, "[c] []")
	})
}

// See prometheus/alertmanager#2492 and #3407.
func TestReloadAndRestartResetNoTimer(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(basicConfig)
		w.post(newAlert("A", "a", day))
		w.expect(20 * time.Second)
		w.configure(basicConfig + inhibition)
		w.expect(10*time.Second, "[a] []")

		w.post(newAlert("A", "b", day))
		w.configure(strings.Replace(basicConfig, "1h}", "1h, routes: [{matchers: [x=y]}]}", 1))
		w.restart(time.Minute)
		w.expect(4*time.Minute - time.Second)
		w.expect(time.Second, "[a b] []")
	})
}

// See prometheus/alertmanager#4064.
func TestRestartKeepsInhibitionAndResolvesNothing(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(strings.Replace(basicConfig, "5m", "10s", 1) + inhibition)
		w.post(newAlert("Source", "source", 4*time.Minute), newAlert("Target", "target", day))
		w.expect(time.Minute, "[source] []")
		w.restart(10 * time.Minute)
		w.expect(holdTime - time.Second)
		require.Len(w.t, w.receive(time.Minute), 2, "the source expires after the hold")
	})
}

func TestResolutionDuringSilenceIsReportedAfterwards(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(basicConfig)
		w.post(newAlert("A", "a", 10*time.Minute))
		w.expect(time.Minute, "[a] []")
		w.silence(0, "a", 3*time.Hour)
		w.post(newAlert("B", "a", 170*time.Minute))
		w.expect(3 * time.Hour)
		w.expect(3*time.Hour, "[] [a]")
	})
}

func TestHangingReceiverDelaysNoOtherReceiver(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(`
route: {receiver: bad, group_by: ['...'], group_wait: 0s, routes: [{matchers: [alertname=Good], receiver: good}]}
receivers:
- {name: good, webhook_configs: [{url: "http://r"}]}
- {name: bad, webhook_configs: [` + strings.Repeat(`{url: "http://r"},`, 3) + "]}")
		for i := range 100 {
			w.post(newAlert("Bad", i, day))
		}
		for _, instance := range []string{"a", "b", "c"} {
			time.Sleep(22 * time.Second)
			w.post(newAlert("Good", instance, day))
			w.expect(time.Second, "["+instance+"] []")
		}
	}, func(w *world) {
		w.respond = func(m delivery.Message) (r delivery.Result) {
			if hasAlert(m.Alerts, "Bad") {
				time.Sleep(delivery.Timeout)
				r.Err, r.Retry = errors.New("timeout"), true
			}
			return r
		}
	})
}

func TestLimitsDelayNotifications(t *testing.T) {
	for work, limit := range map[time.Duration]int{0: 11 * sendsPerSecond, time.Second: 8 + maxSends} {
		simulate(t, 1, func(w *world) {
			w.set(func() { w.respond = func(delivery.Message) delivery.Result { return delivery.Result{Work: work} } })
			w.configure(basicConfig)
			for i := range 200 {
				w.post(newAlert(i, i, day))
			}
			first := len(w.receive(40 * time.Second))
			require.LessOrEqual(w.t, first, limit)
			require.Len(w.t, w.receive(20*time.Minute), 200-first)
		})
	}
}

func TestAllReplicasRespectRetryAfter(t *testing.T) {
	simulate(t, Replicas, func(w *world) {
		w.configure(basicConfig)
		w.post(newAlert("A", "a", day))
		w.expect(2 * time.Minute)
		w.expect(time.Minute, "[a] []")
	}, func(w *world) {
		w.respond = func(delivery.Message) delivery.Result {
			w.set(func() { w.respond = nil })
			return delivery.Result{Err: errors.New("status 429"), Retry: true, RetryAfter: 2 * time.Minute}
		}
	})
}

func TestReceiverDataSurvivesFailover(t *testing.T) {
	simulate(t, Replicas, func(w *world) {
		w.configure(basicConfig)
		w.post(newAlert("A", "a", 8*time.Minute))
		w.expect(time.Minute, "[a] []")
		w.crash(0)
		require.Equal(w.t, "thread", string(w.receive(20 * time.Minute)[0].ReceiverData))
	}, func(w *world) {
		w.respond = func(delivery.Message) delivery.Result { return delivery.Result{ReceiverData: []byte("thread")} }
	})
}

func TestOperatorConfigurationSeparatesTenants(t *testing.T) {
	simulate(t, 1, func(w *world) {
		put := func(t *Tenant) error { return t.PutAlerts([]model.Alert{newAlert("A", "a", day)}, true) }
		require.NoError(w.t, errors.Join(w.use(0, put), w.useTenant(0, "other", put)))
		messages := w.receive(time.Minute)
		require.NotEqual(w.t, messages[0].GroupKey, messages[1].GroupKey)

		failure := delivery.Result{Err: errors.New("dial 10.0.0.1"), Summary: "connection failed"}
		w.set(func() { w.respond = func(delivery.Message) delivery.Result { return failure } })
		time.Sleep(2 * time.Hour)
		require.Equal(w.t, failure.Summary, w.report(0).Deliveries[0].Error)
		require.Equal(w.t, errkind.Forbidden, errkind.Of(w.use(0, sendTest)))
	}, withOperatorFile)
}

func sendTest(t *Tenant) error {
	_, err := t.SendTest(t.m.ctx, nil, false, "r")
	return err
}

func TestTestNotificationsAreLimited(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(basicConfig)
		require.NoError(w.t, w.use(0, sendTest))
		require.Equal(w.t, errkind.Limited, errkind.Of(w.use(0, sendTest)))
		require.Len(w.t, w.receive(time.Second), 1)
		require.NoError(w.t, w.use(0, sendTest))
	})
}

func TestCorrectedClockSuppressesNothing(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(basicConfig)
		id := w.silence(0, "x", day)
		w.set(func() { w.nodes[0].skew = 100 * day })
		w.post(newAlert("A", "a", 101*day))
		w.expect(10*time.Minute, "[a] []")

		w.set(func() { w.nodes[0].skew = 0 })
		w.post(newAlert("A", "b", day))
		w.expect(10*time.Minute, "[b] []")
		require.Equal(w.t, []string{id}, w.activeSilences(0))
	})
}
