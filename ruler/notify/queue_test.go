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

func TestSay(t *testing.T) {
	a := &rules.Alert{
		Labels: labels.FromStrings("alertname", "Down", "job", `"a" <b>`), Annotations: labels.FromStrings("summary", "Ünten\n"),
		FiredAt: noon, ValidUntil: noon.Add(4 * time.Minute),
	}
	w, err := say(a, a.Labels, "http://d/query", noon.Add(time.Second))
	require.NoError(t, err)
	require.JSONEq(t, `{"labels": {"alertname": "Down", "job": "\"a\" <b>"}, "annotations": {"summary": "Ünten\n"},
		"startsAt": "2026-01-01T12:00:00.000Z", "endsAt": "2026-01-01T12:04:00.000Z", "generatorURL": "http://d/query"}`, w.text)
	require.True(t, w.news)
	require.Equal(t, a.ValidUntil, w.until)

	later, err := say(a, a.Labels, "http://d/query", noon.Add(time.Minute))
	require.NoError(t, err)
	require.False(t, later.news)

	a.ResolvedAt = noon.Add(time.Minute)
	over, err := say(a, a.Labels, "http://d/query", noon.Add(time.Minute))
	require.NoError(t, err)
	require.Contains(t, over.text, `"endsAt":"2026-01-01T12:01:00.000Z"`)
	require.True(t, over.news)
	require.Equal(t, noon.Add(16*time.Minute), over.until)
	require.Equal(t, w.name(), over.name(), "both notifications must have the same key")
}

// testNotification returns a notification for alert number n whose text has at least size bytes.
func aWord(n, size int, news bool) word {
	name := nameOf(n)
	return word{text: name + strings.Repeat("x", size), key: len(name), until: noon, news: news}
}

func nameOf(n int) string { return fmt.Sprintf(`{"labels":{"n":"%d"}`, n) }

func TestNewsMakesRepeatedAlertsGiveWay(t *testing.T) {
	const size = maxQueueBytes/10 - wordOverhead - 100
	q := newQueue()
	for i := range 10 {
		require.Zero(t, q.put(aWord(i, size, i < 2)))
	}
	require.Equal(t, 1, q.put(aWord(100, size, false)), "a resend is dropped if the queue is full")
	require.NotContains(t, q.words, nameOf(100))
	require.Equal(t, 1, q.put(aWord(101, size, true)), "a state change evicts a resend")
	require.Contains(t, q.words, nameOf(101))
	require.NotContains(t, q.words, nameOf(2), "the oldest resend is evicted")
	require.Zero(t, q.put(aWord(101, size, false)), "a notification replaces the previous one for the same alert")
	batch, _ := q.next(noon.Add(-1))
	require.Equal(t, nameOf(0), batch[0].name(), "state changes are sent first")
	for i := range 12 {
		q.put(aWord(200+i, size, true))
	}
	require.Zero(t, q.repeated.Len())
	require.Equal(t, 1, q.put(aWord(300, size, true)), "a state change does not evict another state change")
}

func TestWhatWasNotHeardStaysNews(t *testing.T) {
	q := newQueue()
	q.put(aWord(1, 10, true))
	q.put(aWord(2, 10, true))
	first, _ := q.next(noon.Add(-1))
	newer := aWord(1, 20, false)
	q.put(newer)
	q.heard(first)
	again, _ := q.next(noon.Add(-1))
	newer.news = true
	require.Equal(t, []*word{&newer}, again)
}

// TestQueueMatchesModel applies random operations to a queue, and compares it with an unbounded,
// unordered map.
func TestQueueAgainstAMap(t *testing.T) {
	for seed := range testseed.Each(t, 20) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		q, want := newQueue(), map[string]string{}
		for range 2000 {
			w := aWord(rnd.IntN(500), rnd.IntN(5000), rnd.IntN(2) == 0)
			switch rnd.IntN(40) {
			case 0:
				batch, expired := q.next(noon.Add(-1))
				require.Zero(t, expired)
				require.LessOrEqual(t, len(batch), maxBatch)
				require.Equal(t, len(want) > 0, len(batch) > 0)
				for _, w := range batch {
					require.Equal(t, want[w.name()], w.text)
				}
				if rnd.IntN(2) == 0 {
					q.unheard(batch)
					break
				}
				want[w.name()] = w.text
				q.put(w)
				q.heard(batch)
				for _, sent := range batch {
					if sent.name() != w.name() {
						delete(want, sent.name())
					}
				}
			default:
				want[w.name()] = w.text
				require.Zero(t, q.put(w))
			}
			bytes := 0
			for _, text := range want {
				bytes += len(text) + wordOverhead
			}
			require.Equal(t, bytes, q.bytes)
			require.Len(t, q.words, len(want))
			require.Equal(t, len(want), q.news.Len()+q.repeated.Len())
		}
		batch, expired := q.next(noon)
		require.Empty(t, batch)
		require.Equal(t, len(want), expired)
	}
}
