package simulation

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring/record"
	"github.com/duramendb/duramen/test/testseed"
)

var seeds = flag.Int("simulation.seeds", 0, "Number of seeds of TestRandomFaults. TEST_SEED is the first seed.")

// faultDuration is the time in which a random scenario injects faults.
const faultDuration = 5 * time.Minute

// TestRandomOutages checks that outages leave no trace after they end.
func TestRandomOutages(t *testing.T) {
	forSeeds(t, testseed.Count(3), func(s *randomScenario) {
		stop := s.startAlerting()
		defer stop()
		s.run(outages)
		s.checkRule()
		s.checkAlerting()
	})
}

// TestRandomFaults adds changes of members, wrong clocks, and the loss of data. One in four scenarios loses data
// in several zones at once.
func TestRandomFaults(t *testing.T) {
	if *seeds == 0 {
		t.Skip("needs -simulation.seeds")
	}
	forSeeds(t, *seeds, func(s *randomScenario) {
		if s.anyZone = s.rnd.IntN(4) == 0; s.anyZone {
			s.run(slices.Concat(outages, changes, evidentLosses, evidentLosses))
		} else {
			s.run(slices.Concat(outages, changes, evidentLosses, rollbacks, []fault{changeLossyZone}))
		}
	})
}

type randomScenario struct {
	*cluster

	rnd *rand.Rand
	// lossyZone is the only zone that loses data, so each acknowledged sample keeps a replica. If anyZone is
	// set, each loss selects a new zone.
	lossyZone string
	anyZone   bool
	pending   []func()  // end the current faults
	replaced  []*member // have a twin, and will be removed
}

func forSeeds(t *testing.T, n int, run func(s *randomScenario)) {
	for i := range uint64(n) {
		seed := testseed.Value() + i
		t.Run(fmt.Sprint("TEST_SEED=", seed), func(t *testing.T) {
			simulate(t, func(w *world) {
				s := &randomScenario{rnd: rand.New(rand.NewPCG(seed, 0))}
				// With this setting, a power failure loses samples.
				s.cluster, _, _, _ = w.threeZones(unsharded, "-ingester.wal-sync=interval")
				s.lossyZone = pick(s, zones)
				if s.rnd.IntN(2) == 0 {
					s.start(s.addStateless("distributor"), s.addStateless("querier", "store-gateway"))
				}
				s.addRuleAndHAPair()
				run(s)
			})
		})
	}
}

// run injects overlapping faults and ends them. The cluster must then become healthy. It may need
// an operator only for a loss that the protocol cannot rule out.
func (s *randomScenario) run(faults []fault) {
	const meanPause = 15 * time.Second
	for range int(faultDuration / meanPause) {
		time.Sleep(time.Duration(s.rnd.Int64N(int64(2 * meanPause))))
		if i := s.rnd.IntN(4); i < len(s.pending) {
			s.writeToTwoZones()
			s.pending[i]()
			s.pending = slices.Delete(s.pending, i, i+1)
		} else if end := pick(s, faults)(s); end != nil {
			s.pending = append(s.pending, end)
		}
	}
	s.endFaults()
	s.checkHAPair()
}

// endFaults returns when the cluster is healthy.
func (s *randomScenario) endFaults() {
	for _, end := range s.pending {
		end()
	}
	s.pending = nil
	s.note("all faults have ended")
	s.launch(s.members...)
	s.awaitFutureSamples()
	s.await(s.operate)
	s.await(s.checkSpareZone)
	if s.anyZone && s.record().Lost != (record.Range{}) {
		s.awaitWrite()
		for _, p := range processes(s.members, "querier") {
			s.await(func() error {
				if err := s.read(p, (*process).query, history); !errors.Is(err, errWarning) {
					return errors.Join(err, errors.New("the lost range causes no warning"))
				}
				return nil
			})
		}
	} else {
		s.awaitComplete()
	}
}

// awaitFutureSamples allows for the results of a ruler with a fast clock. Ingesters accept samples up to 40 minutes
// ahead, and delay their uploads until that time.
func (s *randomScenario) awaitFutureSamples() {
	delayed := func(p *process) bool { return strings.Contains(p.logged(), "samples with future timestamps") }
	for began := time.Now(); s.operate() != nil; time.Sleep(time.Second) {
		waited := time.Since(began)
		if waited > 40*time.Minute || waited > time.Minute && !slices.ContainsFunc(processes(s.members, ""), delayed) {
			return
		}
	}
}

// operate takes the steps that the docs require of an operator. It returns an error until the cluster
// has its original replication factor, no change is pending, and all members are ready.
func (s *randomScenario) operate() (err error) {
	rec, through := s.record(), pick(s, s.members)
	if rec.Factor != len(zones) {
		s.tryPost(through, "/ring/replication-factor?factor=3")
		err = errors.New("the replication factor is not restored")
	}
	for _, d := range rec.Disks {
		lossyPeer := slices.ContainsFunc(rec.Disks,
			func(p record.Disk) bool { return p.Zone != d.Zone && (p.Unproven || s.isDestroyed(p)) })
		// With 2 zones, no ingester can prove its start without the other zone.
		onlyWitness := len(rec.Witnesses(d.Zone)) == 1 && slices.ContainsFunc(s.members, func(m *member) bool {
			return strings.Contains(fmt.Sprint(m.running().checkReady()), "2 of 2 witnesses")
		})
		if (lossyPeer || onlyWitness) && d.Abandoned == 0 && s.isDestroyed(d) {
			s.tryPost(through, "/ring/forget?data-loss=accept&instance="+d.Instance)
		}
	}

	err = errors.Join(err, s.checkSettled())
	for _, m := range s.members {
		err = errors.Join(err, m.running().checkReady())
	}
	return err
}

func (s *randomScenario) isDestroyed(d record.Disk) bool {
	return !slices.ContainsFunc(s.members, func(m *member) bool {
		data, err := os.ReadFile(filepath.Join(m.dir, "instance.json"))
		require.NoError(s.t, err)
		return strings.Contains(string(data), d.StorageID)
	})
}

func pick[T any](s *randomScenario, from []T) T { return from[s.rnd.IntN(len(from))] }

// writeToTwoZones writes while a zone that keeps its data is down. A query that wrongly trusts the lossy
// zone misses only such samples.
func (s *randomScenario) writeToTwoZones() {
	others := slices.DeleteFunc(slices.Clone(s.members), func(m *member) bool {
		return m.zone == s.lossyZone || m.zone == "" || !m.isUp()
	})
	if len(others) == 0 || s.rnd.IntN(2) == 0 {
		return
	}
	m := pick(s, others)
	m.kill()
	time.Sleep(2 * trafficInterval)
	s.launch(m)
}

func (s *randomScenario) pickForLoss() *member {
	if s.anyZone {
		s.lossyZone = pick(s, zones)
	}
	s.writeToTwoZones()
	return pick(s, slices.DeleteFunc(slices.Clone(s.members), func(m *member) bool {
		return m.zone != s.lossyZone || slices.Contains(s.replaced, m)
	}))
}
