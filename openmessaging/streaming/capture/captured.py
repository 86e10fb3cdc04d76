"""The rows of a table whose changes a queue holds, or the reason why the queue does not tell them."""

from __future__ import annotations

import logging
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from openmessaging.connectors.converters.base import ABSENT, SCHEMA, TYPES
from openmessaging.connectors.converters.plain import JsonConverter
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.message import Record
from openmessaging.records import record as connect
from openmessaging.schemas.framing import ID_PROPERTIES
from openmessaging.streaming.bodies import Values
from openmessaging.streaming.capture.alterations import Unknown
from openmessaging.streaming.capture.replay import Place, Replay, decoded, version_of
from openmessaging.streaming.chunks import Chunk, Range
from openmessaging.streaming.queries.text_types import mismatches
from openmessaging.streaming.rows import Refuse
from openmessaging.streaming.sampling import SAMPLE
from openmessaging.streaming.uses import uses_of

logger = logging.getLogger("openmessaging.streaming")

Read = Callable[[int, int, int], Iterable[Chunk]]
"""Reads a partition from one offset up to another."""
_OF_THE_BODY = frozenset((ABSENT, SCHEMA, TYPES, *ID_PROPERTIES))
_LEFT_OUT = Unknown("its last change leaves it out, and the queue has no earlier one")


@dataclass
class CapturedTable:
    """A table in a queue of captured changes. Call `find` first."""

    queue: str
    table: str | None
    until: int | None
    """The time of the rows in ms; None: the present."""
    values: Values
    is_compacted: bool
    is_cut: bool | None
    """Whether the queue has deleted messages, other than by compaction; None if its system does not tell."""
    is_raw: bool
    """Whether bodies are wanted as they are."""
    is_used: Callable[[str], bool]
    unlogged: Callable[[str], dict[str, str]]
    """Gives the `unlogged.findings` of a table."""
    _ranges: Sequence[Range] | None = None
    _warned: set[str] = field(default_factory=set)

    def find(self, read: Read, ranges: Sequence[Range], refuse: Refuse) -> None:
        """Find the messages that are rows, unless that is done. Raises OMSRuntimeException 1404, 1418 or 1501."""
        if ranges == self._ranges:
            return
        final = None
        while True:
            replay = Replay(self.values, self.table, self.until, self.is_compacted, final)
            offsets = replay.run([read(partition, *each) for partition, each in enumerate(ranges)], refuse)
            if final is not None or not (replay.keys == {""} and replay.alterations.is_altered):
                break
            final = replay.alterations
        self._name = self._chosen(replay.tables)
        self._check(replay)
        self._replay, self._offsets, self._ranges = replay, offsets, ranges

    def rows(self, read: Read) -> Iterator[Chunk]:
        """The rows, each as the message of its last change, with all present columns."""
        return self._rows(read, self._offsets)

    def sample(self, read: Read, whole: bool) -> Iterator[Chunk]:
        """A message that has only the present columns, and then all rows, or the first and last of each partition."""
        if (schema := self._replay.alterations.schema).fields and not self.is_raw:
            yield Chunk(0, [rewritten(Record(b""), {}, schema)], [0], [None])
        ends = [[*each[:SAMPLE], *each[SAMPLE:][-SAMPLE:]] for each in self._offsets]
        yield from self._rows(read, self._offsets if whole else ends)

    def _chosen(self, tables: dict[str, bool]) -> str:
        chosen = sorted(name for name, is_wanted in tables.items() if is_wanted)
        if len(chosen) == 1 or not (chosen or self.table):
            return "".join(chosen)
        names = ", ".join(name or "one without a name" for name in chosen or sorted(tables)) or "none"
        if not chosen:
            text = f"{self.queue} has no change of a table {self.table!r}"
            raise error(Code.DESTINATION_NOT_FOUND, text, next_step=f"It has {names}")
        step = (
            f'Choose one, as "{self.queue.partition("://")[2]}"."{chosen[-1]}" in SQL or with table= of a Scan. Or '
            "give each a queue, with the transform {type: route, expression: extensions.table}"
        )
        raise bad_argument(f"{self.queue} has the changes of several tables: {names}", next_step=step, field="table")

    def _check(self, replay: Replay) -> None:
        if self.is_cut and not replay.is_truncated:
            text = "the queue has deleted some of its changes"
            if not replay.is_polled:
                raise self._refusal(text, 'Give the queue retention="keep" or compact=True, and')
            self._warn(f"{text}, so rows may be missing")  # a later poll may have read them again
        if self.is_cut is None and not (replay.is_truncated or replay.has_first_row or replay.lacks_snapshot):
            self._warn("nothing shows that the queue still has its first changes, so rows may be missing")
        if replay.is_copying:
            text = "the queue does not have the last row of the table's snapshot, so rows may be missing"
            self._warn(text, "`oms connect status` shows whether it is still being copied")
        if replay.is_before_copy:
            text = f"{self.queue} had no complete copy of its table at that time"
            raise bad_argument(text, next_step="Give a time after the end of the snapshot", field="as_of")
        if len(replay.keys) > 1:
            keys = " and ".join(f"({each})" for each in sorted(replay.keys))
            raise self._refusal(f"its changes have different keys, {keys}")
        if replay.lacks_snapshot and not replay.is_truncated:
            self._warn("the changes begin without a snapshot, so rows that have not changed since are missing")
        elif replay.has_unmatched_delete:
            raise self._refusal("it has no key, and a change is for a row that equals none of the earlier ones")
        if replay.is_copied_twice:
            self._warn("a snapshot follows earlier changes without a truncate, so there may be too many rows")
        for pipeline, reason in self.unlogged(self._name).items() if self._name and not replay.is_polled else ():
            self._warn(f"the rows may differ from the table's, as the pipeline {pipeline} has found: {reason}")
        for text, step in mismatches(replay.text_types, replay.alterations.schema, uses_of(self.is_used)):
            self._warn(text, step)

    def _rows(self, read: Read, offsets: Sequence[Sequence[int]]) -> Iterator[Chunk]:
        replay = self._replay
        for partition, wanted in enumerate(offsets):
            for chunk in self._messages(read, partition, wanted):
                if (replay.left_out or replay.alterations.is_altered) and not self.is_raw:
                    self._complete(chunk, read, replay)
                yield chunk

    def _messages(self, read: Read, partition: int, offsets: Sequence[int]) -> Iterator[Chunk]:
        """The messages at some sorted offsets."""
        done = 0
        while done < len(offsets):
            before = done
            for chunk in read(partition, offsets[done], offsets[-1] + 1):
                wanted = set(offsets[done : bisect_right(offsets, chunk.offsets[-1])])
                places = [at for at, offset in enumerate(chunk.offsets) if offset in wanted]
                if not places or len(places) < len(wanted):
                    break  # to go on at the next row
                done += len(places)
                yield chunk.only(places)
            if done == before:
                text = f"{self.queue} has deleted rows while it was read"
                raise error(Code.STORAGE_SERVICE_ERROR, text, next_step="Read it again")

    def _complete(self, chunk: Chunk, read: Read, replay: Replay) -> None:
        """Replace the messages that have older columns, or leave some out."""
        alterations, schema = replay.alterations, replay.alterations.schema
        left_out = [replay.left_out.get((chunk.partition, offset), {}) for offset in chunk.offsets]
        earlier = self._earlier(read, {place for each in left_out for place in each.values() if place})
        for at, record in enumerate(chunk.records):
            if not left_out[at] and version_of(record, None) == alterations.present:
                continue
            if (row := self._updated(record)) is None:
                continue
            for name, place in left_out[at].items():
                if name in alterations.columns or not schema.fields:
                    row[name] = earlier[place].get(name) if place in earlier else _LEFT_OUT
            for name, value in row.items():
                if isinstance(value, Unknown):
                    if self.is_used(name):
                        where = f"partition {chunk.partition}, offset {chunk.offsets[at]}"
                        raise self._refusal(f"{name!r} is unknown in the row at {where}, because {value.reason}")
                    row[name] = None
            chunk.records[at] = rewritten(record, row, schema if schema.fields else None)
        for name, doubt in alterations.doubts.items():
            if self.is_used(name):
                self._warn(f"{name!r} {doubt}")

    def _earlier(self, read: Read, places: set[Place]) -> dict[Place | None, dict[str, Any]]:
        return {
            (partition, offset): row
            for partition in {each[0] for each in places}
            for chunk in self._messages(read, partition, sorted(each[1] for each in places if each[0] == partition))
            for offset, record in zip(chunk.offsets, chunk.records, strict=True)
            if (row := self._updated(record)) is not None
        }

    def _updated(self, record: Record) -> dict[str, Any] | None:
        if (row := decoded(self.values, record)) is None:
            return None
        version = version_of(record, row)
        return self._replay.alterations.updated(row.data, version) if version else dict(row.data)

    @property
    def _recopy(self) -> str:
        return f"copy the table again with `oms connect recopy NAME {self._name or '--all'}`"

    def _refusal(self, reason: str, first: str = "To mend it,") -> OMSRuntimeException:
        text = f"{self.queue} does not tell the rows of {self._name or 'its table'}: {reason}"
        return bad_argument(text, next_step=f"{first} {self._recopy}. Or read its changes, in SQL with changes(...)")

    def _warn(self, text: str, step: str = "") -> None:
        if text not in self._warned:
            self._warned.add(text)
            logger.warning("%s: %s. %s", self.queue, text, step or f"To mend it, {self._recopy}")


def rewritten(record: Record, row: dict[str, Any], schema: connect.Schema | None) -> Record:
    """A change with another row."""
    properties = {name: value for name, value in (record.properties or {}).items() if name not in _OF_THE_BODY}
    return Record(
        JsonConverter().write(connect.Record(row, schema=schema), "", properties), record.message_key, properties
    )
