# Installs the brokers that benchmarks and tests compare Mainstem with into the cache.

NATS_SERVER_VERSION := v2.14.5
NATS_SERVER := $(CACHE)/nats-server/$(NATS_SERVER_VERSION)/nats-server

$(NATS_SERVER):
	@.ci/need go
	GOBIN=$(@D) go install github.com/nats-io/nats-server/v2@$(NATS_SERVER_VERSION)

RABBITMQ := $(CACHE)/rabbitmq/4.2.5

$(RABBITMQ)/installed:
	@.ci/conda $(@D) rabbitmq-server==$(notdir $(@D))
	@touch $@

KAFKA := $(CACHE)/kafka/4.3.1

$(KAFKA)/installed: benches/kafka/pom.xml
	@.ci/need java mvn
	mvn --quiet --batch-mode --file $< dependency:copy-dependencies -DoutputDirectory=$(@D)
	@touch $@

PERF_TEST := $(CACHE)/perf-test

$(PERF_TEST)/installed: benches/report/pom.xml
	@.ci/need java mvn
	mvn --quiet --batch-mode --file $< dependency:copy-dependencies -DoutputDirectory=$(@D)
	@touch $@

# benches/report runs these for the programs that its chosen rows use. Each prints a path.
.PHONY: $(addprefix peer-,nats-server nats rabbitmq perf-test kafka mosquitto)
peer-nats-server: $(NATS_SERVER)
	@echo $<
peer-nats: clients-natscli
	@echo $(CLIENTS)/natscli/nats
peer-rabbitmq: $(RABBITMQ)/installed
	@echo $(<D)
peer-perf-test: $(PERF_TEST)/installed
	@echo $(<D)
peer-kafka: $(KAFKA)/installed
	@echo $(<D)
# Debian installs mosquitto in /usr/sbin.
peer-mosquitto:
	@PATH=$$PATH:/usr/sbin; .ci/need mosquitto; command -v mosquitto
