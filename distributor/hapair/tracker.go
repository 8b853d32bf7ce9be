package hapair

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// claimTimeout is how long a distributor waits for the response of a voter.
	claimTimeout = 2 * time.Second
	// FailoverWait is how long a request should wait for the leader to either renew its lease or time
	// out. A standby's samples are undecided from 15 seconds after the leader's last claimed sample, and
	// the leader times out about 10 seconds later. Prometheus cancels a request after 30 seconds.
	FailoverWait = 15 * time.Second
	// ClaimWait is how long a request should wait if it cannot afford FailoverWait. It is enough for a
	// leader to renew its lease.
	ClaimWait = claimInterval

	// maxRounds limits the claims of one pair that are in flight.
	maxRounds = 16
	// usualVoters is the number of voters for which a pair is charged until its first claim.
	usualVoters = 3
	// callBytes estimates the memory of one goroutine of a claim.
	callBytes = 8 << 10
	// ballotRetention is how long the votes on a pair stay cached without a write.
	ballotRetention = 10 * time.Minute
)

// ErrStandby is wrapped by the error of Tracker.Decide if the voters are reachable, but have not
// leased the time of some samples yet. That is normal for a standby that is ahead of its leader.
var ErrStandby = errors.New("the leader has neither reached these samples nor timed out")

// Batch describes the samples of one replica in a write request. Tracker.Decide sets their verdicts.
type Batch struct {
	Source

	// MinTime and MaxTime are the timestamps of the oldest and the newest sample. If MinTime is after
	// MaxTime, the batch is empty. It then claims no lease, and its verdict is Store.
	MinTime, MaxTime int64

	runs  []run // empty if the samples are one run
	spans []span
}

// Reset prepares b for the samples of another request. It keeps the memory of b.
func (b *Batch) Reset(s Source, minTime, maxTime int64) {
	*b = Batch{Source: s, MinTime: minTime, MaxTime: maxTime, runs: b.runs[:0], spans: b.spans[:0]}
}

// NeedsTimes reports whether the samples can have a long pause. The caller must then pass each timestamp to
// AddTime, or the replica would also lease the time in which it has no samples.
func (b *Batch) NeedsTimes() bool { return clampTime(b.MaxTime)-clampTime(b.MinTime) > runBreak }

// AddTime records the timestamp of a sample.
func (b *Batch) AddTime(t int64) {
	if n := len(b.runs); n == 0 || t < b.runs[n-1].From || t > b.runs[n-1].To {
		b.runs = addRun(b.runs, run{clampTime(t), clampTime(t)}, runBreak)
	}
}

// Uniform reports whether all samples have the same verdict.
func (b *Batch) Uniform() bool { return len(b.spans) == 1 }

// At returns the verdict for the timestamp t, which must belong to a sample of b.
func (b *Batch) At(t int64) Verdict {
	i := len(b.spans) - 1
	for i > 0 && t < b.spans[i].from {
		i--
	}
	return b.spans[i].verdict
}

// electorate connects a Tracker to the voters.
type electorate interface {
	voters() (_ []ring.Member, quorum int)
	send(ctx context.Context, voter ring.Member, c claim) (vote, error)
}

// Tracker decides in a distributor which samples of HA pairs are stored. It sends claims to the
// voters and caches their votes. It is safe for concurrent use, and must be closed.
type Tracker struct {
	electorate electorate
	limits     tenant.LimitsSource
	accounts   *memaccount.Accounts
	claims     *prometheus.CounterVec

	ctx    context.Context //nolint:containedctx // A claim outlives the request that started it.
	cancel context.CancelFunc
	rounds sync.WaitGroup

	mu      sync.Mutex // guards the following fields and all trackedPairs
	tenants map[string]map[string]*trackedPair
	sweeper *time.Timer // calls sweep; nil before the first pair
}

// trackedPair is a distributor's state of one pair.
type trackedPair struct {
	ballot

	charge  memaccount.Charge
	used    time.Time
	rounds  int           // claims in flight
	changed chan struct{} // closed and replaced when a voter responds
}

func newTracker(
	e electorate, limits tenant.LimitsSource, accounts *memaccount.Accounts, reg prometheus.Registerer,
) *Tracker {
	t := &Tracker{electorate: e, limits: limits, accounts: accounts, tenants: map[string]map[string]*trackedPair{}}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.claims = promauto.With(reg).NewCounterVec(prometheus.CounterOpts{
		Name: "duramen_ha_claims_total",
		Help: "Total number of lease requests for HA pairs that this distributor sent to ingesters, by result.",
	}, []string{"result"})
	t.claims.WithLabelValues("ok")
	t.claims.WithLabelValues("failed")
	return t
}

// Close cancels the claims in flight and waits for them. It always returns nil.
func (t *Tracker) Close() error {
	t.mu.Lock()
	t.cancel()
	if t.sweeper != nil {
		t.sweeper.Stop()
	}
	t.mu.Unlock()
	t.rounds.Wait()
	return nil
}

// Decide sets the verdicts of the batches of one request. If the cached votes do not decide all
// samples, it waits up to maxWait for the voters. It then returns an errkind.Unavailable error, and
// no sample of the request may be acknowledged.
func (t *Tracker) Decide(ctx context.Context, tenantID string, batches []Batch, maxWait time.Duration) error {
	began := time.Now()
	for now := began; ; now = time.Now() {
		changed, err := t.decideCached(tenantID, batches, now)
		if err == nil {
			return nil
		}
		if waited := now.Sub(began); waited >= maxWait || waited >= claimTimeout && !errors.Is(err, ErrStandby) {
			return &errkind.Error{Kind: errkind.Unavailable, RetryAfter: time.Second, Err: err}
		}

		select {
		case <-changed:
		case <-time.After(claimInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// decideCached decides the batches from the cached votes, and starts the necessary claims. If a
// batch is undecided, it returns the reason and a channel that is closed when there is a new vote.
func (t *Tracker) decideCached(tenantID string, batches []Batch, now time.Time) (changed <-chan struct{}, err error) {
	limits := t.limits.For(tenantID)
	timeout, maxClusters := limits.HAFailoverTimeout, limits.MaxHAClusters
	for i := range batches {
		b := &batches[i]
		if b.MinTime > b.MaxTime {
			b.spans = append(b.spans[:0], span{verdict: Store})
			continue
		}

		t.mu.Lock()
		p, noMemory := t.pair(tenantID, b.Cluster, maxClusters, now)
		if p == nil {
			t.mu.Unlock()
			if noMemory != nil {
				return nil, noMemory
			}
			b.spans = append(b.spans[:0], span{verdict: TooManyClusters})
			continue
		}

		claimed, decided := p.decide(b, now, timeout)
		if len(claimed) > 0 {
			t.startClaim(p, claim{Source: b.Source, Tenant: tenantID, Runs: claimed}, now)
		}
		if !decided && err == nil {
			changed, err = p.changed, p.undecidedError(b.Source)
		}
		t.mu.Unlock()
	}
	return changed, err
}

// bytes returns the memory of a pair. Only long histories make it grow, and the voters have charged those already,
// so a known pair is never denied memory.
func (p *trackedPair) bytes(cluster string) int64 {
	bytes := int64(1<<10 + len(cluster) + maxClaimants*(MaxNameBytes+maxRuns*16))
	for i := range p.voters {
		bytes += termsBytes(p.voters[i].vote.Terms)
	}
	return bytes + int64(max(0, usualVoters-len(p.voters))*reservedTermsBytes)
}

// startClaim sends a claim in the background, unless a recent claim covers it. The caller must hold t.mu.
//
// A pair can always have one claim in flight. Further claims must fit into the tenant's account.
func (t *Tracker) startClaim(p *trackedPair, c claim, now time.Time) {
	bytes := int64(1+len(p.voters)) * callBytes
	if p.rounds >= maxRounds || p.rounds > 0 && t.accounts.Available(c.Tenant, memaccount.Requests) < bytes {
		return
	}
	if t.ctx.Err() != nil || !p.admitClaim(c.Replica, c.Runs, now) {
		return
	}

	charge := t.accounts.NewCharge(c.Tenant, memaccount.Requests)
	charge.Force(bytes)
	p.rounds++
	t.rounds.Go(func() {
		defer charge.Release()
		t.run(p, c)
	})
}

// sweep removes the unused pairs. It runs every minute while there are pairs.
func (t *Tracker) sweep() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, pairs := range t.tenants {
		for cluster, p := range pairs {
			if p.rounds == 0 && time.Since(p.used) >= ballotRetention {
				p.charge.Release()
				delete(pairs, cluster)
			}
		}
		if len(pairs) == 0 {
			delete(t.tenants, id)
		}
	}
	if len(t.tenants) > 0 && t.ctx.Err() == nil {
		t.sweeper.Reset(time.Minute)
	}
}

// pair returns the state of a pair, or nil if the tenant has too many. It returns an error if a new pair
// does not fit into the tenant's account. Other tenants can cause that, so the client must retry instead of
// dropping its samples. The caller must hold t.mu.
func (t *Tracker) pair(tenantID, cluster string, maxClusters int, now time.Time) (p *trackedPair, _ error) {
	pairs := t.tenants[tenantID]
	p = pairs[cluster]
	if p == nil {
		// The voters enforce the limit. The extra room is for the pairs that they reject.
		if len(pairs)/2 >= maxClusters {
			return nil, nil
		}
		p = &trackedPair{changed: make(chan struct{}), charge: t.accounts.NewCharge(tenantID, memaccount.HAPairs)}
		if err := p.charge.Grow(p.bytes(cluster)); err != nil {
			return nil, err
		}
		if len(t.tenants) == 0 {
			t.sweeper = time.AfterFunc(time.Minute, t.sweep)
		}
		if pairs == nil {
			pairs = map[string]*trackedPair{}
			t.tenants[tenantID] = pairs
		}
		pairs[cluster] = p
	}
	p.used = now
	return p, nil
}

// undecidedError returns the reason why the samples of a replica are undecided.
func (p *trackedPair) undecidedError(s Source) error {
	var failures []string
	for i := range p.voters {
		if e := &p.voters[i]; e.err != nil {
			failures = append(failures, strings.TrimPrefix(e.id+": "+e.err.Error(), ": "))
		}
	}
	if reachable := len(p.voters) - len(failures); reachable < p.quorum {
		return fmt.Errorf("cannot elect the leader of HA pair %q: %d ingesters voted, but %d are required [%s]",
			s.Cluster, reachable, p.quorum, strings.Join(failures, "; "))
	}
	return fmt.Errorf("replica %q of HA pair %q must retry: %w", s.Replica, s.Cluster, ErrStandby)
}

// run sends a claim to all voters, and resolves a split vote.
func (t *Tracker) run(p *trackedPair, c claim) {
	if responses, quorum := t.broadcast(p, c); winsSplitVote(c.Replica, responses, quorum) {
		c.Elected = true
		t.broadcast(p, c)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	p.rounds--
}

// broadcast sends a claim to all voters and returns their votes. It records each vote on arrival, so
// that waiting requests do not depend on the slowest voter.
func (t *Tracker) broadcast(p *trackedPair, c claim) (responses []vote, quorum int) {
	ctx, cancel := context.WithTimeout(t.ctx, claimTimeout)
	defer cancel()

	voters, quorum := t.electorate.voters()
	ids := make([]string, len(voters))
	for i := range voters {
		ids[i] = voters[i].ID
	}
	t.mu.Lock()
	p.setVoters(ids, quorum)
	t.mu.Unlock()

	var calls sync.WaitGroup
	for _, m := range voters {
		calls.Go(func() {
			v, err := t.electorate.send(ctx, m, c)
			result := "ok"
			if err != nil {
				result = "failed"
			}
			t.claims.WithLabelValues(result).Inc()

			t.mu.Lock()
			defer t.mu.Unlock()
			if err == nil {
				responses = append(responses, v)
			}
			p.record(m.ID, v, err, time.Now())
			p.charge.Force(p.bytes(c.Cluster))
			close(p.changed)
			p.changed = make(chan struct{})
		})
	}
	calls.Wait()
	return responses, quorum
}
