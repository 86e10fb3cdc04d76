"""Copying queues between two access points, preserving ids, times, keys, properties and order.

One task per source partition, priority partitions included, reads from the saved position and writes to the target. A
source that cannot be read by offset is consumed by a group, which acknowledges messages once the target has them.
"""

from __future__ import annotations

import asyncio
import logging
import time
import zlib
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from openmessaging.mirror.hold import PREFIX, Hold
from openmessaging.mirror.plan import Plan, Step, general_losses, step_of
from openmessaging.mirror.reader import Taken, after, base_of, begin_at, taken
from openmessaging.mirror.writer import PATIENCE, State, Writer
from openmessaging.model.destination import DEFAULT_NAMESPACE, check_name, split_name
from openmessaging.model.driver.replay import is_stale, stale_offset
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, OMSUnsupportException, bad_argument, error
from openmessaging.model.keys import partition_of_key
from openmessaging.model.spi import (
    Capability,
    Delivery,
    Driver,
    GroupConfig,
    ProducerEpoch,
    QueueInfo,
    SubscriptionSpec,
    missing_capability,
)
from openmessaging.runtime.aio.consuming.reader import Reader
from openmessaging.runtime.aio.primitives import settled
from openmessaging.system.attempts import Attempts
from openmessaging.system.loops import shielded

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint

_LOG = logging.getLogger("openmessaging.mirror")
MESSAGES = 1_000
"""Messages in one step: read, stored, and then the position moves."""
MAX_BYTES = 8 << 20
FINISH = 5.0
"""Seconds that a mirror which is stopped waits for the batch that it is writing."""
WAIT = 1.0
"""Seconds that a following mirror waits at the end of a partition before checking for new priority partitions."""
HOLD_INTERVAL = 10.0
"""Seconds between the moves of the group that holds messages in the source."""
QUIET = 2.0
"""Seconds without a message after which a source that is consumed counts as read to its end."""
REMEMBERED = 100_000
"""Number of ids remembered to drop duplicates from a consumed source."""
_INVISIBLE = 300.0

Progress = Callable[[str, int], object]
"""Called with a queue (full name) and how many of its messages are in the target since the last call."""


class Mirror:
    """Copies queues from one access point to another, and keeps the messages' ids, keys, properties and order.

    ```python
    mirror = Mirror(source, target, name="move", state=Path("move.json"))
    plan = await mirror.plan(["orders"])
    copied = await mirror.run(plan, lambda queue, count: print(queue, count))
    ```

    Args:
        source: The open access point to read from, with any driver.
        target: The open access point to write to, with any driver.
        name: Identifies the saved positions. A later mirror with the same name resumes from them.
        state: The file in which positions are saved if the target cannot store them.
        start: Where to begin in a queue that this mirror has not copied before: `earliest`, `latest`, `offset:<n>` or
            `ts:<ms>`. Default: `earliest`.
        follow: Whether to keep copying new messages until the mirror is cancelled. Default: False.
    """

    def __init__(
        self,
        source: AccessPoint,
        target: AccessPoint,
        *,
        name: str,
        state: Path,
        start: str = "earliest",
        follow: bool = False,
    ) -> None:
        self._from = source
        self._to = target
        self.name = check_name(name, "name")
        self._state_path = state
        self._start = start
        self._follow = follow

    async def plan(self, queues: Iterable[str] = ()) -> Plan:
        """Find out what would be copied, and what the target cannot represent. Nothing is copied yet.

        Args:
            queues: The names of the queues to copy. Default: all queues of the source's namespace.

        Returns:
            The plan to give to `run`.

        Raises:
            OMSDestinationException: The source lacks one of the queues (`ErrorKind.NOT_FOUND`).
            OMSUnsupportException: One of the systems cannot describe its queues, as with MQTT
                (`ErrorKind.UNSUPPORTED`).
        """
        source, target = await self._from.get_driver(), await self._to.get_driver()
        names = [self._from.full(queue) for queue in queues]
        try:
            names = names or sorted(await source.list_queues(self._from.namespace))
            steps = [await step_of(source, target, queue) for queue in names]
        except OMSUnsupportException as cause:
            raise missing_capability(Capability.ADMIN, "mirror") from cause
        return Plan(steps, general_losses(source, target))

    async def run(self, plan: Plan, progress: Progress) -> int:
        """Copy the queues of a plan. Queues that the target lacks are created.

        Args:
            plan: The result of `plan`.
            progress: Called after each batch with the queue's full name and the number of messages in the batch.

        Returns:
            The number of messages that were copied.

        Raises:
            OMSMessageFormatException: A body is too large for the target (`ErrorKind.TOO_LARGE`).
            OMSRuntimeException: The saved positions do not match the source or the target. Or the source, a directory
                or `oms serve`, deleted messages before they were copied (`ErrorKind.STORAGE_FAILED`); the remaining
                messages are copied first. The errors of both systems are passed on too.
        """
        source, target = await self._from.get_driver(), await self._to.get_driver()
        state, producers = State(self._state_path), _Producers(target, self.name, self._to.is_own)
        copied = 0
        gaps: list[str] = []

        def count(queue: str, more: int) -> None:
            nonlocal copied
            copied += more
            progress(queue, more)

        try:
            async with asyncio.TaskGroup() as group:
                for step in plan.steps:
                    run = _Run(source, target, step, self.name, state, producers, self._start, self._follow, count)
                    await run.prepare()
                    group.create_task(run.copy(gaps if self._from.is_own else None))
        except BaseExceptionGroup as failures:
            if isinstance(failure := _first(failures), OMSRuntimeException):
                if is_stale(failure):
                    failure.next_step = "Mirror this queue under another --name; --from TIME leaves out what is copied"
                elif failure.kind is ErrorKind.FENCED:
                    failure.next_step = "Unless another mirror of this name runs, start it again"
            raise failure from failures
        if gaps:
            raise _lost(gaps)
        return copied


class _Producers:
    """A mirror's named producers, one per partition number. Its queues share them: opening one again would fence it."""

    def __init__(self, target: Driver, name: str, keep_metadata: bool) -> None:
        self._target, self._name = target, name
        self.keep_metadata = keep_metadata
        self._opened: dict[int, ProducerEpoch] = {}
        self.locks: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)
        """Held while a producer is opened or used."""

    async def open(self, number: int) -> ProducerEpoch:
        async with self.locks[number]:
            if number not in self._opened:
                self._opened[number] = await self._target.open_producer(f"mirror.{self._name}.{number}")
        return self._opened[number]


class _Start(NamedTuple):
    """Where the copying of a partition begins."""

    producer: ProducerEpoch | None
    position: int
    since_ms: int | None
    """When resuming from a file, the checkpoint's time."""
    is_new: bool
    reader: Reader
    history: str
    """The source's `Page.history` that was stored in the target with the last copied message, if any."""


@dataclass(eq=False)
class _Run:
    """The copying of one queue."""

    _source: Driver
    _target: Driver
    _step: Step
    _name: str
    _state: State
    _producers: _Producers
    _start: str
    _follow: bool
    _progress: Progress

    def __post_init__(self) -> None:
        self._queue, self._was_there = self._step.queue, self._step.is_there
        self._browses = Capability.BROWSE in self._source.capabilities
        self._positions: dict[int, int] = {}
        """By partition, the offset before which all is in the target."""
        self._ends: dict[int, int] = {}
        """The end of each partition when the source was last described."""
        self._numbers = self._browses and Capability.UNIQUE in self._target.capabilities

    async def prepare(self) -> None:
        """Make the queue in the target, and its namespace."""
        step = self._step
        if not step.is_there and Capability.ADMIN in self._target.capabilities:
            namespace, _ = split_name(step.queue)
            with suppress(OMSUnsupportException):  # some systems have no namespaces but those of their queues
                if namespace != DEFAULT_NAMESPACE and namespace not in await self._target.list_namespaces():
                    await self._target.create_namespace(namespace)
            await self._target.create_queue(step.queue, step.partitions, {})
            step.is_there = True
            await self._keep_as_long()
        count = await settled(self._target.partition_count(self._queue))
        step.partitions = int(count)
        like = count == step.source.partitions
        if like and not _place_alike(count, int(count)):  # later sends must find a key's copies in their partition
            like = _place_alike(count, await settled(self._source.partition_count(self._queue)))
        self._writer = Writer(self._target, self._queue, count, like)

    async def _keep_as_long(self) -> None:
        """Lift the age limit that a system gives its new queues, if the source keeps its messages for ever."""
        config = self._step.source.config
        keeps = config.get("retention") == "keep" and not config.get("retention_age")
        if keeps and (await self._target.describe_queue(self._queue)).config.get("retention_age"):
            with suppress(OMSUnsupportException):  # the plan says that settings are not copied
                await self._target.update_queue(self._queue, {"retention": "keep"})

    async def copy(self, gaps: list[str] | None) -> None:
        """Copy until the end that the source has now, or for ever.

        A source that is a store of ours has `gaps`, to which deleted offsets are added. It also holds the others.
        """
        if not self._browses:
            await self._consume()
            return
        hold, hold_at, begin = Hold(self._source, self._queue, self._name), 0.0, self._start
        async with asyncio.TaskGroup() as group:
            while True:
                info = await self._source.describe_queue(self._queue)
                self._ends.update(enumerate(end for _, end in info.offsets))
                # A partition that was added since the mirror began has only messages from after its start.
                if not self._start.startswith("ts:") and (self._positions or await self._has_begun(info)):
                    begin = "earliest"
                for number in range(len(self._positions), len(info.offsets)):
                    start = await self._position(info, number, begin)
                    self._positions[number] = start.position
                    group.create_task(self._copy_partition(info, number, start, gaps))
                if gaps is not None and time.monotonic() >= hold_at:
                    await hold.move(info, self._positions)
                    hold_at = time.monotonic() + HOLD_INTERVAL
                if not self._follow:
                    break
                await asyncio.sleep(WAIT)
                if gaps:
                    raise _lost(gaps)
        if gaps is not None:
            await hold.move(await self._source.describe_queue(self._queue), self._positions)

    async def _gap(self, number: int, position: int, offsets: list[int], holes_before: int) -> list[str]:
        """Describe the first offsets that a read from a position has passed over, if their messages were deleted."""
        if offsets[-1] - position < len(offsets) or self._step.source.config.get("compact"):
            return []
        info = await self._source.describe_queue(self._queue)
        # Kafka's transactions leave offsets without a message too, but those count as messages here.
        has_holes = info.messages < sum(end - first for first, end in info.offsets)
        for before, found in pairwise([position - 1, *offsets]):
            if found > before + 1 and (before + 1 < info.offsets[number][0] or (has_holes and found > holes_before)):
                text = f"{self._queue}, partition {number}: offsets {before + 1} to {found - 1} were deleted"
                _LOG.warning("%s before they were copied", text)  # at once, since the position is about to pass them
                return [text]
        return []

    async def _copy_partition(self, info: QueueInfo, number: int, start: _Start, gaps: list[str] | None) -> None:
        """Copy one partition from its start position: read a batch, write it, save the position, and repeat."""
        first, end = info.offsets[number]
        producer, position, since, is_new, reader, history = start
        if gaps is None:
            position = max(position, first)

        base = base_of(info, number)
        wait = WAIT if self._follow else 0.0
        holes_before = end if is_new else 0
        already_stored: set[str] = set()
        """Ids that the last run stored after its last checkpoint."""

        while self._follow or position < end:
            known_end = self._ends[number]
            deliveries = await self._read(reader, position, wait)
            if not deliveries:
                # Skip offsets without a message, such as a transaction's marker. Their deletion would look like a loss.
                if gaps is not None and position < known_end:
                    gaps += await self._gap(number, position, [known_end], holes_before)
                    position = self._positions[number] = known_end
                    await self._read(reader, position, 0.0)  # This makes the reader's history cover those offsets.
                    self._note(number, position, reader.history, follows=history)
                if self._follow:
                    continue
                break

            messages = taken(deliveries, base)
            offsets = [each.offset or 0 for each in messages]
            gap = [] if gaps is None else await self._gap(number, position, offsets, holes_before)

            position = after(deliveries, messages)
            history = reader.history or _fingerprint(messages[-1])
            if not self._follow:  # Messages that have arrived meanwhile are left for the next run.
                position = min(position, end)
                messages = [each for each in messages if each.offset is None or each.offset < end]

            if since is not None:
                already_stored = await self._writer.stored_since(since)
                since = None
            missing = _without_stored(messages, already_stored)

            await _finishing(self._store(number, producer, missing, position, history, count=len(messages)))
            if gaps is not None:
                gaps += gap

    async def _store(
        self, number: int, producer: ProducerEpoch | None, missing: list[Taken], position: int, history: str, count: int
    ) -> None:
        """Write the missing messages of a batch of `count`, and move the partition's position past that batch."""
        if missing:
            async with self._producers.locks[number] if producer else nullcontext():
                await self._writer.write(missing, producer, history)

        if producer is None or not self._producers.keep_metadata:
            self._note(number, position, history)
        self._positions[number] = position
        self._progress(self._queue, count)

    async def _read(self, reader: Reader, position: int, wait: float) -> list[Delivery]:
        """Read from the source, retrying for `PATIENCE` seconds if it is unreachable."""
        attempts = Attempts(PATIENCE, first=WAIT)
        while True:
            try:
                return await reader.read(position, MESSAGES, wait)
            except OMSRuntimeException as failure:
                if not failure.retryable or not await attempts.pause():
                    raise

    def _note(self, number: int, position: int, history: str, follows: str = "") -> None:
        """Save a position in the file. A mirror whose target has the positions works without one."""
        with suppress(OSError) if self._numbers else nullcontext():
            self._state.save(self._queue, number, position, history, follows)

    async def _has_begun(self, info: QueueInfo) -> bool:
        """Whether an earlier run has left a position in some partition."""
        for number in range(len(info.offsets)) if self._was_there else ():
            if self._numbers and self._queue in (await self._producers.open(number)).sequences:
                return True
            if self._state.mark(self._queue, number):
                return True
        return False

    async def _position(self, info: QueueInfo, number: int, start: str) -> _Start:
        first, end = info.offsets[number]
        producer, mark = None, self._state.mark(self._queue, number)
        reached, history, follows = (None, "", "") if mark is None else (mark.position, mark.history, mark.follows)
        stored = ""
        # The target has a position only with a message, so the file has the start until then.
        keeps_start = self._start == "latest" or self._start.startswith("offset:")
        if self._numbers:
            producer, mark = await self._producers.open(number), None
            if (last := producer.sequences.get(self._queue)) is not None:
                stored = producer.metadata.get(self._queue, "")
                if not stored or stored != follows:
                    reached, history = last + 1, stored or history
            elif not (keeps_start and self._was_there):
                reached = None
        if reached is None:
            begin = await begin_at(self._source, info, number, start)
            reader = await self._reader(number, begin, "")
            if producer is None or keeps_start:
                self._note(number, begin, reader.history)
            return _Start(producer, begin, None, True, reader, "")
        if reached > end:
            text = f"{self._queue}, partition {number} ends at {end}, but the mirror {self._name!r} was at {reached}"
            raise bad_argument(text, next_step="The queue has been replaced. Give the mirror another --name")
        if producer is None and reached > first and not self._was_there:
            text = f"{self._queue} is not in the target any more, but the mirror {self._name!r} was at {reached}"
            raise bad_argument(text, next_step="Give the mirror another --name to start again")
        reader = await self._reader(number, reached, history)
        return _Start(producer, reached, None if mark is None else mark.at_ms, False, reader, stored)

    async def _reader(self, number: int, position: int, history: str) -> Reader:
        """A reader of a partition that has checked a saved history. Raises `Code.BAD_PARAMETER`."""
        offset, is_fingerprint, _ = history.partition("#")
        reader = Reader(self._source, self._queue, number, "" if is_fingerprint else history)
        await reader.check(position)
        for message in taken(await self._read(reader, int(offset), 0.0))[:1] if is_fingerprint else ():
            if message.offset == int(offset) and _fingerprint(message) != history:
                raise stale_offset(self._queue, number, "the queue has other messages now")
        return reader

    async def _consume(self) -> None:
        """Consume with the mirror's own group, and acknowledge messages once they are in the target."""
        config = GroupConfig(start=self._start, invisible_time=self._source.traits.lease_within(_INVISIBLE))
        spec = SubscriptionSpec(self._queue, PREFIX + self._name, config)
        subscription = await self._source.subscribe(spec)
        mark = self._state.mark(self._queue, 0)
        # Messages that a crashed mirror stored but did not acknowledge can be redelivered at any time, and a crashed
        # producer may have stored messages twice.
        stored = () if mark is None else await self._writer.stored_since(mark.at_ms)
        seen = dict.fromkeys(stored)
        if mark is None:
            self._state.save(self._queue, 0, 0)
        try:
            while True:
                deliveries = await subscription.fetch(MESSAGES, MAX_BYTES, QUIET)
                if not deliveries:
                    if self._follow:
                        continue
                    return
                new = {each.message_id: each for each in taken(deliveries) if each.message_id not in seen}
                messages = list(new.values())
                await self._writer.write(messages)
                seen.update(dict.fromkeys(new))
                for oldest in list(seen)[: max(len(seen) - REMEMBERED, 0)]:
                    del seen[oldest]
                for lease in dict.fromkeys(delivery.lease_id for delivery in deliveries):
                    subscription.ack(lease, None)
                await subscription.flush()
                self._state.save(self._queue, 0, 0)
                self._progress(self._queue, len(messages))
        finally:
            await subscription.close()


async def _finishing(work: Awaitable[None]) -> None:
    """Await a write. If cancelled, wait up to `FINISH` seconds for it, so that a stored batch is also counted."""
    task = asyncio.ensure_future(work)
    try:
        await shielded(task)
    except asyncio.CancelledError:
        with suppress(TimeoutError, OMSRuntimeException):  # the next run finds out what was stored
            await asyncio.wait_for(task, FINISH)
        raise


def _without_stored(messages: list[Taken], already_stored: set[str]) -> list[Taken]:
    """Return the messages that the target lacks. A stored id counts once, since a redriven message repeats its id."""
    missing = [each for each in messages if each.message_id not in already_stored]
    already_stored.difference_update([each.message_id for each in messages])
    return missing


def _fingerprint(message: Taken) -> str:
    """The offset and checksum of a message, in place of a history where the source gives none."""
    return f"{message.offset or 0}#{zlib.crc32(message.record.data, zlib.crc32(message.message_id.encode())):x}"


def _lost(gaps: list[str]) -> OMSRuntimeException:
    more = f" (and {len(gaps) - 1:,} more gaps)" if len(gaps) > 1 else ""
    text = f"{gaps[0]} before they were copied{more}"
    return error(Code.STORAGE_SERVICE_ERROR, text, next_step="Run the mirror again to go on without them")


def _first(failures: BaseExceptionGroup[BaseException]) -> BaseException:
    """The failure that ended a group of tasks."""
    first = failures.exceptions[0]
    return _first(first) if isinstance(first, BaseExceptionGroup) else first


def _place_alike(one: int, other: int) -> bool:
    """Whether two partition counts have the same partitioner, judged by a sample of keys."""
    return all(partition_of_key(key, one) == partition_of_key(key, other) for key in map(str, range(64)))
