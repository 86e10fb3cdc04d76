"""The changes that `write.lua` stores, and how they become its request. Nothing here does I/O."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby
from typing import Any, Literal

import msgspec

from openmessaging.drivers.redis.codec import BODY, KEY, Argument
from openmessaging.drivers.redis.jobs.layout import Feed
from openmessaging.drivers.redis.jobs.runner import Call
from openmessaging.drivers.redis.jobs.scripts import Script
from openmessaging.model.jobs.call import TASK
from openmessaging.model.jobs.records import PROPERTY
from openmessaging.model.jobs.table import LeaseAction, NoteWrite, RecordWrite
from openmessaging.model.jobs.types import JobState

COPY = "job.copy"
"""The property of a note or a record that was applied to the rows before it was appended to its queue."""

_LARGE_CHANGE = 2_000

_encode = msgspec.json.Encoder().encode


class Write(msgspec.Struct, gc=False):
    """An entry for a table or a feed. `append` adds it to a feed as it is, and `remove` deletes an entry there."""

    kind: Literal["note", "message", "record", "letter", "append", "remove"]
    prefix: str
    """That of its slot."""
    fields: list[Any] = []
    queue: str | None = None
    feed: Feed | None = None
    options: dict[str, Any] = {}


class Lease(msgspec.Struct, omit_defaults=True, gc=False):
    """What becomes of a leased entry. Without `entry`, it was settled before."""

    job_id: str
    group: str
    consumer: str
    length_ms: int
    action: LeaseAction
    attempts: int
    delay_ms: int
    partition: int | None = None
    entry: str | None = None
    attempt: int | None = None
    is_moving: bool = False
    """Whether a plan holds it, in place of the consumer."""
    is_skipped: bool = False
    returnable_until: int | None = None
    """If it is skipped, its turn goes back to the queue's rate, unless a turn after this time in ms was taken."""


class FailedJob(msgspec.Struct, omit_defaults=True):
    """A failed job that a change retries or forgets, if it still has this dead letter."""

    job_id: str
    letter: str | None = None
    stale_holder: str | None = None
    """A consumer that has the letter without a lease."""
    forgets: bool = False


class WithdrawnJob(msgspec.Struct, omit_defaults=True):
    """A job that a change ends, if it has a message that no worker holds."""

    job_id: str
    state: JobState
    keep_ms: int
    error: str | None = None


class Change(msgspec.Struct):
    """Writes that take effect together, and their conditions."""

    writes: list[Write] = []
    lease: Lease | None = None
    failed: FailedJob | None = None
    unique_key: str = ""
    ids: list[str] = []
    id_queues: list[str] = []
    once: str = ""
    """A key that marks it as stored, if several clients may try to store it."""
    plan: Plan | None = None
    """If it is set, it is stored in place of settling the lease."""
    newest_call: bytes = b""
    """Replaces the call of the job that holds the unique key."""
    checkpoint: bytes = b""
    """Replaces the checkpoint of the leased job."""
    withdrawal: WithdrawnJob | None = None

    @property
    def is_large(self) -> bool:
        """Whether its messages are only appended. Their rows follow in steps, so that no script takes long."""
        return len(self.writes) > _LARGE_CHANGE


class Plan(msgspec.Struct):
    """A change that spans slots, as a change for each slot in turn."""

    id: str
    queue: str
    steps: list[Change]


def note_fields(note: NoteWrite) -> list[Argument]:
    """Return the fields of a note's entry."""
    fields: list[Argument] = [BODY, note.body, KEY, note.key]
    if note.task is not None:
        fields += (TASK, note.task)
    return fields


def record_fields(record: RecordWrite) -> list[Argument]:
    """Return the fields of a record's entry."""
    return [BODY, record.body, KEY, record.job_id, PROPERTY, _encode(record.report)]


def add_arguments(arguments: list[Argument], fields: Sequence[Argument]) -> dict[str, Any]:
    """Append fields to the arguments of a call, and return their positions in ARGV, which begins with the request."""
    first = len(arguments) + 2
    arguments += fields
    return {"first": first, "last": len(arguments) + 1}


def call_for(script: Script, home: str | None, changes: Sequence[Change]) -> Call:
    """Return the call that stores changes in one slot. Their leases and conditions are those of the queue `home`."""
    return _CallBuilder(home).build(script, changes)


def _shape_of(write: Write) -> tuple[object, ...]:
    return write.kind, write.queue, write.feed, write.options, len(write.fields)


class _CallBuilder:
    def __init__(self, home: str | None) -> None:
        self._numbers = {} if home is None else {home: 1}
        self._request: dict[str, Any] = {}
        self._arguments: list[Argument] = []
        self._feeds: dict[str, Feed] = {}
        self._destinations: set[str] = set()

    def build(self, script: Script, changes: Sequence[Change]) -> Call:
        self._request["changes"] = [self._change(change) for change in changes]
        feeds = list(self._feeds.values())
        return Call(script, list(self._numbers), self._request, self._arguments, feeds, self._destinations)

    def _number(self, queue: str) -> int:
        return self._numbers.setdefault(queue, len(self._numbers) + 1)

    def _argument(self, value: bytes) -> int:
        return int(add_arguments(self._arguments, [value])["first"])

    def _change(self, change: Change) -> dict[str, Any]:
        encoded: dict[str, Any] = {"writes": [self._run(list(run)) for _, run in groupby(change.writes, _shape_of)]}
        if change.is_large:
            encoded["is_large"] = True
        for name in ("lease", "failed", "withdrawal", "unique_key", "once"):
            if value := getattr(change, name):
                encoded[name] = value

        if change.newest_call:
            encoded["newest_call"] = self._argument(change.newest_call)
        if change.checkpoint:
            encoded["checkpoint"] = self._argument(change.checkpoint)

        if change.ids:
            encoded["ids"] = change.ids
            encoded["id_queues"] = [self._number(queue) for queue in change.id_queues]
        if change.ids or change.unique_key or change.failed:
            self._request["has_conditions"] = True
        if change.withdrawal:
            self._request["has_withdrawals"] = True

        if change.plan is not None:
            encoded["plan_id"] = change.plan.id
            encoded["plan"] = self._argument(msgspec.msgpack.encode(change.plan))
        return encoded

    def _run(self, writes: list[Write]) -> dict[str, Any]:
        """Describe writes that differ only in the values of their fields, since JSON is slow to read in a script."""
        write = writes[0]
        encoded = add_arguments(self._arguments, [field for each in writes for field in each.fields])
        if len(writes) > 1:
            encoded["count"] = len(writes)
        encoded["kind"] = write.kind
        encoded |= write.options

        if write.queue is not None:
            encoded["queue"] = self._number(write.queue)
        if write.feed is not None:
            encoded["feed"] = self._feeds[write.feed.stream] = write.feed
        if write.kind == "message" and write.queue is not None:
            self._destinations.add(write.queue)
            self._request["has_messages"] = True
        return encoded
