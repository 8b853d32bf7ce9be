package main

import (
	"slices"
	"time"
)

// The timeout of the suite replaces the timeout of go test. Explicit flags override GOFLAGS.
const (
	// goTest is verbose, so a skipped test fails the suite. See checkLog.
	goTest = "go test -vet=off -count=1 -timeout=0 -short=false -v "
	// goTestQuiet is for commands that run whole trees of packages, in which some tests always skip.
	goTestQuiet = "go test -vet=off -count=1 -timeout=0 -short=false "

	withCgo = "CGO_ENABLED=1 " // The race detector requires cgo.

	// fuzzPackages get more seeds in the suite fuzz, so the suite thorough does not repeat them.
	fuzzPackages = "./chunkstore/oracle ./compactor/oracle ./compactor/plan ./compactor/merge " +
		"./distributor/replication ./distributor/hapair"
)

// table returns the suites in the order in which they run. docs/development/testing.md states the
// purpose of each suite. The fuzzers cannot repeat their inputs, so they run only if explore is true.
// They run last, because they write failing inputs to the work tree.
func table(explore bool) []suite {
	if !explore {
		return repeatableSuites
	}
	fuzzers := suite{name: "fuzzers", timeout: 45 * time.Minute, commands: []string{"tools/fuzz 30s"}}
	return append(slices.Clone(repeatableSuites), fuzzers)
}

// repeatableSuites do a fixed amount of work, and derive all random choices from the seed.
var repeatableSuites = []suite{
	{name: "drills", timeout: 45 * time.Minute, targets: []string{"tools"}, commands: []string{"make drills"}},
	{
		name: "race", timeout: 45 * time.Minute, programs: []string{"cc"}, targets: []string{"tools"},
		commands: []string{"make race"},
	},
	{
		name: "raceunits", timeout: 45 * time.Minute, programs: []string{"cc"}, targets: []string{"tools"},
		commands: []string{"make raceunits"},
	},
	{name: "short", timeout: 20 * time.Minute, commands: []string{"make test"}},
	{
		name: "slow", timeout: 45 * time.Minute, programs: []string{"chromium"}, targets: []string{"build", "tools"},
		commands: []string{"make slow"},
	},
	{
		name: "dashboards", timeout: 10 * time.Minute, targets: []string{"build", "tools"},
		commands: []string{goTest + "-run TestDashboards ./test/e2e/deploy -args -dashboards.usage"},
	},
	{
		name: "hostile", timeout: 15 * time.Minute, targets: []string{"build"},
		commands: []string{
			goTest + "-run TestNoQuery ./test/e2e/hostile -args -hostile.queries=500 -hostile.senders=20 " +
				"-hostile.timeout=10s",
			goTest + "-run TestOneTenant ./test/e2e/hostile -args -hostile.days=365 -hostile.series=2000 " +
				"-hostile.parallel=64 -hostile.memory=1073741824 -hostile.duration=60s",
		},
	},
	{
		name: "amplification", timeout: 30 * time.Minute, targets: []string{"build"},
		commands: []string{
			goTest + "-run TestAmplification ./test/e2e/isolation -args -amplification.memory=1073741824",
		},
	},
	{
		name: "isolation", timeout: 30 * time.Minute, targets: []string{"build"},
		commands: []string{goTest + "-run TestIsolation ./test/e2e/isolation -args -isolation.duration=10m"},
	},
	{
		name: "manyblocks", timeout: 30 * time.Minute, targets: []string{"build", "tools"},
		commands: []string{goTest + "-run TestManyBlocks ./test/e2e -args -e2e.tenants=1000 -e2e.blocks=100"},
	},
	{
		name: "tenmillion", timeout: 20 * time.Minute, targets: []string{"build", "tools"},
		commands: []string{goTest + "-run TestLoadAndVerify ./test/e2e -args -e2e.samples=10000000 -e2e.kills=7"},
	},
	{
		name: "upgrade", timeout: 30 * time.Minute, targets: []string{"build"},
		commands: []string{goTest + "-run TestUpgrade ./test/e2e/cluster -args -e2e.from=HEAD"},
	},
	{
		name: "fullstop", timeout: 30 * time.Minute, targets: []string{"build"},
		commands: []string{goTest + "-run TestFullStop ./test/e2e/cluster -args -e2e.fullstop"},
	},
	{
		name: "clouds", timeout: 20 * time.Minute, programs: []string{"node", "npm"},
		targets:  []string{"build", "emulators"},
		commands: []string{goTest + "./test/e2e/clouds -args -clouds.emulators"},
	},
	{
		name: "sso", timeout: 20 * time.Minute, programs: []string{"node", "npm", "chromium"},
		targets: []string{"build", "tools", "issuers"},
		commands: []string{
			goTest + "-run TestServiceAccount ./test/e2e/auth -args -auth.kubernetes",
			goTest + "-run TestFlood ./test/e2e/auth -args -auth.flood=1000",
			goTest + "-run TestSingleSignOn ./test/e2e/web -args -web.provider",
		},
	},
	{
		name: "demo", timeout: 20 * time.Minute, targets: []string{"build"},
		commands: []string{goTest + "-run TestMakeDemoBuildsPrometheus ./test/e2e/demo -args -demo.build"},
	},
	{
		name: "migration", timeout: 30 * time.Minute, programs: []string{"cc"},
		targets:  []string{"build", "tools", "peers", "victoriametrics"},
		commands: []string{goTest + "./test/e2e/migration ./test/e2e/compare -args -e2e.peers"},
	},
	{
		name: "protocols", timeout: 30 * time.Minute, programs: []string{"cc"},
		targets: []string{"build", "tools", "collector", "victoriametrics"},
		commands: []string{
			goTest + "./test/e2e/protocols -args -protocols.full",
			goTest + "-run TestBacktestEqualsRuler ./cmd/duramen/app -args -backtest.length=24h",
			goTest + "-run TestPushedValueLastsForADay ./cmd/duramen/app -args -pushgateway.full",
		},
	},
	{
		name: "alertmanager", timeout: 30 * time.Minute, targets: []string{"build", "amtool"},
		commands: []string{
			goTest + "-parallel 4 ./test/e2e/alertmanager -args -alertmanager.full",
			"TEST_ROUNDS=2 " + goTest + "./alertmanager",
		},
	},
	{
		name: "simulate", timeout: 45 * time.Minute,
		commands: []string{
			"SCALE_FULL=1 " + goTest + "-p 1 -run TestScale " +
				"$(git grep -l SCALE_FULL -- '*_test.go' | xargs dirname | sort -u | sed 's|^|./|')",
		},
	},
	{
		name: "largecluster", timeout: 30 * time.Minute,
		commands: []string{goTest + "-run TestLargeClusterLiveness ./ring/gossip -args -members=300"},
	},
	{
		name: "fuzz", timeout: 45 * time.Minute,
		commands: []string{"TEST_ROUNDS=100 " + goTestQuiet + fuzzPackages},
	},
	{
		name: "promql", timeout: 45 * time.Minute,
		commands: []string{"TEST_ROUNDS=50 " + goTest + "-run MatchPrometheus ./querier/eval"},
	},
	{
		name: "thorough", timeout: 45 * time.Minute, programs: []string{"cc"}, targets: []string{"tools"},
		commands: []string{
			"TEST_ROUNDS=10 " + goTestQuiet + "-skip TestFaultDrill " +
				"$(go list ./... | grep -v -E '/test/(e2e|integration)' | " +
				"grep -v -x -F -f <(go list " + fuzzPackages + " ))",
			withCgo + goTestQuiet + "-race ./chunkstore/oracle ./compactor/oracle ./compactor/merge",
		},
	},
	{
		name: "integration", timeout: 30 * time.Minute, targets: []string{"tools"},
		commands: []string{
			"TEST_ROUNDS=3 " + goTestQuiet +
				"./test/integration/fanout ./test/integration/lifecycle ./test/integration/quorum",
		},
	},
	{
		name: "model", timeout: 45 * time.Minute, targets: []string{"build", "tools"},
		commands: []string{goTest + "./test/e2e/model -args -model.seeds=200"},
	},
	{
		name: "chaos", timeout: 45 * time.Minute, programs: []string{"cc"},
		targets: []string{"build", "bin/duramen-race", "tools"},
		commands: []string{
			goTest + "./test/e2e -args -e2e.faults=20 -e2e.race",
			goTest + "-run TestChaos ./test/e2e/compaction -args -e2e.faults=20",
		},
	},
	{
		name: "clusterchaos", timeout: 45 * time.Minute, targets: []string{"build", "tools"},
		commands: []string{goTest + "-run TestChaos ./test/e2e/cluster -args -e2e.faults=20"},
	},
	{
		name: "s3faults", timeout: 30 * time.Minute, programs: []string{"cc"}, targets: []string{"tools"},
		commands: []string{withCgo + goTest + "-race -run OnS3 ./test/integration/lifecycle -args -e2e.faults=5"},
	},
	{
		name: "protocolmodel", timeout: 20 * time.Minute,
		commands: []string{"GOMEMLIMIT=3GiB " + goTest + "./test/protocolmodel -args -protocolmodel.large"},
	},
	{
		name: "membership", timeout: 45 * time.Minute, programs: []string{"cc"},
		commands: []string{
			// The suite mutations runs TestRuleIsNecessary, and the suite drills runs TestFaultDrill*.
			"TEST_ROUNDS=10 " + goTest + "-skip 'TestRuleIsNecessary|TestFaultDrill' " +
				"./test/simulation -args -simulation.seeds=100",
			withCgo + goTest + "-race -run TestRandomFaults ./test/simulation -args -simulation.seeds=2",
		},
	},
	{
		name: "mutations", timeout: 45 * time.Minute,
		commands: []string{goTest + "-run TestRuleIsNecessary ./test/simulation -args -simulation.mutations"},
	},
	{
		name: "kubernetes", timeout: 45 * time.Minute, programs: []string{"micromamba", "nft", "ip", "openssl"},
		targets:  []string{"build"},
		commands: []string{"test/kubernetes/run"},
	},
	{
		name: "soak", timeout: 45 * time.Minute,
		commands: []string{goTest + "./test/e2e/soak -args -soak.days=3 -soak.speed=170"},
	},
	{
		name: "month", timeout: 45 * time.Minute, targets: []string{"build"},
		commands: []string{goTest + "./test/e2e/month -args -month.run"},
	},
	{
		name: "alerts", timeout: 40 * time.Minute, mostlyIdle: true, targets: []string{"build"},
		commands: []string{goTest + "./test/e2e/rules/specification -args -specification.tick=15s"},
	},
	{
		name: "compliance", timeout: 45 * time.Minute, mostlyIdle: true, programs: []string{"unshare", "ip", "curl"},
		targets: []string{"build", "compliance-tester"},
		commands: []string{
			`tools/compliance/run bin/duramen bin/alert_generator_compliance_tester "$(go -C tools/compliance ` +
				`list -m -f '{{.Dir}}' github.com/prometheus/compliance)/alert_generator/rules.yaml"`,
		},
	},
	{
		name: "outage", timeout: 40 * time.Minute, mostlyIdle: true, targets: []string{"build", "tools"},
		commands: []string{goTest + "-parallel 4 -run TestOutage ./test/e2e/rules -args -outage.duration=8m"},
	},
	{
		name: "ha", timeout: 20 * time.Minute, mostlyIdle: true, targets: []string{"build", "tools"},
		commands: []string{goTest + "-parallel 4 ./test/e2e/ha -args -ha.full"},
	},
}
