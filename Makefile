# Development tasks. Run `make help` for a list. The targets need Go, make and a C compiler (for the
# race detector). Only `make web` also needs Node.

SHELL      := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

GO         ?= go
BIN        := $(CURDIR)/bin
FUZZTIME   ?= 60s
# Only the long forms of the tests use SEED. `make test` uses fixed seeds: see test/testseed.
SEED       ?= $(shell od -An -N4 -tu4 /dev/urandom | tr -d ' ')
SEED       := $(SEED)
DURATION   ?= 10m
STORIES    ?= 20
SAMPLES    ?= 10000000
DAYS       ?= 3
SPEED      ?= 170
FROM       ?= previous
BENCHARGS  ?=
STOREARGS  ?=
COPYARGS   ?=
DEMOARGS   ?=

# The tools have their own module, which keeps their dependencies out of the main go.mod. The name of
# the stamp file contains a hash of that module and the Go version, so the tools are rebuilt only if
# either changes.
TOOLS_HASH := $(shell { cat tools/go.mod tools/go.sum; $(GO) env GOVERSION; } | sha256sum | cut -c1-16)
TOOLS      := $(BIN)/.tools-$(TOOLS_HASH)

# Thanos and Cortex are needed only by the migration tests, and take about 15 minutes to build with an
# empty cache. Both need the slicelabels build tag, as in their upstream builds. Each has its own
# module because it needs its own replace directives.
PEERS_HASH := $(shell { cat tools/peers/*/go.mod tools/peers/*/go.sum; $(GO) env GOVERSION; } | sha256sum | cut -c1-16)
PEERS      := $(BIN)/.peers-$(PEERS_HASH)

# SERIAL matches the packages that are tested without the race detector, which would make them ten
# times slower. They are either single-threaded, or the tests of their callers run their goroutines
# under the race detector.
SERIAL := /duramen/(test/bench|deploy|internal/ingesterapi|distributor/(remotewrite|exposition|influx|otlp|protocost)|internal/samplemerge|chunkstore/(block|blockcheck|rollup|seriesindex|oracle|tombstone)|compactor/(merge|oracle|plan|repair)|querier/(array|leaf|node)|ruler/templates|cmd/duramenctl/(backfill|blocks|compaction|downsampled|manifest|query|repair|target|tenants|vmimport)|loadtest/(loadledger|loadplan|procstat|seriesgen|writeclient))(/|$$)

# The slowest packages are tested first, so that no CPU is idle while they finish.
SLOWEST := ./querier ./ingester ./ring/gossip

.PHONY: help run demo build tools peers generate test unit thorough promql e2e migration lint size web fmt fuzz chaos tenmillion \
	largecluster manyblocks hostile alerts compliance outage ha dashboards kubernetes protocols clouds release soak \
	upgrade sizing bench benchcluster benchscale benchqueries benchyears benchcompact victoriametrics

help: ## list the targets
	@grep -hE '^[a-z0-9]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9]+):.*## /\1\t/' | expand -t 17

run: ## run a single node on loopback, with its data in ./data
	$(GO) run ./cmd/duramen -server.http-listen-address=127.0.0.1:9009 -server.grpc-listen-address=127.0.0.1:9095

# The demo builds Prometheus with Duramen's dependency versions, so that both share most compiled
# packages. Building Prometheus from the tools module would take twice as long.
demo: ## run a node with example data and a Prometheus (options: DEMOARGS=-h)
	@mkdir -p $(BIN) && cp go.mod $(BIN)/demo.mod && cp go.sum $(BIN)/demo.sum
	@$(GO) mod edit -require=github.com/KimMachineGun/automemlimit@v0.7.5 $(BIN)/demo.mod # Prometheus needs this version
	@echo "== building Duramen and Prometheus into ./bin (1,200 packages, several minutes with an empty cache)"
	@{ $(GO) build -v -ldflags '-s -w' -o $(BIN)/ ./cmd/duramen ./cmd/duramenctl ./deploy/demo && { test -e $(TOOLS) || \
		$(GO) build -v -mod=mod -modfile=$(BIN)/demo.mod -tags remove_all_sd -ldflags '-s -w' -o $(BIN)/prometheus \
			github.com/prometheus/prometheus/cmd/prometheus; }; } 2>&1 | awk '!/^[A-Za-z0-9.\/_-]+$$/ { print; next } ++n % 100 == 0 { print "   " n " packages"; fflush() }'
	@$(BIN)/demo $(DEMOARGS)

build: bin/duramen bin/duramenctl ## build static binaries into ./bin

# The end-to-end tests request these targets, so they run the binaries that users get. Go decides
# whether a binary is up to date.
.PHONY: bin/duramen bin/duramenctl bin/duramen-race
bin/duramen bin/duramenctl:
	CGO_ENABLED=0 $(GO) build -trimpath -ldflags '-s -w' -o $@ ./cmd/$(@F)
bin/duramen-race:
	CGO_ENABLED=1 $(GO) build -trimpath -race -o $@ ./cmd/duramen

release: $(BIN)/helm ## build archives, packages, the image and the chart into ./dist (PLATFORMS)
	tools/release/build

tools: $(TOOLS) $(BIN)/helm $(BIN)/actionlint ## build or fetch the test and lint tools into ./bin

# These programs come from the PATH, or else from conda-forge. Tests that need a missing program are
# skipped, except in CI.
$(BIN)/helm: PACKAGE := kubernetes-helm=4
$(BIN)/actionlint: PACKAGE := actionlint
$(BIN)/helm $(BIN)/actionlint:
	@mkdir -p $(BIN)
	@if path=$$(command -v $(@F)); then ln -sf "$$path" $@; \
	elif command -v micromamba >/dev/null; then \
		micromamba create -q -y -p $(BIN)/.conda/$(@F) -c conda-forge $(PACKAGE) && ln -sf .conda/$(@F)/bin/$(@F) $@; \
	else echo "== $(@F) is missing: install it, or install micromamba"; fi

$(TOOLS):
	@echo "== building tools into ./bin (only after tools/go.sum changes; several minutes with an empty cache)"
	@mkdir -p $(BIN)
	cd tools && $(GO) build -tags remove_all_sd -ldflags '-s -w' -o $(BIN)/ tool
	@rm -f $(BIN)/.tools-*
	@touch $@

peers: $(PEERS) ## build Thanos and Cortex into ./bin for `make migration` (slow)

$(PEERS):
	@echo "== building Thanos and Cortex into ./bin (only after tools/peers/*/go.sum changes)"
	@mkdir -p $(BIN)
	cd tools/peers/thanos && $(GO) build -tags slicelabels -ldflags '-s -w' -o $(BIN)/ tool
	cd tools/peers/cortex && $(GO) build -tags slicelabels -ldflags '-s -w' -o $(BIN)/ tool
	@rm -f $(BIN)/.peers-*
	@touch $@

generate: $(BIN)/helm ## regenerate generated files
	$(GO) generate ./...
	manifests=$$(deploy/kubernetes/generate) && echo "$$manifests" >deploy/kubernetes/duramen.yaml

test: tools unit promql e2e ## run the unit, PromQL and end-to-end tests

unit: $(TOOLS) ## run unit and component tests (fixed seeds unless TEST_SEED is set)
	@echo "== unit tests"
	$(GO) test -vet=off -timeout 20m $$($(GO) list ./... | grep -E '$(SERIAL)')
	$(GO) test -vet=off -run Allocate ./distributor # the race detector changes allocation counts
	$(GO) test -vet=off -timeout 20m -race $$($(GO) list $(SLOWEST) ./... | grep -v -E '$(SERIAL)|/duramen/test/e2e(/|$$)')

thorough: $(TOOLS) ## run unit tests with ten times as many seeds, and the memory tests
	@echo "== extended unit tests: make thorough SEED=$(SEED)"
	TEST_SEED=$(SEED) TEST_ROUNDS=10 $(GO) test -timeout 60m $$($(GO) list ./... | grep -v -E '/duramen/test/e2e(/|$$)')
	TEST_SEED=$(SEED) $(GO) test -timeout 60m -race ./chunkstore/oracle ./compactor/oracle ./compactor/merge

largecluster: ## test gossip with 300 members in simulated time (takes minutes)
	$(GO) test -timeout 60m ./ring/gossip -run TestLargeClusterLiveness -v -members 300 | grep -v support_test.go

promql: ## run the upstream PromQL test scripts through the write and read paths
	@echo "== PromQL scripts"
	$(GO) test -vet=off -timeout 20m ./test/e2e/promql/...

e2e: build $(TOOLS) $(BIN)/helm ## run the short end-to-end tests with real processes
	@echo "== end to end"
	$(GO) test -vet=off -count=1 -p 2 -timeout 20m $$($(GO) list ./test/e2e/... | grep -v /e2e/promql)

dashboards: $(TOOLS) ## run all dashboard queries, and wait for the usage series
	@echo "== dashboards"
	$(GO) test -vet=off -count=1 -run TestDashboards ./test/e2e/deploy -args -dashboards.usage

migration: $(TOOLS) $(PEERS) ## test bucket compatibility with Thanos and Cortex in both directions
	@echo "== migration"
	$(GO) test -count=1 -v -timeout 30m ./test/e2e/migration -args -e2e.peers

# Each scenario kills processes for DURATION. STORIES is the number of random ring scenarios. To
# repeat a run, set SEED to the value that it printed.
.PHONY: simulate
simulate: ## run the scale simulations at full size
	SCALE_FULL=1 $(GO) test -count=1 -v -p 1 -timeout 0 -run '^TestScale' \
		$$(git grep -l SCALE_FULL -- '*_test.go' | sed 's|^|./|; s|/[^/]*$$||' | sort -u)

chaos: $(TOOLS) ## run fault injection tests (DURATION, STORIES, SEED)
	@echo "== chaos: make chaos SEED=$(SEED) DURATION=$(DURATION) STORIES=$(STORIES)"
	TEST_SEED=$(SEED) TEST_ROUNDS=25 $(GO) test -count=1 -timeout 30m -run TestRandomFaultScenarios ./ring/gossip
	$(GO) test -count=1 -v -timeout 60m ./test/e2e/stalering -args -e2e.seed=$(SEED) -e2e.stories=$(STORIES)
	$(GO) test -count=1 -v -timeout 0 -race -run OnS3 ./test/e2e/lifecycle -args -e2e.seed=$(SEED) -e2e.duration=$(DURATION)
	$(GO) test -count=1 -v -timeout 0 ./test/e2e -args -e2e.seed=$(SEED) -e2e.duration=$(DURATION) -e2e.race
	$(GO) test -count=1 -v -timeout 0 -run TestChaos ./test/e2e/cluster -args -e2e.seed=$(SEED) -e2e.duration=$(DURATION)
	$(GO) test -count=1 -v -timeout 0 -run TestChaos ./test/e2e/compaction -args -e2e.seed=$(SEED) -e2e.duration=$(DURATION)

tenmillion: $(TOOLS) ## load and verify SAMPLES samples with crashes and flushes
	@echo "== make tenmillion SEED=$(SEED) SAMPLES=$(SAMPLES)"
	$(GO) test -count=1 -v -timeout 0 -run TestLoadAndVerify ./test/e2e -args -e2e.seed=$(SEED) -e2e.samples=$(SAMPLES) -e2e.kills=7

# Checks the startup time after SIGKILL, queries and memory usage.
manyblocks: $(TOOLS) ## test a store-gateway with 100,000 blocks of 1,000 tenants
	@echo "== make manyblocks SEED=$(SEED)"
	$(GO) test -count=1 -v -timeout 30m -run TestManyBlocks ./test/e2e -args -e2e.seed=$(SEED) -e2e.tenants=1000 -e2e.blocks=100

# Sends 500 generated queries. Then one tenant queries a full year of data, 64 times concurrently, on
# a server with 1 GiB of memory, while another tenant sends small queries.
hostile: ## test tenant isolation under expensive queries
	@echo "== make hostile SEED=$(SEED)"
	TEST_SEED=$(SEED) $(GO) test -count=1 -v -timeout 0 -run TestNoQuery ./test/e2e/hostile -args -hostile.queries=500 \
		-hostile.senders=20 -hostile.timeout=10s
	$(GO) test -count=1 -v -timeout 0 -run TestOneTenant ./test/e2e/hostile -args -hostile.days=365 -hostile.series=2000 \
		-hostile.parallel=64 -hostile.memory=1073741824 -hostile.duration=60s

# Tests a single node, and a cluster of three nodes in which one node is killed every minute.
alerts: ## test the alert generator specification in real time
	@echo "== make alerts"
	$(GO) test -count=1 -v -timeout 40m ./test/e2e/rules/specification -args -specification.tick=15s

compliance: build ## run the Prometheus alert generator compliance suite (Linux only)
	@echo "== make compliance"
	cd tools/compliance && $(GO) build -ldflags '-s -w' -o $(BIN)/ tool
	tools/compliance/run $(BIN)/duramen $(BIN)/alert_generator_compliance_tester \
		"$$(cd tools/compliance && $(GO) list -m -f '{{.Dir}}' github.com/prometheus/compliance)/alert_generator/rules.yaml"

# Compares alerts and recorded series after outages of a single node and of clusters.
outage: $(TOOLS) ## compare rule results after 8-minute outages with Prometheus
	@echo "== make outage"
	$(GO) test -count=1 -v -timeout 40m -parallel 4 -run TestOutage ./test/e2e/rules -args -outage.duration=8m

# Two Prometheus servers whose clocks are 2 seconds apart write to a single node and to a cluster.
ha: $(TOOLS) ## test HA pair deduplication while the leader is killed every minute (about 6 minutes)
	@echo "== make ha"
	$(GO) test -count=1 -v -timeout 20m -parallel 4 ./test/e2e/ha -args -ha.full

protocols: $(TOOLS) victoriametrics ## test the write protocols and the import with large real clients (slow)
	@echo "== make protocols"
	cd tools/collector && $(GO) build -ldflags '-s -w' -o $(BIN)/ .
	$(GO) test -count=1 -v -timeout 30m ./test/e2e/protocols -args -protocols.full
	$(GO) test -count=1 -v ./cmd/duramen/app -run TestPushedValueLastsForADay -args -pushgateway.full

kubernetes: ## test the Helm chart on a real Kubernetes cluster, under load (needs root; slow)
	@echo "== make kubernetes"
	test/kubernetes/run

# Azurite is installed into a hidden directory, which `go list ./...` skips.
clouds: ## test the GCS and Azure backends against fake-gcs-server and Azurite (needs Node and npm)
	@echo "== make clouds"
	cd tools/clouds && $(GO) build -ldflags '-s -w' -o $(BIN)/ tool
	mkdir -p $(BIN)/.azurite && cp tools/clouds/{.npmrc,package.json,package-lock.json} $(BIN)/.azurite
	cd $(BIN)/.azurite && npm ci --ignore-scripts --loglevel=error
	$(GO) test -vet=off -count=1 -timeout 20m ./test/e2e/clouds -args -clouds.emulators

# FROM is a Git revision. The default is the previous release: see docs/development/compatibility.md.
upgrade: ## upgrade a loaded cluster from FROM to the working tree, roll back, and finalize
	@echo "== make upgrade SEED=$(SEED) FROM=$(FROM)"
	$(GO) test -vet=off -count=1 -v -timeout 30m -run '^TestUpgrade$$' ./test/e2e/cluster -args -e2e.seed=$(SEED) -e2e.from=$(FROM)

# Checks every query result, restarts the server, and verifies that resource usage does not grow.
soak: ## run a server for DAYS simulated days at SPEED times real time
	@echo "== make soak SEED=$(SEED) DAYS=$(DAYS) SPEED=$(SPEED)"
	$(GO) test -count=1 -v -timeout 0 ./test/e2e/soak -args -soak.days=$(DAYS) -soak.speed=$(SPEED) -soak.seed=$(SEED)

lint: $(TOOLS) $(BIN)/actionlint ## check formatting, and run golangci-lint and actionlint
	@echo "== lint"
	$(BIN)/golangci-lint fmt --diff
	$(BIN)/golangci-lint run
	$(BIN)/actionlint

web: ## build the web UI from web/src into web/dist (needs Node and npm)
	@echo "== web"
	cd web && npm ci --ignore-scripts && npm run build

size: ## count lines of product code, in total and by top-level directory
	@cd internal/structure && $(GO) test -vet=off -run '^TestPrintSize$$' -size | grep -v -E '^(PASS|ok)'

fmt: $(TOOLS) ## format Go code and imports
	$(BIN)/golangci-lint fmt

# The randomized tests run thousands of seeds, starting at SEED. They compare:
#   - the block store with the Prometheus block reader
#   - compacted blocks with the samples that were written
#   - quorums and compaction plans with their rules
#   - merged blocks with an in-memory merge
#   - the evaluation over arrays in querier/node with the Prometheus engine
fuzz: ## fuzz each decoder for FUZZTIME, then run the randomized tests
	@tools/fuzz $(FUZZTIME)
	@echo "== randomized tests: make fuzz SEED=$(SEED)"
	TEST_SEED=$(SEED) TEST_ROUNDS=250 $(GO) test -timeout 0 -p 1 ./chunkstore/oracle ./compactor/oracle ./compactor/plan \
		./compactor/merge ./distributor/replication ./distributor/hapair
	TEST_SEED=$(SEED) TEST_ROUNDS=50 $(GO) test -timeout 0 -run MatchPrometheus ./querier/node

# See docs/evaluate/benchmarks.md for the arguments and results of the benchmark targets.
bench: $(TOOLS) ## benchmark hot paths, ingestion and long-term storage (BENCHARGS, STOREARGS)
	$(GO) test -run '^$$' -bench . -benchmem $$($(GO) list ./... | grep -v -E '/duramen/test/e2e(/|$$)') | grep -E '^(Benchmark|pkg:|ok|FAIL)'
	$(GO) run ./test/bench/ingest $(BENCHARGS)
	$(GO) run ./test/bench/store $(STOREARGS)

benchcluster: $(TOOLS) ## benchmark ingestion with three replicas (COPYARGS)
	$(GO) run ./test/bench/ingest -servers=prometheus,duramen,separate,all -versions=1 $(COPYARGS)

benchscale: ## benchmark writes and queries with 1 to 9 ingesters and 1 to 4 queriers (SCALEARGS)
	$(GO) run ./test/bench/scale $(SCALEARGS)

sizing: ## measure the figures for capacity planning
	$(GO) run ./test/bench/ingest -sizing

benchqueries: $(TOOLS) ## benchmark dashboard queries against Prometheus and VictoriaMetrics (QUERYARGS)
	@$(MAKE) victoriametrics || echo "== VictoriaMetrics could not be built"
	$(GO) run ./test/bench/queries $(QUERYARGS)

benchyears: $(TOOLS) ## benchmark queries over a year against Prometheus and VictoriaMetrics (YEARARGS)
	@$(MAKE) victoriametrics || echo "== VictoriaMetrics could not be built"
	$(GO) run ./test/bench/queries -workload=years $(YEARARGS)

victoriametrics: ## build VictoriaMetrics into ./bin for the benchmarks and the import tests
	CGO_ENABLED=0 GOBIN=$(BIN) $(GO) install -ldflags '-s -w' github.com/VictoriaMetrics/VictoriaMetrics/app/victoria-metrics@v1.151.0

benchcompact: ## benchmark compaction against the Prometheus compactor (COMPACTARGS)
	$(GO) run ./test/bench/compact $(COMPACTARGS)
