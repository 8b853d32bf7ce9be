# Builds or fetches third-party programs into ./bin. The Makefile and the table in test/suites name
# these targets as prerequisites. `make test` needs none of them.

.PHONY: tools amtool peers victoriametrics collector compliance-tester emulators issuers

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

tools: $(TOOLS) $(BIN)/helm $(BIN)/actionlint amtool

# amtool comes from the main module, so it has the version of the built-in Alertmanager. It compares
# that version with the server's only if the linker sets it.
amtool:
	version=$$($(GO) list -m -f '{{.Version}}' github.com/prometheus/alertmanager); \
	$(GO) build -ldflags "-s -w -X github.com/prometheus/common/version.Version=$${version#v}" -o $(BIN)/ \
		github.com/prometheus/alertmanager/cmd/amtool

# These programs come from the PATH, or else from conda-forge. Tests that need a missing program are
# skipped, except in CI.
$(BIN)/helm: PACKAGE := kubernetes-helm=4
$(BIN)/actionlint: PACKAGE := actionlint
$(BIN)/kube-apiserver: PACKAGE := kubernetes-server=1.34
$(BIN)/etcd: PACKAGE := etcd
$(BIN)/helm $(BIN)/actionlint $(BIN)/kube-apiserver $(BIN)/etcd:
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

peers: $(PEERS)

$(PEERS):
	@echo "== building Thanos and Cortex into ./bin (only after tools/peers/*/go.sum changes)"
	@mkdir -p $(BIN)
	cd tools/peers/thanos && $(GO) build -tags slicelabels -ldflags '-s -w' -o $(BIN)/ tool
	cd tools/peers/cortex && $(GO) build -tags slicelabels -ldflags '-s -w' -o $(BIN)/ tool
	@rm -f $(BIN)/.peers-*
	@touch $@

# VictoriaMetrics needs cgo for the zstd library of its releases. Without it, ingestion takes more CPU time.
victoriametrics:
	CGO_ENABLED=1 GOBIN=$(BIN) $(GO) install -ldflags '-s -w' \
		github.com/VictoriaMetrics/VictoriaMetrics/app/victoria-metrics@v1.151.0

collector:
	cd tools/collector && $(GO) build -ldflags '-s -w' -o $(BIN)/ .

compliance-tester:
	cd tools/compliance && $(GO) build -ldflags '-s -w' -o $(BIN)/ tool

# These are the emulators of GCS and Azure. Azurite is installed into a hidden directory, which
# `go list ./...` skips.
emulators:
	cd tools/clouds && $(GO) build -ldflags '-s -w' -o $(BIN)/ tool
	mkdir -p $(BIN)/.azurite && cp tools/clouds/{.npmrc,package.json,package-lock.json} $(BIN)/.azurite
	cd $(BIN)/.azurite && npm ci --ignore-scripts --loglevel=error

# These programs issue real JWTs: an OpenID provider, and the Kubernetes API server with its database.
issuers: $(BIN)/kube-apiserver $(BIN)/etcd
	mkdir -p $(BIN)/.oidc && cp tools/sso/{.npmrc,package.json,package-lock.json,provider.mjs} $(BIN)/.oidc
	cd $(BIN)/.oidc && npm ci --ignore-scripts --loglevel=error
