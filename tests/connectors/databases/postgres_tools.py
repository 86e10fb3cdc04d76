"""What the tests of `postgres_cdc` share."""

import pytest

from tests.connectors.databases.capturing import OWN_SLOT, Capture, postgres_cdc
from tests.connectors.databases.servers import execute
from tests.waiting import until


@pytest.fixture
def db(postgres, postgres_server):
    """A database that is dropped afterwards with its slots, of which the server has few."""
    yield postgres
    until(lambda: execute(postgres, f"SELECT 1 {OWN_SLOT} AND active"), lambda active: not active)
    execute(postgres, f"SELECT pg_drop_replication_slot(slot_name) {OWN_SLOT}")
    execute(postgres_server.url, f"DROP DATABASE {postgres.rpartition('/')[2]} WITH (FORCE)")


def version(url):
    return int(execute(url, "SHOW server_version_num")[0][0]) // 10000


def needs(url, major, feature):
    if version(url) < major:
        pytest.skip(f"{feature} came with PostgreSQL {major}")


def capturing(url, *statements, tables=("t",), **settings):
    """A task that has its snapshot of what the statements create, and looks at the tables without a pause."""
    execute(url, *statements)
    task = Capture(url, tables, **settings)
    task.confirm_every(0)
    task.snapshot()
    return task


def catch_up(task):
    """The records of a running task up to now, after which it has also compared the tables as they are now."""
    records, url = [], task.settings["url"]
    for _ in range(3):  # for the look that waits, for the next, and for its comparison
        # Unlike an empty transaction, it is flushed at once.
        [(end,)] = execute(url, "CREATE TABLE passing (); DROP TABLE passing", "SELECT pg_current_wal_flush_lsn()")
        records += task.until(lambda _, end=end: lsn(task.context.offsets["stream"]["lsn"]) >= lsn(end))
    return records


def lsn(text):
    return postgres_cdc.wal.parse_lsn(text)


def recopy(task, *names):
    """Change the offsets as `oms connect recopy` does; without names, for all tables."""
    kept = task.context.offsets if names else {}
    names = names or [f"public.{name}" for name in task.settings["tables"]]
    task.context.offsets = {**kept, **{f"snapshot:{name}": {"recopy": True} for name in names}}


def left_behind(url):
    return execute(url, f"SELECT slot_name {OWN_SLOT} UNION SELECT pubname FROM pg_publication")
