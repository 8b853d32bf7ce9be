# Development tasks. Run `make help` for a list, and see CONTRIBUTING.md for the prerequisites.

SHELL      := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

GO  ?= go
BIN := $(CURDIR)/bin

# All targets compile with the flags of a release, so that they share the build cache. Only the race
# detector needs cgo.
export CGO_ENABLED := 0
export GOFLAGS := $(strip -trimpath $(filter-out -trimpath,$(shell $(GO) env GOFLAGS)))

include tools/tools.mk

.PHONY: help run demo build test check lint fmt generate web size release suites explore bench

help: ## list the targets
	@grep -hE '^[a-z]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z]+):.*## /\1\t/' | expand -t 10

run: ## run a single node on loopback, with its data in ./data
	$(GO) run ./cmd/duramen

# The demo builds Prometheus with Duramen's dependency versions, so that both share most compiled
# packages. Building Prometheus from the tools module would take twice as long.
demo: ## run a node with example data and a Prometheus (options: ARGS=-h)
	@mkdir -p $(BIN) && cp go.mod $(BIN)/demo.mod && cp go.sum $(BIN)/demo.sum
	@$(GO) mod edit -require=github.com/KimMachineGun/automemlimit@v0.7.5 $(BIN)/demo.mod # Prometheus needs this version
	@echo "== building Duramen and Prometheus into ./bin (1,200 packages, several minutes with an empty cache)"
	@{ $(GO) build -v -ldflags '-s -w' -o $(BIN)/ ./cmd/duramen ./cmd/duramenctl ./deploy/demo && { test -e $(TOOLS) || \
		$(GO) build -v -mod=mod -modfile=$(BIN)/demo.mod -tags remove_all_sd -ldflags '-s -w' -o $(BIN)/prometheus \
			github.com/prometheus/prometheus/cmd/prometheus; }; } 2>&1 | awk '!/^[A-Za-z0-9.\/_-]+$$/ { print; next } ++n % 100 == 0 { print "   " n " packages"; fflush() }'
	@$(BIN)/demo $(ARGS)

build: bin/duramen bin/duramenctl ## build static binaries into ./bin

# The end-to-end tests request these targets, so they run the binaries that users get. Go decides
# whether a binary is up to date.
.PHONY: bin/duramen bin/duramenctl bin/duramen-race
bin/duramen bin/duramenctl:
	$(GO) build -ldflags '-s -w' -o $@ ./cmd/$(@F)
bin/duramen-race:
	CGO_ENABLED=1 $(GO) build -race -o $@ ./cmd/duramen

# The linters run go vet.
GOTEST = $(GO) test -vet=off -timeout 20m -skip '$(DRILLS)|$(SLOW)' $(TESTFLAGS)

# IN_PROCESS lists the packages whose tests start no Duramen process. The slowest packages come first,
# so that no CPU is idle while they finish.
IN_PROCESS = $(GO) list ./test/simulation ./cmd/duramen/app ./querier ./ingester ./ring/gossip ./... | grep -v /duramen/test/e2e

# SMOKE lists the end-to-end packages that run a test with -short. Linking the others would waste time.
SMOKE := ./test/e2e ./test/e2e/cluster ./test/e2e/rules ./test/e2e/docs

# DRILLS matches the tests that simulate hours of monitoring. The suite drills runs them.
DRILLS := TestFaultDrill|TestRoutineOperationsNotifyNobody|TestWeekWithoutFaults|TestSilenceOfMostTenants

# SLOW matches the slowest tests whose feature has another test. The suite slow runs them.
SLOW := ^($(shell grep -v '^\#' test/suites/slow.txt | paste -s -d '|' -))$$

# SERIAL matches the packages that are never tested with the race detector, which would make them ten
# times slower. They are either single-threaded, or the tests of their callers run their goroutines
# under the race detector. The suite membership runs the simulation with the race detector.
SERIAL := /duramen/(test/(bench|integration|protocolmodel|simulation)|deploy|protocol/ingesterapi|distributor/ingest/(remotewrite|exposition|influx|otlp|protocost)|tenant/inputcost/regexcost|chunkstore/codec/samplemerge|internal/structure|chunkstore/(block|blockcheck|rollup|seriesindex|oracle|tombstone)|compactor/(merge|oracle|plan|repair)|querier/eval|tenant/inputcost/templates|cmd/duramenctl/(backfill|blocks|compaction|compare|convert|downsampled|manifest|query|repair|rulefile|target|tenants|vmimport)|cmd/duramenctl/load/(loadledger|loadplan|procstat|seriesgen|writeclient))(/|$$)

# LARGE matches the concurrent packages whose tests need minutes with the race detector. The suites race and
# raceunits cover all concurrent packages. Before a merge, only RACE_SMOKE runs, which starts all components.
LARGE      := /duramen/(cmd/duramen/app|querier|querier/engine|ruler|alertmanager)$$
RACE_SMOKE := TestThreeNodeCluster|TestOneProcessPerRole|TestDedicatedRuler|TestScrapesDoNotBlockOtherWork

test: build $(if $(FULL),tools) ## run the short tests and a smoke test (FULL=1: the full forms, and all end-to-end tests)
ifdef FULL
	$(GOTEST) $$($(IN_PROCESS))
	$(GOTEST) -count=1 -p 2 ./test/e2e/...
else
	packages=$$($(IN_PROCESS)); $(GOTEST) -count=1 -short $(SMOKE) $$packages
endif

check: lint ## run the linters, the full tests, and a smoke test with the race detector
	$(MAKE) test FULL=1 racesmoke

# The suites of the same names run the targets after racesmoke, which hold the tests that `make check` omits.
.PHONY: racesmoke drills slow race raceunits
racesmoke:
	CGO_ENABLED=1 $(GOTEST) -race -run '$(RACE_SMOKE)' ./cmd/duramen/app
drills:
	$(GOTEST) -skip= -timeout=0 -count=1 -v -run '$(DRILLS)' ./test/simulation ./cmd/duramen/app ./admin/usageseries
slow:
	$(GOTEST) -skip= -timeout=0 -count=1 -p 2 -run '$(SLOW)' ./...
race:
	CGO_ENABLED=1 $(GOTEST) -timeout=0 -count=1 -race $$($(IN_PROCESS) | grep -E '$(LARGE)')
raceunits:
	CGO_ENABLED=1 $(GOTEST) -timeout=0 -count=1 -race $$($(IN_PROCESS) | grep -v -E '$(SERIAL)|$(LARGE)')

SUITES = $(GO) run ./test/suites -only='$(ONLY)' -results='$(RESULTS)' $(if $(SEED),-seed=$(SEED))

suites: ## run the slow suites that have not passed on this commit (ONLY=name,name)
	@$(SUITES)

explore: ## run the slow suites with a new seed, and the fuzzers (ONLY=name,name SEED=n)
	@$(SUITES) -explore

lint: $(TOOLS) $(BIN)/actionlint ## check formatting, and run golangci-lint and actionlint
	@echo "== lint"
	$(BIN)/golangci-lint fmt --diff
	$(BIN)/golangci-lint run
	$(BIN)/actionlint

web: ## build the web UI from web/src into web/dist (needs Node and npm)
	@echo "== web"
	cd web && npm ci --ignore-scripts && npm run build

size: ## count lines of product code, by directory and by package
	@cd internal/structure && $(GO) test -vet=off -run '^TestPrintSize$$' -size | grep -v -E '^(PASS|ok)'

fmt: $(TOOLS) ## format Go code and imports
	$(BIN)/golangci-lint fmt

generate: $(BIN)/helm ## regenerate generated files
	$(GO) generate ./...
	manifests=$$(deploy/kubernetes/generate) && echo "$$manifests" >deploy/kubernetes/duramen.yaml

release: $(BIN)/helm ## build archives, packages, the image and the chart into ./dist (PLATFORMS)
	tools/release/build

# See docs/evaluate/benchmarks.md for the arguments and the results of the benchmarks.
BENCH_go      = $(GO) test -run '^$$' -bench . -benchmem $$($(IN_PROCESS))
BENCH_ingest  = $(GO) run ./test/bench/ingest
BENCH_cluster = $(BENCH_ingest) -servers=prometheus,duramen,separate,all -versions=1
BENCH_sizing  = $(BENCH_ingest) -sizing
BENCH_load    = $(GO) run ./test/bench/load
BENCH_queries = $(GO) run ./test/bench/queries
BENCH_years   = $(BENCH_queries) -workload=years
BENCH_interfaces = $(GO) run ./test/bench/interfaces
BENCH_scale   = $(GO) run ./test/bench/scale
BENCH_zones   = $(GO) run ./test/bench/zones
BENCH_store   = $(GO) run ./test/bench/store
BENCH_compact = $(GO) run ./test/bench/compact
BENCH_size    = $(GO) run ./test/bench/size
BENCHMARKS    = $(sort $(patsubst BENCH_%,%,$(filter BENCH_%,$(.VARIABLES))))

bench: $(if $(filter ingest cluster load queries years size interfaces,$(NAME)),$(TOOLS))
bench: $(if $(filter load queries years size interfaces,$(NAME)),victoriametrics)
bench: ## run a benchmark (NAME=name ARGS=flags); without NAME, list the benchmarks
	$(or $(BENCH_$(NAME)),$(error set NAME to one of: $(BENCHMARKS))) $(ARGS)
