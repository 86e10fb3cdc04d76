"""The notes of a queue of tasks: what has to be known of jobs that are in no queue yet, and of unique keys.

They are the rows of a table with keys `<subject>/<name>`. Those of one subject share a partition, so every process
sees them in the same order. That order decides races, and no system has to offer a lock.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping

import msgspec

from openmessaging.model.errors import Code, OMSDestinationException, error
from openmessaging.model.formats.stored import JOB_STATES
from openmessaging.model.jobs.call import stored_ms
from openmessaging.model.jobs.records import NOTES, subject_of
from openmessaging.model.message import Message, partition_of_key
from openmessaging.model.spi import Driver
from openmessaging.runtime.aio.producing.producer import Producer
from openmessaging.system.attempts import Attempts, no_jitter
from openmessaging.tasks.store.emulated.cancellations import RELOAD_AFTER
from openmessaging.tasks.store.emulated.index import Index
from openmessaging.tasks.store.queues import outline

READABLE_WITHIN = 60.0
"""Seconds to wait until a stored note can be read. On Kafka, a killed worker's transaction hides it for up to 30."""


class _Subject(msgspec.Struct):
    offset: int
    stored_ms: int
    notes: dict[str, int]
    """Their offsets by key, the oldest first."""


class Notes:
    """The notes of the group `<queue>.<group>`. Only their keys are held in memory."""

    def __init__(self, driver: Driver, producer: Producer, stem: str) -> None:
        self.queue = stem + NOTES
        self._driver = driver
        self._index = Index(driver, self.queue, _take)
        self._producer = producer
        self._partitions = 0
        self._read_at: dict[int, float] = {}

    async def of(self, subject: str) -> Mapping[str, int]:
        """The offsets of a subject's notes by key, the oldest first. The next call may change the result."""
        try:
            info = await outline(self._driver, self.queue)
        except OMSDestinationException:  # a listener's queue has none
            return {}
        self._partitions = info.partitions
        partition, now = partition_of_key(subject, info.partitions), asyncio.get_running_loop().time()
        if now - self._read_at.get(partition, now) > RELOAD_AFTER:
            self._index.forget(partition)
        self._read_at[partition] = now
        found = (await self._index.entries(partition, *info.offsets[partition])).get(subject)
        return {} if found is None else found.notes

    async def all_keys(self) -> list[str]:
        """Return the keys of all notes."""
        info = await outline(self._driver, self.queue)

        keys: list[str] = []
        for partition, (start, end) in enumerate(info.offsets):
            subjects = await self._index.entries(partition, start, end)
            keys += [key for subject in subjects.values() for key in subject.notes]
        return keys

    async def get(self, key: str, offset: int | None = None) -> Message | None:
        """A note, if it is there. The offset that `of` has given saves a lookup."""
        if offset is None and (offset := (await self.of(subject_of(key))).get(key)) is None:
            return None
        return await self._index.message(await self._partition(key), offset, key)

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
        key = f"{subject}/probe.{os.urandom(8).hex()}"
        await self.put(key)
        await self.delete(key)

    async def _partition(self, key: str) -> int:
        if not self._partitions:
            self._partitions = (await outline(self._driver, self.queue)).partitions
        return partition_of_key(subject_of(key), self._partitions)


def _take(subjects: dict[str, _Subject], message: Message) -> None:
    JOB_STATES.check_message(message.record, message.destination)
    key, offset = message.key or "", message.offset or 0
    old = subjects.pop(subject_of(key), None)
    notes = {} if old is None else old.notes
    if message.data:
        notes[key] = offset
    else:
        notes.pop(key, None)
    if notes:
        subjects[subject_of(key)] = _Subject(offset, stored_ms(message), notes)
