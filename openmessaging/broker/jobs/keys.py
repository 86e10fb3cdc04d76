"""The index by key of the queues at a state URL, whose jobs are in another system. See `model/jobs/keys.py`.

Only clients interpret those records, so this index has nothing but the offsets of each key. It follows only what a
reader can see, and so no answer waits for a sync.
"""

from __future__ import annotations

from msgspec.structs import replace

from openmessaging.broker.contents import StoredContents
from openmessaging.broker.draft import no_partition, queue_named
from openmessaging.broker.entry import Lease
from openmessaging.broker.jobs.database import LARGEST
from openmessaging.broker.jobs.indexer import Follower
from openmessaging.broker.queue import Partition, Queue
from openmessaging.broker.state import State
from openmessaging.model.batch import Parts
from openmessaging.model.errors import bad_argument
from openmessaging.model.jobs.keys import INDEXED, SUFFIX, KeyPage
from openmessaging.model.jobs.operations import NotePage
from openmessaging.model.jobs.records import STATES
from openmessaging.model.spi import Delivery

NO_GROUP = ""
"""Stands for the group in the name of an index that follows only one queue."""
_PAGE_MESSAGES = 250
_PAGE_BYTES = 1 << 20
"""A page is read under the runner's lock, so it ends after that many messages, or begins no batch after these bytes."""
_WHOLE_BYTES = 2_000
"""A batch up to this size is sent whole, since that costs less than to cut a message out of it."""


class KeyIndex(Follower):
    """The offsets of one queue's messages by key: all those of a record's key, and the newest of a table's."""

    _state: State

    def _catch_up(self, state: State, *, recheck: bool) -> bool:
        """See `Follower.step`. `recheck` drops the rows of messages that are gone, which only lists depend on."""
        self._state = state

        queue = state.queues.get(self.progress.queue)
        for partition in queue.partitions if queue else ():
            if self._budget > 0:
                self._read_new(partition)

        if recheck:
            self._drop_removed()
        return self._budget > 0

    def _read_new(self, partition: Partition) -> None:
        tail = self._tail_of(partition)
        start = max(tail.position, partition.start)
        if start >= partition.visible:
            return

        found, tail.position = self._read_messages(partition, start, partition.visible)
        if _is_table(partition.queue):
            self._put_notes(partition, found)
        else:
            records = [(message.key, offset) for offset, _, message in found if message.key is not None]
            self.database.add_records(self.progress.number, partition.id, records)

    def _drop_removed(self) -> None:
        for partition_id, tail in list(self.progress.tails.items()):
            partition = self._state.partitions.get(partition_id)
            start = LARGEST if partition is None else partition.start
            if self._budget > 0 and tail.start < start:
                self._drop_notes(partition_id, tail, start)

            if partition is None and tail.start == LARGEST:
                del self.progress.tails[partition_id]

    def read_key(
        self, contents: StoredContents, number: int, key: str, start: int
    ) -> tuple[list[Delivery], int | None]:
        """Read some of a key's messages in a partition. Returns them with the offset of its next one, if it has one."""
        partition = self._partition(number)
        offsets = self._offsets_of(partition, key, max(start, partition.start))

        deliveries: list[Delivery] = []
        batches: dict[int, bytes] = {}
        size = 0
        for count, offset in enumerate(offsets):
            if count == _PAGE_MESSAGES or size >= _PAGE_BYTES:
                return deliveries, offset

            lease = Lease(0, 0, partition.id, offset, offset + 1, 1, 0)
            spans = contents.spans(lease)
            for entry in spans:
                if entry.position not in batches:
                    batches[entry.position] = contents.read(partition.id, entry, alone=True)
                    size += entry.size
            deliveries += contents.deliveries(partition.queue.name, number, lease, spans, batches)

        return deliveries, None

    def _offsets_of(self, partition: Partition, key: str, start: int) -> list[int]:
        place = (self.progress.number, partition.id, key)
        if not _is_table(partition.queue):
            return self.database.records(*place, start, _PAGE_MESSAGES + 1)

        newest = self.database.note(*place)
        return [] if newest is None or newest < start else [newest]

    def list_keys(self, number: int, subject: str, after: int) -> NotePage:
        """List a page of a subject's keys in a partition."""
        partition = self._partition(number)
        if not _is_table(partition.queue):
            raise bad_argument(
                f"{partition.queue.name} is no table", next_step="Read its keys one by one", field="queue"
            )
        return self.list_notes(partition, subject, after)

    def _partition(self, number: int) -> Partition:
        queue = queue_named(self._state, self.progress.queue)
        if not 0 <= number < len(queue.partitions):
            raise no_partition(queue.name, number, len(queue.partitions))
        return queue.partitions[number]


def key_indexes(state: State) -> list[tuple[str, str]]:
    """Return the names of the indexes by key that a store needs."""
    return [(name, NO_GROUP) for name in state.queues if name.endswith(INDEXED)]


def is_key_index(queue: str, group: str) -> bool:
    """Whether the name of an index is that of a `KeyIndex`."""
    return group == NO_GROUP and queue.endswith(INDEXED)


def require_index(state: State, queue: str) -> None:
    """Raise `Code.DESTINATION_NOT_FOUND` for a missing queue, and `Code.BAD_PARAMETER` for one without an index."""
    queue_named(state, queue)
    if not queue.endswith(INDEXED):
        text = f"{queue} has no index by key, since it does not keep the state of another system's jobs"
        raise bad_argument(text, next_step="Read it by offset, or as a table", field="queue")


def page_of(deliveries: list[Delivery], *, more: bool) -> KeyPage:
    """Return a page without the other messages of large batches, which the client would have to decode."""
    batches: dict[int, Parts] = {}
    page = []
    for delivery in deliveries:
        if len(delivery.data) <= _WHOLE_BYTES:
            page.append(delivery)
            continue

        if id(delivery.data) not in batches:
            batches[id(delivery.data)] = Parts(delivery.data)
        [(first, batch)] = batches[id(delivery.data)].cut(delivery.first, delivery.last, len(delivery.data))
        data = batch.head + batch.payload
        page.append(replace(delivery, base_offset=delivery.base_offset + first, data=data, first=0, last=batch.count))

    return KeyPage(page, more)


def _is_table(queue: Queue) -> bool:
    return queue.compact or not queue.name.endswith(STATES + SUFFIX)
