"""`Driver.check_uses` for Redis: read-only checks of ACL permissions, queue settings, persistence and replicas. Nothing
is changed."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress

from redis.exceptions import NoPermissionError

from openmessaging.drivers.checking import Check, Problems, declared_in
from openmessaging.drivers.redis import names
from openmessaging.drivers.redis.catalog import Catalog, Queue, trimming
from openmessaging.drivers.redis.celery import name_conflict
from openmessaging.drivers.redis.connection import Connection
from openmessaging.drivers.redis.failures import RIGHTS, is_refusal
from openmessaging.drivers.redis.features import IN_SCRIPTS, LEAVE_OTHER_LAYOUT, OTHER_LAYOUT, Features
from openmessaging.drivers.redis.node import Address, Command, ConnectionLost, as_dict, parse_info, shown
from openmessaging.drivers.redis.plain import MORE_RIGHTS, harmless_add
from openmessaging.model import dead_letter
from openmessaging.model.driver.checking import NotChecked, Problem, Use
from openmessaging.model.errors import Code, OMSRuntimeException, OMSSecurityException, OMSUnsupportException

_LOGIN_TIMEOUT = 3.0
"""Seconds after which a replica that does not answer is left unchecked."""


def of(catalog: Catalog, features: Features, uses: Sequence[Use], wait_replicas: int | None) -> Iterator[Check]:
    """The checks of a program's uses, its account and the servers."""
    declared = declared_in(uses)
    for use in uses:
        yield use.queue, _of_use(catalog, use, use.queue in declared)
    yield "the keys that Celery uses", _of_celery(catalog, uses)
    yield "the rights on the keys __oms:*", _of_account(features)
    if catalog.scripted and catalog.connection.topology.sharded:
        yield "the layout of the keys", _of_layout(catalog.connection)
    if any(use.sends for use in uses):
        yield "the server's settings", _of_settings(catalog.connection)
        yield "the wait for replicas", _of_replication(catalog.connection, wait_replicas)
    yield "the login at replicas", _of_replicas(catalog.connection)


async def _of_use(catalog: Catalog, use: Use, declared: bool) -> Problems:
    """Check one use of a queue: its settings, its existence, and the account's permissions."""
    needed = use.sends or use.group is not None or use.settings is not None
    try:
        queue = await catalog.find(use.queue)
    except OMSRuntimeException as failure:
        if failure.code not in (Code.FORBIDDEN, Code.BAD_PARAMETER):
            raise
        yield _problem(use, failure, needed)
        return

    if problem := _settings_problem(catalog, use, queue):
        yield problem

    if queue is None and not declared and catalog.default_partitions is None:
        yield Problem(f"there is no queue {use.queue}", "Create it, or turn auto_create on", use.group is not None)

    async for problem in _of_permissions(catalog, use, queue):
        yield problem


def _settings_problem(catalog: Catalog, use: Use, queue: Queue | None) -> Problem | None:
    """Report declared settings that are refused, or that would start to trim another program's stream."""
    if use.settings is None:
        return None

    try:
        settings = catalog.accepted(use.settings, use.partitions, queue)
    except OMSRuntimeException as failure:
        fatal = isinstance(failure, OMSUnsupportException) or failure.code in (Code.FORBIDDEN, Code.BAD_PARAMETER)
        return _problem(use, failure, fatal)

    if queue is None or queue.retention is not None:
        return None

    if setting := trimming(settings):
        text = f"{use.queue} has no settings of this library yet, and {setting} will delete its entries"
        return Problem(text, "Leave that setting out if other programs read the stream", fatal=False)
    return None


async def _of_permissions(catalog: Catalog, use: Use, queue: Queue | None) -> Problems:
    """Report the commands that the account may not run on a queue's stream, or on its dead-letter queue."""
    stream = catalog.spellings(use.queue)[-1].native if queue is None else queue.streams[0]
    commands: list[Command] = [harmless_add(stream)] if use.sends else []
    if use.group is not None:
        commands += await _receiving(catalog, queue, stream, use.group)
    if refused := await _refused(catalog.connection, commands):
        yield Problem(f"the account may not run {refused} on {stream}, for {use.queue}", RIGHTS)

    if use.group is not None:
        buried = catalog.spellings(dead_letter.queue_of(use.queue, use.group))[-1].native
        if await _refused(catalog.connection, [harmless_add(buried)]):
            text = f"the account may not run XADD on {buried}, where the group {use.group} puts its dead letters"
            yield Problem(text, RIGHTS, fatal=False)


async def _of_celery(catalog: Catalog, uses: Sequence[Use]) -> Problems:
    """Report the queues whose key Celery uses. One that exists gets only a warning, since bindings outlive Celery."""
    queues = [use.queue for use in uses]
    queues += [dead_letter.queue_of(use.queue, use.group) for use in uses if use.group is not None]
    by_key = {catalog.spellings(name)[-1].native: name for name in queues}
    declared = declared_in(uses)

    for key, binding in (await catalog.celery.find(list(by_key))).items():
        name = by_key[key]
        try:
            queue = await catalog.find(name)
        except OMSRuntimeException as failure:
            if failure.code not in (Code.FORBIDDEN, Code.BAD_PARAMETER):  # the latter while Celery's list exists
                raise
            queue = None

        if queue is not None:
            needs_key = key in queue.streams
        elif name in declared:
            needs_key = declared[name].partitions == 1
        else:
            needs_key = catalog.default_partitions in (None, 1)

        if needs_key:
            conflict = name_conflict(key, binding)
            yield Problem(conflict.reason, conflict.next_step, fatal=queue is None or queue.lacks_stream)


def _problem(use: Use, failure: OMSRuntimeException, fatal: bool) -> Problem:
    return Problem(f"{use.queue}: {failure.reason}", failure.next_step or RIGHTS, fatal)


async def _receiving(catalog: Catalog, queue: Queue | None, stream: str, group: str) -> list[Command]:
    """A consumer's commands, with invalid arguments so that they do nothing."""
    commands: list[Command] = [
        ("XINFO", "GROUPS", stream),
        ("XREADGROUP", "GROUP", group, "c", "STREAMS", stream, "none"),
        ("XACK", stream, group, "none"),
        ("XPENDING", stream, group),
        ("XCLAIM", stream, group, "c", "none", "0-1"),
    ]
    with suppress(OMSSecurityException):  # XINFO is among the commands
        if queue is None or await catalog.group_name(queue, group) not in await catalog.groups(stream):
            commands.append(("XGROUP", "CREATE", stream, group, "none"))
    return commands


async def _refused(connection: Connection, commands: Sequence[Command]) -> str:
    answers = await connection.replies(*commands) if commands else []
    return ", ".join(
        each[0] for each, answer in zip(commands, answers, strict=True) if isinstance(answer, NoPermissionError)
    )


async def _of_account(features: Features) -> Problems:
    if not features.has_scripts:
        text = (
            "the account may not run scripts or use the keys __oms:*, "
            "so a repeated send may be stored twice, and nothing is trimmed"
        )
        yield Problem(text, MORE_RIGHTS, fatal=False)
        return

    always_needed = {command.split()[0] for command in IN_SCRIPTS}
    if refused := ", ".join(name for name in features.refused_commands if name in always_needed):
        yield Problem(f"the account may not run {refused} on the keys __oms:*", RIGHTS, fatal=False)
    elif refused := ", ".join(features.refused_commands):
        text = f"the account may not run {refused} on the keys __oms:*, so the job store of any tasks is emulated"
        yield Problem(text, RIGHTS, fatal=False)

    if features.script_error is not None:
        text = f"the server restricts scripts, so the job store of any tasks is emulated: {features.script_error}"
        yield Problem(text, "Use a server that lets scripts have flags and undeclared keys", fatal=False)


async def _of_layout(connection: Connection) -> Problems:
    """Report data that was imported into a cluster. Earlier releases ran beside it, so it is only a warning."""
    for key in names.STANDALONE_KEYS:
        if await connection.replies(("TYPE", key)) == [b"hash"]:
            yield Problem(OTHER_LAYOUT, LEAVE_OTHER_LAYOUT, fatal=False)
            return


async def _of_replicas(connection: Connection) -> Problems:
    """Log in to each server that may become a master: accounts are not replicated."""

    async def log_in(address: Address) -> Exception | None:
        try:
            async with asyncio.timeout(_LOGIN_TIMEOUT):
                await (await connection.topology.dialer.dial(address)).close()
        except (OMSRuntimeException, ConnectionLost, TimeoutError) as failure:
            return failure
        return None

    (role,) = await connection.replies(("ROLE",))
    replicas = role[2] if isinstance(role, list) and role[0] == b"master" else ()
    addresses = list(connection.topology.candidates([(host.decode(), int(port)) for host, port, _ in replicas]))
    failures = dict(zip(map(shown, addresses), await asyncio.gather(*map(log_in, addresses)), strict=True))
    refusing = [name for name, failure in failures.items() if isinstance(failure, OMSSecurityException)]
    if silent := ", ".join(name for name, failure in failures.items() if failure and name not in refusing):
        yield NotChecked.of(f"the login at {silent} (no answer)", "Check that these nodes run and can be reached")
    if listed := ", ".join(refusing):
        text = (
            f"the login is refused by {listed}, "
            "so calls will fail as unauthorized if a failover makes such a replica a master"
        )
        yield Problem(text, "Run ACL SETUSER on each node, and save it (ACL SAVE or CONFIG REWRITE)", fatal=False)


async def _of_settings(connection: Connection) -> Problems:
    settings = await _read_settings(connection)
    has_log = settings.get(b"appendonly")
    syncs = settings.get(b"appendfsync")
    policy = settings.get(b"maxmemory-policy")

    unknown = []
    step = "Set appendonly yes and appendfsync always. On a managed service, turn on persistence or add a replica"
    if has_log == b"no":
        yield Problem(
            "Redis writes no log (appendonly is off), so a restart loses everything since its last snapshot",
            step,
            fatal=False,
        )
    elif syncs is None:
        unknown.append("persistence")
    elif syncs != b"always":
        yield Problem("Redis answers before it syncs, so a power failure loses the last sends", step, fatal=False)

    if policy is None:
        unknown.append("eviction")
    elif policy.startswith(b"allkeys") and settings.get(b"maxmemory") != b"0":
        text = "Redis evicts keys when its memory is full, and so deletes whole queues"
        yield Problem(text, "Set maxmemory-policy noeviction", fatal=False)

    if unknown:
        step = "Allow +config|get, or look up appendfsync and maxmemory-policy yourself"
        yield NotChecked.of(f"{' and '.join(unknown)} (the server does not show its settings)", step)


async def _read_settings(connection: Connection) -> dict[bytes, bytes | None]:
    """Read the settings for persistence and eviction. Managed services refuse CONFIG, but show some in INFO."""
    wanted = ("appendonly", "appendfsync", "maxmemory", "maxmemory-policy")
    (reply,) = await connection.replies(("CONFIG", "GET", *wanted))
    settings = as_dict(reply) if isinstance(reply, list) else {}
    if len(settings) == len(wanted):
        return settings

    (reply,) = await connection.replies(("INFO",))
    info = parse_info(reply)
    settings.setdefault(b"maxmemory", info.get(b"maxmemory"))
    settings.setdefault(b"maxmemory-policy", info.get(b"maxmemory_policy"))
    if info.get(b"aof_enabled") == b"0":
        settings.setdefault(b"appendonly", b"no")
    return settings


async def _of_replication(connection: Connection, wait_replicas: int | None) -> Problems:
    role, waited = await connection.replies(("ROLE",), ("WAIT", 0, 1))
    replicas = len(role[2]) if isinstance(role, list) and role[0] == b"master" else None

    if wait_replicas is None:
        if replicas != 0 and (is_refusal(role) or is_refusal(waited)):
            yield _no_wait(role, waited)
    elif replicas is None and wait_replicas:
        yield NotChecked.of("the number of replicas (the server does not show its role)", "Allow +role")
    elif replicas is not None and replicas < wait_replicas:
        text = f"wait_replicas is {wait_replicas}, but the master has {replicas}, so sends fail"
        yield Problem(text, "Bring the replicas back, or lower wait_replicas", fatal=False)


def _no_wait(role: object, waited: object) -> Problem:
    """Explain why sends wait for no replica, given the replies to ROLE and WAIT."""
    if NoPermissionError in (type(role), type(waited)):
        cause = "the account may not run ROLE and WAIT"
        step = "Allow +role +wait, or set the attribute wait_replicas=0 if there is no replica"
    elif is_refusal(waited):
        cause = "the server refuses WAIT"
        step = "Set the attribute wait_replicas=0 to accept that"
    else:
        cause = "the server refuses ROLE"
        step = "Set the attribute wait_replicas=1, or 0 if there is no replica"

    return Problem(f"{cause}, so sends wait for no replica and a failover can lose them", step, fatal=False)
