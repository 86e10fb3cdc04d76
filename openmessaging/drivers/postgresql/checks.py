"""The checks of `oms check`: the schema, rights, the server's settings, old transactions, and a program's queues."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from openmessaging.drivers.checking import Check, Problems, declared_in, with_refusal
from openmessaging.drivers.postgresql import migrations
from openmessaging.drivers.postgresql.admin import SETTINGS, Admin, check_partitions
from openmessaging.drivers.postgresql.cleaner import END_IT, OLDEST_TRANSACTION
from openmessaging.drivers.postgresql.connection import Pool
from openmessaging.drivers.queues import checked_settings
from openmessaging.model.destination import full_name, split_name
from openmessaging.model.driver.checking import Advice, Problem, Use

OLD_TRANSACTION = 100_000
"""The number of later transactions from which an open one is reported."""
_MISSING_RIGHTS = """
    SELECT DISTINCT relname FROM pg_class, unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) privilege
    WHERE relnamespace = '{schema}'::regnamespace AND relkind IN ('r', 'v') AND NOT has_table_privilege(oid, privilege)
    UNION SELECT proname FROM pg_proc
    WHERE pronamespace = '{schema}'::regnamespace AND NOT has_function_privilege(oid, 'EXECUTE') ORDER BY 1
"""
_MAY_MIGRATE = """
    SELECT current_user, coalesce(
        (SELECT pg_has_role(tableowner, 'MEMBER') FROM pg_tables WHERE schemaname = $1 AND tablename = 'installation'),
        (SELECT has_schema_privilege(oid, 'CREATE') FROM pg_namespace WHERE nspname = $1),
        has_database_privilege(current_database(), 'CREATE')
    ), EXISTS (
        SELECT FROM pg_depend JOIN pg_namespace n ON n.oid = refobjid WHERE nspname = $1 AND deptype = 'n'
        AND NOT EXISTS (SELECT FROM pg_tables WHERE schemaname = $1 AND tablename = 'installation')
    )
"""
_IF_OFF = {
    "fsync": "a power cut can damage the queues",
    "synchronous_commit": "a crash loses the last sends",
    "autovacuum": "the queues' tables can grow without end",
}


def of(pool: Pool, admin: Admin, uses: Sequence[Use], auto_create: bool) -> Iterator[Check]:
    """The checks for a program."""
    yield "the schema", _schema(pool)
    yield "the server", _server(pool)
    declared = declared_in(uses)
    for queue in dict.fromkeys(use.queue for use in uses):
        yield queue, with_refusal(_queue(admin, queue, declared.get(queue), auto_create))


async def _schema(pool: Pool) -> Problems:
    """Report a schema that has yet to be created or upgraded, and whether this role has the rights to do that."""
    if pool.version >= migrations.VERSION:
        return

    [(role, may_migrate, has_other_objects)] = await pool.query(_MAY_MIGRATE, pool.schema)
    is_missing = pool.version == 0
    need = "be set up" if is_missing else f"be upgraded from version {pool.version} to {migrations.VERSION}"

    if has_other_objects:
        yield Problem(f"the schema {pool.schema} is in use for something else", "Name an empty or new one")
    elif not may_migrate:
        reason = f"the schema {pool.schema} must {need}, which the role {role} may not do"
        yield Problem(reason, migrations.ask_the_owner(pool.schema, role))
    elif not is_missing:
        step = "The first worker or sender does that, or `oms upgrade`. Earlier releases keep working"
        yield Advice(f"the schema {pool.schema} will {need}", step)


async def _server(pool: Pool) -> Problems:
    if names := [name for (name,) in await pool.query(_MISSING_RIGHTS)]:
        yield Problem(f"the role lacks rights on {', '.join(names)}", migrations.ask_the_owner(pool.schema, "ROLE"))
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
