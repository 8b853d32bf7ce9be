package protocolmodel

type scenario struct {
	name   string
	size   size
	config config
}

// scenarios lists the configurations in which the protocol must be safe and live. If one fails,
// change the protocol and ring/docs/membership.md. Do not reduce its bounds.
var scenarios = []scenario{
	{
		name: "three-zones/bootstrap", size: medium,
		config: config{spares: "abcab", factor: 3},
	},
	{
		name: "three-zones/bootstrap-retire", size: large,
		config: config{spares: "abca", factor: 3, retirements: 1},
	},
	{
		name: "three-zones/replace", size: large,
		config: config{disks: "abc", spares: "ab", factor: 3, retirements: 1},
	},
	{
		name: "three-zones/retire-two", size: large,
		config: config{disks: "abc", spares: "a", factor: 3, retirements: 2},
	},
	{
		name: "three-zones/rolling-restart", size: medium,
		config: config{disks: "abc", factor: 3, stops: perDisk{2, 2, 2}, stopKinds: cleanStop, rolling: true},
	},
	{
		name: "three-zones/rolling-restart-without-bucket", size: small,
		config: config{
			disks: "abc", factor: 3,
			stops: perDisk{2, 2, 2}, stopKinds: cleanStop, rolling: true, bucketDown: true,
		},
	},
	{
		name: "three-zones/full-restart", size: large,
		config: config{disks: "abc", factor: 3, stops: perDisk{1, 1, 1}, stopKinds: cleanStop},
	},
	{
		name: "three-zones/restore", size: medium,
		config: config{disks: "abc", factor: 3, stops: perDisk{3}, stopKinds: anyStop},
	},
	{
		name: "three-zones/stop-two", size: small,
		config: config{disks: "abc", factor: 3, stops: perDisk{1, 1}, stopKinds: anyStop},
	},
	{
		name: "three-zones/restore-two", size: huge,
		config: config{disks: "abc", factor: 3, stops: perDisk{2, 2}, stopKinds: cleanStop},
	},
	{
		name: "three-zones/restore-retire", size: large,
		config: config{disks: "abc", factor: 3, retirements: 1, stops: perDisk{2}, stopKinds: anyStop},
	},
	{
		name: "three-zones/restore-join", size: large,
		config: config{disks: "abc", spares: "b", factor: 3, stops: perDisk{2}, stopKinds: anyStop},
	},
	{
		name: "three-zones/restore-new-witness", size: large,
		config: config{disks: "abcb", factor: 3, retirements: 1, stops: perDisk{2}, stopKinds: cleanStop},
	},
	{
		name: "three-zones/stop-replace-same-zone", size: large,
		config: config{disks: "abc", spares: "a", factor: 3, retirements: 1, stops: perDisk{1}, stopKinds: anyStop},
	},
	{
		name: "three-zones/stop-replace-other-zone", size: large,
		config: config{disks: "abc", spares: "b", factor: 3, retirements: 1, stops: perDisk{1}, stopKinds: anyStop},
	},
	{
		name: "three-zones/stop-joiner", size: large,
		config: config{disks: "abc", spares: "a", factor: 3, retirements: 1, stops: perDisk{3: 1}, stopKinds: anyStop},
	},
	{
		name: "three-zones/stop-retire-two", size: large,
		config: config{disks: "abc", factor: 3, retirements: 2, stops: perDisk{1}, stopKinds: anyStop},
	},
	{
		name: "data-loss/one-disk", size: small,
		config: config{disks: "abc", spares: "a", factor: 3, losses: 1},
	},
	{
		name: "data-loss/two-disks", size: medium,
		config: config{disks: "abc", spares: "a", factor: 3, losses: 2},
	},
	{
		name: "data-loss/all-disks", size: large,
		config: config{disks: "ab", spares: "ab", factor: 3, losses: 2},
	},
	{
		name: "data-loss/retire", size: medium,
		config: config{disks: "abca", factor: 3, losses: 1, retirements: 1},
	},
	{
		name: "data-loss/stop", size: medium,
		config: config{disks: "abcb", factor: 3, losses: 1, stops: perDisk{1}, stopKinds: anyStop},
	},
	{
		name: "four-zones/add-zone", size: large,
		config: config{disks: "abc", spares: "da", factor: 3, retirements: 1},
	},
	{
		name: "four-zones/restore", size: large,
		config: config{disks: "abc", spares: "d", factor: 3, stops: perDisk{2}, stopKinds: cleanStop},
	},
	{
		name: "two-zones/bootstrap", size: medium,
		config: config{spares: "abab", factor: 2, retirements: 1},
	},
	{
		name: "two-zones/loss-factor-2", size: medium,
		config: config{disks: "ab", spares: "b", factor: 2, losses: 1, stops: perDisk{1}, stopKinds: anyStop},
	},
	{
		name: "two-zones/loss-factor-3", size: small,
		config: config{disks: "ab", spares: "b", factor: 3, losses: 1, stops: perDisk{1}, stopKinds: anyStop},
	},
	{
		name: "two-zones/add-zone", size: large,
		config: config{disks: "ab", spares: "c", factor: 3, retirements: 1, stops: perDisk{2}, stopKinds: anyStop},
	},
	{
		name: "one-zone/scale", size: medium,
		config: config{spares: "aaa", factor: 1, retirements: 2, losses: 1},
	},
	{
		name: "one-zone/restore", size: medium,
		config: config{
			disks: "a", spares: "a", factor: 1, retirements: 1, losses: 1,
			stops: perDisk{2}, stopKinds: anyStop,
		},
	},
	{
		name: "single-node/without-bucket", size: small,
		config: config{
			origin: singleNode, disks: "a", spares: "a", factor: 1, losses: 1,
			stops: perDisk{2, 2}, stopKinds: anyStop, bucketDown: true,
		},
	},
	{
		name: "single-node/new-disk", size: medium,
		config: config{
			origin: singleNode, disks: "a", spares: "a", factor: 1, losses: 1,
			stops: perDisk{2}, stopKinds: anyStop,
		},
	},
	{
		name: "single-node/grow", size: small,
		config: config{origin: singleNode, disks: "a", spares: "bc", factor: 1, newFactor: 3},
	},
	{
		name: "single-node/grow-stop", size: large,
		config: config{
			origin: singleNode, disks: "a", spares: "bc", factor: 1, newFactor: 3,
			stops: perDisk{1}, stopKinds: anyStop,
		},
	},
	{
		name: "single-node/grow-loss", size: large,
		config: config{origin: singleNode, disks: "a", spares: "bc", factor: 1, newFactor: 3, losses: 1},
	},
	{
		name: "factor/1-to-3-replace", size: large,
		config: config{disks: "abc", spares: "a", factor: 1, newFactor: 3, retirements: 1},
	},
	{
		name: "factor/3-to-1-replace", size: large,
		config: config{disks: "abc", spares: "a", factor: 3, newFactor: 1, retirements: 1},
	},
	{
		name: "factor/3-to-1-loss", size: large,
		config: config{disks: "abc", factor: 3, newFactor: 1, losses: 2},
	},
	{
		name: "factor/3-to-1-stop", size: small,
		config: config{disks: "abc", factor: 3, newFactor: 1, stops: perDisk{1}, stopKinds: anyStop},
	},
	{
		name: "factor/2-to-3", size: large,
		config: config{disks: "ab", spares: "ca", factor: 2, newFactor: 3, retirements: 1},
	},
	{
		name: "factor/3-to-5", size: large,
		config: config{disks: "abc", spares: "de", factor: 3, newFactor: 5},
	},
	{
		name: "migration/join", size: medium,
		config: config{origin: stoppedLegacyCluster, disks: "abc", spares: "ab", factor: 3},
	},
	{
		name: "migration/loss", size: large,
		config: config{origin: stoppedLegacyCluster, disks: "abca", factor: 3, losses: 1},
	},
	{
		name: "migration/retire", size: large,
		config: config{origin: stoppedLegacyCluster, disks: "abca", factor: 3, retirements: 1},
	},
	{
		name: "migration/stop", size: medium,
		config: config{origin: stoppedLegacyCluster, disks: "abc", factor: 3, stops: perDisk{1}, stopKinds: anyStop},
	},
	{
		name: "migration/one-zone", size: small,
		config: config{origin: stoppedLegacyCluster, disks: "aa", spares: "a", factor: 1, losses: 2},
	},
}
