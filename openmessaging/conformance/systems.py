"""Systems under test: a running one given by URL, or one that the kit starts in a temporary directory."""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec

from openmessaging.chaos.proxy import Proxy
from openmessaging.conformance.adapter.main import Direct
from openmessaging.conformance.child import Child
from openmessaging.conformance.protocol import Implementation
from openmessaging.model.arguments.url_options import with_options
from openmessaging.model.dead_letter import queue_of
from openmessaging.model.errors import bad_argument
from openmessaging.runtime.drivers import parse_by_driver, resolve, split_password
from openmessaging.system.loops import shielded
from openmessaging.testing.servers import SETUPS, Cluster, Rabbitmq, Server
from openmessaging.testing.servers.cluster import LocalCluster
from openmessaging.testing.servers.oms import OmsServer, child_environment


class Secured(msgspec.Struct, frozen=True):
    """A node with authentication."""

    url: str
    """With an account that may send and receive below its own prefix alone."""
    account_key: str
    queue: str
    """Where the account may send and receive."""


_IMPATIENT_KAFKA = {"max.poll.interval.ms": 10_000, "session.timeout.ms": 10_000}
"""The client refuses an interval that is shorter than the session."""


class _ImpatientRabbitmq(Rabbitmq):
    """A node that takes a delivery back after 8 seconds instead of 30 minutes, and checks for that twice a second."""

    configuration = Rabbitmq.configuration + "consumer_timeout = 8000\n"
    tuning = Rabbitmq.tuning + " -rabbit channel_tick_interval 500"


class System:
    """An externally managed system, reached by its URL. The kit can cut its connections but not restart it.

    Args:
        url: the access point's URL.
        name: as the report shows it.
        attributes: of the access point.
        adapter: the command of an adapter in another language; None: this library, in this process.
    """

    restarts = False
    """Whether `restart` works."""
    is_guest = False
    """Whether the account may only send and receive, on queues and groups that `provide` makes."""
    check_interval = 0.0
    """Seconds between the checks of a prepared message, if the servers set that and not the producer."""
    counts_held = True
    """Whether a group's lag includes the messages that its consumers hold."""

    def __init__(
        self,
        url: str,
        name: str | None = None,
        attributes: dict[str, Any] | None = None,
        adapter: Sequence[str] | None = None,
    ) -> None:
        self.name = name or url
        self._url = url
        self._attributes = attributes or {}
        self._adapter = adapter

    @property
    def url(self) -> str:
        """The access point's URL."""
        return self._url

    async def start(self) -> None:
        """Start the system. Raises `openmessaging.testing.servers.Missing` if it is not installed."""

    async def stop(self) -> None:
        """Stop the system."""

    async def restart(self) -> None:
        """Kill the system and restart it on the same data."""
        raise NotImplementedError

    async def provide(self, queue: str, partitions: int = 1, group: str | None = None, ordered: bool = False) -> None:
        """Make a queue, and a group of it, as another team would. Only called if `is_guest`."""
        raise NotImplementedError

    async def provide_special(self, queue: str, capabilities: Collection[str]) -> None:
        """Make a queue for these capabilities, if the system wants them declared when a queue is created."""

    async def secured(self) -> Secured | None:
        """A node of this system with authentication; None if the kit cannot start one."""
        return None

    @asynccontextmanager
    async def impatient(self) -> AsyncIterator[dict[str, Any] | None]:
        """Yield the arguments of `connect` with which no limit on the time of a delivery is longer than a job's lease.

        Yields None if the system has a longer limit, and the kit cannot shorten it.
        """
        driver = resolve(self.url, self._attributes).driver
        if driver == "rabbitmq":
            yield None
        elif driver == "kafka":
            settings = {**self._attributes.get("KAFKA_SETTINGS", {}), **_IMPATIENT_KAFKA}
            yield {"attributes": {"KAFKA_SETTINGS": settings}}
        else:
            yield {}

    async def implementation(self) -> Implementation:
        """The implementation under test."""
        if self._adapter is not None:
            return await Child.start([*self._adapter, self.url])
        return Direct(self.url, self._attributes)

    async def child(self) -> Child | None:
        """An implementation in a process of its own; None for a system that lives within a process."""
        if resolve(self.url, self._attributes).driver == "memory":
            return None
        if self._adapter is not None:
            return await Child.start([*self._adapter, self.url])
        package = str(Path(__file__).parent.parent.parent)
        attributes = msgspec.json.encode(self._attributes).decode()
        command = [sys.executable, "-m", "openmessaging.conformance.adapter", self.url]
        path = os.pathsep.join(filter(None, (package, os.environ.get("PYTHONPATH"))))  # DRIVER_IMPL may be there
        return await Child.start(command, {"PYTHONPATH": path, "OMS_ADAPTER_ATTRIBUTES": attributes})

    @property
    def between(self) -> tuple[str, int, int]:
        """A proxy's upstream host and port, and the port it must listen on (0: any)."""
        return *resolve(self.url, self._attributes).addresses[0], 0

    @property
    def attributes(self) -> dict[str, Any]:
        """Attributes for an access point that connects through a proxy."""
        return self._attributes

    async def proxied(self) -> tuple[str, Proxy] | None:
        """A URL that leads to the system through connections that can be cut; None where there is no connection."""
        point = resolve(self.url, self._attributes)
        if not point.hosts or point.hosts[0][0].startswith("/"):
            return None
        proxy = await Proxy.start(*self.between)
        account, region = point.account_id or "", point.region or ""
        if parse_by_driver(self.url, self._attributes):  # the standard's URLs are not percent-encoded
            account, region = quote(account, safe=""), quote(region, safe="")
        url = f"oms:{point.driver}://{account and f'{account}@'}127.0.0.1:{proxy.port}/{region}"
        return with_options(url, point.options), proxy


PREFIX = "k"
"""The beginning of the names of all queues and groups that cases use."""
MINE = "mine"
"""The queue prefix that the user of a secured node may use."""


class Embedded(System):
    """A store in a temporary directory."""

    def __init__(self, adapter: Sequence[str] | None = None) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix="oms-conformance-")
        super().__init__(f"oms:embedded://{self._folder.name}/store", "embedded", adapter=adapter)

    async def stop(self) -> None:
        """Delete the store."""
        self._folder.cleanup()


class Real(System):
    """A server that is started by `openmessaging.testing.servers`."""

    def __init__(self, server: Server, attributes: dict[str, Any]) -> None:
        self.restarts = server.restarts_under_load
        self._server = server
        super().__init__("", server.name, attributes)

    @property
    def url(self) -> str:
        """Its URL, known once it runs."""
        return self._server.url

    @property
    def between(self) -> tuple[str, int, int]:
        """The proxy addresses that the server requires."""
        return "127.0.0.1", *self._server.between

    async def start(self) -> None:
        """Start it. Raises Missing."""
        await asyncio.to_thread(self._server.start)
        self._attributes = {**self._server.attributes, **self._attributes}

    async def stop(self) -> None:
        """Stop it, and delete what it wrote."""
        await asyncio.to_thread(self._server.__exit__)

    async def restart(self) -> None:
        """Kill it, or one node of a cluster, and start it on the same data."""
        await asyncio.to_thread(self._server.restart)


class RealRabbitmq(Real):
    """One node of RabbitMQ, whose limit on the time of a delivery is a setting of the whole node."""

    @asynccontextmanager
    async def impatient(self) -> AsyncIterator[dict[str, Any] | None]:
        """Run a second node with a short `consumer_timeout`, which would disturb the other cases."""
        node = _ImpatientRabbitmq()
        try:
            await asyncio.to_thread(node.start)
            yield {"url": node.url, "attributes": node.attributes}
        finally:
            await asyncio.to_thread(node.__exit__)


class Clustered(Real):
    """A cluster with stock settings."""

    def __init__(self, cluster: Cluster, attributes: dict[str, Any]) -> None:
        super().__init__(cluster, attributes)
        self.check_interval = cluster.check_interval
        self.counts_held = cluster.counts_held
        self._cluster = cluster
        self._made: set[tuple[str, str | None]] = set()
        """The queues (with None) and their groups that the system's own client made."""

    async def proxied(self) -> None:
        """Return no proxy: a cluster's clients would find the nodes and go around it."""

    async def provide_special(self, queue: str, capabilities: Collection[str]) -> None:
        """Have the system's own client make the queue, if an ordinary one would lack a capability."""
        if await asyncio.to_thread(self._cluster.make_special_queue, queue, capabilities):
            self._made.add((queue, None))


class Guest(Clustered):
    """A cluster, used by an account with the least rights on queues and groups that the system's own client made."""

    is_guest = True

    def __init__(self, cluster: Cluster, attributes: dict[str, Any]) -> None:
        super().__init__(cluster, {})
        self.name = f"{cluster.name}-guest"
        self._given = attributes
        self._making = asyncio.Lock()

    @property
    def url(self) -> str:
        """The account's URL, known once the cluster runs."""
        return self._url

    async def start(self) -> None:
        """Start the cluster, and create the account. Raises Missing."""
        await super().start()
        account = await asyncio.to_thread(self._cluster.guest, PREFIX)
        self._url, self._attributes = account.url, {**account.attributes, **self._given}

    async def provide(self, queue: str, partitions: int = 1, group: str | None = None, ordered: bool = False) -> None:
        """Make what does not exist yet: the queue, the group, and the group's dead-letter queue."""
        wanted: list[tuple[str, str | None]] = [(queue, None)]
        if group is not None:
            wanted += [(queue, group), (queue_of(queue, group), None)]
        if self._made.issuperset(wanted):  # a case that times its sends must not wait for other cases' queues
            return
        async with self._making:
            for name, of in wanted:
                if (name, of) not in self._made:
                    if of is None:
                        await asyncio.to_thread(self._cluster.make_queue, name, partitions if name == queue else 1)
                    else:
                        make = self._cluster.make_ordered_group if ordered else self._cluster.make_group
                        await asyncio.to_thread(make, name, of)
                    self._made.add((name, of))


class Served(System):
    """A node of `oms serve`, reached by the native protocol (`oms`) or through HTTP (`http`)."""

    restarts = True

    def __init__(self, driver: str, adapter: Sequence[str] | None = None) -> None:
        self._node = OmsServer(http=True)
        self._secured = _SecuredNode(driver)
        super().__init__(_url_of(self._node, driver), driver, adapter=adapter)

    async def start(self) -> None:
        """Start the node."""
        await asyncio.to_thread(self._node.start)

    async def stop(self) -> None:
        """Stop the nodes, and delete their stores."""
        await self._secured.stop()
        await asyncio.to_thread(self._node.__exit__)

    async def restart(self) -> None:
        """Kill the node (SIGKILL) and start it on the same store."""
        await asyncio.to_thread(self._node.restart)

    async def secured(self) -> Secured:
        """A second node, with users."""
        return await self._secured.start()


class ServedCluster(System):
    """Three nodes of `oms serve`, reached by the native protocol."""

    restarts = True

    def __init__(self, adapter: Sequence[str] | None = None) -> None:
        self._cluster = LocalCluster()
        self._secured = _SecuredNode("oms")
        super().__init__(self._cluster.url, "oms-cluster", adapter=adapter)

    async def start(self) -> None:
        """Start the nodes."""
        await asyncio.to_thread(self._cluster.start)

    async def stop(self) -> None:
        """Stop the nodes, and delete their stores."""
        await self._secured.stop()
        await asyncio.to_thread(self._cluster.close)

    async def restart(self) -> None:
        """Kill the leader (SIGKILL), and start it again once another node leads."""
        await asyncio.to_thread(self._replace_leader)

    def _replace_leader(self) -> None:
        self._cluster.leader().kill()
        self._cluster.leader()
        self._cluster.start()

    async def proxied(self) -> None:
        """Return no proxy: a cluster's clients would find the nodes and go around it."""

    async def secured(self) -> Secured:
        """A single server beside the cluster, with users."""
        return await self._secured.start()


class _SecuredNode:
    """A node with a user `kit` who may use queues that begin with `mine`. The first case that needs it starts it."""

    def __init__(self, driver: str) -> None:
        self._driver = driver
        self._node: OmsServer | None = None
        self._starting: asyncio.Task[Secured] | None = None

    async def start(self) -> Secured:
        if self._starting is None:  # one start serves all cases, also if the first to ask runs out of time
            self._starting = asyncio.create_task(asyncio.to_thread(self._launch))
        return await shielded(self._starting)

    def _launch(self) -> Secured:
        node = self._node = OmsServer(http=True)
        grant = f"send,receive,look default://{MINE}*"
        command = [*node.command, "user", "add", "kit", "--grant", grant, "--store", str(node.store), "--json"]
        printed = subprocess.check_output(command, env=child_environment())  # noqa: S603 - a command of ours
        node.start()
        return Secured(_url_of(node, self._driver), json.loads(printed)["token"], MINE)

    async def stop(self) -> None:
        if self._starting is not None:
            await asyncio.wait([self._starting])
        if self._node is not None:
            await asyncio.to_thread(self._node.__exit__)


def _url_of(node: OmsServer, driver: str) -> str:
    return f"oms:http://127.0.0.1:{node.http_port}/local" if driver == "http" else node.url


OURS = ("embedded", "memory", "oms", "oms-cluster", "http")
"""Names of systems that are part of this library."""
ATTRIBUTES: dict[str, dict[str, Any]] = {"rabbitmq": {"streams": True}}
"""Attributes that enable all features of a system."""


def names() -> list[str]:
    """Every system that has a name."""
    return [*OURS, *SETUPS]


def find(
    name: str, attributes: dict[str, Any] | None = None, adapter: Sequence[str] | None = None, *, guest: bool = False
) -> System:
    """The system for a name, URL or directory, not yet started; with `guest`, a cluster as `Guest`.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for an unknown name, `Code.ACCESS_POINT_URL_ILLEGAL` for an
    invalid URL.
    """
    if adapter is not None and name in SETUPS:
        step = f"Start it with `oms servers up {name}`, and give its URL"
        raise bad_argument(f"an adapter cannot be run on {name} by its name", next_step=step, field="adapter")
    if guest:
        clusters = {each: setup for each, setup in SETUPS.items() if issubclass(setup, Cluster)}
        if name not in clusters:
            raise bad_argument(f"{name} has no guest accounts", next_step=f"Give one of {', '.join(clusters)}")
        return Guest(clusters[name](), attributes or {})
    if ":" in name or "/" in name:
        shown, login = split_password(name, attributes)
        # Adapters get the standard's form, and no attributes.
        url = name if adapter and login else resolve(name, attributes).url
        return System(url, shown, {**(attributes or {}), **login}, adapter)
    if name == "embedded":
        return Embedded(adapter)
    if name == "memory":
        return System(f"oms:memory:conformance-{secrets.token_hex(4)}", name, adapter=adapter)
    if name == "oms-cluster":
        return ServedCluster(adapter)
    if name in OURS:
        return Served(name, adapter)
    if name not in SETUPS:
        step = f"Give a URL, or one of {', '.join(names())}"
        raise bad_argument(f"unknown system {name!r}", next_step=step, field="name")
    server, given = SETUPS[name](), {**ATTRIBUTES.get(name.partition("-")[0], {}), **(attributes or {})}
    if isinstance(server, Rabbitmq):
        return RealRabbitmq(server, given)
    return Clustered(server, given) if isinstance(server, Cluster) else Real(server, given)
