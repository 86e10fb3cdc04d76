"""A pytest plugin with session fixtures for real messaging systems, such as `redis_server`.

Load it with `pytest -p openmessaging.testing.servers.plugin`, or name it in `pytest_plugins`. A system starts on first
use and stops with the session. `--oms-server NAME=URL` uses a running one. If a system is unavailable, its tests are
skipped, or fail when the environment variable CI is set. The summary lists the missing systems. The report of a failed
test shows the free disk space and the last log lines of the servers among its fixtures.

`oms_kafka` needs no other system: it is an `oms serve` for Kafka's clients.
"""

from __future__ import annotations

import os
from collections.abc import Generator, Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest

from openmessaging.model.access_point import DEFAULT_PORTS
from openmessaging.testing.servers import SETUPS, Missing, OmsServer, Server
from openmessaging.testing.servers.server import listens

MISSING = "real server missing: "


class Existing(Server):
    """An externally managed server, which is never started or stopped here."""

    def __init__(self, system: type[Server], url: str) -> None:
        self.name = system.name  # type: ignore[misc] # of one of several classes
        super().__init__()
        self._url = url
        self.host, self.port = address_of(url)

    @property
    def url(self) -> str:
        """The URL as given."""
        return self._url

    def launch(self) -> None:
        """Do nothing: it is already running."""

    def answers(self) -> bool:
        """Whether it can be reached."""
        return listens(self.port, self.host)

    def stop(self) -> None:
        """Leave it running."""

    def kill(self) -> None:
        """Skip the test."""
        pytest.skip(f"{self.name} is not ours to kill")

    def pause(self) -> None:
        """Skip the test."""
        pytest.skip(f"{self.name} is not ours to hold")


def address_of(url: str) -> tuple[str, int]:
    """Host and port of an access point's URL. Raises ValueError."""
    parts = urlsplit(url.removeprefix("oms:"))
    port = parts.port or DEFAULT_PORTS.get(parts.scheme)
    if not parts.hostname or not port:
        raise ValueError(f"{url!r} has no host and port")
    return parts.hostname, port


def pytest_addoption(parser: Any) -> None:
    """Add `--oms-server`."""
    parser.addoption(
        "--oms-server",
        action="append",
        default=[],
        metavar="NAME=URL",
        help=f"use a server that runs already; NAME is one of {', '.join(SETUPS)}",
    )


def given(config: pytest.Config) -> dict[str, str]:
    """The servers that run already, by name. Raises pytest.UsageError."""
    pairs = [text.partition("=") for text in config.getoption("--oms-server")]
    for name, _, url in pairs:
        if name not in SETUPS:
            raise pytest.UsageError(f"--oms-server {name}: the systems are {', '.join(SETUPS)}")
        try:
            address_of(url)
        except ValueError as wrong:
            raise pytest.UsageError(f"--oms-server {name}: {wrong}") from None
    return {name: url for name, _, url in pairs}


def pytest_configure(config: pytest.Config) -> None:
    """Refuse wrong options before anything runs."""
    given(config)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Add the state of a failed test's servers to its report."""
    report = (yield).get_result()
    if report.failed:
        # Unlike `funcargs`, these include the fixtures from `getfixturevalue`.
        fixtures = getattr(getattr(item, "_request", None), "_fixture_defs", {}).values()
        values = [fixture.cached_result[0] for fixture in fixtures if fixture.cached_result]
        servers = dict.fromkeys(each for each in values if isinstance(each, Server) and not isinstance(each, Existing))
        report.sections[:0] = [(f"Server {server.name}", server.diagnosis()) for server in servers]


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Name the systems that were missing, once each."""
    reasons = set()
    for report in [*terminalreporter.stats.get("skipped", []), *terminalreporter.stats.get("error", [])]:
        _, found, reason = str(report.longrepr).partition(MISSING)
        if found:
            reasons.add(reason.split("\\n")[0].splitlines()[0].rstrip("')"))
    for reason in sorted(reasons):
        terminalreporter.write_line(f"{MISSING}{reason}", yellow=True)


def serve(request: pytest.FixtureRequest, name: str) -> Iterator[Server]:
    """A system by name, started unless it was given; for fixtures of your own with another scope."""
    system, url = SETUPS[name], given(request.config).get(name)
    server = Existing(system, url) if url else system()
    try:
        server.start()
    except Missing as missing:
        refuse = pytest.fail if os.environ.get("CI") else pytest.skip
        refuse(f"{MISSING}{name}: {missing}")
    try:
        yield server
    finally:
        server.__exit__()


@pytest.fixture
def oms_kafka() -> Iterator[OmsServer]:
    """An empty broker for one test. Kafka's clients connect to its `bootstrap_servers`."""
    with OmsServer(kafka=True, arguments=["--flush", "never"]) as server:
        yield server
        print(server.log_tail())  # pytest shows it for a failed test


def _fixture(name: str) -> Any:
    @pytest.fixture(scope="session", name=f"{name.replace('-', '_')}_server")
    def server(request: pytest.FixtureRequest) -> Iterator[Server]:
        yield from serve(request, name)

    return server


artemis_server = _fixture("artemis")
kafka_server = _fixture("kafka")
mosquitto_server = _fixture("mosquitto")
nats_server = _fixture("nats")
postgresql_server = _fixture("postgresql")
pulsar_server = _fixture("pulsar")
rabbitmq_server = _fixture("rabbitmq")
redis_server = _fixture("redis")
rocketmq_server = _fixture("rocketmq")
sqs_server = _fixture("sqs")
sqs_moto_server = _fixture("sqs-moto")
