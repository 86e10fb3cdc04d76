"""The reader of each format, with the settings that say how files are parsed."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import IO, Any

from openmessaging.connectors.builtin.files.delimited import read_csv
from openmessaging.connectors.builtin.files.formats import Entry, Format, decompressed, format_of, require
from openmessaging.connectors.builtin.files.layout import TableSettings
from openmessaging.connectors.builtin.files.location import File, Local, Remote
from openmessaging.connectors.builtin.files.text import Text, read_json, read_lines
from openmessaging.connectors.interface import Context


@dataclass
class Readers:
    """Turns the files of one source into records."""

    context: Context
    format: Format | None
    encoding: str | None
    csv: TableSettings
    location: Local | Remote
    listing: list[tuple[File, Format]] = field(default_factory=list)
    """The files of all tasks, in their order. The source keeps it up to date."""

    def format_of(self, name: str) -> Format:
        """The format of a file. Raises ConnectException if neither the settings nor its name tell it."""
        return self.format or ("csv" if self.csv.columns else format_of(name))

    def entries(
        self, kind: Format, stream: IO[bytes], text: Text, stored: Mapping[str, Any] | None = None
    ) -> Iterator[Entry | None]:
        """The records of a file, and None now and then while there is none yet. `text` is the stream as text."""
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
                lambda: Text(decompressed(stream).read, text.name, self.encoding, growing=text.growing), self.csv
            )
        if kind == "json":
            return read_json(text)
        return read_lines(text, as_json=kind == "jsonl", raw=self.context.raw_json)
