"""Renews Django's database connections around each call, as Django does around each request.

Nothing here imports Django: it acts only in a process that has. A connection belongs to a thread, so it is renewed in
the thread that uses it.
"""

from __future__ import annotations

import logging
import math
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from openmessaging.system.user_threads import OneThread, stand_in

logger = logging.getLogger("openmessaging.app")

_POOL_CHECK_INTERVAL = 1.0
_pool_checks: dict[str, tuple[float, int]] = {}
"""When each alias's pool was last checked, and how many broken connections it had got back by then."""
_AT_ONCE = 0.0005
"""Seconds within which a call counts as following another at once."""


class _LastCall(threading.local):
    """What a thread knows of its last call."""

    ended_at = -math.inf


_last_call = _LastCall()


def is_in_use() -> bool:
    """Whether this process has imported Django's ORM."""
    return "django.db" in sys.modules


def with_fresh_connections[T](function: Callable[..., T], /, **named: Any) -> T:
    """Call a function between two renewals: the same as `fresh_connections`, but faster.

    If a call follows another at once, one renewal between them serves both.
    """
    if is_in_use():
        _check_pools()
        if time.monotonic() - _last_call.ended_at > _AT_ONCE:
            _renew()

    try:
        return function(**named)
    finally:
        if is_in_use():  # The function itself may have imported it.
            _renew()
            _last_call.ended_at = time.monotonic()


@contextmanager
def fresh_connections() -> Iterator[None]:
    """Renew this thread's connections before and after a block."""
    _check_pools()
    _renew()
    try:
        yield
    finally:
        _renew()


def thread_for_orm() -> OneThread:
    """Give `sync_to_async`, and so the async ORM, a thread of its own in the current context; the caller closes it.

    Django does the same for an ASGI request. Otherwise all calls share one thread, and one hung query stops them all.
    """
    # Not `async with ThreadSensitiveContext()`: its thread would block the exit, and leaving waits for a hung query.
    sync = sys.modules["asgiref.sync"]
    scope, thread = sync.ThreadSensitiveContext(), OneThread(fresh_connections)
    sync.SyncToAsync.context_to_thread_executor[scope] = thread
    sync.SyncToAsync.thread_sensitive_context.set(scope)
    return thread


def leave_connections() -> list[object]:
    """In a fork, forget the parent's connections and pools. Keep the result: to close them would end the parent's."""
    left: list[object] = []
    for connection in _connections():
        left.append(connection)
        if not (connection.vendor == "sqlite" and connection.is_in_memory_db()):
            del sys.modules["django.db"].connections[connection.alias]
    for engine in ("postgresql", "oracle"):
        pools = _pools_of(engine)
        left.append(dict(pools))
        pools.clear()
    return left


def close_connections() -> None:
    """Close this thread's connections before an exit, which the database would otherwise log as a failure."""
    for connection in _connections():
        with suppress(Exception):
            connection.close()


def _connections() -> Any:
    connections = getattr(sys.modules.get("django.db"), "connections", None)  # another thread may be importing it
    if connections is None or stand_in.get() is not None or not sys.modules["django.conf"].settings.configured:
        return ()
    return connections.all(initialized_only=True)


def _pools_of(engine: str) -> Any:
    try:
        return sys.modules[f"django.db.backends.{engine}.base"].DatabaseWrapper._connection_pools
    except KeyError, AttributeError:  # It is not in use, or too old for pools.
        return {}


def _check_pools() -> None:
    """Replace the broken connections in psycopg's pools, so that jobs do not fail after a database restart."""
    for alias, pool in list(_pools_of("postgresql").items()):
        now = time.monotonic()
        broken = pool.get_stats().get("returns_bad", 0)
        checked_at, broken_before = _pool_checks.get(alias, (0.0, 0))

        is_due = broken != broken_before or now - checked_at >= _POOL_CHECK_INTERVAL
        if is_due and not pool.closed:
            _pool_checks[alias] = now, broken
            pool.check()


def _renew() -> None:
    """Close this thread's connections that are broken or older than `CONN_MAX_AGE`. The next query reconnects."""
    for connection in _connections():
        try:
            connection.close_if_unusable_or_obsolete()
        except Exception as failure:  # it must not undo or hide the call's own outcome
            logger.warning("closing the connection to the database %r failed: %s", connection.alias, failure)
