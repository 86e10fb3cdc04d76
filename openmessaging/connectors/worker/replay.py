"""Processes a pipeline's dead letters again, each from the stage at which it failed.

A sink's letter goes straight to that sink: sent back to the queue, it would reach the other sinks twice. A consumer
group on the dead-letter queue records which letters are done.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from itertools import groupby
from time import monotonic, time_ns

from msgspec.structs import replace

from openmessaging.connectors.converters import JsonConverter
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.pipeline import Errors, Pipeline
from openmessaging.connectors.worker import queues
from openmessaging.connectors.worker.dead_letters import INCOMPLETE, PREFIX, STAGES, queue_of
from openmessaging.connectors.worker.dead_rows import ROW, DeadRows, Verdict, is_change
from openmessaging.connectors.worker.distributed import create_task
from openmessaging.connectors.worker.errors import Stopped, is_refusal
from openmessaging.connectors.worker.intervals import Intervals
from openmessaging.connectors.worker.manifests import notices
from openmessaging.connectors.worker.manifests.store import ManifestStore, where_available
from openmessaging.connectors.worker.member import Member
from openmessaging.connectors.worker.sender import Sender
from openmessaging.connectors.worker.sink_task import SinkTask
from openmessaging.connectors.worker.source_task import Entry, SourceTask
from openmessaging.connectors.worker.store import Store
from openmessaging.connectors.worker.task import Task
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException
from openmessaging.model.message import Message, Record
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.aio.consuming.message import ReceivedMessage

_LEASE = 600.0
_QUIET = 1.0
_PATIENCE = 30.0
"""Seconds to wait for letters that the group's lag promises."""


class Replayed(tuple[int, int]):
    """The number of dead letters that went through, and the number that remain."""

    outdated = 0
    """The number of dead letters that were dropped because their row has changed again."""
    unknown = 0
    """The number of dead letters that remain because they might undo a later change."""
    unreadable = 0
    """The number of dead letters that remain because the source could not read their input, or they were cut short."""


class Replay:
    """One pass over the dead letters of a pipeline."""

    def __init__(self, mq: AccessPoint, store: Store, pipeline: Pipeline, intervals: Intervals, *, force: bool) -> None:
        self._force = force
        self._member = Member(mq, store, None, assignable=False, intervals=intervals)
        self._mq = mq
        self._queues = {queue_of(pipeline, stage) for stage in STAGES}
        # Whatever the pipeline tolerates now, a letter that fails again just stays.
        self._pipeline = replace(pipeline, errors=Errors("all", dead_letter_queue=queue_of(pipeline, "put")))
        self._group = f"connect-{pipeline.name}.dead.letters"
        lease = mq.traits.lease_within(_LEASE)
        self._consumer = mq.create_pull_consumer(group=self._group, invisible_time=lease, backoff=queues.NEVER_DEAD)
        self._sender = Sender(mq)
        self._resources = AsyncExitStack()
        self._tasks: dict[str, Task] = {}
        self._held: dict[str | None, ReceivedMessage] = {}
        self._replayed = self._outdated = self._unknown = 0

    async def run(self) -> Replayed:
        """Process the letters that are there now. Raises ConnectException."""
        for queue in list(self._queues):
            try:
                await self._mq.resource_manager().describe_queue(queue)
            except OMSDestinationException:
                self._queues.remove(queue)
        if not self._queues:
            return Replayed((0, 0))
        await self._consumer.bind_queue(self._queues)
        async with self._consumer, self._sender.producer, self._resources:
            try:
                await self._read()
            finally:
                for letter in self._held.values():
                    with suppress(OMSRuntimeException):
                        await letter.nack(0)
        left = list(filter(self._is_ours, self._held.values()))
        result = Replayed((self._replayed, len(left)))
        result.outdated, result.unknown = self._outdated, self._unknown
        result.unreadable = sum(map(_is_unreadable, left))
        return result

    async def _read(self) -> None:
        began_ms, active_at = time_ns() // 1_000_000, monotonic()
        while True:
            received = await self._consumer.batch_receive(1_000, 0.1)
            letters = [letter for letter in received if letter.message_id not in self._held]
            self._held.update((letter.message_id, letter) for letter in received)
            for owner, its in groupby(sorted(letters, key=self._owner), self._owner):
                if owner:
                    await self._check_and_process(owner, list(its))
            # A running pipeline may add letters for ever.
            if any(letter.get_header("bornTimestamp") <= began_ms for letter in letters):
                active_at = monotonic()
                continue

            lag = None
            if self._mq.traits.has_current_counts:
                lag = await queues.lag_of(self._mq, self._queues, self._group)
            quiet = monotonic() - active_at
            if lag is None and not await queues.seem_empty(self._mq, self._queues, quiet):
                continue
            if quiet > _PATIENCE or ((lag or 0) <= len(self._held) and (self._mq.is_own or quiet > _QUIET)):
                return

    def _is_ours(self, letter: Message) -> bool:
        return letter.properties.get(f"{PREFIX}connector.name") == self._pipeline.name

    def _owner(self, letter: Message) -> str:
        """The name of the source or sink that can replay a letter, or an empty string."""
        if not self._is_ours(letter) or _is_unreadable(letter):
            return ""
        name = str(letter.properties.get(f"{PREFIX}task.id")).rpartition("-")[0]
        return name if name in self._pipeline.sinks or (name == queues.SOURCE and self._pipeline.source) else ""

    async def _check_and_process(self, owner: str, letters: list[ReceivedMessage]) -> None:
        """Process the letters that undo no later change, and drop those that would."""
        if not any(map(is_change, letters)):
            await self._process(owner, letters)
            return
        rows = DeadRows(self._member.store, self._pipeline.name, owner)
        async with rows.replaying():
            verdicts = [(letter, rows.verdict(letter)) for letter in letters]
            if outdated := [letter for letter, verdict in verdicts if verdict is Verdict.OUTDATED]:
                await self._settle(outdated, [])
                self._outdated += len(outdated)
            wanted = {Verdict.CURRENT, Verdict.UNKNOWN} if self._force else {Verdict.CURRENT}
            chosen = [letter for letter, verdict in verdicts if verdict in wanted]
            self._unknown += len(letters) - len(outdated) - len(chosen)
            try:
                await self._process(owner, chosen)
            finally:
                staying = {letter.properties.get(ROW) for letter in self._held.values()}
                current = [letter for letter, verdict in verdicts if verdict is Verdict.CURRENT]
                await rows.forget(letter for letter in current if letter.properties.get(ROW) not in staying)
                if owner == queues.SOURCE:
                    await self._tell_readers(rows)

    async def _tell_readers(self, rows: DeadRows) -> None:
        """End the warnings about the tables whose letters have all gone through."""
        await rows.load()
        store = ManifestStore(self._mq, self._pipeline.name)
        with where_available():
            await store.open(*self._pipeline.queues)
            await notices.settle_dead_letters(store, rows)

    async def _process(self, owner: str, letters: list[ReceivedMessage]) -> None:
        task = self._tasks.get(owner)
        if task is None:
            task = self._tasks[owner] = create_task(self._member, self._pipeline, f"{owner}-0")
            task.stopping.set()  # a command should fail rather than wait for a target
            await self._resources.enter_async_context(task.resources)
            await task.open()
        try:
            if isinstance(task, SinkTask):
                await self._to_sink(task, letters)
            elif isinstance(task, SourceTask):
                for letter in letters:
                    await self._to_queue(task, letter)
        except Stopped:
            step = f"{self._replayed:,} were replayed. Replay the others when it is back"
            raise ConnectException(f"{owner}: {task.status.error}. {step}") from None

    async def _to_sink(self, task: SinkTask, letters: list[ReceivedMessage]) -> None:
        async def acknowledge(messages: Sequence[Message], failed: dict[int, Message]) -> None:
            written = [self._held[each.message_id] for each in messages if id(each) not in failed]
            await self._settle(written, [])
            self._replayed += len(written)

        originals = [_original(letter) for letter in letters]
        for message, letter in zip(originals, letters, strict=True):
            # Without its old offset, since a sink may skip the offsets that it has passed.
            message.record.headers = {name: letter.get_header(name) for name in ("messageId", "bornTimestamp")}
        batcher = task.batcher()
        batcher.add(originals, 0.0)
        while batcher:
            await task.writer.write(batcher.take(), acknowledge)

    async def _to_queue(self, task: SourceTask, letter: ReceivedMessage) -> None:
        original, stage = _original(letter), letter.properties[f"{PREFIX}stage"]
        entries: list[Entry] = []
        if stage == STAGES["produce"]:
            entries.append(original)
        else:
            record = JsonConverter().decode(original.body, original.key, original.properties, original.destination)
            record.partition = str(letter.properties[f"{PREFIX}partition"])
            await task.encode(record, entries, transform=stage == STAGES["transform"])
        messages = [entry for entry in entries if isinstance(entry, Message)]
        if not any(map(self._is_ours, messages)):
            try:
                for message in messages:
                    await task.remove_truncated(message, self._sender.send)
                await self._settle([letter], messages)
                self._replayed += 1
            except OMSRuntimeException as failure:
                if not is_refusal(failure):
                    raise

    async def _settle(self, letters: list[ReceivedMessage], messages: list[Message]) -> None:
        await self._sender.settle(self._consumer, letters, messages)
        for letter in letters:
            del self._held[letter.message_id]


def _is_unreadable(letter: Message) -> bool:
    return INCOMPLETE in letter.properties or letter.properties.get(f"{PREFIX}stage") == STAGES["poll"]


def _original(letter: Message) -> Message:
    properties = {name: value for name, value in letter.properties.items() if not name.startswith(PREFIX)}
    return Message(Record(letter.body, letter.key, properties or None), str(letter.properties[f"{PREFIX}topic"]))
