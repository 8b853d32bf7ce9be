package notify

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

var noon = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

func TestNewNotification(t *testing.T) {
	a := &rules.Alert{
		Labels:      labels.FromStrings("alertname", "Down", "job", `"a" <b>`),
		Annotations: labels.FromStrings("summary", "Ünten\n"),
		FiredAt:     noon,
		ValidUntil:  noon.Add(4 * time.Minute),
	}
	w, err := newNotification(a, a.Labels, "http://d/query", noon.Add(time.Second))
	require.NoError(t, err)
	require.JSONEq(t, `{"labels": {"alertname": "Down", "job": "\"a\" <b>"}, "annotations": {"summary": "Ünten\n"},
		"startsAt": "2026-01-01T12:00:00.000Z", "endsAt": "2026-01-01T12:04:00.000Z", "generatorURL": "http://d/query"}`,
		w.text)
	require.True(t, w.changed)
	require.Equal(t, a.ValidUntil, w.expiresAt)

	later, err := newNotification(a, a.Labels, "http://d/query", noon.Add(time.Minute))
	require.NoError(t, err)
	require.False(t, later.changed)

	a.ResolvedAt = noon.Add(time.Minute)
	resolvedNotification, err := newNotification(a, a.Labels, "http://d/query", noon.Add(time.Minute))
	require.NoError(t, err)
	require.Contains(t, resolvedNotification.text, `"endsAt":"2026-01-01T12:01:00.000Z"`)
	require.True(t, resolvedNotification.changed)
	require.Equal(t, noon.Add(16*time.Minute), resolvedNotification.expiresAt)
	require.Equal(t, w.key(), resolvedNotification.key(), "both notifications must have the same key")
}

// testNotification returns a notification for alert number n whose text has at least size bytes.
func testNotification(n, size int, changed bool) notification {
	name := testKey(n)
	return notification{text: name + strings.Repeat("x", size), keyLen: len(name), expiresAt: noon, changed: changed}
}

func testKey(n int) string { return fmt.Sprintf(`{"labels":{"n":"%d"}`, n) }

func TestStateChangesEvictResends(t *testing.T) {
	const size = maxQueueBytes/10 - notificationOverhead - 100
	q := newQueue()
	for i := range 10 {
		require.Zero(t, q.put(testNotification(i, size, i < 2)))
	}
	require.Equal(t, 1, q.put(testNotification(100, size, false)), "a resend is dropped if the queue is full")
	require.NotContains(t, q.entries, testKey(100))
	require.Equal(t, 1, q.put(testNotification(101, size, true)), "a state change evicts a resend")
	require.Contains(t, q.entries, testKey(101))
	require.NotContains(t, q.entries, testKey(2), "the oldest resend is evicted")
	require.Zero(t, q.put(testNotification(101, size, false)),
		"a notification replaces the previous one for the same alert")
	batch, _ := q.next(noon.Add(-1))
	require.Equal(t, testKey(0), batch[0].key(), "state changes are sent first")
	for i := range 12 {
		q.put(testNotification(200+i, size, true))
	}
	require.Zero(t, q.repeated.Len())
	require.Equal(t, 1, q.put(testNotification(300, size, true)), "a state change does not evict another state change")
}

func TestUndeliveredChangeKeepsPriority(t *testing.T) {
	q := newQueue()
	q.put(testNotification(1, 10, true))
	q.put(testNotification(2, 10, true))
	first, _ := q.next(noon.Add(-1))
	newer := testNotification(1, 20, false)
	q.put(newer)
	q.ack(first)
	again, _ := q.next(noon.Add(-1))
	newer.changed = true
	require.Equal(t, []*notification{&newer}, again)
}

// TestQueueMatchesModel applies random operations to a queue, and compares it with an unbounded,
// unordered map.
func TestQueueMatchesModel(t *testing.T) {
	for seed := range testseed.Each(t, 20) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		q, want := newQueue(), map[string]string{}
		for range 2000 {
			w := testNotification(rnd.IntN(500), rnd.IntN(5000), rnd.IntN(2) == 0)
			switch rnd.IntN(40) {
			case 0:
				batch, expired := q.next(noon.Add(-1))
				require.Zero(t, expired)
				require.LessOrEqual(t, len(batch), maxBatch)
				require.Equal(t, len(want) > 0, len(batch) > 0)
				for _, w := range batch {
					require.Equal(t, want[w.key()], w.text)
				}
				if rnd.IntN(2) == 0 {
					q.requeue(batch)
					break
				}
				want[w.key()] = w.text
				q.put(w)
				q.ack(batch)
				for _, sent := range batch {
					if sent.key() != w.key() {
						delete(want, sent.key())
					}
				}
			default:
				want[w.key()] = w.text
				require.Zero(t, q.put(w))
			}
			bytes := 0
			for _, text := range want {
				bytes += len(text) + notificationOverhead
			}
			require.Equal(t, bytes, q.bytes)
			require.Len(t, q.entries, len(want))
			require.Equal(t, len(want), q.changed.Len()+q.repeated.Len())
		}
		batch, expired := q.next(noon)
		require.Empty(t, batch)
		require.Equal(t, len(want), expired)
	}
}
