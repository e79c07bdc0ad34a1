# Build output goes to the cache directory; the checkout gets only `bin/` (see `make help`).

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DELETE_ON_ERROR:
MAKEFLAGS += --no-builtin-rules
.DEFAULT_GOAL := help

CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/mainstem
export CARGO_TARGET_DIR ?= $(CACHE)/target
CLIENTS := $(CACHE)/clients
KAFKA := $(CACHE)/kafka/4.3.1
KUBERNETES := $(CACHE)/kubernetes/1.34.3
# One profile for the product and its tests, and exactly the dependencies of Cargo.lock.
CARGO_FLAGS := --release --locked
# Provides RocksDB: prebuilt where possible, or compiled once with ROCKSDB=source.
WITH_ROCKSDB := $(CURDIR)/.ci/rocksdb
CARGO := $(WITH_ROCKSDB) cargo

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
build: ## build bin/mainstem, and bin/nats-server as a link to it
	@.ci/need cargo cc c++ libclang
	$(CARGO) build $(CARGO_FLAGS) --package mainstem
	@mkdir -p bin && $(WITH_ROCKSDB) --install bin
	@install -m 755 $(CARGO_TARGET_DIR)/release/mainstem bin/.mainstem && mv bin/.mainstem bin/mainstem
	@ln -sfn mainstem bin/nats-server

.PHONY: run
run: build ## build, then start a broker with ARGS="--nats-port 4333"
	exec bin/mainstem serve $(ARGS)

.PHONY: demo
demo: build clients-python ## build, then start the event-bus example and its live page; ARGS=--free-ports avoids the standard ports
	exec $(CLIENTS)/python/venv/bin/python deploy/examples/event-bus/run.py bin/mainstem $(ARGS)

CLUSTER_FOLDER ?= $(CACHE)/cluster

.PHONY: cluster
cluster: build ## build, then start three nodes of one cluster in CLUSTER_FOLDER, until Ctrl-C
	exec deploy/local/cluster.sh bin/mainstem $(CLUSTER_FOLDER)

.PHONY: restart
restart: build ## build, then do a rolling restart of `make cluster`
	@test -f $(CLUSTER_FOLDER)/pid || { echo "no cluster runs in $(CLUSTER_FOLDER): make cluster"; exit 1; }
	kill -HUP "$$(<$(CLUSTER_FOLDER)/pid)"

##@ Check
.PHONY: test
test: test-programs clients ## install what the tests need, then run all of them
	@echo "running the tests in two parallel jobs: each part prints its results when it ends"
	@$(MAKE) $(BUILT) --jobs=2 --output-sync=recurse --keep-going tests/torture tests/black-box tests/crates test-manual loom

# Test programs are selected by name: selecting packages would rebuild them with other features.
BUILT := --no-print-directory --assume-old=build --assume-old=clients
programs = $(sort $(basename $(notdir $(patsubst %/main.rs,%,$(wildcard $(1:=/tests/*.rs) $(1:=/tests/*/main.rs))))))
CRATES := $(patsubst %/Cargo.toml,%,$(wildcard */Cargo.toml */*/Cargo.toml */*/*/Cargo.toml))
PART_torture := --test torture
PART_black-box := $(addprefix --test ,$(filter-out torture,$(call programs,tests)))
PART_crates := --lib --bins $(addprefix --test ,$(filter-out $(call programs,tests),$(call programs,$(CRATES))))

.PHONY: tests/torture tests/black-box tests/crates
tests/torture tests/black-box tests/crates:
	@MAKEFLAGS= $(MAKE) $(BUILT) tests TESTS="$(WORKSPACE) $(PART_$(@F))" 2>&1

# The micro benchmarks are excluded: the features that they enable would rebuild half of the workspace.
WORKSPACE := --workspace --exclude mainstem-micro
TESTS ?= $(WORKSPACE) --tests
# More threads than cores, because tests mostly wait for elections, timers and redeliveries.
TEST_THREADS ?= $(shell expr 3 \* $$(getconf _NPROCESSORS_ONLN))

CARGO_TEST := $(CARGO) test $(CARGO_FLAGS) --config 'build.rustc-wrapper="$(CURDIR)/.ci/unoptimized"'

.PHONY: test-programs
test-programs: build ## compile the tests, and run none
	$(CARGO_TEST) --no-run $(TESTS)

.PHONY: tests
tests: build clients ## run some tests, as TESTS="-p mainstem-tests --test golden"
	MAINSTEM_BIN=$(CURDIR)/bin/mainstem MAINSTEM_CLIENTS=$(CLIENTS) RUST_TEST_THREADS=$(TEST_THREADS) \
	    $(CARGO_TEST) --no-fail-fast $(TESTS)

.PHONY: test-scaled
test-scaled: test-programs clients ## run the black-box tests and a short torture with pools sized for CORES (16)
	@$(MAKE) $(BUILT) --keep-going CORES=$(or $(CORES),16) tests/black-box tests/torture

.PHONY: test-manual
test-manual: build clients ## run the manual's examples, and all five protocols on `make cluster`, `make demo` and compose
	MAINSTEM_CLIENTS=$(CLIENTS) PYTHONDONTWRITEBYTECODE=1 $(CLIENTS)/python/venv/bin/python tests/manual bin/mainstem

.PHONY: test-console
test-console: build clients-python ## drive every console page on `make demo` and on three nodes with one killed; SCREENSHOTS=DIR saves pictures
	@.ci/need ip chromium
	MAINSTEM_CLIENTS=$(CLIENTS) SCREENSHOTS=$(abspath $(SCREENSHOTS)) PYTHONDONTWRITEBYTECODE=1 \
	    $(CLIENTS)/python/venv/bin/python tests/manual bin/mainstem console_on_demo console_on_degraded_cluster

LOOPS ?= 200
SEED ?= 1

.PHONY: crash
crash: build ## crash the broker LOOPS (200) times in each way, with SEED (1)
	MAINSTEM_BIN=$(CURDIR)/bin/mainstem CRASH_LOOPS=$(LOOPS) CRASH_SEED=$(SEED) \
	    $(CARGO_TEST) $(WORKSPACE) --test crash -- --nocapture --test-threads=1

.PHONY: test-chart
test-chart: build clients-python $(KUBERNETES)/installed ## install the Helm chart on a Kubernetes of this machine, run its pods there; CASES="..." runs some
	@.ci/need curl ip jq openssl unshare
	OLD_BIN=$(wildcard $(PREVIOUS)/4662c1f*/mainstem) PYTHONDONTWRITEBYTECODE=1 \
	    $(CLIENTS)/python/venv/bin/python tests/chart bin/mainstem $(KUBERNETES) $(CASES)

PROMTOOL := $(CACHE)/promtool

.PHONY: test-monitoring
test-monitoring: clients-python $(KUBERNETES)/installed $(PROMTOOL) ## test the alerts and dashboards with promtool and Helm
	HELM=$(KUBERNETES)/bin/helm PROMTOOL=$(PROMTOOL) $(CLIENTS)/python/venv/bin/python -B tests/chart/monitoring.py

# Extracted, because installing Debian's prometheus starts a server. Newer releases have a separate package.
$(PROMTOOL):
	@rm -rf $(CACHE)/prometheus && mkdir -p $(CACHE)/prometheus
	@apt-cache show prometheus >/dev/null 2>&1 || apt-get update --quiet
	cd $(CACHE)/prometheus && { apt-get download --quiet promtool 2>/dev/null || apt-get download --quiet prometheus; } && \
	    dpkg-deb --extract ./*.deb .
	@mv $(CACHE)/prometheus/usr/bin/promtool $@ && rm -r $(CACHE)/prometheus

SCHEMATHESIS := $(CACHE)/schemathesis/4.32.5

.PHONY: test-openapi
test-openapi: build $(SCHEMATHESIS)/installed ## run schemathesis against the HTTP gateway, with SEED (1) and ARGS
	PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=benches $(SCHEMATHESIS)/bin/python tests/openapi bin/mainstem --seed $(SEED) $(ARGS)

$(SCHEMATHESIS)/installed:
	@.ci/need python3
	python3 -m venv --clear $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check schemathesis==$(notdir $(@D))
	@touch $@

.PHONY: test-kafka-tools
test-kafka-tools: build $(KAFKA)/installed ## run Kafka's own tools, and Kafka Streams while nodes are killed
	MAINSTEM_BIN=$(CURDIR)/bin/mainstem KAFKA_LIBRARIES=$(KAFKA) \
	    $(CARGO_TEST) $(WORKSPACE) --test kafka -- --ignored --skip mirror_maker

.PHONY: test-kafka-migration
test-kafka-migration: build clients-python $(KAFKA)/installed ## follow docs/migrate-kafka.md with Kafka and MirrorMaker 2
	MAINSTEM_BIN=$(CURDIR)/bin/mainstem MAINSTEM_CLIENTS=$(CLIENTS) \
	    $(CARGO_TEST) $(WORKSPACE) --test kafka -- --ignored mirror_maker

MINUTES ?= 30
NODES ?= 3
REPORT ?= bin/torture

.PHONY: torture
torture: build clients-python ## kill, pause and partition NODES (3) nodes of a cluster for MINUTES (30), with SEED (1); report in REPORT (bin/torture)
	@.ci/need ip
	MAINSTEM_BIN=$(CURDIR)/bin/mainstem TORTURE_MINUTES=$(MINUTES) TORTURE_SEED=$(SEED) TORTURE_NODES=$(NODES) \
	    TORTURE_REPORT=$(abspath $(REPORT)) \
	    $(CARGO_TEST) $(WORKSPACE) --test torture -- --nocapture a_cluster_loses_nothing

.PHONY: torture-bridge
torture-bridge: build clients-mosquitto ## the same faults and link outages under MQTT bridges to mosquitto, with NODES, MINUTES and SEED
	@.ci/need ip
	MAINSTEM_BIN=$(CURDIR)/bin/mainstem TORTURE_MINUTES=$(MINUTES) TORTURE_SEED=$(SEED) TORTURE_NODES=$(NODES) \
	    $(CARGO_TEST) $(WORKSPACE) --test torture -- --nocapture bridges_lose_nothing

FROM ?= HEAD~1
PREVIOUS := $(CACHE)/previous
PREVIOUS_BIN = $(PREVIOUS)/$(shell git rev-parse --verify --short=12 '$(FROM)^{commit}')/mainstem

# Skips the tests that do not apply to FROM: it may predate queues and topics, and each format's test needs an older format.
has = $(shell git merge-base --is-ancestor $(1) '$(FROM)' && echo yes)
# Older commits call the constant LEVEL.
has_format = $(shell git grep -lE '(LEVEL|FORMAT_VERSION): u32 = $(1)' '$(FROM)' -- broker/streams)
NOT_FROM = $(if $(call has,ba538af),,--skip queues:: --skip level:: --skip batches::) \
    $(if $(call has_format,[123]),,--skip batches::) \
    $(if $(call has_format,1),,--skip level::) \
    $(if $(call has_format,[23]),,--skip routing::) \
    $(if $(and $(call has,fc8c57df),$(call has_format,5)),,--skip format_6::)

# The old binary is built first, so that the target directory ends up with the current one.
.PHONY: upgrade
upgrade: ## upgrade three nodes of commit FROM (HEAD~1) under load, one after the other, and one of them back and forth
	@$(MAKE) --no-print-directory $(PREVIOUS_BIN)
	@$(MAKE) --no-print-directory build clients-kcat
	MAINSTEM_BIN=$(CURDIR)/bin/mainstem MAINSTEM_PREVIOUS=$(PREVIOUS_BIN) \
	    $(CARGO_TEST) $(WORKSPACE) --test upgrade -- --ignored --nocapture $(NOT_FROM)

# All commits are built in one worktree, so that their common dependencies are compiled once.
$(PREVIOUS)/%/mainstem:
	@.ci/need cargo cc c++ libclang
	rm -rf $(PREVIOUS)/source
	git worktree prune
	git worktree add --detach $(PREVIOUS)/source $*
	cd $(PREVIOUS)/source && $(CARGO) rustc $(CARGO_FLAGS) --package mainstem --bin mainstem \
	    --config 'profile.release.package."*".debug=false' -- -C 'link-arg=-Wl,-rpath,$$ORIGIN/lib'
	@mkdir -p $(@D) && $(WITH_ROCKSDB) --install $(@D)
	@install -m 755 $(CARGO_TARGET_DIR)/release/mainstem $@
	@# Cargo takes packages of two directories for one: what was built there must not count as built here.
	@git ls-files -z '*.rs' '*Cargo.toml' | xargs -0 touch
	git worktree remove --force $(PREVIOUS)/source

# `--cfg loom` rebuilds every dependency, so it gets its own target directory.
.PHONY: loom
loom: ## check the inbox between workers under every schedule with up to three preemptions
	@.ci/need cargo cc
	RUSTFLAGS="--cfg loom" CARGO_TARGET_DIR=$(CARGO_TARGET_DIR)-loom \
	    cargo test $(CARGO_FLAGS) --package mainstem-core --lib model

.PHONY: lint
lint: lint-python lint-javascript lint-console ## check formatting, lints, types and the manual's links
	@.ci/need cargo cc c++ libclang python3
	.ci/links
	cargo fmt --all -- --check
	cargo fmt --manifest-path $(CLIENT_SOURCES)/rust/Cargo.toml -- --check
	$(CARGO) clippy $(CARGO_FLAGS) --workspace --all-targets -- -D warnings

LINTERS := $(CACHE)/linters/ruff-0.17.8-mypy-2.5.0
PYTHON_FILES = $(shell git ls-files -co --exclude-standard '*.py' | grep -vxFf .config/unlinted-python.txt)

.PHONY: lint-python
lint-python: $(LINTERS)/installed
	$(LINTERS)/bin/ruff check --no-cache --config .config/ruff.toml $(PYTHON_FILES)
	$(LINTERS)/bin/ruff format --no-cache --config .config/ruff.toml --check $(PYTHON_FILES)
	$(LINTERS)/bin/mypy --strict --ignore-missing-imports --cache-dir $(LINTERS)/cache $(filter-out tests/% %_test.py,$(PYTHON_FILES))

$(LINTERS)/installed:
	@.ci/need python3
	python3 -m venv --clear $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check ruff==0.17.8 mypy==2.5.0
	@touch $@

JS_LINTERS := $(CACHE)/linters/javascript
# Browser code (.js) is type-checked through JSDoc. The scripts for stock clients (.mjs) are only linted.
javascript = $(shell git ls-files -co --exclude-standard $(1) ':!broker/ops/console/dist')

.PHONY: lint-javascript
lint-javascript: $(JS_LINTERS)/installed
	$(JS_LINTERS)/node_modules/.bin/eslint --config $(JS_LINTERS)/eslint.config.mjs --max-warnings 0 $(call javascript,'*.js' '*.mjs')
	$(JS_LINTERS)/node_modules/.bin/tsc --noEmit --allowJs --checkJs --strict --noUncheckedIndexedAccess --skipLibCheck \
	    --target es2023 --module preserve $(call javascript,'*.js')

$(JS_LINTERS)/installed: $(wildcard .config/javascript/*)
	@.ci/need node npm
	@install -D -m 644 -t $(@D) $^
	cd $(@D) && npm ci --no-audit --no-fund --loglevel=error
	@touch $@

CONSOLE_TOOLS := $(CACHE)/console

.PHONY: console
console: $(CONSOLE_TOOLS)/installed ## format the web console's sources and rebuild its committed bundle
	broker/ops/console/tool build $(CONSOLE_TOOLS)

.PHONY: lint-console
lint-console: $(CONSOLE_TOOLS)/installed
	broker/ops/console/tool lint $(CONSOLE_TOOLS)

CONSOLE_MANIFESTS := $(addprefix $(CONSOLE_TOOLS)/,package.json package-lock.json .npmrc)

# Compared by content, because checkouts share the tools.
$(CONSOLE_MANIFESTS): $(CONSOLE_TOOLS)/%: broker/ops/console/% always
	@.ci/need node npm
	@install -D --compare -m 644 $< $@

$(CONSOLE_TOOLS)/installed: $(CONSOLE_MANIFESTS)
	cd $(@D) && npm ci --include=dev --no-audit --no-fund --loglevel=error
	@touch $@

.PHONY: deny
deny: ## check licences, duplicates and sources of dependencies
	@.ci/need cargo
	@command -v cargo-deny >/dev/null || cargo install --locked cargo-deny
	cargo deny --locked check --config .config/deny.toml bans licenses sources

FUZZ_SECONDS ?= 600
FUZZ_TARGETS := $(wildcard proto/*/fuzz/fuzz_targets/*.rs proto/wire/*/fuzz/fuzz_targets/*.rs broker/*/fuzz/fuzz_targets/*.rs)

.PHONY: fuzz
fuzz: $(FUZZ_TARGETS:%.rs=fuzz/%) ## run every fuzz target for FUZZ_SECONDS (600)

# fuzz/<crate>/fuzz/fuzz_targets/<target>: new inputs are kept in the cache, so that the corpus in git stays small.
fuzz/%:
	@.ci/need cargo cc
	@rustup toolchain list | grep -q ^nightly || rustup toolchain install nightly --profile minimal
	@command -v cargo-fuzz >/dev/null || cargo install --locked cargo-fuzz
	@mkdir -p $(CACHE)/corpus/$* $(dir $*)../corpus/$(notdir $*)
	cargo +nightly fuzz run --fuzz-dir $(abspath $(dir $*)..) $(notdir $*) \
	    $(CACHE)/corpus/$* $(abspath $(dir $*)../corpus/$(notdir $*)) \
	    -- -max_total_time=$(FUZZ_SECONDS)

##@ Measure
NATS_SERVER_VERSION := v2.14.5
NATS_SERVER := $(CACHE)/nats-server/$(NATS_SERVER_VERSION)/nats-server

.PHONY: bench
bench: ## run the micro benchmarks
	@.ci/need cargo cc
	$(CARGO) bench --locked --package mainstem-micro

.PHONY: bench-nats
bench-nats: build $(NATS_SERVER) ## measure against nats-server v2.14.5, with ARGS
	bin/mainstem bench compare --server-a bin/nats-server --name-a mainstem \
	    --server-b $(NATS_SERVER) --name-b nats-server-$(NATS_SERVER_VERSION) $(ARGS)

# Two tables: nats-server with its default fsync every two minutes, and with an fsync per message, like Mainstem.
.PHONY: bench-log
bench-log: build $(NATS_SERVER) ## measure streams against nats-server v2.14.5, with ARGS
	@mkdir -p $(CACHE)/bench
	@printf 'jetstream { sync_interval: always }\n' > $(CACHE)/bench/sync.conf
	bin/mainstem bench compare --log --server-a "bin/nats-server -js -sd {dir}" --name-a mainstem \
	    --server-b "$(NATS_SERVER) -js -sd {dir}" --name-b nats-server $(ARGS)
	bin/mainstem bench compare --log --server-a "bin/nats-server -js -sd {dir}" --name-a mainstem \
	    --server-b "$(NATS_SERVER) -js -sd {dir} -c $(CACHE)/bench/sync.conf" --name-b nats-server-always \
	    --rows 1x500,16x500,16x100-1k,100x1,put-16,put-64 $(ARGS)

# Three processes each. Mainstem syncs on a majority before it acknowledges; nats-server syncs every two minutes.
.PHONY: bench-cluster
bench-cluster: build $(NATS_SERVER) ## measure a cluster of three against three nats-server v2.14.5, with ARGS
	bin/mainstem bench compare --cluster 3 --server-a "bin/nats-server -js -sd {dir}" --name-a mainstem \
	    --server-b "$(NATS_SERVER) -js -sd {dir}" --name-b nats-server $(ARGS)

.PHONY: bench-jetstream-features
bench-jetstream-features: build $(NATS_SERVER) ## measure atomic batches, mirrors and TTLs against nats-server v2.14.5, with ARGS
	@.ci/need python3
	python3 -B benches/jetstream_features bin/nats-server $(NATS_SERVER) $(ARGS)

.PHONY: bench-cross
bench-cross: build ## measure MQTT QoS 1 into a Kafka topic and into a queue against MQTT to MQTT, with ARGS
	@.ci/need python3
	python3 benches/cross.py bin/mainstem $(ARGS)

.PHONY: bench-fixtures
bench-fixtures: build ## measure the rate and memory of fixtures on one core, with ARGS
	@.ci/need python3
	python3 benches/fixtures.py bin/mainstem $(ARGS)

.PHONY: bench-idle-sessions
bench-idle-sessions: build ## measure three restarted nodes with 1,000,000 offline MQTT sessions, with ARGS
	@.ci/need python3
	python3 -B benches/idle_sessions.py bin/mainstem $(ARGS)

.PHONY: bench-console
bench-console: build ## measure list pages at 100,000 queues and sessions, and what an open console costs, with ARGS
	@.ci/need python3
	python3 -B benches/console.py bin/mainstem $(ARGS)

.PHONY: bench-events
bench-events: build ## measure the memory and CPU time of 10,000 idle HTTP event streams, with ARGS
	@.ci/need python3
	python3 -B benches/event_streams.py bin/mainstem $(ARGS)

.PHONY: bench-rest
bench-rest: build ## measure batched produce through the REST proxy against Kafka's protocol, with ARGS
	@.ci/need python3
	python3 -B benches/rest.py bin/mainstem $(ARGS)

.PHONY: bench-bridge
bench-bridge: build clients-mosquitto ## measure how a QoS 1 backlog drains against mosquitto's bridge, with ARGS
	@.ci/need python3
	PATH="$$PATH:/usr/sbin" python3 benches/bridge.py bin/mainstem $(ARGS)

.PHONY: bench-recovery
bench-recovery: build clients-python ## measure catch-up over slow links, and the disk use of a replaced node
	$(CLIENTS)/python/venv/bin/python benches/recovery.py bin/mainstem

RMQTTD := $(CACHE)/rmqttd/0.24.0

# Mainstem syncs before it acknowledges, mosquitto and rmqttd keep messages in memory, and nats-server syncs every two minutes.
# The peers get an in-flight window of 100 messages per subscriber, the same as the publishers' window.
# Debian installs mosquitto in /usr/sbin.
.PHONY: bench-mqtt
bench-mqtt: export PATH := $(PATH):/usr/sbin
bench-mqtt: build $(NATS_SERVER) $(RMQTTD)/bin/rmqttd ## measure MQTT against mosquitto, rmqttd 0.24.0 and nats-server v2.14.5, with ARGS
	@.ci/need mosquitto
	@mkdir -p $(CACHE)/bench
	@printf '%s\n' 'allow_anonymous true' 'max_inflight_messages 100' 'max_queued_messages 0' > $(CACHE)/bench/mosquitto.conf
	@printf '%s\n' 'server_name: bench' 'jetstream {}' 'mqtt { host: 127.0.0.1, port: $$MQTT_PORT, max_ack_pending: 100 }' \
	    > $(CACHE)/bench/mqtt.conf
	bin/mainstem bench compare --mqtt --name-a mainstem --server-a "bin/mainstem serve --mqtt-port {port} \
	        --nats-host 127.0.0.1 --nats-port 0 --admin-port 0 --data-dir {dir}" \
	    --name-b mosquitto --server-b "mosquitto -c $(CACHE)/bench/mosquitto.conf -p {port}" \
	    --name-b rmqttd --server-b "benches/rmqttd $(RMQTTD) {port} {dir}" \
	    --name-b nats-server --server-b "env MQTT_PORT={port} $(NATS_SERVER) -a 127.0.0.1 -p -1 -sd {dir} \
	        -c $(CACHE)/bench/mqtt.conf" $(ARGS)

# rmqttd includes all its plugins, and takes longer to build than Mainstem.
$(RMQTTD)/bin/rmqttd:
	@.ci/need cargo cc c++ protoc
	cargo install --locked --target-dir $(RMQTTD)/target --root $(RMQTTD) rmqttd@$(notdir $(RMQTTD))
	@rm -r $(RMQTTD)/target

RABBITMQ := $(CACHE)/rabbitmq/4.2.5

# Mainstem and quorum queues sync before they confirm; classic queues do not. Erlang's port mapper (epmd) is started here, because
# it would outlive the run if RabbitMQ started it.
.PHONY: bench-amqp
bench-amqp: build $(RABBITMQ)/installed ## measure AMQP against RabbitMQ 4.2.5, its classic and its quorum queues, with ARGS
	@$(RABBITMQ)/bin/epmd -address 127.0.0.1 & epmd=$$!; trap "kill $$epmd || true" EXIT; \
	    bin/mainstem bench compare --amqp --name-a mainstem --server-a "bin/mainstem serve --amqp-port {port} \
	        --nats-host 127.0.0.1 --nats-port 0 --admin-port 0 --data-dir {dir}" \
	    --name-b classic --server-b "benches/rabbitmq $(RABBITMQ) {port} {dir} classic" \
	    --name-b quorum --server-b "benches/rabbitmq $(RABBITMQ) {port} {dir} quorum" $(ARGS)

$(RABBITMQ)/installed:
	@.ci/need micromamba
	micromamba create --yes --quiet --prefix $(@D) --override-channels --channel conda-forge rabbitmq-server=$(notdir $(@D))
	@touch $@

# Mainstem syncs before it acknowledges. Kafka runs twice: leaving that to the kernel, and with an fsync per batch.
.PHONY: bench-kafka
bench-kafka: build $(KAFKA)/installed ## measure Kafka's protocol against Kafka 4.3.1, with its defaults and with an fsync per batch, with ARGS
	bin/mainstem bench compare --kafka --name-a mainstem --server-a "bin/mainstem serve --kafka-port {port} \
	        --nats-host 127.0.0.1 --nats-port 0 --admin-port 0 --data-dir {dir}" \
	    --name-b kafka --server-b "benches/kafka/start $(KAFKA) {port} {dir}" \
	    --name-b synced --server-b "benches/kafka/start $(KAFKA) {port} {dir} log.flush.interval.messages=1" $(ARGS)

$(KAFKA)/installed: benches/kafka/pom.xml
	@.ci/need java mvn
	mvn --quiet --batch-mode --file $< dependency:copy-dependencies -DoutputDirectory=$(@D)
	@touch $@

PERF_TEST := $(CACHE)/perf-test

.PHONY: bench-report
bench-report: export PATH := $(PATH):/usr/sbin
bench-report: build $(NATS_SERVER) $(KAFKA)/installed $(RABBITMQ)/installed clients-python clients-natscli clients-mosquitto ## measure the tables of docs/benchmarks.md, with ARGS
	@.ci/need mosquitto openssl socat perf
	mvn --quiet --batch-mode --file benches/report/pom.xml dependency:copy-dependencies -DoutputDirectory=$(PERF_TEST)
	$(CLIENTS)/python/venv/bin/python -Bu benches/report/measure.py bin/mainstem $(NATS_SERVER) $(CLIENTS)/natscli/nats \
	    $(KAFKA) $(RABBITMQ) $(PERF_TEST) --results $(CACHE)/bench-report.json $(ARGS)

$(NATS_SERVER):
	@.ci/need go
	GOBIN=$(@D) go install github.com/nats-io/nats-server/v2@$(NATS_SERVER_VERSION)

##@ Compare
PROTOCOL ?= mqtt
SEQUENCES ?= 50
PEER_mqtt := clients-mosquitto
PEER_kafka := $(KAFKA)/installed
PEER_amqp := $(RABBITMQ)/installed
PEER_stomp := $(RABBITMQ)/installed
PEER_management := $(RABBITMQ)/installed

.PHONY: differential
differential: export PATH := $(PATH):/usr/sbin
differential: build clients-python $(PEER_$(PROTOCOL)) ## compare PROTOCOL (mqtt, kafka, amqp, stomp, management) with its reference broker on SEQUENCES (50) random sequences from SEED (1)
	PYTHONDONTWRITEBYTECODE=1 $(CLIENTS)/python/venv/bin/python tests/differential bin/mainstem $(PROTOCOL) \
	    --seed $(SEED) --sequences $(SEQUENCES)

##@ Package
.PHONY: package
package: ## build a self-contained Debian package and tarball in bin/packages; compiles RocksDB
	@.ci/need cargo cc c++ libclang dh objcopy
	ROCKSDB=source $(CARGO) build $(CARGO_FLAGS) --package mainstem
	@rm -rf bin/packages
	deploy/package/build $(CARGO_TARGET_DIR)/release/mainstem bin/packages
	@ls -sh bin/packages

.PHONY: test-package
test-package: package ## install and run the packages in a container; run it when packaging changes
	@.ci/need man systemd-nspawn
	MAINSTEM_PACKAGES=$(CURDIR)/bin/packages \
	    $(CARGO_TEST) $(WORKSPACE) --test package -- --ignored

##@ Prepare
CLIENT_SOURCES := tests/clients

.PHONY: clients
clients: clients-python clients-node clients-go clients-rust clients-natscli clients-mosquitto clients-kcat ## install the clients that the tests use
	@.ci/need ip chromium

# This copy's timestamp changes only with its content, whereas every file of a new checkout has a new timestamp.
$(CLIENTS)/wanted/%: $(CLIENT_SOURCES)/% always
	@install -D --compare -m 644 $< $@

.PHONY: always clients-python clients-node clients-go clients-rust clients-natscli clients-mosquitto clients-kcat
clients-python: $(CLIENTS)/python/installed
	@install -m 644 $(CLIENT_SOURCES)/python/*.py $(CLIENTS)/python/

$(CLIENTS)/python/installed: $(CLIENTS)/wanted/python/requirements.txt
	@.ci/need python3
	@mkdir -p $(@D)
	python3 -m venv --clear $(@D)/venv
	$(@D)/venv/bin/python -m pip install --quiet --disable-pip-version-check --requirement $<
	@touch $@

clients-node: $(CLIENTS)/node/installed
	@install -m 644 $(CLIENT_SOURCES)/node/*.mjs $(CLIENTS)/node/

$(CLIENTS)/node/installed: $(CLIENTS)/wanted/node/package.json $(CLIENTS)/wanted/node/package-lock.json
	@.ci/need node npm
	@mkdir -p $(@D)
	@install -m 644 $^ $(@D)/
	cd $(@D) && npm ci --no-audit --no-fund --loglevel=error
	@ln -sfn "$$(command -v node)" $(@D)/node
	@touch $@

clients-go:
	@.ci/need go
	@mkdir -p $(CLIENTS)/go
	cd $(CLIENT_SOURCES)/go && go build -o $(CLIENTS)/go/client .

clients-rust:
	@.ci/need cargo cc c++
	cargo build --locked --manifest-path $(CLIENT_SOURCES)/rust/Cargo.toml --target-dir $(CLIENTS)/rust

NATSCLI_VERSION := v0.4.0

clients-natscli: $(CLIENTS)/natscli/$(NATSCLI_VERSION)

$(CLIENTS)/natscli/$(NATSCLI_VERSION):
	@.ci/need go
	GOBIN=$(@D) go install github.com/nats-io/natscli/nats@$(NATSCLI_VERSION)
	@touch $@

clients-mosquitto: export PATH := $(PATH):/usr/sbin
clients-mosquitto:
	@.ci/need mosquitto_pub mosquitto

clients-kcat:
	@.ci/need kcat

# The API server, its controllers and etcd, with Helm 4, and Helm 3 beside them.
$(KUBERNETES)/installed:
	@.ci/need micromamba
	micromamba create --yes --quiet --prefix $(@D) --override-channels --channel conda-forge \
	    kubernetes-server=$(notdir $(@D)) etcd=3.4.16 kubernetes-helm=4.2.0
	micromamba create --yes --quiet --prefix $(@D)/helm-3 --override-channels --channel conda-forge kubernetes-helm=3.15.1
	@touch $@
