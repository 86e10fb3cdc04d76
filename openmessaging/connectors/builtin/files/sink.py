"""The `file` sink."""

from __future__ import annotations

import functools
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import accumulate, chain, groupby
from typing import Annotated, Any, Literal
from urllib.parse import quote

from msgspec import Meta

from openmessaging.connectors.builtin.files.csv.delimited import CsvWriter
from openmessaging.connectors.builtin.files.formats import (
    OTHER_SPREADSHEETS,
    Compression,
    compress,
    named_format,
    require,
    suffix_of,
)
from openmessaging.connectors.builtin.files.location import Local, Remote, accessing, locate
from openmessaging.connectors.builtin.files.text import encode_lines
from openmessaging.connectors.builtin.keys import is_tombstone
from openmessaging.connectors.interface import ConnectException, Context
from openmessaging.model.formats.stored import SINK_PROGRESS
from openmessaging.records.record import Record, Schema
from openmessaging.records.typed_json import as_text
from openmessaging.system.logs import get_logger

_log = get_logger(__name__)

_REWRITE_BYTES = 256 << 20
"""The most Parquet that is rewritten when the columns change."""
_IN_THE_QUEUE = (
    "A new transform does not apply to records that are already in the queue. So for a copy of files, delete the "
    "sink's directory too, and the next run starts over"
)


@dataclass
class Dataset:
    """The files of one queue."""

    location: Local | Remote
    directory: str
    prefix: str
    suffix: str
    earlier: set[str] = field(default_factory=set)
    """The names that were there at the start."""
    columns: Any = None
    """The Arrow schema of Parquet files, or the header of CSV files."""

    @property
    def marker(self) -> str:
        """The file that says whose files these are. It lies where a reader of `directory/*` does not look."""
        return f"{self.directory}/.owners/{self.prefix}{self.suffix}.id"

    def is_claimed(self) -> bool:
        """Whether a sink has written here, even if its files were taken away."""
        owners, _, name = self.marker.rpartition("/")
        with accessing(self.directory):
            return name in self.location.names(owners)

    def names(self) -> list[str]:
        """The names of the files, sorted."""
        with accessing(self.directory):
            names = self.location.names(self.directory)
        return [name for name in names if name.startswith(self.prefix) and name.endswith(self.suffix)]


class FileSink:
    """Writes each batch as a file named `queue+partition+offset`, so that a repeat after a crash replaces it.

    Args:
        path: The directory for the files, on disk or as an fsspec URL such as `s3://bucket/events`. `{queue}` stands
            for the queue's name.
        format: The format of the files.
        compression: How the files are compressed. By default, Parquet files use Snappy and other files are not
            compressed.
        storage_options: The settings of the URL's file system, such as `key`, `secret` and `endpoint_url`.
        delimiter: The character between CSV fields. Excel expects `;` where the decimal mark is a comma.
        decimal: The decimal mark in CSV files.
        bom: Whether CSV files start with a byte order mark. Excel needs one to recognise UTF-8.
        escape_formulas: Whether to put `'` before a CSV value that a spreadsheet would run as a formula, such as
            `=1+1`.
    """

    batch = {"count": 50_000, "bytes": 4 << 20, "seconds": 5}  # noqa: RUF012

    def __init__(
        self,
        *,
        path: Annotated[str, Meta(min_length=1)],
        format: Literal["jsonl", "json", "text", "csv", "parquet", "avro"] = "jsonl",
        compression: Compression | None = None,
        storage_options: dict[str, Any] | None = None,
        delimiter: Literal[",", ";", "\t", "|"] = ",",
        decimal: Literal[".", ","] = ".",
        bom: bool = False,
        escape_formulas: bool = True,
    ) -> None:
        if "." in path and path.lower().rpartition(".")[2] in ("xlsx", "xlsm", *OTHER_SPREADSHEETS):
            raise ValueError(
                "`path` names a directory, and the sink cannot write workbooks. "
                "For files that Excel opens, name a directory and set `format: csv` and `bom: true`"
            )
        if format != "csv" and (delimiter, decimal, bom) != (",", ".", False):
            raise ValueError("`delimiter`, `decimal` and `bom` are for CSV. Set `format: csv`")
        if delimiter == decimal:
            raise ValueError('the decimal comma needs another delimiter. Set `delimiter: ";"`')
        self._csv = CsvWriter(delimiter, decimal, bom, escape_formulas)
        if compression in {"parquet": ("bz2", "xz"), "avro": ("zstd", "lz4")}.get(format, ()):
            raise ValueError(f"{format} cannot be written with {compression}. Set `compression: gzip`")
        if (suffix := path.rpartition(".")[2]) != path and suffix in {"csv", "parquet", "avro"} - {format}:
            raise ValueError(f"`path` names a directory, which would get {format} files. Set `format: {suffix}`")
        self._path, self._format, self._compression, self._options = path, format, compression, storage_options
        self._suffix = suffix_of(format, compression)

    def start(self, context: Context) -> None:
        """Check that the libraries are there and the directory can be listed."""
        self._context = context
        self._datasets: dict[str, Dataset] = {}
        if library := {"parquet": "pyarrow", "avro": "fastavro"}.get(self._format):
            require(library, "connect")
        self._location = locate(self._path, self._options)
        with accessing(self._path):
            is_new = not self._location.names(self._location.path)
        # For Parquet and Avro, a directory with the suffix is the custom.
        if is_new and not context.task and named_format(self._path) not in (None, "parquet", "avro"):
            _log.warning(
                "%s is a directory, not one file: it gets a file *%s for each batch. Set `format` to choose the file "
                "type",
                *(self._location.path, self._suffix),
            )

    def put(self, records: list[Record]) -> None:
        """Write a file for each partition in the batch."""
        parts: dict[tuple[str | None, str], list[Record]] = {}
        for record in records:
            parts.setdefault((record.queue, record.partition), []).append(record)
        for (queue, _), part in parts.items():
            dataset = self._dataset(queue or self._context.pipeline)
            try:
                content = self._encode(part, dataset)
            except ValueError as error:
                if "transform" not in str(error):
                    raise
                raise ValueError(f"{error}. {_IN_THE_QUEUE}") from None
            name = self._name(dataset, part[0])
            with accessing(dataset.directory):
                if part[0].offset == 0:  # perhaps of a queue that was deleted and created again
                    marker = f"{dataset.directory}/.owners/{name}.id"
                    self._claim(dataset, marker, str(part[0].born), {name}.intersection(dataset.names()))
                if isinstance(part[0].offset, int):
                    self._check_repeats(dataset, part)
                if dataset.earlier:  # after a reset of the offsets, batches may end elsewhere than they did
                    for other in dataset.earlier.intersection(self._name(dataset, record) for record in part) - {name}:
                        self._location.remove(f"{dataset.directory}/{other}")
                self._location.write(f"{dataset.directory}/{name}", content, self._context.task)

    def output(self, queue: str) -> Dataset:
        """Where the records of a queue go. The sink need not be started."""
        location = locate(self._path, self._options)
        directory = location.path.replace("{queue}", _escaped(queue))
        return Dataset(location, directory, f"{_escaped(queue)}+", self._suffix)

    def _name(self, dataset: Dataset, record: Record) -> str:
        offset = f"{record.offset:012}" if isinstance(record.offset, int) else _escaped(str(record.offset))
        return f"{dataset.prefix}{_escaped(record.partition)}+{offset}{self._suffix}"

    def _dataset(self, queue: str) -> Dataset:
        if queue not in self._datasets:
            dataset = self.output(queue)
            with accessing(dataset.directory):
                dataset.earlier = set(dataset.names())
                owner = f"{self._context.store_id} {self._context.pipeline} {self._context.sink}"
                self._claim(dataset, dataset.marker, owner, dataset.earlier)
            self._datasets[queue] = dataset
        return self._datasets[queue]

    def _claim(self, dataset: Dataset, marker: str, owner: str, existing: set[str]) -> None:
        """Note whose files these are, or refuse those of another, which have the same names for other records."""
        if not existing:
            self._location.write(marker, owner.encode(), self._context.task)
            return
        if self._read_marker(marker) == owner.encode():
            return
        raise ConnectException(
            f"{dataset.directory} has files from another store, sink or queue of the same name, such as "
            f"{min(existing)}, which would be overwritten. Move them away, or set another `path`"
        )

    def _check_repeats(self, dataset: Dataset, records: list[Record]) -> None:
        """Note how far a partition is written, and refuse to replace a file with records that were sent after it."""
        marker = f"{dataset.directory}/.owners/{dataset.prefix}{_escaped(records[0].partition)}{self._suffix}.end"
        last, newest = -1, 0
        with suppress(ValueError):
            last, newest = map(int, self._read_marker(marker).split())
        others = {self._name(dataset, each) for each in records if each.offset <= last and each.born > newest}
        if others and (taken := others.intersection(dataset.names())):
            raise ConnectException(
                f"{dataset.directory}/{min(taken)} would be overwritten with other records, as after a restore of the "
                "store. Move it and the later files away, or set another `path`"
            )
        if records[-1].offset > last:
            newest = max(newest, *(each.born for each in records))
            self._location.write(marker, b"%d %d" % (records[-1].offset, newest), self._context.task)

    def _read_marker(self, marker: str) -> bytes:
        """Return the contents of a file in `.owners`, or no bytes if it is missing."""
        try:
            with self._location.open(marker) as file:
                contents: bytes = file.read()
        except FileNotFoundError:
            return b""

        SINK_PROGRESS.check_json(contents, marker)
        return contents

    def _encode(self, records: list[Record], dataset: Dataset) -> bytes:
        if self._format == "parquet":
            return self._parquet(records, dataset)
        if self._format == "avro":
            from openmessaging.connectors.builtin.files.avro import encode_avro

            return encode_avro(list(_runs(records)), self._compression)
        if self._format == "csv":
            rows = list(map(_row, records))
            dataset.columns = list(dict.fromkeys(chain(dataset.columns or (), *rows)))
            return compress(self._csv.encode(rows, dataset.columns), self._compression)
        values = [_row(record) if record.operation else record.data for record in records]
        content = encode_lines(values, as_json=self._format != "text")
        if self._format == "json":
            content = b"[" + content[:-1].replace(b"\n", b",\n") + b"]\n"
        return compress(content, self._compression)

    def _parquet(self, records: list[Record], dataset: Dataset) -> bytes:
        from openmessaging.connectors.builtin.files.parquet import writer

        if dataset.columns is None:
            with accessing(dataset.directory):
                if names := dataset.names():
                    with self._location.open(f"{dataset.directory}/{names[0]}") as file:
                        dataset.columns = writer.schema_of(file)
        table = writer.to_table(_runs(records), dataset.columns)
        content = writer.encode_parquet(table, self._compression)
        if dataset.columns is not None and table.schema != dataset.columns:
            with accessing(dataset.directory, "Set another `path` for the records with the new columns"):
                self._widen(dataset, table.schema)
        dataset.columns = table.schema
        return content

    def _widen(self, dataset: Dataset, schema: Any) -> None:
        """Give earlier files the new columns, because readers take a directory's columns from its first file."""
        from openmessaging.connectors.builtin.files.parquet import writer

        paths = [f"{dataset.directory}/{name}" for name in dataset.names()]
        sizes = accumulate(map(self._location.size, paths))
        # Another task may be replacing one of the files.
        if self._context.tasks > 1 or any(total > _REWRITE_BYTES for total in sizes):
            _log.warning(
                "%s: earlier files differ in the columns %s. Read them with merged schemas (DuckDB: union_by_name)",
                dataset.directory,
                ", ".join(column.name for column in schema if column not in dataset.columns),
            )
            return
        for path in paths[:-1]:  # a value that does not fit must not leave files of two types
            with self._location.open(path) as file:
                writer.widened(file, schema)
        for path in reversed(paths):  # the first one last, so that a restart finds the work unfinished
            with self._location.open(path) as file:
                content = writer.encode_parquet(writer.widened(file, schema), self._compression)
            self._location.write(path, content, self._context.task)


@functools.lru_cache(256)
def _escaped(part: str) -> str:
    """A part of a file's name. Readers skip names that start with a dot or an underscore."""
    part = quote(part, safe="")
    return f"%{ord(part[0]):X}{part[1:]}" if part.startswith((".", "_")) else part


def _row(record: Record) -> dict[str, Any]:
    if is_tombstone(record) and not record.operation:  # the key's own fields might not fit their columns
        return {"_key": as_text(record.key), "_operation": "delete"}

    row = record.data if isinstance(record.data, dict) else {} if record.data is None else {"value": record.data}
    return {**row, "_operation": record.operation} if record.operation else row


def _runs(records: list[Record]) -> Iterator[tuple[Schema | None, list[dict[str, Any]]]]:
    for schema, run in groupby(records, lambda record: record.schema):
        yield schema, list(map(_row, run))
