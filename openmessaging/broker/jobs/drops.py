"""The lists of a queue's dropped jobs, and their index by id. `dropping.py` decides which jobs are listed.

The lists are the messages of a queue of their own, whose retention bounds their age and their size. A lookup reads
them only for a job that would otherwise be unknown, so they cannot hide anything else that is known.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import batched
from typing import NamedTuple
from zlib import crc32

import msgspec

from openmessaging.broker.draft import Draft
from openmessaging.broker.entry import Trim, UpdateQueue
from openmessaging.broker.jobs.database import LARGEST
from openmessaging.broker.jobs.indexer import STEP, Follower, Tail
from openmessaging.broker.jobs.queues import JobQueues
from openmessaging.broker.jobs.reader import MessageReader
from openmessaging.broker.queue import Partition, Queue
from openmessaging.broker.state import State
from openmessaging.model.batch import encode, encode_shared
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.jobs.call import stored_ms
from openmessaging.model.jobs.records import DROPS
from openmessaging.model.message import Message, Record

MAX_BYTES = 48 << 20
"""The `retention_bytes` of a new queue of lists. That holds about 1.4 million random ids."""
_DEFAULT_KEEP = 86_400.0
"""Seconds for which a drop is remembered until a group says how long it keeps results."""
_LIST_JOBS = 500
_MAX_NAME = 255
_MAX_LISTS = 8
"""A lookup reads only so many of the lists that have an id, beginning with the newest."""
_IDS_PER_ROW = 4
"""Indexing so many ids counts as one row in a step."""
_NO_HEADERS = encode_shared({})


class DropList(msgspec.Struct, frozen=True, omit_defaults=True):
    """Some jobs that were dropped together, at the time at which the list was stored."""

    jobs: dict[str, list[str]]
    """Their ids by task. Those of a listener are under the empty name."""
    reason: str | None = None
    """A `DropReason`, or None if these ids now belong to new jobs."""
    group: str = ""
    """The group whose jobs they were. It is empty if the list holds for any."""
    passed: dict[int, int] = {}
    """In the first message after a group has gone back, the offsets that it had reached, by partition id."""


class Drop(NamedTuple):
    """What is known of one dropped job."""

    task: str | None
    reason: str
    dropped_ms: int


_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(DropList).decode


def partition_of_lists(state: State, queue_name: str) -> Partition | None:
    """Return the partition with the lists of a queue's dropped jobs, unless there are none."""
    queue = state.queues.get(queue_name + DROPS)
    if queue is None:
        return None

    partition = queue.partitions[0]
    return partition if partition.start < partition.end else None


def keep_of(queues: JobQueues) -> float:
    """Return the seconds for which a group's drops are remembered. The records of a later run always outlast them."""
    age: float | None = queues.states.config.get("retention_age") if queues.states else None
    return age or _DEFAULT_KEEP


# ---- writing ---------------------------------------------------------------------------------------------------------


def add_lists(draft: Draft, state: State, queues: JobQueues, jobs: Sequence[tuple[str, str]], reason: str) -> None:
    """Add the lists of a group's dropped jobs to an entry. Each job is given as its id and its task."""
    if not jobs:
        return

    name = _require_queue(draft, state, queues)
    group = queues.group_name if queues.states else ""
    for some in batched(jobs, _LIST_JOBS, strict=False):
        _add_list(draft, name, DropList(_by_task(some), reason, group))


def add_reuse(draft: Draft, queue_name: str, job_ids: list[str]) -> None:
    """Add the list which says that the ids of some dropped jobs belong to new ones."""
    _add_list(draft, queue_name + DROPS, DropList({"": job_ids}))


def forget_all(state: State, queue_name: str) -> list[Trim]:
    """Return the operations that delete the lists of a queue."""
    partition = partition_of_lists(state, queue_name)
    return [] if partition is None else [Trim(partition.id, partition.visible, DropReason.TRIMMED)]


def add_passed(draft: Draft, state: State, queues: JobQueues, passed: dict[int, int]) -> None:
    """Add the offsets that a group had reached before it went back. That must follow `forget_all`."""
    _add_list(draft, _require_queue(draft, state, queues), DropList({}, passed=passed))


def _require_queue(draft: Draft, state: State, queues: JobQueues) -> str:
    """Create the queue of lists, or have it keep them for as long as a group needs. Returns its name."""
    name = queues.queue_name + DROPS
    keep = keep_of(queues)
    if not draft.has_queue(name):
        config = {"retention": "keep", "retention_age": keep, "retention_bytes": MAX_BYTES}
        draft.create_queue(name, 1, config, limited=False)
    elif (existing := state.queues.get(name)) and _is_kept_for_less(existing, keep):
        draft.operations.append(UpdateQueue(existing.id, {"retention_age": keep}))

    return name


def _is_kept_for_less(queue: Queue, keep: float) -> bool:
    age = queue.config.get("retention_age")
    return age is not None and age < keep


def _by_task(jobs: Iterable[tuple[str, str]]) -> dict[str, list[str]]:
    by_task: dict[str, list[str]] = {}
    for job_id, task in jobs:
        if len(job_id) <= _MAX_NAME:  # No lookup accepts a longer id.
            by_task.setdefault(task[:_MAX_NAME], []).append(job_id)
    return by_task


def _add_list(draft: Draft, name: str, listed: DropList) -> None:
    body = _encode(listed)
    # The checksum stands for a producer, which sets the message's id apart from those of the same millisecond.
    batch = encode([Record(body)], shared=_NO_HEADERS, born_ms=draft.now_ms, producer_id=crc32(body), first_sequence=0)
    draft.place(name, 0, batch)


# ---- reading ---------------------------------------------------------------------------------------------------------


def list_in(message: Message | None) -> DropList:
    """Decode a list. It is empty for a message that is damaged, or that something else has sent."""
    try:
        return _decode(message.data if message else b"")
    except ValueError, RecursionError:
        return DropList({})


def passed_in(state: State, reader: MessageReader, queue_name: str) -> dict[int, int]:
    """Return what `add_passed` has stored. It lapses with the results of the jobs below those offsets."""
    partition = partition_of_lists(state, queue_name)
    return {} if partition is None else list_in(reader.get(partition.id, partition.start)).passed


def ids_in(message: Message) -> list[str]:
    """Return the ids in a list."""
    return [job_id for ids in list_in(message).jobs.values() for job_id in ids]


class DropIndex(Follower):
    """The offsets of one queue's lists, by the ids in them."""

    _partition: Partition | None = None

    def _catch_up(self, state: State, *, recheck: bool) -> bool:
        """See `Follower.step`. `recheck` deletes the rows of lists that are gone, which no lookup depends on."""
        queue = state.queues.get(self.progress.queue)
        self._partition = queue.partitions[0] if queue else None
        if self._partition is not None:
            self._read_new(self._partition)

        if recheck:
            for partition_id, tail in list(self.progress.tails.items()):
                self._delete_removed(state, partition_id, tail)
        return self._budget > 0

    def _read_new(self, partition: Partition) -> None:
        tail = self._tail_of(partition)
        tail.position = max(tail.position, partition.start)
        while tail.position < partition.end and self._budget > 0:
            found, tail.position = self._read_messages(partition, tail.position, tail.position + 1)
            for offset, _, message in found:
                ids = ids_in(message)
                self.database.add_drops(self.progress.number, partition.id, offset, ids)
                self._budget -= len(ids) // _IDS_PER_ROW

    def _delete_removed(self, state: State, partition_id: int, tail: Tail) -> None:
        partition = state.partitions.get(partition_id)
        start = LARGEST if partition is None else partition.start
        if self._budget > 0 and tail.start < start:
            limit = STEP * _IDS_PER_ROW
            deleted = self.database.delete_drops(self.progress.number, partition_id, start, limit)
            self._budget -= deleted // _IDS_PER_ROW
            if deleted < limit:
                tail.start = start

        if partition is None and tail.start == LARGEST:
            del self.progress.tails[partition_id]

    def find(self, job_id: str, group: str | None = None) -> Drop | None:
        """Return the latest drop of a job in a group, or in any. It is None if the id was used again since."""
        partition = self._partition
        if partition is None:
            return None

        for offset in self.database.drops(self.progress.number, partition.id, job_id, _MAX_LISTS):
            message = self.reader.get(partition.id, offset)
            listed = list_in(message)
            task = next((task for task, ids in listed.jobs.items() if job_id in ids), None)

            is_of_another_group = group is not None and listed.group not in ("", group)
            if message is not None and task is not None and not is_of_another_group:
                return None if listed.reason is None else Drop(task or None, listed.reason, stored_ms(message))

        return None
