"""The checks of `oms check`: rights, the server's settings, old transactions, and the queues of a program."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from openmessaging.drivers.checking import Check, Problems, declared_in, with_refusal
from openmessaging.drivers.postgresql.admin import SETTINGS, Admin, check_partitions
from openmessaging.drivers.postgresql.cleaner import END_IT, OLDEST_TRANSACTION
from openmessaging.drivers.postgresql.connection import Pool
from openmessaging.drivers.postgresql.migrations import COMMAND
from openmessaging.drivers.queues import checked_settings
from openmessaging.model.destination import full_name, split_name
from openmessaging.model.driver.checking import Problem, Use

OLD_TRANSACTION = 100_000
"""The number of later transactions from which an open one is reported."""
_MISSING_RIGHTS = """
    SELECT DISTINCT relname FROM pg_class, unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) privilege
    WHERE relnamespace = '{schema}'::regnamespace AND relkind IN ('r', 'v') AND NOT has_table_privilege(oid, privilege)
    UNION SELECT proname FROM pg_proc
    WHERE pronamespace = '{schema}'::regnamespace AND NOT has_function_privilege(oid, 'EXECUTE') ORDER BY 1
"""
_IF_OFF = {
    "fsync": "a power cut can damage the queues",
    "synchronous_commit": "a crash loses the last sends",
    "autovacuum": "the queues' tables can grow without end",
}


def of(pool: Pool, admin: Admin, uses: Sequence[Use], auto_create: bool) -> Iterator[Check]:
    """The checks for a program."""
    yield "the server", _server(pool)
    declared = declared_in(uses)
    for queue in dict.fromkeys(use.queue for use in uses):
        yield queue, with_refusal(_queue(admin, queue, declared.get(queue), auto_create))


async def _server(pool: Pool) -> Problems:
    if names := [name for (name,) in await pool.query(_MISSING_RIGHTS)]:
        step = f"Have the owner run what `{COMMAND} --schema {pool.schema} --grant ROLE` prints"
        yield Problem(f"the role lacks rights on {', '.join(names)}", step)
    sql = "SELECT name FROM unnest($1::text[]) name WHERE current_setting(name) = 'off'"
    for (name,) in await pool.query(sql, list(_IF_OFF)):
        yield Problem(f"{name} is off, so {_IF_OFF[name]}", f"Set {name} = on", fatal=False)
    for holder, _, age in await pool.query(OLDEST_TRANSACTION):
        if age >= OLD_TRANSACTION:
            yield Problem(
                f"{holder} keeps vacuum from freeing the dead rows of {age:,} transactions", END_IT, fatal=False
            )


async def _queue(admin: Admin, queue: str, declared: Use | None, auto_create: bool) -> Problems:
    if declared is not None:
        check_partitions(declared.partitions)
        checked_settings(declared.settings or {}, SETTINGS)
    elif not auto_create and full_name(queue) not in await admin.list_queues(split_name(queue)[0]):
        yield Problem(f"there is no queue {queue}", "Create or declare it, or leave out auto_create=false")
