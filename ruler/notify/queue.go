package notify

import (
	"container/list"
	"encoding/json"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"
)

const (
	// maxQueueBytes bounds what waits for one Alertmanager of one tenant: some 40,000 alerts as they usually are.
	maxQueueBytes = 32 << 20
	// wordOverhead is about what the queue itself takes for an alert.
	wordOverhead = 250
	// maxBatch and maxBatchBytes bound a request; the last alert may go beyond the bytes. Prometheus sends as many.
	maxBatch, maxBatchBytes = 256, 1 << 20

	// rules repeat what they say of an alert every minute, and for 15 minutes that it is resolved.
	repeatDelay   = time.Minute
	resolvedFor   = 15 * time.Minute
	timeOfAlerts  = "2006-01-02T15:04:05.000Z07:00"
	alertNameSize = len(`{"labels":`)
)

// word is what is to be said of an alert.
type word struct {
	// text is the alert as Alertmanager's API wants it. It begins with the labels, which say which alert it is and end at key.
	text string
	key  int
	// until is when it is of no use any more.
	until time.Time
	// news are alerts that began or ended a moment ago, or did so and the Alertmanager has not heard of it.
	news bool
}

func (w *word) name() string { return w.text[:w.key] }
func (w *word) size() int    { return len(w.text) + wordOverhead }

// say puts an alert into words.
func say(a *rules.Alert, lset labels.Labels, generatorURL string, now time.Time) (word, error) {
	since, ends, until := a.FiredAt, a.ValidUntil, a.ValidUntil
	if !a.ResolvedAt.IsZero() {
		since, ends, until = a.ResolvedAt, a.ResolvedAt, a.ResolvedAt.Add(resolvedFor)
		// The last resend is due exactly at resolvedFor, and a replayed evaluation can be later still.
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

// queue holds the newest word about each alert of a tenant that an Alertmanager has not heard.
type queue struct {
	failing bool // true if the last request failed

	words map[string]*list.Element // of *word, by name; each is in one of the lists
	// news go before what is repeated, each in the order in which its alert came.
	news, repeated list.List
	bytes          int
	// batchSize is the maximum number of alerts in a request. It shrinks after a 413 response.
	batchSize int
}

func newQueue() *queue { return &queue{words: map[string]*list.Element{}, batchSize: maxBatch} }

// put takes a word in place of what was to be said of the alert. It returns how many alerts there was no room for: what is only
// repeated makes room for news.
func (q *queue) put(w word) (dropped int) {
	if old, ok := q.words[w.name()]; ok {
		before := old.Value.(*word)
		if w.news = w.news || before.news; w.news == before.news && q.bytes+w.size()-before.size() <= maxQueueBytes {
			q.bytes += w.size() - before.size()
			delete(q.words, w.name()) // the key shares the old text's memory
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

// next returns what goes next, which stays in the queue until it was heard. What is of no use any more is removed and counted.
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

// heard removes the words of a batch, except where there is a newer one by now.
func (q *queue) heard(batch []*word) {
	for _, w := range batch {
		if e, ok := q.words[w.name()]; ok && e.Value == any(w) {
			q.remove(e)
		}
	}
}

// unheard lets others go before the words of a batch, for it may be one of them that an Alertmanager cannot take.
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
