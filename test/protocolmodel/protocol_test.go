package protocolmodel

import (
	"flag"
	"testing"
)

var (
	checkLarge = flag.Bool("protocolmodel.large", false, "Also check the large configurations.")
	checkHuge  = flag.Bool("protocolmodel.huge", false, "Also check the configurations that the suite omits.")
)

// size selects the test runs that check a configuration.
type size uint8

const (
	small  size = iota // always
	medium             // without -short
	large              // with -protocolmodel.large
	huge               // with -protocolmodel.huge
)

func (z size) selected() bool {
	switch z {
	case medium:
		return !testing.Short()
	case large:
		return *checkLarge
	case huge:
		return *checkHuge
	default:
		return true
	}
}

func TestQueriesAreNeverSilentlyPartial(t *testing.T) { checkScenarios(t, checkSafety) }

func TestClusterCanAlwaysRecover(t *testing.T) { checkScenarios(t, checkLiveness) }

func checkScenarios(t *testing.T, check func(config, safeguard) result) {
	t.Helper()
	var configs, states int
	for _, scenario := range scenarios {
		if !scenario.size.selected() {
			continue
		}
		t.Run(scenario.name, func(t *testing.T) {
			r := check(scenario.config, noSafeguard)
			if r.counterexample != "" {
				t.Fatalf("shortest counterexample:\n%s", r.counterexample)
			}
			t.Logf("%d states", r.states)
			configs++
			states += r.states
		})
	}
	t.Logf("the property holds in %d configurations with %d states", configs, states)
}
