"""A node is one running broker, from opening the store to graceful shutdown.

`Node.start` checks the configuration, opens the store and starts a listener for each protocol. `drain` lets consumers
finish their messages, and `close` stops everything. `cluster/node.py` extends the node for a replicated store.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import time
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, cast

import msgspec

from openmessaging.broker import full_disk
from openmessaging.broker.maintenance.figures import StoreFigures
from openmessaging.broker.receiving import downtime
from openmessaging.drivers import embedded
from openmessaging.endpoint.exposition import Family, background_failures, single
from openmessaging.endpoint.listener import Listener
from openmessaging.endpoint.metrics import Metrics
from openmessaging.endpoint.native.connection import Connection
from openmessaging.endpoint.native.state import ClientInfo, ConnectionState
from openmessaging.endpoint.process_limits import SocketBudget
from openmessaging.endpoint.security import Security
from openmessaging.endpoint.security.quotas import QUOTA_NAMES
from openmessaging.endpoint.spi import Driver
from openmessaging.endpoint.throttle import ReadThrottle
from openmessaging.endpoint.timing import Timing
from openmessaging.model.access_point import parse
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.server import native, tracing
from openmessaging.server.config import Config, address, join_address
from openmessaging.server.disk_watch import DiskWatch
from openmessaging.server.health import Health, LagMonitor, expiring, problems
from openmessaging.server.host import Host
from openmessaging.server.http import configure as http
from openmessaging.server.kafka import configure as kafka
from openmessaging.server.notify import Notifier
from openmessaging.server.tracing import TracedDriver, Tracing
from openmessaging.system import machine
from openmessaging.system.supervisor import failure_counts, supervise

if TYPE_CHECKING:
    from openmessaging.ledger.proofs.signer import Signer
    from openmessaging.server.cluster.node import ClusterNode
    from openmessaging.server.http.listener import HttpListener
    from openmessaging.server.jobs import Jobs
    from openmessaging.server.kafka.listener import KafkaListener

logger = logging.getLogger("openmessaging.server")
Configure = Callable[[Config, Security], Callable[[Host], Listener] | None]
"""Checks a protocol's settings before the store opens, and returns a listener factory, or None if disabled."""

PROTOCOLS: tuple[Configure, ...] = (http.configure, native.configure, kafka.configure)
"""Listeners start in this order and close in the reverse one. HTTP is first since it carries native clients too."""

_POLL_INTERVAL = 0.02
"""Seconds between checks for in-flight messages during shutdown."""


class Node:
    """Serves the configured store in the running event loop.

    `start` sets `driver` and `security`, and fills `listeners` with those of `protocols` that are enabled.
    """

    driver: Driver
    security: Security
    cluster: ClusterNode | None = None
    """This node as a member of a cluster; None for a single server."""
    _signer: Signer | None = None
    _jobs: Jobs | None = None

    def __init__(
        self, config: Config, protocols: Sequence[Configure] = PROTOCOLS, timing: Timing | None = None
    ) -> None:
        self.config = config
        self.timing = timing or Timing()
        self._protocols = protocols
        path = config.store.path
        self.store_url = path if path.startswith("oms:") else f"oms:embedded://{path}"
        """The store's URL. For experiments the path may also be `oms:memory:NAME`."""
        is_in_memory = self.store_url.startswith("oms:memory:")
        self.directory = "" if is_in_memory else parse(self.store_url).path or ""
        """The store's directory; empty if it is in memory."""

        self.metrics = Metrics(config.metrics.max_series)
        self.metrics.gauges.append(self._gauges)
        self.metrics.kafka_members = self._kafka_members
        self.notifier = Notifier(os.environ)
        self.lag_monitor = LagMonitor(self._beat)
        self._expiring: set[str] = set()

        self.listeners: list[Listener] = []
        self.sockets = SocketBudget(machine.limit("NOFILE"))
        """The client sockets of all listeners together."""
        self.throttle = ReadThrottle()
        """Limits how much all listeners together read from the store at once."""

        self.draining = False
        self.failure: OMSRuntimeException | None = None
        """The error that stops the node from working until it is restarted. Its process should then end with an
        error."""
        self.failed = asyncio.Event()
        """An event that is set together with `failure`."""

        self.disk_watch = DiskWatch(self._problems, self.notifier.alive, self.timing)
        self._watching: asyncio.Task[None] | None = None
        self._tracing: Tracing | None = None
        self.started_ms = self.now_ms()

    @staticmethod
    def now_ms() -> int:
        """Return the wall-clock time in milliseconds since the epoch."""
        return time.time_ns() // 1_000_000

    def listener(self, protocol: str) -> Listener | None:
        """Return the listener of a protocol, or None if the protocol is disabled."""
        return next((each for each in self.listeners if each.protocol == protocol), None)

    @property
    def server(self) -> native.NativeListener:
        """The listener of the native protocol, which is always on."""
        found = self.listener("native")
        assert isinstance(found, native.NativeListener)
        return found

    @property
    def http(self) -> HttpListener | None:
        """The HTTP listener, or None if HTTP is disabled."""
        return cast("HttpListener | None", self.listener("http"))

    @property
    def kafka(self) -> KafkaListener | None:
        """The Kafka listener, or None if Kafka's protocol is disabled."""
        return cast("KafkaListener | None", self.listener("kafka"))

    def clients(self) -> list[ClientInfo]:
        """List the native and Kafka clients, oldest first."""
        found = self.server.clients()
        if self.kafka:
            found = found + [each.info() for each in self.kafka.open]
        return sorted(found, key=lambda each: each.since_ms)

    def _kafka_members(self) -> list[tuple[str, str]]:
        return [group for each in self.kafka.open for group in each.info().groups] if self.kafka else []

    @property
    def jobs(self) -> Jobs:
        """The jobs of the store, for all listeners."""
        if self._jobs is None:
            from openmessaging.server.jobs import Jobs  # it loads the app layer, which most servers never need

            self._jobs = Jobs(lambda: self.driver)
        return self._jobs

    async def _close_jobs(self) -> None:
        jobs = self._jobs
        self._jobs = None
        if jobs is not None:
            await jobs.close()

    @property
    def port(self) -> int | None:
        """The TCP port of the native protocol; None if TCP is off, or before `start`."""
        return self.server.port if self.listeners else None

    @property
    def url(self) -> str | None:
        """The URL for local programs; None if TCP is off."""
        if self.port is None:
            return None
        return f"oms:oms://{join_address((address(self.config.listen.tcp)[0], self.port))}/local"

    @property
    def http_url(self) -> str | None:
        """The HTTP base URL without a trailing slash; None if HTTP is off."""
        return None if self.http is None else self.http.url

    async def start(self) -> None:
        """Open the store and listen. On failure, everything opened so far is closed.

        Raises OMSRuntimeException if the store cannot be opened, if the users file is unreadable or a listen address is
        forbidden (`Code.BAD_PARAMETER`), or if binding fails (`Code.CANNOT_BUILD_AN_ACCESS_POINT`).
        """
        config = self.config
        factories = self._configure()
        self._tracing = tracing.opened(config.tracing)
        self._use(await self._open_store())

        try:
            for create in factories:
                self.listeners.append(create(self))
            for listener in self.listeners:
                await listener.start()
        except BaseException as cause:
            await self.close()
            if isinstance(cause, OSError | ValueError):
                step = "Use another address, or stop the process that listens there"
                raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"cannot listen: {cause}", next_step=step) from cause
            raise

        self._watching = supervise("security-watch", self.security.watch)
        self.started_ms = self.now_ms()
        self.lag_monitor.start()
        self.disk_watch.start()
        self.notifier.ready(f"serving {self.store_url}")

    def check(self) -> None:
        """Validate the configuration without opening the store. Raises OMSRuntimeException (`Code.BAD_PARAMETER`)."""
        self._configure()
        self.security.tls(self.config.tls)
        if self.config.store.proof_key:
            from openmessaging.ledger.proofs.keys import read_private

            read_private(self.config.store.proof_key)

    def _configure(self) -> list[Callable[[Host], Listener]]:
        """Load the users, check the settings of each protocol, and return a listener factory for each enabled one."""
        store = parse(self.store_url)
        self.security = Security.of_store(store.path if store.driver == "embedded" else None, self.config.security)

        factories = [configure(self.config, self.security) for configure in self._protocols]
        return [create for create in factories if create is not None]

    async def _open_store(self) -> Driver:
        """Open the configured store, and return its driver."""
        options = msgspec.structs.asdict(self.config.store)
        del options["path"]
        driver = await embedded.driver.hold(parse(self.store_url), options)
        self._signer = driver.signer
        if driver.runner is not None:
            downtime.wait_for_holders(driver.runner, driver.runner.clock.now_ms())
        return driver

    async def _close_store(self) -> None:
        await self.driver.close()

    def _use(self, driver: Driver) -> None:
        """Make `driver` the one that is traced, measured and guarded."""
        self.driver = driver if self._tracing is None else cast(Driver, TracedDriver(driver, self._tracing.tracer))
        self._figures = None if driver.runner is None else StoreFigures(driver.runner)
        self.metrics.watch(self._figures, self.directory)
        self.security.stored_bytes = driver.stored_bytes
        self.security.drop_guards()

    def native_connection(self, state: ConnectionState) -> Connection:
        """Create the server side of a connection of the native protocol."""
        return Connection(state)

    @property
    def live(self) -> bool:
        """Whether the node can still work. It is False when only a restart can make the store accept writes."""
        runner = self.driver.runner
        return runner is None or runner.failure is None or self.draining

    def _beat(self) -> None:
        """Feed the service manager's watchdog, check maintenance, and warn daily of certificates that expire."""
        if self.live:
            self.notifier.alive()
        if self.driver.runner is not None:
            self.driver.runner.maintenance_watch.check()

        found = {each.text: each for each in expiring(self.security.expiries(), self.now_ms() / 1000)}
        for text in sorted(found.keys() - self._expiring):
            level = logging.ERROR if found[text].urgent else logging.WARNING
            logger.log(level, "%s. %s", text, found[text].next_step)
        self._expiring = set(found)

    def health(self) -> Health:
        """Return the node's readiness."""
        reasons = list(self._problems().values())
        return Health(not reasons, reasons)

    def _problems(self) -> dict[str, str]:
        """Return the reasons why the node is not ready."""
        return problems(
            self.config.health,
            draining=self.draining,
            runner=self.driver.runner,
            path=self.directory,
            lag=self.lag_monitor.lag,
            stalled=self.disk_watch.stalled,
        )

    def _gauges(self) -> Iterable[Family]:
        """Yield the metrics that describe the node as a whole."""
        yield single("oms_ready", "gauge", "1 when the node is ready, as in /readyz", self.health().ready)
        yield single("oms_start_time_seconds", "gauge", "Start time of the node", self.started_ms / 1000)
        yield single("oms_loop_lag_seconds", "gauge", "Maximum event-loop lag in the last 10 s", self.lag_monitor.lag)
        yield background_failures(failure_counts())

        connections = Family("oms_connections", "gauge", "Clients")
        for listener in self.listeners:
            connections.add(listener.connections, {"protocol": listener.protocol})
        yield connections

        expiries = Family("oms_certificate_expiry_timestamp_seconds", "gauge", "When a certificate in use expires")
        for use, expiry in self.security.expiries().items():
            expiries.add(expiry, {"use": use})
        yield expiries

        refusals = Family("oms_quota_refusals_total", "counter", "Sends and connections that quotas have refused")
        usages = self.security.usages.values()
        for quota in QUOTA_NAMES:
            refusals.add(sum(usage.refused[quota] for usage in usages), {"quota": quota})
        yield refusals

        runner = self.driver.runner
        if runner is not None:
            is_stuck = runner.maintenance_watch.stuck is not None
            yield single("oms_maintenance_stuck", "gauge", "1 while snapshots or the freeing of space fail", is_stuck)
            headroom = full_disk.headroom(runner.local_log)
            yield single("oms_store_headroom_bytes", "gauge", "Free bytes below which sends are refused", headroom)

        if self._signer is not None:  # not a matter of readiness, since messages still flow
            yield single("oms_proofs_failed", "gauge", "1 while no head can be signed", bool(self._signer.problem))

    async def drain(self) -> None:
        """Begin a graceful shutdown.

        The node reports that it is not ready, and stops delivering after `shutdown.delay` seconds. Consumers then have
        `shutdown.grace` seconds to settle their in-flight messages.
        """
        if self.draining:
            return

        self.draining = True
        self.notifier.stopping()
        await asyncio.sleep(self.config.shutdown.delay)
        await self._drain_clients()

    async def _drain_clients(self) -> None:
        """Stop delivering, and wait until nothing is in flight or the grace period ends."""
        for listener in self.listeners:
            listener.drain()

        deadline = time.monotonic() + self.config.shutdown.grace
        while self._in_flight() and time.monotonic() < deadline:  # noqa: ASYNC110 - there is no event for this
            await asyncio.sleep(_POLL_INTERVAL)

    def _in_flight(self) -> bool:
        """Return whether connected clients are waiting for responses or hold unsettled messages."""
        if self._figures is None or not any(each.connections for each in self.listeners):
            return False
        return any(each.busy for each in self.listeners) or self._figures.has_messages_in_flight()

    async def close(self) -> None:
        """Stop accepting clients, finish pending sends, disconnect and close the store. Idempotent."""
        self.draining = True
        self.lag_monitor.stop()
        await asyncio.to_thread(self.disk_watch.stop)

        for listener in self.listeners:  # so that none delivers what another releases as it closes
            listener.drain()
        for listener in reversed(self.listeners):
            await listener.close(self.config.shutdown.grace)

        await self._close_jobs()
        await self._close_store()

        if self._watching is not None:
            self._watching.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._watching
        self.security.close()
        if self._tracing is not None:
            await asyncio.to_thread(self._tracing.close)


def node_for(config: Config, protocols: Sequence[Configure] = PROTOCOLS, timing: Timing | None = None) -> Node:
    """Create a single server, or a node of the configured cluster.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`).
    """
    if config.cluster.file:
        from openmessaging.server.cluster.node import ClusterNode  # a single server does not load the ledger

        return ClusterNode(config, protocols, timing)
    if config.cluster.node:
        raise bad_argument(
            "a node name is given without a cluster file", next_step="Add --cluster FILE", field="cluster.file"
        )
    return Node(config, protocols, timing)


def check(config: Config) -> Node:
    """Validate a configuration, and return its node, whose store is not opened.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`).
    """
    node = node_for(config)
    node.check()
    return node
