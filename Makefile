# Build output goes to the cache directory; the checkout gets only `bin/` (see `make help`).

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DELETE_ON_ERROR:
MAKEFLAGS += --no-builtin-rules
.DEFAULT_GOAL := help

CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/mainstem
export CARGO_TARGET_DIR ?= $(CACHE)/target
CLIENTS := $(CACHE)/clients
# One profile for the product and its tests, and exactly the dependencies of Cargo.lock.
CARGO_FLAGS := --release --locked
# Provides RocksDB: prebuilt where possible, or compiled once with ROCKSDB=source.
WITH_ROCKSDB := $(CURDIR)/.ci/rocksdb
# Cargo reads these from .cargo/local.toml, with and without make.
unexport ROCKSDB_LIB_DIR ROCKSDB_STATIC

ifdef DEBUG_INFO
export CARGO_PROFILE_RELEASE_DEBUG := line-tables-only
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
build: configure ## build bin/mainstem, and bin/nats-server as a link to it; DEBUG_INFO=1 adds line tables
	cargo build $(CARGO_FLAGS) --package mainstem
	@mkdir -p bin && $(WITH_ROCKSDB) --install bin
	@install -m 755 $(CARGO_TARGET_DIR)/release/mainstem bin/.mainstem && mv bin/.mainstem bin/mainstem
	@ln -sfn mainstem bin/nats-server

.PHONY: run
run: build ## build, then start a broker with ARGS="--nats-port 4333"
	exec bin/mainstem serve $(ARGS)

.PHONY: demo
demo: build clients-python ## build, then start the event-bus example and its live page; ARGS=--free-ports avoids the standard ports
	exec $(CLIENTS)/python/venv/bin/python deploy/examples/event-bus/run.py bin/mainstem $(ARGS)

.PHONY: demo-edge
demo-edge: build clients-python ## build, then start the edge example: MQTT at a leaf node, Kafka at its hub, and a link that you can cut
	exec $(CLIENTS)/python/venv/bin/python -B deploy/examples/edge/start.py bin/mainstem $(ARGS)

CLUSTER_FOLDER ?= $(CACHE)/cluster

.PHONY: cluster
cluster: build ## build, then start three nodes of one cluster in CLUSTER_FOLDER, until Ctrl-C
	exec deploy/local/cluster.sh bin/mainstem $(CLUSTER_FOLDER)

.PHONY: restart
restart: build ## build, then do a rolling restart of `make cluster`
	@test -f $(CLUSTER_FOLDER)/pid || { echo "no cluster runs in $(CLUSTER_FOLDER): make cluster"; exit 1; }
	kill -HUP "$$(<$(CLUSTER_FOLDER)/pid)"

##@ Develop
.PHONY: configure
configure: ## install RocksDB, and point cargo and rust-analyzer to it and to the cache
	@.ci/need cargo cc c++ libclang
	@$(WITH_ROCKSDB) .ci/configure

.PHONY: clients
clients: clients-python clients-node clients-go clients-rust clients-natscli clients-mosquitto clients-kcat ## install the clients that the tests use
	@.ci/need ip chromium

.PHONY: test
test: build clients nextest ## install what the tests need, then run all of them
	$(RUN_TESTS) $(WORKSPACE) --tests

.PHONY: tests
tests: build clients nextest ## run some tests, as TESTS=mqtt::flow or TESTS="-p mainstem-routing"
	$(RUN_TESTS) $(SELECTED)

.PHONY: lint
lint: configure lint-python lint-javascript lint-console lint-workflows ## check formatting, lints, types and the manual's links
	@.ci/need python3
	.ci/links
	cargo fmt --all -- --check
	cargo fmt --manifest-path $(CLIENT_SOURCES)/rust/Cargo.toml -- --check
	cargo clippy $(CARGO_FLAGS) --workspace --all-targets -- -D warnings

# The first two define the programs that later targets depend on.
include tests/tools.mk benches/peers.mk
include .ci/lint.mk tests/tests.mk tests/upgrade.mk benches/benches.mk deploy/deploy.mk
