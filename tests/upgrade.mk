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

# All commits are built in one worktree, so that their common dependencies are compiled once. It has no .cargo/local.toml.
$(PREVIOUS)/%/mainstem:
	@.ci/need cargo cc c++ libclang
	rm -rf $(PREVIOUS)/source
	git worktree prune
	git worktree add --detach $(PREVIOUS)/source $*
	cd $(PREVIOUS)/source && $(WITH_ROCKSDB) cargo rustc $(RELEASE_FLAGS) --package mainstem --bin mainstem \
	    --config 'profile.release.package."*".debug=false' -- -C 'link-arg=-Wl,-rpath,$$ORIGIN/lib'
	@mkdir -p $(@D) && $(WITH_ROCKSDB) --install $(@D)
	@install -m 755 $(CARGO_TARGET_DIR)/release/mainstem $@
	@# Cargo takes packages of two directories for one: what was built there must not count as built here.
	@git ls-files -z '*.rs' '*Cargo.toml' | xargs -0 touch
	git worktree remove --force $(PREVIOUS)/source
