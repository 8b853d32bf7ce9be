package hapair

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/ringtest"
)

// This file simulates a cluster in one goroutine with a virtual clock. The decisions come from the
// production code: Voter, ballot, winsSplitVote, seatIn and ring.Ring.Voters. The simulation replaces
// only the network, the disks, gossip and the goroutines of Tracker.

const (
	simStep    = 100 * time.Millisecond
	simTimeout = 20 * time.Second
	simTenant  = "t"
)

var errUnreachable = errors.New("unreachable")

func fixedLimits(timeout time.Duration, maxClusters int) *tenant.Limits {
	return &tenant.Limits{Values: tenant.Values{HAFailoverTimeout: timeout, MaxHAClusters: maxClusters}}
}

// memoryStore is a store that survives the restart of a simulated ingester.
type memoryStore struct {
	savedState

	err error // returned by all writes
}

func newMemoryStore() *memoryStore {
	return &memoryStore{savedState: savedState{tenure: tenure{Floor: noFloor}, tenants: map[string]tenantRecord{}}}
}

func (s *memoryStore) load() (savedState, error) {
	saved := savedState{tenure: s.tenure, tenants: map[string]tenantRecord{}}
	for id, r := range s.tenants {
		saved.tenants[id] = tenantRecord{Pairs: maps.Clone(r.Pairs), Floor: r.Floor}
	}
	return saved, nil
}

func (s *memoryStore) saveTenure(t tenure) error {
	if s.err == nil {
		s.tenure = t
	}
	return s.err
}

func (s *memoryStore) saveTenant(id string, r tenantRecord) error {
	if s.err == nil {
		s.tenants[id] = tenantRecord{Pairs: maps.Clone(r.Pairs), Floor: r.Floor}
	}
	return s.err
}

func (s *memoryStore) appendPairs(id string, r tenantRecord) error {
	if s.err == nil {
		maps.Copy(s.tenants[id].Pairs, r.Pairs)
	}
	return s.err
}

func (s *memoryStore) removeTenant(id string) error {
	delete(s.tenants, id)
	return nil
}

// simulation holds a cluster and the replicas that write to it.
type simulation struct {
	rnd     *rand.Rand
	now     time.Time
	timeout time.Duration
	events  map[int64][]func() // by Unix time in milliseconds
	// lossy makes the network lose messages and deliver others up to 40 seconds late.
	lossy bool
	// Each of these fields removes one rule of the protocol, to show that the tests depend on it.
	withoutHandover, withoutElection bool

	entries      map[string]ring.Entry
	rings        []ringVersion
	ingesters    []*simIngester
	distributors []*simDistributor
	replicas     []*simReplica
	outcomes     []outcome
}

type ringVersion struct {
	at   time.Time
	ring *ring.Ring
}

// outcome records what happened to a sample.
type outcome struct {
	Source

	target  int
	time    int64
	verdict Verdict
}

// newSimulation returns a cluster with one ingester in each of three zones. Their ordinals are high,
// so that later ingesters can displace them.
func newSimulation(seed uint64, timeout time.Duration) *simulation {
	s := &simulation{
		rnd: rand.New(rand.NewPCG(seed, 1)), now: time.Unix(1_800_000_000, 0), timeout: timeout,
		events: map[int64][]func(){}, entries: map[string]ring.Entry{},
	}
	for _, zone := range []string{"a", "b", "c"} {
		s.addIngester(zone, 1000)
	}
	s.run(ringLag * time.Millisecond)
	return s
}

// upTo returns a random multiple of simStep between 0 and d.
func (s *simulation) upTo(d time.Duration) time.Duration {
	return time.Duration(s.rnd.Int64N(int64(d/simStep)+1)) * simStep
}

// after schedules f. A delay of 0 runs f later in the current step.
func (s *simulation) after(d time.Duration, f func()) {
	at := s.now.Add(d).UnixMilli()
	s.events[at] = append(s.events[at], f)
}

func (s *simulation) run(d time.Duration) {
	for end := s.now.Add(d); s.now.Before(end); s.now = s.now.Add(simStep) {
		for _, i := range s.ingesters {
			if i.voter != nil && s.now.Nanosecond() == 0 {
				must(i.voter.keepSeat())
			}
		}
		for _, r := range s.replicas {
			r.step()
		}
		now := s.now.UnixMilli()
		for n := 0; n < len(s.events[now]); n++ {
			s.events[now][n]()
		}
		delete(s.events, now)
	}
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

// transmit delivers a message by calling f, unless the message is lost.
func (s *simulation) transmit(f func()) {
	switch p := s.rnd.Float64(); {
	case s.lossy && p < 0.1:
	case s.lossy && p < 0.2:
		s.after(s.upTo(40*time.Second), f)
	default:
		s.after(s.upTo(2*simStep), f)
	}
}

func (s *simulation) publish(e ring.Entry) {
	s.entries[e.ID()] = e
	r := ringtest.New(ring.Config{ReplicationFactor: 3}, slices.Collect(maps.Values(s.entries)), s.now)
	s.rings = append(s.rings, ringVersion{s.now, r})
}

// ringAt returns the ring as it was at the given time.
func (s *simulation) ringAt(at time.Time) *ring.Ring {
	byTime := func(v ringVersion, at time.Time) int { return v.at.Compare(at) }
	n, _ := slices.BinarySearchFunc(s.rings, at.Add(1), byTime)
	if n == 0 {
		return ringtest.New(ring.Config{ReplicationFactor: 3}, nil, at)
	}
	return s.rings[n-1].ring
}

// voters returns the current voters, ordered by zone.
func (s *simulation) voters() (voters []*simIngester) {
	for _, m := range s.ringAt(s.now).Voters() {
		voters = append(voters, s.ingester(m.ID))
	}
	return voters
}

func (s *simulation) ingester(id string) *simIngester {
	return s.ingesters[slices.IndexFunc(s.ingesters, func(i *simIngester) bool { return i.member.ID == id })]
}

// simIngester is an ingester with a clock error and an outdated ring. It implements voterHost.
type simIngester struct {
	sim       *simulation
	member    ring.Member
	disk      *memoryStore
	voter     *Voter // nil while the ingester is down
	skew, lag time.Duration
	forgotten bool
}

func (s *simulation) addIngester(zone string, ordinal int) *simIngester {
	i := &simIngester{
		sim: s, disk: newMemoryStore(), skew: s.upTo(2*time.Second) - time.Second,
		// The extremes are the hardest cases for a handover.
		lag: []time.Duration{0, ringLag * time.Millisecond, s.upTo(ringLag * time.Millisecond)}[s.rnd.IntN(3)],
		member: ring.Member{
			ID: fmt.Sprint(zone, len(s.ingesters)), Zone: zone, Ordinal: ordinal, State: ring.Active,
			Roles: []ring.Role{ring.RoleIngester},
		},
	}
	s.ingesters = append(s.ingesters, i)
	s.publish(ring.MemberEntry(i.member))
	i.start()
	return i
}

func (i *simIngester) start() {
	now := func() time.Time { return i.sim.now.Add(i.skew) }
	i.voter = newVoter(i, i.disk, fixedLimits(i.sim.timeout, 10), now, slog.New(slog.DiscardHandler), nil)
	must(i.voter.load())
}

// replace moves the ingester's seat to an ingester without state, in one of the possible ways.
func (i *simIngester) replace(how int) {
	s := i.sim
	switch how % 3 {
	case 0: // An ingester with a lower ordinal joins. The old voter keeps running.
		s.addIngester(i.member.Zone, i.member.Ordinal-1)
	case 1: // An operator forgets the voter, which keeps running until it learns of its release.
		i.forgotten = true
		released := i.member
		released.State = ring.Left
		s.publish(ring.MemberEntry(released))
		s.addIngester(i.member.Zone, i.member.Ordinal)
	default: // The voter restarts with an empty disk, and finds its old entry in an outdated ring.
		old, _ := s.ringAt(s.now.Add(-i.lag)).Get(i.member.ID)
		i.disk, i.member.LeasedUntil = newMemoryStore(), old.LeasedUntil
		i.start()
	}
}

// leave removes the ingester from the ring, so that an earlier voter of its zone gets its seat back.
func (i *simIngester) leave() {
	i.member.State, i.voter = ring.Left, nil
	i.sim.publish(ring.MemberEntry(i.member))
}

func (i *simIngester) seat() seat {
	s := seatIn(i.sim.ringAt(i.sim.now.Add(-i.lag)), i.member)
	if i.sim.withoutHandover {
		s.former, s.own = 0, min(s.own, i.disk.tenure.Reserved)
	}
	return s
}

func (i *simIngester) announce(reserved int64) {
	i.member.LeasedUntil = max(i.member.LeasedUntil, reserved)
	if !i.forgotten {
		i.sim.publish(ring.MemberEntry(i.member))
	}
}

func (*simIngester) isDeleting(string) bool { return false }

// simDistributor drives ballots in the same way as Tracker.
type simDistributor struct {
	sim     *simulation
	ballots map[string]*ballot // by cluster
	lag     time.Duration      // of its ring; unlike the lag of an ingester, it is not bounded
}

func (s *simulation) addDistributor() *simDistributor {
	d := &simDistributor{sim: s, ballots: map[string]*ballot{}}
	s.distributors = append(s.distributors, d)
	return d
}

func (d *simDistributor) decide(batch *Batch) bool {
	s := d.sim
	b := cmp.Or(d.ballots[batch.Cluster], &ballot{})
	d.ballots[batch.Cluster] = b
	claimed, decided := b.decide(batch, s.now, s.timeout)
	if len(claimed) > 0 && b.admitClaim(batch.Replica, claimed, s.now) {
		d.broadcast(b, claim{Source: batch.Source, Tenant: simTenant, Runs: claimed})
	}
	return decided
}

func (d *simDistributor) broadcast(b *ballot, c claim) {
	s := d.sim
	r := s.ringAt(s.now.Add(-d.lag))
	var ids []string
	for _, m := range r.Voters() {
		ids = append(ids, m.ID)
	}
	b.setVoters(ids, r.Quorum())

	var responses []vote
	pending := len(ids)
	for _, id := range ids {
		done := false
		finish := func(v vote, err error) {
			if !done || err == nil { // A vote after the timeout must be harmless too.
				b.record(id, v, err, s.now)
			}
			if done {
				return
			}
			if done = true; err == nil {
				responses = append(responses, v)
			}
			if pending--; pending == 0 && !c.Elected && !s.withoutElection &&
				winsSplitVote(c.Replica, responses, r.Quorum()) {
				elected := c
				elected.Elected = true
				d.broadcast(b, elected)
			}
		}
		s.after(claimTimeout, func() { finish(vote{}, errUnreachable) })
		s.transmit(func() {
			if voter := s.ingester(id).voter; voter != nil {
				v, err := voter.claim(c)
				s.transmit(func() { finish(v, err) })
			}
		})
	}
}

// simReplica is a Prometheus server. It sends its queue every 5 seconds, in order, and retries until
// all samples of a request are decided.
type simReplica struct {
	Source

	sim      *simulation
	interval time.Duration
	offsets  []time.Duration // of each target within the interval
	skew     time.Duration
	via      *simDistributor // nil for a random distributor per request
	down     bool
	// pausedUntil delays the queue, but not the scrapes.
	pausedUntil time.Time
	// blindUntil suspends the scrapes, but keeps the queue.
	blindUntil time.Time
	// maxSamples limits a request, unless it is 0. The next request of a backlog follows at once.
	maxSamples int

	queue       []outcome
	sending     int // number of samples in the current request
	distributor *simDistributor
	sentAt      time.Time
	longestWait time.Duration
}

func (s *simulation) addReplica(cluster, name string, targets int, interval time.Duration) *simReplica {
	r := &simReplica{
		Source: Source{cluster, name}, sim: s, interval: interval, skew: s.upTo(2*time.Second) - time.Second,
		sentAt: s.now.Add(-s.upTo(5 * time.Second)),
	}
	for range targets {
		r.offsets = append(r.offsets, s.upTo(interval-simStep))
	}
	s.replicas = append(s.replicas, r)
	return r
}

func (r *simReplica) step() {
	s := r.sim
	if r.down {
		r.queue, r.sending = nil, 0
		return
	}
	for target, offset := range r.offsets {
		if time.Duration(s.now.UnixNano())%r.interval == offset && !s.now.Before(r.blindUntil) {
			r.queue = append(r.queue, outcome{Source: r.Source, target: target, time: s.now.Add(r.skew).UnixMilli()})
		}
	}

	isDue := s.now.Sub(r.sentAt) >= 5*time.Second || r.maxSamples > 0 && len(r.queue) >= r.maxSamples
	if r.sending == 0 && isDue && !s.now.Before(r.pausedUntil) {
		r.sending, r.sentAt = min(len(r.queue), cmp.Or(r.maxSamples, len(r.queue))), s.now
		r.distributor = cmp.Or(r.via, s.distributors[s.rnd.IntN(len(s.distributors))])
	}
	if r.sending == 0 {
		return
	}

	request := r.queue[:r.sending]
	batch := Batch{Source: r.Source, MinTime: request[0].time, MaxTime: request[len(request)-1].time}
	for _, o := range request {
		batch.AddTime(o.time)
	}
	r.longestWait = max(r.longestWait, s.now.Sub(r.sentAt))
	if !r.distributor.decide(&batch) {
		return
	}
	for _, o := range request {
		o.verdict = batch.At(o.time)
		s.outcomes = append(s.outcomes, o)
	}
	r.queue, r.sending = r.queue[r.sending:], 0
}

// samples returns the samples of a cluster from the given time on that got a verdict, sorted by time.
func (s *simulation) samples(cluster string, verdict Verdict, from time.Time) (found []outcome) {
	for _, o := range s.outcomes {
		if o.Cluster == cluster && o.verdict == verdict && o.time >= from.UnixMilli() {
			found = append(found, o)
		}
	}
	slices.SortStableFunc(found, func(a, b outcome) int { return cmp.Compare(a.time, b.time) })
	return found
}
