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
	// firstBackoff and maxBackoff bound the delay before a failed subrequest is retried. The delays
	// are short because a restarting ingester rejects connections immediately, which makes a retry
	// cheap.
	firstBackoff = 10 * time.Millisecond
	maxBackoff   = 100 * time.Millisecond
	// maxNamed is the maximum number of members that a quorum error lists. maxReason is the maximum
	// length in bytes of the text for each member.
	maxNamed, maxReason = 5, 250
)

// backoff returns the delay before the next retry. The delay grows exponentially, and jitter
// shortens it by up to half.
func backoff(attempts int) time.Duration {
	d := maxBackoff
	if attempts < 4 {
		d = firstBackoff << attempts
	}
	return d - rand.N(d/2)
}

// wait blocks until a quorum of replicas has stored or rejected every sample, or until that has
// become impossible. It retries the failed ingester requests that are still needed for a quorum. If
// the ring has changed when a retry is due, wait returns errReroute, because the samples may now
// belong to other ingesters.
func (p *push) wait(ctx context.Context) error {
	if p.timer == nil {
		p.timer = time.NewTimer(time.Until(p.deadline))
	}
	defer p.timer.Stop()
	for {
		due, next, finished := p.dueRetries(time.Now())
		switch {
		case finished:
			return p.outcome()
		case len(due) > 0 && p.r.snapshot() != p.placement.snapshot:
			p.r.metrics.retries.WithLabelValues(retryMoved).Inc()
			return errReroute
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

// dueRetries checks which failed requests to ingesters need a retry. It returns the requests to
// retry now (due) and the time of the next check (next). The "finished" result is true if waiting
// longer is pointless: the outcome of every sample is known, the deadline has passed, or no request
// is running or worth retrying.
func (p *push) dueRetries(now time.Time) (due []*subrequest, next time.Time, finished bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.tracker.undecided == 0 {
		return nil, next, true
	}
	next, finished = p.deadline, true
	if !now.Before(next) {
		next = next.Add(p.r.cfg.ResponseGrace)
		if !now.Before(next) || !slices.ContainsFunc(p.subrequests, p.awaited) {
			return nil, next, true
		}
	}

	for _, s := range p.subrequests {
		switch {
		case s.inflight:
			finished = false
		case s.err == nil || permanent(s.err) || !p.tracker.anyUndecided(s.items):
		case !s.retryAt.After(now):
			finished = false
			due = append(due, s)
			p.tracker.recordRetry(s.items)
		default:
			finished = false
			if s.retryAt.Before(next) {
				next = s.retryAt
			}
		}
	}
	return due, next, finished
}

// awaited reports whether the response to s is worth waiting for after the deadline. An item that skips a
// replica does not wait, because it is resent to all replicas instead.
func (p *push) awaited(s *subrequest) bool {
	return s.inflight && slices.ContainsFunc(s.items, func(i int32) bool {
		return !p.tracker.items[i].skipsReplica && p.tracker.anyUndecided([]int32{i})
	})
}

// permanent reports whether a write to an ingester failed with an error that retrying cannot fix.
func permanent(err error) bool {
	kind := errkind.Of(err)
	return kind == errkind.Invalid || kind == errkind.TooLarge || kind == errkind.Gone
}

// anyResponse returns false if a write contains only metadata or exemplars and no ingester has
// responded to it. Such a write needs no quorum, but it may have been lost, so the client should
// retry. For all other writes, anyResponse returns true.
func (p *push) anyResponse() bool {
	empty := true
	for i := range p.tracker.items {
		it := &p.tracker.items[i]
		if it.samples() > 0 || it.responses > 0 {
			return true
		}
		empty = false
	}
	return empty // no items, because all series were stale
}

// outcome returns nil if a quorum of replicas has stored or rejected every sample. Otherwise it
// returns an error that states how many samples lack a quorum and which ingesters did not respond.
func (p *push) outcome() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.tracker.undecided > 0 {
		p.tracker.resendSkipping()
	}
	if p.tracker.undecided == 0 && p.anyResponse() {
		return nil
	}

	p.r.metrics.noQuorum.Inc()
	worst, samples := p.tracker.worstUndecided()
	if err := p.permanentError(); err != nil {
		return err
	}

	text := "no replica responded"
	if worst != nil {
		text = fmt.Sprintf("no quorum for %d of %d samples: %d of %d replicas responded, %d required", samples,
			len(p.b.Floats)+len(p.b.Histograms), worst.responses, worst.replicas, p.tracker.quorum)
	}
	return errkind.New(errkind.Unavailable, "%s; %s", text, strings.Join(p.failedMembers(), "; "))
}

// permanentError returns an ingester's error if non-retryable errors make it impossible for the
// write to reach a quorum. It returns nil while the write can still succeed, which is the case if a
// needed ingester has not responded yet or has failed only temporarily.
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

// failedMembers describes the ingesters that prevented a write from reaching a quorum, for the
// error message to the client. Each string has the ingester's ID, zone and error.
func (p *push) failedMembers() (out []string) {
	for _, s := range p.subrequests {
		succeeded := s.err == nil && !s.inflight
		if succeeded || p.tracker.undecided > 0 && !p.tracker.anyUndecided(s.items) {
			continue
		}

		text := s.to.id
		if s.to.zone != "" {
			text += " in zone " + s.to.zone
		}
		if s.err != nil {
			text += ": " + s.err.Error()
		} else {
			text += ": no response within " + (p.r.cfg.PushTimeout + p.r.cfg.ResponseGrace).String()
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
