"""The table of parts. A part is a named set of commands and tests, and every test belongs to exactly one."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

BROKERS = ("redis", "nats", "kafka", "rabbitmq", "pulsar", "rocketmq", "artemis", "mosquitto", "postgresql")
DATABASES = ("postgres", "mariadb")
"""The servers of the connectors' tests. As with the extras, `postgresql` is for the driver."""
_DATABASE_VERSIONS = ("postgres-13", "postgres-18", "mysql-8.0", "mysql-9", "mariadb-11.8")
_TOOLS = ("ab", "curl", "java", "kcat", "linux", "nginx", "node")
_KIT = "conformance/test_cases.py::"
_OWN_KIT = f"{_KIT}test_ours_passes_everything_and_declares_everything"
_FOREIGN_KIT = f"{_KIT}test_others_pass_what_they_declare"
_OUTSIDE = "server/kafka/outside/"
_NOT_MEASURED = ("benchmark", "chaos", "records", "streaming", "test_docs.py", "test_examples.py")
"""Costly tests of code that has no bar for coverage, or that runs in other processes."""
_FAULTS = (
    "leader-kill random-kill leader-suspend random-suspend leader-partition random-partition bridge "
    "partition-majorities-ring random-loss random-delay"
)
PORTABLE = {
    "store": "--part test tests/storage tests/broker",
    "runtime": "--part test tests/runtime tests/system/test_desktops.py",
    "app": "--part test tests/app",
    "cli": "--part test tests/cli tests/test_docs.py tests/testing/servers/test_server.py "
    "tests/server/kafka/test_clients.py",
    "programs": "--part slow tests/app/run tests/cli/test_demo.py tests/cli/test_run.py",
}
"""The arguments of pytest for what must pass on Windows and macOS. The hosted night runs them on the real ones."""


class Case(NamedTuple):
    """A collected test."""

    id: str
    tier: str
    """`quick`, `slow` or `soak`. A test that needs a system is never quick."""
    system: str
    """The server or program that it needs; empty for none."""


def _tests(tier: str, *under: str, on: tuple[str, ...] = ("",)) -> Callable[[Case], bool]:
    """A filter for tests, by tier, by path prefix below `tests/` (`under`) and by required system (`on`)."""
    prefixes = tuple(f"tests/{each}" for each in under or [""])
    return lambda case: case.tier in tier.split() and case.system in on and case.id.startswith(prefixes)


@dataclass(frozen=True)
class Part:
    """A unit of CI that passes or fails as a whole. Its commands run first, then its tests."""

    name: str
    what: str
    tests: Callable[[Case], bool] | None = None
    commands: tuple[str, ...] = ()
    """Lines for the shell. `$DAY` is the date as a number, for seeds that no earlier night has tried."""
    needs: tuple[str, ...] = ()
    """Arguments for `scripts/install.sh`, beside the systems of its tests."""
    workers: int = 3
    """Processes for its tests that need no system. Tests on a system run one by one."""
    tests_by_command: bool = False
    """Whether its commands run its tests, as the targets do that contributors call."""
    minutes: int = 25
    """The time after which it is ended. A test's own timeout cannot end an interpreter that has frozen."""


ALWAYS = (
    Part(
        "check",
        "linters, types, generated code, the repository's rules, the manual's site",
        _tests("quick", "rules/"),
        ("make check site",),
        tests_by_command=True,
    ),
    Part("wheel", "the wheel in an empty environment", commands=("python -m tests.installed 3.11",)),
    Part("test", "the tests for every commit", _tests("quick"), ("make test",), tests_by_command=True),
    Part("releases", "programs and stores of earlier releases", _tests("quick slow", "releases/")),
    Part(
        "kit",
        "the conformance kit on oms serve and Redis",
        _tests("slow", f"{_OWN_KIT}[oms]", f"{_KIT}test_the_example_driver_passes", _FOREIGN_KIT, on=("", "redis")),
        workers=0,
    ),
)
"""What the gate runs for every change."""

ON_CHANGE = (
    Part(
        "workflows",
        "actionlint on the hosted workflows",
        commands=("go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12",),
        needs=("go",),
    ),
    *(Part(name, f"the tests on {name}", _tests("slow", on=(name,))) for name in (*BROKERS, *DATABASES, "spark")),
    Part("tools", "curl, nginx, kcat, Java and Node.js as clients; full disks", _tests("slow", on=_TOOLS)),
    Part(
        "dashboard",
        "the dashboard, built again and used in Chromium",
        _tests("slow", on=("chromium",)),
        ("scripts/dashboard.sh --check",),
        needs=("node",),
    ),
    Part(
        "clients",
        "Go and C++: linters, their tests, the kit",
        _tests("quick slow", "clients/"),
        ("make clients",),
        needs=("go", "cpp"),
        tests_by_command=True,
    ),
    # Django 6 needs Python 3.12. In an older .venv these tests are not collected.
    Part(
        "django",
        "the backend for django.tasks",
        commands=("python -m tests.environments 3.13 tests/django tests/test_docs.py -k django",),
    ),
    Part(
        "slow-data",
        "the costly tests of pipelines, schemas, SQL, windows and oms bench",
        _tests("slow", "benchmark/", "connectors/", "records/", "schemas/", "streaming/"),
        workers=4,
    ),
    Part("slow", "more seeds, processes and clusters; the manual's programs", _tests("slow"), workers=4),
)
"""What the gate adds when `changes.py` calls for it."""

NIGHT_ONLY = (
    Part(
        "lowest",
        "make test with the lowest allowed dependencies",
        commands=("python -m tests.environments lowest -n 3 --part test",),
    ),
    Part(
        "newest",
        "make test with the newest dependencies and Python",
        commands=("python -m tests.environments newest -n 3 --part test",),
    ),
    Part("extras", "each extra alone", commands=("python -m tests.environments extras",), needs=("java",)),
    Part("pythons", "installation on the other Pythons", commands=("python -m tests.installed 3.11 3.12 3.13 3.14",)),
    *(
        Part(
            f"windows-{name}",
            f"Windows' Python under Wine: the tests of the {name}",
            commands=(f"scripts/wine.sh -m pytest -n 2 -rfEs {arguments}",),
            needs=("wine",),
        )
        for name, arguments in PORTABLE.items()
    ),
    Part(
        "windows-collect",
        "Windows' Python under Wine collects all tests",
        commands=("scripts/wine.sh -m pytest --collect-only -q",),
        needs=("wine",),
    ),
    # Measuring is nearly free from Python 3.12 on, and triples the time on 3.11.
    Part(
        "coverage",
        "the bar for covered lines, on Python 3.13",
        commands=(
            "COVERAGE_CORE=sysmon python -m tests.environments 3.13 -n 4 --cov --part test --part slow --part slow-data"
            + "".join(f" --ignore tests/{each}" for each in _NOT_MEASURED),
        ),
        minutes=50,  # the bar is for the tests of `test` and `slow` together, which have 25 each
    ),
    Part(
        "examples",
        "the property tests with fresh examples",
        commands=("python -m pytest -n 2 -m 'hypothesis and not soak' --hypothesis-profile fresh",),
    ),
    Part(
        "simulation",
        "new seeds for each fault simulation; filters beside SQLite",
        commands=("make simulate SEEDS=200 FIRST=${DAY}000", "python -m tests.filters.agreement --seed $DAY"),
    ),
    Part("mistakes", "the simulator finds each planted mistake", _tests("soak", "simulation/"), workers=2),
    Part(
        "durability",
        "loops of kill -9 and cut connections",
        commands=(
            "python -m tests.durability.kill_loop --kills 200",
            "python -m tests.durability.mixed_faces --seconds 60",
            "python -m tests.durability.broker_kills --rounds 100",
            "python -m tests.durability.joining kafka",
            "unshare --map-root-user --net python -m tests.durability.cuts",
        ),
        needs=("kafka", "linux"),
    ),
    Part(
        "ageing",
        "20 GB of jobs beside a table, dead letters, delays, backups and kills",
        commands=("python -m tests.durability.ageing",),
    ),
    Part(
        "year",
        "new seeds for a year of one store",
        commands=("make simulate SIMULATIONS=year SEEDS=200 FIRST=${DAY}000",),
    ),
    Part("faults", "each kind of fault of oms chaos, once", _tests("soak", "cli/test_chaos.py"), workers=0),
    Part(
        "chaos",
        "a real cluster under load recovers from faults within 2 s",
        commands=(
            "oms chaos --rounds 30 --interval 0 --rate 1000 --max-rto 2s",
            "oms chaos --nodes 5 --clients 4 --interval 5s --rounds 20 --max-rto 2s --fault "
            + " --fault ".join(_FAULTS.split()),
        ),
    ),
    Part(
        "kills",
        "apps, pipelines and windows through many kills",
        _tests("soak", "app/", "connectors/worker/", "streaming/windows/test_kills.py"),
        workers=2,
    ),
    Part(
        "benchmarks",
        "a short run of each benchmark",
        _tests("soak", "test_measurements.py"),
        ("make -C clients/go build", "make -C clients/cpp build"),  # minutes, which a test's timeout should not count
        needs=(*BROKERS, *DATABASES, "go", "cpp", "ab", "strace"),
        workers=0,
    ),
    Part(
        "clients-long",
        "Go and C++ on three nodes, installed from git, and as released",
        _tests("soak", "clients/"),
        ("make -C clients/go checked", "make -C clients/cpp checked"),
        needs=("go", "cpp"),
        workers=0,
    ),
    Part(
        "clients-fuzz",
        "Go's and C++'s decoders fuzzed; C++ with ThreadSanitizer",
        commands=(
            "make -C clients/go fuzz",
            "make -C clients/cpp fuzz nightly",
            "TSAN_OPTIONS=halt_on_error=1:suppressions=clients/cpp/tests/tsan.supp "
            "oms conformance oms --adapter build/clients/cpp/adapter-tsan",
        ),
        needs=("go", "cpp", "clang"),
    ),
    Part(
        "kafka-clients",
        "franz-go's and kafka-python's suites on oms serve",
        _tests("soak", _OUTSIDE, on=("", "go")),
        workers=0,
    ),
    Part(
        "kafka-apps",
        "Debezium, Flink, Streams and Quix on oms serve",
        _tests("soak", _OUTSIDE, on=("java", "quix")),
        needs=("postgres",),
    ),
    Part("kafka-protocol", "oms serve beside Kafka", _tests("soak", "server/kafka/", on=("", "kafka")), workers=0),
    Part(
        "server-long",
        "failovers, HTTP's checkers, deployment files, older releases",
        _tests("soak", "server/", "testing/", "releases/", "test_deploy", on=("", "h2spec")),
        workers=0,
    ),
    Part("dledger", "files exchanged with DLedger's own jars", _tests("soak", on=("dledger",))),
    *(
        Part(f"{name}-cluster", f"the kit on a cluster of {name}", _tests("soak", f"{_KIT}test_a_cluster", on=(name,)))
        for name in BROKERS[:6]
    ),
    *(Part(f"{name}-kit", f"the kit on {name}", _tests("soak", _FOREIGN_KIT, on=(name,))) for name in BROKERS[3:]),
    Part("spark-long", "Spark on each broker", _tests("soak", "streaming/spark/", on=("spark", *BROKERS))),
    *(
        Part(f"{name}-faults", f"outages and accounts on {name}", _tests("soak", f"drivers/{name}/", on=(name,)))
        for name in BROKERS[2:6]
    ),
    *(Part(f"{name}-long", f"the other long tests on {name}", _tests("soak", on=(name,))) for name in BROKERS),
    Part("databases-long", "restarts of databases, and the examples", _tests("soak", on=DATABASES), needs=DATABASES),
    *(
        Part(name, f"the database connectors on {name}", commands=(f"scripts/databases.sh {name}",), needs=DATABASES)
        for name in _DATABASE_VERSIONS
    ),
    *(
        Part(
            f"{name}-driver",
            f"the kit and the driver's tests on {name}, also behind PgBouncer",
            commands=(f"scripts/databases.sh --driver {name}",),
            needs=("postgresql",),
        )
        for name in _DATABASE_VERSIONS[:2]
    ),
    Part("schemas-long", "many random schemas, and their evolutions", _tests("soak", "schemas/"), workers=2),
    Part("streaming-long", "many seeds for windows; a query of 5 GB", _tests("soak", "streaming/"), workers=2),
    Part("long", "the other tests with many seeds or large inputs", _tests("soak"), workers=2),
)

PARTS = {part.name: part for part in (*ALWAYS, *ON_CHANGE, *NIGHT_ONLY)}
NIGHT = (*ON_CHANGE, *NIGHT_ONLY)
"""The parts that have a stored result: all that the gate may leave out."""
_BY_PRECEDENCE = sorted(PARTS.values(), key=lambda part: part.name == "test")


def part_of(case: Case) -> str | None:
    """The part that runs a test: the first match in the table. The part `test` is tried last."""
    return next((part.name for part in _BY_PRECEDENCE if part.tests and part.tests(case)), None)
