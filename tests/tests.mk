# The micro benchmarks are excluded: the features that they enable would rebuild half of the workspace.
WORKSPACE := --workspace --exclude mainstem-micro
# More tests at a time than cores, because they mostly wait for elections, timers and redeliveries.
TEST_THREADS ?= $(shell expr 4 \* $$(getconf _NPROCESSORS_ONLN))
# nextest does not follow the `include` in .cargo/config.toml, and needs the runner.
RUN_TESTS = MAINSTEM_BIN=$(CURDIR)/bin/mainstem MAINSTEM_CLIENTS=$(CLIENTS) NEXTEST_TEST_THREADS=$(TEST_THREADS) \
    .ci/keep-nohup $(NEXTEST)/bin/cargo-nextest nextest run $(subst --profile,--cargo-profile,$(QUICK_FLAGS)) \
    --config .cargo/local.toml --ignore-default-filter

# Without a package in TESTS, the libraries have the features of `make test`, so none is rebuilt. Without a target, no example is built.
SELECTED = $(if $(filter -p% --package% --workspace,$(TESTS)),,$(WORKSPACE)) \
    $(if $(filter --lib --bin% --test --test=% --tests,$(TESTS)),,--tests) $(TESTS)
BLACK_BOX := $(WORKSPACE) --test black_box
# Selects a top-level module of the black-box tests.
module = $(BLACK_BOX) -E 'test(/^$(1)::/)'
# For runs whose length the user chooses: no timeout, and output as it is printed.
LONG := --profile long --no-capture

##@ Test
.PHONY: test-programs
test-programs: configure ## compile the tests, and run none
	cargo test --no-run $(QUICK_FLAGS) $(SELECTED)

# Each takes minutes on two cores, and has a shorter sibling in `make test-heavy`.
LONG_TESTS := test(/^torture::(a_cluster_loses_nothing_on_(failing|small)_disks|five_nodes_lose_nothing|a_leaf_and_its_hub_lose_nothing)$$/) \
    | test(=crashes::a_crash_at_each_step_loses_nothing) \
    | test(=torture::self_test::each_fault_has_its_intended_effect) \
    | test(=simulation::streams_survive_faults_and_a_seed_repeats_its_history) \
    | test(/^damage::(a_flipped_bit_is_never_served|truncated_file_is_never_treated_as_complete|a_cleaned_store_loses_nothing_silently)$$/) \
    | test(=cross::permissions::rules_hold_on_one_node) \
    | test(/^cross::permissions::(managed_and_token_users_obey_rules_on|rules_outlive_a_token_on|rules_outlive_a_restart_of)_three_nodes$$/)

.PHONY: test-heavy
test-heavy: build clients nextest ## run the tests that `make test` and `make test-long` leave out, on the optimized build
	$(RUN_TESTS) $(WORKSPACE) --tests -E 'not default() and not ($(LONG_TESTS))'

.PHONY: test-long
test-long: build clients nextest ## run the longest variants of the torture, crash, damage, simulation and permission tests, which CI leaves out
	$(RUN_TESTS) $(WORKSPACE) --tests -E '$(LONG_TESTS)'

.PHONY: tests/torture tests/black-box tests/crates
tests/torture: build clients nextest
	$(RUN_TESTS) $(call module,torture)

tests/black-box: build clients nextest
	$(RUN_TESTS) $(BLACK_BOX) -E 'not test(/^(torture|manual)::/)'

tests/crates: configure nextest
	$(RUN_TESTS) $(WORKSPACE) --tests -E 'not binary(black_box)'

.PHONY: test-scaled
test-scaled: build clients nextest ## run the black-box tests and a short torture with pools sized for CORES (16)
	MAINSTEM_LIMITS_CORES=$(or $(CORES),16) $(RUN_TESTS) $(BLACK_BOX) -E 'not test(/^manual::/)'

.PHONY: test-manual
test-manual: build clients nextest ## run the manual's examples, and all five protocols on `make cluster`, `make demo` and compose
	$(RUN_TESTS) $(call module,manual)

.PHONY: test-console
test-console: build clients-python ## drive every console page on `make demo` and on three nodes with one killed; SCREENSHOTS=DIR saves pictures
	@.ci/need ip chromium
	MAINSTEM_CLIENTS=$(CLIENTS) SCREENSHOTS=$(abspath $(SCREENSHOTS)) PYTHONDONTWRITEBYTECODE=1 \
	    $(CLIENTS)/python/venv/bin/python tests/manual bin/mainstem console_on_demo console_on_degraded_cluster \
	    console_shows_imports_and_exports console_links_traces

LOOPS ?= 200
SEED ?= 1

.PHONY: simulate
simulate: configure nextest ## simulate three nodes' streams under faults, with SEEDS (20) seeds from SEED (1)
	SEED=$(SEED) SEEDS=$(or $(SEEDS),20) $(RUN_TESTS) $(LONG) $(WORKSPACE) --test simulation

.PHONY: simulate-raft
simulate-raft: configure nextest ## simulate Raft replicas under faults, with SEEDS (50) seeds; CI runs the first 8
	SEEDS=$(or $(SEEDS),50) $(RUN_TESTS) $(LONG) $(WORKSPACE) --test raft chaos::simulated

.PHONY: crash
crash: build nextest ## crash the broker LOOPS (200) times in each way, with SEED (1)
	CRASH_LOOPS=$(LOOPS) CRASH_SEED=$(SEED) $(RUN_TESTS) $(LONG) $(call module,crash)

.PHONY: test-chart
test-chart: build clients-python $(KUBERNETES)/installed ## install the Helm chart on a Kubernetes of this machine, run its pods there; CASES="..." runs some
	@.ci/need curl ip jq openssl unshare
	OLD_BIN=$(wildcard $(PREVIOUS)/$(OLDEST_FROM)*/mainstem) PYTHONDONTWRITEBYTECODE=1 \
	    $(CLIENTS)/python/venv/bin/python tests/chart bin/mainstem $(KUBERNETES) $(CASES)

.PHONY: test-monitoring
test-monitoring: clients-python $(KUBERNETES)/installed $(PROMTOOL) ## test the alerts and dashboards with promtool and Helm
	HELM=$(KUBERNETES)/bin/helm PROMTOOL=$(PROMTOOL) $(CLIENTS)/python/venv/bin/python -B tests/chart/monitoring.py

.PHONY: test-openapi
test-openapi: build $(SCHEMATHESIS)/installed ## run schemathesis against the HTTP gateway, with SEED (1) and ARGS
	PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=benches $(SCHEMATHESIS)/bin/python tests/openapi bin/mainstem --seed $(SEED) $(ARGS)

.PHONY: test-kafka-tools
test-kafka-tools: build nextest $(KAFKA)/installed ## run Kafka's own tools, and Kafka Streams while nodes are killed
	KAFKA_LIBRARIES=$(KAFKA) $(RUN_TESTS) $(call module,kafka) --run-ignored only -- --skip mirror_maker

.PHONY: test-amqp10
test-amqp10: build clients nextest $(CLIENTS)/java/installed ## run the AMQP 1.0 tests, with Qpid JMS and RabbitMQ's Java client
	$(RUN_TESTS) $(call module,amqp10) --run-ignored all

.PHONY: test-share-reference
test-share-reference: clients-python clients-go $(KAFKA)/installed ## run the share group checks on Apache Kafka instead of Mainstem
	$(CLIENTS)/python/venv/bin/python -B tests/differential/share_kafka.py

.PHONY: test-site-loss-kafka
test-site-loss-kafka: build clients-python $(KAFKA)/installed ## follow docs/operate/site-loss-kafka.md with two clusters and MirrorMaker 2
	@.ci/need curl ip
	MAINSTEM_CLIENTS=$(CLIENTS) KAFKA_LIBRARIES=$(KAFKA) PYTHONDONTWRITEBYTECODE=1 \
	    $(CLIENTS)/python/venv/bin/python tests/manual bin/mainstem site_fails_over_with_mirror_maker

.PHONY: test-kafka-migration
test-kafka-migration: build clients-python nextest $(KAFKA)/installed ## follow docs/migrate/kafka.md with Kafka and MirrorMaker 2
	$(RUN_TESTS) $(call module,kafka) --run-ignored only mirror_maker

.PHONY: test-java
test-java: build clients-python $(CLIENTS)/java/installed $(KAFKA)/installed $(DEBEZIUM)/installed ## run the manual's Java examples and Kafka Connect while nodes are killed
	@.ci/need curl ip java kcat postgresql
	MAINSTEM_CLIENTS=$(CLIENTS) JAVA_CLIENTS=$(CLIENTS)/java KAFKA_LIBRARIES=$(KAFKA) DEBEZIUM=$(DEBEZIUM) \
	    $(CLIENTS)/python/venv/bin/python -B tests/manual bin/mainstem java_clients_survive_failover \
	    container_advertises_its_mapped_port connect_copies_a_table

.PHONY: test-keycloak
test-keycloak: build clients-python $(KEYCLOAK)/installed ## follow docs/secure/oidc.md with Keycloak, and log in on every protocol and in Chromium
	@.ci/need chromium curl ip jq mosquitto_pub
	MAINSTEM_CLIENTS=$(CLIENTS) KEYCLOAK=$(KEYCLOAK) PYTHONDONTWRITEBYTECODE=1 \
	    $(CLIENTS)/python/venv/bin/python tests/manual bin/mainstem keycloak_walk_through

.PHONY: test-jaeger
test-jaeger: build clients-python $(JAEGER) ## follow an order of the event-bus example through three nodes into Jaeger 1.75, or JAEGER=BINARY
	@.ci/need ip
	MAINSTEM_CLIENTS=$(CLIENTS) JAEGER=$(abspath $(JAEGER)) PYTHONDONTWRITEBYTECODE=1 \
	    $(CLIENTS)/python/venv/bin/python tests/manual bin/mainstem demo_trace_arrives_in_jaeger

MINUTES ?= 30
NODES ?= 3
REPORT ?= bin/torture

.PHONY: torture
torture: build clients-python nextest ## kill, pause and partition NODES (3) nodes of a cluster for MINUTES (30), and as long again with failing disks, with a leaf and with a Kafka application; with SEED (1); report in REPORT (bin/torture)
	@.ci/need ip
	TORTURE_MINUTES=$(MINUTES) TORTURE_SEED=$(SEED) TORTURE_NODES=$(NODES) TORTURE_REPORT=$(abspath $(REPORT)) \
	    $(RUN_TESTS) $(LONG) $(call module,torture) a_cluster_loses_nothing a_hub_and_its_leaf

.PHONY: torture-ordinary
torture-ordinary: build clients-python nextest ## rotate users, restart cleanly and reach limits on three nodes for MINUTES (30), and account for every message; with SEED (1)
	TORTURE_MINUTES=$(MINUTES) TORTURE_SEED=$(SEED) $(RUN_TESTS) $(LONG) $(call module,torture) ordinary_events

.PHONY: torture-bridge
torture-bridge: build clients-mosquitto nextest ## the same faults and link outages under MQTT bridges to mosquitto, with NODES, MINUTES and SEED
	@.ci/need ip
	TORTURE_MINUTES=$(MINUTES) TORTURE_SEED=$(SEED) TORTURE_NODES=$(NODES) \
	    $(RUN_TESTS) $(LONG) $(call module,torture) bridges_lose_nothing

.PHONY: torture-leaf
torture-leaf: build nextest ## the same faults, link outages and kills under mirrors and sources across a leaf link; MINUTES as the hub, and as many as the leaf
	@.ci/need ip
	TORTURE_MINUTES=$(MINUTES) TORTURE_SEED=$(SEED) TORTURE_NODES=$(NODES) \
	    $(RUN_TESTS) $(LONG) $(call module,torture) _and_its_

.PHONY: overload
overload: MINUTES = 3
overload: build nextest ## overload NODES (3) nodes of 512 MiB on all protocols for MINUTES (3), while healthy clients must make progress
	TORTURE_MINUTES=$(MINUTES) TORTURE_NODES=$(NODES) $(RUN_TESTS) $(LONG) $(call module,torture::overload) --run-ignored only

.PHONY: test-tier
test-tier: MINUTES = 1
test-tier: build clients-python nextest $(SEAWEEDFS_DIR)/installed ## run all tests of tiered storage, also on SeaweedFS, with a torture of MINUTES (1) and SEED (1)
	SEAWEEDFS=$(SEAWEEDFS_DIR)/bin/weed TORTURE_MINUTES=$(MINUTES) TORTURE_SEED=$(SEED) \
	    $(RUN_TESTS) --profile long $(call module,tier) --run-ignored all -- --skip tier::bench::

.PHONY: soak
soak: MINUTES = 120
soak: REPORT = bin/soak
soak: build clients-python ## create, use and delete things on every protocol of three nodes for MINUTES (120), and fail on growth; samples in REPORT (bin/soak)
	@.ci/need openssl
	PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=benches/report $(CLIENTS)/python/venv/bin/python tests/soak bin/mainstem \
	    --minutes $(MINUTES) --report $(REPORT)

.PHONY: loom
loom: configure nextest ## check the inbox between workers under every schedule with up to three preemptions
	$(RUN_TESTS) --package mainstem-core --lib model

FUZZ_SECONDS ?= 600
FUZZ_TARGETS := $(wildcard proto/*/fuzz/fuzz_targets/*.rs proto/wire/*/fuzz/fuzz_targets/*.rs broker/*/fuzz/fuzz_targets/*.rs)

.PHONY: fuzz
fuzz: $(FUZZ_TARGETS:%.rs=fuzz/%) ## run every fuzz target for FUZZ_SECONDS (600)

# fuzz/<crate>/fuzz/fuzz_targets/<target>: new inputs are kept in the cache, so that the corpus in git stays small.
# A separate target directory keeps other builds from blocking the fuzzer.
fuzz/%:
	@.ci/need cargo cc
	@rustup toolchain list | grep -q ^nightly || rustup toolchain install nightly --profile minimal
	@command -v cargo-fuzz >/dev/null || cargo install --locked cargo-fuzz
	@mkdir -p $(CACHE)/corpus/$* $(dir $*)../corpus/$(notdir $*)
	cargo +nightly fuzz run --target-dir $(CARGO_TARGET_DIR)-fuzz --fuzz-dir $(abspath $(dir $*)..) $(notdir $*) \
	    $(CACHE)/corpus/$* $(abspath $(dir $*)../corpus/$(notdir $*)) \
	    -- -max_total_time=$(FUZZ_SECONDS)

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
