"""Keeps the jobs of Django's tests away from the real database, and from other tests.

Django has no public way to tell that tests run, or that a test or a transaction has ended. Its internals are used in
this file only.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import Any
from weakref import WeakSet

from django.db import connections
from django.db.backends.signals import connection_created

from openmessaging.drivers.postgresql.migrations import check_schema
from openmessaging.model.errors import Code, error

_TABLES = """
    SELECT format('%%I.%%I', schemaname, tablename) FROM pg_tables
    WHERE schemaname = ANY (%s) AND tablename NOT IN ('installation', 'namespaces')
"""

_watched: WeakSet[Any] = WeakSet()
"""The connections of all threads, while tests run."""
_schemas: defaultdict[str, set[str]] = defaultdict(set)
"""The schemas that are in use, by alias."""


def are_tests_running() -> bool:
    """Return whether a test runner, such as Django's or pytest-django, has called `setup_test_environment`."""
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(state, "saved_data")


def watch_connections() -> None:
    """Keep track of the connections of tests: those that this thread has, and all later ones."""
    connection_created.connect(_watch)
    if are_tests_running():
        for connection in connections.all(initialized_only=True):
            _watch(connection)


def flush_with_tests(alias: str, schema: str) -> None:
    """Have a schema emptied together with Django's tables, as after each test of a `TransactionTestCase`."""
    _schemas[alias].add(check_schema(schema))
    watch_connections()


def connection_of_test_case(alias: str) -> Any:
    """Return the connection whose transaction a running `TestCase` will roll back, or None."""
    for connection in list(_watched):
        if connection.alias == alias and _is_in_test_case(connection):
            return connection
    return None


def watch_transaction(connection: Any) -> Callable[[], bool] | None:
    """Return a function that tells whether the writes so far still await the commit of an `atomic` block.

    Returns None if the driver can see them already: outside such a block, and in a `TestCase`.
    """
    if not connection.in_atomic_block or _is_in_test_case(connection):
        return None

    def marker() -> None:
        """Do nothing. Django keeps a callback exactly until the commit, or the rollback of its block."""

    connection.on_commit(marker)
    return lambda: any(callback is marker for _, callback, _ in connection.run_on_commit)


def refuse_real_database(alias: str) -> None:
    """Raise `Code.CANNOT_BUILD_AN_ACCESS_POINT` if tests run, but no test database has been set up for an alias."""
    if not are_tests_running() or connection_of_test_case(alias) is not None:
        return

    settings = connections.settings[alias]
    primary = connections.settings[settings["TEST"]["MIRROR"] or alias]
    if not str(settings["NAME"]).startswith(primary["TEST"]["NAME"] or "test_"):
        reason = f"django://{alias}: a test would reach {settings['NAME']}, which is not a test database"
        step = "Use a TestCase with this alias in its `databases`, the mark django_db, or SyncTestApp"
        raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, reason, next_step=step)


def _is_in_test_case(connection: Any) -> bool:
    return any(block._from_testcase for block in connection.atomic_blocks)


def _watch(connection: Any, **_: Any) -> None:
    if not are_tests_running() or connection.vendor != "postgresql" or connection in _watched:
        return

    _watched.add(connection)
    # A flush sends post_migrate too, but not with `available_apps` or `serialized_rollback`.
    connection.ops.execute_sql_flush = partial(_flush, connection, connection.ops.execute_sql_flush)


def _flush(connection: Any, execute_flush: Callable[[list[str]], None], statements: list[str]) -> None:
    tables = []
    if are_tests_running() and (schemas := _schemas[connection.alias]):
        with connection.cursor() as cursor:
            cursor.execute(_TABLES, [list(schemas)])
            tables = cursor.fetchall()

    # Small tables are emptied faster by DELETE than by TRUNCATE.
    execute_flush([*statements, *(f"DELETE FROM {table}" for (table,) in tables)])  # noqa: S608 - quoted names
