"""What is known about the connections of common libraries, so that an app that uses them can still be forked.

No library is imported here. Some of this reads private attributes. If a library changes them, its connections count as
unknown, which makes children slower to start but shares nothing.
"""

from __future__ import annotations

import gc
import os
import socket
import sys
from collections.abc import Callable, Iterable, Mapping, Set
from contextlib import suppress
from typing import Any

from openmessaging.system.descriptors import Descriptor

Finders = Mapping[str, Callable[[Any], Iterable[Any]]]
"""For the full name of a class, the function that returns the sockets or files of an instance."""


def _of_redis_pool(pool: Any) -> list[Any]:
    if hasattr(pool, "pool"):  # BlockingConnectionPool
        return [each._sock for each in pool.pool.queue if each is not None]
    return [each._sock for each in pool._available_connections]


def _of_django(wrapper: Any) -> list[Any]:
    found = [getattr(wrapper.connection, "_sock", wrapper.connection)]  # PyMySQL has no `fileno`.
    for pool in getattr(wrapper, "_connection_pools", {}).values():
        found += pool._pool
    return found


def _of_running_loop(loop: Any) -> list[Any]:
    if not loop.is_running():
        return []

    watched = [key.fd for key in list(loop._selector.get_map().values())]
    transports = list(loop._transports.values())
    return watched + [each.get_extra_info("socket") for each in transports]


def _of_log_handler(handler: Any) -> list[Any]:
    sockets = [each for each in vars(handler).values() if isinstance(each, socket.socket)]
    return [*sockets, getattr(handler, "stream", None)]


def _of_subprocess(process: Any) -> list[Any]:
    pipes = [process.stdin, process.stdout]
    answers_requests = process.returncode is None and all(pipe and not pipe.closed for pipe in pipes)
    return pipes if answers_requests else []


NOT_NEEDED: Finders = {
    # These pools replace an idle connection that they find closed.
    "urllib3.connectionpool.HTTPConnectionPool": lambda pool: [each.sock for each in pool.pool.queue if each],
    "httpcore.HTTP11Connection": lambda connection: [connection._network_stream.get_extra_info("socket")],
    # This pool notices the fork.
    "redis.connection.ConnectionPool": _of_redis_pool,
    # These are reset in the child.
    "django.db.backends.base.base.BaseDatabaseWrapper": _of_django,
    "multiprocessing.managers.BaseProxy": lambda proxy: [proxy._tls.connection],
    # The worker's event loops, which have our own connections, do not run in the child.
    "asyncio.BaseEventLoop": _of_running_loop,
}
"""Connections that a fork does not miss."""

WRITE_ONLY: Finders = {
    "logging.Handler": _of_log_handler,
    "statsd.client.stream.StreamClientBase": lambda client: [client._sock],
}
"""Connections that carry no answers, and can be shared."""

SUBPROCESSES: Finders = {"subprocess.Popen": _of_subprocess}
"""Pipes that carry requests and answers."""


_PLAIN_CLIENTS = {
    "_io._IOBase",
    "_socket.socket",
    "ftplib.FTP",
    "imaplib.IMAP4",
    "pika.adapters.blocking_connection.BlockingChannel",
    "pika.adapters.blocking_connection.BlockingConnection",
    "psycopg_pool.pool.ConnectionPool",  # It would connect again in its threads, which a fork lacks.
    "smtplib.SMTP",
    "subprocess.Popen",
}
"""Classes that never replace a connection by themselves."""

_DATABASE_DRIVERS = {"MySQLdb", "mysql", "oracledb", "pg8000", "psycopg", "psycopg2", "pymssql", "pymysql"}
"""Packages whose DB-API connections do not either. Others, such as DBUtils and clients for HTTP, connect again."""


def stays_closed(kind: type, names: Set[str]) -> bool:
    """Return whether the instances of a class are known not to connect again after they have lost their connection.

    `names` are the names in the code that uses the instance.
    """
    classes = {f"{base.__module__}.{base.__qualname__}" for base in kind.__mro__}
    if "http.client.HTTPConnection" in classes:
        return "close" not in names  # After that call, the next request connects again.

    if not classes.isdisjoint(_PLAIN_CLIENTS):
        return True

    is_of_driver = any(name.partition(".")[0] in _DATABASE_DRIVERS for name in classes)
    is_connection = hasattr(kind, "cursor") and hasattr(kind, "commit")
    is_cursor = hasattr(kind, "execute") and hasattr(kind, "fetchone")
    return is_of_driver and (is_connection or is_cursor)


def instances(class_name: str) -> list[Any]:
    """The instances of a class and its subclasses; none if its module is not imported."""
    module, _, name = class_name.rpartition(".")
    base = getattr(sys.modules.get(module), name, None)
    if not isinstance(base, type):
        return []

    classes = [base]
    for each in classes:
        classes.extend(type.__subclasses__(each))

    # An instance refers to its class. `gc.get_objects` would break the tuples that other threads are building.
    return [each for each in gc.get_referrers(*classes) if type(each) in classes]


def descriptors_of(finders: Finders) -> set[Descriptor]:
    """The open descriptors of what the finders return."""
    files: list[Any] = []
    for class_name, find in finders.items():
        for instance in instances(class_name):
            with suppress(Exception):
                files += find(instance)

    found = set()
    for file in files:
        with suppress(Exception):  # It is closed, or None.
            number = file if isinstance(file, int) else file.fileno()
            found.add(Descriptor.of(number))
    return found


def harmless_sqlite_inodes() -> list[tuple[int, int]]:
    """The file of each open SQLite connection that a fork never uses: Django's, and a store's own index of jobs."""
    of_django = instances("django.db.backends.sqlite3.base.DatabaseWrapper")
    paths = [wrapper.settings_dict["NAME"] for wrapper in of_django if wrapper.connection is not None]
    paths += [index.path for index in instances("openmessaging.broker.jobs.database.Database")]

    inodes = []
    for path in paths:
        with suppress(OSError):  # It is in memory.
            status = os.stat(path)
            inodes.append((status.st_dev, status.st_ino))
    return inodes


def psycopg_pool_names() -> list[str]:
    """The open pools of psycopg, except Django's. They connect in threads, so they may have no socket yet."""
    of_django: list[object] = []
    for wrapper in instances("django.db.backends.postgresql.base.DatabaseWrapper"):
        of_django += getattr(wrapper, "_connection_pools", {}).values()

    pools = instances("psycopg_pool.ConnectionPool")
    return [pool.name for pool in pools if not getattr(pool, "closed", True) and pool not in of_django]


def close_idle_connections() -> None:
    """Empty SQLAlchemy's pools, which connect again when they are used. This works with every database driver."""
    for engine in _pooling_engines():
        if engine.pool.checkedin() and not engine.dialect.is_async:
            engine.dispose()


def reset_for_fork() -> Callable[[], None]:
    """Return the function with which a fork makes libraries forget their connections, without closing them."""
    engines = _pooling_engines()
    proxies = instances("multiprocessing.managers.BaseProxy")
    old_pools = []

    def reset() -> None:
        for engine in engines:
            old_pools.append(engine.pool)  # Freeing it would close its connections.
            engine.pool = engine.pool.recreate()

        for proxy in proxies:
            with suppress(AttributeError):
                del proxy._tls.connection

    return reset


def _pooling_engines() -> list[Any]:
    """SQLAlchemy's engines, except those whose database would be lost with their connections."""
    pools = instances("sqlalchemy.pool.QueuePool")
    engines = instances("sqlalchemy.engine.Engine")
    return [each for each in engines if vars(each).get("pool") in pools and not _is_in_memory(each.url)]


def _is_in_memory(url: Any) -> bool:
    if not url.database:
        return url.get_backend_name() in ("sqlite", "duckdb")
    return ":memory:" in url.database or url.query.get("mode") == "memory" or url.query.get("vfs") == "memdb"
