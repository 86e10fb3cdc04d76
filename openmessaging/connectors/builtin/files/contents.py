"""What is inside the files of one source: the reader of each format, and what their records have in common."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import IO, Any

from openmessaging.connectors.builtin.files.delimited import read_csv
from openmessaging.connectors.builtin.files.formats import Entry, Format, decompressed, require
from openmessaging.connectors.builtin.files.layout import TableSettings
from openmessaging.connectors.builtin.files.location import File
from openmessaging.connectors.builtin.files.text import Text, read_json, read_lines
from openmessaging.connectors.interface import Checkpoint, Context

TYPES = "column types"
"""How the partitions start whose offsets are the types of columns, and not a place in a file."""


@dataclass
class Contents:
    """Turns the files of one task into records."""

    context: Context
    settings: TableSettings
    path: str
    """The source's file, directory or glob, spelled like the names of its files."""
    encoding: str | None
    listing: Callable[[], Iterable[tuple[File, Format]]]
    """The files of all tasks, in their order."""
    open: Callable[[str], IO[bytes]]
    follow: bool

    def entries(
        self, file: File, kind: Format, stream: IO[bytes], text: Text, stored: Mapping[str, Any]
    ) -> Iterator[Entry | Checkpoint | None]:
        """Yield a file's records, those before the offset `stored` too, and None now and then while there are none."""
        if kind == "parquet":
            require("pyarrow", "connect")
            from openmessaging.connectors.builtin.files.parquet import read_parquet

            return read_parquet(stream)
        if kind == "avro":
            require("fastavro", "connect")
            from openmessaging.connectors.builtin.files.avro import read_avro

            return read_avro(stream)
        if kind == "csv":
            return read_csv(
                lambda: Text(decompressed(stream).read, text.name, self.encoding, growing=text.growing), self.settings
            )
        if kind == "json":
            return read_json(text)
        return read_lines(text, as_json=kind == "jsonl", raw=self.context.raw_json)
