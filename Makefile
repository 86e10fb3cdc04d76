# Every target sets up its environment when needed; nothing but Python 3.11 and make has to be there.
PY := .venv/bin/python
STAMP := .venv/.stamp
SEED ?=
SEEDS ?= 1000
FIRST ?= 0
SIMULATIONS ?= storage broker order filters transactions time clock_jumps routing calls durable_calls tables backups sizes interrupts listeners throttles topics cluster
SYSTEMS ?= embedded oms http redis nats postgresql rabbitmq kafka
# More workers than two cores: many tests wait for a server or a timer.
WORKERS ?= 4
# The clients' own tests start this `oms serve`.
CLIENT := OMS=$(abspath .venv/bin/oms) scripts/with_go.sh $(MAKE) --no-print-directory -C
# Tests start hundreds of processes: without stored bytecode each compiles every module again, a second at a time.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help setup check format test test-slow spark clients dashboard pictures demo simulate conformance nightly nightly-next nightly-status bench docs site lock clean

help: ## show this list
	@sed -n 's/^\([a-z%-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 22

setup: $(STAMP) ## make .venv with the locked dependencies and this package
	@# Again after each commit, which has a version of its own.
	@$(PY) -m pip install --quiet --disable-pip-version-check --no-deps --no-build-isolation --editable .

$(STAMP): requirements/dev.lock pyproject.toml scripts/setup.sh
	@scripts/setup.sh
	@touch $@

check: $(STAMP) ## format, lint, types, layers, generated code, rules of the repository
	@echo "check: format";         .venv/bin/ruff format --check .
	@echo "check: lint";           .venv/bin/ruff check .
	@echo "check: types";          .venv/bin/mypy
	@echo "check: layers";         .venv/bin/lint-imports
	@echo "check: generated code"; $(PY) scripts/unasync.py --check && $(PY) scripts/operations.py --check && $(PY) scripts/reference.py --check
	@$(PY) clients/generate/go.py --check && $(PY) clients/generate/cpp.py --check && $(PY) scripts/public_names.py --check
	@echo "check: repository rules"; $(PY) -m pytest tests/rules

format: $(STAMP) ## format the code, apply the lint rules that have a fix, and write what is generated
	.venv/bin/ruff check --fix .
	.venv/bin/ruff format .
	$(PY) scripts/unasync.py
	$(PY) scripts/operations.py
	$(PY) clients/generate/go.py
	$(PY) clients/generate/cpp.py
	$(PY) scripts/reference.py
	$(PY) scripts/public_names.py

test: $(STAMP) ## the tests for every commit: they need nothing but .venv, and six to eight minutes on two fast cores
	$(PY) -m pytest -n $(WORKERS) --part test

test-slow: $(STAMP) ## the costly tests: earlier releases, more seeds, the programs in the docs
	$(PY) -m pytest -n $(WORKERS) --part releases --part slow --part slow-data

spark: build/spark/.stamp ## install PySpark (450 MB) into build/spark, where the tests of Spark find it; they also need Java 17

build/spark/.stamp: requirements/spark.lock | $(STAMP)
	rm -rf build/spark
	$(PY) -m pip install --quiet --disable-pip-version-check --no-deps --target build/spark --requirement $<
	@touch $@

clients: $(STAMP) ## the clients in Go and C++: linters, their tests, the kit, and all three languages together; `scripts/install.sh go cpp` installs their tools
	$(CLIENT) clients/go lint test checked
	$(CLIENT) clients/cpp lint test checked
	scripts/with_go.sh $(PY) -m pytest tests/clients

dashboard: ## build the page at /ui/ (dashboard/) into the package; needs Node.js 18 or newer with npm
	@scripts/dashboard.sh

pictures: $(STAMP) dashboard ## the pictures of the dashboard in the documentation, taken by its tests
	$(PY) -m pytest tests/dashboard -k pictures
	for name in overview queue phone jobs; do cp build/dashboard/docs-$$name.png docs/images/dashboard-$$name.png; done

demo: build/demo/.stamp ## the main job: 20,000 real flights through a queue, the process killed halfway, nothing lost
	@echo "demo: oms demo"
	@build/demo/bin/oms demo

build/demo/.stamp: requirements/dev.lock pyproject.toml scripts/setup.sh
	@scripts/setup.sh demo
	@touch $@

simulate: $(STAMP) ## seeded fault simulations: SEEDS=1000 from FIRST=0, or SEED=n to replay one; SIMULATIONS="storage sizes" for some
	@for name in $(SIMULATIONS); do printf '%s: ' $$name; \
		$(PY) -m tests.simulation.$$name $(if $(SEED),--seed $(SEED),--first $(FIRST) --seeds $(SEEDS)) || exit; done

conformance: $(STAMP) ## the kit against each system, its real server started for it; writes docs/reference/conformance.md: SYSTEMS="embedded redis"
	$(PY) scripts/conformance.py $(SYSTEMS)

nightly: $(STAMP) ## every nightly part, the oldest result first: hours
	@$(PY) -m scripts.ci night all

nightly-next: $(STAMP) ## the part with the oldest result
	@$(PY) -m scripts.ci night next

nightly-status: $(STAMP) ## the parts, and the newest result of each
	@$(PY) -m scripts.ci status

nightly-%: $(STAMP) ## one part, as in nightly-kafka; it installs what it needs
	@$(PY) -m scripts.ci night $*

bench: setup ## 45 minutes of measurements, which write measurements/results.md; SECTIONS="systems tasks" for some
	$(PY) -m measurements $(SECTIONS)

docs: $(STAMP) ## run every code block of README.md and docs/, and every example
	$(PY) -m pytest -n 2 tests/test_docs.py tests/test_examples.py

site: $(STAMP) ## the documentation as a site: build/site/index.html
	@$(PY) -m pip install --quiet --disable-pip-version-check --requirement requirements/site.lock
	$(PY) scripts/build_site.py

lock: ## newest versions within the bounds of pyproject.toml into the lock files
	scripts/lock.sh

clean: ## remove everything that was built
	rm -rf dashboard/node_modules
	rm -rf .venv build dist .coverage* .mypy_cache .pytest_cache .ruff_cache .hypothesis mutants *.egg-info
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
