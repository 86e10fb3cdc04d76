"""A queue's messages as rows with an event time."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.message import Record
from openmessaging.records.arrow import widened
from openmessaging.records.inference import UNKNOWN, fields_of, mismatch
from openmessaging.records.record import Schema
from openmessaging.streaming.bodies import Bodies, Values
from openmessaging.streaming.chunks import Chunk
from openmessaging.streaming.columns import NotInSample
from openmessaging.streaming.comparison.notes import SeenTypes
from openmessaging.streaming.fields import UNFIT, Fields, is_blank
from openmessaging.streaming.queries.database import quoted
from openmessaging.streaming.rows import OFFSET, Rows, listed
from openmessaging.streaming.uses import uses_of
from openmessaging.streaming.windows import inference
from openmessaging.streaming.windows.shapes import EVENT_TIME, SESSION_KEY

logger = logging.getLogger("openmessaging.app")
GIVE_SCHEMA = "Without schema=, only fields that a message has had are columns"
_YEAR_1000, _YEAR_9000 = -30_610_224_000_000, 221_845_392_000_000
_LIKE_SECONDS = range(1_000_000_000, 4_000_000_000)


class Parser:
    """Converts the chunks of one queue.

    Args:
        queue: its full name.
        values: decodes its bodies.
        kind: as for `Bodies`. The columns of a `Schema` grow.
        time: the column or SQL expression of the event time.
        key: the column of the session key, if there are sessions.
        is_used: tells whether the job reads a field.
        database: evaluates `time`.
        operation: whether there is the column `_operation`.
    """

    def __init__(
        self,
        queue: str,
        values: Values,
        kind: Any,
        time: str,
        key: str | None,
        is_used: Callable[[str], bool],
        database: Any,
        *,
        operation: bool = False,
    ) -> None:
        self._queue, self._values, self._time, self._key = queue, values, time, key
        self._uses, self._database, self._operation = uses_of(is_used), database, operation
        self._has_warned = False
        self.text_types = SeenTypes()
        self._growth = inference.Growth(self._uses)
        self._stored = kind if isinstance(kind, Schema) else None
        self.unread: Callable[[], Iterator[Chunk]] = lambda: iter(())
        """Gives the messages in which `look_ahead` has not looked yet."""
        self._settled: Bodies | None = None
        """The columns to go back to if no message of the present chunk is valid."""
        if self._stored is None:
            self._use(Bodies(values, kind, self._uses))
        else:
            self._infer(inference.in_use(kind, self._uses), fields_of(kind))

    def _infer(self, schema: Schema, names: Iterable[str]) -> None:
        self._use(Bodies(self._values, schema, self._uses, names=names, is_sampled=True, is_fixed=True))

    def _use(self, bodies: Bodies) -> None:
        self._bodies, self._rows = bodies, Rows(bodies, operation=self._operation)
        self._untyped = [at for at, each in enumerate(bodies.schema.fields) if each.schema is UNKNOWN]
        schema = self._rows.schema
        for at in self._untyped:  # as text they could not be summed
            schema = schema.set(at, schema[at].with_type(pa.null()))
        self._extra = [pa.field(EVENT_TIME, pa.int64()), *([pa.field(SESSION_KEY, pa.string())] if self._key else [])]
        self.schema = pa.schema([*schema, *self._extra])
        self._query: str | None = None

    @property
    def inferred(self) -> Schema | None:
        """The columns so far, unless they are declared. Unused ones have no type."""
        if self._stored is None:
            return None
        return inference.with_columns(dict.fromkeys(self._bodies.names, UNKNOWN) | fields_of(self._bodies.schema))

    @property
    def names(self) -> list[str]:
        """The names of the columns, used or not."""
        return self._rows.names

    @property
    def fields(self) -> list[str]:
        """The names that the first columns of `schema` have in the bodies."""
        return list(fields_of(self._bodies.schema))

    @property
    def has_columns(self) -> bool:
        """Whether the fields of the bodies are known."""
        return bool(self._bodies.names)

    def parse(self, chunk: Chunk) -> tuple[Any, dict[int, str]]:
        """A chunk as a table, and by offset the reason for each message that is not in it. `schema` may grow.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if the time or the key is not a column.
        """
        self._settled = self._bodies
        table, unfit, unplaced = self._parsed(chunk)
        if not len(table) and self._bodies is not self._settled:  # an invalid first message must not set the types
            self._use(self._settled)
            table = self.schema.empty_table()
        return table, unplaced | unfit

    def parse_again(self, chunk: Chunk) -> tuple[Any, dict[int, str]]:
        """As `parse`, for messages that were valid. A reason is given for those that a newly used field rules out."""
        table, unfit, _ = self._parsed(chunk)
        return table, unfit if self._stored else {}

    def parse_columns(self, chunk: Chunk) -> tuple[Any, dict[int, str]]:
        """Do as `parse`, but return a record batch without event times and session keys."""
        batch, unfit = self._converted(chunk)
        arrays = [pa.nulls(len(batch)) if at in self._untyped else each for at, each in enumerate(batch.columns)]
        return pa.RecordBatch.from_arrays(arrays, batch.schema.names), unfit

    def were_invalid(self, chunk: Chunk) -> list[int]:
        """The offsets that do not fit the columns in a checkpoint of 0.3.0, which has no list of invalid messages."""
        if (stored := self._stored) is None or stored.version is not None:
            return []

        def fits(record: Record) -> bool:
            with suppress(*UNFIT):
                row = {} if is_blank(record) else self._values.as_written(record).data
                return row is not None and not mismatch(stored, row)
            return False

        return [offset for offset, record in zip(chunk.offsets, chunk.records, strict=True) if not fits(record)]

    def look_ahead(self) -> bool:
        """Read on until the columns grow, for a field that only later messages have. Returns whether they have."""
        has_grown = self._stored is not None and any(map(self._grow, self.unread()))
        self._settled = self._bodies
        return has_grown

    def widened(self, table: Any) -> Any:
        """A table that `parse` returned earlier, with the present columns."""
        if table.schema == self.schema:
            return table
        own = len(self.schema) - len(self._bodies.fields)
        old = [each.combine_chunks() for each in table.columns[:-own]]
        old += [pa.nulls(len(table))] * (len(self.schema) - table.num_columns)
        arrays = map(widened, old, self.schema.types, strict=False)
        return pa.Table.from_arrays([*arrays, *table.columns[-own:]], schema=self.schema)

    def check(self) -> None:
        """Raise as `parse` would, if the columns are declared."""
        if self._stored is None:
            self._evaluated(self._rows.schema.empty_table())

    def _parsed(self, chunk: Chunk) -> tuple[Any, dict[int, str], dict[int, str]]:
        """The rows, and the reasons for the messages that do not fit, and for those without a time or key."""
        self.text_types.see(chunk.records)
        batch, invalid = self.parse_columns(chunk)
        if not len(batch):
            return self.schema.empty_table(), invalid, {}
        arrays = batch.columns
        try:
            found = self._evaluated(pa.Table.from_arrays(arrays, batch.schema.names))
        except OMSRuntimeException:
            if not self.has_columns:
                return self.schema.empty_table(), invalid, dict.fromkeys(chunk.offsets, "it has no fields")
            if not self.look_ahead():
                raise
            return self._parsed(chunk)
        self._growth.note(self._bodies.schema, arrays)
        table = pa.Table.from_arrays([*arrays, *found.columns], schema=self.schema)
        unplaced: dict[int, str] = {}
        for name, reason in ((EVENT_TIME, f"no time in {self._time}"), (SESSION_KEY, f"no key in {self._key}")):
            if name in table.schema.names and table[name].null_count:
                unplaced |= dict.fromkeys(table[OFFSET].filter(table[name].is_null()).to_pylist(), f"it has {reason}")
                table = table.filter(table[name].is_valid())
        return table, invalid, unplaced

    def _converted(self, chunk: Chunk) -> tuple[Any, dict[int, str]]:
        refused: dict[int, Exception] = {}
        batch = self._rows.batch(chunk, lambda _, at, cause: refused.__setitem__(at, cause))
        if any(isinstance(each, NotInSample) for each in refused.values()) and self._grow(chunk):
            refused.clear()
            batch = self._rows.batch(chunk, lambda _, at, cause: refused.__setitem__(at, cause))
        return batch, {chunk.offsets[at]: str(cause) for at, cause in refused.items()}

    def _grow(self, chunk: Chunk) -> bool:
        before = self._bodies.schema
        grown = self._growth.grown(before, chunk, Fields(self._values, chunk.records, self._uses))
        if inference.to_text(grown) == inference.to_text(before):
            return False
        self._infer(grown, [*fields_of(grown), *self._bodies.names])
        return True

    def _evaluated(self, table: Any) -> Any:
        """The event times and session keys of rows; null where a row has none."""
        try:
            rows = self._database.from_arrow(table)
            self._query = self._query or self._selection(rows)
            found = rows.select(self._query).to_arrow_table().cast(pa.schema(self._extra))
        except duckdb.Error as cause:
            named = f"time={self._time!r}" + (f" or key={self._key!r}" if self._key else "")
            text = f"{named} does not fit {self._queue}: {str(cause).splitlines()[0]}"
            step = f"Its columns are {listed(self.names)}. {GIVE_SCHEMA}"
            raise bad_argument(text, next_step=step, field="time") from None
        if not self._has_warned and (pc.min(found[0]).as_py() or 0) in _LIKE_SECONDS:
            self._has_warned = True
            text = "times in %s are in January 1970. If %s counts seconds, write time='to_timestamp(%s)'"
            logger.warning(text, self._queue, self._time, quoted(self._time))
        return found

    def _selection(self, rows: Any) -> str:
        time = quoted(self._time) if self._time in rows.columns else f"({self._time})"
        kind = rows.select(time).types[0].id
        if kind.endswith("int") or kind in ("integer", "uinteger", "float", "double", "decimal"):
            ms = f"try(floor({time}::double)::bigint)"
        elif kind.startswith(("timestamp", "date", "varchar", "null")):
            ms = f"try(epoch_ms(date_trunc('millisecond', {time}::timestamptz)))"
        else:
            raise duckdb.BinderException(f"it is a {kind}, not a timestamp, ISO text or milliseconds since 1970")
        parts = [f"case when {ms} between {_YEAR_1000} and {_YEAR_9000} then {ms} end as {EVENT_TIME}"]
        if self._key:
            text = f"{quoted(self._key)}::varchar"
            if rows.select(quoted(self._key)).types[0].id == "double":  # a key stays 1 when its column widens
                text = rf"regexp_replace({text}, '\.0$', '')"
            parts.append(f"{text} as {SESSION_KEY}")
        return ", ".join(parts)
