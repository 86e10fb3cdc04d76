"""The columns of a data frame, fixed on Spark's driver, and the conversion of messages to them in the tasks."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from typing import Any

import msgspec
import pyarrow as pa
from pyspark.sql.pandas.types import from_arrow_schema, to_arrow_schema, to_arrow_type

from openmessaging.model.errors import bad_argument
from openmessaging.model.message import Record
from openmessaging.records import record as connect
from openmessaging.records.arrow import from_arrow, without_times
from openmessaging.records.casts import as_declared
from openmessaging.records.digits import Number
from openmessaging.records.record import Field, FieldType, Schema
from openmessaging.runtime.positions import Position
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.streaming.bodies import BODY, Bodies, Values, registry_of
from openmessaging.streaming.chunks import Chunk
from openmessaging.streaming.rows import MESSAGE_COLUMNS, Rows, unreadable
from openmessaging.streaming.scanning import Scan
from openmessaging.streaming.spark.options import Options

_NUMBERS = ("byte", "short", "integer", "long", "float", "double", "decimal")
_SCALARS = (*_NUMBERS, "boolean", "string", "binary", "date", "timestamp", "timestamp_ntz")
"""The types that a field can have, by Spark's `typeName`."""
_with_digits = msgspec.json.Decoder(float_hook=Number).decode


class Layout(msgspec.Struct, frozen=True):
    """The columns of a data frame, and how bodies fill them."""

    columns: Any
    """The columns, as a `StructType`."""
    kind: Any
    """What `Bodies` takes: a `Schema`, `str` or `bytes`."""
    is_inferred: bool

    @property
    def ddl(self) -> str:
        """The columns as text for `DataStreamReader.schema`."""
        return ", ".join(f"{_quoted(each.name)} {_ddl(each.dataType)}" for each in self.columns)

    def batches(self, mq: AccessPoint, options: Options, chunks: Iterable[Chunk]) -> Iterator[Any]:
        """Convert chunks to Arrow batches with exactly these columns.

        Raises OMSMessageFormatException (`Code.BAD_REQUEST`).
        """
        queue, registry = mq.full(options.queue), registry_of(mq, options.registry)
        is_whole = self.is_inferred or not isinstance(self.kind, Schema)
        wanted = to_arrow_schema(self.columns, timezone="UTC")

        def refuse(chunk: Chunk, at: int, cause: Exception) -> None:
            step = 'Give a schema that holds it, or read the bodies as they are with .schema("body binary")'
            raise unreadable(queue, chunk, at, cause if self.is_inferred else ValueError(cause), step) from None

        with closing(Values(queue, registry) if is_whole else _Declared(queue, registry, self.kind)) as values:
            rows = Rows(Bodies(values, self.kind, is_sampled=isinstance(self.kind, Schema)))
            for chunk in chunks:
                batch = rows.batch(chunk, refuse)
                fields = iter(batch.columns)
                arrays = [batch.column(name) if name in MESSAGE_COLUMNS else next(fields) for name in wanted.names]
                for field, array in zip(wanted, arrays, strict=True):
                    if array.null_count and not field.nullable:  # Spark trusts the schema
                        cause = ValueError(f"{field.name} is null or missing, but declared as not null")
                        refuse(chunk, array.is_null().index(True).as_py(), cause)
                yield pa.RecordBatch.from_arrays(
                    [each.cast(kind) for each, kind in zip(arrays, wanted.types, strict=True)], schema=wanted
                )


def inferred(mq: AccessPoint, options: Options, start: Position, end: Position) -> Layout:
    """The columns that a `Scan` of a range has."""
    scan = Scan(mq, options.queue, start=start, end=end, registry=options.registry)
    bodies = scan._rows.bodies
    columns = from_arrow_schema(pa.schema(without_times(pa.struct(Rows(bodies).schema))), prefer_timestamp_ntz=True)
    return Layout(columns, bodies.kind or bodies.schema, True)


def declared(columns: Any) -> Layout:
    """The layout of a user's `StructType`.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a type that no body can fill.
    """
    own = from_arrow_schema(pa.schema(MESSAGE_COLUMNS.items()))
    for each in columns:
        if each.name in MESSAGE_COLUMNS and _ddl(each.dataType) != (wanted := _ddl(own[each.name].dataType)):
            text = f"schema: {each.name} is {_ddl(each.dataType)}"
            raise bad_argument(text, next_step=f"Declare it as {wanted}", field="schema")
    fields = [each for each in columns if each.name not in MESSAGE_COLUMNS]
    names = [(each.name, each.dataType.typeName()) for each in fields]
    if names == [(BODY, "string")]:
        return Layout(columns, str, False)
    return Layout(columns, bytes if names in ([], [(BODY, "binary")]) else _struct(fields), False)


def _struct(fields: list[Any]) -> Schema:
    """The schema of fields under the names that they have in a body: `Rows` renames those that would clash."""
    stems = [each.name.rpartition("#")[0].lower() for each in fields]
    found = []
    for each, stem in zip(fields, stems, strict=True):
        name = each.name[: len(stem)] if stem and stems.count(stem) > 1 else each.name
        if (bare := name.removeprefix("body.")).lower() in MESSAGE_COLUMNS:
            name = bare
        found.append(Field(name, _schema(each.dataType, each.name)))
    return Schema(FieldType.STRUCT, tuple(found))


def _schema(kind: Any, column: str) -> Schema:
    name = kind.typeName()
    if name in _SCALARS:
        return from_arrow(to_arrow_type(kind, timezone="UTC"))
    if name == "struct" and kind.fields:
        return _struct(kind.fields)
    if name == "array":
        return Schema(FieldType.ARRAY, value_schema=_schema(kind.elementType, column))
    if name == "map":
        keys, values = _schema(kind.keyType, column), _schema(kind.valueType, column)
        return Schema(FieldType.MAP, key_schema=keys, value_schema=values)
    text = f"schema: {column} is {kind.simpleString()}, which a body cannot fill"
    raise bad_argument(text, next_step="Declare it as string, and convert it in Spark", field="schema")


def _ddl(kind: Any) -> str:
    """`simpleString` with quoted names, which Spark can parse again."""
    name = kind.typeName()
    if name == "struct":
        return f"struct<{', '.join(f'{_quoted(each.name)}: {_ddl(each.dataType)}' for each in kind)}>"
    if name == "array":
        return f"array<{_ddl(kind.elementType)}>"
    if name == "map":
        return f"map<{_ddl(kind.keyType)}, {_ddl(kind.valueType)}>"
    return str(kind.simpleString())


def _quoted(name: str) -> str:
    return name if name.isascii() and name.isidentifier() else f"`{name.replace('`', '``')}`"


class _Declared(Values):
    """Decodes bodies to the fields and types of a user's schema."""

    may_split = False

    def __init__(self, queue: str, registry: Any, schema: Schema) -> None:
        super().__init__(queue, registry)
        self._schema = schema

    def read(self, record: Record) -> connect.Record:
        """The value of a body, without the fields that the schema leaves out. Raises ValueError."""
        return connect.Record(as_declared(self._schema, self._exact(record)))

    def _exact(self, record: Record) -> Any:
        """The value of a body with all digits of its numbers, which a decimal column needs."""
        if self.is_plain(record):
            with suppress(msgspec.DecodeError):
                return _with_digits(record.data)
        return self.as_written(record).data
