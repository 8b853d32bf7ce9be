package onezone

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// safeguard is a rule that the model can disable.
type safeguard string

const (
	sumsCoverLabels           safeguard = "sums cover labels"
	sumsCoverValues           safeguard = "sums cover values"
	commitCountsStoredSamples safeguard = "a commit counts only stored samples"
	replayedSumsAreUnknown    safeguard = "the sums of replayed samples are unknown"
	plansFollowTheStart       safeguard = "sums are read after the query begins"
	proofNeedsWholeZones      safeguard = "a proof needs all ingesters of a zone"
	proofNeedsEachZone        safeguard = "a proof needs each zone of the quorum"
	rangeCoversAllZones       safeguard = "a proof covers the unlisted samples of all zones"
	selectChecksLife          safeguard = "a Select needs the TSDB of the proof"
)

var scenarios = []scenario{
	{zones: []string{"a", "b"}, steps: 3, rounds: 1},
	{zones: []string{"a", "b", "b"}, steps: 2, rounds: 1},
	{zones: []string{"a", "a", "b"}, steps: 2, rounds: 1},
	{zones: []string{"a", "b", "c"}, steps: 2, rounds: 1},
	{zones: []string{"a", "b"}, steps: 3, rounds: 2},
	{zones: []string{"a", "b"}, steps: 2, rounds: 3},
}

func TestProvenZoneHasAllAcknowledgedSamples(t *testing.T) {
	for _, sc := range scenarios {
		t.Run(fmt.Sprint(sc), func(t *testing.T) {
			s := sc.search("")
			require.Empty(t, s.counterexample)
			require.Positive(t, s.proofs)
			t.Logf("%d behaviors per ingester, %d reads with a proof", len(s.behaviors[0]), s.proofs)
		})
	}
}

func TestSafeguardIsNecessary(t *testing.T) {
	for _, disabled := range []safeguard{
		sumsCoverLabels, sumsCoverValues, commitCountsStoredSamples, replayedSumsAreUnknown, plansFollowTheStart,
		proofNeedsWholeZones, proofNeedsEachZone, rangeCoversAllZones, selectChecksLife,
	} {
		t.Run(string(disabled), func(t *testing.T) {
			for _, sc := range scenarios {
				if s := sc.search(disabled); s.counterexample != "" {
					t.Log(s.counterexample)
					return
				}
			}
			t.Error("the model finds no violation")
		})
	}
}
