"""Queues and their partitions.

A partition is a sequence of messages numbered by offset. A *priority partition* holds a base partition's messages of
one non-default priority (`openmessaging.broker.receiving.priority`); the public `QueueInfo` lists them as `lanes`.
"""

from __future__ import annotations

from collections.abc import Container
from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.broker.books import Books
from openmessaging.broker.kafka.transaction_index import TransactionIndex
from openmessaging.broker.receiving import reserved
from openmessaging.filters import compile_condition
from openmessaging.model.destination import DEFAULT_NAMESPACE, full_name
from openmessaging.model.driver.settings import BACKLOG_LIMITS, checked_limit
from openmessaging.model.errors import bad_argument
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.kafka.batch import CONTROL
from openmessaging.model.kafka.stored import transactional_header
from openmessaging.model.limits import MAX_BATCH_BYTES
from openmessaging.model.spi import NamespaceConfig, OutgoingBatch, QueueConfig

if TYPE_CHECKING:
    from openmessaging.broker.backlog import Gauge
    from openmessaging.broker.entry import PutTopic
    from openmessaging.broker.group import Group
    from openmessaging.broker.holes import Survivors
    from openmessaging.broker.timers.delayed_partition import DelayedPartition


TOPIC_RETENTION_MS = 7 * 86_400_000
"""How long a Kafka topic keeps consumed messages, which is Kafka's default: a reader without a group is unknown."""
THINNED = 1 << 40
"""Set in a generation that removed settled messages, and so may have several of a key. Generations are only compared
for equality, so every release can follow it."""
_MAX = float(1 << 62)
"""Largest setting, in seconds or bytes."""


class Partition:
    """A partition with the messages `[start, end)`; those below `visible` may be delivered.

    They are durable, and precede every open Kafka transaction: `visible` is Kafka's last stable offset. `base` is the
    number of a priority partition's base partition, otherwise its own number.
    """

    __slots__ = (
        "base",
        "compacted",
        "end",
        "expiring",
        "first_index",
        "generation",
        "holes",
        "id",
        "indexed",
        "measured",
        "number",
        "priority",
        "queue",
        "reserved",
        "start",
        "survivors",
        "transactions",
        "unclaimed",
        "unstable_end",
        "visible",
    )

    def __init__(
        self,
        partition_id: int,
        number: int,
        queue: Queue,
        start: int = 0,
        end: int = 0,
        *,
        base: int | None = None,
        priority: int = DEFAULT_PRIORITY,
    ) -> None:
        self.id = partition_id
        self.expiring = 0
        """The offset after the last message with an expiry time."""
        self.reserved: reserved.Reserved = {}
        """The messages that are for one group only."""
        self.base = number if base is None else base
        self.priority = priority
        self.number = number
        self.queue = queue
        self.start = start
        self.end = end
        self.visible = end
        self.unclaimed = start
        """While the queue has no group, the offset from which its messages count as waiting for one."""
        self.unstable_end = 0
        """The end of the last durable batch that was stored while a transaction was open."""
        self.transactions = TransactionIndex()
        self.generation = 0
        """The number of its last pass of compaction or thinning."""
        self.compacted = 0
        """The end of that pass. Offsets below it may have no message."""
        self.holes = 0
        """The number of offsets from `start` on without a message."""
        self.first_index = 0
        """The log index at which the last compaction's output begins."""
        self.indexed = 0
        """The generation that the index shows: behind `generation` only while that index could not be written."""
        self.measured: tuple[object, int] = None, 0
        """The cache of `LiveBytes`."""
        self.survivors: Survivors | None = None
        """The cache of `holes.py`."""

    @property
    def clean_end(self) -> int:
        """The offset below which each key has one message."""
        return self.start if self.generation & THINNED else max(self.compacted, self.start)

    @property
    def high_watermark(self) -> int:
        """The offset below which all is durable, open transactions included."""
        return max(self.visible, self.unstable_end)

    @property
    def stable_end(self) -> int:
        """The last stable offset, including entries that are not synced yet."""
        return next(iter(self.transactions.open.values()), self.end)

    def hides(self, head: bytes, last: int) -> bool:
        """Whether the stored batch whose last offset is given is a marker, or was aborted. Needs no lock."""
        if (header := transactional_header(head)) is None:
            return False
        aborted = self.transactions.aborted_from(header.producer_id, last) is not None
        return aborted or bool(header.attributes & CONTROL) or last < self.start  # a trim forgets what was aborted

    def clamp(self, offset: int) -> int:
        """Limit an offset to the range from the log start offset to the last stable offset."""
        return min(max(offset, self.start), self.visible)

    def consumed_before(self) -> int:
        """The offset below which every group has settled everything; `start` when there is no group."""
        groups = self.queue.groups.values()
        return min((group.cursors[self.number].floor() for group in groups), default=self.start)

    def trim(self, start: int) -> None:
        """Delete the messages below an offset."""
        self.start = start
        self.unclaimed = max(self.unclaimed, start)
        reserved.trim(self.reserved, start)
        self.transactions.forget_before(start)
        if start >= self.compacted:
            self.holes = 0
            self.survivors = None


def check_config(config: dict[str, Any]) -> None:
    """Raises `Code.BAD_PARAMETER` naming a setting that is unknown, of a wrong type or out of range."""
    try:
        checked = msgspec.convert(config, QueueConfig)
    except msgspec.ValidationError as cause:
        names = ", ".join(QueueConfig.__struct_fields__)
        raise bad_argument(f"queue settings: {cause}", next_step=f"The settings are {names}") from cause
    if checked.compact and (checked.retention_age is not None or checked.retention_bytes is not None):
        step = "Leave retention_age and retention_bytes out: the newest message of a key stays"
        raise bad_argument("a compacted queue has no retention by age or size", next_step=step, field="compact")
    if checked.expired_queue is not None:
        full_name(checked.expired_queue, DEFAULT_NAMESPACE)
    for field in ("retention_age", "retention_bytes", "tombstone_age", "deduplication_window"):
        value = getattr(checked, field)
        if value is not None and not 0 <= value <= _MAX:
            raise bad_argument(f"{field}: {value!r} is negative or too large", field=field)
    _check_backlog_limits(checked)
    if checked.filter:
        compile_condition(checked.filter)


def check_namespace_config(config: dict[str, Any]) -> None:
    """Check the settings of a namespace. Raises as `check_config`."""
    try:
        checked = msgspec.convert(config, NamespaceConfig)
    except msgspec.ValidationError as cause:
        names = ", ".join(NamespaceConfig.__struct_fields__)
        raise bad_argument(f"namespace settings: {cause}", next_step=f"The settings are {names}") from cause
    _check_backlog_limits(checked)


def without_lifted_limits(config: dict[str, Any], present: Container[str] = ()) -> dict[str, Any]:
    """Return settings without the limits on a backlog that are None, whose names earlier releases would refuse.

    A change of settings keeps the None of each limit that is `present`, since that is what lifts it.
    """
    unset = {name for name in BACKLOG_LIMITS if config.get(name) is None and name not in present}
    return {name: value for name, value in config.items() if name not in unset}


def _check_backlog_limits(config: QueueConfig | NamespaceConfig) -> None:
    for name in BACKLOG_LIMITS:
        if (value := getattr(config, name)) is not None:
            checked_limit(name, value)


class Queue:
    """A queue, named `namespace://queue`.

    `partitions` lists the `count` base partitions, followed by the priority partitions in use.
    `priority_partitions` has the latter by base number and priority.
    """

    __slots__ = (
        "_turn",
        "books",
        "compact",
        "config",
        "count",
        "delayed_partitions",
        "gauges",
        "groups",
        "id",
        "levels",
        "name",
        "partitions",
        "priority_partitions",
        "topic",
    )  # fmt: skip

    def __init__(self, queue_id: int, name: str, config: dict[str, Any]) -> None:
        self.id = queue_id
        self.name = name
        self.configure(config)
        self.partitions: list[Partition] = []
        self.count = 0
        self.priority_partitions: dict[tuple[int, int], Partition] = {}
        self.levels: list[tuple[int, list[int]]] = []
        """Partition numbers per priority, highest first; empty without priority partitions."""
        self.groups: dict[str, Group] = {}
        self.delayed_partitions: dict[int, DelayedPartition] = {}
        """By the number of the target partition."""
        self.topic: PutTopic | None = None
        """Its name and settings as a Kafka topic; None until a Kafka client uses it."""
        self.books = Books()
        """The messages that have left it and are not in the books of one of its present groups."""
        self.gauges: tuple[Gauge, ...] = ()
        """The gauges of its own limits and of its namespace's limits, if there are any. They are soft state."""
        self._turn = 0

    def configure(self, config: dict[str, Any]) -> None:
        """Replace the settings."""
        self.config = config
        self.compact = bool(config.get("compact", False))
        """Whether only the newest message of each key is kept."""

    @property
    def namespace(self) -> str:
        """The queue's namespace."""
        return self.name.partition("://")[0]

    @property
    def is_kept_for_readers(self) -> bool:
        """Whether it is meant to be read without a group, so that its messages need not be waiting for one."""
        return self.topic is not None or self.keeps_settled

    @property
    def keeps_settled(self) -> bool:
        """Whether its messages stay when they are settled, as those of a log or a table do."""
        return self.compact or self.config.get("retention") == "keep"

    def all_partitions(self) -> list[Partition]:
        """Return its partitions, including the hidden ones of delayed messages."""
        return [*self.partitions, *self.delayed_partitions.values()]

    def retention(self) -> tuple[int | None, int | None]:
        """The retention time in ms and the retention size in bytes per partition; None: no limit."""
        if not self.compact:
            age, size = self.config.get("retention_age"), self.config.get("retention_bytes")
            return None if age is None else int(age * 1000), None if size is None else int(size)
        settings = self.topic.settings if self.topic else {}
        if not all(policy in settings.get("cleanup.policy", "") for policy in ("compact", "delete")):
            return None, None
        age, size = int(settings.get("retention.ms", -1)), int(settings.get("retention.bytes", -1))
        return None if age < 0 else age, None if size < 0 else size

    def plain_partition(self, outgoing: OutgoingBatch) -> Partition | None:
        """The partition for a batch that is stored as it is; None if the engine has to decide."""
        if self.compact or self.gauges or outgoing.priority is not None or outgoing.timing is not None:
            return None
        if len(outgoing.batch.payload) >= MAX_BATCH_BYTES:
            return None
        number = outgoing.partition
        if number is None:
            return self.partitions[0 if self.count == 1 else self.next_partition()]
        return self.partitions[number] if 0 <= number < self.count else None

    def next_partition(self) -> int:
        """The next partition number, round robin. Soft state: the log records each choice."""
        self._turn = (self._turn + 1) % self.count
        return self._turn

    def add_priority_partition(self, partition: Partition) -> None:
        """Append a priority partition."""
        self.partitions.append(partition)
        self.priority_partitions[partition.base, partition.priority] = partition
        levels: dict[int, list[int]] = {}
        for partition in self.partitions:
            levels.setdefault(partition.priority, []).append(partition.number)
        self.levels = sorted(levels.items(), reverse=True)

    def consumed_before(self) -> list[int]:
        """Per partition, the offset below which every group has settled everything; see `Partition.consumed_before`."""
        return [partition.consumed_before() for partition in self.partitions]
