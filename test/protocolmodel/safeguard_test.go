package protocolmodel

import (
	"slices"
	"testing"
)

// safeguard is a condition of the protocol that a test can switch off. Its name starts with its rule.
type safeguard string

const (
	noSafeguard safeguard = ""

	readChecksEpoch               safeguard = "read-checks-epoch"
	readNeedsWholeZone            safeguard = "read-needs-whole-zone"
	readSkipsRetiredZone          safeguard = "read-skips-retired-zone"
	readNeedsMajority             safeguard = "read-needs-majority"
	readCountsExtraZones          safeguard = "read-counts-extra-zones"
	writeChecksFence              safeguard = "write-checks-fence"
	writeWaitsForStartFence       safeguard = "write-waits-for-start-fence"
	joinInformsZones              safeguard = "join-informs-zones"
	joinNeedsActivePeers          safeguard = "join-needs-active-peers"
	joinSkipsRemovedDisks         safeguard = "join-skips-removed-disks"
	joinWaitsForOpenRecord        safeguard = "join-waits-for-open-record"
	releaseWaitsForUploads        safeguard = "release-waits-for-uploads"
	releaseNeedsProvenPeers       safeguard = "release-needs-proven-peers"
	releaseNeedsSecondReplica     safeguard = "release-needs-second-replica"
	releaseWaitsForAbandonedPeers safeguard = "release-waits-for-abandoned-peers"
	startChecksMarker             safeguard = "start-checks-marker"
	startUsesUniqueRunID          safeguard = "start-uses-unique-run-id"
	startNeedsWitnessMajority     safeguard = "start-needs-witness-majority"
	startForgetsWitnessedRuns     safeguard = "start-forgets-witnessed-runs"
	startCountsRetiredWitnesses   safeguard = "start-counts-retired-witnesses"
	settleWaitsForUploads         safeguard = "settle-waits-for-uploads"
	acceptRecordsLostRange        safeguard = "accept-records-lost-range"
	operatorAcceptsLoss           safeguard = "operator-accepts-loss"
	changeUsesBothFactors         safeguard = "change-uses-both-factors"
	changeWaitsForUploads         safeguard = "change-waits-for-uploads"
	migrationListsOldRing         safeguard = "migration-lists-old-ring"
	migrationAssumesOneReplica    safeguard = "migration-assumes-one-replica"
)

// necessityCases has one configuration for each safeguard that fails without the safeguard.
var necessityCases = []struct {
	disabled safeguard
	check    func(config, safeguard) result
	config   config
}{
	{
		disabled: readChecksEpoch, check: checkSafety,
		config: config{disks: "abc", spares: "ab", factor: 3},
	},
	{
		disabled: readNeedsWholeZone, check: checkSafety,
		config: config{disks: "abca", factor: 3},
	},
	{
		disabled: readSkipsRetiredZone, check: checkSafety,
		config: config{disks: "abc", spares: "a", factor: 3, retirements: 1},
	},
	{
		disabled: readNeedsMajority, check: checkSafety,
		config: config{spares: "aba", factor: 2, retirements: 1},
	},
	{
		disabled: readCountsExtraZones, check: checkSafety,
		config: config{disks: "abcd", factor: 3},
	},
	{
		disabled: writeChecksFence, check: checkSafety,
		config: config{disks: "abca", factor: 3, retirements: 1},
	},
	{
		disabled: writeWaitsForStartFence, check: checkSafety,
		config: config{disks: "abcb", factor: 3, retirements: 1, stops: perDisk{1}, stopKinds: rollback},
	},
	{
		disabled: joinInformsZones, check: checkSafety,
		config: config{disks: "abc", spares: "a", factor: 3},
	},
	{
		disabled: joinNeedsActivePeers, check: checkSafety,
		config: config{disks: "abc", spares: "ab", factor: 3},
	},
	{
		disabled: joinSkipsRemovedDisks, check: checkLiveness,
		config: config{disks: "ab", spares: "a", factor: 2, losses: 1},
	},
	{
		disabled: joinWaitsForOpenRecord, check: checkSafety,
		config: config{origin: stoppedLegacyCluster, disks: "abc", spares: "ab", factor: 3},
	},
	{
		disabled: releaseWaitsForUploads, check: checkSafety,
		config: config{disks: "abca", factor: 3, retirements: 1},
	},
	{
		disabled: releaseNeedsProvenPeers, check: checkSafety,
		config: config{disks: "abcb", factor: 3, retirements: 1, stops: perDisk{1}, stopKinds: rollback},
	},
	{
		disabled: releaseNeedsSecondReplica, check: checkSafety,
		config: config{disks: "aa", factor: 1, retirements: 1},
	},
	{
		disabled: releaseWaitsForAbandonedPeers, check: checkSafety,
		config: config{disks: "abca", factor: 3, retirements: 1, losses: 1},
	},
	{
		disabled: startChecksMarker, check: checkSafety,
		config: config{disks: "abc", factor: 3, stops: perDisk{1}, stopKinds: rollback},
	},
	{
		disabled: startUsesUniqueRunID, check: checkSafety,
		config: config{disks: "abc", factor: 3, stops: perDisk{3}, stopKinds: anyStop},
	},
	{
		disabled: startNeedsWitnessMajority, check: checkSafety,
		config: config{disks: "abc", factor: 3, stops: perDisk{2}, stopKinds: cleanStop},
	},
	{
		disabled: startForgetsWitnessedRuns, check: checkSafety,
		config: config{disks: "abc", factor: 3, stops: perDisk{2, 2}, stopKinds: cleanStop},
	},
	{
		disabled: startCountsRetiredWitnesses, check: checkLiveness,
		config: config{disks: "abc", factor: 3, retirements: 2, stops: perDisk{1}, stopKinds: cleanStop},
	},
	{
		disabled: settleWaitsForUploads, check: checkSafety,
		config: config{disks: "abc", factor: 3, stops: perDisk{1}, stopKinds: rollback},
	},
	{
		disabled: acceptRecordsLostRange, check: checkSafety,
		config: config{disks: "abca", factor: 3, losses: 2},
	},
	{
		disabled: operatorAcceptsLoss, check: checkLiveness,
		config: config{disks: "abc", factor: 3, losses: 1, stops: perDisk{1}, stopKinds: rollback},
	},
	{
		disabled: changeUsesBothFactors, check: checkSafety,
		config: config{disks: "abc", factor: 1, newFactor: 3},
	},
	{
		disabled: changeWaitsForUploads, check: checkSafety,
		config: config{disks: "abc", factor: 1, newFactor: 3},
	},
	{
		disabled: migrationListsOldRing, check: checkSafety,
		config: config{origin: stoppedLegacyCluster, disks: "abc", factor: 3},
	},
	{
		disabled: migrationAssumesOneReplica, check: checkSafety,
		config: config{origin: stoppedLegacyCluster, disks: "abc", factor: 3},
	},
}

// TestSafeguardIsNecessary also shows that the model can detect each kind of violation.
func TestSafeguardIsNecessary(t *testing.T) {
	for _, c := range necessityCases {
		t.Run(string(c.disabled), func(t *testing.T) {
			r := c.check(c.config, c.disabled)
			if r.counterexample == "" {
				t.Fatalf("no counterexample in %d states", r.states)
			}
			t.Logf("shortest counterexample:\n%s", r.counterexample)

			// The same configuration must pass with the safeguard. Other tests check the scenarios.
			isScenario := slices.ContainsFunc(scenarios, func(s scenario) bool { return s.config == c.config })
			if large.selected() && !isScenario {
				if r := c.check(c.config, noSafeguard); r.counterexample != "" {
					t.Fatalf("counterexample with the safeguard:\n%s", r.counterexample)
				}
			}
		})
	}
}
