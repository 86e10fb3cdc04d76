"""Updates the manifests from the messages of one commit: each table's start offsets, columns and witnesses."""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress

from openmessaging.connectors.captured import table_of
from openmessaging.connectors.manifest import (
    CopyState,
    Start,
    Witness,
    store_time,
)
from openmessaging.connectors.recopy import SNAPSHOT
from openmessaging.connectors.worker.manifests.drafts import Drafts, Target
from openmessaging.connectors.worker.manifests.offsets import copy_state, reason_of
from openmessaging.connectors.worker.manifests.witnesses import ChangedRows, witness_of
from openmessaging.connectors.worker.sender import Sent, is_truncate
from openmessaging.connectors.worker.task import Task
from openmessaging.model.errors import (
    OMSSecurityException,
)
from openmessaging.model.message import Message
from openmessaging.records.record import Record
from openmessaging.runtime.aio.consuming.reader import Reader


class Commit:
    """Collects the messages of the commit that is being made, and updates the manifests before and after it is sent.

    `polled` has the polled tables of the task's earlier commits. This commit adds its own to that set.
    """

    def __init__(self, task: Task, drafts: Drafts, polled: set[Target]) -> None:
        self._task = task
        self._drafts = drafts
        self._polled = polled
        self._newly_polled: set[Target] = set()
        self._rows: dict[Target, Record] = {}

        self._firsts: dict[tuple[Target, int], Message] = {}
        """For each partition of a table, its last truncate, or else its first message."""
        self._awaited: dict[int, tuple[Target, int]] = {}
        """The messages in `_firsts` that become a `Start`, by their `id`."""
        self._offsets: dict[tuple[Target, int], int] = {}
        """The offsets at which those messages were stored."""

        self._compacted: dict[Target, ChangedRows] = defaultdict(ChangedRows)
        self._candidates: dict[int, Target] = {}
        """The messages that become witnesses, by their `id`."""
        self._witnesses: dict[Target, list[Witness]] = defaultdict(list)

    @property
    def targets(self) -> set[Target]:
        """The keys of the manifests whose tables this commit changes."""
        return {target for target, _ in self._firsts}

    def note(self, source_table: str, queue: str, change: Record, message: Message, *, is_compacted: bool) -> None:
        """Record a change that the commit sends. `queue` is the queue's full name."""
        target = Target(queue, table_of(change.extensions), source_table)
        place = target, message.partition or 0
        if change.operation == "truncate" or place not in self._firsts:
            self._firsts[place] = message
        if change.operation in ("create", "update"):
            self._rows[target] = change
        if is_compacted:
            self._compacted[target].add(message)

    def note_polled(self, queue: str, row: Record) -> None:
        """Record a row that a poll has read.

        A polled table has a manifest only so that readers do not mistake a consumed queue for an empty table.
        """
        table = table_of(row.extensions)
        if table and row.key_schema is not None:
            self._rows[Target(queue, table, table)] = row

    def note_sent(self, sent: Sent) -> None:
        """Record the offsets at which the broker has stored messages."""
        if not (self._awaited or self._candidates):
            return
        for message, result in sent:
            if result.offset < 0:
                continue
            if place := self._awaited.get(id(message)):
                self._offsets[place] = result.offset
            if target := self._candidates.get(id(message)):
                self._witnesses[target].append(witness_of(message, result.offset))

    async def prepare(self, captured: set[str]) -> None:
        """Update the manifests before the commit's messages are sent. `captured` names the source's tables."""
        for (target, partition), message in self._firsts.items():
            if target.source_table in captured:
                await self._expect(target, partition, message)

        for target, row in self._rows.items():
            if row.operation is None:
                await self._add_polled(target, row)

        for target in self._compacted.keys() & self._drafts.manifests.keys():
            await self._replace_witnesses(target)

    async def confirm(self) -> None:
        """Write the offsets of the stored messages into the manifests."""
        for (target, partition), offset in self._offsets.items():
            await self._pin_start(target, partition, offset)
        for target, witnesses in self._witnesses.items():
            self._drafts.update(target, witnesses=tuple(witnesses))
        for target in self._newly_polled:  # before its first message, a queue has no history that identifies it
            await self._drafts.pin_origin(target)

    async def _expect(self, target: Target, partition: int, message: Message) -> None:
        """Prepare the manifest of a table for its first message of this commit in a partition."""
        if target not in self._drafts.manifests:
            await self._drafts.load(target.queue)
        if target not in self._drafts.manifests:  # the route depends on the row
            snapshot = self._task.context.offsets.get(SNAPSHOT + target.source_table) or {}
            others = [self._drafts.manifests[each] for each in self._drafts.targets_of(target.source_table)]
            is_adopted = not others or any(each.is_adopted for each in others)
            self._drafts.create(target, copy_state(snapshot), is_adopted=is_adopted)
            self._drafts.update(target, reason=reason_of(target.source_table, self._task.context.offsets))
        if target in self._rows:
            self._drafts.describe(target, self._rows[target])

        starts = self._drafts.manifests[target].starts
        if partition not in starts or is_truncate(message):
            self._awaited[id(message)] = target, partition
        if partition not in starts:
            end = await self._drafts.end_of(target.queue, partition)
            self._drafts.update(target, starts={**starts, partition: Start(end)})

    async def _add_polled(self, target: Target, row: Record) -> None:
        await self._drafts.load(target.queue)
        if target not in self._drafts.manifests:
            self._drafts.create(target, CopyState.POLLED, is_adopted=True)
        self._drafts.update(target, reason=reason_of(target.source_table, self._task.context.offsets))
        if target not in self._polled:
            self._polled.add(target)
            self._newly_polled.add(target)
        self._drafts.describe(target, row)

    async def _replace_witnesses(self, target: Target) -> None:
        """Give up the witnesses whose rows this commit changes, and choose new ones if none is left."""
        manifest, changed = self._drafts.manifests[target], self._compacted[target]
        spared = changed.spared(manifest.witnesses)
        if spared != manifest.witnesses:
            is_purged = manifest.has_lost_witnesses(await self._drafts.ranges_of(target.queue))
            self._drafts.update(target, witnesses=spared, is_purged=is_purged)
        if not spared:
            self._candidates.update({id(message): target for message in changed.candidates()})

    async def _pin_start(self, target: Target, partition: int, offset: int) -> None:
        """Replace the estimated start of a table in a partition with the exact offset of its first message."""
        reader = Reader(await self._task.mq.get_driver(), target.queue, partition)
        stored_ms = 0
        with suppress(OMSSecurityException):  # a source may have only the right to send
            stored_ms = store_time(await reader.read(offset, 1), offset)
        start = Start(
            offset,
            is_exact=True,
            stored_ms=stored_ms,
            history=reader.history,
            is_compacted=target in self._compacted,
        )

        manifest = self._drafts.manifests[target]
        if is_truncate(self._firsts[target, partition]):  # nothing before it matters, not even a missing snapshot
            state = CopyState.COMPLETE if manifest.state is CopyState.NO_SNAPSHOT else manifest.state
            self._drafts.update(target, state=state, starts={partition: start}, ends={}, follows_truncate=True)
            self._drafts.update(target, is_adopted=False, is_purged=False)
        else:
            self._drafts.update(target, starts={**manifest.starts, partition: start})
