##@ Measure
.PHONY: bench
bench: configure ## run the micro benchmarks
	cargo bench --locked --package mainstem-micro

.PHONY: bench-nats
bench-nats: build $(NATS_SERVER) ## measure against nats-server v2.14.5, with ARGS
	bin/mainstem bench compare --server-a bin/nats-server --name-a mainstem \
	    --server-b $(NATS_SERVER) --name-b nats-server-$(NATS_SERVER_VERSION) $(ARGS)

.PHONY: bench-accounts
bench-accounts: build $(NATS_SERVER) ## measure imports and mappings against nats-server v2.14.5, with ARGS
	bin/mainstem bench compare --accounts --server-a "bin/nats-server -c benches/accounts.conf" --name-a mainstem \
	    --server-b "$(NATS_SERVER) -c benches/accounts.conf" --name-b nats-server $(ARGS)

.PHONY: bench-leaf
bench-leaf: build $(NATS_SERVER) ## measure a leaf link in both directions against one between two nats-server v2.14.5, with ARGS
	bin/mainstem bench compare --leaf --server-a bin/nats-server --name-a mainstem \
	    --server-b $(NATS_SERVER) --name-b nats-server $(ARGS)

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
	@.ci/need python3.15
	python3 -B benches/jetstream_features bin/nats-server $(NATS_SERVER) $(ARGS)

MESSAGES ?= 10000000

.PHONY: bench-neighbors
bench-neighbors: build ## measure a stream's publish latency during whole-stream operations on MESSAGES (10000000) beside it, with ARGS
	@.ci/need python3.15
	python3 -B benches/jetstream_features/neighbors.py bin/mainstem --messages $(MESSAGES) $(ARGS)

.PHONY: bench-cross
bench-cross: build ## measure MQTT QoS 1 into a Kafka topic and into a queue against MQTT to MQTT, with ARGS
	@.ci/need python3.15
	python3 benches/cross.py bin/mainstem $(ARGS)

.PHONY: bench-tracing
bench-tracing: build ## measure throughput with tracing off, on, and with 1% of messages sampled, with ARGS
	@.ci/need python3.15
	python3 -B benches/tracing_cost.py bin/mainstem $(ARGS)

.PHONY: bench-fixtures
bench-fixtures: build ## measure the rate and memory of fixtures on one core, with ARGS
	@.ci/need python3.15
	python3 benches/fixtures.py bin/mainstem $(ARGS)

.PHONY: bench-apply
bench-apply: build ## time `mainstem apply` and `export` with 10,000 resources, with ARGS
	@.ci/need python3.15
	python3 benches/apply.py bin/mainstem $(ARGS)

.PHONY: bench-idle-sessions
bench-idle-sessions: build ## measure three restarted nodes with 1,000,000 offline MQTT sessions, with ARGS
	@.ci/need python3.15
	python3 -B benches/idle_sessions.py bin/mainstem $(ARGS)

.PHONY: bench-console
bench-console: build ## measure list pages at 100,000 queues and sessions, and what an open console costs, with ARGS
	@.ci/need python3.15
	python3 -B benches/console.py bin/mainstem $(ARGS)

.PHONY: bench-search
bench-search: build ## measure the rate and memory of message searches, and what one costs a publisher, with ARGS
	@.ci/need python3.15
	python3 -B benches/search.py bin/mainstem $(ARGS)

.PHONY: bench-identity
bench-identity: build clients-python ## measure a tenant and a user above their quotas, and changes among 100,000 managed users, with ARGS and SHARE_ARGS
	python3 -B benches/identity.py bin/mainstem $(ARGS)
	$(CLIENTS)/python/venv/bin/python -B benches/fair_share.py bin/mainstem $(SHARE_ARGS)

.PHONY: bench-events
bench-events: build ## measure the memory and CPU time of 10,000 idle HTTP event streams, with ARGS
	@.ci/need python3.15
	python3 -B benches/event_streams.py bin/mainstem $(ARGS)

.PHONY: bench-rest
bench-rest: build ## measure batched produce through the REST proxy against Kafka's protocol, with ARGS
	@.ci/need python3.15
	python3 -B benches/rest.py bin/mainstem $(ARGS)

.PHONY: bench-bridge
bench-bridge: build clients-mosquitto ## measure how a QoS 1 backlog drains against mosquitto's bridge, with ARGS
	@.ci/need python3.15
	PATH="$$PATH:/usr/sbin" python3 benches/bridge.py bin/mainstem $(ARGS)

.PHONY: bench-recovery
bench-recovery: build clients-python ## measure catch-up over slow links, and the disk use of a replaced node
	$(CLIENTS)/python/venv/bin/python benches/recovery.py bin/mainstem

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

# Mainstem and quorum queues sync before they confirm; classic queues do not. Erlang's port mapper (epmd) is started here, because
# it would outlive the run if RabbitMQ started it.
.PHONY: bench-amqp
bench-amqp: build $(RABBITMQ)/installed ## measure AMQP against RabbitMQ 4.2.5, its classic and its quorum queues, with ARGS
	@$(RABBITMQ)/bin/epmd -address 127.0.0.1 & epmd=$$!; trap "kill $$epmd || true" EXIT; \
	    bin/mainstem bench compare --amqp --name-a mainstem --server-a "bin/mainstem serve --amqp-port {port} \
	        --nats-host 127.0.0.1 --nats-port 0 --admin-port 0 --data-dir {dir}" \
	    --name-b classic --server-b "benches/rabbitmq $(RABBITMQ) {port} {dir} classic" \
	    --name-b quorum --server-b "benches/rabbitmq $(RABBITMQ) {port} {dir} quorum" $(ARGS)

# Mainstem syncs before it acknowledges. Kafka runs twice: leaving that to the kernel, and with an fsync per batch.
.PHONY: bench-kafka
bench-kafka: build $(KAFKA)/installed ## measure Kafka's protocol against Kafka 4.3.1, with its defaults and with an fsync per batch, with ARGS
	bin/mainstem bench compare --kafka --name-a mainstem --server-a "bin/mainstem serve --kafka-port {port} \
	        --nats-host 127.0.0.1 --nats-port 0 --admin-port 0 --data-dir {dir}" \
	    --name-b kafka --server-b "benches/kafka/start $(KAFKA) {port} {dir}" \
	    --name-b synced --server-b "benches/kafka/start $(KAFKA) {port} {dir} log.flush.interval.messages=1" $(ARGS)

.PHONY: bench-tier
bench-tier: build nextest $(SEAWEEDFS_DIR)/installed ## measure producing, cold reads and replacing a node with tiered storage against without, with GB (2) per topic
	SEAWEEDFS=$(SEAWEEDFS_DIR)/bin/weed TIER_GB=$(or $(GB),2) \
	    $(RUN_TESTS) $(LONG) $(call module,tier::bench) --run-ignored only

.PHONY: bench-report
bench-report: build clients-python ## measure against other brokers, or against another build with ARGS="--baseline PATH"
	@.ci/need openssl
	$(CLIENTS)/python/venv/bin/python -Bu benches/report/measure.py bin/mainstem --results $(CACHE)/bench-report.json $(ARGS)
