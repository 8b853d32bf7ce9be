package alertmanager

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/url"
	"slices"
	"sort"
	"time"

	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/internal/memaccount"
	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/ruler/alertmanager/amconfig"
	"github.com/duramendb/duramen/ruler/alertmanager/delivery"
	"github.com/duramendb/duramen/ruler/alertmanager/plan"
	"github.com/duramendb/duramen/ruler/alertmanager/state"
)

const (
	// rankDelay is how long each replica waits for the previous one to deliver a notification.
	rankDelay = 5 * time.Second

	// maxSends and sendsPerSecond limit the deliveries of a tenant on one replica. Half of the slots are
	// reserved for integrations that hold none, and failing integrations get at most half. A slow receiver
	// therefore does not delay the others.
	maxSends       = 8
	sendsPerSecond = 10

	maxBackoff = 30 * time.Second
	// maxRetryAfter limits the pause after a rejection. It leaves several attempts within state.MaxLateness.
	maxRetryAfter = 10 * time.Minute
	// maxBacklog is how long a notification may wait for its first attempt before that is reported.
	maxBacklog = 5 * time.Minute
)

// sending is the part of an activity that tracks the due notifications.
type sending struct {
	attempts map[string]*attempt // by log key
	marked   int                 // number of marked attempts
	// failing holds the integrations whose last attempt has failed.
	failing map[*amconfig.Integration]bool
	limiter *rate.Limiter
	// plannedAt is when a flush last examined all streams.
	plannedAt time.Time
}

// attempt tracks the delivery of a stream's notification on this replica.
type attempt struct {
	key         string
	integration *amconfig.Integration
	dueSince    time.Time
	marked      bool
	done        chan struct{} // closed when the mark is removed
	failures    int
	retryAt     time.Time
	// throttled is true if the receiver has requested the pause until retryAt.
	throttled bool
}

func newSending() sending {
	return sending{
		attempts: map[string]*attempt{}, limiter: rate.NewLimiter(sendsPerSecond, sendsPerSecond),
		failing: map[*amconfig.Integration]bool{}, plannedAt: time.Now(),
	}
}

// marks returns Response.Marks.
func (s *sending) marks() (keys []string) {
	for key, a := range s.attempts {
		if a.marked || a.throttled && time.Until(a.retryAt) > 0 {
			keys = append(keys, key)
		}
	}
	return keys
}

// running returns a channel for each marked attempt, which is closed at its end.
func (s *sending) running() (done []chan struct{}) {
	for _, a := range s.attempts {
		if a.marked {
			done = append(done, a.done)
		}
	}
	return done
}

// retryNow ends all pauses, because a new configuration may have fixed their cause.
func (s *sending) retryNow() {
	clear(s.failing)
	for _, a := range s.attempts {
		a.retryAt = time.Time{}
	}
}

// track creates an attempt for each due stream, and returns the unmarked ones in the order of sending.
func (s *sending) track(due []*plan.Stream, complete bool) (waiting []*attempt) {
	keys := make(map[string]bool, len(due))
	for _, stream := range due {
		keys[stream.Key] = true
		if s.attempts[stream.Key] == nil {
			s.attempts[stream.Key] = &attempt{key: stream.Key, dueSince: time.Now()}
		}
		if a := s.attempts[stream.Key]; !a.marked {
			a.integration = stream.Integration
			waiting = append(waiting, a)
		}
	}
	if complete {
		s.plannedAt = time.Now()
		maps.DeleteFunc(s.attempts, func(key string, a *attempt) bool { return !a.marked && !keys[key] })
	}
	slices.SortFunc(waiting, func(a, b *attempt) int {
		return cmp.Or(cmp.Compare(a.failures, b.failures), a.dueSince.Compare(b.dueSince))
	})
	return waiting
}

// mark marks the attempts that may start now. It also returns the time after which further ones may.
func (s *sending) mark(waiting []*attempt) (marked []*attempt, wait time.Duration) {
	perIntegration, retries := map[*amconfig.Integration]int{}, 0
	count := func(a *attempt) {
		perIntegration[a.integration]++
		if s.failing[a.integration] {
			retries++
		}
	}
	hasSlot := func(a *attempt) bool {
		switch {
		case s.failing[a.integration] && retries >= maxSends/2:
			return false
		case perIntegration[a.integration] > 0:
			return s.marked < maxSends/2
		}
		return s.marked < maxSends
	}
	for _, a := range s.attempts {
		if a.marked {
			count(a)
		}
	}

	wait = maintenanceInterval
	for _, a := range waiting {
		switch pause := time.Until(a.retryAt); {
		case pause > 0:
			wait = min(wait, pause)
		case !hasSlot(a):
			// The end of a delivery causes the next flush.
		case !s.limiter.Allow():
			return marked, min(wait, maxSends/2*time.Second/sendsPerSecond)
		default:
			a.marked, a.done = true, make(chan struct{})
			s.marked++
			count(a)
			marked = append(marked, a)
		}
	}
	return marked, wait
}

// err reports the notifications that are failing or overdue.
func (s *sending) err() error {
	failing, overdue := 0, time.Since(s.plannedAt) > maxBacklog
	for _, a := range s.attempts {
		failing += min(a.failures, 1)
		overdue = overdue || time.Since(a.dueSince) > maxBacklog
	}
	switch {
	case failing > 0:
		return fmt.Errorf("deliveries are failing (%d pending); the history has the errors", failing)
	case overdue:
		return fmt.Errorf("notifications have been waiting for over %s; group the alerts by fewer labels, or "+
			"simplify the matchers and templates", maxBacklog)
	}
	return nil
}

// flush starts the deliveries that are due on this replica, and schedules the next flush.
func (t *Tenant) flush(context.Context) {
	placement := t.m.peers.Placement(t.id)
	delay := time.Duration(placement.Rank) * rankDelay
	if placement.Minority {
		delay += Replicas * rankDelay // The majority sends first.
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.notePlacement(placement)
	if t.deleting || t.m.draining.Load() || t.active == nil && t.store.Alerts.Len() == 0 {
		t.setFault(faultDelivery, nil)
		return
	}
	if wait := t.background.delay(); wait > 0 {
		t.schedule(&t.flushJob, wait)
		return
	}

	begin, interrupt := time.Now(), deadline(timeSlice)
	planner := t.planner()
	a := t.active
	defer func() {
		t.background.spend(time.Since(begin))
		a.memory.Force(a.configBytes() + planner.Bytes())
		t.setFault(faultRouting, planner.Err())
		t.setFault(faultDelivery, a.err())
	}()
	if !planner.Index(t.m.now(), interrupt) {
		t.schedule(&t.flushJob, 0)
		return
	}

	at := t.m.now().Add(-delay)
	due, next, complete := planner.At(at, t.hold()).Due(interrupt)
	marked, wait := a.mark(a.track(due, complete))
	if len(marked) > 0 {
		t.m.start(t, func(ctx context.Context) { t.confirm(ctx, marked) })
	}
	if !next.IsZero() {
		t.schedule(&t.flushJob, min(wait, next.Add(delay).Sub(t.m.now())))
	}
}

// confirm starts the marked deliveries that are still due after an exchange with the other replicas.
func (t *Tenant) confirm(ctx context.Context, marked []*attempt) {
	others := t.catchUp(ctx)

	t.mu.Lock()
	defer t.mu.Unlock()
	begin, planner := time.Now(), t.planner()
	// The replicas do not request the marks of other rulers. Such a ruler sends only if it reaches no replica.
	responsible := others.IsReplica() || others.responses == 0
	maySend := responsible && !t.deleting && planner.Index(t.m.now(), deadline(timeSlice))
	view := planner.At(t.m.now(), t.hold())
	for _, a := range marked {
		if maySend && !others.marks[a.key] {
			if n, due := view.Notification(a.key); due {
				config, private := planner.Config(), t.active.source != nil && t.active.source.Private
				t.m.start(t, func(ctx context.Context) { t.deliver(ctx, a, n, config, private) })
				continue
			}
		}
		// Two replicas can see each other's mark. The random pause lets one of them go first.
		t.unmark(a, time.Second+rand.N(rankDelay-time.Second), false)
	}
	t.background.spend(time.Since(begin))
}

// unmark ends an attempt. The caller must hold t.mu.
func (t *Tenant) unmark(a *attempt, pause time.Duration, throttled bool) {
	a.marked, a.retryAt, a.throttled = false, time.Now().Add(pause), throttled
	t.active.marked--
	close(a.done)
	t.schedule(&t.flushJob, 0)
}

// deliver makes one attempt, and records the result. It removes the mark in the same step, so another
// replica sees either the mark or the result.
func (t *Tenant) deliver(ctx context.Context, a *attempt, n plan.Notification, config *amconfig.Config, private bool) {
	var row *state.Delivery
	result := delivery.Result{ReceiverData: n.Entry.ReceiverData}
	if len(n.Alerts) > 0 {
		row, result = t.send(ctx, n, config, private)
		t.m.recordDelivery(t.id, row, n.Integration.Kind, result.Err, a.failures == 0)
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.background.spend(result.Work)
	if row != nil && t.active.planner != nil && t.active.planner.Config() == config {
		t.active.failing[n.Integration] = result.Err != nil
	}
	t.applied(t.store.PruneFuture(a.key, t.m.now()))
	if failed := t.store.History.Get(a.key); failed != nil && row != nil {
		row.At, row.Attempts = state.After(failed.At, row.At), failed.Attempts+1
	}
	if result.Err != nil {
		t.accept(state.State{History: map[string]*state.Delivery{a.key: row}})
		pause := max(result.RetryAfter, min(time.Second<<min(a.failures, 5), maxBackoff))
		if !result.Retry {
			pause = max(pause, n.Route.RouteOpts.GroupInterval)
		}
		a.failures++
		t.unmark(a, min(pause, maxRetryAfter), result.RetryAfter > 0)
		return
	}

	entry := n.Entry
	entry.SentAt, entry.ReceiverData = t.m.now(), result.ReceiverData
	entry.Tick = timecmp.Earlier(entry.Tick, entry.SentAt) // The clock may have been corrected meanwhile.
	if last := t.store.Log.Get(a.key); last != nil {
		entry.SentAt = state.After(last.SentAt, entry.SentAt)
	}
	change := state.State{Log: map[string]*state.Entry{a.key: &entry}}
	if row != nil {
		entry.SentAt = timecmp.Later(entry.SentAt, row.At)
		change.History = map[string]*state.Delivery{fmt.Sprintf("%s/%d", a.key, row.At.UnixNano()): row}
	}
	t.accept(change)
	t.scheduleSave(0) // A crash before the save causes a duplicate.
	t.unmark(a, 0, false)
	delete(t.active.attempts, a.key)
}

// send passes a notification to its receiver, and returns its row for the history.
func (t *Tenant) send(
	ctx context.Context, n plan.Notification, config *amconfig.Config, private bool,
) (*state.Delivery, delivery.Result) {
	sort.Stable(n.Alerts)
	message := delivery.Message{
		Tenant: t.id, Config: config, Integration: *n.Integration, Route: n.Route, Reason: n.Reason,
		GroupKey: fmt.Sprintf("%s:%s", n.Route.Key(), n.GroupLabels), GroupLabels: n.GroupLabels,
		Alerts: n.Alerts, ReceiverData: n.Entry.ReceiverData,
	}
	if config.Operator { // Receivers identify incidents by this key. One tenant must not resolve another's.
		message.GroupKey = t.id + "/" + message.GroupKey
	}

	charge := t.NewCharge(memaccount.Notifications)
	defer charge.Release()
	var result delivery.Result
	if message.ExternalURL, result.Err = url.Parse(t.m.opts.ExternalURL()); result.Err == nil {
		// Templates append paths such as /#/alerts. These links must open the web UI for the right tenant.
		message.ExternalURL.RawQuery = url.Values{"tenant": {t.id}}.Encode()
		firewall := delivery.Firewall{Allowed: t.m.networks, Private: private && t.m.opts.LocalOnly}
		result = t.m.opts.Send(ctx, message, firewall, func(n int64) error {
			return resize(&charge, n, guaranteedWorkBytes)
		})
	}

	row := &state.Delivery{
		At: t.m.now(), Receiver: n.Integration.Receiver, Integration: n.Integration.String(), Group: n.GroupLabels,
		Reason: n.Reason.String(), Firing: len(n.Entry.Firing), Resolved: len(n.Alerts) - len(n.Entry.Firing),
		Attempts: 1, Member: t.m.opts.Self, Warning: result.Warning,
	}
	if result.Err != nil {
		t.failed.Add(1, row.At)
	}
	switch hidden := !t.MaySee(config); {
	case result.Err != nil && hidden:
		row.Error = cmp.Or(result.Summary, "delivery failed")
	case result.Err != nil:
		row.Error = result.Err.Error()
	case hidden:
		row.Warning = result.Summary
	}
	return row, result
}
