"""The `file` source and its settings."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import PurePosixPath
from typing import Annotated, Any, Literal

from msgspec import Meta

from openmessaging.connectors.builtin.files.follow.watch import Watch
from openmessaging.connectors.builtin.files.formats import Format
from openmessaging.connectors.builtin.files.location import locate
from openmessaging.connectors.builtin.files.readers import Readers
from openmessaging.connectors.builtin.files.reading import Batch, Reader
from openmessaging.connectors.builtin.files.settings import ColumnType, TableSettings
from openmessaging.connectors.interface import Context


def read_files(
    context: Context,
    *,
    path: Annotated[str, Meta(min_length=1)],
    exclude: str | list[str] | None = None,
    format: Format | None = None,
    encoding: str | None = None,
    storage_options: dict[str, Any] | None = None,
    follow: bool = False,
    interval: Annotated[float, Meta(gt=0)] = 1.0,
    settle: Annotated[float, Meta(ge=0)] = 5.0,
    wait_for_line_end: bool | None = None,
    on_change: Literal["fail", "reread"] = "fail",
    on_error: Literal["fail", "skip"] = "fail",
    columns: dict[str, ColumnType] | None = None,
    delimiter: Annotated[str, Meta(min_length=1, max_length=1)] | None = None,
    quote: Annotated[str, Meta(max_length=1)] = '"',
    header: Annotated[int, Meta(ge=0)] | None = None,
    footer: Annotated[int, Meta(ge=0)] | None = None,
    decimal: Literal[".", ","] | None = None,
    date_format: str | None = None,
    null_values: list[str] | None = None,
    trim: bool = True,
    all_text: bool = False,
    comment: Annotated[str, Meta(min_length=1)] | None = None,
    escape: Annotated[str, Meta(min_length=1, max_length=1)] | None = None,
    verbatim: bool | None = None,
    sheet: str | Annotated[int, Meta(ge=1)] | None = None,
    nanoseconds: Literal["fail", "cut"] = "fail",
    folder_columns: bool = True,
    fill_merged: bool | None = None,
) -> Iterator[Batch]:
    """Reads files on disk or in an object store, in the order of their names. Compression is detected.

    Args:
        path: A file, a directory or a glob, on disk or as an fsspec URL such as `s3://bucket/*.csv`. A directory is
            read with its subdirectories, except for names that start with `.` or `_`. Unfinished uploads and side
            files, such as `*.part` and `*.md5`, are ignored unless `path` has the same suffix.
        exclude: Globs of the files and folders to leave out, such as `*.txt` or `archive`.
        format: The format of the files. By default, it is inferred from each file's suffix.
        encoding: The encoding of text that is neither UTF-8 nor UTF-16, such as `cp1252`.
        storage_options: The settings of the URL's file system, such as `key`, `secret` and `endpoint_url`.
        follow: Whether to keep running, and read new files and appended records as they arrive.
        interval: With `follow`, the seconds between two listings of the files.
        settle: With `follow`, a file counts as complete after this many seconds without a change.
        wait_for_line_end: Whether a file's last line is read only once it has a line end. By default, this is on with
            `follow`. If you turn it off there, the line is read after `settle` seconds, which suits files that arrive
            whole.
        on_change: What to do if records of a file have changed since they were read. `fail` stops the task, and
            `reread` reads the file again from its start. Log rotation does not count as a change.
        on_error: What to do with a file that cannot be read. `fail` stops the task. `skip` logs a warning, and sets the
            file aside until it is fixed.
        columns: The columns that a CSV file or a sheet must have, with their types. The types of other columns are
            inferred once, and then apply to all files.
        delimiter: The character between CSV fields. By default, a comma, semicolon, tab or `|` is detected.
        quote: The character around quoted CSV fields. An empty string turns quoting off.
        header: The number of the line or row that has the column names. With 0 there is no header, and `columns` names
            the columns in order.
        footer: The number of rows to skip at the end of a CSV file or a sheet. Empty rows do not count.
        decimal: The decimal mark in CSV files.
        date_format: The `strptime` format of dates in CSV files. For numbers in columns that are declared as dates, use
            `excel`, `unix` or `unix_ms`.
        null_values: The strings that mean null in CSV files, in addition to the empty string. By default, `NA`, `N/A`,
            `NULL`, `NaN` and similar strings mean null, except in text columns.
        trim: Whether to remove the white space around CSV values. White space inside quotes is kept.
        all_text: Whether to read the columns that `columns` does not name as strings, instead of inferring their types.
        comment: The string that starts a comment line in CSV files, such as `#`.
        escape: The character that escapes a quote or a delimiter in CSV files, usually a backslash.
        verbatim: Whether every line of a CSV file below the first is data. Nothing is then trimmed or skipped, and `""`
            is an empty string. By default, only files that the `file` sink wrote are read in this way.
        sheet: The name of a workbook's sheet, or its number, counted from 1. It is required if several sheets have
            data.
        nanoseconds: What to do with a Parquet time that is finer than a microsecond. `cut` drops the last three digits.
        folder_columns: Whether to add a column for each folder with a name such as `country=DE`.
        fill_merged: Whether to repeat the value of merged cells in a sheet. By default, all cells but the first are
            null, and a warning is logged.
    """
    csv = TableSettings(
        columns or {},
        delimiter,
        quote,
        header,
        footer,
        decimal,
        date_format,
        null_values,
        trim,
        all_text,
        comment,
        escape,
        verbatim,
        sheet,
        nanoseconds,
        folder_columns,
        fill_merged,
    )
    location = locate(path, storage_options)
    readers = Readers(context, format, encoding, csv, location, follow)

    reader = Reader(context, location, readers, time.monotonic)
    patterns = [exclude] if isinstance(exclude, str) else exclude or []
    _validate(encoding=encoding, exclude=patterns)
    whole_lines = follow if wait_for_line_end is None else wait_for_line_end
    watch = Watch(reader, patterns, follow, settle, whole_lines, on_change, on_error)
    yield from watch.forever(interval) if follow else watch.once()


def _validate(*, encoding: str | None = None, exclude: str | list[str] | None = None, **_: Any) -> None:
    try:
        "".encode(encoding or "utf-8")
    except LookupError:
        raise ValueError(f"the encoding {encoding!r} is not known. Set one such as cp1252 or shift_jis") from None
    for pattern in [exclude] if isinstance(exclude, str) else exclude or []:
        if not PurePosixPath(pattern.removeprefix("**/")).parts:
            raise ValueError(f"{pattern!r} in `exclude` cannot match a file. Write a pattern such as *.txt")


read_files.parallel = True  # type: ignore[attr-defined]
read_files.validate = _validate  # type: ignore[attr-defined]
