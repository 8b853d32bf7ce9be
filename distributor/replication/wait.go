package replication

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// firstBackoff and maxBackoff are the waits before a failed subrequest is sent again: a member that restarts refuses
	// connections at once, so that a try costs little.
	firstBackoff = 10 * time.Millisecond
	maxBackoff   = 100 * time.Millisecond
	// maxNamed bounds the members that an error names, maxReason what it says of each, in bytes.
	maxNamed, maxReason = 5, 250
)

// backoff is the wait before the next try, with up to a half taken off by chance.
func backoff(attempts int) time.Duration {
	d := maxBackoff
	if attempts < 4 {
		d = firstBackoff << attempts
	}
	return d - rand.N(d/2)
}

// wait returns when all samples are decided, or cannot be any more. Meanwhile it sends subrequests that failed again, while
// somebody needs their answers. When the ring has changed since, errAgain: it may have others who take the samples.
func (p *push) wait(ctx context.Context) error {
	if p.timer == nil {
		p.timer = time.NewTimer(time.Until(p.deadline))
	}
	defer p.timer.Stop()
	for {
		due, next, over := p.todo(time.Now())
		switch {
		case over:
			return p.outcome()
		case len(due) > 0 && p.r.snapshot() != p.placement.snapshot:
			p.r.metrics.retries.WithLabelValues(retryMoved).Inc()
			return errAgain
		case len(due) > 0:
			p.r.metrics.retries.WithLabelValues(retryFailed).Add(float64(len(due)))
			p.r.signalStaleRing() // Another ingester may have become ACTIVE unnoticed.
			p.send(due)
			continue
		}
		p.timer.Reset(time.Until(next))
		select {
		case <-p.signal:
		case <-p.timer.C:
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return p.outcome()
			}
			return ctx.Err()
		}
	}
}

// todo returns the subrequests that are to be sent again now, and when to look again at the latest; or that it is over: all
// samples are decided, or cannot be any more.
func (p *push) todo(now time.Time) (due []*subrequest, next time.Time, over bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.tracker.undecided == 0 || !now.Before(p.deadline) {
		return nil, next, true
	}
	next, over = p.deadline, true
	for _, s := range p.subrequests {
		switch {
		case s.inflight:
			over = false
		case s.err == nil || permanent(s.err) || !p.tracker.anyUndecided(s.items):
		case !s.retryAt.After(now):
			over = false
			due = append(due, s)
			p.tracker.retried(s.items)
		default:
			over = false
			if s.retryAt.Before(next) {
				next = s.retryAt
			}
		}
	}
	return due, next, over
}

// permanent reports whether an error says that a subrequest can never be stored as it is: it is not sent again.
func permanent(err error) bool {
	kind := errkind.Of(err)
	return kind == errkind.Invalid || kind == errkind.TooLarge || kind == errkind.Gone
}

// anyAnswer reports whether anybody has answered, for a push that has no samples: metadata and exemplars need no quorum, but
// when nobody has them they ought to come again.
func (p *push) anyAnswer() bool {
	bare := true
	for i := range p.tracker.items {
		it := &p.tracker.items[i]
		if it.samples() > 0 || it.answers > 0 {
			return true
		}
		bare = false
	}
	return bare // everything was stale
}

// outcome is nil when all samples are decided. Else it says which of them lack a quorum, and who did not answer.
func (p *push) outcome() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.tracker.undecided > 0 {
		p.tracker.resendSkipping()
	}
	if p.tracker.undecided == 0 && p.anyAnswer() {
		return nil
	}
	p.r.metrics.noQuorum.Inc()
	worst, samples := p.tracker.leastAnswered()
	if err := p.permanentError(); err != nil {
		return err
	}
	text := "no replica answered"
	if worst != nil {
		text = fmt.Sprintf("no quorum for %d of %d samples: %d of %d replicas answered where %d are needed", samples,
			len(p.b.Floats)+len(p.b.Histograms), worst.answers, worst.replicas, p.tracker.quorum)
	}
	return errkind.New(errkind.Unavailable, "%s; %s", text, strings.Join(p.failedMembers(), "; "))
}

// permanentError returns the error of a subrequest that can never be stored, if nothing else is to blame.
func (p *push) permanentError() (err error) {
	for _, s := range p.subrequests {
		switch {
		case s.err == nil && !s.inflight || !p.tracker.anyUndecided(s.items):
		case s.inflight || !permanent(s.err):
			return nil
		default:
			err = fmt.Errorf("%s: %w", s.to.id, s.err)
		}
	}
	return err
}

// failedMembers names the members that have not answered for undecided samples, and why.
func (p *push) failedMembers() (out []string) {
	for _, s := range p.subrequests {
		if s.err == nil && !s.inflight || p.tracker.undecided > 0 && !p.tracker.anyUndecided(s.items) {
			continue
		}
		text := s.to.id
		if s.to.zone != "" {
			text += " in zone " + s.to.zone
		}
		if s.err != nil {
			text += ": " + s.err.Error()
		} else {
			text += ": no answer within " + p.r.cfg.PushTimeout.String()
		}
		if len(text) > maxReason {
			text = strings.ToValidUTF8(text[:maxReason], "") + "…"
		}
		out = append(out, text)
	}
	slices.Sort(out)
	out = slices.Compact(out)
	if more := len(out) - maxNamed; more > 0 {
		out = append(out[:maxNamed], fmt.Sprintf("%d more", more))
	}
	return out
}
