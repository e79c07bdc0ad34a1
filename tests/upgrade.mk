# The upgrade test, and the older binaries that it starts from.

# The oldest commit that a rolling upgrade can start from: release 0.1.0, with format 7.
OLDEST_FROM := ab0398f2
FROM ?= $(OLDEST_FROM)
PREVIOUS := $(CACHE)/previous
PREVIOUS_BIN = $(PREVIOUS)/$(shell git rev-parse --verify --short=12 '$(FROM)^{commit}')/mainstem

# The old binary is built first, so that the target directory ends up with the current one.
.PHONY: upgrade
upgrade: ## upgrade three nodes of commit FROM (ab0398f2) under load, one after the other, and one of them back and forth
	@git merge-base --is-ancestor $(OLDEST_FROM) '$(FROM)' || \
	    { echo 'FROM=$(FROM): a rolling upgrade starts from $(OLDEST_FROM) or a later commit; see docs/operate/upgrading.md' >&2; exit 1; }
	@$(MAKE) --no-print-directory $(PREVIOUS_BIN)
	@$(MAKE) --no-print-directory build clients-kcat nextest
	MAINSTEM_PREVIOUS=$(PREVIOUS_BIN) $(RUN_TESTS) $(call module,upgrade) --run-ignored only --no-capture

# Older commits are built unoptimized, and in a profile of their own: cargo would mistake their packages for the current ones.
PREVIOUS_PROFILE := inherits='"dev"' debug=false incremental=false debug-assertions=false overflow-checks=false \
    'package."*".codegen-units=1' $(foreach name,blowfish crc32c sha2,package.$(name).opt-level=2)

$(PREVIOUS)/%/mainstem:
	@.ci/need cargo cc c++ libclang
	rm -rf $(PREVIOUS)/source && mkdir -p $(PREVIOUS)/source $(@D)
	git archive $* | tar --extract --touch --directory $(PREVIOUS)/source
	cd $(PREVIOUS)/source && EXTRA_CFLAGS=-g0 $(WITH_ROCKSDB) cargo rustc --locked --package mainstem --bin mainstem \
	    --profile previous $(addprefix --config profile.previous.,$(PREVIOUS_PROFILE)) -- -C 'link-arg=-Wl,-rpath,$$ORIGIN/lib'
	@$(WITH_ROCKSDB) --install $(@D)
	install -m 755 $(CARGO_TARGET_DIR)/previous/mainstem $@
	rm -rf $(PREVIOUS)/source
