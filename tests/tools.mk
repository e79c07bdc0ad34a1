# Installs the test runner, the clients and the other programs that tests use into the cache.

NEXTEST := $(CACHE)/nextest/0.9.132

.PHONY: nextest
nextest: $(NEXTEST)/installed

$(NEXTEST)/installed:
	@.ci/conda $(@D) cargo-nextest==$(notdir $(@D)) || \
	    { .ci/need cargo cc && cargo install --locked --root $(@D) cargo-nextest@$(notdir $(@D)); }
	@touch $@

SEAWEEDFS_DIR := $(CACHE)/seaweedfs/4.18

$(SEAWEEDFS_DIR)/installed:
	@.ci/conda $(@D) seaweedfs==$(notdir $(@D))
	@touch $@

CLIENT_SOURCES := tests/clients

# This copy's timestamp changes only with its content, whereas every file of a new checkout has a new timestamp.
$(CLIENTS)/wanted/%: $(CLIENT_SOURCES)/% always
	@install -D --compare -m 644 $< $@

.PHONY: always clients-python clients-amqp10 clients-node clients-go clients-rust clients-natscli clients-mosquitto clients-kcat
clients-python: $(CLIENTS)/python/installed
	@install -m 644 $(CLIENT_SOURCES)/python/*.py $(CLIENTS)/python/

$(CLIENTS)/python/installed: $(CLIENTS)/wanted/python/requirements.txt
	@.ci/need python3.15
	@mkdir -p $(@D)
	python3 -m venv --clear $(@D)/venv
	$(@D)/venv/bin/python -m pip install --quiet --disable-pip-version-check --requirement $<
	@touch $@

# Separate from the other Python clients, because Proton compiles from source.
clients-amqp10: clients-python $(CLIENTS)/python/venv/amqp10-installed

$(CLIENTS)/python/venv/amqp10-installed: $(CLIENTS)/wanted/python/amqp10.txt $(CLIENTS)/python/installed
	@.ci/need cc
	$(@D)/bin/python -m pip install --quiet --disable-pip-version-check --requirement $<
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

$(CLIENTS)/java/installed: $(CLIENTS)/wanted/java/pom.xml
	@.ci/need java mvn
	@rm -rf $(@D)
	mvn --quiet --batch-mode --file $< dependency:copy-dependencies -DoutputDirectory=$(@D)
	@touch $@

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

KUBERNETES := $(CACHE)/kubernetes/1.34.3

.PHONY: kubernetes
kubernetes: $(KUBERNETES)/installed

# The API server, its controllers and etcd, with Helm 4, and Helm 3 beside them.
$(KUBERNETES)/installed:
	@.ci/conda $(@D) kubernetes-server==$(notdir $(@D)) etcd==3.4.16 kubernetes-helm==4.2.0
	@.ci/conda $(@D)/helm-3 kubernetes-helm==3.15.1
	@touch $@

KEYCLOAK := $(CACHE)/keycloak/26.7.3

# The archive stays packed, because Keycloak writes into its own directory.
$(KEYCLOAK)/installed:
	@.ci/need java mvn
	mvn --quiet --batch-mode dependency:copy -DoutputDirectory=$(@D) -Dmdep.stripVersion \
	    -Dartifact=org.keycloak:keycloak-quarkus-dist:$(notdir $(@D)):tar.gz
	@.ci/conda $(@D)/java openjdk==25.0.2
	@touch $@

DEBEZIUM := $(CACHE)/debezium/3.5.0.Final

$(DEBEZIUM)/installed:
	@.ci/need java mvn
	for connector in postgres jdbc; do \
	    mvn --quiet --batch-mode dependency:copy -DoutputDirectory=$(@D) \
	        -Dartifact=io.debezium:debezium-connector-$$connector:$(notdir $(@D)):tar.gz:plugin; \
	done
	@touch $@

JAEGER_VERSION := v1.75.0
JAEGER ?= $(CACHE)/jaeger/$(JAEGER_VERSION)/all-in-one

# The Go module has the query API, but not the web page. `go install` refuses it, because it has a replace directive.
# Without optimization, it compiles sooner.
$(CACHE)/jaeger/$(JAEGER_VERSION)/all-in-one:
	@.ci/need go
	@mkdir -p $(@D) && echo 'module jaeger' > $(@D)/go.mod
	go -C $(@D) get -tool github.com/jaegertracing/jaeger/cmd/$(@F)@$(JAEGER_VERSION)
	CGO_ENABLED=0 go -C $(@D) build -gcflags='all=-N -l -dwarf=false' -ldflags='-s -w' github.com/jaegertracing/jaeger/cmd/$(@F)

PROMTOOL := $(CACHE)/promtool

# Extracted, because installing Debian's prometheus starts a server. Newer releases have a separate package.
$(PROMTOOL):
	@rm -rf $(CACHE)/prometheus && mkdir -p $(CACHE)/prometheus
	@apt-cache show prometheus >/dev/null 2>&1 || apt-get update --quiet
	cd $(CACHE)/prometheus && { apt-get download --quiet promtool 2>/dev/null || apt-get download --quiet prometheus; } && \
	    dpkg-deb --extract ./*.deb .
	@mv $(CACHE)/prometheus/usr/bin/promtool $@ && rm -r $(CACHE)/prometheus

SCHEMATHESIS := $(CACHE)/schemathesis/4.32.5

$(SCHEMATHESIS)/installed:
	@.ci/need python3.15
	python3 -m venv --clear $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check schemathesis==$(notdir $(@D))
	@touch $@
