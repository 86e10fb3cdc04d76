"""The source task: polls, transforms and converts records, and commits them with their offsets."""

from __future__ import annotations

import asyncio
import json
from collections import ChainMap, Counter
from collections.abc import Awaitable, Callable, Mapping, MutableMapping, Sequence
from copy import copy
from functools import partial
from time import monotonic
from typing import Any
from uuid import uuid4

from msgspec.structs import replace

from openmessaging.connectors import plugins
from openmessaging.connectors.captured import INFERRED, POSITION, UNLOGGED, Inferred, table_of
from openmessaging.connectors.chain import Chain
from openmessaging.connectors.converters import JsonConverter
from openmessaging.connectors.following.checks import check_start
from openmessaging.connectors.following.rules import depends_on
from openmessaging.connectors.hiding.letters import redact_source_error, without_hidden, without_hidden_row
from openmessaging.connectors.hiding.trace import ignored, withheld
from openmessaging.connectors.interface import BadChange, BadRecord, ConnectException
from openmessaging.connectors.manifest import CaughtUp
from openmessaging.connectors.pipeline import Stage
from openmessaging.connectors.pipeline.copies import copy_of, ends_of
from openmessaging.connectors.recopy import SNAPSHOT
from openmessaging.connectors.step import Step, TransformError
from openmessaging.connectors.worker import compacted, findings
from openmessaging.connectors.worker.adapters import Item, Source
from openmessaging.connectors.worker.dead_letters import INCOMPLETE, STAGES, Original, queue_of
from openmessaging.connectors.worker.dead_rows import Change, Outcome, is_unknown
from openmessaging.connectors.worker.definitions import check_source
from openmessaging.connectors.worker.errors import (
    RecordError,
    Stopped,
    is_fatal,
    is_outage,
    is_refusal,
    logger,
    storable,
    wait_for,
)
from openmessaging.connectors.worker.manifests.freshness import Freshness
from openmessaging.connectors.worker.manifests.offsets import lost_change
from openmessaging.connectors.worker.manifests.store import ManifestStore
from openmessaging.connectors.worker.manifests.writer import ManifestWriter
from openmessaging.connectors.worker.sender import TRANSACTION_BYTES, Sender, is_truncate
from openmessaging.connectors.worker.store import offset_entries
from openmessaging.connectors.worker.task import Task
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.key_value import KeyValue, check_size
from openmessaging.model.message import Message, body_too_large, partition_of_key
from openmessaging.model.message import Record as StoredRecord
from openmessaging.model.spi import Capability
from openmessaging.records.record import Record
from openmessaging.runtime.aio.consuming.consumer import matches

COMMIT_RECORDS = 5_000
COMMIT_BYTES = 2 << 20
"""A commit takes what the source has yielded, up to these limits or the end of a list."""
TRANSACTION_RECORDS = 50_000
"""A longer list, or one beyond `TRANSACTION_BYTES`, is committed in parts."""
MQTT_WINDOW = 500
"""Messages that sinks may be behind on MQTT, whose brokers drop all but 1,000."""
_QUIET = 2.0
"""Seconds without an error after which a restarted source counts as running, even if it has no input."""
_LOOK_AGAIN = 60.0
"""Seconds after which a queue may have become a compacted one."""

Entry = Message | tuple[str, Any]
"""A message, or the partition and offset that the source has reached with the messages before it."""


class SourceTask(Task):
    """Moves records from a source to its queue."""

    async def open(self) -> None:
        """Construct the converter and the transforms."""
        manifest_store = ManifestStore(self.mq, self.pipeline.name)
        self._freshness = Freshness(self, manifest_store)  # first, since a plugin may fail
        await super().open()
        self._transforms = await self.transforms(self.pipeline.transforms)
        self._sender = Sender(self.mq, f"connect-{self.mq.namespace}.{self.pipeline.name}.{self.status.id}")
        self.resources.push_async_callback(self._sender.producer.stop)
        self._max_body = self.mq.max_body_bytes
        plain_json = type(self.converter) is JsonConverter and not self.converter.envelope
        self.context.raw_json = plain_json and not self._transforms.steps
        self.context._places_by = partial(depends_on, self._transforms.steps)
        self._queue = self.pipeline.queues[0]
        self._hides = any(step.hides_data for step in self._transforms.steps)
        if self._hides:
            self.context._withheld = partial(self._columns, withheld)
            self.context._ignored = partial(self._columns, ignored)
        self._warned_stages: set[Stage] = set()
        """The stages whose dead letters have kept a hidden value."""
        self._reads_tables = ends_of(self.pipeline).reads_tables
        self._full_names: dict[str, str] = {}
        self._committed: dict[str, bytes] = {}
        """The entries of the offsets that this task has stored last."""
        self._unread: set[str] = set()
        self._properties = KeyValue()
        self._compacted: dict[str, compacted.CompactedQueue] = {}
        self._looked_at: dict[str, float] = {}
        self._failed_tables: dict[str, str] = {}
        """The captured tables that have had a dead letter, by `Change.table`."""
        self._manifests = ManifestWriter(self, manifest_store, self._forecast)
        self._is_atomic = self.member.store.mq is self.mq and Capability.ATOMIC_BATCH in self.mq.capabilities
        self._dead_letter_queues = {queue_of(self.pipeline, stage) for stage in STAGES if self.errors.tolerates(stage)}

    async def prepare_queues(self) -> None:
        """Create the pipeline's queues and groups, once readers can tell that a capture will fill them."""
        await self._manifests.announce()
        await self._freshness.note_start()
        await super().prepare_queues()

    async def note_end(self) -> None:
        """Tell the readers of a capture that its queues fall behind from now on."""
        await self._freshness.note_end(has_failed=self.failure is not None)

    async def work(self) -> None:
        """Run the source. After a failure it starts again from its committed offsets."""
        function = await self.bind("source", self.step)
        self.context.tasks = self.pipeline.tasks if getattr(function, "parallel", False) else 1
        if self.context.task >= self.context.tasks:
            self.unused = True
            return
        await self.errors.persist(self._take_over)
        self.context.commit(self.member.store.source_offsets(self.pipeline.name))
        if self.context.tasks == 1:  # otherwise some are those of other tasks
            stored, keys = self.member.store.offsets.values, offset_entries(self.pipeline.name, self.context.offsets)
            self._committed = {key: stored[key] for key in keys if key in stored}
        await self._manifests.open()
        await self.errors.persist(self._freshness.note_start)  # also in the namespaces that routes lead to
        if self._reads_tables:
            check = partial(check_start, self.pipeline, has_run=bool(self.context.offsets))
            await self.errors.persist(partial(asyncio.to_thread, check))
            await self.errors.persist(partial(check_source, self.member.store, self.pipeline))
            if withdrawn := findings.withdrawn(self.context.offsets, self._transforms.steps):
                await self._commit([*withdrawn])
            await self._note_edits()
        retried, failed_at = 0, self.context.offsets
        while (failure := await self._poll(Source(function, self.context))) is not None:
            if self.context.offsets != failed_at:
                retried, failed_at = 0, self.context.offsets
            if not is_outage(failure):
                # No tolerance helps: there is no record to skip, and the generator has ended.
                if is_fatal(failure) or not self.errors.may_retry("poll", retried):
                    raise failure
                retried += 1
            await self.errors.wait(failure)

    def _columns(self, select: Callable[[Sequence[Step], Record], set[str]], outline: Record) -> set[str]:
        """Return the columns of a table that `select` finds. The source calls this from its own thread."""
        return select(self._transforms.steps, replace(outline, queue=self._queue))

    async def _note_edits(self) -> None:
        """Tell readers if the transforms place rows differently than in the last run."""
        if rules := await self._transforms.edited_rules():
            found = findings.of_edits(self.pipeline.name, self.context.offsets, rules, polls=self.step.type == "sql")
            await self._commit([*found])
        await self._transforms.save_rules()

    async def _poll(self, source: Source) -> Exception | None:
        """Commit what a source yields; return its exception, or None at its end."""
        stopper = asyncio.create_task(self.stopping.wait())
        stopper.add_done_callback(lambda _: source.interrupt())
        quiet = asyncio.get_running_loop().call_later(_QUIET, self.errors.recovered)
        try:
            async with source:
                while True:
                    try:
                        items = await anext(source, None)
                    except Exception as failure:
                        return self._redacted(failure)
                    quiet.cancel()
                    if items is None:
                        if not source.has_ended:
                            raise Stopped
                        return None
                    size = await self._process(items)
                    if self._reads_tables and CaughtUp in map(type, items):
                        await self.errors.persist(self._freshness.note_caught_up)
                    fitting = len(items) * COMMIT_BYTES // (size + 1)
                    source.limit = max(1, min(COMMIT_RECORDS, 8 * source.limit, fitting))
        finally:
            stopper.cancel()
            quiet.cancel()

    async def _process(self, items: list[Item]) -> int:
        """Commit items, and return the size of their messages."""
        entries: list[Entry] = []
        outcomes: list[Outcome] = []
        complete, follows_rows = 0, bool(self.dead_rows or self._dead_letter_queues)
        offsets: ChainMap[str, Any] = ChainMap({}, self.context.offsets)  # type: ignore[arg-type]
        try:
            for item in items:
                if isinstance(item, Record):
                    self.status.read += 1
                    table = table_of(item.extensions) if self._reads_tables else ""  # a transform may change it
                    if follows_rows and (change := Change.of_record(item)):
                        outcomes += await self._encode_change(item, change, entries)
                    else:
                        await self.encode(item, entries)
                    if table and (self._transforms.doubts.untold or item.operation == "truncate"):
                        entries += self._finding(UNLOGGED + table, item, offsets)
                elif isinstance(item, BadRecord):
                    self.status.read += 1
                    failure = RecordError("poll", self._redacted(item.error))
                    entries.append(self._letter(failure, self._unreadable(item)))
                    if isinstance(item, BadChange):
                        mark = lost_change(item.table)
                        entries.append(mark)
                        offsets.update([mark])
                else:
                    offsets[item.partition] = item.offset
                if item.offset is not None:
                    entries.append((item.partition, item.offset))
                    complete = len(entries)
        except ConnectException:
            marks = await self._follow_rows(outcomes)
            await self._commit(entries[:complete] + marks)  # the next start reads the rest again
            raise
        entries += await self._follow_rows(outcomes)
        return await self._commit(entries)

    def _finding(self, partition: str, change: Record, offsets: MutableMapping[str, Any]) -> list[Entry]:
        """Return the offset that tells readers the transforms' doubts about a change, unless `offsets` have it."""
        doubts = self._transforms.doubts.untold
        earlier = offsets.get(partition) or {}
        is_over = change.operation == "truncate" and "function" in earlier  # a source ends its own findings
        offsets[partition] = findings.with_doubts({} if is_over else earlier, doubts)
        doubts.clear()

        return [] if offsets[partition] == earlier else [(partition, offsets[partition])]

    async def _follow_rows(self, outcomes: list[Outcome]) -> list[Entry]:
        """Do `note_changes`, and return the offsets that mark tables with more dead rows than it can follow."""
        await self.note_changes(outcomes)
        unfollowed = {each.change.table for each in outcomes if each.letter is not None and is_unknown(each.letter)}
        return [lost_change(name) for digest, name in self._failed_tables.items() if digest in unfollowed]

    async def _encode_change(self, record: Record, change: Change, entries: list[Entry]) -> list[Outcome]:
        """Append what the change of a row becomes, and return its outcome."""
        first = len(entries)
        table = table_of(record.extensions)
        await self.encode(record, entries)
        made = [entry for entry in entries[first:] if isinstance(entry, Message)]
        letters = [each for each in made if each.destination in self._dead_letter_queues]
        if letters:
            self._manifests.note_letter(table)
        if letters and table and record.operation:
            self._failed_tables[change.table] = table

        token = uuid4().hex if letters else ""
        return [Outcome(change, token, letter) for letter in letters] or [Outcome(change, token)]

    async def encode(self, record: Record, entries: list[Entry], *, transform: bool = True) -> None:
        """Append the messages or dead letters that a record becomes."""
        records = [record]
        source_table = table_of(record.extensions) if record.operation else ""
        if self._is_atomic and record.extensions:
            record.extensions.pop(POSITION, None)  # nothing is stored twice
        if transform and self._transforms.steps:
            record.queue = record.queue or self._queue
            try:
                records = await self._transforms.apply(record)
            except RecordError as failure:
                entries.append(self._letter(failure, self._untransformed(record)))
                return
            self.status.dropped += not records

        for each in records:
            message = await self._convert(each, source_table)
            entries.append(message)

    async def _convert(self, record: Record, source_table: str) -> Message:
        """Return the message or dead letter that a transformed record becomes."""
        queue = record.queue or self._queue
        is_row = record.operation or table_of(record.extensions)
        kept = await self._as_compacted(queue, record) if is_row else None
        encode = partial(compacted.encode, self.converter) if kept else self.converter.encode
        try:
            try:
                body, key, properties = encode(record, queue)
            except Exception as failure:
                body, key, properties = await self.errors.retry("convert", failure, partial(encode, record, queue))
        except RecordError as failure:
            return self._letter(failure, self._original(record))

        try:
            try:
                message = self._message(queue, body, key, properties)
            except OMSRuntimeException as failure:
                remake = partial(self._message, queue, body, key, properties)
                message = await self.errors.retry("produce", failure, remake)
        except RecordError as failure:
            return self._letter(failure, Original(body, key, properties, queue, record.partition, record.offset))

        # The delete of a polled row goes by its key, as the row did.
        if record.operation is not None and (record.extensions or {}).get(INFERRED) != Inferred.POLL:
            await self._set_partition(message, record, kept)
            self._manifests.commit.note(source_table, self._full_names[queue], record, message, is_compacted=bool(kept))
        elif self.step.type == "sql":
            self._manifests.commit.note_polled(self._full_names[queue], record)
        return message

    async def _set_partition(self, message: Message, change: Record, kept: compacted.CompactedQueue | None) -> None:
        """Give all changes of a table the same partition, since a truncate has no key."""
        count = await self.errors.persist(partial(self._sender.partitions, message.destination))
        if count <= 1:
            return

        partition = partition_of_key((change.extensions or {}).get("table", ""), count)
        if kept:
            table = table_of(message.record.properties)
            partition = await self.errors.persist(partial(kept.partition, table, partition))
        message.set_header("partition", partition)

    async def remove_truncated(self, message: Message, send: Callable[[list[Any]], Awaitable[object]]) -> None:
        """If a message is a truncate for a compacted queue, send a tombstone for each row of its table."""
        if (queue := self._compacted.get(message.destination)) and is_truncate(message):
            async for tombstones in queue.tombstones(message):
                await send(tombstones)

    def _forecast(self, truncate: Record) -> list[Record]:
        """Return what the transforms make of a truncate that is not sent. A user's own get only real records."""
        builtins = plugins.builtins("transform")
        # The steps are copied because a chain attaches its own checks to them.
        steps = [copy(step) for step in self._transforms.steps if step.name in builtins]
        if len(steps) < len(self._transforms.steps):
            truncate = replace(truncate, schema=None)  # only a row can show the columns
        try:
            return Chain(steps, copy_of(self.pipeline))(truncate)
        except TransformError, ConnectException:
            return []

    async def _as_compacted(self, queue: str, record: Record) -> compacted.CompactedQueue | None:
        if record.operation == "truncate":
            self._compacted.pop(queue, None)
        elif queue in self._compacted or monotonic() - self._looked_at.get(queue, -_LOOK_AGAIN) < _LOOK_AGAIN:
            return self._compacted.get(queue)
        self._looked_at[queue] = monotonic()
        offsets = () if self._transforms.steps else self.context.offsets  # a transform may route tables elsewhere
        tables = [name.removeprefix(SNAPSHOT) for name in map(str, offsets) if name.startswith(SNAPSHOT)]
        if found := await self.errors.persist(partial(compacted.CompactedQueue.of, self.mq, queue, tables)):
            self._compacted[queue] = found
        return found

    def _message(self, queue: str, body: bytes, key: str | None, properties: dict[str, Any] | None) -> Message:
        """A message that is checked here, so that it does not fail the others of its commit."""
        if queue not in self._full_names:
            self._full_names[queue] = self.mq.full(queue)
        if len(body) > self._max_body:
            too_large = body_too_large(len(body), self._max_body)
            too_large.next_step = (
                "A record must fit in one message. Drop its large field with a transform. For bytes, which grow by a "
                "third in JSON, use `converter: avro`"
            )
            raise too_large
        message = Message(StoredRecord(body), queue)
        if key is not None:
            message.message_key = key
        if properties:
            if properties != self._properties:  # records of one shape have equal ones
                checked = KeyValue(properties)
                check_size(checked)
                self._properties = checked
            message.record.properties = self._properties
        return message

    def _original(self, record: Record) -> Original:
        """A record as JSON, since the pipeline's converter may be what refuses it."""
        queue = record.queue or self.pipeline.queue
        try:
            body, key, properties = JsonConverter().encode(record, queue)
        except Exception:
            body, key, properties = storable(repr(record.data)).encode(), None, {INCOMPLETE: "it is not JSON"}
        return Original(body, key, properties, queue, record.partition, record.offset)

    def _untransformed(self, record: Record) -> Original:
        """Return a record that a transform has failed for, without the hidden values that a replay can do without."""
        guard = self._transforms.guard
        if guard is None:
            return self._original(record)

        cleared, keeps_hidden = without_hidden(self._transforms.steps, record)
        if keeps_hidden:
            self._warn_of_letters("transform", "a replay needs them")
        if record.extensions:
            cleared.extensions = record.extensions | guard.without_defaults(record, record.extensions)
        return self._original(cleared)

    def _unreadable(self, bad: BadRecord) -> Original:
        """Return input that the source could not read. Hidden values are removed if the source keeps its own copy."""
        body = self._clear_input(bad) if self._hides else bad.body
        properties = None if body == bad.body else {INCOMPLETE: "it lacks values that a transform hides"}
        return Original(body, None, properties, self.pipeline.queue, bad.partition, bad.offset)

    def _clear_input(self, bad: BadRecord) -> bytes:
        if self._reads_tables:
            table = bad.table if isinstance(bad, BadChange) else str(self.step.settings.get("table") or "")
            return without_hidden_row(self._transforms.steps, bad.body, table)

        file_stays = self.step.type == "file" and not self.step.settings.get("follow")  # a log may be rotated away
        if file_stays:
            return b""

        self._warn_of_letters("poll", "they may be the only copy of input that cannot be read")
        return bad.body

    def _warn_of_letters(self, stage: Stage, reason: str) -> None:
        """Warn that the dead letters of a stage keep hidden values. Each stage warns only once."""
        if stage in self._warned_stages or not self.errors.tolerates(stage):
            return

        self._warned_stages.add(stage)
        logger.warning(
            "%s: dead letters in %s keep values that a transform hides, because %s. Limit who may read that queue: "
            "on `oms serve`, a grant such as `default://*` does not cover `dead_letter_queue: oms-connect-%s.dead-"
            "letter`. Or stop at such a record with `errors: {stages: {%s: {tolerance: none}}}`",
            self.key,
            queue_of(self.pipeline, stage),
            reason,
            self.pipeline.name,
            stage,
        )

    def _redacted(self, failure: Exception) -> Exception:
        """Return an error of the source, or another in its place if it quotes a hidden value."""
        text = redact_source_error(self._transforms.steps, str(failure)) if self._hides else None
        if text is None or text == str(failure):
            return failure
        return ConnectException(text) if is_fatal(failure) else ValueError(text)

    def _letter(self, failure: RecordError, original: Original) -> Message:
        self.errors.check(failure, original.place())
        return self.dead_letters.make(failure, original)

    async def _commit(self, entries: list[Entry]) -> int:
        """Store messages and offsets, and return the messages' size."""
        offsets = dict([entry for entry in entries if isinstance(entry, tuple)])
        await self._manifests.before_commit(offsets)

        size = begin = 0
        for end, entry in enumerate(entries if self._compacted else (), 1):
            if isinstance(entry, Message) and entry.destination in self._compacted and is_truncate(entry):
                # Its offset follows the last tombstone, so that a crash has it all done again.
                size += await self._commit_checked(entries[begin:end])
                await self.errors.persist(partial(self.remove_truncated, entry, self._commit_in_parts))
                begin = end
        size += await self._commit_checked(entries[begin:])

        await self._manifests.after_commit(offsets)
        return size

    async def _commit_checked(self, entries: list[Entry]) -> int:
        for name, queue in self._compacted.items():
            its = [entry for entry in entries if isinstance(entry, Message) and entry.destination == name]
            await self.errors.persist(partial(queue.check_keys, its))
        return await self._commit_in_parts(entries)

    async def _commit_in_parts(self, entries: list[Entry]) -> int:
        """Store messages and offsets, in halves if they are too many or one is refused. Returns the messages' size."""
        messages = [entry for entry in entries if not isinstance(entry, tuple)]
        offsets = dict([entry for entry in entries if isinstance(entry, tuple)])
        size = sum([len(message.record.data) for message in messages])
        size += len(messages) * len(str(self._properties))  # an estimate; a schema can be larger than its record
        most = TRANSACTION_RECORDS if Capability.KEEP in self.mq.capabilities else MQTT_WINDOW
        retried = 0
        while len(messages) <= 1 or (len(messages) <= most and size <= TRANSACTION_BYTES):
            try:
                await self._store(messages, offsets)
                return size
            except OMSRuntimeException as refusal:
                if not messages or not is_refusal(refusal):
                    raise
                if len(messages) > 1:
                    break
                [bad] = messages
                if bad.destination in self._dead_letter_queues:
                    raise
                if self.errors.may_retry("produce", retried):
                    retried += 1
                    await self.errors.wait(refusal)
                else:
                    place = next(reversed(offsets.items()), ("", None))
                    original = Original(bad.body, bad.key, bad.properties, bad.destination, *place)
                    messages = [self._letter(RecordError("produce", refusal), original)]
                    offsets |= await self._manifests.note_refused(bad)
        middle = entries.index(messages[len(messages) // 2])
        return await self._commit_in_parts(entries[:middle]) + await self._commit_in_parts(entries[middle:])

    async def _store(self, messages: list[Message], offsets: Mapping[str, Any]) -> None:
        """Store messages, and with or after them the offsets, however long the broker is down."""
        table = self.member.store.offsets
        changes = offset_entries(self.pipeline.name, offsets)
        # As a restarted source will see them, with lists for tuples.
        offsets = dict(json.loads(body) for body in changes.values())
        moves = any(self.context.offsets.get(partition) != offset for partition, offset in offsets.items())
        atomic = self._is_atomic
        await self._wait_for_sinks()
        while messages or (atomic and moves):
            await self.member.confirm()
            try:
                sent = await self._sender.send(messages + [table.message(*each) for each in changes.items() if atomic])
                self._manifests.commit.note_sent(sent)
                break
            except OMSRuntimeException as failure:
                if not is_outage(failure):
                    raise
                await self.errors.wait(failure)
                if failure.kind == ErrorKind.QUEUE_FULL:  # Nothing was stored, and the broker has not been away.
                    continue
                await self.errors.persist(self._take_over)
                if atomic and moves and changes.items() <= table.values.items():
                    break  # only the response was lost
                if not self._committed.items() <= table.values.items():
                    text = "the stored offsets have gone back, as after a restore, and later records may be missing"
                    raise ConnectException(f"{text}. Restart the task to continue from the stored offsets") from failure
        self._count(messages)
        await self._wait_for_sinks()
        if moves and not atomic:
            await self.member.confirm()
            await self.errors.persist(partial(table.put, changes))
        if moves:
            self.context.commit(offsets)
            self._committed = changes
        self.errors.recovered()

    async def _take_over(self) -> None:
        """Fence earlier producers of this task, and read the offsets that they have committed."""
        await self.member.confirm()
        await self._sender.producer.stop()
        await self._sender.producer.start()
        await self.member.store.offsets.put({self.pipeline.name: b""})  # reading it back waits for open transactions

    def _count(self, messages: list[Message]) -> None:
        for queue, count in Counter([message.destination for message in messages]).items():
            if queue in self._dead_letter_queues:
                self.status.dead_letters += count
                continue
            self.status.written += count
            if self.production is not None:
                if any(matches(self.mq.full(each), self._full_names[queue]) for each in self.pipeline.queues):
                    self.production.sent += count
                elif self.pipeline.sinks and queue not in self._unread:
                    self._unread.add(queue)
                    logger.warning(
                        "%s: records go to %s, which no sink of this pipeline reads. If one should, list it in `queue`",
                        self.key,
                        queue,
                    )

    async def _wait_for_sinks(self) -> None:
        """On a system that keeps no messages, wait until the sinks have subscribed and written all that was sent."""
        if self.production is None or Capability.KEEP in self.mq.capabilities:
            return
        while any(self.production.acknowledged.get(sink, -1) < self.production.sent for sink in self.pipeline.sinks):
            if self.stopping.is_set():
                raise Stopped
            await wait_for(self.stopping, 0.01)
