"""Writes a batch of messages to a sink.

Each message is decoded and transformed into a list of records, which may be empty. The records are put into the sink,
and then the messages are acknowledged. A failure is handled according to its kind:

- An outage is waited out, unless a fallback sink takes the records.
- A bad record goes to a fallback. Otherwise it becomes a dead letter if the error policy allows, or fails the task.
- A fault of the connector itself fails the task.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from copy import deepcopy
from functools import partial
from itertools import chain, takewhile
from operator import not_
from typing import Any

from openmessaging.connectors import pipeline, plugins
from openmessaging.connectors.captured import MIGRATIONS, TRUNCATED, table_of, take_notes
from openmessaging.connectors.interface import ConnectException, Context
from openmessaging.connectors.migrations import read_migrations
from openmessaging.connectors.pipeline.copies import wants
from openmessaging.connectors.worker.adapters import Sink
from openmessaging.connectors.worker.dead_letters import Original
from openmessaging.connectors.worker.dead_rows import Change, Outcome, mark_unknown
from openmessaging.connectors.worker.errors import RecordError, describe, is_fatal, is_outage, logger
from openmessaging.connectors.worker.task import Task
from openmessaging.connectors.worker.transforms import Transforms
from openmessaging.model.message import Message
from openmessaging.records.digits import with_floats
from openmessaging.records.record import Record

Acknowledge = Callable[[Sequence[Message], dict[int, Message]], Awaitable[None]]
"""Acknowledges messages. Its second argument maps the `id()` of each failed message to its dead letter."""


class Target:
    """A sink or a fallback. After an outage it is stopped and started again, so that it reconnects.

    A `custom` sink is one that is not built in. It gets plain floats, because libraries such as orjson refuse the
    floats that remember their original digits.
    """

    def __init__(self, plugin: Any, transforms: Transforms, context: Context, *, custom: bool) -> None:
        self._custom = custom
        self.transforms = transforms
        self.row_of: Callable[[Record], tuple[object, object] | None] | None = getattr(plugin, "row_of", None)
        self._keeps_notes = getattr(plugin, "keeps_notes", False)
        self._sink = Sink(plugin, context)
        self._started = False
        self._migrations: set[str] = set()
        """The migration notes that were already checked, so that each causes at most one warning."""

    async def start(self) -> None:
        """Start the sink unless it runs. Raises ConnectException, or the exception of an outage."""
        try:
            if not self._started:
                await self._sink.start()
                self._started = True
        except Exception as failure:
            if is_outage(failure) or is_fatal(failure):
                raise
            raise ConnectException(f"the sink cannot start: {describe(failure)}") from failure

    async def put(self, records: list[Record]) -> Exception | None:
        """Write records, and return the exception if that fails."""
        try:
            if records:
                await self.start()
                self._prepare(records)
                await self._sink.put(records)
        except Exception as failure:
            if is_outage(failure):
                with suppress(Exception):
                    await self.stop()
            return failure
        return None

    def _prepare(self, records: list[Record]) -> None:
        """Adapt records to the sink, in place."""
        if self._custom:
            for record in records:
                record.data, record.key = with_floats(record.data), with_floats(record.key)

        # Notes are internal properties for queries and windows. Most sinks must not see them.
        if not self._keeps_notes:
            for record in records:
                if record.operation:  # a captured change
                    self._warn_of_migrations(record, take_notes(record).get(MIGRATIONS))
                elif record.extensions:  # a polled row
                    take_notes(record)

    def _warn_of_migrations(self, change: Record, note: str | None) -> None:
        """Warn once if the source's columns have changed in a way that the rows already written do not show."""
        if note is None or note in self._migrations:
            return

        self._migrations.add(note)
        if names := {name for each in read_migrations(note) for name in each.names_with_values}:
            text = (
                "Columns of %s were renamed, added or dropped (%s), but the rows that a sink wrote earlier do "
                "not show that. If they should, copy the table again with `oms connect recopy`"
            )
            logger.warning(text, table_of(change.extensions), ", ".join(sorted(names)))

    async def stop(self) -> None:
        """Stop the sink if it runs."""
        if self._started:
            self._started = False
            await self._sink.stop()


class Writer:
    """Turns a sink task's messages into records, and writes them to the sink or its fallbacks."""

    def __init__(self, task: Task) -> None:
        self.batch: dict[str, Any] = {}
        """The sink's default limits of a batch."""
        self._task = task
        self._errors = task.errors
        self._status = task.status
        self._targets: list[Target] = []
        """The sink, followed by its fallbacks in the order in which they are tried."""
        self._dead_letters: dict[int, Message] = {}
        """The dead letters of the current batch, by the `id()` of the failed message."""
        self._reported: list[tuple[Record, Exception]] = []
        """The records that the sink has reported as bad during the current `put`."""
        self._falls_back = False
        self._wants = partial(wants, task.pipeline, task.pipeline.sinks[task.name])
        self._origin: object = None
        """The delivery whose header fields `_decode` has cached in `_shared`."""

    @property
    def transforms(self) -> Transforms:
        """The transforms of the sink itself, without those of its fallbacks."""
        return self._targets[0].transforms

    async def open(self) -> None:
        """Construct the sink and its fallbacks."""
        task, context = self._task, self._task.context
        if self._errors.tolerates("put"):
            context.report = lambda record, failure: self._reported.append((record, failure))

        step: pipeline.Sink | None = task.pipeline.sinks[task.name]
        shared = () if task.pipeline.source else task.pipeline.transforms
        while step is not None:
            plugin = await task.bind("sink", step)
            if not self._targets and isinstance(limits := getattr(plugin, "batch", None), dict):
                self.batch = limits
            transforms = await task.transforms(shared, step, fallback=len(self._targets))
            self._targets.append(Target(plugin, transforms, context, custom=step.type not in plugins.builtins("sink")))
            task.resources.push_async_callback(self._targets[-1].stop)

            step = step.fallback
            shared = ()  # a fallback gets records that have already passed the pipeline's transforms
            context = dataclasses.replace(context, sink=f"{context.sink}-fallback")

    async def start(self) -> None:
        """Start the sink, so that wrong settings show before the first record. With a fallback, `write` does that."""
        if len(self._targets) == 1:
            await self._errors.persist(self._targets[0].start)

    async def write(self, messages: list[Message], acknowledge: Acknowledge) -> None:
        """Write and acknowledge messages in order. If one fails the task, those before it are still written."""
        converted: list[list[Record]] = []  # one list of records for each message
        transforms = self.transforms
        self._dead_letters = {}
        self._status.read += len(messages)

        for message in messages:
            try:
                try:
                    records = [self._decode(message)]
                except Exception as failure:
                    records = [await self._errors.retry("convert", failure, partial(self._decode, message))]

                if records[0].operation and TRUNCATED in (records[0].extensions or ()):
                    records = []  # the sink has had the truncate itself
                elif records[0].operation and not self._wants(records[0]):
                    records = []
                elif transforms.steps:
                    records = await transforms.apply(records[0])
                    self._status.dropped += not records
            except RecordError as failure:
                if converted and not self._errors.tolerates(failure.stage):
                    await self._deliver(messages[: len(converted)], converted, acknowledge)
                self._reject(failure, [message])
                records = []
            converted.append(records)

        await self._deliver(messages, converted, acknowledge)

    def _decode(self, message: Message) -> Record:
        """Convert a message to a record that knows its partition, offset and time."""
        stored = message.record

        # The messages of one delivery share these fields, unless they have headers of their own.
        if message.origin is not self._origin or stored.headers:
            self._origin = None if stored.headers else message.origin
            offset = message.offset
            base = None if offset is None else offset - message.position
            self._shared = message.queue, str(message.partition or 0), base, message.get_header("bornTimestamp") or 0
        queue, partition, base, born = self._shared

        record = self._task.converter.decode(stored.data, stored.message_key, stored.properties, queue)
        record.partition, record.born = partition, born
        record.offset = message.message_id if base is None else base + message.position
        if record.timestamp is None:
            record.timestamp = record.born
        return record

    async def _deliver(self, messages: list[Message], unwritten: list[list[Record]], acknowledge: Acknowledge) -> None:
        """Write the records of each message, and acknowledge the messages.

        `unwritten` has one list of records for each message, and `_put` removes the records that it writes.
        If the sink refuses the batch, each half is delivered separately, until the bad message is alone.
        """
        divisible = len(messages) > 1 and (self._errors.tolerates("put") or len(self._targets) > 1)
        # `_outcomes` needs the written records too, but only if the sink can name their rows.
        records = [list(each) for each in unwritten] if self._targets[0].row_of else unwritten
        if self._task.dead_rows:
            await self._task.note_changes(self._outcomes(messages, records, {}))

        try:
            await self._put(messages, unwritten, divisible)
        except RecordError as failure:
            if divisible:
                middle = len(messages) // 2
                await self._deliver(messages[:middle], unwritten[:middle], acknowledge)
                await self._deliver(messages[middle:], unwritten[middle:], acknowledge)
                return
            self._reject(failure, messages)
        except ConnectException as fault:
            if fault.put_index:
                # The task fails, but first acknowledges the leading messages that have no record left to write.
                finished = len(list(takewhile(not_, unwritten)))
                if finished:
                    await self._finish(messages[:finished], records[:finished], acknowledge)
            raise

        self._errors.recovered()
        await self._finish(messages, records, acknowledge)

    async def _finish(self, messages: list[Message], records: list[list[Record]], acknowledge: Acknowledge) -> None:
        """Acknowledge messages that are written or have a dead letter."""
        letters: dict[int, Message] = {}
        if self._dead_letters:
            letters = {key: self._dead_letters[key] for key in map(id, messages) if key in self._dead_letters}

        if letters:
            await self._task.note_changes(self._outcomes(messages, records, letters))
        await acknowledge(messages, letters)
        self._status.dead_letters += len(letters)

    def _outcomes(
        self, messages: list[Message], converted: list[list[Record]], letters: dict[int, Message]
    ) -> list[Outcome]:
        """Return the rows that the messages change, each with its dead letter if it has one.

        They are stored so that replaying a dead letter never undoes a later change. A captured change names its own
        row. For other messages, the sink's `row_of` names the rows.
        """
        outcomes = []
        row_of = self._targets[0].row_of
        for message, records in zip(messages, converted, strict=True):
            letter = letters.get(id(message))
            changes = []
            if change := Change.of_message(message):
                changes = [change]
            elif row_of is not None:
                changes = [Change.of(row[0], None, row[1]) for row in map(row_of, records) if row is not None]

            if letter is not None and len(changes) > 1:  # a later change may replace only some of them
                mark_unknown(letter)
                letter = None
            outcomes += [Outcome(change, message.message_id or "", letter) for change in changes]
        return outcomes

    async def _put(self, messages: list[Message], unwritten: list[list[Record]], divisible: bool) -> None:
        """Put records into the sink, or else into a fallback, and wait out any outage.

        Raises RecordError if the records are refused. If the batch is `divisible`, that happens at the first refusal,
        so that the caller can split it. Otherwise it happens only if neither the sink nor a fallback is down.
        """
        sink, *fallbacks = self._targets
        retried = 0
        while True:
            failure = await self._attempt(sink, messages, unwritten)
            if failure is None:
                self._falls_back = False
                return
            if divisible and not is_outage(failure):
                raise RecordError("put", failure)

            # Without a fallback, an outage uses up no retries: it is waited out below.
            uses_retry = bool(fallbacks) or not is_outage(failure)
            if uses_retry and self._errors.may_retry("put", retried):
                retried += 1
                await self._errors.wait(failure)
                continue

            if fallbacks:
                failure = await self._fall_back(fallbacks, messages, unwritten, failure)
                if failure is None:
                    return

            if not is_outage(failure):
                raise RecordError("put", failure)
            await self._errors.wait(failure)

    async def _fall_back(
        self, fallbacks: list[Target], messages: list[Message], unwritten: list[list[Record]], failure: Exception
    ) -> Exception | None:
        """Offer the records to each fallback in turn, after the sink has failed. Returns None if one takes them.

        Otherwise it returns the first outage, since that target may accept the records later, or else the last refusal.
        """
        if not self._falls_back:
            logger.warning("%s: %s. The fallback takes over", self._task.key, describe(failure).rstrip("."))
            self._falls_back = True

        for fallback in fallbacks:
            records = await self._for_fallback(fallback, unwritten)
            fallback_failure = await self._attempt(fallback, messages, records)
            if fallback_failure is None:
                return None
            if not is_outage(failure):
                failure = fallback_failure

        return failure

    async def _for_fallback(self, fallback: Target, unwritten: list[list[Record]]) -> list[list[Record]]:
        """Apply a fallback's transforms to copies of the sink's records, so that masked fields stay masked."""
        if not fallback.transforms.steps:
            return unwritten
        return [
            [each for record in records for each in await fallback.transforms.apply(deepcopy(record))]
            for records in unwritten
        ]

    async def _attempt(
        self, target: Target, messages: list[Message], unwritten: list[list[Record]]
    ) -> Exception | None:
        """Call `put` once. If it fails partway, the records that it has written are removed from `unwritten`.

        Returns the exception of an outage or a bad record. Raises a fault of the connector.
        """
        await self._task.member.confirm()
        self._reported.clear()

        records = list(chain.from_iterable(unwritten))
        count = len(records)
        failure = await target.put(records)
        done = count if failure is None else int(getattr(failure, "put_index", 0))
        self._status.written += done

        if failure is not None or self._reported:
            # Remove the first `done` records. Those that the sink has reported as bad become dead letters.
            reported = {id(record): cause for record, cause in self._reported}
            for message, remaining in zip(messages, unwritten, strict=True):
                while remaining and done:
                    done -= 1
                    cause = reported.pop(id(remaining.pop(0)), None)
                    if cause is not None:
                        self._status.written -= 1
                        self._reject(RecordError("put", cause), [message])
            if reported and failure is None:
                raise ConnectException(
                    "the sink has reported a record that is not in its batch. Report the record itself, not a copy"
                )

        if failure is not None and is_fatal(failure):
            raise failure
        return failure

    def _reject(self, failure: RecordError, messages: list[Message]) -> None:
        """Make the dead letter of a message. Raises ConnectException if the error policy does not allow that."""
        first = messages[0]
        offset = first.message_id if first.offset is None else first.offset
        original = Original(first.body, first.key, first.properties, first.queue, str(first.partition or 0), offset)
        what = "the record at" if len(messages) == 1 else f"{len(messages):,} records from"
        self._errors.check(failure, f"{what} offset {offset} of {first.queue}")
        self._dead_letters[id(first)] = self._task.dead_letters.make(failure, original)
