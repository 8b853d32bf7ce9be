package notify

import (
	"container/list"
	"encoding/json"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/tenant/budget/rulememory"
)

const (
	// maxQueueBytes limits the size of the queue for one tenant and one Alertmanager. It is enough
	// for about 40,000 typical alerts.
	maxQueueBytes = 32 << 20
	// notificationOverhead is the approximate memory in bytes that a queue entry uses in addition
	// to its JSON text.
	notificationOverhead = 250
	// maxBatch and maxBatchBytes limit the number of alerts and the size of one request. The last
	// alert may exceed maxBatchBytes. maxBatch equals Prometheus' default.
	maxBatch, maxBatchBytes = 256, 1 << 20

	// The ruler resends each alert every resendDelay, and keeps resending a resolved alert for
	// resolvedRetention.
	resendDelay       = time.Minute
	resolvedRetention = 15 * time.Minute
	alertTimeFormat   = "2006-01-02T15:04:05.000Z07:00"
	labelsPrefixLen   = len(`{"labels":`)
)

// notification is the state of one alert, encoded for sending to an Alertmanager.
type notification struct {
	// text is the alert as JSON for Alertmanager's API. It starts with the labels, which identify
	// the alert and end at the offset keyLen.
	text   string
	keyLen int
	// expiresAt is the time after which the notification is dropped instead of sent.
	expiresAt time.Time
	// changed is true if the alert has just fired or resolved, or if such a change has not been
	// delivered yet. These notifications take priority over resends.
	changed bool
}

func (w *notification) key() string { return w.text[:w.keyLen] }
func (w *notification) size() int   { return len(w.text) + notificationOverhead }

// newNotification encodes an alert as JSON for Alertmanager. It uses the labels in lset instead of
// the alert's own labels.
func newNotification(a *rules.Alert, lset labels.Labels, generatorURL string, now time.Time) (notification, error) {
	since, ends, until := a.FiredAt, a.ValidUntil, a.ValidUntil
	if !a.ResolvedAt.IsZero() {
		since, ends, until = a.ResolvedAt, a.ResolvedAt, a.ResolvedAt.Add(resolvedRetention)
		// The last resend is due exactly at resolvedRetention, and a replayed evaluation can be
		// later still.
		if earliest := now.Add(resendDelay); until.Before(earliest) {
			until = earliest
		}
	}

	labelsJSON, err := json.Marshal(lset)
	if err != nil {
		return notification{}, err
	}
	rest, err := json.Marshal(struct {
		Annotations  labels.Labels `json:"annotations"`
		StartsAt     string        `json:"startsAt"`
		EndsAt       string        `json:"endsAt"`
		GeneratorURL string        `json:"generatorURL"`
	}{a.Annotations, a.FiredAt.UTC().Format(alertTimeFormat), ends.UTC().Format(alertTimeFormat), generatorURL})
	if err != nil {
		return notification{}, err
	}

	text := `{"labels":` + string(labelsJSON) + "," + string(rest[1:])
	return notification{
		text: text, keyLen: labelsPrefixLen + len(labelsJSON), expiresAt: until, changed: now.Sub(since) < resendDelay,
	}, nil
}

// queue holds the latest undelivered notification for each alert of one tenant, for one
// Alertmanager. It is guarded by Notifier.mu.
type queue struct {
	failing bool // true if the last request failed

	entries map[string]*list.Element // elements of type *notification by key; each is in one of the two lists
	// Notifications in changed are sent before the resends in repeated. Each list is in arrival
	// order.
	changed, repeated list.List
	bytes             int
	// memory covers bytes. See rulememory.Scratch for the credit.
	memory rulememory.Scratch
	credit int64
	// batchSize is the maximum number of alerts in a request. It shrinks after a 413 response.
	batchSize int
}

func newQueue() *queue { return &queue{entries: map[string]*list.Element{}, batchSize: maxBatch} }

// put queues a notification, replacing any queued notification for the same alert. It returns the
// number of notifications that were dropped because the queue is full.
//
// State changes (an alert fired or resolved) take priority: put drops queued periodic resends to
// make room for them. If there is still no room, the new notification is dropped.
func (q *queue) put(w notification) (dropped int) {
	if old, ok := q.entries[w.key()]; ok {
		previous := old.Value.(*notification)
		w.changed = w.changed || previous.changed
		if w.changed == previous.changed && q.makeRoom(w.size()-previous.size()) {
			q.bytes += w.size() - previous.size()
			delete(q.entries, w.key()) // The map key would keep the old text in memory.
			old.Value, q.entries[w.key()] = &w, old
			return 0
		}
		q.remove(old)
	}

	for !q.makeRoom(w.size()) {
		if !w.changed || q.repeated.Len() == 0 {
			return dropped + 1
		}
		q.remove(q.repeated.Front())
		dropped++
	}

	q.bytes += w.size()
	q.entries[w.key()] = q.listOf(&w).PushBack(&w)
	return dropped
}

// makeRoom charges n more bytes, and reports whether they fit.
func (q *queue) makeRoom(n int) bool {
	return q.bytes+n <= maxQueueBytes && q.memory.Reserve(int64(q.bytes+n), q.credit) == nil
}

// next returns the next batch to send. The notifications stay queued until they are passed to ack.
// Expired notifications are removed, and their number is returned.
func (q *queue) next(now time.Time) (batch []*notification, expired int) {
	bytes := 0
	for _, l := range []*list.List{&q.changed, &q.repeated} {
		var after *list.Element
		for e := l.Front(); e != nil && len(batch) < q.batchSize && bytes < maxBatchBytes; e = after {
			after = e.Next()
			w := e.Value.(*notification)
			if !w.expiresAt.After(now) {
				q.remove(e)
				expired++
				continue
			}
			batch = append(batch, w)
			bytes += len(w.text)
		}
	}
	q.memory.Shrink(int64(q.bytes))
	return batch, expired
}

// ack removes the notifications of a delivered batch, except where a newer notification has
// replaced them.
func (q *queue) ack(batch []*notification) {
	for _, w := range batch {
		if e, ok := q.entries[w.key()]; ok && e.Value == any(w) {
			q.remove(e)
		}
	}
}

// requeue moves the notifications of a failed batch to the back of the queue. One of them may have
// caused the failure, and it must not block the remaining alerts.
func (q *queue) requeue(batch []*notification) {
	for _, w := range batch {
		if e, ok := q.entries[w.key()]; ok {
			q.listOf(e.Value.(*notification)).MoveToBack(e)
		}
	}
}

func (q *queue) remove(e *list.Element) {
	w := e.Value.(*notification)
	q.listOf(w).Remove(e)
	q.bytes -= w.size()
	delete(q.entries, w.key())
}

func (q *queue) listOf(w *notification) *list.List {
	if w.changed {
		return &q.changed
	}
	return &q.repeated
}
