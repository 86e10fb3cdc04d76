"""Finding the master of a key: among the hosts of the URL, through Sentinels, or in a cluster's table of slots."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec
from redis.exceptions import NoPermissionError, ResponseError

from openmessaging.drivers.redis.failures import translate_error
from openmessaging.drivers.redis.node import Address, ConnectionLost, Dialer, Node, as_dict, parse_info, shown
from openmessaging.drivers.redis.slots import SLOTS, slot_of
from openmessaging.drivers.retries import RECONNECT_TIMEOUT, Retries
from openmessaging.model.errors import OMSRuntimeException, OMSSecurityException, bad_argument
from openmessaging.system.supervisor import detach

GRACE = 1.0
"""Seconds that the other servers get to answer, once one has."""
_SILENT_GRACE = 0.1
"""The same for servers that missed it the last time, so that a frozen one does not delay every lookup."""
WATCH_INTERVAL = 5.0
"""Seconds between checks for a failover with the Sentinels, while the driver is in use."""
_FRESH = 0.25
"""Seconds for which the result of a master lookup is reused for new connections."""
_ASKED_AT_ONCE = 3
"""The number of a cluster's nodes that are asked for its slots."""
_REPEAT_WITHIN = 300.0
"""Seconds for which a command without an answer is repeated. The scripts recognise a repetition for ten minutes."""


class Topology:
    """Master discovery among the hosts of the URL. Subclasses ask Sentinels or a cluster instead."""

    sharded = False
    """Whether keys have the layout of a cluster, in which a command stays within one slot. A proxy in front of shards
    needs that too, though it is a single master to its clients."""
    needs_declared_keys = False
    """Whether the server may refuse a script that uses a key which it has not declared."""
    limits_arguments = False
    """Whether the server refuses commands with thousands of arguments."""

    def __init__(self, dialer: Dialer) -> None:
        self.dialer = dialer
        self.retries = Retries("redis", repeat_within=_REPEAT_WITHIN)
        self._loop = asyncio.get_running_loop()
        self._master = dialer.servers.addresses[0]
        self._searching = asyncio.Lock()
        self._searched = -math.inf
        self._failure: ConnectionLost | None = None

    def known(self, key: str | None) -> Address:  # noqa: ARG002 - one master has all keys
        """The master of a key, as last seen."""
        return self._master

    async def locate(self, key: str | None) -> Address:
        """Find the master of a key anew, for a new connection. Raises ConnectionLost, OMSSecurityException."""
        await self._refresh(self._loop.time() - _FRESH)
        return self.known(key)

    async def is_master(self, address: Address) -> bool:
        """Whether a server is still a master, according to a fresh lookup. Raises as `locate`."""
        await self._refresh(self._loop.time())
        return address == self._master

    async def masters(self) -> list[Address | None]:
        """The addresses of all masters; `[None]` if there is only one."""
        return [None]

    def candidates(self, replicas: Sequence[Address]) -> Sequence[Address]:  # noqa: ARG002 - only the URL counts
        """The servers that a failover may lead to. `replicas` are those that the master lists."""
        return [each for each in self.dialer.servers.addresses if each != self._master]

    def moved(self, slot: int, address: Address) -> None:
        """Note the new master of a slot."""

    def watch(self) -> Awaitable[object] | None:
        """Check for a failover periodically. Called before each command, which first awaits the result unless it is
        None."""
        return None

    async def close(self) -> None:
        """Stop watching."""

    async def _refresh(self, since: float) -> None:
        async with self._searching:
            if self._searched <= since:
                began = self._loop.time()
                try:
                    await self._search()
                except ConnectionLost as failure:
                    self._searched, self._failure = began, failure
                else:
                    self._searched, self._failure = began, None
            if self._failure is not None:
                raise type(self._failure)(str(self._failure), next_step=self._failure.next_step)

    async def _search(self) -> None:
        addresses = self.dialer.servers.addresses
        if len(addresses) == 1:
            return
        masters = await ask_all(self.dialer, addresses, _run_id, GRACE)
        if len(set(masters.values())) > 1:  # one is a stale master, and will lose all writes
            step = "Name the Sentinels in the URL, which know the right master, or make one of the servers a replica"
            raise ConnectionLost(f"{' and '.join(map(shown, masters))} are both masters", next_step=step)
        self._master = next(iter(masters))


async def _run_id(node: Node) -> object:
    """The identity of a master, which may have several addresses."""
    node.check_master()
    (info,) = await node.ask(("INFO", "server"))
    return parse_info(info).get(b"run_id", node.address)


class UnknownMaster(ConnectionLost):
    """A Sentinel does not watch the master that it was asked for."""


class _View(NamedTuple):
    """One Sentinel's view of a master."""

    epoch: int
    master: Address
    electing: bool
    """Whether it is promoting a replica, and does not name it yet."""
    down_after: float
    others: list[Address]


class Sentinels(Topology):
    """Master discovery through Sentinels, as in the Sentinel client specification.

    All are asked, and the highest config epoch wins: a partitioned or restarted Sentinel may name a stale master.
    """

    def __init__(self, dialer: Dialer, sentinels: Dialer, name: str) -> None:
        super().__init__(dialer)
        self._sentinels = sentinels
        self._name = name
        self._others: list[Address] = []
        self._watched = self._loop.time()
        self._watching: asyncio.Task[None] | None = None

    def watch(self) -> Awaitable[object] | None:
        """Poll the Sentinels in the background, because a stale master keeps its connections until a Sentinel reaches
        it."""
        age = self._loop.time() - self._watched
        if age < WATCH_INTERVAL or (self._watching is not None and not self._watching.done()):
            return None
        self._watched += age
        self._watching = detach("redis-sentinel-poll", self._look())
        return asyncio.wait([self._watching], timeout=2 * GRACE) if age > 2 * WATCH_INTERVAL else None

    def candidates(self, replicas: Sequence[Address]) -> Sequence[Address]:
        """The master's replicas."""
        return replicas

    async def _look(self) -> None:
        with suppress(ConnectionLost, OMSRuntimeException):  # open connections do not need the Sentinels
            await self._refresh(self._loop.time())

    async def close(self) -> None:
        """Stop watching."""
        if self._watching is not None:
            self._watching.cancel()
            await asyncio.wait([self._watching])

    async def _search(self) -> None:
        addresses = list(dict.fromkeys((*self._sentinels.servers.addresses, *self._others)))
        try:
            views = (await ask_all(self._sentinels, addresses, self._view, GRACE)).values()
        except UnknownMaster:
            raise
        except ConnectionLost as lost:
            step = "Start the Sentinels: new connections need one to name the master"
            raise ConnectionLost(f"no Sentinel answers: {lost}", next_step=step) from lost
        newest = max(views, key=lambda view: (view.epoch, view.electing))
        self._others = newest.others
        self.retries.failover = newest.down_after
        if newest.electing:
            raise ConnectionLost(f"the Sentinels are electing a master for {self._name}", next_step="Try again")
        self._master = newest.master

    async def _view(self, node: Node) -> _View:
        state, address, others = await node.ask(
            *[("SENTINEL", question, self._name) for question in ("MASTER", "GET-MASTER-ADDR-BY-NAME", "SENTINELS")]
        )
        if isinstance(address, NoPermissionError):
            raise translate_error(address, "SENTINEL GET-MASTER-ADDR-BY-NAME")
        if not isinstance(address, list):
            step = "Set the attribute master_name to one of SENTINEL MASTERS"
            raise UnknownMaster(f"the Sentinel {shown(node.address)} has no master {self._name!r}", next_step=step)
        master = address[0].decode(), int(address[1])
        peers = [] if isinstance(others, ResponseError) else [_address_in(as_dict(each)) for each in others]
        if isinstance(state, ResponseError):
            return _View(-1, master, False, RECONNECT_TIMEOUT, peers)
        facts = as_dict(state)
        electing = b"failover_in_progress" in facts[b"flags"] and _address_in(facts) == master
        return _View(
            int(facts[b"config-epoch"]), master, electing, int(facts[b"down-after-milliseconds"]) / 1000, peers
        )


def _address_in(facts: dict[bytes, bytes]) -> Address:
    return facts[b"ip"].decode(), int(facts[b"port"])


class Shards(Topology):
    """The masters of a cluster. An account that may not ask for the slots learns them from redirections."""

    sharded = True

    def __init__(self, dialer: Dialer) -> None:
        super().__init__(dialer)
        self._nodes = list(dialer.servers.addresses)
        self._turn = 0
        self._owners: list[Address | None] = [None] * SLOTS
        self._masters: list[Address] | ResponseError = []

    def known(self, key: str | None) -> Address:
        """The master of a key, as last seen; any node if there is no key, or its master is not known."""
        return (None if key is None else self._owners[slot_of(key)]) or self._master

    def candidates(self, replicas: Sequence[Address]) -> Sequence[Address]:  # noqa: ARG002 - those of one shard
        """All known nodes."""
        return self._nodes

    def moved(self, slot: int, address: Address) -> None:
        """Note the new master of a slot."""
        self._owners[slot] = address
        if address not in self._nodes:
            self._nodes.append(address)

    async def is_master(self, address: Address) -> bool:
        """Whether a server is still a master. One that imports its first slot is not listed yet."""
        await self._refresh(self._loop.time())
        return isinstance(self._masters, ResponseError) or address in self._masters or address not in self._nodes

    async def masters(self) -> list[Address | None]:
        """The servers that have keys. Raises as `locate`."""
        await self._refresh(self._loop.time())
        if isinstance(self._masters, ResponseError):
            raise translate_error(self._masters, "CLUSTER SLOTS")
        return [*self._masters]

    async def _search(self) -> None:
        # Rotate the nodes, so that one that is partitioned from the others is not always the one asked.
        self._turn += 1
        first = self._turn % len(self._nodes)
        nodes = self._nodes[first:] + self._nodes[:first]
        try:
            found = await ask_all(self.dialer, nodes[:_ASKED_AT_ONCE], _slots)
        except ConnectionLost:
            if len(nodes) <= _ASKED_AT_ONCE:
                raise
            found = await ask_all(self.dialer, nodes[_ASKED_AT_ONCE:], _slots)
        self._master, ranges = found.popitem()
        self._owners = [None] * SLOTS
        if isinstance(ranges, ResponseError):
            self._masters = ranges
            return
        for low, high, (master, *_) in ranges:
            self._owners[low : high + 1] = [master] * (high + 1 - low)
        self._masters = list(dict.fromkeys(servers[0] for _, _, servers in ranges))
        named = (server for _, _, servers in ranges for server in servers)
        self._nodes = list(dict.fromkeys((*self.dialer.servers.addresses, *named)))


async def _slots(node: Node) -> list[tuple[int, int, list[Address]]] | ResponseError:
    """Each range of slots with its master and replicas."""
    (ranges,) = await node.ask(("CLUSTER", "SLOTS"))
    if isinstance(ranges, NoPermissionError):
        return ranges
    if isinstance(ranges, ResponseError) or not ranges:
        step = "Put the nodes of a running cluster in the URL"
        raise ConnectionLost(f"{shown(node.address)} knows no slots: {ranges or 'none are assigned'}", next_step=step)
    return [
        (low, high, [announced((host or b"").decode(), port, node.address) for host, port, *_ in servers])
        for low, high, *servers in ranges
    ]


def announced(host: str, port: int, asked: Address) -> Address:
    """Resolve an address that a cluster node announces. An empty host or `?` means the host of the node that was
    asked."""
    return asked[0] if host in ("", "?") else host, port


async def ask_all[T](
    dialer: Dialer,
    addresses: Sequence[Address],
    question: Callable[[Node], Awaitable[T]],
    grace: float = 0.0,
    refusal_counts: bool = False,
) -> dict[Address, T]:
    """Ask servers at once, each on a new connection. Return the answers that come within `grace` seconds of the first.

    With `refusal_counts`, a refused login leaves the others `GRACE` seconds. If none answers, raises the most specific
    error.
    """

    async def ask(address: Address) -> T:
        node = await dialer.dial(address)
        try:
            return await question(node)
        finally:
            await node.close()

    tasks = {address: asyncio.ensure_future(ask(address)) for address in addresses}
    try:
        pending = set(tasks.values())
        while pending:
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            failures = [task.exception() for task in done]
            if None in failures:
                await _wait_for_the_rest(dialer, tasks, grace)
                break
            if refusal_counts and any(isinstance(each, OMSSecurityException) for each in failures):
                await _wait_for_the_rest(dialer, tasks, GRACE)
                break
    finally:
        for task in tasks.values():
            task.cancel()
        await asyncio.gather(*tasks.values(), return_exceptions=True)
    ended = {address: task for address, task in tasks.items() if not task.cancelled()}
    answers = {address: task.result() for address, task in ended.items() if task.exception() is None}
    if not answers:
        errors = [failure for task in ended.values() if (failure := task.exception()) is not None]
        raise min(errors, key=lambda each: (isinstance(each, ConnectionLost), each.__cause__ is not None))
    return answers


async def _wait_for_the_rest[T](dialer: Dialer, tasks: Mapping[Address, asyncio.Future[T]], grace: float) -> None:
    if not grace:
        return
    await asyncio.wait(tasks.values(), timeout=_SILENT_GRACE)
    if expected := [task for address, task in tasks.items() if not task.done() and address not in dialer.silent]:
        await asyncio.wait(expected, timeout=grace - _SILENT_GRACE)
    dialer.silent.difference_update(tasks)
    dialer.silent.update(address for address, task in tasks.items() if not task.done())


async def discover(dialer: Dialer, sentinels: Dialer | None, master_name: str | None) -> Topology:
    """Detect whether the URL names plain servers, Sentinels or a cluster. `sentinels`: the Sentinels' own account, if
    they have one.

    Raises ConnectionLost; `Code.UNAUTHORIZED`; `Code.BAD_PARAMETER` for a missing or needless `master_name`.
    """
    greeter, mode = await _greet(sentinels or dialer)
    if mode == b"sentinel":
        greeter = msgspec.structs.replace(greeter, database=0)
        return Sentinels(dialer, greeter, master_name or await _only_master(greeter))
    if master_name is not None:
        step = "Name the Sentinels in the URL (their usual port is 26379), or leave it out"
        raise bad_argument("master_name is set, but the URL names no Sentinel", next_step=step, field="master_name")
    return Shards(dialer) if mode == b"cluster" else Topology(dialer)


async def _greet(dialer: Dialer) -> tuple[Dialer, bytes]:
    """Return a login that the hosts of the URL accept, and their mode."""
    addresses = dialer.servers.addresses
    try:
        return dialer, (await ask_all(dialer, addresses, _mode, refusal_counts=True)).popitem()[1]
    except OMSSecurityException:  # Sentinels often have no password, though their servers have
        nobody = msgspec.structs.replace(dialer.servers, user="", key=str)
        anonymous = Dialer(nobody, lambda _: None, silent=dialer.silent)
        with suppress(OMSSecurityException, ConnectionLost):
            if b"sentinel" in (await ask_all(anonymous, addresses, _mode, refusal_counts=True)).values():
                return anonymous, b"sentinel"
        if not dialer.silent:
            raise
    return dialer, (await ask_all(dialer, addresses, _mode)).popitem()[1]  # a slow host may yet accept the login


async def _mode(node: Node) -> bytes:
    return node.mode


async def _only_master(sentinels: Dialer) -> str:
    found = await ask_all(sentinels, sentinels.servers.addresses, lambda node: node.ask(("SENTINEL", "MASTERS")))
    (masters,) = found.popitem()[1]
    step = "Name one: redis://HOSTS?master_name=NAME"
    if isinstance(masters, NoPermissionError):
        text = "the Sentinels' account may not list their masters"
        raise bad_argument(text, next_step=f"{step}; or allow +sentinel|masters", field="master_name")
    known = [] if isinstance(masters, ResponseError) else sorted(as_dict(each)[b"name"].decode() for each in masters)
    if len(known) != 1:
        text = f"the Sentinels list {' and '.join(known) or 'no master'}"
        raise bad_argument(text, next_step=step, field="master_name")
    return str(known[0])
