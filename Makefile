# Everything runs in .venv, which `make venv` keeps up to date with pyproject.toml.
# `make check` is read-only; `make fix` is the only target that writes to the sources.

PYTHON ?= python3
RUN := .venv/bin/python
# The environment has two sizes, each with a stamp: raftlog with its dependencies, and those plus the development tools.
RUNTIME_STAMP := .venv/.stamp-runtime
STAMP := .venv/.stamp
CODE := $(wildcard raftlog statemachines jepsen_like tests bench examples hatch_build.py)

# Nodes and commands are processes of their own: without bytecode each of them compiles the package first.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help venv run test test-spaced test-slow test-sample test-rest test-times test-lowest sim rehearse soak accept check fix bench docs site clean

help: ## list these targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "make %-13s %s\n", $$1, $$2}' $(firstword $(MAKEFILE_LIST))

# An environment does not survive being moved: a stamp's second line names the place it was made for.
ifneq ($(shell sed -n 2p $(STAMP) 2>/dev/null),$(shell pwd -P))
.PHONY: $(STAMP)
endif
ifneq ($(shell sed -n 2p $(RUNTIME_STAMP) 2>/dev/null),$(shell pwd -P))
.PHONY: $(RUNTIME_STAMP)
endif

venv: $(STAMP) ## set up .venv with the development tools (PYTHON=python3.15 names the interpreter)

$(STAMP) $(RUNTIME_STAMP): pyproject.toml raftlog/util/version.py tests/tooling/environment.py
	@command -v $(PYTHON) >/dev/null || { \
	  echo "There is no '$(PYTHON)' here: install Python 3.15 or newer, or name yours with PYTHON=..." >&2; exit 1; }
	@$(PYTHON) tests/tooling/environment.py $(if $(filter $(RUNTIME_STAMP),$@),--runtime)

# In `make -j run test` the demo waits for the tools too, or pip would replace packages under its nodes.
DEMO_STAMP := $(if $(filter-out run help clean,$(MAKECMDGOALS)),$(STAMP),$(RUNTIME_STAMP))

run: $(DEMO_STAMP) ## three nodes, real input, a killed leader, nothing lost (ARGS=--keep leaves them up)
	@$(RUN) -m raftlog demo $(ARGS)

# macOS has no nproc.
PROCESSORS := $(shell nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
PYTEST := $(RUN) -m pytest -p tests.tooling.suites --maxprocesses 8 --dist worksteal

test: $(STAMP) ## the quick tests (ARGS="tests/raftlog/core -k vote" runs what it names, slow ones too)
	@$(PYTEST) -n $(PROCESSORS) $(or $(ARGS),--suite quick)

# A copy with its own environment, because tests and tools resolve a symlink to the checkout.
SPACED := build/with space

test-spaced: $(STAMP) ## `make test` in a copy of the checkout whose path has a space
	@rm -rf "$(SPACED)" && mkdir -p "$(SPACED)"
	@tar -cf - $(addprefix --exclude=,./build ./.venv ./.git ./.hypothesis './.*_cache' __pycache__) . | tar -xf - -C "$(SPACED)"
	@[ ! -e .git ] || ln -s ../../.git "$(SPACED)/.git"
	@$(MAKE) -C "$(SPACED)" test PYTHON=../../$(RUN)

# More workers than processors: tests of real nodes wait for elections now and then.
SLOW := $(PYTEST) -p tests.tooling.samples -n $$(($(PROCESSORS) + 2)) --suite slow

test-slow: $(STAMP) ## the tests that `make test` leaves out because they take long
	@$(SLOW) --file-times=/dev/null $(ARGS)

test-sample: $(STAMP) ## a fixed part of those, in a third of the time
	@$(SLOW) --only sample --file-times="$(or $(FILE_TIMES),/dev/null)"

test-rest: $(STAMP) ## their other part (DEADLINE, a Unix time, skips those that have not begun by then)
	@$(SLOW) --only rest $(if $(DEADLINE),--deadline $(DEADLINE))

test-times: $(STAMP) ## measure the tests, and choose those that `make test` runs
	@$(PYTEST) -n $(PROCESSORS) --suite measure

test-lowest: $(STAMP) ## the demonstration and some tests with the oldest dependencies that pyproject.toml allows
	@$(RUN) tests/tooling/lowest.py $(PYTHON)

sim: $(STAMP) ## fixed seeds of faults on bare cores, and of combined features on whole nodes (ARGS="--tier node --workers 2")
	@$(if $(ARGS),,$(RUN) -m jepsen_like sim)
	@$(RUN) -m jepsen_like sim --first-seed 1000000000 $(or $(ARGS),--tier node --seeds 10 --no-gates)

rehearse: $(STAMP) ## one minute of the deployment guide's cluster under untidy traffic, which needs nginx, and a few releases of an application
	@$(RUN) -m pytest -m accept tests/jepsen_like/cli/test_rehearse.py tests/jepsen_like/cli/test_releases.py

soak: $(STAMP) ## the simulator on both tiers until told to stop (ARGS="--workers 2"); REHEARSE=8h runs the production rehearsal instead
	@$(RUN) -m jepsen_like $(if $(REHEARSE),rehearse --duration $(REHEARSE),soak) $(ARGS)

accept: $(STAMP) ## the judged points and the campaigns in full length (PART=2/8 runs the second of eight parts)
	@$(RUN) -m pytest -m accept -o faulthandler_timeout=3600 -p tests.tooling.parts $(if $(PART),--part $(PART)) $(ARGS)

check: $(STAMP) ## the gate: format, lint, types of the source, import contracts, generated code, traps
	@$(RUN) tests/tooling/check.py $(CODE)

fix: $(STAMP) ## write what check asks for: generated code, lint fixes, format
	@$(RUN) tests/tooling/protoc.py --write
	@$(RUN) -m ruff check --quiet --fix-only $(CODE)
	@$(RUN) -m ruff format $(CODE)

bench: $(STAMP) ## time every feature through every interface (ARGS="tables --against ../before")
	@$(RUN) -m bench $(ARGS)

docs: $(STAMP) ## the manual as a site with search, at http://127.0.0.1:8400 (ARGS="--port 9000")
	@$(RUN) tests/tooling/docs_site.py $(ARGS)

site: $(STAMP) ## only build that site, into build/docs/site; a broken link or anchor fails
	@$(RUN) tests/tooling/docs_site.py --build-only

clean: ## remove the environment and every cache
	rm -rf .venv .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis build dist
	find $(CODE) -name __pycache__ -type d -prune -exec rm -rf {} +
