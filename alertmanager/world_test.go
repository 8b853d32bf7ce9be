package alertmanager

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/alertmanager/alert"
	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/alertmanager/delivery"
	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultbucket"
	"github.com/duramendb/duramen/test/testseed"
)

const (
	testTenant  = "team"
	basicConfig = `
route: {receiver: r, group_by: [alertname], group_wait: 30s, group_interval: 5m, repeat_interval: 1h}
receivers: [{name: r, webhook_configs: [{url: "http://r"}]}]
`
	// detectionTime is how long the ring needs to notice a crash or a partition.
	detectionTime = 30 * time.Second
	none          = -1
)

var discard = slog.New(slog.DiscardHandler)

// world runs rulers in fake time. Real sockets would stop that clock, so the network and the receivers are
// simulated. Package delivery and the end-to-end tests use real ones.
type world struct {
	t      *testing.T
	bucket bucket.Bucket
	cfg    Config
	// disks holds the directory of each ruler. If it is nil, the disks are unwritable, which is faster.
	disks    []string
	accounts *memaccount.Accounts

	mu                       sync.Mutex
	nodes                    []*node
	replicas                 []int     // by rank
	changed                  time.Time // of the last crash or partition
	isolated, noEgress       int       // index of a node, or none
	receiverDown, bucketDown bool
	latency                  time.Duration
	maxAlerts, maxSilences   int
	respond                  func(delivery.Message) delivery.Result // optional
	messages                 []message
	jitter                   *rand.Rand
	exchangedBytes           int
}

// message is a notification that a receiver has accepted.
type message struct {
	delivery.Message

	at               time.Time
	sender           *node
	firing, resolved []string // values of the label "instance"
}

func newMessage(m delivery.Message) message {
	result := message{Message: m, at: time.Now()}
	for _, a := range m.Alerts {
		if a.Resolved() {
			result.resolved = append(result.resolved, string(a.Labels["instance"]))
		} else {
			result.firing = append(result.firing, string(a.Labels["instance"]))
		}
	}
	return result
}

type node struct {
	*Manager

	w      *world
	index  int
	svc    *service.Service
	dead   bool
	diedAt time.Time
	skew   time.Duration
}

// simulate starts n rulers. The setup functions run before the start.
func simulate(t *testing.T, n int, run func(w *world), setup ...func(w *world)) {
	faketime.Test(t, func(t *testing.T) {
		w := &world{t: t, bucket: bucket.NewInMemory(), nodes: make([]*node, n), isolated: none, noEgress: none}
		w.jitter = rand.New(rand.NewPCG(testseed.Value(), 0))
		w.replicas = []int{0, 1, 2}[:min(n, Replicas)]
		for _, f := range setup {
			f(w)
		}
		defer func() {
			for _, n := range w.nodes {
				require.NoError(t, n.svc.Stop())
			}
			time.Sleep(time.Minute) // Crashed rulers stop in the background.
		}()
		w.each(w.start)
		synctest.Wait()
		run(w)
	})
}

func withDisks(w *world) {
	for range w.nodes {
		w.disks = append(w.disks, filepath.Join(w.t.TempDir(), "alertmanager"))
	}
}

func withOperatorFile(w *world) {
	w.cfg.File = filepath.Join(w.t.TempDir(), "alertmanager.yml")
	require.NoError(w.t, os.WriteFile(w.cfg.File, []byte(basicConfig), 0o600))
}

func (w *world) set(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change()
}

func get[T any](w *world, field *T) (value T) {
	w.set(func() { value = *field })
	return value
}

func (w *world) each(f func(i int)) {
	for i := range w.nodes {
		f(i)
	}
}

func (w *world) For(string) *tenant.Limits {
	return &tenant.Limits{Values: tenant.Values{
		AlertmanagerMaxAlerts: get(w, &w.maxAlerts), AlertmanagerMaxSilences: get(w, &w.maxSilences),
	}}
}

func (w *world) start(i int) {
	n := &node{w: w, index: i}
	opts := Options{
		Self: strconv.Itoa(i), Dir: "/proc/unwritable/alertmanager", Send: n.send, Accounts: w.accounts,
		ExternalURL: func() string { return "http://duramen.example" },
		Now:         func() time.Time { return time.Now().Add(get(w, &n.skew)) },
		ClockCheck: func(now time.Time) error {
			if time.Until(now) > time.Hour {
				return errors.New("clock skew detected")
			}
			return nil
		},
	}
	if w.disks != nil {
		opts.Dir = w.disks[i]
	}
	bkt := faultbucket.New(w.t, w.bucket, func(faultbucket.Op) faultbucket.Fault {
		if get(w, &n.dead) || get(w, &w.bucketDown) {
			return faultbucket.Before
		}
		return faultbucket.None
	}).AllowUnusedPlans()

	var err error
	n.Manager, err = New(w.cfg, opts, bkt, peers{n}, w, discard, nil)
	require.NoError(w.t, err)
	n.svc = n.Service()
	w.set(func() { w.nodes[i] = n })
	require.NoError(w.t, n.svc.Start(context.Background()))
}

func (w *world) crash(i int) {
	n := w.nodes[i]
	w.set(func() { n.dead, n.diedAt, w.changed = true, time.Now(), time.Now() })
	n.cancel()
	go n.svc.Stop()
	synctest.Wait()
}

func (w *world) restart(down time.Duration) {
	w.each(w.crash)
	time.Sleep(down)
	w.each(w.start)
	synctest.Wait()
}

// peers implements Peers for a node.
type peers struct{ *node }

// reach returns another node, or nil. The caller must hold w.mu.
func (p peers) reach(i int) *node {
	w, other := p.w, p.w.nodes[i]
	if other == nil || other.dead || p.dead || i != p.index && (w.isolated == i || w.isolated == p.index) {
		return nil
	}
	return other
}

func (p peers) Placement(string) Placement {
	result, live := Placement{Rank: Replicas, Joined: true}, 0
	p.w.set(func() {
		for _, i := range p.w.replicas {
			switch {
			case i == p.index:
				result.Rank = live
			case time.Since(p.w.changed) < detectionTime || p.reach(i) != nil:
				result.Others = append(result.Others, strconv.Itoa(i))
			default:
				continue
			}
			live++
		}
		result.Degraded, result.Minority = live < len(p.w.replicas), 2*live <= len(p.w.replicas)
	})
	return result
}

func (p peers) Exchange(ctx context.Context, member string, request Request) (Response, error) {
	i, _ := strconv.Atoi(member)
	request = transmit(p.w, request)
	var other *node
	if p.w.set(func() { other = p.reach(i) }); other == nil {
		<-ctx.Done()
		return Response{}, ctx.Err()
	}
	response, err := other.Exchange(request)
	return transmit(p.w, response), err
}

func transmit[T any](w *world, sent T) (received T) {
	var delay time.Duration
	w.set(func() { delay = between(w.jitter, 0, 20*time.Millisecond) })
	time.Sleep(delay)
	text, err := json.Marshal(sent)
	if err := errors.Join(err, json.Unmarshal(text, &received)); err != nil {
		w.t.Error(err)
	}
	if len(text) > 2*pageBytes {
		w.t.Errorf("a message has %d bytes", len(text))
	}
	w.set(func() { w.exchangedBytes += len(text) })
	return received
}

func (n *node) send(ctx context.Context, m delivery.Message, _ delivery.Firewall, _ func(int64) error) delivery.Result {
	w, wait, result := n.w, delivery.Timeout, delivery.Result{}
	if respond := get(w, &w.respond); respond != nil {
		if result = respond(m); result.Err != nil {
			return result
		}
	}
	w.set(func() {
		if !n.dead && !w.receiverDown && w.noEgress != n.index {
			w.messages, wait = append(w.messages, newMessage(m)), w.latency
			w.messages[len(w.messages)-1].sender = n
		}
	})
	if service.Wait(ctx, wait) != nil || wait == delivery.Timeout {
		return delivery.Result{Err: errors.New("timeout"), Retry: true}
	}
	return result
}

// use runs f on the test tenant of a ruler.
func (w *world) use(i int, f func(*Tenant) error) error { return w.useTenant(i, testTenant, f) }

func (w *world) useTenant(i int, id string, f func(*Tenant) error) error {
	t, err := get(w, &w.nodes[i]).Open(w.t.Context(), id)
	if err != nil {
		return err
	}
	defer t.Close()
	return f(t)
}

func (w *world) tryConfigure(i int, text string) (warning string, _ error) {
	err := w.use(i, func(t *Tenant) (err error) {
		warning, err = t.SetDefinition(w.t.Context(), &amconfig.Definition{Text: text}, false, nil)
		return err
	})
	return warning, err
}

func (w *world) configure(text string) {
	w.t.Helper()
	_, err := w.tryConfigure(0, text)
	require.NoError(w.t, err)
}

func (w *world) definition(i int) (text string, _ error) {
	err := w.use(i, func(t *Tenant) error {
		refreshErr := t.Refresh(w.t.Context())
		d, _, err := t.Definition()
		text = d.Text
		return errors.Join(refreshErr, err)
	})
	return text, err
}

func (w *world) trySilence(i int, instance string, d time.Duration) (id string, _ error) {
	s := state.Silence{Matchers: []state.Matcher{{Name: "instance", Value: instance}}, EndsAt: time.Now().Add(d)}
	err := w.use(i, func(t *Tenant) (err error) {
		id, _, err = t.PutSilence(w.t.Context(), "", s)
		return err
	})
	return id, err
}

func (w *world) silence(i int, instance string, d time.Duration) string {
	w.t.Helper()
	id, err := w.trySilence(i, instance, d)
	require.NoError(w.t, err)
	return id
}

func (w *world) expire(i int, id string) {
	w.t.Helper()
	require.NoError(w.t, w.use(i, func(t *Tenant) error {
		_, err := t.ExpireSilence(w.t.Context(), id)
		return err
	}))
}

func (w *world) activeSilences(i int) (ids []string) {
	w.t.Helper()
	require.NoError(w.t, w.use(i, func(t *Tenant) error {
		all, err := t.Silences()
		for id, s := range all {
			if s.StateAt(time.Now()) == state.Active {
				ids = append(ids, id)
			}
		}
		return err
	}))
	return ids
}

func (w *world) report(i int) (r Report) {
	require.NoError(w.t, w.use(i, func(t *Tenant) error {
		r = t.Report()
		return nil
	}))
	return r
}

// newAlert returns an alert that is valid for d.
func newAlert(name, instance any, d time.Duration) model.Alert {
	lset := model.LabelSet{
		"alertname": model.LabelValue(fmt.Sprint(name)), "instance": model.LabelValue(fmt.Sprint(instance)),
	}
	return model.Alert{Labels: lset, StartsAt: time.Now(), EndsAt: time.Now().Add(d)}
}

func (w *world) tryPost(i int, alerts ...model.Alert) error {
	return w.use(i, func(t *Tenant) error { return t.PutAlerts(alerts, false) })
}

func (w *world) post(alerts ...model.Alert) {
	w.t.Helper()
	require.NoError(w.t, w.tryPost(0, alerts...))
}

// receive waits, and returns the messages since the last call.
func (w *world) receive(d time.Duration) (messages []message) {
	time.Sleep(d)
	synctest.Wait()
	w.set(func() { messages, w.messages = w.messages, nil })
	return messages
}

// expect compares the messages within d with texts that list the firing and the resolved instances.
func (w *world) expect(d time.Duration, want ...string) {
	w.t.Helper()
	var got []string
	for _, m := range w.receive(d) {
		got = append(got, fmt.Sprint(m.firing, m.resolved))
	}
	require.Equal(w.t, want, got)
}

// randomPeriods returns the periods in which one alert fires.
func randomPeriods(random *rand.Rand, length time.Duration) (periods []state.Period) {
	for at := time.Now().Add(between(random, 6*time.Minute, time.Hour)); time.Until(at) < length; {
		end := at.Add(between(random, 10*time.Second, []time.Duration{2, 12, 100}[random.IntN(3)]*time.Minute))
		periods = append(periods, state.Period{Start: at, End: end})
		at = end.Add(between(random, time.Minute, time.Hour))
	}
	return periods
}

func between(random *rand.Rand, from, to time.Duration) time.Duration {
	return from + time.Duration(random.Int64N(int64(to-from)))
}

// replay sends an alert as a ruler does. It repeats each resolution for resolvedFor. If that is 0, the alert expires.
func replay(a model.Alert, periods []state.Period, resolvedFor time.Duration, post func(model.Alert)) {
	for i, p := range periods {
		for at := p.Start; at.Before(p.End); at = at.Add(time.Minute) {
			time.Sleep(time.Until(at))
			a.StartsAt, a.EndsAt = p.Start, at.Add(4*time.Minute)
			post(a)
		}
		until := p.End.Add(resolvedFor)
		if i+1 < len(periods) {
			until = timecmp.Earlier(until, periods[i+1].Start)
		}
		for at := p.End; at.Before(until); at = at.Add(time.Minute) {
			time.Sleep(time.Until(at))
			a.EndsAt = p.End
			post(a)
		}
	}
}

func hasAlert(alerts alert.AlertSlice, name model.LabelValue) bool {
	return slices.ContainsFunc(alerts, func(a *alert.Alert) bool { return a.Labels["alertname"] == name })
}
