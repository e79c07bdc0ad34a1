# The upgrade test, and the older binaries that it starts from.

FROM ?= HEAD~1
PREVIOUS := $(CACHE)/previous
PREVIOUS_BIN = $(PREVIOUS)/$(shell git rev-parse --verify --short=12 '$(FROM)^{commit}')/mainstem

# Skips the tests that do not apply to FROM: it may predate queues and topics, and each format's test needs an older format.
has = $(shell git merge-base --is-ancestor $(1) '$(FROM)' && echo yes)
# Older commits call the constant LEVEL.
has_format = $(shell git grep -lE '(LEVEL|FORMAT_VERSION): u32 = $(1)' '$(FROM)' -- broker/streams)
NOT_FROM = $(if $(call has,ba538af),,--skip upgrade::queues:: --skip upgrade::level:: --skip upgrade::batches::) \
    $(if $(call has_format,[123]),,--skip upgrade::batches::) \
    $(if $(call has_format,1),,--skip upgrade::level::) \
    $(if $(call has_format,[23]),,--skip upgrade::routing::) \
    $(if $(and $(call has,fc8c57df),$(call has_format,5)),,--skip upgrade::format_6:: --skip upgrade::identity:: --skip upgrade::schemas::)

# The old binary is built first, so that the target directory ends up with the current one.
.PHONY: upgrade
upgrade: ## upgrade three nodes of commit FROM (HEAD~1) under load, one after the other, and one of them back and forth
	@$(MAKE) --no-print-directory $(PREVIOUS_BIN)
	@$(MAKE) --no-print-directory build clients-kcat nextest
	MAINSTEM_PREVIOUS=$(PREVIOUS_BIN) $(RUN_TESTS) $(call module,upgrade) --run-ignored only --no-capture -- $(NOT_FROM)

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
