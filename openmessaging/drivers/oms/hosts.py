"""Chooses the host to connect to: the first that answers, or the leader of a cluster.

To find a leader, all nodes are probed at once. Each holds its probe until it serves, so the client learns of an
election as it ends, and a node that hangs delays nothing. See "Clusters" in `spec/protocol.md`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from msgspec.structs import replace

from openmessaging.drivers.oms.link import Link, plain_link, settle
from openmessaging.model.access_point import is_loopback
from openmessaging.model.errors import ErrorKind, OMSRuntimeException, OMSSecurityException, error
from openmessaging.wire import Hello
from openmessaging.wire.bodies import NOT_LEADER, ClusterView

logger = logging.getLogger("openmessaging.driver")
Address = tuple[str, int]
Dial = Callable[[Callable[[], Link], Hello, str, int], Awaitable[Link]]
"""Connects to a host and port and opens the link. Raises OSError or the server's error."""

SEARCH_TIMEOUT = 5.0
"""Seconds after which a search for the leader fails, so that waiting calls learn why."""
PROBE_WAIT_MS = 2_000
"""How long a node that does not lead may hold a probe."""
PROBE_PAUSE = 0.2
"""Least seconds between the starts of two probes of one node."""
SLOW_HOST = 0.5
"""Seconds without an answer from a host after which the others are asked whether they lead."""


class Hosts:
    """The hosts of a URL, and the nodes that they name if they form a cluster.

    Args:
        listed: the hosts of the URL.
        first: the client's HELLO, without the key.
        key: returns the account's current key.
        dial: connects to one host.
        timeout: seconds in which all hosts must have been tried.
        verified: whether `dial` checks each host's certificate and name.
    """

    def __init__(
        self, listed: list[Address], first: Hello, key: Callable[[], str], dial: Dial, timeout: float, *, verified: bool
    ) -> None:
        self.listed = list(listed)
        """The one that worked last comes first."""
        self.timeout = timeout
        self._first = first
        self._key = key
        self._dial = dial
        self._verified = verified
        self._cluster: ClusterView | None = None
        """What a node reported last."""
        self._single_server = False
        """Whether the last host that answered was no node. It would log a probe as a failed sign-in."""
        self._successor: Address | None = None
        """A new leader that was found while the connection to the old one was still open."""

    async def __call__(self, make: Callable[[], Link]) -> Link:
        """Connect. Raises OSError or a server's error; 1503 of the kind `not_leader` if a cluster has no leader."""
        if self._cluster is None:
            try:
                return await self._first_that_answers(make)
            except OMSRuntimeException as refusal:
                if refusal.kind != ErrorKind.NOT_LEADER:
                    raise
        leader, self._successor = self._successor, None
        leader = leader or await self.leader()
        try:
            return await self._connect_unless_slow(make, leader)
        except (ConnectionError, TimeoutError) as cause:
            step = "Try again when another node has been elected"
            raise error(
                1503, f"the leader at {leader[0]}:{leader[1]} no longer answers", next_step=step, field=NOT_LEADER
            ) from cause

    async def open(self, make: Callable[[], Link], address: Address, *, admin: bool = False) -> Link:
        """Connect and sign in to one host. Raises OSError or its error."""
        self._first.key = self._key()  # it may have been rotated
        async with asyncio.timeout(self.timeout / len(self.listed)):
            link = await self._dial(make, replace(self._first, admin=admin), *address)
        self._cluster = link.welcome.cluster
        self._single_server = self._cluster is None
        return link

    @property
    def addresses(self) -> list[Address]:
        """The hosts of the URL, and the other nodes that may be trusted."""
        named = filter(self.trusts, self._cluster.nodes.values()) if self._cluster else ()
        return list(dict.fromkeys([*self.listed, *named]))

    def trusts(self, address: Address) -> bool:
        """Whether to use a host that a node has named. A key leaves the URL's machines only over verified TLS."""
        machines = [host for host, _ in self.listed]
        if is_loopback(address[0]):
            return all(map(is_loopback, machines))
        return address[0] in machines or self._verified or not self._key()

    async def leader(self) -> Address:
        """Find the node that serves. Raises OMSRuntimeException 1503 if none does in time."""
        known, failures = self._cluster, dict[Address, str]()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(min(SEARCH_TIMEOUT, self.timeout)):
                return await self._search(None, failures)
        cluster = self._cluster
        leader = cluster.nodes.get(cluster.leader or "") if cluster and cluster is not known else None
        if leader is not None and leader not in self.addresses:
            step = "Add it to the URL's hosts, or use TLS"
            raise error(
                1503,
                f"the leader is at {leader[0]}:{leader[1]}, which is not in the URL",
                next_step=step,
            )
        found = "; ".join(f"{host}:{port}: {failures.get((host, port), 'no answer')}" for host, port in self.addresses)
        step = "A majority of the nodes must run and reach each other; see `oms cluster status`"
        raise error(1503, f"no leader was found ({found})", next_step=step, field=NOT_LEADER)

    async def _first_that_answers(self, make: Callable[[], Link]) -> Link:
        failure: OSError | OMSRuntimeException = ConnectionError("no host was given")
        for _ in range(len(self.listed)):
            try:
                return await self._connect_unless_slow(make, self.listed[0])
            except OMSSecurityException:
                raise  # all hosts have the same users
            except (OSError, OMSRuntimeException) as cause:  # TimeoutError is an OSError
                if isinstance(cause, OMSRuntimeException) and cause.kind == ErrorKind.NOT_LEADER:
                    raise
                failure = cause
                self.listed.append(self.listed.pop(0))
        raise failure

    async def _connect_unless_slow(self, make: Callable[[], Link], address: Address) -> Link:
        """Connect to a host, or to the leader of a cluster if another host turns out to be that first."""
        if self._single_server or len(self.addresses) == 1:
            return await self._connect(make, address)

        async def search() -> Address:
            await asyncio.sleep(SLOW_HOST)
            leader = await self._search(term, {})
            if leader != address:
                patience.reschedule(0)
            return leader

        term = self._cluster.term if self._cluster else 0
        searching = asyncio.create_task(search())
        try:
            async with asyncio.timeout(None) as patience:
                return await self._connect(make, address)
        except TimeoutError:
            if not patience.expired():
                raise
        finally:
            searching.cancel()
        return await self._connect(make, searching.result())

    async def _connect(self, make: Callable[[], Link], address: Address) -> Link:
        link = await self.open(make, address)
        if link.welcome.cluster is not None:
            link.while_silent(partial(self._leave_if_deposed, link, link.welcome.cluster.term))
        return link

    async def _leave_if_deposed(self, link: Link, term: int) -> None:
        """End a connection once a later term has a leader. Silence alone may be a busy leader, which stays."""
        self._successor = await self._search(term, {})
        logger.info("the leader of term %d does not answer, and %s:%d leads now", term, *self._successor)
        link.abort()

    async def _search(self, after_term: int | None, failures: dict[Address, str]) -> Address:
        """Probe all nodes until one serves in a term above `after_term`. With None, any host that serves will do."""
        found: asyncio.Future[Address] = asyncio.get_running_loop().create_future()
        probes: dict[Address, asyncio.Task[Any]] = {}

        def probe_new_nodes() -> None:
            for address in self.addresses:
                if address not in probes:
                    probes[address] = asyncio.create_task(probe(address))

        async def probe(address: Address) -> None:
            clock, wait_ms = asyncio.get_running_loop().time, 0  # the first answer names the other nodes at once
            while not found.done():
                again = clock() + PROBE_PAUSE
                try:
                    view = await self._probe(address, wait_ms)
                except (OSError, OMSRuntimeException) as cause:
                    failures[address] = str(cause) or "no answer"
                else:
                    if view is None or (self._cluster is not None and view.name != self._cluster.name):
                        failures[address] = "not a node of this cluster"
                        if view is None and after_term is None and address in self.listed:
                            settle(found, address, None)
                        return
                    self._cluster = view
                    if view.serving and view.term > (after_term or 0):
                        settle(found, address, None)
                        return
                    failures[address] = f"follows {view.leader}" if view.leader else "knows no leader"
                    probe_new_nodes()
                    if not wait_ms:
                        wait_ms = PROBE_WAIT_MS
                        continue
                await asyncio.sleep(again - clock())

        try:
            probe_new_nodes()
            return await found
        finally:
            for task in probes.values():
                task.cancel()

    async def _probe(self, address: Address, wait_ms: int) -> ClusterView | None:
        """Ask a host who leads, without signing in. Returns None if it is a single server."""
        first = replace(self._first, account="", key="", channel="", probe_ms=wait_ms)
        try:
            link = await self._dial(plain_link, first, *address)
        except OMSSecurityException:
            return None
        link.abort()
        return link.welcome.cluster
