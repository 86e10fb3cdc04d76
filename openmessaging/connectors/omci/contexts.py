"""The contexts that the worker gives to OMCI's connectors and tasks. Every method may be called from any thread."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from openmessaging.connectors.interface import Checkpoint, Context
from openmessaging.connectors.omci.data import ConnectRecord, RecordOffset, RecordPartition
from openmessaging.connectors.omci.errors import ConnectException
from openmessaging.model.key_value import KeyValue
from openmessaging.records.typed_json import plain

Offsets = Mapping[RecordPartition, RecordOffset]


def checkpoint(partition: RecordPartition, offset: RecordOffset) -> Checkpoint:
    """A position as the worker stores it."""
    return Checkpoint(_name(partition), plain(dict(offset.offset)))


def _name(partition: RecordPartition) -> str:
    return json.dumps(plain(dict(partition.partition)), sort_keys=True, separators=(",", ":"))


def _as_map(partition: RecordPartition | Offsets, offset: RecordOffset | None) -> Offsets:
    if not isinstance(partition, RecordPartition):
        return partition
    if offset is None:
        raise ConnectException("give a partition with its offset, or a map of them")
    return {partition: offset}


def _checked(partition: RecordPartition) -> RecordPartition:
    """A partition of a queue. One in another form would never match a record's."""
    given = partition.partition
    if given != {"topic": str(given.get("topic")), "brokerName": "", "queueId": str(given.get("queueId"))}:
        raise ConnectException(
            f"{given} is not a partition of a queue. Give topic, queueId as a string, and brokerName ''"
        )
    return partition


def _check_reset(partition: RecordPartition, wanted: int, continues: object) -> None:
    where = "{topic} partition {queueId}".format_map(partition.partition)
    if not isinstance(continues, int):
        raise ConnectException(f"reset_offset needs offsets, but {where} has only message ids. Skip repeats in `put`")
    if wanted < continues:
        raise ConnectException(
            f"reset_offset cannot go back to {wanted}: {where} continues at {continues}. Pause the pipeline and use "
            "`oms connect offsets`. If the offsets between were never meant for this sink, skip repeats in `put`"
        )


class ConnectorContext:
    """Lets a connector make requests to the worker. They take effect after the current `poll` or `put`."""

    def __init__(self) -> None:
        self.reconfiguration_requested = False
        self.error: Exception | None = None

    def request_task_reconfiguration(self) -> None:
        """Stop the task, call `task_configs` again, and start a new task."""
        self.reconfiguration_requested = True

    def raise_error(self, error: Exception) -> None:
        """Fail the task with an error, even if the pipeline tolerates errors."""
        self.error = error


class OffsetStorageReader:
    """Reads the committed offsets of a source."""

    def __init__(self, context: Context) -> None:
        self._context = context

    def read_offset(self, partition: RecordPartition) -> RecordOffset | None:
        """Return the committed offset of a partition, or None if it has none yet."""
        stored = self._context.offsets.get(_name(partition))
        return None if stored is None else RecordOffset(stored)

    def read_offsets(self, partitions: Iterable[RecordPartition]) -> dict[RecordPartition, RecordOffset]:
        """Return the committed offsets of several partitions. Partitions without an offset are left out."""
        return {partition: offset for partition in partitions if (offset := self.read_offset(partition))}


class OffsetStorageWriter:
    """Advances the offsets of a source without a record."""

    def __init__(self) -> None:
        self.written: deque[Checkpoint] = deque()

    def write_offset(self, partition: RecordPartition | Offsets, offset: RecordOffset | None = None) -> None:
        """Commit offsets after the records of the current `poll`.

        Args:
            partition: One partition, or a mapping from partitions to offsets.
            offset: The offset, if one partition is given.

        Raises:
            ConnectException: One partition is given without an offset.
        """
        self.written.extend([checkpoint(*position) for position in _as_map(partition, offset).items()])


@dataclass(frozen=True)
class ErrorRecordReporter:
    """Turns single records into dead letters."""

    report: Callable[[ConnectRecord, Exception], None]
    """Call this during `put`, with a record of the current batch and its error."""


class TaskContext:
    """The names and the configuration of a source or sink task."""

    def __init__(self, context: Context, config: KeyValue) -> None:
        self._context, self._config = context, config

    def get_connector_name(self) -> str:
        """Return the name of the pipeline."""
        return self._context.pipeline

    def get_task_name(self) -> str:
        """Return the name of the pipeline and the number of the task, such as `orders-0`."""
        return f"{self._context.pipeline}-{self._context.task}"

    def configs(self) -> KeyValue:
        """Return the task's configuration."""
        return self._config


class SourceTaskContext(TaskContext):
    """The context of a source task."""

    def __init__(self, context: Context, config: KeyValue) -> None:
        super().__init__(context, config)
        self._writer = OffsetStorageWriter()

    def offset_storage_reader(self) -> OffsetStorageReader:
        """Return the reader for the offsets from which the task resumes."""
        return OffsetStorageReader(self._context)

    def offset_storage_writer(self) -> OffsetStorageWriter:
        """Return the writer for offsets that no record carries."""
        return self._writer


class SinkTaskContext(TaskContext):
    """The context of a sink task."""

    def __init__(self, context: Context, config: KeyValue, reporter: ErrorRecordReporter | None = None) -> None:
        super().__init__(context, config)
        self._reporter = reporter
        self.paused: set[RecordPartition] = set()
        self._first: dict[RecordPartition, int] = {}
        self._received: dict[RecordPartition, object] = {}

    def reset_offset(self, partition: RecordPartition | Offsets, offset: RecordOffset | None = None) -> None:
        """Skip the records before an offset.

        Args:
            partition: One partition, or a mapping from partitions to offsets.
            offset: The first offset to receive, if one partition is given.

        Raises:
            ConnectException: The partition or the offset is invalid, or the offset lies behind the current position. If
                the partition has not delivered a record yet, going back fails the task at its first record.
        """
        for each, wanted in _as_map(partition, offset).items():
            first, last = str(wanted.offset.get("queueOffset")), self._received.get(each)
            if not first.isdecimal():
                raise ConnectException(f"reset_offset needs a number as queueOffset, not {first}")
            if last is not None:
                _check_reset(each, int(first), last + 1 if isinstance(last, int) else last)
            self._first[_checked(each)] = int(first)

    def _receive(self, partition: RecordPartition, offset: object, resumed_at: object) -> bool:
        """Note that a record has arrived, and tell whether the task gets it."""
        first = self._first.get(partition)
        if first is not None and partition not in self._received:
            _check_reset(partition, first, resumed_at)
        self._received[partition] = offset
        return first is None or not isinstance(offset, int) or offset >= first

    def pause(self, partitions: Iterable[RecordPartition]) -> None:
        """Hold back the batches that have records of these partitions. Meanwhile, `put` is called without records."""
        self.paused.update(map(_checked, partitions))

    def resume(self, partitions: Iterable[RecordPartition]) -> None:
        """Resume partitions that were paused."""
        self.paused.difference_update(partitions)

    def assignment(self) -> set[RecordPartition]:
        """Return the partitions from which this task has received records."""
        return set(self._received)

    def error_record_reporter(self) -> ErrorRecordReporter | None:
        """Return the reporter for bad records, or None unless the pipeline tolerates errors."""
        return self._reporter
