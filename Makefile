# `make` alone lists the targets. Another Python: `make test PYTHON=python3.15`.

PYTHON ?= python3
VENV ?= .venv
BENCH_VENV ?= .venv-bench
# flexiq, one of the queues that `make bench` compares with, has no build for Python 3.15.
FLEXIQ_PYTHON ?= python3.14
AUDIT_VENV ?= .venv-audit
DIST ?= dist
SECONDS ?= 60
# Each worker collects all tests, which pays for more than four only with the slow ones. Many of those wait for processes.
WORKERS ?= $(shell $(PYTHON) -c "import os; print($(if $(filter test,$@),min,max)(4, os.cpu_count() or 1))")
BIN := $(VENV)/bin
# With the flags, because a free-threaded build (3.15t) needs an environment of its own.
TELL_VERSION := -c "import sys; print('%d.%d' % sys.version_info[:2] + getattr(sys, 'abiflags', ''))"
VERSION := $(shell $(PYTHON) $(TELL_VERSION) 2>/dev/null || echo missing)
# tests/conftest.py orders the files.
PARALLEL = --numprocesses $(WORKERS) --dist loadfile --no-loadscope-reorder
PYTEST = $(BIN)/python -m pytest $(PARALLEL)
INSTALL := -m pip install --quiet --disable-pip-version-check
# As a plain path: PyInstaller and type checkers do not follow the import hook that is the default.
EDITABLE := --config-settings editable_mode=compat --editable

# Installed again only when pyproject.toml has changed or another Python is asked for.
RUN_READY := $(VENV)/.ready-to-run-$(VERSION)
TEST_READY := $(VENV)/.ready-to-test-$(VERSION)
DEV_READY := $(VENV)/.ready-to-develop-$(VERSION)
DOCS_READY := $(VENV)/.ready-to-document-$(VERSION)
BENCH_READY := $(BENCH_VENV)/.ready-to-bench-$(VERSION)
FLEXIQ_READY := $(BENCH_VENV)/flexiq/.ready-to-bench
AUDIT_READY := $(AUDIT_VENV)/.ready-to-audit-$(VERSION)

# The tests start hundreds of processes, and each would compile the library again.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help run test test-all coverage test-windows system-packages lint types types-linux types-win32 types-darwin check api docs build torture soak bench audit clean

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-16s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# Of your own files: `make run FOLDER=~/code`.
run: $(RUN_READY) ## Count the lines of Python's library: kill the program, resume it, and run it again
	@$(BIN)/python docs/examples/kill_and_resume.py $(if $(FOLDER),"$(patsubst ~/%,$(HOME)/%,$(FOLDER))")

# Some of them, with their medium and slow ones: `make test TESTS=tests/core/engine`. One after the other: `make test WORKERS=0`.
test: $(TEST_READY) ## Test queue, storages, contract and command; needs only Python
	$(PYTEST) --without-integration $(or $(TESTS),--quick)
	@echo "make test-all adds the longer tests (processes, kills, load) and those with a browser, Qt, Dask and web frameworks."

test-all: $(DEV_READY) $(if $(TESTS),,system-packages) ## Run all tests; installs or names the system packages
	$(PYTEST) $(TESTS)

# Not a part of `check`: the tests take several times as long. Some of them: `make coverage TESTS=tests/core/rules`.
# The report is made also if a test fails, as one that depends on speed may under measurement.
coverage: $(DEV_READY) $(if $(TESTS),,system-packages) ## Measure branch coverage of all tests; pages in build/coverage/html
	rm -rf build/coverage
	$(BIN)/coverage run -m pytest $(PARALLEL) $(TESTS); status=$$?; \
		$(BIN)/coverage combine --quiet && $(BIN)/coverage html --quiet && $(BIN)/coverage report && exit $$status

test-windows: ## Run the demo and most tests with a Windows Python under Wine
	@PYTHON="$(PYTHON)" .ci/windows $(TESTS)

system-packages: $(VENV)/.made-by-$(VERSION) ## Install the system packages that test-all needs, or name them
	@.ci/system-packages $(BIN)/python

lint: $(DEV_READY) ## Check style, format and the layers of imports
	$(BIN)/lint-imports
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .

types: types-linux types-win32 types-darwin ## Check types for Linux, Windows and macOS

# This fills the default cache, which the tests that run mypy use too.
types-linux: $(DEV_READY)
	$(BIN)/mypy --platform linux

types-win32 types-darwin: types-%: $(DEV_READY)
	$(BIN)/mypy --platform $* --cache-dir .mypy_cache/$*

check: lint types docs test-all ## Everything that must pass before a commit

api: $(DOCS_READY) ## Write the API pages in docs/reference from the docstrings
	$(BIN)/python -m tests.docs.api_pages

docs: $(DOCS_READY) ## Build the documentation site; a warning, a broken link or an outdated API page fails
	$(BIN)/python -m tests.docs.api_pages --check
	$(BIN)/python -m tests.docs.build_site
	@echo "Read it at http://127.0.0.1:8000 after: $(PYTHON) -m http.server --bind 127.0.0.1 --directory build/site"

build: $(DEV_READY) ## Build the wheel and the source archive
	$(BIN)/python -m build --outdir $(DIST)

# Some of it: `make torture ONLY="writes model"`, of writes, recoveries, random, tree, relay, script, command, model, calls, cache, trees, simulate, multi-process, postgres, pool, programs, rotation and worker.
# The same draws again: `make torture SEED=1234`.
# Only the stages calls, trees and postgres need psycopg and a server. The stage programs needs ffmpeg.
torture: $(if $(filter calls trees postgres programs,$(or $(ONLY),postgres)),$(DEV_READY) system-packages,$(TEST_READY)) ## Kill processes at every write and look for what was lost (over an hour)
	$(BIN)/python -m tests.stress.torture $(ONLY) $(if $(SEED),--seed $(SEED))

# For ten minutes, and into build/soak.md: `make soak SECONDS=600 WRITE=1`.
soak: $(TEST_READY) ## Run everything at once for a minute and look for growth
	@$(BIN)/python -m tests.stress.soak --seconds $(SECONDS) $(if $(WRITE),--write) $(if $(FOLDER),--folder "$(FOLDER)")

# Some of it: `make bench ONLY="everyday latency"`. A trial of a few minutes: `make bench QUICK=1`.
# On another disk: `make bench FOLDER=/mnt/disk`. All of it into the pages Speed and Benchmarks: `make bench WRITE=1`.
bench: $(BENCH_READY) $(if $(filter flexiq short_commands,$(or $(ONLY),flexiq)),$(FLEXIQ_READY)) ## Measure speed and scale beside other queues
	@$(BENCH_VENV)/bin/python -m tests.stress.benchmarks $(ONLY) $(if $(QUICK),--quick) $(if $(WRITE),--write) \
		$(if $(FOLDER),--folder "$(FOLDER)")

# Needs PyPI itself: a mirror of its packages has no advisories, and then this fails rather than find nothing.
audit: $(AUDIT_READY) ## Look for known vulnerabilities in the run-time dependencies
	$(AUDIT_VENV)/bin/pip-audit --strict --progress-spinner off .

clean: ## Remove what was built, installed and cached here
	rm -rf $(VENV) $(BENCH_VENV) $(AUDIT_VENV) .venv-windows $(DIST) build run-demo *.egg-info .cache .import_linter_cache .mypy_cache .ruff_cache .pytest_cache .hypothesis

$(VENV)/.made-by-$(VERSION) $(BENCH_VENV)/.made-by-$(VERSION) $(AUDIT_VENV)/.made-by-$(VERSION):
	@$(PYTHON) -c "import sys; sys.exit(sys.version_info < (3, 15))" || { \
		echo "durable_queue needs Python 3.15 or newer; '$(PYTHON)' is: $(VERSION)."; \
		echo "Name another one, for example: make $(MAKECMDGOALS) PYTHON=python3.15"; exit 1; }
	@test "$$($(@D)/bin/python $(TELL_VERSION) 2>&1)" = "$(VERSION)" \
		|| $(PYTHON) -m venv --clear $(@D)
	@touch $@

$(RUN_READY): pyproject.toml $(VENV)/.made-by-$(VERSION)
	$(BIN)/python $(INSTALL) $(EDITABLE) .
	@touch $@

$(TEST_READY): pyproject.toml $(VENV)/.made-by-$(VERSION)
	$(BIN)/python $(INSTALL) $(EDITABLE) ".[test]"
	@touch $(RUN_READY) $@

$(DEV_READY): pyproject.toml $(VENV)/.made-by-$(VERSION)
	$(BIN)/python $(INSTALL) $(EDITABLE) ".[dev]"
	@touch $(RUN_READY) $(TEST_READY) $@

$(DOCS_READY): pyproject.toml $(VENV)/.made-by-$(VERSION)
	$(BIN)/python $(INSTALL) $(EDITABLE) ".[docs]"
	@touch $(RUN_READY) $@

$(BENCH_READY): pyproject.toml tests/stress/benchmarks/requirements.txt $(BENCH_VENV)/.made-by-$(VERSION)
	$(BENCH_VENV)/bin/python $(INSTALL) $(EDITABLE) ".[dask,encryption,load,postgres,web]" --requirement tests/stress/benchmarks/requirements.txt
	@touch $@

$(FLEXIQ_READY): tests/stress/benchmarks/requirements-flexiq.txt $(BENCH_VENV)/.made-by-$(VERSION)
	@test "$$($(FLEXIQ_PYTHON) $(TELL_VERSION) 2>&1)" = 3.14 || { \
		echo "The benchmarks flexiq and short_commands need Python 3.14, and '$(FLEXIQ_PYTHON)' is not that."; \
		echo "Name one with FLEXIQ_PYTHON=, or choose other benchmarks with ONLY=."; exit 1; }
	$(FLEXIQ_PYTHON) -m venv --clear $(@D)
	$(@D)/bin/python $(INSTALL) --requirement $<
	@touch $@

$(AUDIT_READY): $(AUDIT_VENV)/.made-by-$(VERSION)
	$(AUDIT_VENV)/bin/python $(INSTALL) pip-audit
	@touch $@
