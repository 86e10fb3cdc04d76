"""The queues in which a group's jobs are stored, as the engine has them."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence

from openmessaging.broker import ranges
from openmessaging.broker.draft import Draft
from openmessaging.broker.entry import Trim
from openmessaging.broker.group import Cursor
from openmessaging.broker.jobs.states import Pointer, Unsettled
from openmessaging.broker.queue import Partition, Queue
from openmessaging.broker.state import State
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.model import dead_letter
from openmessaging.model.batch import KEYED, encode, encode_shared
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.errors import Code, error
from openmessaging.model.jobs.call import JOIN, TASK, job_id_of, redrives_of, task_name_of
from openmessaging.model.jobs.records import CANCELLATIONS, NO_TIME, NOTES, STATES, Report, new_record, subject_of
from openmessaging.model.jobs.types import JobState
from openmessaging.model.keys import partition_of_key
from openmessaging.model.limits import MAX_BODY_BYTES
from openmessaging.model.message import Message, Record, body_too_large

DEFAULT_GROUP = "default"
"""Stands for the group of a queue whose first worker has not started yet."""
REDRIVE_GROUP = "redrive"
"""The group of a dead-letter queue. A letter that it has settled was sent back or deleted."""
_UNDELIVERED = Unsettled(0)
_SMALL_BYTES = 1_000
_BATCH_RECORDS = 32
"""Small records share a batch. It stays short, because a lookup decodes all of it."""
_NO_HEADERS = encode_shared({})


class JobQueues:
    """A group's queues, any of which may be missing, and the `Facts` of their messages.

    It is valid until the engine's state changes.
    """

    def __init__(self, state: State, queue_name: str, group_name: str) -> None:
        self.queue_name = queue_name
        self.group_name = group_name
        self.stem = f"{queue_name}.{group_name}"
        self.queue = state.queues.get(queue_name)
        self.group = self.queue.groups.get(group_name) if self.queue else None
        self.states = state.queues.get(self.stem + STATES)
        self.cancellations = state.queues.get(self.stem + CANCELLATIONS)
        self.notes = state.queues.get(self.stem + NOTES)
        self.letters = state.queues.get(dead_letter.queue_of(queue_name, group_name))
        self._partitions = state.partitions
        self._leased: dict[int, list[tuple[int, int, int]]] = {}

    def require_states(self) -> Queue:
        """Return the queue of records. Raises `Code.DESTINATION_NOT_FOUND`."""
        if self.states is None:
            text = f"the group {self.group_name} of {self.queue_name} keeps no results"
            raise error(Code.DESTINATION_NOT_FOUND, text, next_step="Give its listener keep_results=, and start it")
        return self.states

    def require_notes(self) -> None:
        """Raise `Code.DESTINATION_NOT_FOUND` if the group has no queue of notes."""
        if self.notes is None:
            text = f"there is no queue {self.stem}{NOTES}"
            raise error(Code.DESTINATION_NOT_FOUND, text, next_step="Restart a worker, which creates it")

    def consumed_partitions(self) -> list[Partition]:
        """The partitions whose messages get settled: those of the jobs, and of their dead letters."""
        partitions: list[Partition] = []
        if self.queue:
            partitions += self.queue.partitions
            partitions += self.queue.delayed_partitions.values()
        if self.letters:
            partitions += self.letters.partitions
        return partitions

    def all_partitions(self) -> list[Partition]:
        """The partitions of all these queues."""
        partitions = self.consumed_partitions()
        for queue in (self.notes, self.cancellations, self.states):
            if queue:
                partitions += queue.partitions
        return partitions

    def cursor(self, partition: Partition) -> Cursor | None:
        """The cursor that settles a partition's messages, if there is one."""
        group = partition.queue.groups.get(REDRIVE_GROUP) if partition.queue is self.letters else self.group
        return group.by_partition.get(partition.id) if group else None

    # ---- facts -------------------------------------------------------------------------------------------------------

    def exists(self, pointer: Pointer) -> bool:
        """See `Facts`."""
        partition = self._partitions.get(pointer.partition_id)
        return partition is not None and pointer.offset >= partition.start

    def is_past_retention(self, record: Pointer, now_ms: int) -> bool:
        """Whether a record only waits to be trimmed, and no longer counts."""
        age = self.states.config.get("retention_age") if self.states else None
        return bool(age and record.stored_ms + age * 1000 < now_ms)

    def unsettled(self, partition_id: int, offset: int) -> Unsettled | None:
        """See `Facts`."""
        partition = self._partitions.get(partition_id)
        if partition is None or offset < partition.start:
            return None
        if isinstance(partition, DelayedPartition):
            return _UNDELIVERED if partition.is_pending(offset) else None

        cursor = self.cursor(partition)
        if cursor is None or offset >= cursor.next:
            return _UNDELIVERED
        if span := cursor.waiting.at(offset):
            return Unsettled(span.attempt, due_ms=span.visible_ms)
        return self._in_lease(cursor, offset) if offset in cursor.pending else None

    def _in_lease(self, cursor: Cursor, offset: int) -> Unsettled:
        leased = self._leased.get(cursor.partition.id)
        if leased is None:
            leased = [(*span, lease.attempt) for lease in cursor.leases.values() for span in ranges.pairs(lease.left)]
            leased.sort()
            self._leased[cursor.partition.id] = leased

        _, _, attempt = leased[bisect_left(leased, (offset + 1,)) - 1]
        return Unsettled(attempt, is_leased=True)

    def was_purged(self, claimed: tuple[int, int] | None) -> bool:
        """See `Facts`."""
        if self.queue is None:
            return True
        # Only tasks have notes. A listener may acknowledge early, and reclaiming then trims just as a purge does.
        if claimed is None or self.notes is None:
            return False

        number, offset = claimed
        if not 0 <= number < len(self.queue.partitions):
            return True
        partition = self.queue.partitions[number]
        return not partition.start <= offset < partition.end

    # ---- writing -----------------------------------------------------------------------------------------------------

    def add_records(self, draft: Draft, records: list[Record]) -> None:
        """Add records of jobs to an entry.

        Raises `Code.DESTINATION_NOT_FOUND` as `require_states`, and `Code.MESSAGE_BODY_TOO_LARGE` if one is too large.
        """
        for record in records:
            if len(record.data) > MAX_BODY_BYTES:
                raise body_too_large(len(record.data), MAX_BODY_BYTES)

        if records:
            _add_in_batches(draft, self.require_states(), records)

    def record_retries(self, draft: Draft, sent_back: Iterable[Record]) -> None:
        """Record that the jobs of some dead letters wait again, if the group keeps results.

        Otherwise, the record of a job's failure would count again if its new message were purged.
        """
        if self.states is None:
            return

        records = []
        for each in sent_back:
            message = Message(each, self.queue_name)
            if task_name_of(message) != JOIN:
                report = Report(JobState.WAITING, NO_TIME, redrives=redrives_of(message))
                records.append(new_record(str(job_id_of(message)), report))

        self.add_records(draft, records)

    def set_cancelled(self, draft: Draft, job_ids: Sequence[str], is_cancelled: bool) -> None:
        """Write or delete the rows of jobs in the cancellations. Raises `Code.DESTINATION_NOT_FOUND`."""
        if not job_ids:
            return
        if self.cancellations is None:
            text = f"there is no queue {self.stem}{CANCELLATIONS}"
            raise error(Code.DESTINATION_NOT_FOUND, text, next_step="Restart a worker, which creates it")

        body = b"1" if is_cancelled else b""
        _add_in_batches(draft, self.cancellations, [Record(body, job_id) for job_id in job_ids])

    def put_note(self, draft: Draft, key: str, body: bytes, task: str | None = None) -> None:
        """Add a note to an entry. Raises `Code.MESSAGE_BODY_TOO_LARGE` if it is too large."""
        if len(body) > MAX_BODY_BYTES:
            raise body_too_large(len(body), MAX_BODY_BYTES)

        if self.notes:
            note = Record(body, key, {TASK: task} if task else None)
            _add(draft, partition_for(self.notes, subject_of(key)), [note])

    def put_notes(self, draft: Draft, notes: list[Record]) -> None:
        """Add notes to an entry, in their order."""
        if self.notes:
            _add_in_batches(draft, self.notes, notes, subject_of)

    def delete_note(self, draft: Draft, key: str) -> None:
        """Add the deletion of a note to an entry."""
        self.delete_notes(draft, [key])

    def delete_notes(self, draft: Draft, keys: Iterable[str]) -> None:
        """Add the deletions of notes to an entry."""
        self.put_notes(draft, [Record(b"", key) for key in keys])


def partition_for(queue: Queue, key: str) -> Partition:
    """The partition of a job's id, or of the subject of notes."""
    if queue.count == 1:
        return queue.partitions[0]
    return queue.partitions[partition_of_key(key, queue.count)]


def _add_in_batches(draft: Draft, queue: Queue, records: list[Record], placed_by: Callable[[str], str] = str) -> None:
    """Add records to a queue. `placed_by` returns the part of a key that chooses the partition."""
    batches: dict[Partition, list[Record]] = {}
    for record in records:
        partition = partition_for(queue, placed_by(record.message_key or ""))
        batch = batches.setdefault(partition, [])
        batch.append(record)
        if len(record.data) > _SMALL_BYTES or len(batch) == _BATCH_RECORDS:
            _add(draft, partition, batches.pop(partition))

    for partition, batch in batches.items():
        _add(draft, partition, batch)


def _add(draft: Draft, partition: Partition, records: list[Record]) -> None:
    # The partition and the offset stand for a producer and its sequence number, which makes the message's id unique.
    batch = encode(
        records,
        shared=_NO_HEADERS,
        born_ms=draft.now_ms,
        producer_id=partition.id,
        first_sequence=draft.end(partition),
        attributes=KEYED,
    )
    draft.put(partition.id, batch)


def groups_with_results(state: State) -> list[tuple[str, str]]:
    """The queue and the name of each group that has a queue of records. Its workers need not have started."""
    return [_split_stem(state, name.removesuffix(STATES)) for name in state.queues if name.endswith(STATES)]


def _split_stem(state: State, stem: str) -> tuple[str, str]:
    """Split `<queue>.<group>`. Both may have dots, so an existing group decides, and otherwise the last dot."""
    name = stem
    while name := name.rpartition(".")[0]:
        group = stem[len(name) + 1 :]
        if name in state.queues and group in state.queues[name].groups:
            return name, group

    name, _, group = stem.rpartition(".")
    return name, group


def purge_tables(state: State, queue_name: str) -> list[Trim]:
    """The operations that purge the notes and cancellations of a queue's jobs."""
    trims = []
    for name, group in groups_with_results(state):
        if name != queue_name:
            continue

        queues = JobQueues(state, name, group)
        for table in (queues.notes, queues.cancellations):
            if table:
                trims += [Trim(each.id, each.visible, DropReason.TRIMMED) for each in table.partitions]
    return trims
