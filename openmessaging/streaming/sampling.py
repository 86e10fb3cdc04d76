"""The columns of a scan: inferred from a sample, and from all messages where that is not enough."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from decimal import Decimal
from functools import partial
from typing import Any

from msgspec.structs import replace

from openmessaging.model.blocking_spi import BlockingDriver
from openmessaging.model.errors import bad_argument
from openmessaging.records.arrow import Unfit, to_array
from openmessaging.records.record import Field, FieldType, Schema
from openmessaging.records.widening import MIXED, Conflict
from openmessaging.streaming import chunks
from openmessaging.streaming.bodies import Bodies, Values, add_names
from openmessaging.streaming.chunks import Chunk
from openmessaging.streaming.fields import Fields
from openmessaging.streaming.fitting import DECIMAL_TEXT, Column, Vote, is_mixed, is_number
from openmessaging.streaming.rows import Rows, has_changes
from openmessaging.streaming.uses import Uses, uses_of

logger = logging.getLogger("openmessaging.streaming")
_MOST_COLUMNS = 10_000
Sample = Callable[[], Iterable[Chunk]]
SAMPLE = 1_000
"""The messages at each end of each partition's range that columns are inferred from."""


def ends(driver: BlockingDriver, queue: str, ranges: Sequence[tuple[int, int]]) -> Iterator[Chunk]:
    """The first and the last messages of each partition's range."""
    for partition, (start, end) in enumerate(ranges):
        left, read = SAMPLE, partial(chunks.read, driver, queue, partition, may_shrink=True)
        for chunk in read(start, end):  # counted, because offsets may have gaps
            if len(chunk.records) >= left:
                yield chunk.only(range(left))
                yield from read(max(chunk.offsets[left - 1] + 1, end - SAMPLE), end)
                break
            yield chunk
            left -= len(chunk.records)


def rows_of(
    values: Values,
    kind: Any,
    sample: Sample,
    is_used: Callable[[str], bool] | None = None,
    *,
    is_whole: bool = False,
    changes: bool = True,
) -> Rows:
    """The columns of messages.

    Args:
        values: decodes their bodies.
        kind: the class that declares the fields; None: they are inferred.
        sample: reads the messages. It is called again if they disagree on the type of a field.
        is_used: tells whether a column is wanted; None: all are.
        is_whole: whether the sample has all messages that will be read.
        changes: whether captured changes get the column `_operation`.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if the fields are too many.
    """
    uses = uses_of(is_used)
    with closing(values):
        if kind is None:
            survey = _Survey(values, sample, uses)
            bodies, operation = survey.bodies(is_whole), survey.has_changes
        else:
            bodies = Bodies(values, kind, uses)
            operation = any(map(has_changes, sample()))
    return Rows(bodies, operation=changes and operation)


class _Survey:
    """The fields of some messages, and the types of those that are used."""

    def __init__(self, values: Values, sample: Sample, uses: Uses) -> None:
        self._values, self._sample, self._uses = values, sample, uses
        self._names: dict[str, None] = {}
        self._votes: dict[str, Vote] = {}
        self._with_decimals: set[str] = set()
        """The fields that have a decimal, of those that are only cast."""
        self._other: type | None = None
        """`str` or `bytes`, for the bodies that are no objects."""
        self._has_objects = self.has_changes = False
        for chunk in sample():
            self._add(chunk)

    def bodies(self, is_whole: bool) -> Bodies:
        """The columns. A field without one type has that of most messages if it is computed with, or is JSON text."""
        values, uses, votes = self._values, self._uses, self._votes
        if self._other and not self._has_objects:
            return Bodies(values, self._other, uses, is_sampled=not is_whole)
        self._count(votes)
        disputed = {name: vote.best_typed for name, vote in votes.items() if vote.best_typed.odd}
        nested = [name for name, each in disputed.items() if each.schema.fields or each.schema.value_schema]
        again = {name: Vote(name, self._tolerate) for name in nested if uses.computes(name)}
        self._read(again, Vote.propose)
        self._count(again)
        fields, as_text = [], self._beyond_decimals()
        for name, vote in (votes | again).items():
            schema = vote.usual.schema if uses.computes(name) else MIXED if vote.best.odd else vote.best.schema
            fields.append(Field(name, DECIMAL_TEXT if vote in as_text else schema))
            if is_mixed(schema) and name in disputed:
                text = (
                    "%s, partition %d, offset %d: %s has another type than in most messages. "
                    "It is given as JSON text, in which strings have quotes; ->>'$' removes them"
                )
                logger.warning(text, values.queue, *disputed[name].first_odd or (), name)
        schema = Schema(FieldType.STRUCT, tuple(fields))
        return Bodies(values, schema, uses, names=self._names, is_sampled=not is_whole, disputed=disputed)

    def _add(self, chunk: Chunk) -> None:
        self.has_changes = self.has_changes or has_changes(chunk)
        fields = Fields(self._values, chunk.records, self._uses)
        if not self._has_objects:
            bodies = [each.data for each in chunk.records if each.data]
            self._has_objects = len(bodies) > len(fields.failed)
            if bodies and not self._has_objects and self._other is not bytes:
                self._other = str if all(each.decode(errors="ignore").encode() == each for each in bodies) else bytes
        add_names(self._names, fields.names)
        used = list(filter(self._uses.reads, fields.names))
        if len(self._votes.keys() | used) > _MOST_COLUMNS:
            text = f"{self._values.queue} has more than {_MOST_COLUMNS:,} fields"
            raise bad_argument(text, next_step="Name those that you need, or read it with schema=str", field="schema")
        for name in used:
            vote = self._votes.setdefault(name, Vote(name))
            vote.propose(column := _column(chunk, fields, name, vote))
            if self._uses.only_casts(name) and any(isinstance(each, Decimal) for each in column.values):
                self._with_decimals.add(name)

    def _beyond_decimals(self) -> set[Vote]:
        """The votes of the fields that are only cast, and whose type does not hold all their numbers."""
        found = set()

        def check(vote: Vote, column: Column) -> None:
            try:
                to_array(filter(is_number, column.values), vote.best.schema)
            except Unfit:
                found.add(vote)

        self._read({name: self._votes[name] for name in self._with_decimals if not self._votes[name].best.odd}, check)
        return found

    def _count(self, votes: dict[str, Vote]) -> None:
        self._read({name: vote for name, vote in votes.items() if vote.is_disputed}, Vote.count)

    def _read(self, votes: dict[str, Vote], take: Callable[[Vote, Column], None]) -> None:
        for chunk in self._sample() if votes else ():
            fields = Fields(self._values, chunk.records, replace(self._uses, reads=votes.__contains__))
            for name, vote in votes.items():
                take(vote, _column(chunk, fields, name, vote))

    def _tolerate(self, conflict: Conflict) -> None:
        """Let a part of an object be JSON text, unless it is computed with."""
        if all(map(self._uses.computes, conflict.path)):
            raise conflict


def _column(chunk: Chunk, fields: Fields, name: str, vote: Vote) -> Column:
    return Column(fields.column(name, vote.best.schema), fields.written(name), chunk.partition, chunk.offsets)
