package alertmanager

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/url"
	"sort"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/alertmanager/delivery"
	"github.com/duramendb/duramen/alertmanager/plan"
	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// rankDelay is how long each replica waits for the previous one to deliver a notification.
const rankDelay = 5 * time.Second

// sender derives the due notifications from a replica, delivers them, and records the results.
// replica.mu guards its fields.
type sender struct {
	*replica

	replicator *replicator
	storage    *storage

	active     *activity // nil while the tenant is idle
	background pacer
	flushJob   job
}

// activity holds what a tenant needs only while it has alerts or requests.
type activity struct {
	sending

	planner *plan.Planner
	// source is the record of the planner's configuration, or nil for the fallback. outdated is true if the
	// stored record must be parsed.
	source   *state.Config
	outdated bool
	memory   memaccount.Charge // covers the planner and its configuration
}

// follow updates the planner after a change of the store. The caller must hold s.mu.
func (s *sender) follow(c state.Change) {
	if a := s.active; a != nil {
		a.outdated = a.outdated || c.Config || c.Reset
		if c.Reset {
			a.planner, a.source = nil, nil
		} else if a.planner != nil {
			a.planner.Apply(c)
		}
	}
	if c.NeedsSaving() || len(c.Revived) > 0 {
		s.flushJob.schedule(0)
	}
}

// planner returns the planner for the current configuration. If the stored configuration cannot be parsed,
// the previous one stays in force. The caller must hold s.mu.
func (s *sender) planner() *plan.Planner {
	if s.active == nil {
		s.active = &activity{sending: newSending(), outdated: true, memory: s.NewCharge(memaccount.Notifications)}
	}
	a := s.active
	if !a.outdated {
		return a.planner
	}
	a.outdated = false

	config, source, err := s.parseConfig()
	s.setFault(faultConfig, err)
	if err != nil && a.planner != nil {
		return a.planner
	}
	a.source = source
	a.planner = plan.New(cmp.Or(config, s.m.fallback), &s.store, func(n int64) error {
		return resize(&a.memory, a.configBytes()+n, a.configBytes()+guaranteedBytes)
	})
	a.memory.Force(a.configBytes() + a.planner.Bytes())
	a.retryNow()
	return a.planner
}

// parseConfig returns the tenant's own configuration and its record, or nil.
func (s *sender) parseConfig() (*amconfig.Config, *state.Config, error) {
	source := s.store.Config()
	if !source.Exists() {
		return nil, nil, nil
	}
	charge := s.NewCharge(memaccount.Notifications)
	defer charge.Release()
	config, err := amconfig.Parse(source.Definition, func(n int64) error {
		return resize(&charge, n, guaranteedWorkBytes)
	})
	if err != nil {
		return nil, nil, fmt.Errorf("the stored configuration is not in force: %w", err)
	}
	return config, source, nil
}

func (a *activity) configBytes() int64 {
	if a.source == nil {
		return 0
	}
	return a.planner.Config().Bytes
}

// deactivate frees the planner. The caller must hold s.mu, and no delivery may be in progress.
func (s *sender) deactivate() {
	if s.active != nil {
		s.active.memory.Release()
		s.active = nil
	}
	s.setFault(faultDelivery, nil)
	s.setFault(faultRouting, nil)
}

// retryOrIdle retries the work whose memory was denied, or frees the planner. The caller must hold s.mu.
func (s *sender) retryOrIdle() {
	switch a := s.active; {
	case a == nil:
	case s.errs[faultConfig] != nil:
		a.outdated = true
	case s.store.Alerts.Len() == 0 && a.marked == 0:
		s.deactivate()
	case a.planner != nil:
		a.planner.RetryDenied()
	}
	if s.active != nil || s.store.Alerts.Len() > 0 {
		s.flushJob.schedule(0)
	}
}

// prunable returns the arguments of state.Store.PruneAlerts that depend on the planner. The caller must
// hold s.mu.
func (s *sender) prunable(maxAlerts int) (expendable func(model.Fingerprint) bool, inUse func(string) bool) {
	inUse = func(string) bool { return s.store.Alerts.Len() > 0 }
	expendable = func(model.Fingerprint) bool { return false }
	if a := s.active; a != nil && !a.outdated && s.errs[faultConfig] == nil && s.store.Complete() {
		inUse = a.planner.InUse
		crowded := maxAlerts > 0 && s.store.Alerts.Len() > maxAlerts/2 || s.errs[faultRejected] != nil
		if crowded || !s.hasReceivers() {
			expendable = a.planner.Settled
		}
	}
	return expendable, inUse
}

// flush starts the deliveries that are due on this replica, and schedules the next flush.
func (s *sender) flush(context.Context) {
	placement := s.m.peers.Placement(s.id)
	delay := time.Duration(placement.Rank) * rankDelay
	if placement.Minority {
		delay += Replicas * rankDelay // The majority sends first.
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.replicator.notePlacement(placement)
	if s.deleting || s.m.draining.Load() || s.active == nil && s.store.Alerts.Len() == 0 {
		s.setFault(faultDelivery, nil)
		return
	}
	if wait := s.background.delay(); wait > 0 {
		s.flushJob.schedule(wait)
		return
	}

	begin, interrupt := time.Now(), deadline(timeSlice)
	planner := s.planner()
	a := s.active
	defer func() {
		s.background.spend(time.Since(begin))
		a.memory.Force(a.configBytes() + planner.Bytes())
		s.setFault(faultRouting, planner.Err())
		s.setFault(faultDelivery, a.err())
	}()
	if !planner.Index(s.m.now(), interrupt) {
		s.flushJob.schedule(0)
		return
	}

	at := s.m.now().Add(-delay)
	due, next, complete := planner.At(at, s.hold()).Due(interrupt)
	marked, wait := a.mark(a.track(due, complete))
	if len(marked) > 0 {
		s.owner.start(func(ctx context.Context) { s.confirm(ctx, marked) })
	}
	if !next.IsZero() {
		s.flushJob.schedule(min(wait, next.Add(delay).Sub(s.m.now())))
	}
}

// confirm starts the marked deliveries that are still due after an exchange with the other replicas.
func (s *sender) confirm(ctx context.Context, marked []*attempt) {
	others := s.replicator.catchUp(ctx)

	s.mu.Lock()
	defer s.mu.Unlock()
	begin, planner := time.Now(), s.planner()
	// The replicas do not request the marks of other rulers. Such a ruler sends only if it reaches no replica.
	responsible := others.IsReplica() || others.responses == 0
	maySend := responsible && !s.deleting && planner.Index(s.m.now(), deadline(timeSlice))
	view := planner.At(s.m.now(), s.hold())
	for _, a := range marked {
		if maySend && !others.marks[a.key] {
			if n, due := view.Notification(a.key); due {
				config, private := planner.Config(), s.active.source != nil && s.active.source.Private
				s.owner.start(func(ctx context.Context) { s.deliver(ctx, a, n, config, private) })
				continue
			}
		}
		// Two replicas can see each other's mark. The random pause lets one of them go first.
		s.unmark(a, time.Second+rand.N(rankDelay-time.Second), false)
	}
	s.background.spend(time.Since(begin))
}

// unmark ends an attempt. The caller must hold s.mu.
func (s *sender) unmark(a *attempt, pause time.Duration, throttled bool) {
	a.marked, a.retryAt, a.throttled = false, time.Now().Add(pause), throttled
	s.active.marked--
	close(a.done)
	s.flushJob.schedule(0)
}

// deliver makes one attempt, and records the result. It removes the mark in the same step, so another
// replica sees either the mark or the result.
func (s *sender) deliver(ctx context.Context, a *attempt, n plan.Notification, config *amconfig.Config, private bool) {
	var row *state.Delivery
	result := delivery.Result{ReceiverData: n.Entry.ReceiverData}
	if len(n.Alerts) > 0 {
		row, result = s.send(ctx, n, config, private)
		s.m.recordDelivery(s.id, row, n.Integration.Kind, result.Err, a.failures == 0)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.background.spend(result.Work)
	if row != nil && s.active.planner != nil && s.active.planner.Config() == config {
		s.active.failing[n.Integration] = result.Err != nil
	}
	s.applied(s.store.PruneFuture(a.key, s.m.now()))
	if failed := s.store.History.Get(a.key); failed != nil && row != nil {
		row.At, row.Attempts = state.After(failed.At, row.At), failed.Attempts+1
	}
	if result.Err != nil {
		s.accept(state.State{History: map[string]*state.Delivery{a.key: row}})
		pause := max(result.RetryAfter, min(time.Second<<min(a.failures, 5), maxBackoff))
		if !result.Retry {
			pause = max(pause, n.Route.RouteOpts.GroupInterval)
		}
		a.failures++
		s.unmark(a, min(pause, maxRetryAfter), result.RetryAfter > 0)
		return
	}

	entry := n.Entry
	entry.SentAt, entry.ReceiverData = s.m.now(), result.ReceiverData
	entry.Tick = timecmp.Earlier(entry.Tick, entry.SentAt) // The clock may have been corrected meanwhile.
	if last := s.store.Log.Get(a.key); last != nil {
		entry.SentAt = state.After(last.SentAt, entry.SentAt)
	}
	change := state.State{Log: map[string]*state.Entry{a.key: &entry}}
	if row != nil {
		entry.SentAt = timecmp.Later(entry.SentAt, row.At)
		change.History = map[string]*state.Delivery{fmt.Sprintf("%s/%d", a.key, row.At.UnixNano()): row}
	}
	s.accept(change)
	s.storage.scheduleSave(0) // A crash before the save causes a duplicate.
	s.unmark(a, 0, false)
	delete(s.active.attempts, a.key)
}

// send passes a notification to its receiver, and returns its row for the history.
func (s *sender) send(
	ctx context.Context, n plan.Notification, config *amconfig.Config, private bool,
) (*state.Delivery, delivery.Result) {
	sort.Stable(n.Alerts)
	message := delivery.Message{
		Tenant: s.id, Config: config, Integration: *n.Integration, Route: n.Route, Reason: n.Reason,
		GroupKey: fmt.Sprintf("%s:%s", n.Route.Key(), n.GroupLabels), GroupLabels: n.GroupLabels,
		Alerts: n.Alerts, ReceiverData: n.Entry.ReceiverData,
	}
	if config.Operator { // Receivers identify incidents by this key. One tenant must not resolve another's.
		message.GroupKey = s.id + "/" + message.GroupKey
	}

	charge := s.NewCharge(memaccount.Notifications)
	defer charge.Release()
	var result delivery.Result
	if message.ExternalURL, result.Err = url.Parse(s.m.opts.ExternalURL()); result.Err == nil {
		// Templates append paths such as /#/alerts. These links must open the web UI for the right tenant.
		message.ExternalURL.RawQuery = url.Values{"tenant": {s.id}}.Encode()
		firewall := delivery.Firewall{Allowed: s.m.networks, Private: private && s.m.opts.LocalOnly}
		result = s.m.opts.Send(ctx, message, firewall, func(n int64) error {
			return resize(&charge, n, guaranteedWorkBytes)
		})
	}

	row := &state.Delivery{
		At: s.m.now(), Receiver: n.Integration.Receiver, Integration: n.Integration.String(), Group: n.GroupLabels,
		Reason: n.Reason.String(), Firing: len(n.Entry.Firing), Resolved: len(n.Alerts) - len(n.Entry.Firing),
		Attempts: 1, Member: s.m.opts.Self, Warning: result.Warning,
	}
	if result.Err != nil {
		s.failed.Add(1, row.At)
	}
	switch hidden := !s.MaySee(config); {
	case result.Err != nil && hidden:
		row.Error = cmp.Or(result.Summary, "delivery failed")
	case result.Err != nil:
		row.Error = result.Err.Error()
	case hidden:
		row.Warning = result.Summary
	}
	return row, result
}
