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
        raise ConnectException(f"{given} is no partition of a queue. Give topic, queueId as text, and brokerName ''")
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
    """A connector's requests to the worker. They take effect when the current `poll` or `put` has returned."""

    def __init__(self) -> None:
        self.reconfiguration_requested = False
        self.error: Exception | None = None

    def request_task_reconfiguration(self) -> None:
        """Stop the task, call `task_configs` again, and start a new task."""
        self.reconfiguration_requested = True

    def raise_error(self, error: Exception) -> None:
        """Fail the task, whatever the error tolerance."""
        self.error = error


class OffsetStorageReader:
    """Reads the committed offsets of a source."""

    def __init__(self, context: Context) -> None:
        self._context = context

    def read_offset(self, partition: RecordPartition) -> RecordOffset | None:
        """A partition's offset; None if it has none yet."""
        stored = self._context.offsets.get(_name(partition))
        return None if stored is None else RecordOffset(stored)

    def read_offsets(self, partitions: Iterable[RecordPartition]) -> dict[RecordPartition, RecordOffset]:
        """The offsets of those partitions that have one."""
        return {partition: offset for partition in partitions if (offset := self.read_offset(partition))}


class OffsetStorageWriter:
    """Advances the offsets of a source without a record."""

    def __init__(self) -> None:
        self.written: deque[Checkpoint] = deque()

    def write_offset(self, partition: RecordPartition | Offsets, offset: RecordOffset | None = None) -> None:
        """Commit one offset, or a map of them, after the records of the current `poll`."""
        self.written.extend([checkpoint(*position) for position in _as_map(partition, offset).items()])


@dataclass(frozen=True)
class ErrorRecordReporter:
    """Makes dead letters of single records."""

    report: Callable[[ConnectRecord, Exception], None]
    """Call it during `put`, with a record of that batch and the error."""


class TaskContext:
    """The names and the configuration of a source or sink task."""

    def __init__(self, context: Context, config: KeyValue) -> None:
        self._context, self._config = context, config

    def get_connector_name(self) -> str:
        """The name of the pipeline."""
        return self._context.pipeline

    def get_task_name(self) -> str:
        """The name of the pipeline and the number of the task."""
        return f"{self._context.pipeline}-{self._context.task}"

    def configs(self) -> KeyValue:
        """The task's configuration."""
        return self._config


class SourceTaskContext(TaskContext):
    """The context of a source task."""

    def __init__(self, context: Context, config: KeyValue) -> None:
        super().__init__(context, config)
        self._writer = OffsetStorageWriter()

    def offset_storage_reader(self) -> OffsetStorageReader:
        """The reader of the offsets to resume from."""
        return OffsetStorageReader(self._context)

    def offset_storage_writer(self) -> OffsetStorageWriter:
        """The writer of offsets that no record carries."""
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
        """Skip the records before an offset, or a map of them.

        Going back raises ConnectException: at once, or with the first record of a partition that has had none yet.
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
        """Hold back batches with these partitions. Meanwhile, `put` is called without records."""
        self.paused.update(map(_checked, partitions))

    def resume(self, partitions: Iterable[RecordPartition]) -> None:
        """End a pause."""
        self.paused.difference_update(partitions)

    def assignment(self) -> set[RecordPartition]:
        """The partitions from which this task has received records."""
        return set(self._received)

    def error_record_reporter(self) -> ErrorRecordReporter | None:
        """The reporter of bad records; None unless the pipeline tolerates errors."""
        return self._reporter
