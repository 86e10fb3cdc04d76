"""The columns that the folders of a file name, as in `sales/country=DE/part-0.parquet`."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any
from urllib.parse import unquote

from openmessaging.records.inference import fields_of, with_fields
from openmessaging.records.record import Record, Schema

_NULL = "__HIVE_DEFAULT_PARTITION__"


def folder_values(root: str, name: str) -> dict[str, str | None]:
    """The columns in a file's folder names, such as `country=DE`, below `root` or from a glob's first wildcard on."""
    if "=" not in name or name == root:
        return {}
    parts, above = name.replace(os.sep, "/").split("/"), root.replace(os.sep, "/").rstrip("/").split("/")
    shared = next((index for index, part in enumerate(parts) if above[index : index + 1] != [part]), len(parts))
    pairs = (part.partition("=") for part in parts[shared:-1])
    return {unquote(key): None if value == _NULL else unquote(value) for key, sign, value in pairs if key and sign}


def with_columns[T](entries: Iterator[T], values: dict[str, Any], schemas: dict[str, Schema]) -> Iterator[T]:
    """Add columns to the rows among a reader's entries. A column of the file itself stays as it is."""
    last = wider = None
    for entry in entries:
        if isinstance(entry, tuple) and isinstance(record := entry[1], Record) and isinstance(record.data, dict):
            for name, value in values.items():
                record.data.setdefault(name, value)
            if record.schema is not None and record.schema.field_type == "struct":
                if record.schema is not last:
                    last, own = record.schema, fields_of(record.schema)
                    wider = with_fields(last, own | schemas | own)
                record.schema = wider
        yield entry
