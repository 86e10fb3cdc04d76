# Every target sets up its environment when needed; nothing but Python 3.14 and make has to be there.
PY := .venv/bin/python
# The Python that creates .venv.
PYTHON ?= $(shell for name in python$$(cat .python-version) python3; do \
	$$name -c "" 2>/dev/null && echo $$name && exit; done; echo python3)
SEED ?=
SEEDS ?= 1000
FIRST ?= 0
SIMULATIONS ?= storage broker books order filters transactions time clock_jumps routing calls durable_calls tables backups sizes interrupts listeners throttles topics jobs cluster
SYSTEMS ?= embedded oms http redis nats postgresql rabbitmq kafka
# The clients' own tests start this `oms serve`.
CLIENT := OMS=$(abspath .venv/bin/oms) $(MAKE) --no-print-directory -C
# Tests start hundreds of processes: without stored bytecode each compiles every module again, a second at a time.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help setup venv check format test suites spark clients dashboard pictures demo simulate conformance nightly bench docs site lock clean

help: ## show this list
	@sed -n 's/^\([a-z%-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 22

setup: venv ## make .venv with the locked dependencies and this package
	@# Again after each commit, which has a version of its own.
	@$(PY) -m pip install --quiet --disable-pip-version-check --no-deps --no-build-isolation --editable .
	@# Under PYTHONDONTWRITEBYTECODE, every process would compile its modules. Some files are not meant to compile.
	@$(PY) -W ignore -m compileall -qq -j 0 -x '/tests?/' .venv/lib openmessaging || true

venv:
	@$(PYTHON) scripts/environment.py

check: venv ## format, lint, types, layers, generated code, rules of the repository
	@echo "check: format";         .venv/bin/ruff format --check .
	@echo "check: lint";           .venv/bin/ruff check .
	@echo "check: types";          .venv/bin/mypy
	@echo "check: layers";         .venv/bin/lint-imports
	@echo "check: generated code"; $(PY) scripts/unasync.py --check && $(PY) scripts/operations.py --check && $(PY) scripts/reference.py --check
	@$(PY) clients/generate/go.py --check && $(PY) clients/generate/cpp.py --check && $(PY) scripts/public_names.py --check
	@echo "check: repository rules"; $(PY) -m pytest tests/rules

format: venv ## format the code, apply the lint rules that have a fix, and write what is generated
	.venv/bin/ruff check --fix .
	.venv/bin/ruff format .
	$(PY) scripts/unasync.py
	$(PY) scripts/operations.py
	$(PY) clients/generate/go.py
	$(PY) clients/generate/cpp.py
	$(PY) scripts/reference.py
	$(PY) scripts/public_names.py

test: ## the main tests of every package: about five minutes on two cores, with the set-up
	$(PYTHON) scripts/run_tests.py

suites: venv ## list the suites of CI and of the night
	@$(PY) -m scripts.ci

suite-%: venv ## one suite, as in suite-quick or suite-redis; it installs what it needs
	@$(PY) -m scripts.ci $*

nightly: venv ## every suite that CI leaves out: half a day on two cores
	@$(PY) -m scripts.ci nightly

spark: build/spark/.stamp ## install PySpark (450 MB) into build/spark, where the tests of Spark find it; they also need Java 17

build/spark/.stamp build/lakes/.stamp: build/%/.stamp: requirements/%.lock | venv
	rm -rf build/$*
	$(PY) -m pip install --quiet --disable-pip-version-check --no-deps --target build/$* --requirement $<
	@touch $@

clients: venv ## the clients in Go and C++: linters, their tests, the kit, and all three languages together; `scripts/install.sh go cpp` installs their tools
	$(CLIENT) clients/go lint test checked
	$(CLIENT) clients/cpp lint test checked
	$(PY) -m pytest tests/clients

dashboard: ## build the page at /ui/ (dashboard/) into the package; needs Node.js 26 or newer with npm
	@scripts/dashboard.sh

pictures: venv dashboard ## the pictures of the dashboard in the documentation, taken by its tests
	$(PY) -m pytest tests/dashboard -k "pictures or (test_operating and serve)"
	for name in failing capacity; do cp build/dashboard/$$name-serve.png docs/images/dashboard-$$name.png; done
	for name in overview queue phone jobs; do cp build/dashboard/docs-$$name.png docs/images/dashboard-$$name.png; done

demo: ## the main job: 20,000 real flights through a queue, the process killed halfway, nothing lost
	@$(PYTHON) scripts/environment.py --demo
	@echo "demo: oms demo"
	@build/demo/bin/oms demo

simulate: venv ## seeded fault simulations: SEEDS=1000 from FIRST=0, or SEED=n to replay one; SIMULATIONS="storage sizes" for some
	@for name in $(SIMULATIONS); do printf '%s: ' $$name; \
		$(PY) -m tests.simulation.$$name $(if $(SEED),--seed $(SEED),--first $(FIRST) --seeds $(SEEDS)) || exit; done

conformance: venv ## the kit against each system, its real server started for it; writes docs/reference/conformance.md: SYSTEMS="embedded redis"
	$(PY) scripts/conformance.py $(SYSTEMS)

bench: setup ## over an hour of measurements, which write measurements/results.md; SECTIONS="systems tasks" for some
	$(PY) -m measurements $(SECTIONS)

docs: venv ## run every code block of README.md and docs/, and every example
	$(PY) -m pytest -n 2 tests/test_docs.py tests/test_examples.py

site: venv ## the documentation as a site: build/site/index.html
	@$(PY) -m pip install --quiet --disable-pip-version-check --requirement requirements/site.lock
	$(PY) scripts/build_site.py

lock: venv ## newest versions within the bounds of pyproject.toml into the lock files
	scripts/lock.sh

clean: ## remove everything that was built
	rm -rf dashboard/node_modules
	rm -rf .venv build dist .coverage* .mypy_cache .pytest_cache .ruff_cache .hypothesis mutants *.egg-info
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
