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
test-package: configure package nextest ## install and run the packages in a container; run it when packaging changes
	@.ci/need man systemd-nspawn
	MAINSTEM_PACKAGES=$(CURDIR)/bin/packages $(RUN_TESTS) $(call module,package) --run-ignored only
