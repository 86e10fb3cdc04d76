"""The classes that an OMCI connector extends. Each is created without arguments, and its methods are not async."""

# Hooks do nothing by default, and keep the names of their parameters.
# ruff: noqa: B024, B027

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from openmessaging.connectors.omci.contexts import ConnectorContext, Offsets, SinkTaskContext, SourceTaskContext
from openmessaging.connectors.omci.data import ConnectRecord, Schema, SchemaAndValue
from openmessaging.model.key_value import KeyValue


class Component(ABC):
    """The base class of everything that has a lifecycle.

    The worker calls `init` if the class has it, then `validate` and `start`, then the methods that do the work, and
    finally `stop`.
    """

    def validate(self, config: KeyValue) -> None:
        """Raise an exception if the configuration cannot work. `oms connect lint` also calls this, so do no I/O."""

    def start(self, config: KeyValue) -> None:
        """Prepare for work, for example by opening connections."""

    def stop(self) -> None:
        """Release all resources. This is also called if `start` has failed."""


class Connector(Component):
    """Divides work among tasks.

    Each task has its own instance of the connector, so all instances must divide the work in the same way.
    """

    context: ConnectorContext

    def init(self, context: ConnectorContext) -> None:
        """Store the context in `self.context`."""
        self.context = context

    @abstractmethod
    def task_class(self) -> type[Task[Any]]:
        """Return the class of the connector's tasks."""

    @abstractmethod
    def task_configs(self, max_tasks: int) -> Sequence[Mapping[str, Any]]:
        """Return one configuration for each task.

        Args:
            max_tasks: The largest number of configurations to return.
        """


class SourceConnector(Connector):
    """A connector whose tasks are instances of `SourceTask`."""

    finite = False
    """Whether the input has an end. A task without work then ends instead of waiting. The standard has no such flag."""


class SinkConnector(Connector):
    """A connector whose tasks are instances of `SinkTask`.

    Its `task_configs` must return as many configurations as the pipeline has `tasks`.
    """


class Task[T](Component):
    """Does one part of a connector's work. All of its methods are called in the same thread."""

    context: T

    def init(self, context: T) -> None:
        """Store the context in `self.context`."""
        self.context = context


@dataclass
class SourceMetrics:
    """How far a source is behind its input."""

    delay_time: int | None = None
    """The source's lag in milliseconds."""
    diff_offset: int | None = None
    """The source's lag in records, which the worker shows as progress."""
    others: dict[str, Any] = field(default_factory=dict)
    """Any further metrics, by name."""


class SourceTask(Task[SourceTaskContext]):
    """Reads records from another system. The worker stores their positions."""

    @abstractmethod
    def poll(self) -> Sequence[ConnectRecord] | None:
        """Return the next records, or None if there are none yet. Wait for a second at most.

        The task of a `finite` connector raises StopIteration when its input has ended.
        """

    def commit_records(self, records: Sequence[ConnectRecord], metadata: Mapping[str, str]) -> None:
        """Called once every record of a `poll` is stored, dropped or a dead letter.

        By default, this calls `commit_record` for each record.

        Args:
            records: The records that `poll` returned.
            metadata: Always empty.
        """
        for record in records:
            self.commit_record(record, metadata)

    def commit_record(self, record: ConnectRecord, metadata: Mapping[str, str]) -> None:
        """Called for each record by `commit_records`."""

    def commit(self) -> None:
        """Called when everything that was polled so far is stored. Use it if the source keeps its own position."""

    def get_metrics(self) -> SourceMetrics | None:
        """Return how far the source is behind, or None if that is not known."""
        return None


class SinkTask(Task[SinkTaskContext]):
    """Writes records to another system. Every call of `put` is followed by a call of `pre_commit`."""

    @abstractmethod
    def put(self, records: Sequence[ConnectRecord]) -> None:
        """Write a batch of records, or buffer it until `flush`."""

    def flush(self, offsets: Offsets) -> None:
        """Write the buffered records.

        Args:
            offsets: The offset of the last record of each partition.
        """

    def pre_commit(self, offsets: Offsets) -> Offsets:
        """Flush, and say which offsets may be committed.

        Args:
            offsets: The offset of the last record of each partition.

        Returns:
            The offsets that are safe to commit. The batch is acknowledged only when all of them are. An empty mapping
                means that the task has stored the records and its own offsets elsewhere, and also acknowledges the
                batch.
        """
        self.flush(offsets)
        return offsets


class Transform(Component):
    """Changes one record at a time."""

    @abstractmethod
    def do_transform(self, record: ConnectRecord) -> ConnectRecord | None:
        """Return the changed record, or None to drop it."""


class Converter[T](ABC):
    """Converts between message bodies and values that have no schema."""

    @abstractmethod
    def object_to_byte(self, value: T) -> bytes:
        """Return the message body for a value."""

    @abstractmethod
    def byte_to_object(self, body: bytes) -> T:
        """Return the value in a message body."""


class RecordConverter(ABC):
    """Converts between message bodies and values that have a schema."""

    def configure(self, config: KeyValue) -> None:
        """Receive the converter's settings from the pipeline."""

    @abstractmethod
    def from_connect_data(self, topic: str, extensions: dict[str, str], schema: Schema | None, value: Any) -> bytes:
        """Return the message body for a value.

        Args:
            topic: The queue that the message goes to.
            extensions: The message's properties. Entries that you add travel with the message.
            schema: The value's schema, or None if it has none.
            value: The value to write.
        """

    @abstractmethod
    def to_connect_data(self, topic: str, extensions: Mapping[str, str], body: bytes) -> SchemaAndValue:
        """Return the schema and the value in a message body.

        Args:
            topic: The queue that the message came from.
            extensions: The message's properties.
            body: The message's body.
        """
