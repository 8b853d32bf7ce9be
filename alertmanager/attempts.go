package alertmanager

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/alertmanager/plan"
)

const (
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
