"""The suites. A suite is a named set of commands and tests, and every test belongs to exactly one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from .core import CORE_TESTS

BROKERS = ("redis", "postgresql", "nats", "kafka", "rabbitmq", "pulsar", "rocketmq", "artemis", "mosquitto", "sqs")
DATABASES = ("postgres", "mariadb")
"""The servers of the connectors' tests. As with the extras, `postgresql` is for the driver."""
NO_SYSTEM = ""

_QUICK = "--suite core --suite quick"
PORTABLE = {
    "store": f"{_QUICK} tests/storage tests/broker",
    "runtime": f"{_QUICK} tests/runtime tests/system/test_desktops.py",
    "app": f"{_QUICK} tests/app tests/tasks",
    "cli": f"{_QUICK} tests/cli tests/test_docs.py tests/testing/servers/test_server.py "
    "tests/server/kafka/test_clients.py",
    "programs": "--suite apps tests/app/run tests/cli/test_demo.py tests/cli/test_run.py",
}
"""The arguments of pytest for what must pass on Windows and macOS. The nightly workflow runs them on the real ones."""

_KIT_IN_CI = (
    "conformance/test_cases.py::test_ours_passes_everything_and_declares_everything[oms]",
    "conformance/test_cases.py::test_others_pass_what_they_declare[redis]",
    "conformance/test_cases.py::test_others_pass_what_they_declare[postgresql]",
    "tasks/test_job_table.py",
    "test_docs.py::test_blocks_run_as_pasted[docs/explanation/standard.md]",
)

# These test code that has no bar for coverage, or that runs in other processes.
_NOT_MEASURED = "benchmark chaos clients records releases rules streaming test_docs.py test_examples.py"
_MEASURE_COVERAGE = "python -m tests.environments 3.14 -n 4 --cov -m 'not soak and not system' " + " ".join(
    f"--ignore tests/{name}" for name in _NOT_MEASURED.split()
)

Tier = Literal["quick", "slow", "soak"]


class Case(NamedTuple):
    """A collected test."""

    id: str
    tier: Tier
    """How costly the test is. A test that needs a system is never quick."""
    system: str
    """The server or program that the test needs, or `NO_SYSTEM`."""
    other_systems: Sequence[str] = ()
    """Those that it needs as well. They are installed for it, but do not decide its suite."""


Selector = Callable[[Case], bool]


def _tests(
    *paths: str,
    tiers: Sequence[Tier] = ("slow", "soak"),
    on: Sequence[str] = (NO_SYSTEM,),
) -> Selector:
    """Select tests by the start of their paths below `tests/`, their tiers and the systems that they need.

    By default, these are the costly tests that need no system, wherever they are.
    """
    prefixes = tuple(f"tests/{path}" for path in paths) or "tests/"
    return lambda case: case.tier in tiers and case.system in on and case.id.startswith(prefixes)


@dataclass(frozen=True)
class Suite:
    """A unit of testing that passes or fails as a whole. Its commands run first, then its tests."""

    name: str
    description: str
    tests: Sequence[Selector] = ()
    commands: Sequence[str] = ()
    """Lines for the shell. `$DAY` is the date as a number, for seeds that no earlier night has tried."""
    needs: Sequence[str] = ()
    """Arguments for `scripts/install.sh`, beside the systems of its tests."""
    workers: int = 4
    """Processes for its tests, or 0 to run them one by one. Soak tests and tests on a system always run so."""
    commands_run_tests: bool = False
    """Whether its commands already run its tests, as `make test` does."""


CI = (
    Suite(
        "check",
        "linters, types, generated code, the repository's rules and the manual's site",
        tests=[_tests("rules/", tiers=["quick"])],
        commands=["make check site"],
        commands_run_tests=True,
    ),
    Suite("wheel", "the wheel in an empty environment", commands=["python -m tests.installed 3.14"]),
    Suite(
        "core",
        "make test: the main tests of every package",
        tests=[_tests(*CORE_TESTS, tiers=["quick"])],
        commands=["make test"],
        commands_run_tests=True,
    ),
    Suite("quick", "the remaining quick tests", tests=[_tests(tiers=["quick"])]),
    Suite(
        "releases",
        "programs and data of earlier releases",
        tests=[_tests("releases/", tiers=["quick", "slow"], on=[NO_SYSTEM, "redis", "postgresql"])],
        workers=3,
    ),
    Suite(
        "kit",
        "the conformance kit on oms serve, Redis and PostgreSQL, their job tables, and the page on the standard",
        tests=[_tests(*_KIT_IN_CI, on=[NO_SYSTEM, "redis", "postgresql"])],
        workers=0,
    ),
    Suite(
        "job-model",
        "three seeds that compare jobs and workflows with a model, on a directory, PostgreSQL and Redis",
        tests=[_tests("tasks/model/", tiers=["slow"], on=[NO_SYSTEM, "redis", "postgresql"])],
        workers=0,
    ),
    Suite(
        "captured",
        "two seeds that compare a captured table with PostgreSQL's",
        tests=[_tests("captured/", tiers=["slow"], on=["postgres"])],
        needs=["postgresql", "redis"],
    ),
    Suite(
        "sqs-moto",
        "the driver for SQS on moto, which needs no Java",
        tests=[_tests("drivers/sqs/", "releases/", "tasks/", "testing/servers/", tiers=["slow"], on=["sqs-moto"])],
    ),
    Suite(
        "languages",
        "generated clients in Java and TypeScript, and the CloudEvents SDKs",
        tests=[_tests("languages/", on=[NO_SYSTEM, "java", "node"])],
        needs=["curl", "redis"],
        workers=0,
    ),
)
"""What `.ci/run` runs for every change."""

NIGHTLY = (
    Suite(
        "kafka-protocol",
        "Kafka's clients and applications on oms serve",
        tests=[_tests("server/kafka/", on=[NO_SYSTEM, "go", "java", "kafka", "kcat", "node", "quix"])],
        needs=["postgres"],
    ),
    Suite(
        "data",
        "pipelines, schemas, SQL, windows and Spark",
        tests=[
            _tests("connectors/", "records/", "schemas/", "streaming/"),
            _tests("streaming/spark/", on=BROKERS),
            _tests(on=["lakes", "spark"]),
        ],
        needs=["spark"],
    ),
    *(Suite(name, f"the driver for {name}, and every feature on it", tests=[_tests(on=[name])]) for name in BROKERS),
    Suite("sns", "the remaining tests on moto, whose SNS gives SQS further groups", tests=[_tests(on=["sqs-moto"])]),
    Suite(
        "captured-seeds",
        "captured tables through transforms, migrations and kills: the other seeds, and what the guides show",
        tests=[_tests("captured/", on=DATABASES)],
        needs=["postgresql", "redis"],
    ),
    Suite(
        "databases",
        "the database connectors; the oldest and newest PostgreSQL, MySQL and MariaDB",
        tests=[_tests(on=DATABASES)],
        commands=["scripts/databases.sh", "scripts/databases.sh --driver"],
        needs=["postgresql"],
    ),
    Suite(
        "store",
        "the store through kills, cut connections, full disks and 20 GB of ageing",
        tests=[_tests("broker/", "durability/", "ledger/", "releases/", "storage/"), _tests(on=["dledger", "linux"])],
        commands=[
            "python -m tests.durability.kill_loop --kills 200",
            "python -m tests.durability.mixed_faces --seconds 60",
            "python -m tests.durability.broker_kills --rounds 100",
            "python -m tests.durability.joining kafka",
            "unshare --map-root-user --net python -m tests.durability.cuts",
            "python -m tests.durability.ageing",
        ],
        needs=["kafka"],
    ),
    Suite(
        "simulation",
        "new seeds for the fault simulations and the property tests",
        tests=[_tests("filters/", "fuzz/", "simulation/")],
        commands=[
            "make simulate SEEDS=200 FIRST=${DAY}000",
            "make simulate SIMULATIONS=year SEEDS=200 FIRST=${DAY}000",
            "python -m tests.filters.agreement --seed $DAY",
            "python -m pytest -n 2 -m 'hypothesis and not soak' --hypothesis-profile fresh",
        ],
    ),
    Suite(
        "chaos",
        "a real cluster under faults loses, doubles and reorders nothing",
        tests=[_tests("chaos/", "cli/test_chaos.py")],
        commands=["python -m measurements.recovery"],
    ),
    Suite(
        "server",
        "oms serve: clusters, HTTP with outside clients, and the deployment files",
        tests=[
            _tests("endpoint/", "server/", "testing/", "test_deploy"),
            _tests(on=["ab", "curl", "h2spec", "java", "kcat", "nginx", "node", "prometheus"]),
        ],
    ),
    Suite(
        "dashboard",
        "the dashboard, built again and used in Chromium",
        tests=[_tests(on=["chromium"])],
        commands=["scripts/dashboard.sh --check"],
        needs=["node", "postgresql", "redis"],
    ),
    Suite(
        "clients",
        "Go and C++: linters, tests, the kit, fuzzers and sanitizers",
        tests=[_tests("clients/", tiers=["quick", "slow", "soak"])],
        commands=[
            "make -C clients/go lint test checked fuzz",
            "make -C clients/cpp lint test checked fuzz nightly",
            "TSAN_OPTIONS=halt_on_error=1:suppressions=clients/cpp/tests/tsan.supp "
            "oms conformance oms --adapter build/clients/cpp/adapter-tsan",
        ],
        needs=["go", "cpp", "clang"],
        workers=0,
    ),
    Suite(
        "benchmarks",
        "oms bench, and a short run of each measurement",
        tests=[_tests("benchmark/", "test_measurements.py")],
        # The builds take minutes, which a test's timeout should not count.
        commands=["make -C clients/go build", "make -C clients/cpp build"],
        needs=[*BROKERS, *DATABASES, "go", "cpp", "ab", "strace"],
    ),
    Suite(
        "environments",
        "other Pythons and dependencies, each extra alone, coverage and the workflows",
        commands=[
            f"python -m tests.environments lowest -n 3 {_QUICK}",
            f"python -m tests.environments newest -n 3 {_QUICK}",
            "python -m tests.environments extras",
            "python -m tests.installed 3.14 3.15 3.14 3.15",  # one for each of the four ways to install
            _MEASURE_COVERAGE,
            "go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12",
        ],
        needs=["go", "java", "proton"],
    ),
    Suite(
        "windows",
        "queues, jobs and the command line with Windows' Python under Wine",
        commands=[
            "scripts/wine.sh -m pytest --collect-only -q",
            *(f"scripts/wine.sh -m pytest -n 2 -rfEs {arguments}" for arguments in PORTABLE.values()),
        ],
        needs=["wine"],
    ),
    Suite(
        "apps",
        "jobs, Django, the client library, the command line and the manual's programs",
        tests=[_tests()],
        needs=["postgresql", "redis"],
    ),
)
"""What the hosted workflow runs every night."""

SUITES = {suite.name: suite for suite in (*CI, *NIGHTLY)}

# `quick` takes only the quick tests that no other suite selects.
_BY_PRECEDENCE = sorted(SUITES.values(), key=lambda suite: suite.name == "quick")


def suite_of(case: Case) -> str | None:
    """Return the name of the first suite that selects a test, or None if none does."""
    for suite in _BY_PRECEDENCE:
        if any(selects(case) for selects in suite.tests):
            return suite.name

    return None
