"""A consumer group as a durable consumer of a stream, over all its partitions.

A consumer that another program made is used as it is, or refused: its settings are never changed.
"""

from __future__ import annotations

import contextlib
import secrets
import time
from collections.abc import AsyncIterator, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from openmessaging.drivers.naming import in_use
from openmessaging.drivers.nats.connection import PAUSE, Connection, once_known
from openmessaging.drivers.nats.failures import code_of
from openmessaging.drivers.nats.layout import MAX_NAME_BYTES, NAMES, Stream, check_length
from openmessaging.drivers.nats.releases import forget_releases
from openmessaging.drivers.nats.times import rfc3339
from openmessaging.drivers.queues import no_group
from openmessaging.model.driver.settings import split_start
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.formats.stored import BROKER_SETTINGS
from openmessaging.model.spi import Backoff, GroupConfig, SubscriptionSpec
from openmessaging.system.attempts import Attempts

_NAME, _CONFIG = "oms-group", "oms-config"
"""Metadata keys of the consumers that this driver creates."""
_NOT_WRITTEN, _EXISTS = 10012, (10013, 10148)
_REMOVAL_TIMEOUT = 5.0
"""Seconds that the server may take to remove the files of a deleted consumer."""
_SEEK_TRIES = 5
"""A consumer that joins during a seek creates the group at its own start, so that the seek must be repeated."""
MARGIN = 0.1
"""Seconds by which `ack_wait` exceeds the lease, so that the lease ends here before the server redelivers."""
_PAUSED_MS = 100 * 365 * 86_400_000
"""The duration of a pause, in ms. NATS needs an end time, so this is 100 years."""
_TEMPORARY_NS = 60 * 10**9
"""The inactivity after which the server deletes a temporary consumer, such as that of a broadcast."""
_START = ("deliver_policy", "opt_start_seq", "opt_start_time")
_FILTERS = ("filter_subject", "filter_subjects")


class Group(msgspec.Struct):
    """A group's consumer, as the server describes it."""

    name: str
    config: GroupConfig
    info: dict[str, Any]

    @property
    def consumer(self) -> str:
        """The consumer's name in NATS."""
        return str(self.info["name"])

    @property
    def ours(self) -> bool:
        """Whether this driver made it."""
        return _CONFIG in (self.info["config"].get("metadata") or {})

    @property
    def subjects(self) -> list[str]:
        """The consumer's filter subjects."""
        config = self.info["config"]
        return list(config.get("filter_subjects") or [config.get("filter_subject") or ">"])

    @property
    def max_deliver(self) -> int:
        """The number of deliveries after which the server stops redelivering a message; -1: no limit."""
        return int(self.info["config"].get("max_deliver") or -1)

    @property
    def paused(self) -> bool:
        """Whether the consumer is paused."""
        return bool(self.info.get("paused"))

    @property
    def floor(self) -> int:
        """The sequence number below which all messages are acked."""
        # The server's floor stays behind what was skipped or deleted until the next ack.
        last = self.info["ack_floor" if self.info.get("num_ack_pending") else "delivered"]["stream_seq"]
        return max(int(last) + 1, int(self.info["config"].get("opt_start_seq", 0)))

    def lease_for(self, asked: float) -> float:
        """Return the effective invisible time for a requested one. Another program's `ack_wait` is never changed, and
        the default invisible time does not shorten it."""
        own = self.config.invisible_time
        is_shorter = asked < own and asked != GroupConfig().invisible_time
        return asked if not self.ours and (is_shorter or asked > own + 2 * MARGIN) else own

    def check(self, stream: Stream, backoff: Backoff) -> None:
        """Raise `Code.BAD_PARAMETER` if a setting of the consumer would lose messages, or withhold them."""
        config, step = self.info["config"], "Use another group"
        if config.get("deliver_subject"):
            why = f"is a push consumer: NATS sends its messages to {config['deliver_subject']}"
        elif (policy := config.get("ack_policy", "none")) != "explicit":
            why = f"has ack_policy {policy}, so a message that fails would count as acknowledged"
        elif config.get("headers_only"):
            why = "has headers_only, so its messages have no bodies"
        elif config.get("priority_groups"):
            why = "has priority groups, which this driver does not ask for"
        elif 0 < self.max_deliver <= backoff.max_delivery:
            why = f"has max_deliver {self.max_deliver}, so NATS could drop a message before it becomes a dead letter"
            step = f"Lift the limit: nats consumer edit {stream.native} {self.consumer} --max-deliver=-1"
            if self.max_deliver > 1:
                step += f"; or give Backoff(max_delivery={self.max_deliver - 1})"
        else:
            return
        raise bad_argument(f"group {self.name} of {stream.queue} {why}", next_step=step, field="group")


class Groups:
    """The consumer groups of all streams."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._backoffs: dict[tuple[str, str], Backoff] = {}
        """The back-offs given when joining other programs' consumers, which do not store one."""

    async def join(self, stream: Stream, spec: SubscriptionSpec) -> Group:
        """Return a subscription's group, creating it if needed. Raises `Code.FORBIDDEN` or `Code.BAD_PARAMETER`."""
        group = await self._find_or_create(stream, spec)
        backoff = spec.config.backoff if spec.update or not group.ours else group.config.backoff
        group.check(stream, backoff)
        if not group.ours:
            self._backoffs[stream.native, group.consumer] = backoff
            return replace(group, config=replace(group.config, backoff=backoff))
        config = group.info["config"] | _settings(spec.group, spec.config, group.info["config"]["metadata"])
        if not spec.update or config == group.info["config"]:
            return group
        return self._group_of(spec.group, await self._write(stream, spec.group, config, "update"))

    async def _find_or_create(self, stream: Stream, spec: SubscriptionSpec) -> Group:
        try:
            return await self.find(stream, spec.group)
        except OMSRuntimeException as missing:
            if missing.code != Code.DESTINATION_NOT_FOUND:
                raise
        if stream.unseen is not None:  # without the stream's subjects, a new consumer could get the wrong ones
            reason = f"there is no group {spec.group} of {stream.queue}, and {stream.unseen}"
            raise error(Code.FORBIDDEN, reason, next_step="Allow that, or have the consumer created")
        config = plan(stream, spec)
        if spec.config.start == "latest":  # a consumer with the policy `new` does not report its start position
            state = (await self._connection.manage(stream.queue, f"STREAM.INFO.{stream.native}"))["state"]
            config |= start_of(f"offset:{state['last_seq'] + 1}")
        try:
            return self._group_of(spec.group, await self._write(stream, spec.group, config, "create"))
        except OMSRuntimeException as failure:
            if code_of(failure) not in _EXISTS:
                raise
            return await once_known(lambda: self.find(stream, spec.group))  # created concurrently

    async def find(self, stream: Stream, name: str) -> Group:
        """Look up a group. Raises `Code.FORBIDDEN` or `Code.DESTINATION_NOT_FOUND`."""
        found: dict[str, Group] = {}
        failures: dict[str, OMSRuntimeException] = {}

        async def exists(consumer: str) -> bool:
            if consumer not in found and consumer not in failures and len(consumer.encode()) <= MAX_NAME_BYTES:
                try:
                    info = await self._call_api(stream, name, f"CONSUMER.INFO.{stream.native}.{consumer}")
                    found[consumer] = self._group_of(name, info)
                except OMSRuntimeException as failure:
                    if failure.code not in (Code.DESTINATION_NOT_FOUND, Code.FORBIDDEN):
                        raise
                    failures[consumer] = failure
            return consumer in found

        consumer = await in_use(NAMES.group_spellings(name), exists)
        if await exists(consumer) and _serves(found[consumer], stream):
            return found[consumer]
        if await exists(consumer := consumer_of(stream, name)):
            return found[consumer]
        raise failures.get(consumer) or no_group(stream.queue, name)

    async def _call_api(self, stream: Stream, group: str, name: str, body: Any = None) -> dict[str, Any]:
        return await self._connection.manage(f"group {group} of {stream.queue}", name, body)

    async def _write(self, stream: Stream, name: str, config: dict[str, Any], action: str) -> dict[str, Any]:
        """Create or update a consumer. Retries while the server is still removing the files of a deleted one with the
        same name."""
        call = f"CONSUMER.CREATE.{stream.native}.{config.get('durable_name') or config['name']}"
        body = {"stream_name": stream.native, "config": config, "action": action}
        attempts = Attempts(_REMOVAL_TIMEOUT if action == "create" else 0, longest=PAUSE)
        while True:
            try:
                return await self._call_api(stream, name, call, body)
            except OMSRuntimeException as failure:
                if code_of(failure) != _NOT_WRITTEN or not await attempts.pause():
                    raise

    async def all(self, stream: Stream) -> list[Group]:
        """The groups of a queue."""
        found = []
        for info in await self._connection.pages(stream.queue, f"CONSUMER.LIST.{stream.native}", "consumers"):
            name = (info["config"].get("metadata") or {}).get(_NAME, info["name"])
            if info["name"] not in (*NAMES.group_spellings(name), consumer_of(stream, name)):
                name = info["name"]  # the group of one subject, seen from the whole stream
            group = self._group_of(name, info)
            if info["config"].get("durable_name") and _serves(group, stream):
                found.append(group)
        return found

    async def pause(self, stream: Stream, name: str, paused: bool) -> None:
        """Pause or resume a group. Needs server 2.11. Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        group = await self.find(stream, name)
        until = {"pause_until": rfc3339(time.time_ns() // 1_000_000 + _PAUSED_MS)} if paused else {}
        await self._call_api(stream, name, f"CONSUMER.PAUSE.{stream.native}.{group.consumer}", until)

    async def delete(self, stream: Stream, group: Group) -> None:
        """Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        await self._call_api(stream, group.name, f"CONSUMER.DELETE.{stream.native}.{group.consumer}")
        if not group.config.broadcast:
            await forget_releases(self._connection, f"{stream.native}.{group.consumer}")

    async def seek(self, stream: Stream, name: str, to: str | Sequence[int | None], ends: tuple[int, int]) -> None:
        """Seek by recreating the consumer with its settings. `ends`: the stream's first and next offset."""
        group = await self.find(stream, name)
        position = to if isinstance(to, str) else _one_offset(stream, group, to, ends)
        start = start_of(f"offset:{ends[1]}" if position == "latest" else position)
        if stream.retention == "workqueue" and to != "earliest":
            reason = f"{stream.queue} is a work queue, whose groups can start only at `earliest`"
            raise bad_argument(reason, next_step="Purge the queue to skip its messages", field="to")
        before = group.info["config"]
        await self._write(stream, name, before, "update")  # fails before the deletion if the user may not create it
        config = {field: value for field, value in before.items() if field not in _START} | start
        async with self._holding(stream, group):
            for tries_left in reversed(range(_SEEK_TRIES)):
                await self.delete(stream, group)
                try:
                    await self._write(stream, name, config, "create")
                    return
                except OMSRuntimeException as failure:
                    if code_of(failure) not in _EXISTS or not tries_left:
                        raise

    @contextlib.asynccontextmanager
    async def _holding(self, stream: Stream, group: Group) -> AsyncIterator[None]:
        """Keep a group's messages from being deleted as consumed, while its consumer does not exist."""
        if not stream.trimmed and stream.retention != "interest":
            yield
            return
        name = f"oms-seek-{secrets.token_hex(8)}"
        filters = {field: value for field, value in group.info["config"].items() if field in _FILTERS}
        config = {"name": name, "ack_policy": "explicit", "inactive_threshold": _TEMPORARY_NS, **filters}
        await self._write(stream, group.name, config | {"num_replicas": stream.replicas}, "create")
        yield
        await self._call_api(stream, group.name, f"CONSUMER.DELETE.{stream.native}.{name}")

    def _group_of(self, name: str, info: dict[str, Any]) -> Group:
        native = info["config"]
        waits = min(native.get("backoff") or [native.get("ack_wait", 0)]) / 1e9
        lease = max(waits - MARGIN, waits / 2) or GroupConfig().invisible_time
        config = GroupConfig(backoff=self._backoffs.get((info["stream_name"], info["name"]), Backoff()))
        stored = (native.get("metadata") or {}).get(_CONFIG, "")
        BROKER_SETTINGS.check_json(stored, f"the group {name}")
        with contextlib.suppress(msgspec.MsgspecError):  # another client may have created it
            config = msgspec.json.decode(stored, type=GroupConfig)
            if abs(config.invisible_time + MARGIN - waits) < 1e-6:
                return Group(name, config, info)
        return Group(name, replace(config, invisible_time=lease), info)


def consumer_of(stream: Stream, group: str) -> str:
    """The name for a group's new consumer. Queues that are subjects of one stream share its consumer names, so the
    subject is appended."""
    name = NAMES.group_spellings(group)[-1]
    if stream.subject is None or stream.unseen is not None:
        return name
    return f"{name}__-{NAMES.group_spellings(stream.subject)[-1]}"


def plan(stream: Stream, spec: SubscriptionSpec) -> dict[str, Any]:
    """The configuration of a group's new consumer. Raises `Code.BAD_PARAMETER`."""
    consumer = consumer_of(stream, spec.group)
    check_length(consumer, "group")
    config = {
        "name": consumer,
        "durable_name": consumer,
        "ack_policy": "explicit",
        "replay_policy": "instant",
        "max_deliver": -1,
        "max_ack_pending": -1,
        **_settings(spec.group, spec.config, {}),
        **start_of(spec.config.start),
    }
    if stream.filter(None) != ">":
        config["filter_subject"] = stream.filter(None)
    if spec.broadcast:
        config["inactive_threshold"] = _TEMPORARY_NS
    return config


def _serves(group: Group, stream: Stream) -> bool:
    """Whether a consumer is a group of this queue, and not of another subject of its stream."""
    if stream.subject is None or stream.unseen is not None:
        return True
    return (stream.subjects if group.subjects == [">"] else group.subjects) == [stream.subject]


def _settings(name: str, config: GroupConfig, metadata: dict[str, str]) -> dict[str, Any]:
    """The updatable part of a consumer's configuration."""
    return {
        "ack_wait": round((config.invisible_time + MARGIN) * 1e9),
        "metadata": metadata | {_NAME: name, _CONFIG: msgspec.json.encode(config).decode()},
    }


def _one_offset(stream: Stream, group: Group, offsets: Sequence[int | None], ends: tuple[int, int]) -> str:
    if len(offsets) != stream.partitions:
        raise bad_argument(f"{len(offsets)} offsets for {stream.partitions} partitions", field="to")
    places = {group.floor if each is None else min(max(each, ends[0]), ends[1]) for each in offsets}
    if len(places) > 1:
        step = "Give one time or offset for all"
        raise bad_argument("a group has one position in NATS, for all partitions", next_step=step, field="to")
    return f"offset:{places.pop()}"


def start_of(start: str) -> dict[str, Any]:
    """The deliver policy for a position. Raises `Code.BAD_PARAMETER`."""
    if start == "earliest":
        return {"deliver_policy": "all"}
    if start == "latest":
        return {"deliver_policy": "new"}
    kind, number = split_start(start, "start")
    if kind == "offset":
        return {"deliver_policy": "by_start_sequence", "opt_start_seq": max(number, 1)}
    return {"deliver_policy": "by_start_time", "opt_start_time": rfc3339(number)}
