"""Finds out on connecting what a server and an account allow. Nothing is written.

Managed services restrict scripts and hide their shards, and neither their name nor their version tells how.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from typing import Any, NamedTuple

from redis.exceptions import MovedError, NoPermissionError, ResponseError

from openmessaging.drivers.redis import names, scripts
from openmessaging.drivers.redis.connection import MAX_ARGUMENTS, Connection, is_detour, script
from openmessaging.drivers.redis.failures import is_cross_slot, is_refusal
from openmessaging.drivers.redis.node import Command, ConnectionLost, Node, parse_info
from openmessaging.drivers.redis.topology import Shards, Topology
from openmessaging.model.errors import Code, error

OLDEST = (7, 0)
IN_SCRIPTS = (
    *("DEL ?", "EXISTS ?", "EXPIRE ? 1", "HDEL ? f", "HGETALL ?", "HINCRBY ? f 1", "HMGET ? f", "HSET ? f v"),
    *("HSETNX ? f v", "TIME", "ZADD ? 1 m", "ZRANGE ? 0 0", "ZREM ? m", "ZSCORE ? m"),
)
"""The commands that the scripts run on metadata keys, other than those that are tried on connecting."""
_FOR_JOBS = (
    *IN_SCRIPTS,
    *("HEXISTS ? f", "HKEYS ?", "HLEN ?", "HSTRLEN ? f", "PERSIST ?", "SADD ? m", "SMEMBERS ?", "SREM ? m"),
    *("ZCARD ?", "ZCOUNT ? 0 0", "ZLEXCOUNT ? - +", "ZREMRANGEBYRANK ? 0 0"),
    *("XACK ? g 0", "XADD ? * f v", "XCLAIM ? g c 0 0", "XDEL ? 0", "XGROUP DELCONSUMER ? g c", "XINFO GROUPS ?"),
    *("XLEN ?", "XPENDING ? g", "XRANGE ? - +", "XREAD STREAMS ? 0", "XREVRANGE ? + -", "XTRIM ? MAXLEN 0"),
)
"""The commands that the job table needs."""
OTHER_LAYOUT = (
    "this database needs the key layout of a cluster, but has queues in the layout of a single server, "
    "whose settings, partitions, retries and jobs cannot be used"
)
LEAVE_OTHER_LAYOUT = (
    f"Drain them from a copy that has neither shards nor the key {names.LAYOUT}, and use an empty database here. "
    f"To give them up instead, delete the keys {', '.join(names.STANDALONE_KEYS)}"
)
_PROBED_SLOTS = 8
"""More than two, because a proxy may accept keys of different slots that happen to be on one shard."""


class Features(NamedTuple):
    """What an account can do on a server."""

    has_scripts: bool
    """Whether it may run scripts on the keys `__oms:*`."""
    refused_commands: Sequence[str] = ()
    """The commands of the job table that it may not run on those keys."""
    script_error: str | None = None
    """The server's error for a script like those of the job table."""

    @property
    def has_job_table(self) -> bool:
        """Whether the job table works. Otherwise the job store is emulated."""
        return self.has_scripts and not self.refused_commands and self.script_error is None


async def detect(topology: Topology) -> tuple[Topology, Features]:
    """Return the topology to use, with its layout of keys and its limits set, and the account's features.

    Raises ConnectionLost; `Code.UNAUTHORIZED`; `Code.CANNOT_BUILD_AN_ACCESS_POINT` if the server is too old or has
    queues that would be hidden, and `Code.SERVICE_NOT_AVAILABLE` if it stays unavailable.
    """
    node = await topology.dialer.dial(await topology.locate(None))
    try:
        node.check_master()
        await _check_version(node)
        if not await _has_scripts(node):
            return topology, Features(has_scripts=False)

        if not topology.sharded:
            topology = await _choose_layout(topology, node)

        features = await _try_scripts(topology, node)
        topology.needs_declared_keys = features.script_error is not None
        if topology.sharded:
            topology.limits_arguments = await _limits_arguments(node)
    finally:
        await node.close()

    return topology, features


async def _check_version(node: Node) -> None:
    version = node.facts.get(b"version")
    if version is None:
        (info,) = await node.ask(("INFO", "server"))
        version = parse_info(info).get(b"redis_version", b"")

    numbers = tuple(int(each) for each in version.split(b".")[:2] if each.isdigit())
    if len(numbers) == 2 and numbers < OLDEST:
        text = f"the server is Redis {version.decode()}, whose streams and scripts lack what the driver needs"
        step = (
            "Use Redis 7.0 or newer, or Valkey. On a managed service, raise the engine's version; "
            "from Azure Cache for Redis, move to Azure Managed Redis"
        )
        raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, text, next_step=step)


async def _has_scripts(node: Node) -> bool:
    # A cluster checks permissions before it redirects.
    answers = await node.ask(
        ("SCRIPT", "LOAD", scripts.REFUSED),
        ("EVALSHA", "0" * 40, 1, names.REGISTRY),
        ("HGET", names.REGISTRY, ""),
        ("TYPE", names.REGISTRY),
    )
    return not any(isinstance(each, NoPermissionError) or "unknown command" in str(each) for each in answers)


async def _choose_layout(topology: Topology, node: Node) -> Topology:
    """Use a cluster's layout if a server that calls itself standalone has slots, or has data in that layout."""
    across_slots = script(scripts.REFUSED, [_probe_key(number) for number in range(_PROBED_SLOTS)])
    commands = [across_slots, ("TYPE", names.LAYOUT), *[("TYPE", key) for key in names.STANDALONE_KEYS]]
    answers = await node.ask(*commands)

    if is_cross_slot(answers[0]) or isinstance(answers[0], MovedError):
        (ranges,) = await node.ask(("CLUSTER", "SLOTS"))
        if ranges and isinstance(ranges, list):  # It expects clients to find the shards themselves.
            shards = Shards(topology.dialer)
            shards.retries = topology.retries
            return shards

    if any(map(is_detour, answers)):  # A server that is still loading must not be taken for an empty one.
        async with Connection(topology) as connection:
            answers = await connection.replies(*commands)

    refusal, marker, *standalone = answers
    topology.sharded = is_cross_slot(refusal) or marker == b"hash"
    if topology.sharded and b"hash" in standalone:
        raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, OTHER_LAYOUT, next_step=LEAVE_OTHER_LAYOUT)
    return topology


async def _try_scripts(topology: Topology, node: Node) -> Features:
    loaded, *answers = await node.ask(("SCRIPT", "LOAD", scripts.LIKE_JOB_SCRIPTS), *_script_probes(0))
    if is_refusal(loaded):
        return Features(has_scripts=True, script_error=str(loaded))

    if any(map(is_detour, answers)):
        answers = await _probe_any_slot(topology)

    refused = answers[0] if isinstance(answers[0], list) else []
    failures = [str(each) for each in answers if isinstance(each, ResponseError)]
    return Features(True, [name.decode() for name in refused], next(iter(failures), None))


async def _probe_any_slot(topology: Topology) -> list[Any]:
    """Try one slot after another, so that connecting does not depend on a particular master."""
    outage = topology.retries.begin()
    numbers = count()
    async with Connection(topology) as connection:
        while True:
            try:
                return await connection.ask(*_script_probes(next(numbers)))
            except ConnectionLost as lost:
                await outage.wait(lost.error())


def _script_probes(number: int) -> list[Command]:
    keys = [_probe_key(number)]
    return [script(scripts.REFUSED, keys, *_FOR_JOBS), script(scripts.LIKE_JOB_SCRIPTS, keys)]


async def _limits_arguments(node: Node) -> bool:
    """Return whether a long command fails. The server may close the connection for it, so this must come last."""
    try:
        (answer,) = await node.ask(script(scripts.LIKE_JOB_SCRIPTS, [_probe_key(0)], *[""] * MAX_ARGUMENTS))
    except ConnectionLost:
        return True

    return isinstance(answer, ResponseError) and not is_detour(answer)


def _probe_key(number: int) -> str:
    return f"{names.PREFIX}{{{number}}}:probe"
