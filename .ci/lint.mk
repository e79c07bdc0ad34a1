# The linters behind `make lint`, and other checks of the sources.

LINTERS := $(CACHE)/linters/ruff-0.17.9-mypy-2.5.0
PYTHON_FILES = $(shell git ls-files -co --exclude-standard '*.py' | grep -vxFf .config/unlinted-python.txt)

.PHONY: lint-python
lint-python: $(LINTERS)/installed
	$(LINTERS)/bin/ruff check --no-cache --config .config/ruff.toml $(PYTHON_FILES)
	$(LINTERS)/bin/ruff format --no-cache --config .config/ruff.toml --check $(PYTHON_FILES)
	$(LINTERS)/bin/mypy --strict --ignore-missing-imports --cache-dir $(LINTERS)/cache $(filter-out tests/% %_test.py,$(PYTHON_FILES))

$(LINTERS)/installed:
	@.ci/need python3.15
	python3 -m venv --clear $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check ruff==0.17.9 mypy==2.5.0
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

MDBOOK := $(CACHE)/mdbook/0.5.2

# mdBook only warns about text that it cannot show, such as an unclosed HTML tag, so any output is a failure.
.PHONY: docs
docs: $(MDBOOK)/installed ## build and check the manual's site in bin/site; links to sources lead to REF at REPOSITORY_URL, if that is set
	@MDBOOK_LOG=warn $(MDBOOK)/bin/mdbook build .config/book 2>&1 | { ! grep .; }
	@python3 .config/book/check_site.py

$(MDBOOK)/installed:
	@.ci/conda $(@D) mdbook==$(notdir $(@D))
	@touch $@

ACTIONLINT := $(CACHE)/linters/actionlint/1.7.12

# Optional helpers are off, so that the result does not depend on the machine.
.PHONY: lint-workflows
lint-workflows: $(ACTIONLINT)/installed
	$(ACTIONLINT)/bin/actionlint -shellcheck= -pyflakes= .github/workflows/*

$(ACTIONLINT)/installed:
	@.ci/conda $(@D) actionlint==$(notdir $(@D))
	@touch $@

DENY := $(CACHE)/linters/cargo-deny/0.19.0

.PHONY: deny
deny: $(DENY)/installed ## check licences, duplicates and sources of dependencies
	@.ci/need cargo
	$(DENY)/bin/cargo-deny --locked check --config .config/deny.toml bans licenses sources

# Separate from `deny`, because a new advisory must not fail an unrelated change.
.PHONY: advisories
advisories: $(DENY)/installed ## check dependencies against the RustSec database, which it fetches from GitHub
	@.ci/need cargo
	$(DENY)/bin/cargo-deny --locked check --config .config/deny.toml advisories

$(DENY)/installed:
	@.ci/conda $(@D) cargo-deny==$(notdir $(@D))
	@touch $@
