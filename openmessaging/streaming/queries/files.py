"""The files that a statement names as tables, read as the `file` source reads them.

Settings of the source may follow the name, as in `'sales.csv {footer: 1}'`. Parquet, which has types of its own, and
URLs, for which DuckDB has the credentials, are left to DuckDB.
"""

from __future__ import annotations

import dataclasses
import os
import pickle
import re
import tempfile
import threading
import weakref
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any

import pyarrow as pa

from openmessaging.connectors.builtin.files.failures import accessing
from openmessaging.connectors.builtin.files.follow.names import is_side_file
from openmessaging.connectors.builtin.files.formats import Format, named_format
from openmessaging.connectors.builtin.files.location import File, Local
from openmessaging.connectors.builtin.files.settings import TableSettings
from openmessaging.connectors.builtin.files.source import read_files
from openmessaging.connectors.interface import ConnectException, Context
from openmessaging.connectors.plugins import Plugin
from openmessaging.connectors.validation import typed, unknown
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.records.arrow import Unfit, to_array
from openmessaging.records.digits import keeps_digits
from openmessaging.records.inference import PLAIN, UNKNOWN
from openmessaging.records.record import Field, FieldType, Record, Schema
from openmessaging.records.widening import MIXED, infer, infer_rows
from openmessaging.streaming.fitting import first_rounded, has_doubles
from openmessaging.streaming.queries.file_rows import FileRows, where_settings_go
from openmessaging.streaming.queries.spellings import Spellings
from openmessaging.system.files import path_of
from openmessaging.system.logs import get_logger

_log = get_logger(__name__)

_NAME = re.compile(r"(.*?)(?: (\{.*\}))?", re.DOTALL)
_SETTINGS = ("format", "encoding", *(each.name for each in dataclasses.fields(TableSettings)))
_IN_MEMORY_BYTES = 8 << 20
_SLOW_BYTES = 50_000_000
_DUCKDB_READERS = {"csv": "read_csv", "json": "read_json", "jsonl": "read_json"}
"""DuckDB's own function for each format that it can read too."""
_EXACT_DIGITS = 15
"""A double gives back any decimal number of this many digits."""
_FILENAME, _VALUE = "filename", "json"
"""DuckDB's names for a row's file, and for a record that is not an object."""


def file_table(name: str, statement: str = "", earlier: FileTable | None = None) -> FileTable | None:
    """Return the table of a file or glob, which DuckDB can read many times, or None if the name is left to DuckDB.

    Args:
        name: The name as it stands in the statement, without its quotes.
        statement: The SQL. If it has the word `filename`, the table has that column, as in DuckDB.
        earlier: What the last call returned. It is returned again unless the files have changed.

    Raises:
        OMSRuntimeException: The files cannot be read (`ErrorKind.BAD_ARGUMENT`). They are read at once, so the table
            raises nothing later.
    """
    path, settings = _parts(name)
    kind = named_format(path.replace("?", "_"))
    if "://" in path or (not settings and kind in (None, "text", "parquet")):
        return None

    location = Local(path)
    if _is_pipe_or_device(location.path):  # It can be read only once.
        return None

    try:
        with accessing(path, "Check the name and the permissions"):
            files = [each for each in location.find() if each.name == location.path or not is_side_file(each.name)]

        if not files:
            may_be_a_table = not settings and kind not in ("xlsx", "avro")  # as `main.json` may
            if may_be_a_table:
                return None
            raise bad_argument(f"there is no file at {location.path}", next_step="Correct the name", field="query")

        if earlier and earlier.files == files and all(each.reliable for each in files):
            return earlier

        readers = _readers(path, location, files, settings)
        _warn_if_slow(path, kind, files)
        with_filename = bool(re.search(rf"\b{_FILENAME}\b", statement, re.IGNORECASE))
        return FileTable(readers, with_filename=with_filename)
    except (ConnectException, Unfit) as cause:
        raise _unreadable(path, kind, cause) from None


def _is_pipe_or_device(path: str) -> bool:
    return os.path.exists(path) and not (os.path.isfile(path) or os.path.isdir(path))


def _readers(path: str, location: Local, files: list[File], settings_text: str) -> FileRows:
    """Return the readers of the files, with the settings that follow the name. An empty file is refused."""
    settings = _settings(settings_text)
    file_format = settings.pop("format")
    encoding = settings.pop("encoding")
    root = "" if os.path.isabs(os.path.expanduser(path)) else os.getcwd()

    readers = FileRows(Context(), file_format, encoding, TableSettings(**settings), location, root=root)
    readers.listing = [(each, readers.format_of(each.name)) for each in files]

    first, first_format = readers.listing[0]
    if first.name == location.path and not first.size and first_format in ("csv", "json"):
        raise bad_argument(f"{location.path} is empty", next_step="Check the program that wrote it", field="query")
    return readers


def _warn_if_slow(path: str, kind: str | None, files: list[File]) -> None:
    if kind not in _DUCKDB_READERS:
        return

    size = sum(each.size for each in files)
    if size > _SLOW_BYTES:
        text = "Checking all %d MB of %s may take minutes. %s(...) is much faster, but guesses the types"
        _log.warning(text, size // 10**6, path, _DUCKDB_READERS[kind])


def _unreadable(path: str, kind: str | None, cause: ConnectException | Unfit) -> OMSRuntimeException:
    """Return the error for a file that cannot be read, in the words of a query instead of a pipeline."""
    reason = f"{path}: the column {cause}" if isinstance(cause, Unfit) else str(cause).replace("`path`", "the name")

    names_a_setting = "`" in reason
    step = where_settings_go(reason) if names_a_setting else "Correct the file"
    if kind in _DUCKDB_READERS:
        step += f". {_DUCKDB_READERS[kind]}('FILE') reads it by DuckDB's rules instead"

    return bad_argument(reason, next_step=step, field="query")


def alias_of(name: str) -> str:
    """The name by which DuckDB knows a file without an alias: `sales` for `data/sales.csv.gz`."""
    path = _parts(name)[0]
    return path if re.search(r"[*?\[]", path) else re.split(r"[/\\]", path)[-1].lstrip(".").partition(".")[0]


def _parts(name: str) -> tuple[str, str]:
    """A table's path, and the text of its settings."""
    found = _NAME.fullmatch(path_of(name))
    assert found
    return found[1], found[2] or ""


def _settings(text: str) -> dict[str, Any]:
    """The settings of the source that concern reading a file: those in a YAML mapping, and the others' defaults."""
    declared = Plugin("source", "file", read_files).settings
    values: dict[str, Any] = {name: declared[name].default for name in _SETTINGS} | {"columns": {}}
    if not text:
        return values
    import yaml

    try:
        for name, value in yaml.load(text, yaml.BaseLoader).items():  # noqa: S506 - it makes only text, lists and dicts
            if name not in _SETTINGS:
                raise ValueError(f"{name}: {unknown('setting', name, _SETTINGS)}")
            try:
                values[name] = typed(value, declared[name].annotation)
            except ValueError as cause:
                raise ValueError(f"{name}: {cause}") from None
        if isinstance(values["sheet"], str) and re.search(r"\bsheet: +[1-9]\d* *[,}]", text):
            values["sheet"] = int(values["sheet"])
        read_files.validate(**values)  # type: ignore[attr-defined]
    except (yaml.YAMLError, ValueError) as cause:
        reason = f"the settings {text} cannot be used: {getattr(cause, 'problem', cause)}"
        step = """Write them as for the `file` source: from 'FILE {footer: 1, decimal: ","}'"""
        raise bad_argument(reason, next_step=step, field="query") from None
    return values


class FileTable:
    """The rows of files as an Arrow stream. The last row may decide a type, so all of them wait in a temporary file."""

    def __init__(self, readers: FileRows, *, with_filename: bool) -> None:
        self.files: list[File] = [file for file, _ in readers.listing]
        self._columns, self._spellings = PLAIN[FieldType.STRUCT], Spellings()
        self._price_names: set[str] = set()
        chunks, self._batches = _Spool(), _Spool()
        for file, kind in readers.listing:
            for rows in self._read(readers, file.name, kind, with_filename):
                chunks.add(rows)
        columns, convert = self._spellings.typed(self._columns, ())
        for path in _mixed(columns, ""):
            text = "%s: %s has values of several types, so it holds JSON. Write %s ->> '$' for their text"
            _log.warning(text, readers.location.path, path, path)
        fields = columns.fields or (Field(_VALUE, UNKNOWN),)
        self.prices = self._price_places(fields, chunks)
        """The places of each column of prices, such as `12.50`, whose doubles have lost no digit."""
        self.schema = _batch([], fields).schema

        doubles = {each.name: each.schema for each in fields if has_doubles(each.schema)}
        for rows in chunks:
            for name, schema in list(doubles.items()):
                if first_rounded(schema, [row.get(name) for row in rows]) is not None:
                    _log.warning("%s: %s has more digits than a float, and is rounded", readers.location.path, name)
                    del doubles[name]
            self._batches.add(_batch(list(map(convert, rows)) if convert else rows, fields))

    def __arrow_c_schema__(self) -> Any:
        return self.schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: Any = None) -> Any:
        return pa.RecordBatchReader.from_batches(self.schema, iter(self._batches)).__arrow_c_stream__(requested_schema)

    def _price_places(self, fields: tuple[Field, ...], chunks: _Spool) -> dict[str, int]:
        doubles = {each.name for each in fields if each.schema.field_type == "float64"}
        prices = dict.fromkeys(doubles & self._price_names, PLAIN[FieldType.DECIMAL])
        if not prices:
            return {}

        largest = dict.fromkeys(prices, 0.0)
        for rows in chunks:
            for name, known in prices.items():
                values = [row[name] for row in rows if row.get(name) is not None]
                prices[name] = infer(values, known, report=lambda _: None)
                largest[name] = max([largest[name], *(abs(float(value)) for value in values)])

        decimals = {name: schema for name, schema in prices.items() if schema.field_type == "decimal"}  # not with NaN
        places = {name: int(schema.parameters.get("scale", 0)) for name, schema in decimals.items()}
        return {name: count for name, count in places.items() if max(largest[name], 1) < 10 ** (_EXACT_DIGITS - count)}

    def _read(self, readers: FileRows, name: str, kind: Format, with_filename: bool) -> Iterator[list[dict[str, Any]]]:
        """Yield a file's rows, and widen the columns to hold them."""
        added = {}
        if with_filename:
            added[_FILENAME] = os.path.relpath(name) if readers.root else name

        rows: list[dict[str, Any]] = []
        for records in readers.chunks(name, kind):
            renamed = readers.unnamed(name)
            rows = _rows_of(records, renamed)
            if added and (kind.startswith("json") or _FILENAME not in map(str.lower, rows[0])):
                # The added column comes last, and a field of the same name keeps its own value.
                rows = [row | added | row for row in rows]

            self._columns = infer_rows(rows, self._columns, _written(records[0].schema, renamed), lambda _: None)
            declared = (records[0].schema or UNKNOWN).fields
            self._price_names |= {renamed.get(each.name, each.name) for each in declared if keeps_digits(each.schema)}
            self._observe_spellings(readers, name, kind, rows)
            yield rows

        if not rows:
            _log.warning("%s has no records", name)
            header = dict.fromkeys(filter(None, readers.headers.get(name, ())))
            self._columns = infer_rows([header | added], self._columns, report=lambda _: None)

    def _observe_spellings(self, readers: FileRows, name: str, kind: Format, rows: list[dict[str, Any]]) -> None:
        """Look at the strings of the columns whose type the file does not settle, since they may spell another type."""
        for field in self._columns.fields:
            is_typed = field.schema.field_type != "string" and not kind.startswith("json")
            if field.schema is not UNKNOWN and (is_typed or readers.is_text(name, kind, field.name)):
                self._spellings.keep((field.name,))
            else:
                self._spellings.observe([row.get(field.name) for row in rows], field.schema, (field.name,))


def _rows_of(records: Sequence[Record], renamed: dict[str, str]) -> list[dict[str, Any]]:
    rows = [each.data if isinstance(each.data, dict) else {_VALUE: each.data} for each in records]
    if not renamed:
        return rows
    return [{renamed.get(key, key): value for key, value in row.items()} for row in rows]


def _written(schema: Schema | None, renamed: dict[str, str]) -> list[Schema]:
    """The schema that a reader gave its rows, if it gave one. Prices are doubles, as they are in a queue."""
    if schema is None or not schema.fields:
        return []
    double = PLAIN[FieldType.FLOAT64]
    parts = {each.name: double if each.schema.field_type == "float64" else each.schema for each in schema.fields}
    return [Schema(FieldType.STRUCT, tuple(Field(renamed.get(name, name), part) for name, part in parts.items()))]


def _mixed(schema: Schema, path: str) -> Iterator[str]:
    if schema == MIXED:
        yield path[1:]
    if schema.value_schema:
        yield from _mixed(schema.value_schema, f"{path}[i]")
    for field in schema.fields:
        yield from _mixed(field.schema, f"{path}.{field.name}")


def _batch(rows: list[dict[str, Any]], fields: tuple[Field, ...]) -> Any:
    columns = {}
    for field in fields:
        values = [row.get(field.name) for row in rows]
        columns[field.name] = to_array(values, field.schema, (field.name,), stored=field.schema == MIXED)
    return pa.record_batch(columns)


class _Spool:
    """A list in a temporary file without a name. Once it is filled, several threads can iterate over it."""

    def __init__(self) -> None:
        self._file = tempfile.SpooledTemporaryFile(_IN_MEMORY_BYTES)  # noqa: SIM115 - DuckDB decides how long it lives
        weakref.finalize(self, self._file.close)
        self._positions, self._lock = [0], threading.Lock()

    def add(self, item: Any) -> None:
        try:
            pickle.dump(item, self._file)
            self._file.flush()
        except OSError as cause:
            text = f"the rows of a file cannot be kept in {tempfile.gettempdir()}: {cause.strerror}"
            raise bad_argument(text, next_step="Make room there, or set TMPDIR") from None
        self._positions.append(self._file.tell())

    def __iter__(self) -> Iterator[Any]:
        for start, end in pairwise(self._positions):
            with self._lock:
                self._file.seek(start)
                content = self._file.read(end - start)
            yield pickle.loads(content)  # noqa: S301 - only this object has written to the file
