"""A node: one running broker, from opening the store to graceful shutdown."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import os
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from openmessaging.broker.runner import Runner
from openmessaging.model.access_point import parse
from openmessaging.model.errors import OMSRuntimeException, error
from openmessaging.server import tracing
from openmessaging.server.config import Config, address
from openmessaging.server.disk_watch import DiskWatch, ProbeResponder
from openmessaging.server.health import Health, LagMonitor, problems
from openmessaging.server.notify import Notifier
from openmessaging.server.tracing import TracedDriver, Tracing
from openmessaging.serving.exposition import Family, single
from openmessaging.serving.metrics import Metrics
from openmessaging.serving.native.connection import Connection
from openmessaging.serving.native.server import Server
from openmessaging.serving.native.state import ConnectionState
from openmessaging.serving.security import Security
from openmessaging.serving.spi import Driver

if TYPE_CHECKING:
    from openmessaging.ledger.proofs.signer import Signer
    from openmessaging.server.cluster.node import ClusterNode

_POLL_INTERVAL = 0.02
"""Seconds between checks for in-flight messages during shutdown."""


def now_ms() -> int:
    """The wall clock, ms."""
    return time.time_ns() // 1_000_000


class Node:
    """Serves the configured store in the running event loop.

    `start` sets `driver`, `security`, the native `server`, and `http` (None if HTTP is off).
    """

    driver: Driver
    security: Security
    server: Server
    cluster: ClusterNode | None = None
    """This node as a member of a cluster; None for a single server."""
    _signer: Signer | None = None

    def __init__(self, config: Config) -> None:
        self.config = config
        path = config.store.path
        self.store_url = path if path.startswith("oms:") else f"oms:embedded://{path}"
        """The store's URL. For experiments the path may also be `oms:memory:NAME`."""
        self._directory = "" if self.store_url.startswith("oms:memory:") else parse(self.store_url).path or ""
        self.metrics = Metrics(config.metrics.max_series)
        self.metrics.gauges.append(self._gauges)
        self.notifier = Notifier(os.environ)
        self.lag_monitor = LagMonitor(self.notifier.alive)
        self.http: Any = None
        self.port: int | None = None
        """The bound TCP port."""
        self.draining = False
        self._disk_watch = DiskWatch(self._problems, self.notifier.alive)
        self._watching: asyncio.Task[None] | None = None
        self._tracing: Tracing | None = None
        self.started_ms = now_ms()

    @property
    def url(self) -> str | None:
        """The URL for local programs; None if TCP is off."""
        if self.port is None:
            return None
        host = address(self.config.listen.tcp)[0]
        return f"oms:oms://{f'[{host}]' if ':' in host else host}:{self.port}/local"

    @property
    def http_url(self) -> str | None:
        """The HTTP base URL without a trailing slash; None if HTTP is off."""
        if self.http is None:
            return None
        host = address(self.config.http.listen)[0]
        scheme = "https" if self.config.tls.certificate else "http"
        return f"{scheme}://{f'[{host}]' if ':' in host else host}:{self.http.port}"

    async def start(self) -> None:
        """Open the store and listen. On failure, everything opened so far is closed.

        Raises OMSRuntimeException: the driver's errors from opening the store; 1418 for an unreadable users file or a
        forbidden listen address; 10000 if binding fails.
        """
        config = self.config
        self.security = load_security(config)
        self._tracing = tracing.opened(config.tracing)
        self._use(await self._open_store())
        self.server = Server(self.driver, now_ms, config.limits, self.metrics, self.security, "", self._connection)
        try:
            await self._listen()
        except BaseException as cause:
            await self.close()
            if isinstance(cause, OSError | ValueError):
                step = "Use another address, or stop the process that listens there"
                raise error(10000, f"cannot listen: {cause}", next_step=step) from cause
            raise
        self._watching = asyncio.get_running_loop().create_task(self.security.watch())
        self.started_ms = now_ms()
        self.lag_monitor.start()
        self._disk_watch.start()
        self.notifier.ready(f"serving {self.store_url}")

    async def _open_store(self) -> Driver:
        store = self.config.store
        options = {name: getattr(store, name) for name in type(store).__struct_fields__ if name != "path"}
        driver: Driver = await _factory().hold(parse(self.store_url), options)
        self._signer = getattr(driver, "signer", None)
        return driver

    async def _close_store(self) -> None:
        await self.driver.close()

    def _use(self, driver: Any) -> None:
        """Make `driver` the one that is traced, measured and guarded."""
        self.driver = driver if self._tracing is None else TracedDriver(driver, self._tracing.tracer)
        self._runner: Runner | None = getattr(self.driver, "runner", None)
        """None unless this process serves the store."""
        self.metrics.watch(self._runner, self._directory)
        self.security.stored_bytes = getattr(self.driver, "stored_bytes", None)
        self.security.drop_guards()

    def _connection(self, broker: ConnectionState) -> Connection:
        return Connection(broker)

    async def _listen(self) -> None:
        config, security = self.config, self.security
        if config.http.listen:
            host, port = listen_address(config, security, config.http.listen, "http.listen")
            tls = security.tls(config.tls, ("h2", "http/1.1"))
            self.http = await _http().start(self, host, port, tls)
            self._disk_watch.responder = ProbeResponder(self.http.sockets, tls)
        if config.listen.unix:
            await self.server.listen_unix(config.listen.unix)
        if config.listen.tcp:
            host, port = listen_address(config, security, config.listen.tcp, "listen.tcp")
            self.port = await self.server.listen(host, port, security.tls(config.tls))

    def health(self) -> Health:
        """Return the node's readiness."""
        reasons = list(self._problems().values())
        return Health(not reasons, reasons)

    def _problems(self) -> dict[str, str]:
        return problems(
            self.config.health,
            draining=self.draining,
            runner=self._runner,
            path=self._directory,
            lag=self.lag_monitor.lag,
            stalled=self._disk_watch.stalled,
        )

    def _gauges(self) -> Iterable[Family]:
        yield single("oms_ready", "gauge", "1 when the node is ready, as in /readyz", self.health().ready)
        yield single("oms_start_time_seconds", "gauge", "Start time of the node", self.started_ms / 1000)
        yield single("oms_loop_lag_seconds", "gauge", "Maximum event-loop lag in the last 10 s", self.lag_monitor.lag)
        connections = Family("oms_connections", "gauge", "Clients")
        connections.add(self.server.connections, {"protocol": "native"})
        if self.http is not None:
            connections.add(self.http.connections, {"protocol": "http"})
        yield connections
        if self._signer is not None:  # not a matter of readiness, since messages still flow
            yield single("oms_proofs_failed", "gauge", "1 while no head can be signed", bool(self._signer.problem))

    async def drain(self) -> None:
        """Begin shutdown: report not ready, stop accepting clients and delivering after `shutdown.delay`, then give
        consumers `shutdown.grace` seconds to settle their in-flight messages."""
        if self.draining:
            return
        self.draining = True
        self.notifier.stopping()
        await asyncio.sleep(self.config.shutdown.delay)
        await self._drain_clients()

    async def _drain_clients(self) -> None:
        self.server.drain()
        deadline = time.monotonic() + self.config.shutdown.grace
        while self._in_flight() and time.monotonic() < deadline:  # noqa: ASYNC110 - there is no event for this
            await asyncio.sleep(_POLL_INTERVAL)

    def _in_flight(self) -> bool:
        """Whether connected clients have unsettled messages."""
        runner = self._runner
        if runner is None or not self.server.connections:
            return False
        with runner.lock:
            return any(not lease.group.is_route for lease in runner.engine.leases.values())

    async def close(self) -> None:
        """Stop accepting clients, finish pending sends, disconnect and close the store. Idempotent."""
        self.draining = True
        self.lag_monitor.stop()
        await asyncio.to_thread(self._disk_watch.stop)
        grace = self.config.shutdown.grace
        await self.server.close(grace)  # first, because native clients may be tunnelled through HTTP
        if self.http is not None:
            await self.http.close(grace)
        await self.server.release_in_flight()
        await self._close_store()
        if self._watching is not None:
            self._watching.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._watching
        self.security.close()
        if self._tracing is not None:
            await asyncio.to_thread(self._tracing.close)


def node_for(config: Config) -> Node:
    """Create a single server, or a node of the configured cluster. Raises OMSRuntimeException 1418."""
    if config.cluster.file:
        from openmessaging.server.cluster.node import ClusterNode  # a single server does not load the ledger

        return ClusterNode(config)
    if config.cluster.node:
        raise error(1418, "a node is named, but no cluster", next_step="Add --cluster FILE", field="cluster.file")
    return Node(config)


def check(config: Config) -> None:
    """Validate a configuration without opening the store. Raises OMSRuntimeException 1418."""
    node = node_for(config)
    config, security = node.config, load_security(config)
    if config.store.proof_key:
        from openmessaging.ledger.proofs.keys import read_private

        read_private(config.store.proof_key)
    if node.cluster is not None:
        node.cluster.file.secret(security)
        node.cluster.file.tls(config, security)
    if config.listen.tcp:
        listen_address(config, security, config.listen.tcp, "listen.tcp")
    if config.http.listen:
        listen_address(config, security, config.http.listen, "http.listen")
        _http().check(config)
    security.tls(config.tls)


def listen_address(config: Config, security: Security, text: str, option: str) -> tuple[str, int]:
    """Parse a listen address. Raises OMSRuntimeException 1418 if it is invalid, or reachable from other machines
    without users and TLS."""
    try:
        host, port = address(text)
    except ValueError as cause:
        raise error(1418, f"{option}: {cause}", field=option) from cause
    try:
        security.check_listen(host, config.tls)
    except OMSRuntimeException as cause:
        raise cause.located(option) from None
    return host, port


def load_security(config: Config) -> Security:
    """Load the store's users and permissions. Raises OMSRuntimeException 1418 for an invalid users file."""
    path = config.store.path
    store = parse(path if path.startswith("oms:") else f"oms:embedded://{path}")
    return Security.of_store(store.path if store.driver == "embedded" else None, config.security)


def _factory() -> Any:
    """Import the embedded driver lazily: it uses the server itself, so it is in a higher layer."""
    return importlib.import_module("openmessaging.drivers.embedded").driver


def _http() -> Any:
    """Import the HTTP listener. Raises OMSRuntimeException 1418 if its extra is not installed."""
    try:
        return importlib.import_module("openmessaging.server.http.listener")
    except ImportError as cause:
        step = 'Install it: pip install "openmessaging[http]"'
        raise error(1418, f"HTTP is not installed here ({cause})", next_step=step, field="http.listen") from cause
