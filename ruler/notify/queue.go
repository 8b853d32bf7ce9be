package notify

import (
	"container/list"
	"encoding/json"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"
)

const (
	// maxQueueBytes limits the size of the queue for one tenant and one Alertmanager. It is enough
	// for about 40,000 typical alerts.
	maxQueueBytes = 32 << 20
	// notificationOverhead is the approximate memory in bytes that a queue entry uses in addition
	// to its JSON text.
	wordOverhead = 250
	// maxBatch and maxBatchBytes limit the number of alerts and the size of one request. The last
	// alert may exceed maxBatchBytes. maxBatch equals Prometheus' default.
	maxBatch, maxBatchBytes = 256, 1 << 20

	// The ruler resends each alert every resendDelay, and keeps resending a resolved alert for
	// resolvedRetention.
	repeatDelay   = time.Minute
	resolvedFor   = 15 * time.Minute
	timeOfAlerts  = "2006-01-02T15:04:05.000Z07:00"
	alertNameSize = len(`{"labels":`)
)

// notification is the state of one alert, encoded for sending to an Alertmanager.
type word struct {
	// text is the alert as JSON for Alertmanager's API. It starts with the labels, which identify
	// the alert and end at the offset keyLen.
	text string
	key  int
	// expiresAt is the time after which the notification is dropped instead of sent.
	until time.Time
	// changed is true if the alert has just fired or resolved, or if such a change has not been
	// delivered yet. These notifications take priority over resends.
	news bool
}

func (w *word) name() string { return w.text[:w.key] }
func (w *word) size() int    { return len(w.text) + wordOverhead }

// newNotification encodes the alert a with the outgoing labels lset.
func say(a *rules.Alert, lset labels.Labels, generatorURL string, now time.Time) (word, error) {
	since, ends, until := a.FiredAt, a.ValidUntil, a.ValidUntil
	if !a.ResolvedAt.IsZero() {
		since, ends, until = a.ResolvedAt, a.ResolvedAt, a.ResolvedAt.Add(resolvedFor)
		// The last resend is due exactly at resolvedRetention, and a replayed evaluation can be
		// later still.
		if earliest := now.Add(repeatDelay); until.Before(earliest) {
			until = earliest
		}
	}

	name, err := json.Marshal(lset)
	if err != nil {
		return word{}, err
	}
	rest, err := json.Marshal(struct {
		Annotations  labels.Labels `json:"annotations"`
		StartsAt     string        `json:"startsAt"`
		EndsAt       string        `json:"endsAt"`
		GeneratorURL string        `json:"generatorURL"`
	}{a.Annotations, a.FiredAt.UTC().Format(timeOfAlerts), ends.UTC().Format(timeOfAlerts), generatorURL})
	if err != nil {
		return word{}, err
	}

	text := `{"labels":` + string(name) + "," + string(rest[1:])
	return word{text: text, key: alertNameSize + len(name), until: until, news: now.Sub(since) < repeatDelay}, nil
}

// queue holds the latest undelivered notification for each alert of one tenant, for one
// Alertmanager. It is guarded by Notifier.mu.
type queue struct {
	failing bool // true if the last request failed

	words map[string]*list.Element // elements of type *notification by key; each is in one of the two lists
	// Notifications in changed are sent before the resends in repeated. Each list is in arrival
	// order.
	news, repeated list.List
	bytes          int
	// batchSize is the maximum number of alerts in a request. It shrinks after a 413 response.
	batchSize int
}

func newQueue() *queue { return &queue{words: map[string]*list.Element{}, batchSize: maxBatch} }

// put adds a notification and replaces any queued notification for the same alert. If the queue is
// full, resends are evicted to make room for a state change. Otherwise the new notification is
// dropped. put returns the number of dropped notifications.
func (q *queue) put(w word) (dropped int) {
	if old, ok := q.words[w.name()]; ok {
		before := old.Value.(*word)
		if w.news = w.news || before.news; w.news == before.news && q.bytes+w.size()-before.size() <= maxQueueBytes {
			q.bytes += w.size() - before.size()
			delete(q.words, w.name()) // The map key would keep the old text in memory.
			old.Value, q.words[w.name()] = &w, old
			return 0
		}
		q.remove(old)
	}

	for q.bytes+w.size() > maxQueueBytes {
		if !w.news || q.repeated.Len() == 0 {
			return dropped + 1
		}
		q.remove(q.repeated.Front())
		dropped++
	}

	q.bytes += w.size()
	q.words[w.name()] = q.listOf(&w).PushBack(&w)
	return dropped
}

// next returns the next batch to send. The notifications stay queued until they are passed to ack.
// Expired notifications are removed, and their number is returned.
func (q *queue) next(now time.Time) (batch []*word, expired int) {
	bytes := 0
	for _, l := range []*list.List{&q.news, &q.repeated} {
		var after *list.Element
		for e := l.Front(); e != nil && len(batch) < q.batchSize && bytes < maxBatchBytes; e = after {
			after = e.Next()
			w := e.Value.(*word)
			if !w.until.After(now) {
				q.remove(e)
				expired++
				continue
			}
			batch = append(batch, w)
			bytes += len(w.text)
		}
	}
	return batch, expired
}

// ack removes the notifications of a delivered batch, except where a newer notification has
// replaced them.
func (q *queue) heard(batch []*word) {
	for _, w := range batch {
		if e, ok := q.words[w.name()]; ok && e.Value == any(w) {
			q.remove(e)
		}
	}
}

// requeue moves the notifications of a failed batch to the back of the queue. One of them may have
// caused the failure, and it must not block the remaining alerts.
func (q *queue) unheard(batch []*word) {
	for _, w := range batch {
		if e, ok := q.words[w.name()]; ok {
			q.listOf(e.Value.(*word)).MoveToBack(e)
		}
	}
}

func (q *queue) remove(e *list.Element) {
	w := e.Value.(*word)
	q.listOf(w).Remove(e)
	q.bytes -= w.size()
	delete(q.words, w.name())
}

func (q *queue) listOf(w *word) *list.List {
	if w.news {
		return &q.news
	}
	return &q.repeated
}
