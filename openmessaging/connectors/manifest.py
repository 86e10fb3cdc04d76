"""The manifest of a captured table: what a source stores about it beside the queue that has its changes."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from enum import StrEnum
from hashlib import sha256
from typing import Literal

import msgspec

from openmessaging.connectors.interface import Checkpoint
from openmessaging.model.formats.stored import MANIFEST
from openmessaging.model.spi import Delivery
from openmessaging.runtime.positions import messages_of

MANIFESTS = "oms-connect-tables"
"""The compacted queue that has the manifests of all queues in its namespace."""
HAS_DEAD_LETTERS = "some of its changes are dead letters"


class CopyState(StrEnum):
    """Whether a queue was given the rows that its table had before the capture began."""

    COPYING = "copying"
    """The table's snapshot is being taken, or waits for its turn."""
    COMPLETE = "complete"
    NO_SNAPSHOT = "no_snapshot"
    POLLED = "polled"
    """The rows come from repeated queries, so there is no one copy with a start and an end."""
    ABANDONED = "abandoned"
    """What readers make of `COPYING` once the pipeline is deleted. It is never stored."""


class Start(msgspec.Struct, frozen=True):
    """The first message of a partition that a reader of the table needs."""

    offset: int
    is_exact: bool = False
    """False until the message is known to be stored. Until then, `offset` is where the partition ended before it."""
    stored_ms: int = 0
    """The message's store time, or 0. It tells the message from one in a later queue of the same name."""
    history: str = ""
    """The `Page.history` at the message, which tells that even after the message is deleted."""
    is_compacted: bool = False
    """Whether the queue was compacted then. Otherwise it may have deleted rows before it came to be."""


class Witness(msgspec.Struct, frozen=True, array_like=True):
    """The newest message of a row in a compacted queue, which compaction therefore keeps."""

    partition: int
    offset: int
    key_hash: int


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """One table in one queue, as it is after the pipeline's transforms."""

    version: Literal[1] = 1
    queue: str
    """Full name."""
    table: str
    """The name that its messages have."""
    source_table: str
    """Its name in the database."""
    pipeline: str
    state: CopyState
    reason: str = ""
    """Why the changes may not add up to the table's rows, whatever the state of the copy."""
    key: tuple[str, ...] = ()
    columns: str | None = None
    """The schema of a row, as `write_schema` gives it."""
    text_types: str | None = None
    """The value of the extension `TEXT_TYPES`."""
    migrations: str | None = None
    """The value of the extension `MIGRATIONS` in the table's last row."""
    migration_times: tuple[int, ...] = ()
    """The time in ms of each migration that the source has read, including those that no row has told yet."""
    starts: dict[int, Start] = {}
    """By partition, the first message since the last copy or truncate began."""
    origin: Start | None = None
    """Where the queue's first partition ended when the manifest was made. It identifies the queue without `starts`."""
    witnesses: tuple[Witness, ...] = ()
    is_purged: bool = False
    """Whether the source has found earlier witnesses deleted."""
    follows_truncate: bool = False
    """Whether the table was emptied or copied before, so that `starts` does not hold for an earlier time."""
    is_adopted: bool = False
    """Whether the capture is older than its manifest, so that messages before `starts` may be needed too."""
    ends: dict[int, int] = {}
    """Where the partitions of `starts` ended when the copy was complete."""
    is_resumed: bool = False
    """Whether the copy was interrupted, so that changes after `ends` may be older than its last rows."""
    progress: int = 0
    """A number that keeps changing in one of a pipeline's manifests while it copies any table."""

    @property
    def message_key(self) -> str:
        """The key that it is stored under. A pipeline that takes over a table replaces its predecessor's manifest."""
        return _message_key(self.queue, self.table, self.source_table)

    @property
    def problem(self) -> str:
        """Why the table is incomplete, or an empty string."""
        if self.state is CopyState.COPYING:
            return "its copy has not ended"
        if self.state is CopyState.NO_SNAPSHOT and not self.reason:
            return "its changes begin without a snapshot"
        return self.reason

    def has_lost_witnesses(self, ranges: Sequence[tuple[int, int]]) -> bool:
        """Return whether a compacted queue, given the offsets of its partitions, has deleted rows of the table."""
        firsts = dict(enumerate(first for first, _ in ranges))
        are_passed = [firsts.get(each.partition, 0) > each.offset for each in self.witnesses]
        return self.is_purged or (bool(are_passed) and all(are_passed))


class _Versioned(msgspec.Struct):
    """What a manifest of any version has."""

    version: int


class NoticeKind(StrEnum):
    """What a notice says of its pipeline."""

    STARTING = "starting"
    """It will copy tables to the queue `subject`, and has no manifests for them yet."""
    DEAD_LETTERS = "dead_letters"
    """The source table `subject` has rows whose last change is a dead letter."""
    DELETED = "deleted"
    PRUNED = "pruned"
    """Manifests of its deleted queues were removed, although its offsets say that their tables are copied."""
    FAILED = "failed"
    """Its capture has failed, and has not caught up since. The error is left out, because it may quote a row."""
    STOPPED = "stopped"
    CATCHING_UP = "catching_up"
    """Its capture has started again, and has yet to commit what was in the database's log then."""


NOT_CURRENT = (NoticeKind.FAILED, NoticeKind.STOPPED, NoticeKind.CATCHING_UP)
"""The notices that end when a capture has caught up."""


class CaughtUp(Checkpoint):
    """A capture's first checkpoint at or after the place where the database's log ended when it began to read."""


class Notice(msgspec.Struct, frozen=True):
    """A flag on a pipeline, in the manifests' queue. Its own key lets commands write it while the task runs."""

    notice: NoticeKind
    pipeline: str
    subject: str = ""

    @property
    def message_key(self) -> str:
        """The key that it is stored under."""
        return _message_key(self.notice, self.pipeline, self.subject)


def store_time(deliveries: list[Delivery], offset: int) -> int:
    """Return the `Start.stored_ms` of the message at an offset, or 0 if a read has not found that message."""
    for message in messages_of(deliveries):
        if message.offset == offset:
            return int(message.get_header("storeTimestamp") or 0)
    return 0


def manifest_queue(queue: str) -> str:
    """Return the queue that has the manifests of another. Both are full names."""
    namespace, _, _ = queue.partition("://")
    return f"{namespace}://{MANIFESTS}"


def read_manifests(bodies: Collection[bytes]) -> list[Manifest]:
    """Decode manifests, and leave out those that are deleted or damaged.

    Raises `ErrorKind.UNSUPPORTED` for one of a later version. Without it, a part of a table could pass for all of it.
    """
    for each in _decoded(bodies, _Versioned):
        MANIFEST.check(each.version, MANIFESTS)

    return _decoded(bodies, Manifest)


def read_notices(bodies: Iterable[bytes]) -> list[Notice]:
    """Decode the notices among the entries of `MANIFESTS`."""
    return _decoded(bodies, Notice)


def _decoded[T](bodies: Iterable[bytes], kind: type[T]) -> list[T]:
    entries = []
    for body in bodies:
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            entries.append(msgspec.json.decode(body, type=kind))
    return entries


def _message_key(*names: str) -> str:
    return sha256(msgspec.json.encode(names)).hexdigest()[:32]
