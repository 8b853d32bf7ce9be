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
		s.run(outages)
		s.checkRule()
	})
}

// TestRandomFaults adds changes of members, wrong clocks, and the loss of data in one zone.
func TestRandomFaults(t *testing.T) {
	if *seeds == 0 {
		t.Skip("needs -simulation.seeds")
	}
	forSeeds(t, *seeds, func(s *randomScenario) { s.run(allFaults) })
}

type randomScenario struct {
	*cluster

	rnd *rand.Rand
	// lossyZone is the only zone that loses data, so each acknowledged sample keeps a replica.
	lossyZone string
	replaced  []*member // have a twin, and will be removed
}

func forSeeds(t *testing.T, n int, run func(s *randomScenario)) {
	for i := range uint64(n) {
		seed := testseed.Value() + i
		t.Run(fmt.Sprint("TEST_SEED=", seed), func(t *testing.T) {
			simulate(t, func(w *world) {
				s := &randomScenario{rnd: rand.New(rand.NewPCG(seed, 0))}
				s.cluster, _, _, _ = w.threeZones(unsharded)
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
	var pending []func()
	for range int(faultDuration / meanPause) {
		time.Sleep(time.Duration(s.rnd.Int64N(int64(2 * meanPause))))
		if i := s.rnd.IntN(4); i < len(pending) {
			s.writeToTwoZones()
			pending[i]()
			pending = slices.Delete(pending, i, i+1)
		} else if end := pick(s, faults)(s); end != nil {
			pending = append(pending, end)
		}
	}

	for _, end := range pending {
		end()
	}
	s.note("all faults have ended")
	s.launch(s.members...)
	s.await(s.operate)
	s.await(s.checkSpareZone)
	s.awaitComplete()
	s.checkHAPair()
}

// operate takes the steps that the docs require of an operator. It returns an error until the cluster
// has its original replication factor, no change is pending, and all members are ready.
func (s *randomScenario) operate() error {
	rec, through := s.record(), pick(s, s.members)
	if rec.Factor != len(zones) && rec.PreviousFactor == 0 {
		s.tryPost(through, "/ring/replication-factor?factor=3")
		return errors.New("the replication factor is not restored")
	}
	for _, d := range rec.Disks {
		unprovenPeer := slices.ContainsFunc(rec.Disks,
			func(p record.Disk) bool { return p.Unproven && p.Zone != d.Zone })
		if unprovenPeer && d.Abandoned == 0 && s.isDestroyed(d) {
			s.tryPost(through, "/ring/forget?data-loss=accept&instance="+d.Instance)
		}
	}

	err := s.checkSettled()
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
	s.writeToTwoZones()
	return pick(s, slices.DeleteFunc(slices.Clone(s.members), func(m *member) bool {
		return m.zone != s.lossyZone || slices.Contains(s.replaced, m)
	}))
}
