# Another kind of RocksDB invalidates every crate, so packages have their own target directory.
PACKAGE_TARGET_DIR := $(CARGO_TARGET_DIR)-package

##@ Package
.PHONY: package
package: ## build a self-contained Debian package and tarball in bin/packages; compiles RocksDB; PGO=1 optimizes by a profile
	@.ci/need cargo cc c++ libclang dh objcopy
	ROCKSDB=source CARGO_PROFILE_RELEASE_DEBUG=line-tables-only \
	    $(WITH_ROCKSDB) $(if $(PGO),deploy/package/optimize $(PACKAGE_TARGET_DIR)/release/mainstem) \
	    cargo build $(RELEASE_FLAGS) --package mainstem --target-dir $(PACKAGE_TARGET_DIR)
	@rm -rf bin/packages
	deploy/package/build $(PACKAGE_TARGET_DIR)/release/mainstem bin/packages
	@ls -sh bin/packages

.PHONY: test-package
test-package: configure $(if $(PACKAGES),,package) nextest ## build the packages, and install and run them in a container; PACKAGES=FOLDER tests existing ones
	@.ci/need man systemd-nspawn
	MAINSTEM_PACKAGES=$(abspath $(or $(PACKAGES),bin/packages)) $(RUN_TESTS) $(call module,package) --run-ignored only

IMAGE ?= mainstem
IMAGE_BINARY = $(or $(BINARY),bin/mainstem)

.PHONY: image
image: $(if $(BINARY),,build) ## build the container image IMAGE (mainstem) from bin/mainstem or BINARY, with docker or buildah (ENGINE) and their ARGS
	deploy/package/image $(IMAGE_BINARY) $(IMAGE) $(ARGS)

AS_ROOT = $(if $(filter 0,$(shell id -u)),,sudo --non-interactive)
# The test's base system already has the Dockerfile's packages and no apt sources, so the image builds without a network.
IMAGE_PACKAGES := $(shell sed -n 's/^ARG PACKAGES="\(.*\)"/\1/p' deploy/compose/Dockerfile | tr ' ' ,)
IMAGE_BASE := $(CACHE)/image/bookworm-$(IMAGE_PACKAGES).tar

$(IMAGE_BASE):
	@PATH=$$PATH:/usr/sbin .ci/need debootstrap
	@mkdir -p $(@D)
	root=$$(mktemp -d $(@D)/root.XXXXXX); trap '$(AS_ROOT) rm -rf --one-file-system "$$root"' EXIT; chmod 755 "$$root"; \
	    $(AS_ROOT) unshare --mount debootstrap --variant=minbase --include=$(IMAGE_PACKAGES) bookworm "$$root" | tail -n 5; \
	    $(AS_ROOT) tar --create --directory "$$root" --exclude=./etc/apt/sources.list \
	        --exclude=./{dev,var/cache/apt,var/lib/apt/lists,usr/share/{doc,locale,man}}/'*' . >$@

.PHONY: test-image
test-image: clients-python $(if $(ARCHIVE),,$(IMAGE_BASE) $(if $(BINARY),,build)) ## build the image and run it with buildah, as root; ARCHIVE=FILE tests a saved image instead
	@.ci/need buildah ip openssl pgrep
	$(AS_ROOT) env MAINSTEM_CLIENTS=$(CLIENTS) IMAGE_BASE=$(IMAGE_BASE) IMAGE_ARCHIVE=$(abspath $(ARCHIVE)) \
	    $(CLIENTS)/python/venv/bin/python -B tests/manual $(IMAGE_BINARY) image_runs

SYFT := $(CACHE)/syft/1.44.0

.PHONY: sbom
sbom: $(SYFT)/installed ## write the packaged binary's bill of materials to bin/mainstem.cdx.json
	@.ci/need cargo python3
	@mkdir -p bin
	python3 deploy/package/sbom.py $(SYFT)/bin/syft >bin/mainstem.cdx.json

$(SYFT)/installed:
	@.ci/conda $(@D) syft==$(notdir $(@D))
	@touch $@
