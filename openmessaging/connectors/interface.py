"""The interfaces of sources, transforms and sinks.

Each is a plain function or class. Its keyword-only parameters are its settings, checked by their annotations.

- A **source** is a generator function `(context, *, settings)`, async or plain. It yields a `Record` (or just its
  data), a `BadRecord`, a `Checkpoint`, or a list of these, and ends when its input does. A plain generator runs in a
  thread of its own; while it waits, it yields `[]` at least once a second, so that it can be stopped. The
  worker reads ahead: a record is stored when its offset is in `context.offsets`, not when `yield` returns.
  One that reads a log may have the attribute `backlog`, a plain function of the same parameters for its `Backlog`.
- A **transform** is a function `(record, *, settings)`, or a class whose instances are called with the record. It
  returns the record, which it may change in place, a list of records, or None to drop it.
- A **sink** is a function `(records, *, settings)`, or a class with `put(records)` and optionally `start(context)` and
  `stop()`. Each may be async or plain; plain ones share one thread. Records are acknowledged when the call returns.
  After an outage of its target, a sink is stopped and started again. One that overwrites rows by key may have
  `row_of(record)`, which returns the table and the key, or None, so that a replay does not undo a later record.

Constructors do no I/O, and raise ValueError for settings that cannot work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any

from openmessaging.records.record import Record

Secret = Annotated[str, "secret"]
"""The type annotation for a string setting that must never be shown, such as a password."""


@dataclass(kw_only=True)
class Context:
    """What the worker tells a source or sink about its task, and what a source reports back.

    A source gets the context as its first argument, and a sink as the argument of `start`.

    ```python
    def count(context: Context, *, to: int = 100):
        for n in range(context.offsets.get("numbers", 0), to):
            yield Record(n, partition="numbers", offset=n + 1)
    ```
    """

    pipeline: str = "test"
    """The name of the pipeline."""
    task: int = 0
    """The number of this task, from 0 to `tasks` - 1."""
    tasks: int = 1
    """The number of tasks that share the work of this source or sink."""
    offsets: Mapping[str, Any] = field(default_factory=dict)
    """The source's last committed offset in each partition. The mapping is replaced after every commit."""
    dry_run: bool = False
    """Whether this is a preview. A preview may connect and read, but must not change anything."""
    raw_json: bool = False
    """Whether the source's data goes to the queue as JSON, without a transform. The source may then yield a
    `msgspec.Raw`, which saves parsing the JSON and writing it again."""
    total: int | None = None
    """The size of the input, in any unit. A source that knows the size sets this and `done` for the progress bar."""
    done: int = 0
    """How much of the input the source has read, in the unit of `total`."""
    behind_ms: int | None = None
    """The age of the last change that the source has read, in milliseconds. The source sets it to 0 once it has caught
    up, and leaves it at None if it does not know."""
    skipped: dict[str, int] = field(default_factory=dict)
    """How much input the source has left out, by reason. `skip` adds to it."""
    sink: str = ""
    """For a sink, its name in the pipeline."""
    store_id: str = ""
    """For a sink, an id of the store or broker. The same offset under another id belongs to another record."""
    directory: str | None = None
    """The directory that has the pipeline's own modules."""
    report: Callable[[Record, Exception], None] | None = None
    """A function that turns one record into a dead letter. A sink may call it during `put`, from any thread, with the
    record and the error. It is None unless the pipeline tolerates errors."""
    _copies: Mapping[str, Record] = field(default_factory=dict, init=False, repr=False, compare=False)
    """The tables that a capture is about to copy, each with a truncate that shows its columns, for their manifests."""
    _places_by: Callable[[str], bool] | None = field(default=None, init=False, repr=False, compare=False)
    """Tells whether the transforms of a source may select or route rows by a column."""
    _withheld: Callable[[Record], Collection[str]] | None = field(default=None, init=False, repr=False, compare=False)
    """Returns the columns of a record's table that the transforms of a source hide, and that no offset should have."""
    _ignored: Callable[[Record], Collection[str]] | None = field(default=None, init=False, repr=False, compare=False)
    """Returns the columns of a record's table that the transforms of a source remove without reading them."""
    _changed: asyncio.Event = field(default_factory=asyncio.Event, init=False, repr=False, compare=False)

    def commit(self, offsets: Mapping[str, Any]) -> None:
        """Mark offsets as committed. The worker calls this, and a test may call it in the worker's place.

        Args:
            offsets: The new offset of each partition. Other partitions keep their offsets.
        """
        self.offsets = {**self.offsets, **offsets}
        self._changed.set()
        self._changed = asyncio.Event()

    def skip(self, reason: str, count: int = 1) -> None:
        """Count input that the source leaves out on purpose. The counts appear in the task's status.

        Args:
            reason: What was left out, in the plural, such as "empty rows".
            count: How many were left out. Default: 1.
        """
        if count:
            self.skipped[reason] = self.skipped.get(reason, 0) + count

    async def committed(self, condition: Callable[[Mapping[str, Any]], object]) -> None:
        """Wait until the committed offsets meet a condition.

        A source that must acknowledge its input uses this to learn that its records are stored.

        Args:
            condition: A function that gets `offsets`. It is called at once, and again after each commit.
        """
        while not condition(self.offsets):
            await self._changed.wait()


@dataclass(frozen=True)
class Checkpoint:
    """An offset that a source yields without a record.

    It is committed once everything that the source yielded before it is stored.
    """

    partition: str
    """The part of the input that the offset belongs to."""
    offset: Any
    """Where to resume in that partition. It must be a JSON value."""


@dataclass(frozen=True)
class BadRecord:
    """Input that a source cannot read, which it yields in place of a record.

    It fails the task, or becomes a dead letter if the pipeline tolerates errors.
    """

    body: bytes
    """The input as it was read. It becomes the body of the dead letter."""
    error: Exception
    """Why the input cannot be read."""
    partition: str = ""
    """The part of the input that it came from."""
    offset: Any = None
    """Where to resume after it, as for a record."""


@dataclass(frozen=True)
class BadChange(BadRecord):
    """A change of a captured table that a built-in source cannot read."""

    table: str = ""


@dataclass(frozen=True)
class Backlog:
    """How far a source is behind its database's log, in bytes. A value that is not known is None."""

    behind_bytes: int | None = None
    """The size of the log after the committed offset."""
    retained_bytes: int | None = None
    """The size of the log that the database must keep for this pipeline, such as the WAL of a replication slot."""


class ConnectException(Exception):
    """An error of the connector or its settings, as opposed to an error of one record.

    It fails the task, even if the pipeline tolerates errors. Any other exception from a transform or sink counts as the
    error of a record.
    """

    put_index = 0
    """How many records at the start of the batch the sink has written. These are not passed to it again."""


class RetriableException(ConnectException):
    """The other system is down or busy. The task waits and tries again, and no record becomes a dead letter.

    A source starts again from its committed offsets. `ConnectionError` and `TimeoutError` have the same effect.

    Args:
        reason: What went wrong. It appears in the log and in the task's status.
        put_index: How many records at the start of the batch the sink has written. Default: 0.
    """

    def __init__(self, reason: str, *, put_index: int = 0) -> None:
        super().__init__(reason)
        self.put_index = put_index
