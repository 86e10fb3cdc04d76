"""Translation of PostgreSQL's errors, by their SQLSTATE."""

from __future__ import annotations

import asyncpg

from openmessaging.drivers.postgresql.migrations import COMMAND
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, bad_argument, error, unsupported

FAILURES = (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)
_UNREACHABLE = Code.SERVICE_NOT_AVAILABLE, "Check the address, and that PostgreSQL is running as a primary"
_BY_STATE = {
    ("28",): (Code.UNAUTHORIZED, "Check the user, the password and pg_hba.conf"),
    ("42501",): (Code.FORBIDDEN, f"Have the owner of the database run what `{COMMAND} --grant ROLE` prints"),
    ("3D",): (10000, "Create the database, or name another one"),
    ("3F", "42P01", "42883"): (
        Code.STORAGE_SERVICE_ERROR,
        "The schema was dropped or changed: connect again to create it",
    ),
    ("40", "55P03"): (
        Code.STORAGE_SERVICE_BUSY,
        "Look in pg_stat_activity for a transaction that holds locks on the queues' tables",
    ),
    ("53300",): (Code.STORAGE_SERVICE_BUSY, "Raise max_connections, or connect through a pooler"),
    ("53", "58", "XX001", "XX002"): (Code.STORAGE_SERVICE_ERROR, "Check the server's disk, memory and log"),
    ("22", "54"): (Code.BAD_PARAMETER, "Check the arguments and their size"),
    ("57014",): (Code.REQUEST_TIMEOUT, "Raise the role's statement_timeout"),
    ("25006",): (Code.SERVICE_NOT_AVAILABLE, "Check that this is the primary, and that its disk or quota is not full"),
    ("08", "55000", "57P"): _UNREACHABLE,
}


def translate_error(failure: Exception) -> OMSRuntimeException:
    """Translate one of `FAILURES`. After `Code.SERVICE_NOT_AVAILABLE` the connection is of no use."""
    if isinstance(failure, asyncpg.TargetServerAttributeNotMatched):
        return unreachable("each host that answers is read-only")
    if not isinstance(failure, asyncpg.PostgresError):
        return unreachable(str(failure) or "no answer in time")

    state, text = failure.sqlstate or "", failure.message or str(failure)
    if state.startswith("O1"):  # from the function `refuse`
        return error(int(state[1:]), text, next_step=failure.hint, field=failure.column_name or None)
    if state == "53100":
        step = "Free space on the server's disk"
        return error(Code.STORAGE_SERVICE_ERROR, f"PostgreSQL: {text}", next_step=step, kind=ErrorKind.DISK_FULL)
    if failure.constraint_name == "no_retention_bytes_with_compaction":
        return unsupported("retention_bytes on a compacted queue", next_step="Use retention_age")
    if "unsupported startup parameter" in text:
        return bad_argument(f"the pooler: {text}", next_step="Leave it out of the URL, and use ALTER ROLE … SET")
    if "authentication failed" in text:  # PgBouncer has one state for all its errors
        state = "28"
    code, step = next(
        (_BY_STATE[each] for each in _BY_STATE if state.startswith(each)), (Code.SERVER_ERROR, "Check its log")
    )
    return error(code, f"PostgreSQL: {text}", next_step=step)


def unreachable(reason: str) -> OMSRuntimeException:
    """Return the error `Code.SERVICE_NOT_AVAILABLE` for a server that cannot be reached."""
    code, step = _UNREACHABLE
    return error(code, f"PostgreSQL: {reason}", next_step=step)


def is_temporary(failure: OMSRuntimeException) -> bool:
    """Return whether a statement has not run, and may succeed later."""
    return failure.code in (Code.STORAGE_SERVICE_BUSY, Code.SERVICE_NOT_AVAILABLE)


def is_refusal(failure: OMSRuntimeException) -> bool:
    """Return whether the server has refused a statement because of its arguments."""
    return Code.FORBIDDEN < failure.code < Code.SERVER_ERROR and not failure.indefinite
