"""Selection of the host to connect to: the first that answers, or the leader of a cluster.

To find a leader, all nodes are probed at once. Each delays its answer until it is the serving leader, so the client
learns of an election as it ends, and a node that hangs delays nothing. `binding.py` decides which hosts belong to the
client's cluster. See "Clusters" in `spec/protocol.md`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from msgspec.structs import replace

from openmessaging.drivers.oms.binding import Address, Binding
from openmessaging.drivers.oms.connection import Connection, plain_connection
from openmessaging.model.access_point import is_loopback
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, OMSSecurityException, error
from openmessaging.system.loops import settle
from openmessaging.system.supervisor import detach, supervise
from openmessaging.wire import Hello
from openmessaging.wire.bodies import NOT_LEADER, ClusterView

logger = logging.getLogger("openmessaging.driver")
Dial = Callable[[Callable[[], Connection], Hello, str, int], Awaitable[Connection]]
"""Connects to a host and port and opens the link. Raises OSError or the server's error."""

SEARCH_TIMEOUT = 5.0
"""Seconds after which a search for the leader fails, so that waiting calls learn why."""
PROBE_WAIT_MS = 2_000
"""The time for which a node that is not the leader may delay its answer to a probe."""
PROBE_PAUSE = 0.2
"""The minimum interval between probes of one node, in seconds."""
SLOW_HOST = 0.5
"""Seconds without an answer from a host after which the others are asked whether they lead."""
STRANGER_PAUSE = 2.0
"""Seconds between probes of a host that does not belong to the cluster, in case the right node comes back there."""
SURVEY_TIMEOUT = 4.0
"""Seconds for which a first connection waits for the URL's silent hosts, if the other answers do not identify the
cluster."""
_STEPS = 8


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
        """The hosts of the URL, with the one that worked last first."""
        self.timeout = timeout
        self._first = first
        self._key = key
        self._dial = dial
        self._verified = verified
        self.binding = Binding(listed)
        self._single_server = False
        """Whether the client has connected to a single server. That would log a probe as a failed sign-in."""
        self._strangers: dict[Address, str] = {}
        """The hosts outside the cluster that have been logged, each with the reason."""
        self._successor: Address | None = None
        """A new leader that was found while the connection to the old one was still open."""

    async def __call__(self, make: Callable[[], Connection]) -> Connection:
        """Connect.

        Raises OSError or a server's error; `Code.SERVICE_NOT_AVAILABLE` of the kind `not_leader` if a cluster has no
        leader.
        """
        leader, self._successor = self._successor, None
        deadline = asyncio.get_running_loop().time() + self.timeout
        if len(self.listed) > 1 and not self._single_server and not self.binding.clustered:
            leader = await self._find()  # the first host that answers may belong to another cluster
        if not self.binding.clustered:
            try:
                async with asyncio.timeout_at(deadline):
                    return await self._first_that_answers(make)
            except OMSRuntimeException as refusal:
                if refusal.kind != ErrorKind.NOT_LEADER:
                    raise
        leader = leader or await self.leader()
        try:
            return await self._connect_unless_slow(make, leader)
        except (ConnectionError, TimeoutError) as cause:
            step = "Try again when another node has been elected"
            raise _no_leader(f"the leader at {leader[0]}:{leader[1]} no longer answers", step) from cause

    async def open(self, make: Callable[[], Connection], address: Address, *, admin: bool = False) -> Connection:
        """Connect and sign in to one host, without checking its cluster. Raises OSError or its error."""
        self._first.key = self._key()  # it may have been rotated
        try:
            async with asyncio.timeout(self.timeout / len(self.listed)):
                link = await self._dial(make, replace(self._first, admin=admin), *address)
        except OSError, OMSRuntimeException:
            self.binding.silent(address)
            raise
        self.binding.hear(address, link.welcome.cluster)
        return link

    @property
    def addresses(self) -> list[Address]:
        """The hosts of the URL, and the other nodes that may be trusted."""
        return list(dict.fromkeys([*self.listed, *filter(self.trusts, self.binding.members)]))

    def trusts(self, address: Address) -> bool:
        """Whether to use a host that a node has named. The account's key goes to a machine outside the URL only over
        verified TLS."""
        machines = [host for host, _ in self.listed]
        if is_loopback(address[0]):
            return all(map(is_loopback, machines))
        return address[0] in machines or self._verified or not self._key()

    async def leader(self) -> Address:
        """Find the serving leader. Raises `Code.SERVICE_NOT_AVAILABLE` if none does in time."""
        found = await self._find()
        if found is None:
            raise _no_leader("none of the URL's hosts answers as a cluster node any more")
        return found

    async def _find(self) -> Address | None:
        """Like `leader`, but return None if no host of the URL is a node."""
        known, failures = self.binding.view, dict[Address, str]()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(min(SEARCH_TIMEOUT, self.timeout)):
                return await self._search(0, failures)
        cluster = self.binding.view
        leader = cluster.nodes.get(cluster.leader or "") if cluster and cluster is not known else None
        if leader is not None and leader not in self.addresses:
            step = "Add it to the URL's hosts, or use TLS"
            raise error(
                Code.SERVICE_NOT_AVAILABLE,
                f"the leader is at {leader[0]}:{leader[1]}, which is not in the URL",
                next_step=step,
            )
        found = "; ".join(f"{host}:{port}: {failures.get((host, port), 'no answer')}" for host, port in self.addresses)
        step = "A majority of the nodes must run and reach each other; see `oms cluster status`"
        if self._strangers:
            step += ". A cluster that was restored or recovered has a new id: connect again, or restart the program"
        raise _no_leader(f"no leader was found ({found})", step)

    async def _first_that_answers(self, make: Callable[[], Connection]) -> Connection:
        failure: OSError | OMSRuntimeException = ConnectionError("no host was given")
        for _ in range(len(self.listed)):
            try:
                return await self._connect(make, self.listed[0])
            except OMSSecurityException:
                raise  # all hosts have the same users
            except (OSError, OMSRuntimeException) as cause:  # TimeoutError is an OSError
                if isinstance(cause, OMSRuntimeException) and cause.kind == ErrorKind.NOT_LEADER:
                    raise
                failure = cause
                self.listed.append(self.listed.pop(0))
        raise failure

    async def _connect_unless_slow(self, make: Callable[[], Connection], address: Address) -> Connection:
        """Connect to a leader, or to its successor if one is elected while the connection hangs."""
        if len(self.addresses) == 1:
            return await self._connect(make, address)

        async def search() -> Address:
            await asyncio.sleep(SLOW_HOST)
            leader = await self._successor_of(term)
            if leader != address:
                patience.reschedule(0)
            return leader

        term = self.binding.view.term if self.binding.view else 0
        searching = detach("oms-slow-leader", search())
        try:
            async with asyncio.timeout(None) as patience:
                return await self._connect(make, address)
        except TimeoutError:
            if not patience.expired():
                raise
        finally:
            searching.cancel()
        return await self._connect(make, searching.result())

    async def _connect(self, make: Callable[[], Connection], address: Address) -> Connection:
        link = await self.open(make, address)
        if objection := self._objection(address):  # since the probe, or behind a load balancer
            link.abort()
            raise _no_leader(f"{address[0]}:{address[1]} is {objection}")
        self.binding.bind(address)
        self._single_server = link.welcome.cluster is None
        if link.welcome.cluster is not None:
            link.while_silent(partial(self._leave_if_deposed, link, link.welcome.cluster.term))
        return link

    async def _leave_if_deposed(self, link: Connection, term: int) -> None:
        """Close a connection once a later term has a leader. Silence alone is not enough, because the leader may be
        busy."""
        self._successor = await self._successor_of(term)
        logger.info("the leader of term %d does not answer, and %s:%d leads now", term, *self._successor)
        link.abort()

    async def _successor_of(self, term: int) -> Address:
        leader = await self._search(term, {})
        assert leader is not None  # a node has answered before
        return leader

    def _objection(self, address: Address) -> str | None:
        """Return why a host that has answered must not be used, and log that once if the client is bound to a
        cluster."""
        objection = self.binding.objection(address)
        if objection is None:
            self._strangers.pop(address, None)
        elif self.binding.bound and self._strangers.get(address) != objection:
            self._strangers[address] = objection
            logger.warning("%s:%d is not used: it is %s", *address, objection)
        return objection

    async def _search(self, after_term: int, failures: dict[Address, str]) -> Address | None:
        """Probe all nodes until one serves in a term above `after_term`. Returns None if no host is a node."""
        loop, binding = asyncio.get_running_loop(), self.binding
        found: asyncio.Future[Address | None] = loop.create_future()
        probes: dict[Address, asyncio.Task[Any]] = {}
        views: dict[Address, ClusterView | None] = {}

        def start_probe(address: Address) -> None:
            probes[address] = supervise("oms-leader-probe", partial(probe, address))

        def decide() -> None:
            for address, view in views.items():
                if objection := self._objection(address):
                    failures[address] = objection
                elif view is not None:
                    failures[address] = f"follows {view.leader}" if view.leader else "knows no leader"
                    if view.serving and view.term > after_term:
                        settle(found, address, None)
            if not binding.clustered and failures.keys() | views.keys() >= set(self.listed):
                self.listed.sort(key=lambda each: each not in views)
                settle(found, None, None)
            for address in self.addresses:
                if address not in probes and not found.done():
                    start_probe(address)

        async def stop_waiting() -> None:
            for _ in range(_STEPS):  # in steps, so that a pause of this process is not taken for the hosts' silence
                await asyncio.sleep(min(SURVEY_TIMEOUT, self.timeout / len(self.listed)) / _STEPS)
            for address in self.listed:
                binding.silent(address)
                failures.setdefault(address, "no answer")
            decide()

        async def probe(address: Address) -> None:
            wait_ms = 0  # the first answer names the other nodes at once
            while not found.done():
                began, pause = loop.time(), PROBE_PAUSE
                try:
                    view = views[address] = await self._probe(address, wait_ms)
                except (OSError, OMSRuntimeException) as cause:
                    failures[address] = str(cause) or "no answer"
                    views.pop(address, None)
                    binding.silent(address)
                else:
                    binding.hear(address, view)
                    if view is None or (binding.bound and binding.objection(address)):
                        pause = STRANGER_PAUSE
                    elif not wait_ms:
                        wait_ms, pause = PROBE_WAIT_MS, 0
                decide()
                await asyncio.sleep(began + pause - loop.time())

        impatient = detach("oms-probe-timeout", stop_waiting())
        try:
            for address in self.addresses:
                start_probe(address)
            return await found
        finally:
            impatient.cancel()
            for task in probes.values():
                task.cancel()

    async def _probe(self, address: Address, wait_ms: int) -> ClusterView | None:
        """Ask a host who leads, without signing in. Returns None if it is a single server."""
        first = replace(self._first, account="", key="", channel="", probe_ms=wait_ms)
        try:
            link = await self._dial(plain_connection, first, *address)
        except OMSSecurityException:
            return None
        link.abort()
        return link.welcome.cluster


def _no_leader(
    reason: str, step: str = "Try again. If the error persists, run `oms cluster status`"
) -> OMSRuntimeException:
    return error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=step, field=NOT_LEADER)
