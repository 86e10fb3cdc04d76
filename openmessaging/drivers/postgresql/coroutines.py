"""SQL coroutines: work on an application's database connection, written once for blocking code and for asyncio.

A SQL coroutine is a generator. It yields requests, and is sent each one's answer or thrown its error.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from typing import Any, NamedTuple

from openmessaging.model.errors import OMSRuntimeException, bad_argument

type SqlCoroutine[T] = Generator[Any, Any, T]


class Address(NamedTuple):
    """Where a connection leads, as its client has named it. A pooler may translate all of it."""

    host: str
    port: int
    database: str
    alias: str | None = None
    """Its key in Django's DATABASES."""


class Statement(NamedTuple):
    """A request to run SQL on the application's connection. The answer is its one value, or None without a row."""

    sql: str
    parameter: str | None = None
    """The text for `$1`, which stands in the SQL once."""
    is_occasional: bool = False
    """Whether it depends on a cache. Django does not log such a statement, so that tests can count queries."""
    has_value: bool = True


class Locate:
    """A request for the `Address` of the application's connection."""


class InTransaction:
    """A request to tell whether the next statement is part of a transaction, or commits at once."""


class InBackground(NamedTuple):
    """A request to await a call in the library's background event loop."""

    call: Callable[[], Coroutine[Any, Any, Any]]


def other_database(vendor: str = "") -> OMSRuntimeException:
    """Return the error for a connection that does not lead to the queues."""
    place = "a database other than the one that has the queues"
    if vendor:
        place = f"{vendor}, {place}"

    step = "Use a connection to the queues' database, or the outbox"
    return bad_argument(f"connection: it leads to {place}", next_step=step, field="connection")


def state_of(failure: Exception) -> str | None:
    """Return the SQLSTATE of any database library's error."""
    for each in (failure, failure.__cause__):  # SQLAlchemy and Django wrap it.
        if state := getattr(each, "sqlstate", None) or getattr(each, "pgcode", None):
            return str(state)
    return None


def is_schema_missing(failure: Exception) -> bool:
    """Return whether a statement has failed for lack of its schema or function."""
    return state_of(failure) in ("3F000", "42883")
