"""The TABLE_MAP event, which describes a table as it was when the rows after it were logged.

Source: `Table_map_event` in MySQL's source documentation, and "TABLE_MAP_EVENT" in MariaDB's.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import IntEnum


class Unreadable(Exception):
    """An event whose rows cannot be read. The message is a noun phrase for what the log has."""


class Type(IntEnum):
    """The type of a column in the log."""

    TINY = 1
    SHORT = 2
    LONG = 3
    FLOAT = 4
    DOUBLE = 5
    TIMESTAMP = 7
    LONGLONG = 8
    INT24 = 9
    DATE = 10
    TIME = 11
    DATETIME = 12
    YEAR = 13
    VARCHAR = 15
    BIT = 16
    TIMESTAMP2 = 17
    DATETIME2 = 18
    TIME2 = 19
    BLOB_COMPRESSED = 140
    VARCHAR_COMPRESSED = 141
    VECTOR = 242
    JSON = 245
    DECIMAL = 246
    ENUM = 247
    SET = 248
    BLOB = 252
    STRING = 254
    GEOMETRY = 255


INTEGERS = {Type.TINY: 1, Type.SHORT: 2, Type.INT24: 3, Type.LONG: 4, Type.LONGLONG: 8}
"""The size of each, in bytes."""
_NUMBERS = {*INTEGERS, Type.FLOAT, Type.DOUBLE, Type.DECIMAL, Type.YEAR}
_STRINGS = {Type.VARCHAR, Type.STRING, Type.BLOB, Type.BLOB_COMPRESSED, Type.VARCHAR_COMPRESSED, Type.VECTOR}
_METADATA_BYTES = {
    **dict.fromkeys((Type.FLOAT, Type.DOUBLE, Type.TIMESTAMP2, Type.DATETIME2, Type.TIME2), 1),
    **dict.fromkeys((Type.BLOB, Type.BLOB_COMPRESSED, Type.VECTOR, Type.JSON, Type.GEOMETRY), 1),
    **dict.fromkeys((Type.VARCHAR, Type.VARCHAR_COMPRESSED, Type.BIT, Type.DECIMAL, Type.STRING), 2),
}
# The optional metadata that is needed here. Others are passed over.
_SIGNEDNESS, _DEFAULT_CHARSET, _COLUMN_CHARSET, _NAMES, _SET_LABELS, _ENUM_LABELS = range(1, 7)
_KEY, _KEY_WITH_PREFIX, _LABEL_DEFAULT_CHARSET, _LABEL_COLUMN_CHARSET = range(8, 12)


@dataclass(slots=True)
class Column:
    """A column as the log describes it."""

    type: Type
    size: int
    """A string's greatest length, or the size of an ENUM, a SET or a BLOB's length, in bytes; the number of bits; a
    decimal's precision; the digits of a time's fraction."""
    scale: int = 0
    name: str = ""
    unsigned: bool = False
    collation: int = 0
    labels: list[bytes] = field(default_factory=list)


@dataclass(slots=True)
class TableMap:
    """A table as the log describes it."""

    database: str
    name: str
    columns: list[Column]
    key: list[str]
    """Its primary key or, without one, the unique index that the server uses as such."""

    @property
    def label(self) -> str:
        """Its name in messages."""
        return f"{self.database}.{self.name}"


class Cursor:
    """Bytes that are read from the front. Raises IndexError at their end."""

    def __init__(self, data: bytes, position: int = 0) -> None:
        self._data, self.position = data, position

    def __bool__(self) -> bool:
        return self.position < len(self._data)

    def take(self, size: int) -> bytes:
        """The next bytes."""
        start, self.position = self.position, self.position + size
        if self.position > len(self._data):
            raise IndexError("it ends early")
        return self._data[start : self.position]

    def integer(self) -> int:
        """A length-encoded integer."""
        first = self.take(1)[0]
        return first if first < 252 else int.from_bytes(self.take({252: 2, 253: 3}.get(first, 8)), "little")

    def string(self) -> bytes:
        """Bytes after their length-encoded length."""
        return self.take(self.integer())

    def integers(self) -> Iterator[int]:
        """Length-encoded integers up to the end."""
        while self:
            yield self.integer()


def table_of(body: bytes) -> tuple[int, str, str]:
    """The table id, database and table of an event, which is given without its common header and its checksum."""
    second = 10 + body[8]
    database, name = body[9 : second - 1], body[second + 1 : second + 1 + body[second]]
    return int.from_bytes(body[:6], "little"), database.decode(errors="replace"), name.decode(errors="replace")


def parse(body: bytes, is_mariadb: bool) -> TableMap:
    """Read a whole event. Raises Unreadable."""
    _, database, name = table_of(body)
    table, cursor = TableMap(database, name, [], []), Cursor(body, 8)
    try:
        for _ in range(2):
            cursor.take(cursor.take(1)[0] + 1)
        codes, metadata = cursor.string(), Cursor(cursor.string())
        if unknown := set(codes) - set(Type):
            raise Unreadable(f"a change to {table.label} with a column of the unknown type {min(unknown)}")
        table.columns = [_column(kind, metadata.take(_METADATA_BYTES.get(kind, 0))) for kind in map(Type, codes)]
        cursor.take((len(codes) + 7) // 8)  # which may be null
        optional = {}
        while cursor:
            kind = cursor.take(1)[0]
            optional[kind] = cursor.string()
        if _NAMES not in optional:
            raise Unreadable(f"a change to {table.label} without column names (binlog_row_metadata was not FULL)")
        _complete(table, optional, is_mariadb)
    except (IndexError, ValueError) as cause:
        raise Unreadable(f"a description of {table.label} in an unknown format ({cause})") from None
    return table


def _column(kind: Type, metadata: bytes) -> Column:
    match kind:
        case Type.STRING:
            # The first byte is the real type. Two of its bits, inverted, are the high bits of the length.
            return Column(Type(metadata[0] | 0x30), metadata[1] | (~metadata[0] & 0x30) << 4)
        case Type.DECIMAL:
            return Column(kind, metadata[0], metadata[1])
        case Type.BIT:
            return Column(kind, metadata[0] + 8 * metadata[1])
    return Column(kind, int.from_bytes(metadata, "little"))


def _complete(table: TableMap, optional: dict[int, bytes], is_mariadb: bool) -> None:
    """Add the optional metadata. Most kinds have an entry only for the columns of certain types."""

    def having(*kinds: Type) -> list[Column]:
        return [column for column in table.columns if column.type in kinds]

    names = Cursor(optional[_NAMES])
    for column in table.columns:
        column.name = names.string().decode()
    for number, column in enumerate(having(*_NUMBERS)):
        column.unsigned = bool(optional.get(_SIGNEDNESS, b"")[number // 8] & 0x80 >> number % 8)
    strings = having(*_STRINGS, Type.GEOMETRY) if is_mariadb else having(*_STRINGS)
    _add_collations(strings, optional.get(_DEFAULT_CHARSET), optional.get(_COLUMN_CHARSET, b""))
    labelled = having(Type.ENUM, Type.SET)
    _add_collations(labelled, optional.get(_LABEL_DEFAULT_CHARSET), optional.get(_LABEL_COLUMN_CHARSET, b""))
    for kind, entry in ((Type.ENUM, _ENUM_LABELS), (Type.SET, _SET_LABELS)):
        labels = Cursor(optional.get(entry, b""))
        for column in having(kind):
            column.labels = [labels.string() for _ in range(labels.integer())]
    key = list(Cursor(optional.get(_KEY, b"")).integers())
    key += list(Cursor(optional.get(_KEY_WITH_PREFIX, b"")).integers())[::2]
    table.key = [table.columns[number].name for number in key]


def _add_collations(columns: list[Column], with_exceptions: bytes | None, listed: bytes) -> None:
    if with_exceptions is None:
        collations = list(Cursor(listed).integers())
    else:
        default, *pairs = Cursor(with_exceptions).integers()
        collations = [default] * len(columns)
        for number, collation in zip(pairs[::2], pairs[1::2], strict=True):
            collations[number] = collation
    for column, collation in zip(columns, collations, strict=True):
        column.collation = collation
