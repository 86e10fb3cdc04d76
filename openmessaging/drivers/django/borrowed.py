"""Lets the driver work in the transaction of a `TestCase`, which no other connection can see."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

import asyncpg

from openmessaging.drivers.postgresql.database import Database

_JSON_TYPES = (114, 3802)
"""The OIDs of json and jsonb, which asyncpg returns as text."""


class BorrowedDatabase(Database, frozen=True, kw_only=True):
    """This database runs all statements on one of Django's connections, instead of opening its own."""

    connection: Any

    async def connect(self) -> Any:
        """Return that connection, as the pool can use it."""
        return BorrowedConnection(self.connection)


class Row(tuple[Any, ...]):
    """A row whose values can also be read by name, like those of asyncpg."""

    names: Sequence[str]

    def __getitem__(self, key: Any) -> Any:
        return super().__getitem__(self.names.index(key) if isinstance(key, str) else key)


class BorrowedConnection:
    """This wraps a Django connection so that the driver's pool can use it like an asyncpg connection.

    Statements block the event loop. That keeps their savepoints from overlapping.
    """

    def __init__(self, connection: Any) -> None:
        self._library = connection.Database
        self._connection = connection.connection

    async def fetch(self, sql: str, *arguments: object) -> list[Row]:
        """Run a statement, and return its rows. A failure raises asyncpg's error, and leaves the transaction usable."""
        sql = re.sub(r"\$(\d+)", r"%(\1)s", sql.replace("%", "%%"))
        parameters = {str(number): value for number, value in enumerate(arguments, 1)}

        try:
            with self._cursor() as cursor:
                return self._fetch_in_savepoint(cursor, sql, parameters)
        except self._library.Error as cause:
            raise _as_asyncpg_error(cause) from cause

    def is_closed(self) -> bool:
        """Return whether Django has closed the connection."""
        return bool(self._connection.closed)

    def terminate(self) -> None:
        """Leave the connection open, since it is Django's."""

    def _fetch_in_savepoint(self, cursor: Any, sql: str, parameters: dict[str, object]) -> list[Row]:
        cursor.execute("SAVEPOINT openmessaging")
        try:
            cursor.execute(sql, parameters)
            return _rows_of(cursor)
        except self._library.Error:
            cursor.execute("ROLLBACK TO openmessaging")
            raise
        finally:
            cursor.execute("RELEASE openmessaging")

    def _cursor(self) -> Any:
        """Return a cursor that writes parameters as literals, so that the server infers their types."""
        if self._library.__name__ == "psycopg2":
            extensions = self._library.extensions
            cursor = self._connection.cursor()
            extensions.register_type(extensions.new_type(_JSON_TYPES, "JSON_TEXT", lambda text, _: text), cursor)
            return cursor

        cursor = self._library.ClientCursor(self._connection)
        for oid in _JSON_TYPES:
            cursor.adapters.register_loader(oid, self._library.types.string.TextLoader)
        return cursor


def _rows_of(cursor: Any) -> list[Row]:
    if cursor.description is None:
        return []

    names = [column.name for column in cursor.description]
    rows = []
    for values in cursor.fetchall():
        row = Row(bytes(value) if isinstance(value, memoryview) else value for value in values)
        row.names = names
        rows.append(row)
    return rows


def _as_asyncpg_error(failure: Any) -> Exception:
    details = failure.diag
    fields = {
        "C": details.sqlstate,
        "M": details.message_primary or str(failure),
        "H": details.message_hint,
        "c": details.column_name,
        "n": details.constraint_name,
    }
    translated: Exception = asyncpg.PostgresError.new(fields)
    return translated
