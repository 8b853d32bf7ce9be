package hapair

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// Verdict is the decision about the samples of one replica in a range of time.
type Verdict uint8

const (
	// undecided means that the voters can still lease the time. The samples must be neither stored
	// nor acknowledged.
	undecided Verdict = iota
	// Store means that the replica is the leader.
	Store
	// Duplicate means that the time belongs to another replica, or to the gap between two terms.
	Duplicate
	// LeaderUnknown means that no replica can get a majority for the time.
	LeaderUnknown
	// TooManyClusters means that the pair exceeds the tenant's limit max_ha_clusters.
	TooManyClusters
	// TenantDeleted means that the tenant is marked for deletion.
	TenantDeleted
)

const (
	// renewAhead is the distance in milliseconds from the end of its lease at which a leader renews it.
	renewAhead = lease / 2
	// absentAfter is how long samples wait for an unreachable voter whose vote would be decisive. It
	// covers a restart. After that, the samples are rejected, so that they do not block newer samples.
	absentAfter = 30 * time.Second
	// claimInterval is the time after which a claim that has not decided a sample is repeated.
	claimInterval = 500 * time.Millisecond
	// maxClaimants is the number of replicas of a pair that can claim within one claimInterval.
	maxClaimants = 8
)

// span applies a verdict to the timestamps from its start up to the start of the next span.
type span struct {
	from    int64
	verdict Verdict
}

// ballot holds the latest votes on one pair that a distributor has received. A vote never becomes
// wrong, so responses may be recorded in any order. The methods of a ballot use no clock and do no
// I/O. It is not safe for concurrent use.
type ballot struct {
	quorum int
	voters []ballotEntry
	claims map[string]sentClaim // recent claims by replica
}

// ballotEntry is a distributor's knowledge of one voter.
type ballotEntry struct {
	id   string
	vote vote
	// err is the error of the last claim, and failingSince the time of the first consecutive error.
	err          error
	failingSince time.Time
}

// sentClaim holds the time that a replica has claimed since at.
type sentClaim struct {
	at   time.Time
	runs []run
}

// setVoters sets the IDs of the voters and the size of a majority. It keeps the votes of the
// remaining voters.
func (b *ballot) setVoters(ids []string, quorum int) {
	b.quorum = quorum
	b.voters = slices.DeleteFunc(b.voters, func(e ballotEntry) bool { return !slices.Contains(ids, e.id) })
	for _, id := range ids {
		if b.find(id) == nil {
			b.voters = append(b.voters, ballotEntry{id: id, vote: vote{Floor: noFloor}})
		}
	}
}

func (b *ballot) find(id string) *ballotEntry {
	if i := slices.IndexFunc(b.voters, func(e ballotEntry) bool { return e.id == id }); i >= 0 {
		return &b.voters[i]
	}
	return nil
}

// record stores the response of a voter to a claim.
func (b *ballot) record(id string, v vote, err error, now time.Time) {
	e := b.find(id)
	switch {
	case e == nil: // The ring has changed since the claim was sent.
	case err == nil:
		*e = ballotEntry{id: id, vote: v}
	case e.err == nil:
		e.err, e.failingSince = err, now
	default:
		e.err = err
	}
}

// decide sets the verdicts of a batch. It returns the time that should be claimed, and whether all samples
// are decided. A leader claims before its lease ends, so that its writes do not wait for the voters.
func (b *ballot) decide(batch *Batch, now time.Time, timeout time.Duration) (claimed []run, decided bool) {
	// A tenant raises the timeout because its leaders pause. The other replica's samples must then
	// count as duplicates for longer, or its requests would wait for the whole pause.
	patience := max(gap, timeout.Milliseconds()-lease-gap)
	if len(batch.runs) == 0 {
		batch.runs = append(batch.runs, run{clampTime(batch.MinTime), clampTime(batch.MaxTime)})
	}

	// A sample from the future is judged as if it were current. Otherwise, it would wait for its time.
	limit := now.UnixMilli() + gap
	spans := batch.spans[:0]
	decided = true
	for _, r := range batch.runs {
		r = run{min(r.From, limit), min(r.To, limit)}
		first := len(spans)
		spans = b.appendSpans(spans, r, patience)
		isClaimed := false
		for i := first; i < len(spans); i++ {
			verdict := b.verdict(batch.Replica, spans[i].from, now, patience)
			spans[i].verdict = verdict
			decided = decided && verdict != undecided
			if !isClaimed && verdict != Store && verdict != Duplicate {
				claimed, isClaimed = addRun(claimed, run{spans[i].from, r.To}, 0), true
			}
		}
	}
	batch.spans = slices.CompactFunc(spans, func(a, b span) bool { return a.verdict == b.verdict })

	newest := min(batch.runs[len(batch.runs)-1].To, limit)
	mayRenew := len(claimed) == 0 && batch.At(newest) == Store
	if mayRenew && b.verdict(batch.Replica, newest+renewAhead, now, patience) == undecided {
		claimed = []run{{newest, newest}}
	}
	return claimed, decided
}

// appendSpans divides a run into spans without verdicts. The verdict can change only at the edges of terms,
// gaps and floors.
func (b *ballot) appendSpans(spans []span, r run, patience int64) []span {
	first := len(spans)
	spans = append(spans, span{from: r.From})
	addEdges := func(edges ...int64) {
		for _, t := range edges {
			if r.From < t && t <= r.To {
				spans = append(spans, span{from: t})
			}
		}
	}
	for i := range b.voters {
		v := &b.voters[i].vote
		addEdges(v.Floor + 1)
		for _, t := range v.Terms {
			addEdges(t.From-gap+1, t.From, t.Until+1, t.Until+gap, t.Until+patience)
		}
	}
	slices.SortFunc(spans[first:], func(a, b span) int { return cmp.Compare(a.from, b.from) })
	return spans
}

// verdict counts the votes for a replica's sample with the timestamp t.
func (b *ballot) verdict(replica string, t int64, now time.Time, patience int64) Verdict {
	var buf [9]string // The replication factor is at most 9.
	holders := buf[:0]
	var leased, present int
	var open, tooMany, deleted bool
	for i := range b.voters {
		e := &b.voters[i]
		holder, state := e.vote.at(replica, t, patience)
		if state == inTerm && holder == replica {
			leased++
		}
		if state == inTerm || state == inGap {
			holders = append(holders, holder)
		}
		if e.err == nil || now.Sub(e.failingSince) < absentAfter {
			present++
			open = open || state == unleased
			tooMany, deleted = tooMany || e.vote.TooManyClusters, deleted || e.vote.TenantDeleted
		}
	}

	holder, votes := plurality(holders)
	switch {
	case len(b.voters) == 0:
		return undecided
	case leased >= b.quorum:
		return Store
	case votes >= b.quorum && (holder != replica || !open):
		return Duplicate
	case open || present < b.quorum:
		return undecided
	case deleted:
		return TenantDeleted
	case tooMany:
		return TooManyClusters
	default:
		return LeaderUnknown
	}
}

// leaseState describes a timestamp from the perspective of one voter.
type leaseState uint8

const (
	unleased  leaseState = iota // the voter can still lease it
	inTerm                      // it is leased
	inGap                       // it is too close to a term
	abstained                   // the voter will not lease it
)

// at returns the state of the timestamp t for a replica. For inTerm and inGap, it also returns the
// holder of the term. patience takes the place of the gap after the last term.
func (v *vote) at(replica string, t, patience int64) (holder string, _ leaseState) {
	if v.TooManyClusters || v.TenantDeleted {
		return "", abstained
	}
	next := len(v.Terms)
	for next > 0 && t < v.Terms[next-1].From {
		next--
	}
	var before, after string // the holders of the terms that are close to t
	if next > 0 {
		previous, margin := &v.Terms[next-1], int64(gap)
		if next == len(v.Terms) {
			margin = patience
		}
		switch {
		case t <= previous.Until:
			return previous.Replica, inTerm
		case next == len(v.Terms) && t <= v.Floor:
			return "", abstained
		case t < previous.Until+margin:
			before = previous.Replica
		}
	}
	if next < len(v.Terms) && t+gap > v.Terms[next].From && v.Terms[next].Replica != replica {
		after = v.Terms[next].Replica
	}

	switch {
	case t > v.Floor && after == "" && (before == "" || before == replica):
		return "", unleased
	case before != "" || after != "":
		return cmp.Or(before, after), inGap
	default:
		return "", abstained
	}
}

// admitClaim reports whether a claim should be sent now, and records it if so. It suppresses a claim
// that recent claims cover, so that concurrent requests share one claim.
func (b *ballot) admitClaim(replica string, runs []run, now time.Time) bool {
	maps.DeleteFunc(b.claims, func(_ string, c sentClaim) bool { return now.Sub(c.at) >= claimInterval })
	recent, ok := b.claims[replica]
	isNew := func(r run) bool {
		return !slices.ContainsFunc(recent.runs, func(sent run) bool { return sent.From <= r.From && r.To <= sent.To })
	}
	if !slices.ContainsFunc(runs, isNew) || !ok && len(b.claims) >= maxClaimants {
		return false
	}

	if !ok {
		recent.at = now
	}
	for _, r := range runs {
		recent.runs = addRun(recent.runs, run{r.From, r.To + renewAhead}, 0)
	}
	if b.claims == nil {
		b.claims = map[string]sentClaim{}
	}
	b.claims[replica] = recent
	return true
}

// winsSplitVote reports whether the responses to one claim name different leaders, and the replica
// should replace the other leaders. Without this step, a voter would keep extending the term of a
// standby, and the loss of one more voter would leave the pair without a majority.
func winsSplitVote(replica string, responses []vote, quorum int) bool {
	var leaders []string
	for i := range responses {
		if leader := responses[i].leader(); leader != "" {
			leaders = append(leaders, leader)
		}
	}
	winner, votes := plurality(leaders)
	return winner == replica && votes < len(leaders) && len(leaders) >= quorum
}

// plurality returns the most frequent name and its count. The smallest name wins a tie, so that all
// distributors choose the same replica. plurality sorts names.
func plurality(names []string) (winner string, count int) {
	slices.Sort(names)
	run := 0
	for i, name := range names {
		if i > 0 && name != names[i-1] {
			run = 0
		}
		if run++; run > count {
			winner, count = name, run
		}
	}
	return winner, count
}
