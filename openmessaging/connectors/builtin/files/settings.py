"""The settings of the file source that concern rows and columns."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

ColumnType = Literal[
    "string", "int32", "int64", "float64", "decimal", "boolean", "date", "time", "datetime", "timestamp"
]


@dataclass(frozen=True)
class TableSettings:
    """The settings for reading files as rows. `read_files` describes each."""

    columns: dict[str, ColumnType]
    delimiter: str | None
    quote: str
    header: int | None
    footer: int | None
    decimal: str | None
    date_format: str | None
    null_values: list[str] | None
    trim: bool
    all_text: bool
    comment: str | None
    escape: str | None
    verbatim: bool | None
    sheet: str | int | None
    nanoseconds: Literal["fail", "cut"]
    folder_columns: bool
    fill_merged: bool | None
