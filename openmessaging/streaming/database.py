"""The DuckDB database that a query or a window job runs in."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import duckdb


@contextmanager
def open_database(**settings: Any) -> Iterator[Any]:
    """A database in memory with times in UTC, which spills to a temporary directory."""
    with tempfile.TemporaryDirectory(prefix="oms-sql-") as folder:
        settings |= {
            "temp_directory": folder,
            "python_enable_replacements": False,  # or our own variables would be tables
        }
        with duckdb.connect(config=settings) as database:
            database.execute("set TimeZone = 'UTC'; set enable_progress_bar = false")
            yield database


def quoted(name: str) -> str:
    """A name as an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'
