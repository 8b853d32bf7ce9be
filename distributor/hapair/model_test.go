package hapair

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

const simCluster = "prod"

// checkSafety returns an error if the stored samples of two replicas are closer than the gap.
func (s *simulation) checkSafety() error {
	stored := s.samples(simCluster, Store, time.Time{})
	for i := 1; i < len(stored); i++ {
		if a, b := stored[i-1], stored[i]; a.Replica != b.Replica && b.time-a.time < gap {
			return fmt.Errorf("samples interleave: %+v and %+v", a, b)
		}
	}
	return nil
}

// checkLiveness runs the simulation without new faults. It returns an error unless one replica then
// has all of its samples stored, and no replica has a backlog.
func (s *simulation) checkLiveness() error {
	s.run(2 * time.Minute)
	from := s.now
	s.run(70 * time.Second) // long enough to scrape and send every target

	stored := s.samples(simCluster, Store, from)
	if len(stored) == 0 {
		return errors.New("no sample is stored")
	}
	for _, o := range s.outcomes {
		if o.time >= from.UnixMilli() && (o.verdict == Store) != (o.Replica == stored[0].Replica) {
			return fmt.Errorf("the leader is %s, but a sample has the outcome %+v", stored[0].Replica, o)
		}
	}
	for _, r := range s.replicas {
		if len(r.queue) > 0 && s.now.UnixMilli()-r.queue[0].time > 30_000 {
			return fmt.Errorf("replica %s is stuck at %d", r.Replica, r.queue[0].time)
		}
	}
	return nil
}

// injectFault starts a random fault. Temporary faults end within a minute.
func (s *simulation) injectFault() {
	voters := s.voters()
	voter, replica := voters[s.rnd.IntN(len(voters))], s.replicas[s.rnd.IntN(len(s.replicas))]
	distributor := s.distributors[s.rnd.IntN(len(s.distributors))]
	restart := func(i *simIngester, downtime time.Duration) {
		i.voter = nil
		s.after(downtime, func() {
			if _, ok := s.ringAt(s.now).Get(i.member.ID); ok && i.voter == nil && i.member.Writable() {
				i.start()
			}
		})
	}

	switch s.rnd.IntN(12) {
	case 0:
		restart(voter, s.upTo(time.Minute))
	case 1:
		for _, v := range voters {
			restart(v, s.upTo(5*time.Second))
		}
	case 2:
		voter.replace(s.rnd.Int())
	case 3:
		for _, v := range voters {
			v.replace(s.rnd.Int())
		}
	case 4: // A seat moves away and back.
		successor := s.addIngester(voter.member.Zone, voter.member.Ordinal-1)
		s.after(s.upTo(time.Minute), func() {
			if !successor.forgotten {
				successor.leave()
			}
		})
	case 5, 6:
		replica.down = true
		s.after(s.upTo(time.Minute), func() { replica.down = false })
	case 7:
		replica.pausedUntil = s.now.Add(s.upTo(time.Minute))
	case 8:
		clear(distributor.ballots) // It restarts.
	case 9, 10: // An outage, in which one replica misses scrapes.
		for _, r := range s.replicas {
			r.pausedUntil = s.now.Add(time.Minute - s.upTo(10*time.Second))
		}
		replica.blindUntil = s.now.Add(s.upTo(time.Minute))
	default:
		distributor.lag = s.upTo(2 * time.Minute)
		s.after(s.upTo(time.Minute), func() { distributor.lag = 0 })
	}
}

// runRandomFaults runs five minutes of faults on a lossy network. One voter and one replica may stay
// dead afterwards.
func runRandomFaults(s *simulation) {
	for range 1 + s.rnd.IntN(3) {
		s.addDistributor()
	}
	targets := 1 + s.rnd.IntN(10)
	for _, name := range []string{"a", "b", "c"}[:2+s.rnd.IntN(2)] {
		s.addReplica(simCluster, name, targets, 10*time.Second)
	}

	// The handover assumes that the first claim of an installation has been announced in the ring.
	s.lossy = true
	s.run(time.Minute)
	for end := s.now.Add(5 * time.Minute); s.now.Before(end); s.run(s.upTo(40 * time.Second)) {
		s.injectFault()
	}
	s.lossy = false
	s.run(time.Minute)

	if s.rnd.IntN(2) == 0 {
		s.voters()[s.rnd.IntN(3)].voter = nil
	}
	if s.rnd.IntN(2) == 0 {
		s.replicas[s.rnd.IntN(len(s.replicas))].down = true
	}
}

func TestModelIsSafeAndLiveUnderRandomFaults(t *testing.T) {
	for seed := range testseed.Each(t, 40) {
		s := newSimulation(seed, simTimeout)
		runRandomFaults(s)
		require.NoError(t, s.checkLiveness())
		require.NoError(t, s.checkSafety())
	}
}

// replaceAllVoters replaces all voters at once. The leader keeps writing through a distributor that
// has the old ring and cached votes. The standby moves to a new distributor, which knows no terms.
func replaceAllVoters(s *simulation, how int) {
	stale := s.addDistributor()
	leader := s.addReplica(simCluster, "leader", 15, 15*time.Second)
	s.run(30 * time.Second)
	standby := s.addReplica(simCluster, "standby", 15, 15*time.Second)
	s.run(30*time.Second + s.upTo(10*time.Second))

	for _, v := range s.voters() {
		v.replace(how)
	}
	leader.via, standby.via = stale, s.addDistributor()
	for range 60 {
		stale.lag += time.Second
		s.run(time.Second)
	}
	stale.lag = 0
}

func TestModelSurvivesReplacementOfAllVoters(t *testing.T) {
	for seed := range testseed.Each(t, 10) {
		for how := range 3 {
			s := newSimulation(seed, simTimeout)
			replaceAllVoters(s, how)
			require.NoError(t, s.checkLiveness())
			require.NoError(t, s.checkSafety())

			// docs/concepts/ha-leases.md states this bound for the samples that the handover costs.
			require.Less(t, longestGap(s.samples(simCluster, Store, time.Time{})), 80*time.Second)
		}
	}
}

func TestModelInterleavesWithoutHandoverRule(t *testing.T) {
	for how := range 3 {
		failures := 0
		for seed := range uint64(10) {
			s := newSimulation(seed, simTimeout)
			s.withoutHandover = true
			replaceAllVoters(s, how)
			if s.checkSafety() != nil {
				failures++
			}
		}
		t.Logf("replacement %d: %d of 10 runs interleave", how, failures)
		require.Positive(t, failures)
	}
}

// splitVote gives each of two replicas one voter, while the third voter is dead.
func splitVote(s *simulation) {
	s.addDistributor()
	voters := s.voters()
	voters[2].voter = nil
	for i, name := range []string{"a", "b"} {
		r := s.addReplica(simCluster, name, 5, 15*time.Second)
		_, err := voters[i].voter.claim(claim{Source: r.Source, Tenant: simTenant, Runs: runAt(s.now)})
		must(err)
	}
}

func TestModelResolvesSplitVote(t *testing.T) {
	for seed := range testseed.Each(t, 10) {
		s := newSimulation(seed, simTimeout)
		splitVote(s)
		require.NoError(t, s.checkLiveness())
		require.NoError(t, s.checkSafety())
	}
}

func TestModelStaysSplitWithoutElection(t *testing.T) {
	s := newSimulation(1, simTimeout)
	s.withoutElection = true
	splitVote(s)
	require.Error(t, s.checkLiveness())
}

// A new pair loses nothing, not even a backlog, in a new cluster and after a handover has ended.
func TestModelStartsNewPairWithoutLoss(t *testing.T) {
	for seed := range testseed.Each(t, 10) {
		for _, afterHandover := range []bool{false, true} {
			s := newSimulation(seed, simTimeout)
			s.addDistributor()
			if afterHandover {
				replaceAllVoters(s, s.rnd.Int())
				s.run(30 * time.Second)
			}
			for _, name := range []string{"a", "b"} {
				s.addReplica("new", name, 5, 15*time.Second).pausedUntil = s.now.Add(time.Minute)
			}
			s.run(2 * time.Minute)

			stored := s.samples("new", Store, time.Time{})
			require.NotEmpty(t, stored)
			for _, o := range s.outcomes {
				if o.Cluster == "new" {
					require.Equal(t, o.Replica == stored[0].Replica, o.verdict == Store, "%+v", o)
				}
			}
		}
	}
}

// longestGap returns the longest time between consecutive samples.
func longestGap(samples []outcome) (longest time.Duration) {
	for i := 1; i < len(samples); i++ {
		longest = max(longest, time.Duration(samples[i].time-samples[i-1].time)*time.Millisecond)
	}
	return longest
}

// While both replicas are healthy, no request waits long enough to fail. A failover costs a series at
// most two scrapes of 15 seconds.
func TestModelBoundsTheLossAtFailover(t *testing.T) {
	for _, tc := range []struct {
		targets           int
		interval, timeout time.Duration
	}{
		{1, 15 * time.Second, simTimeout},
		{20, 15 * time.Second, simTimeout},
		{1, time.Minute, simTimeout},
		{3, time.Minute, 75 * time.Second},
	} {
		t.Run(fmt.Sprintf("%d targets every %s", tc.targets, tc.interval), func(t *testing.T) {
			for seed := range testseed.Each(t, 10) {
				s := newSimulation(seed, tc.timeout)
				s.addDistributor()
				s.addDistributor()
				replicas := map[string]*simReplica{}
				for _, name := range []string{"a", "b"} {
					replicas[name] = s.addReplica(simCluster, name, tc.targets, tc.interval)
				}
				s.run(4*time.Minute + s.upTo(time.Minute))
				for _, r := range replicas {
					require.Less(t, r.longestWait, FailoverWait)
				}

				stored := s.samples(simCluster, Store, time.Time{})
				leader := replicas[stored[len(stored)-1].Replica]
				for leader.sending > 0 { // A request that dies with its client would be lost in addition.
					s.run(simStep)
				}
				leader.down = true
				require.NoError(t, s.checkLiveness())
				require.NoError(t, s.checkSafety())

				byTarget := make([][]outcome, tc.targets)
				for _, o := range s.samples(simCluster, Store, time.Time{}) {
					byTarget[o.target] = append(byTarget[o.target], o)
				}
				for _, series := range byTarget {
					require.NotEmpty(t, series)
					// A series can just miss the time without a leader on both sides.
					require.Less(t, longestGap(series), tc.timeout-gap*time.Millisecond+2*tc.interval)
				}
			}
		})
	}
}

// outage describes what happens during 20 minutes in which no replica can write.
type outage struct {
	// blind holds the minutes [from, to) in which each replica does not scrape. Replica 0 is the leader.
	blind [2][2]time.Duration
	// restart is true if the leader loses its queue when it stops scraping.
	restart bool
}

func (o outage) run(s *simulation, replicas []*simReplica) {
	const length = 20 * time.Minute
	for i, r := range replicas {
		r.maxSamples = []int{0, 10, 100}[s.rnd.IntN(3)]
		r.pausedUntil = s.now.Add(length + []time.Duration{0, s.upTo(time.Second), time.Minute}[s.rnd.IntN(3)])
		s.after(o.blind[i][0]*time.Minute, func() {
			r.blindUntil = s.now.Add((o.blind[i][1] - o.blind[i][0]) * time.Minute)
			if o.restart && i == 0 {
				r.queue, r.sending = nil, 0
			}
		})
	}
	s.run(length - time.Minute)
	if s.rnd.IntN(2) == 0 {
		for _, v := range s.voters() {
			v.start()
		}
	}
	s.run(5 * time.Minute)
}

// Each minute that one replica has scraped must be stored, whichever backlog arrives first.
func TestModelFillsGapsFromTheOtherReplica(t *testing.T) {
	const interval, targets = 15 * time.Second, 5
	for name, o := range map[string]outage{
		"no gap":              {},
		"leader restarts":     {blind: [2][2]time.Duration{{18, 19}}, restart: true},
		"leader has a gap":    {blind: [2][2]time.Duration{{5, 12}}},
		"standby has a gap":   {blind: [2][2]time.Duration{1: {0, 19}}},
		"both have one gap":   {blind: [2][2]time.Duration{{2, 8}, {10, 17}}},
		"gap of one minute":   {blind: [2][2]time.Duration{{9, 10}}},
		"leader is back late": {blind: [2][2]time.Duration{{3, 22}}},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range testseed.Each(t, 20) {
				s := newSimulation(seed, simTimeout)
				s.addDistributor()
				s.addDistributor()
				leader := s.addReplica(simCluster, "leader", targets, interval)
				s.run(30 * time.Second)
				standby := s.addReplica(simCluster, "standby", targets, interval)
				s.run(time.Minute)
				o.run(s, []*simReplica{leader, standby})
				require.NoError(t, s.checkLiveness())
				require.NoError(t, s.checkSafety())
				require.Empty(t, s.samples(simCluster, LeaderUnknown, time.Time{}))

				stored := s.samples(simCluster, Store, time.Time{})
				require.Less(t, longestGap(stored), (lease+unsavedGrowth+gap)*time.Millisecond+2*interval)
				scrapes := int((stored[len(stored)-1].time - stored[0].time) / interval.Milliseconds())
				require.GreaterOrEqual(t, len(stored), (scrapes-5)*targets)
			}
		})
	}
}
