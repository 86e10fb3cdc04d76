# Every target sets up .venv by itself when needed; nothing but Python 3.11 and make has to be there.
PY := .venv/bin/python
STAMP := .venv/.stamp
SEED ?=
SEEDS ?= 1000
SIMULATIONS ?= storage broker order filters transactions time clock_jumps routing calls durable_calls tables backups sizes interrupts listeners throttles topics cluster
FAULTS ?= leader-kill random-kill leader-suspend random-suspend leader-partition random-partition bridge partition-majorities-ring random-loss random-delay
SYSTEMS ?= embedded oms http redis nats rabbitmq kafka
NIGHTLY := nightly-tests nightly-pythons nightly-coverage nightly-conformance nightly-clients nightly-clusters nightly-databases nightly-durability nightly-simulation nightly-chaos
# Tests of the repository, not of the product: `make check` runs them.
RULES := tests/test_tidy.py tests/test_docs_names.py
# More workers than two cores: many tests wait for a server or a timer.
WORKERS ?= 4
PYTEST := $(PY) -m pytest -n $(WORKERS) $(addprefix --ignore=,$(RULES) tests/clients)
# The clients' own tests start this `oms serve`.
CLIENT := OMS=$(abspath .venv/bin/oms) scripts/with_go.sh $(MAKE) --no-print-directory -C
FUZZ_SECONDS ?= 300
# Tests start hundreds of processes: without stored bytecode each compiles every module again, a second at a time.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help setup check format test test-slow test-systems spark clients dashboard pictures demo simulate conformance nightly $(NIGHTLY) bench docs site lock clean

help: ## show this list
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 22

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
	@$(PY) clients/generate/go.py --check && $(PY) clients/generate/cpp.py --check
	@echo "check: repository rules"; $(PY) -m pytest $(RULES)

format: $(STAMP) ## format the code, apply the lint rules that have a fix, and write what is generated
	.venv/bin/ruff check --fix .
	.venv/bin/ruff format .
	$(PY) scripts/unasync.py
	$(PY) scripts/operations.py
	$(PY) clients/generate/go.py
	$(PY) clients/generate/cpp.py
	$(PY) scripts/reference.py

test: $(STAMP) ## the tests for every commit: they need nothing but .venv, and five minutes on two cores
	$(PYTEST) -m "not slow and not system and not soak"

test-slow: $(STAMP) ## the costly tests: earlier releases, more seeds, the programs in the docs
	$(PYTEST) -m "slow and not system and not soak"

test-systems: $(STAMP) ## the tests on real brokers, databases and a browser, as far as they are installed; SYSTEM=kafka for one
	$(PYTEST) -m "system and not soak" $(addprefix --system=,$(SYSTEM))

spark: build/spark/.stamp ## install PySpark (450 MB) into build/spark, where the tests of Spark find it; they also need Java 17

build/spark/.stamp: requirements/spark.lock | $(STAMP)
	rm -rf build/spark
	$(PY) -m pip install --quiet --disable-pip-version-check --no-deps --target build/spark --requirement $<
	@touch $@

clients: $(STAMP) ## the clients in Go and C++: linters, their tests, the kit, and all three languages together; .ci/run names the packages
	$(CLIENT) clients/go lint test checked
	$(CLIENT) clients/cpp lint test checked
	scripts/with_go.sh $(PY) -m pytest tests/clients

dashboard: ## build the page at /ui/ (dashboard/) into the package; needs Node.js 18 or newer with npm
	@scripts/dashboard.sh

pictures: $(STAMP) dashboard ## the pictures of the dashboard in the documentation, taken by its tests
	$(PY) -m pytest tests/dashboard -k pictures
	for name in overview queue phone; do cp build/dashboard/docs-$$name.png docs/images/dashboard-$$name.png; done

demo: $(STAMP) ## the main job: 20,000 real flights through a queue, the process killed halfway, nothing lost
	@echo "demo: oms demo"
	@.venv/bin/oms demo

simulate: $(STAMP) ## seeded fault simulations: SEEDS=1000, or SEED=n to replay one; SIMULATIONS="storage sizes" for some
	@for name in $(SIMULATIONS); do printf '%s: ' $$name; \
		$(PY) -m tests.simulation.$$name $(if $(SEED),--seed $(SEED),--seeds $(SEEDS)) || exit; done

conformance: $(STAMP) ## the kit against each system, its real server started for it; writes docs/reference/conformance.md: SYSTEMS="embedded redis"
	$(PY) scripts/conformance.py $(SYSTEMS)

nightly: ## what takes hours: all of the parts below, also after one has failed
	@$(MAKE) --keep-going $(NIGHTLY)

nightly-tests: $(STAMP) spark ## the long tests, and the property tests with fresh examples
	$(PY) -m pytest -m soak --ignore=tests/clients
	$(PYTEST) -m "hypothesis and not soak" --hypothesis-profile fresh

nightly-pythons: $(STAMP) ## the wheel in a fresh environment of every supported Python
	$(PY) -m tests.installed 3.11 3.12 3.13 3.14

# Measuring is nearly free from Python 3.12 on, and triples the time on 3.11.
nightly-coverage: $(STAMP) ## the tests of CI again, which must cover 95 % of the lines
	$(if $(shell $(PY) -c 'import sys; sys.monitoring; print(1)' 2>/dev/null),COVERAGE_CORE=sysmon) $(PYTEST) --cov --cov-report=term:skip-covered

nightly-conformance: $(STAMP) ## the kit against every system there is a driver for
	$(PY) scripts/conformance.py $(SYSTEMS) memory mosquitto artemis pulsar rocketmq

nightly-clients: $(STAMP) ## the kit on three nodes through both clients; C++ installed from git; each decoder fuzzed for FUZZ_SECONDS; C++ with ThreadSanitizer; needs clang and libclang-rt-14-dev
	$(CLIENT) clients/go checked fuzz FUZZ_SECONDS=$(FUZZ_SECONDS)
	$(CLIENT) clients/cpp checked fuzz nightly FUZZ_SECONDS=$(FUZZ_SECONDS)
	$(PY) -m pytest tests/clients -m soak
	TSAN_OPTIONS=halt_on_error=1:suppressions=clients/cpp/tests/tsan.supp .venv/bin/oms conformance oms --adapter build/clients/cpp/adapter-tsan

nightly-clusters: $(STAMP) ## the kit on a cluster of each system, also with the least rights; needs micromamba
	$(PY) scripts/conformance.py clusters

nightly-databases: $(STAMP) ## the database connectors on the oldest and newest servers; needs micromamba and Debian's apt-get
	scripts/databases.sh

nightly-durability: $(STAMP) ## loops of kill -9 and cut connections
	$(PY) -m tests.durability.kill_loop --kills 200
	$(PY) -m tests.durability.mixed_faces --seconds 60
	$(PY) -m tests.durability.broker_kills --rounds 100
	$(PY) -m tests.durability.joining kafka
	unshare --map-root-user --net $(PY) -m tests.durability.cuts

nightly-simulation: simulate ## 1,000 seeds of each simulation, 10,000 simulated clusters, and filters beside SQLite
	$(PY) -m tests.simulation.cluster --seeds 10000
	$(PY) -m tests.filters.agreement

nightly-chaos: $(STAMP) ## a real cluster for 40 minutes under each of FAULTS
	.venv/bin/oms chaos --rounds 100 --interval 0 --rate 1000 --max-rto 2s
	for fault in $(FAULTS); do \
		.venv/bin/oms chaos --nodes 5 --clients 4 --interval 100s --rounds 12 --max-rto 2s --fault $$fault || exit; done

bench: setup ## half an hour of measurements, which write benchmarks/results.md; SECTIONS="kafka rpc" for some
	$(PY) -m benchmarks $(SECTIONS)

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
