# Build output goes to the cache directory; the checkout gets only `bin/` (see `make help`).

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DELETE_ON_ERROR:
MAKEFLAGS += --no-builtin-rules
.DEFAULT_GOAL := help

CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/mainstem
export CARGO_TARGET_DIR ?= $(CACHE)/target
CLIENTS := $(CACHE)/clients
RELEASE_FLAGS := --release --locked
# The quick binary and the test programs share these flags, so that libraries are compiled once. The only default feature is jemalloc.
QUICK_FLAGS := --profile quick --locked --no-default-features --config 'build.rustc-wrapper="$(CURDIR)/.ci/quick-rustc"'
CHECK_FLAGS := $(RELEASE_FLAGS) --workspace --all-targets
BUILD_RELEASE := cargo build $(RELEASE_FLAGS) --package mainstem
# Provides RocksDB: prebuilt where possible, or compiled once with ROCKSDB=source.
WITH_ROCKSDB := $(CURDIR)/.ci/rocksdb
# Cargo reads these from .cargo/local.toml, with and without make.
unexport ROCKSDB_LIB_DIR ROCKSDB_STATIC

ifdef DEBUG_INFO
export CARGO_PROFILE_RELEASE_DEBUG := line-tables-only
export CARGO_PROFILE_QUICK_DEBUG := line-tables-only
endif

# Sizes the thread pools and Raft groups of every broker that a target starts.
ifdef CORES
export MAINSTEM_LIMITS_CORES := $(CORES)
endif

##@ Use
.PHONY: help
help: ## list the targets
	@awk 'BEGIN { FS = ":.*## " } \
	    /^##@ / { printf "\n%s\n", substr($$0, 5) } \
	    /^[a-z-]+:.*## / { printf "  make %-13s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: build
build: configure ## build the optimized bin/mainstem, for production and benchmarks; DEBUG_INFO=1 adds line tables
	@.ci/binary release $(BUILD_RELEASE)

.PHONY: quick
quick: configure ## build an unoptimized bin/mainstem in less than half the time, unless the optimized one is current
	@.ci/binary quick cargo build $(QUICK_FLAGS) --package mainstem

# Compiles what `build` installs. CI does so while its tests still use the quick binary.
.PHONY: compile-release
compile-release: configure
	$(BUILD_RELEASE)

.PHONY: run
run: quick ## quick build, then start a broker with ARGS="--nats-port 4333"
	exec bin/mainstem serve $(ARGS)

.PHONY: demo
demo: quick clients-python ## quick build, then start the event-bus example and its live page; ARGS=--free-ports avoids the standard ports
	exec $(CLIENTS)/python/venv/bin/python deploy/examples/event-bus/run.py bin/mainstem $(ARGS)

.PHONY: demo-edge
demo-edge: quick clients-python ## quick build, then start the edge example: MQTT at a leaf node, Kafka at its hub, and a link that you can cut
	exec $(CLIENTS)/python/venv/bin/python -B deploy/examples/edge/start.py bin/mainstem $(ARGS)

CLUSTER_FOLDER ?= $(CACHE)/cluster

.PHONY: cluster
cluster: quick ## quick build, then start three nodes of one cluster in CLUSTER_FOLDER, until Ctrl-C
	exec deploy/local/cluster.sh bin/mainstem $(CLUSTER_FOLDER)

.PHONY: restart
restart: quick ## quick build, then do a rolling restart of `make cluster`
	@test -f $(CLUSTER_FOLDER)/pid || { echo "no cluster runs in $(CLUSTER_FOLDER): make cluster"; exit 1; }
	kill -HUP "$$(<$(CLUSTER_FOLDER)/pid)"

##@ Develop
.PHONY: configure
configure: ## install RocksDB, and point cargo and rust-analyzer to it and to the cache
	@.ci/need cargo cc c++ libclang
	@$(WITH_ROCKSDB) .ci/configure

.PHONY: clients
clients: clients-python clients-amqp10 clients-node clients-go clients-rust clients-natscli clients-mosquitto clients-kcat ## install the clients that the tests use
	@.ci/need ip chromium

.PHONY: test
test: quick clients-python nextest ## run the crates' tests and the light black-box tests on the quick build
	ONLY_PYTHON_CLIENTS=1 $(RUN_TESTS) $(WORKSPACE) --tests -E 'default()'

.PHONY: test-all
test-all: build clients nextest ## install all clients, then run every test, the black-box ones on the optimized build
	$(RUN_TESTS) $(WORKSPACE) --tests

.PHONY: tests
tests: quick clients nextest ## run any tests, as TESTS="--test black_box mqtt::flow" or TESTS="-p mainstem-routing"
	$(RUN_TESTS) $(SELECTED)

.PHONY: lint
lint: configure lint-python lint-javascript lint-console lint-workflows docs ## check formatting, lints, types and the manual
	@.ci/need python3
	.ci/links
	cargo fmt --all -- --check
	cargo fmt --manifest-path $(CLIENT_SOURCES)/rust/Cargo.toml -- --check
	cargo clippy $(CHECK_FLAGS) -- -D warnings

BASE ?= origin/main

.PHONY: check-commits
check-commits: configure ## run `cargo check` on the tree of each commit after BASE (origin/main)
	@.ci/check-commits '$(BASE)' cargo check $(CHECK_FLAGS) --quiet --config $(CURDIR)/.cargo/local.toml

# The first two define the programs that later targets depend on.
include tests/tools.mk benches/peers.mk
include .ci/lint.mk tests/tests.mk tests/upgrade.mk benches/benches.mk deploy/deploy.mk
