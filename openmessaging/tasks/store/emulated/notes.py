"""The notes of a queue of tasks: what has to be known of jobs that are in no queue yet, and of unique keys.

They are the rows of a table with keys `<subject>/<name>`. Those of one subject share a partition, so every process
sees them in the same order. That order decides races, and no system has to offer a lock.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from itertools import islice, takewhile

import msgspec

from openmessaging.model.errors import Code, OMSDestinationException, error
from openmessaging.model.formats.stored import JOB_STATES
from openmessaging.model.jobs.call import stored_ms
from openmessaging.model.jobs.operations import LARGEST_PAGE, NotePage
from openmessaging.model.jobs.records import NOTES, subject_of
from openmessaging.model.message import Message, partition_of_key
from openmessaging.model.spi import Driver
from openmessaging.runtime.aio.producing.producer import Producer
from openmessaging.system.attempts import Attempts, no_jitter
from openmessaging.tasks.store.emulated.cancellations import RELOAD_AFTER
from openmessaging.tasks.store.emulated.index import Index
from openmessaging.tasks.store.emulated.keyed import KeyedQueue
from openmessaging.tasks.store.queues import outline

READABLE_WITHIN = 60.0
"""Seconds to wait until a stored note can be read. On Kafka, a killed worker's transaction hides it for up to 30."""
_LARGE_SUBJECT = 16
"""From so many notes on, a subject that was listed by key is remembered. Only a group of steps has so many."""
_REMEMBERED_SUBJECTS = 256


class _Subject(msgspec.Struct):
    offset: int
    stored_ms: int
    notes: dict[str, int]
    """Their offsets by key, the oldest first."""


class _Listed:
    """The notes of a subject, as far as they have been listed by key."""

    def __init__(self) -> None:
        self.notes: dict[str, int] = {}
        self.turn = asyncio.Lock()


class Notes:
    """The notes of the group `<queue>.<group>`.

    They are read by key if their system has an index. Otherwise it follows their log, and keeps all keys in memory.
    """

    def __init__(self, driver: Driver, producer: Producer, stem: str) -> None:
        self.queue = stem + NOTES
        self._driver = driver
        self._producer = producer
        self._keyed = KeyedQueue(driver, self.queue)
        self._large_subjects: dict[str, _Listed] = {}
        self._index = Index(driver, self.queue, _take)
        self._partitions = 0
        self._read_at: dict[int, float] = {}

    async def of(self, subject: str) -> Mapping[str, int]:
        """The offsets of a subject's notes by key, the oldest first. The next call may change the result."""
        try:
            notes = await self._list_by_key(subject)
            return await self._find_in_log(subject) if notes is None else notes
        except OMSDestinationException:  # a listener's queue has none
            return {}

    async def page(self, subject: str, after: int) -> NotePage:
        """List a page of a subject's notes whose offsets are greater than `after`, the oldest first."""
        try:
            page = await self._keyed.keys(subject, after)
            return _page_of(await self._find_in_log(subject), after) if page is None else page
        except OMSDestinationException:
            return NotePage({}, 0)

    async def _list_by_key(self, subject: str) -> dict[str, int] | None:
        """Return a subject's notes, or None if the system has no index. Of a large one, only the new are listed."""
        listed = self._large_subjects.get(subject) or _Listed()
        async with listed.turn:
            notes = await self._with_new_notes(subject, listed.notes)
            if notes is None:
                return None
            listed.notes = notes

        self._large_subjects.pop(subject, None)
        if len(notes) >= _LARGE_SUBJECT:
            self._large_subjects[subject] = listed
        if len(self._large_subjects) > _REMEMBERED_SUBJECTS:
            del self._large_subjects[next(iter(self._large_subjects))]
        return notes

    async def _with_new_notes(self, subject: str, notes: dict[str, int]) -> dict[str, int] | None:
        while True:
            newest = next(reversed(notes.values()), -1)
            page = await self._keyed.keys(subject, newest)
            if page is None:
                return None

            for key, offset in page.offsets.items():
                notes.pop(key, None)  # A note that is written again moves to the end.
                notes[key] = offset

            if len(page.offsets) == LARGEST_PAGE:
                continue
            if len(notes) == page.total:
                return notes

            some_were_deleted = len(notes) > page.total or not page.offsets
            if some_were_deleted:
                notes = {}

    async def _find_in_log(self, subject: str) -> dict[str, int]:
        info = await outline(self._driver, self.queue)
        self._partitions = info.partitions
        partition, now = partition_of_key(subject, info.partitions), asyncio.get_running_loop().time()
        if now - self._read_at.get(partition, now) > RELOAD_AFTER:
            self._index.forget(partition)
        self._read_at[partition] = now
        found = (await self._index.entries(partition, *info.offsets[partition])).get(subject)
        return {} if found is None else found.notes

    async def get(self, key: str, offset: int | None = None) -> Message | None:
        """A note, if it is there. The offset that `of` has given saves a lookup."""
        if offset is not None:
            return await self._index.message(await self._partition(key), offset, key)

        try:
            versions = await self._keyed.messages(key, placed_by=subject_of(key))
        except OMSDestinationException:  # a listener's queue has none
            return None
        if versions is not None:
            return versions[-1] if versions and versions[-1].data else None

        offset = (await self.of(subject_of(key))).get(key)
        return None if offset is None else await self.get(key, offset)

    async def body(self, key: str, offset: int) -> bytes | None:
        """The body of a note, if it is there."""
        note = await self.get(key, offset)
        return None if note is None else note.data

    async def write(self, key: str, body: bytes) -> None:
        """Write a note."""
        await self._producer.send(self.queue, body, key=key, partition=await self._partition(key))

    async def put(self, key: str) -> Mapping[str, int]:
        """Write a note without content, and return `of` its subject once that has it. Raises `ErrorKind.TIMEOUT`."""
        await self.write(key, b"{}")

        attempts = Attempts(READABLE_WITHIN, first=0.01, draw=no_jitter)
        while key not in (found := await self.of(subject_of(key))):
            if not await attempts.pause():
                text = f"a message of {self.queue} cannot be read {READABLE_WITHIN:g} s after it was stored"
                raise error(Code.REQUEST_TIMEOUT, text, next_step="Check the broker, and try again")
        return found

    async def delete(self, key: str) -> None:
        """Delete a note."""
        await self.write(key, b"")

    async def await_stored(self, subject: str) -> None:
        """Wait until all that is stored of a subject can be read. Raises as `put`."""
        if self._keyed.is_indexed:  # An index has every note whose send was confirmed.
            return

        key = f"{subject}/probe.{os.urandom(8).hex()}"
        await self.put(key)
        await self.delete(key)

    async def _partition(self, key: str) -> int:
        if not self._partitions or self._keyed.is_indexed:
            self._partitions = (await self._keyed.describe()).partitions
        return partition_of_key(subject_of(key), self._partitions)


def _page_of(notes: dict[str, int], after: int) -> NotePage:
    """Return a page of notes. The first page and the newest notes are found without walking over the others."""
    if after < next(iter(notes.values()), 0):
        return NotePage(dict(islice(notes.items(), LARGEST_PAGE)), len(notes))

    newer = list(takewhile(lambda note: note[1] > after, reversed(notes.items())))
    return NotePage(dict(islice(reversed(newer), LARGEST_PAGE)), len(notes))


def _take(subjects: dict[str, _Subject], message: Message) -> None:
    JOB_STATES.check_message(message.record, message.destination)
    key, offset = message.key or "", message.offset or 0
    old = subjects.pop(subject_of(key), None)
    notes = {} if old is None else old.notes

    # A lock that is written again keeps its place, which has decided a race. Pages need the others in order of offset.
    if not message.data or key.startswith("workflow:"):
        notes.pop(key, None)
    if message.data:
        notes[key] = offset
    if notes:
        subjects[subject_of(key)] = _Subject(offset, stored_ms(message), notes)
