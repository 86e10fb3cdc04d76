"""Options of the whole test suite."""

import asyncio
import atexit
import gc
import inspect
import logging
import os
import shutil
import signal
import tempfile
import time
import warnings
from collections.abc import Generator, Iterator

import pytest
from hypothesis import HealthCheck, settings

from openmessaging.connectors import secrets
from openmessaging.drivers.embedded import driver as embedded
from openmessaging.system import supervisor
from openmessaging.testing.servers import free_port

pytest_plugins = ["openmessaging.testing.servers.plugin", "tests.systems", "tests.tiers"]

# How long an example takes says how busy the machine is, not whether the code is right.
settings.register_profile("fresh", deadline=None, suppress_health_check=[HealthCheck.too_slow], print_blob=True)
# The same examples in every run, so that a commit passes or fails for good. At night: --hypothesis-profile fresh.
settings.register_profile("fixed", settings.get_profile("fresh"), derandomize=True, database=None)
settings.load_profile("fixed")

# Settings of the contributor's own programs and servers.
for name in [name for name in os.environ if name.startswith(("OMS_", "AWS_"))]:
    del os.environ[name]

# Queries keep their checkpoints here, and not in the contributor's cache.
os.environ["OMS_CACHE_DIR"] = tempfile.mkdtemp(prefix="oms-cache-")
atexit.register(shutil.rmtree, os.environ["OMS_CACHE_DIR"], ignore_errors=True)

# No test, and no program that it starts, may find real AWS keys or reach AWS.
os.environ.update(
    AWS_ACCESS_KEY_ID="testing",
    AWS_SECRET_ACCESS_KEY="testing",
    AWS_DEFAULT_REGION="us-east-1",
    AWS_CONFIG_FILE=os.devnull,
    AWS_SHARED_CREDENTIALS_FILE=os.devnull,
    BOTO_CONFIG=os.devnull,
    AWS_EC2_METADATA_DISABLED="true",
    # A client that names no endpoint is refused at this unused port.
    AWS_ENDPOINT_URL=f"http://127.0.0.1:{free_port()}",
)

# A shell's background job ignores SIGINT, and the programs that tests interrupt would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None]:
    """Collect tests without the garbage collector, which would walk through millions of objects that all stay."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.fixture(autouse=True, scope="module")
def _short_collections() -> None:
    """Keep earlier files' objects out of garbage collections. A full one stops the servers that run in this process,
    and late in a run it would take longer than their timeouts."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def _plain_logging() -> Iterator[None]:
    """What a command or a server of one test did to the logger does not meet the next."""
    yield
    logger = logging.getLogger("openmessaging")
    logger.handlers[:], logger.propagate = [], True
    logger.setLevel(logging.NOTSET)


@pytest.fixture(autouse=True)
def _no_known_secrets() -> None:
    """The password of one test is not redacted from the texts of the next."""
    secrets._known, secrets._pattern = set(), None


@pytest.fixture(autouse=True)
def _no_store_left_open() -> Iterator[None]:
    """Fail a test that leaves a store open. A later test would find its messages, or be slowed by its threads."""
    before = set(embedded._stores)
    yield
    left = [embedded._stores.pop(key) for key in set(embedded._stores) - before]
    for shared in left:
        shared.close()
    assert not left, f"the test left stores open: {[shared.key for shared in left]}"


@pytest.fixture(autouse=True)
def _no_warning_past_the_filters() -> Iterator[None]:
    """Apply our filters to the test kit's warning of a failed job, which bypasses them for the sake of users' tests."""
    with warnings.catch_warnings(record=True) as shown:
        yield

    for each in shown:
        warnings.warn_explicit(each.message, each.category, each.filename, each.lineno)


@pytest.fixture
def unused_port() -> int:
    """A port that nobody listens on."""
    return free_port()


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a test that is a coroutine."""
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    names = pyfuncitem._fixtureinfo.argnames
    asyncio.run(pyfuncitem.obj(**{name: pyfuncitem.funcargs[name] for name in names}))
    return True


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """What a test logged may be text that no worker can send: names of files that are not UTF-8."""
    report = yield
    report.sections = [(title, text.encode("utf-8", "backslashreplace").decode()) for title, text in report.sections]
    return report


class Progress:
    """Prints the running test files every half minute."""

    EVERY = 30.0

    def __init__(self, terminal: pytest.TerminalReporter) -> None:
        self._terminal = terminal
        self._began = self._told = time.monotonic()
        self._at: dict[str, None] = {}

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._at[nodeid.partition("::")[0]] = None
        now = time.monotonic()
        if now - self._told >= self.EVERY:
            self._told = now
            minutes, seconds = divmod(int(now - self._began), 60)
            self._terminal.write_line(f" {minutes}:{seconds:02} {', '.join(list(self._at)[-3:])}")
            self._at.clear()


@pytest.hookimpl(trylast=True)
def pytest_configure(config: pytest.Config) -> None:
    terminal = config.pluginmanager.get_plugin("terminalreporter")
    if terminal is not None and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Progress(terminal))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--pgbouncer", action="store_true", help="run tests/drivers/postgresql through PgBouncer")
    parser.addoption("--rewrite-scenarios", action="store_true", help="write what the engine does into the scenarios")


@pytest.fixture(autouse=True)
def _forget_background_failures() -> None:
    """Keep the failures of earlier tests, which are recorded for the whole process, out of health and metrics."""
    supervisor._failing.clear()
    supervisor._failure_counts.clear()
