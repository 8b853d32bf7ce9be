# Everything a developer does here. `make help` lists it. Go, make and a C compiler (for the race detector) suffice.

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
BENCHARGS  ?=
STOREARGS  ?=
COPYARGS   ?=
DEMOARGS   ?=

# The tools are built from a module of their own, so that the product's go.mod stays clean. The stamp bears the hash of
# its sums and the version of Go: they are built again when one of these changed, and only then.
TOOLS_HASH := $(shell { cat tools/go.mod tools/go.sum; $(GO) env GOVERSION; } | sha256sum | cut -c1-16)
TOOLS      := $(BIN)/.tools-$(TOOLS_HASH)

# Thanos and Cortex, to read their buckets and to have ours read by them. They take long to build and are no part of the
# other tests. Both need labels as slices, as in their own builds. Each has a module of its own, for their replacements of
# dependencies are not ours.
PEERS_HASH := $(shell { cat tools/peers/*/go.mod tools/peers/*/go.sum; $(GO) env GOVERSION; } | sha256sum | cut -c1-16)
PEERS      := $(BIN)/.peers-$(PEERS_HASH)

# Packages of one goroutine, where the race detector finds nothing and takes ten times as long, and those whose goroutines
# the tests of their callers drive under it.
SERIAL := /duramen/(test/bench|deploy|internal/ingesterapi|distributor/remotewrite|internal/samplemerge|chunkstore/(block|blockcheck|seriesindex|oracle|tombstone)|compactor/(merge|oracle|plan|repair)|querier/leaf|ruler/templates|cmd/duramenctl/(backfill|blocks|compaction|manifest|query|repair|target|tenants)|loadtest/(loadledger|loadplan|procstat|seriesgen|writeclient))(/|$$)

# What takes longest begins first, so that no processor waits for it at the end.
SLOWEST := ./querier ./ingester ./ring/gossip

.PHONY: help run demo build tools peers generate test unit thorough promql e2e migration lint size web fmt fuzz chaos tenmillion \
	largecluster manyblocks hostile alerts compliance outage soak bench benchcluster benchqueries benchcompact victoriametrics

help: ## list the targets
	@grep -hE '^[a-z0-9]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9]+):.*## /\1\t/' | expand -t 12

run: ## run one node with all roles, reached from this machine only; data goes to ./data
	$(GO) run ./cmd/duramen -server.http-listen-address=127.0.0.1:9009 -server.grpc-listen-address=127.0.0.1:9095

# A Prometheus of the product's own dependencies shares nearly all of what is compiled; that of tools/ would take twice as long.
demo: ## run a node with something to see, and a Prometheus that writes to it, until Ctrl-C (DEMOARGS=-h lists what can be set)
	@mkdir -p $(BIN) && cp go.mod $(BIN)/demo.mod && cp go.sum $(BIN)/demo.sum
	@$(GO) mod edit -require=github.com/KimMachineGun/automemlimit@v0.7.5 $(BIN)/demo.mod # Prometheus does not build with ours
	@echo "== building Duramen and Prometheus into ./bin: 1,200 packages when nothing is cached, some minutes"
	@{ $(GO) build -v -ldflags '-s -w' -o $(BIN)/ ./cmd/duramen ./cmd/duramenctl ./deploy/demo && { test -e $(TOOLS) || \
		$(GO) build -v -mod=mod -modfile=$(BIN)/demo.mod -tags remove_all_sd -ldflags '-s -w' -o $(BIN)/prometheus \
			github.com/prometheus/prometheus/cmd/prometheus; }; } 2>&1 | awk '!/^[A-Za-z0-9.\/_-]+$$/ { print; next } ++n % 100 == 0 { print "   " n " packages"; fflush() }'
	@$(BIN)/demo $(DEMOARGS)

build: ## build the static binaries into ./bin
	CGO_ENABLED=0 $(GO) build -trimpath -ldflags '-s -w' -o $(BIN)/ ./cmd/duramen ./cmd/duramenctl

tools: $(TOOLS) ## build what tests and linting need (Prometheus, promtool, golangci-lint) into ./bin

$(TOOLS):
	@echo "== building tools into ./bin (once per tools/go.sum; minutes when nothing is cached)"
	@mkdir -p $(BIN)
	cd tools && $(GO) build -tags remove_all_sd -ldflags '-s -w' -o $(BIN)/ tool
	@rm -f $(BIN)/.tools-*
	@touch $@

peers: $(PEERS) ## build Thanos and Cortex into ./bin, for `make migration` (a quarter of an hour when nothing is cached)

$(PEERS):
	@echo "== building Thanos and Cortex into ./bin (once per tools/peers/*/go.sum)"
	@mkdir -p $(BIN)
	cd tools/peers/thanos && $(GO) build -tags slicelabels -ldflags '-s -w' -o $(BIN)/ tool
	cd tools/peers/cortex && $(GO) build -tags slicelabels -ldflags '-s -w' -o $(BIN)/ tool
	@rm -f $(BIN)/.peers-*
	@touch $@

generate: ## write generated files again
	$(GO) generate ./...

test: tools unit promql e2e ## all tests

unit: $(TOOLS) ## unit and component tests, with the race detector where a package has goroutines; seeds are fixed unless TEST_SEED is set
	@echo "== unit tests"
	$(GO) test -vet=off -timeout 20m $$($(GO) list ./... | grep -E '$(SERIAL)')
	$(GO) test -vet=off -run Allocate ./distributor # which the race detector does
	$(GO) test -vet=off -timeout 20m -race $$($(GO) list $(SLOWEST) ./... | grep -v -E '$(SERIAL)|/duramen/test/e2e(/|$$)')

thorough: $(TOOLS) ## unit tests in their long forms: ten times as many seeds, and what measures memory
	@echo "== unit tests in their long forms: make thorough SEED=$(SEED)"
	TEST_SEED=$(SEED) TEST_ROUNDS=10 $(GO) test -timeout 60m $$($(GO) list ./... | grep -v -E '/duramen/test/e2e(/|$$)')
	TEST_SEED=$(SEED) $(GO) test -timeout 60m -race ./chunkstore/oracle ./compactor/oracle ./compactor/merge

largecluster: ## gossip among 300 members in simulated time; takes minutes
	$(GO) test -timeout 60m ./ring/gossip -run TestLargeClusterLiveness -v -members 300 | grep -v support_test.go

promql: ## the upstream PromQL scripts through our own write and read path
	@echo "== PromQL scripts"
	$(GO) test -vet=off -timeout 20m ./test/e2e/promql/...

e2e: $(TOOLS) ## real processes on loopback, short forms of the stories
	@echo "== end to end"
	$(GO) build -o $(BIN)/e2e/ ./cmd/duramen ./cmd/duramenctl # so that two packages find them built
	$(GO) test -vet=off -count=1 -p 2 -timeout 20m $$($(GO) list ./test/e2e/... | grep -v /e2e/promql)

migration: $(TOOLS) $(PEERS) ## real Thanos and Cortex: their buckets opened by Duramen, ours by them
	@echo "== migration"
	$(GO) test -count=1 -v -timeout 30m ./test/e2e/migration -args -e2e.peers

chaos: $(TOOLS) ## the same stories with killing for DURATION each, and STORIES random ones; SEED=n repeats a run
	@echo "== chaos: make chaos SEED=$(SEED) DURATION=$(DURATION) STORIES=$(STORIES)"
	TEST_SEED=$(SEED) TEST_ROUNDS=25 $(GO) test -count=1 -timeout 30m -run TestStories ./ring/gossip
	$(GO) test -count=1 -v -timeout 60m ./test/e2e/stalering -args -e2e.seed=$(SEED) -e2e.stories=$(STORIES)
	$(GO) test -count=1 -v -timeout 0 -race -run OnS3 ./test/e2e/lifecycle -args -e2e.seed=$(SEED) -e2e.duration=$(DURATION)
	$(GO) test -count=1 -v -timeout 0 ./test/e2e -args -e2e.seed=$(SEED) -e2e.duration=$(DURATION) -e2e.race
	$(GO) test -count=1 -v -timeout 0 -run TestChaos ./test/e2e/cluster -args -e2e.seed=$(SEED) -e2e.duration=$(DURATION)
	$(GO) test -count=1 -v -timeout 0 -run TestChaos ./test/e2e/compaction -args -e2e.seed=$(SEED) -e2e.duration=$(DURATION)

tenmillion: $(TOOLS) ## duramenctl load and verify over SAMPLES samples, with SIGKILLs and flushes in between
	@echo "== make tenmillion SEED=$(SEED) SAMPLES=$(SAMPLES)"
	$(GO) test -count=1 -v -timeout 0 -run TestLoadAndVerify ./test/e2e -args -e2e.seed=$(SEED) -e2e.samples=$(SAMPLES) -e2e.kills=7

manyblocks: $(TOOLS) ## a store-gateway over 100,000 blocks of 1,000 tenants: ready after SIGKILL, queries, memory
	@echo "== make manyblocks SEED=$(SEED)"
	$(GO) test -count=1 -v -timeout 30m -run TestManyBlocks ./test/e2e -args -e2e.seed=$(SEED) -e2e.tenants=1000 -e2e.blocks=100

hostile: ## one tenant asks for everything of a year, 64 times at once, on 1 GiB, and 500 generated queries; another asks for little
	@echo "== make hostile SEED=$(SEED)"
	TEST_SEED=$(SEED) $(GO) test -count=1 -v -timeout 0 -run TestNoQuery ./test/e2e/hostile -args -hostile.queries=500 \
		-hostile.senders=20 -hostile.timeout=10s
	$(GO) test -count=1 -v -timeout 0 -run TestOneTenant ./test/e2e/hostile -args -hostile.days=365 -hostile.series=2000 \
		-hostile.parallel=64 -hostile.memory=1073741824 -hostile.duration=60s

alerts: ## the public specification of alert generators at its own pace: one process, and three of which one dies each minute
	@echo "== make alerts"
	$(GO) test -count=1 -v -timeout 40m ./test/e2e/rules/specification -args -specification.tick=15s

compliance: ## the alert generator suite of github.com/prometheus/compliance against one node; needs Linux
	@echo "== make compliance"
	$(GO) build -o $(BIN)/e2e/ ./cmd/duramen
	cd tools/compliance && $(GO) build -ldflags '-s -w' -o $(BIN)/ tool
	tools/compliance/run $(BIN)/e2e/duramen $(BIN)/alert_generator_compliance_tester \
		"$$(cd tools/compliance && $(GO) list -m -f '{{.Dir}}' github.com/prometheus/compliance)/alert_generator/rules.yaml"

outage: $(TOOLS) ## alerts and recorded series after 8-minute outages of a node and of clusters, compared with a real Prometheus
	@echo "== make outage"
	$(GO) test -count=1 -v -timeout 40m -parallel 4 -run TestOutage ./test/e2e/rules -args -outage.duration=8m

soak: ## a server lives DAYS days, SPEED times as fast as the world: every answer, restarts, and that nothing grows
	@echo "== make soak SEED=$(SEED) DAYS=$(DAYS) SPEED=$(SPEED)"
	$(GO) test -count=1 -v -timeout 0 ./test/e2e/soak -args -soak.days=$(DAYS) -soak.speed=$(SPEED) -soak.seed=$(SEED)

lint: $(TOOLS) ## formatting and golangci-lint with all checks of go vet, offline
	@echo "== lint"
	$(BIN)/golangci-lint fmt --diff
	$(BIN)/golangci-lint run

web: ## the web pages, web/src → web/dist; needs Node and npm, as nothing else does
	@echo "== web"
	cd web && npm ci --ignore-scripts && npm run build

size: ## lines of product code, in total and by top-level directory
	@cd internal/structure && $(GO) test -vet=off -run '^TestPrintSize$$' -size | grep -v -E '^(PASS|ok)'

fmt: $(TOOLS) ## format all code and its imports
	$(BIN)/golangci-lint fmt

fuzz: ## fuzz each decoder for FUZZTIME; then thousands of seeds from SEED on: the store against Prometheus' block reader, compaction against what was put, quorums and plans against their rules, merged blocks against a merge in memory, leaves against Prometheus' engine
	@tools/fuzz $(FUZZTIME)
	@echo "== random worlds: make fuzz SEED=$(SEED)"
	TEST_SEED=$(SEED) TEST_ROUNDS=250 $(GO) test -timeout 0 -p 1 ./chunkstore/oracle ./compactor/oracle ./compactor/plan \
		./compactor/merge ./distributor/replication
	TEST_SEED=$(SEED) TEST_ROUNDS=50 $(GO) test -timeout 0 -run TestAnswersArePrometheus ./querier/leaf

bench: $(TOOLS) ## benchmarks of the hot paths, of the whole process beside Prometheus, of long-term storage (BENCHARGS, STOREARGS: docs/benchmarks.md)
	$(GO) test -run '^$$' -bench . -benchmem $$($(GO) list ./... | grep -v -E '/duramen/test/e2e(/|$$)') | grep -E '^(Benchmark|pkg:|ok|FAIL)'
	$(GO) run ./test/bench/ingest $(BENCHARGS)
	$(GO) run ./test/bench/store $(STOREARGS)

benchcluster: $(TOOLS) ## the same of clusters with three copies, beside one process and Prometheus (COPYARGS: docs/benchmarks.md)
	$(GO) run ./test/bench/ingest -servers=prometheus,duramen,separate,all -versions=1 $(COPYARGS)

benchqueries: $(TOOLS) ## CPU, waiting and memory of 21 dashboard queries, beside Prometheus and VictoriaMetrics (QUERYARGS: docs/benchmarks.md)
	@$(MAKE) victoriametrics || echo "== VictoriaMetrics could not be built"
	$(GO) run ./test/bench/queries $(QUERYARGS)

victoriametrics: ## build VictoriaMetrics into ./bin, for comparisons
	CGO_ENABLED=0 GOBIN=$(BIN) $(GO) install -ldflags '-s -w' github.com/VictoriaMetrics/VictoriaMetrics/app/victoria-metrics@v1.151.0

benchcompact: ## CPU, memory and disk of merging a day of three replicas, beside Prometheus' own compactor (COMPACTARGS: docs/benchmarks.md)
	$(GO) run ./test/bench/compact $(COMPACTARGS)
